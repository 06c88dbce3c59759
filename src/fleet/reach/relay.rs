//! `mgmt deploy relay`: the far end of `--via`. Passes the requests on standard input to the agent of this machine.

use std::io::{self, BufRead as _, Read as _, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use mgmt_agent::deploy::messages::{LoginSignal, OperatorRequest};
use mgmt_base::control::mesh::{MeshControlReply, MeshControlRequest};
use mgmt_base::control::{ControlRequest, connect_to_agent};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, HostDirArgs};
use mgmt_base::json::to_json;
use serde::Deserialize as _;
use serde_json::Value;

use super::relayed::RelayRequest;

const REQUEST_BYTES_MAX: u64 = 64 << 20;

/// What follows a reply.
enum Sequel {
    Nothing,
    Lines(Vec<u8>),
    /// Both directions, until the end of the relay.
    Stream(UnixStream),
}

/// Returns the findings of `mgmt doctor`, given its host and its token.
pub type Diagnose = fn(&HostDirArgs, Option<&str>, Option<String>) -> Result<Value, Failure>;

/// Tells the agent when the session of a login test ends. Without that, the host would take a cancelled CI job for a
/// lockout, and roll back. A key that is restricted to the relay has no shell that could say it.
struct LoginSessionEnd<'h> {
    host_dir: &'h HostDirArgs,
    closing: Option<OperatorRequest>,
}

impl LoginSessionEnd<'_> {
    fn observe(&mut self, request: &ControlRequest) {
        let ControlRequest::Fleet { question } = request else { return };
        let Ok(mut closing) = OperatorRequest::deserialize(question) else { return };
        if let OperatorRequest::Login { signal, .. } = &mut closing {
            *signal = LoginSignal::Closed;
            self.closing = Some(closing);
        }
    }
}

impl Drop for LoginSessionEnd<'_> {
    fn drop(&mut self) {
        let Some(closing) = self.closing.take() else { return };
        let request = ControlRequest::Fleet { question: to_json(closing) };
        // An agent that is not running assumes at its start that the session is closed.
        connect_to_agent(self.host_dir).and_then(|agent| agent.request_single::<Value>(&request)).ok();
    }
}

pub fn serve(host_dir: &HostDirArgs, diagnose: Diagnose, out: &mut dyn Write) -> Result<Exit, Failure> {
    let mut session_end = LoginSessionEnd { host_dir, closing: None };
    loop {
        let mut line = String::new();
        let read = io::stdin().lock().take(REQUEST_BYTES_MAX).read_line(&mut line);
        if read.map_err(|error| Failure::new(Exit::Disk, format!("cannot read standard input: {error}")))? == 0 {
            return Ok(Exit::Done);
        }
        let (reply, sequel) = match answer(&line, host_dir, diagnose, &mut session_end) {
            Ok((value, sequel)) => (MeshControlReply::Ok(value), sequel),
            Err(failure) => (MeshControlReply::failed(failure), Sequel::Nothing),
        };
        let written = writeln!(out, "{}", to_json(reply));
        match sequel {
            Sequel::Nothing => written,
            Sequel::Lines(lines) => written.and_then(|()| out.write_all(&lines)).and_then(|()| writeln!(out)),
            Sequel::Stream(agent) => {
                return written
                    .and_then(|()| join(agent, out))
                    .map(|()| Exit::Done)
                    .map_err(|error| Failure::output(&error));
            }
        }
        .map_err(|error| Failure::output(&error))?;
    }
}

fn answer(
    line: &str,
    host_dir: &HostDirArgs,
    diagnose: Diagnose,
    session_end: &mut LoginSessionEnd<'_>,
) -> Result<(Value, Sequel), Failure> {
    if let Ok(request) = serde_json::from_str::<ControlRequest>(line) {
        session_end.observe(&request);
        return Ok((connect_to_agent(host_dir)?.request_single(&request)?, Sequel::Nothing));
    }
    let unknown = |_| Failure::new(Exit::Outdated, "the mgmt on that host does not support the request");
    let no_lines = Sequel::Lines(Vec::new());
    Ok(match serde_json::from_str(line).map_err(unknown)? {
        RelayRequest::Identify => (to_json(connect_to_agent(host_dir)?.local_status()?), no_lines),
        RelayRequest::Doctor { host, token } => (diagnose(host_dir, host.as_deref(), token)?, no_lines),
        RelayRequest::Snapshot => snapshot(host_dir)?,
        RelayRequest::Pass(request) => {
            let (mut agent, mut lines) = (connect_to_agent(host_dir)?.send(&request)?, Vec::new());
            if request.is_lasting() {
                return Ok((Value::Null, Sequel::Stream(agent)));
            } else if agent.read_to_end(&mut lines).is_err() || lines.last().is_some_and(|last| *last != b'\n') {
                return Err(Failure::new(Exit::Unavailable, "the agent stopped before completing its response"));
            }
            (Value::Null, Sequel::Lines(lines))
        }
    })
}

/// The backup passes through the state directory, where no other user can read it.
fn snapshot(host_dir: &HostDirArgs) -> Result<(Value, Sequel), Failure> {
    let (agent, prefix) = (connect_to_agent(host_dir)?, HostDir::from_args(host_dir)?.prefix);
    let scratch = tempfile::tempdir_in(&prefix).map_err(|error| Failure::path("write to", &prefix, &error))?;
    let file = scratch.path().join("backup");
    let summary = agent.request_mesh(MeshControlRequest::Save { file: file.clone() })?;
    let bytes = std::fs::read(&file).map_err(|error| Failure::path("read", &file, &error))?;
    Ok((summary, Sequel::Lines((mgmt_base::hex::hex(&bytes) + "\n").into_bytes())))
}

fn join(mut agent: UnixStream, out: &mut dyn Write) -> io::Result<()> {
    let mut requests = agent.try_clone()?;
    std::thread::Builder::new().spawn(move || {
        // Whichever end breaks, the agent closes the connection, and that ends the relay.
        io::copy(&mut io::stdin().lock(), &mut requests).ok();
        requests.shutdown(Shutdown::Write).ok();
    })?;
    let mut buffer = vec![0; 64 << 10];
    while let count @ 1.. = agent.read(&mut buffer)? {
        out.write_all(&buffer[..count]).and_then(|()| out.flush())?;
    }
    Ok(())
}
