//! `mgmt kv pipe`: connects standard input and output to the agent, which speaks the line protocol.
//!
//! The agent gets pipes for its own use, which saves four thread switches for each request. Anything else is copied.

use std::io::{BufRead as _, Read, Write};
use std::net::Shutdown;

use mgmt_base::control::ControlStream;
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::control::pipe_ends::PipeEnds;
use mgmt_base::failure::{Exit, Failure};
use mgmt_fleet::reach::AgentReach;
use serde::de::IgnoredAny;

use crate::cli::args::keys;

/// Bytes copied at a time.
const BUFFER_BYTES: usize = 64 << 10;

/// Runs until standard input ends and every request is answered.
///
/// # Errors
/// There is no agent or mesh, the agent stops, or output cannot be written.
pub(super) fn run(args: &keys::KvPipeArgs) -> Result<Exit, Failure> {
    let agent = args.agent.reach()?;
    if agent.remote().is_some() {
        return copy_through_socket(&agent);
    }
    let mut stream = match pass_pipes(&agent) {
        Ok(stream) => stream,
        Err(failure) => {
            tracing::debug!("copying input and output, because they cannot be passed: {failure}");
            return copy_through_socket(&agent);
        }
    };
    match stream.next::<Option<i32>>()?.ok_or_else(agent_stopped)? {
        Some(number) => Err(Failure::output(&std::io::Error::from_raw_os_error(number))),
        None => Ok(Exit::Done),
    }
}

fn agent_stopped() -> Failure {
    Failure::new(Exit::Unavailable, "the agent has stopped")
}

/// Passes standard input and output to the agent. That fails unless both are pipes, and leaves them unused.
fn pass_pipes(agent: &AgentReach) -> Result<ControlStream, Failure> {
    let failed = |error: std::io::Error| Failure::new(Exit::Unavailable, error.to_string());
    let ends = PipeEnds::of_this_process().map_err(failed)?;
    let mut stream = agent.connect()?.open_mesh_stream(MeshControlRequest::PassPipes)?;
    stream.next::<IgnoredAny>()?.ok_or_else(agent_stopped)?;
    ends.send(stream.socket()).map_err(failed)?;
    stream.next::<IgnoredAny>()?.ok_or_else(agent_stopped)?;
    Ok(stream)
}

fn copy_through_socket(agent: &AgentReach) -> Result<Exit, Failure> {
    let mut stream = agent.connect()?.open_mesh_stream(MeshControlRequest::Pipe)?;
    stream.next::<IgnoredAny>()?.ok_or_else(agent_stopped)?;
    let mut reader = stream.into_inner();
    let mut writer = reader.get_ref().try_clone().map_err(|e| Failure::output(&e))?;
    let (end_sender, end_of_input) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        // If either end breaks, the other thread sees the same connection end and reports it.
        if !matches!(copy(&mut std::io::stdin().lock(), &mut writer), Err(CopyError::Write(_))) {
            end_sender.send(()).ok();
        }
        writer.shutdown(Shutdown::Write).ok();
    });
    let mut out = std::io::stdout().lock();
    let buffered = reader.fill_buf().map_err(|_| agent_stopped())?.to_vec();
    reader.consume(buffered.len());
    out.write_all(&buffered).and_then(|()| out.flush()).map_err(|e| Failure::output(&e))?;
    match copy(reader.get_mut(), &mut out) {
        // A running agent ends the connection only after the last answer.
        Ok(()) if end_of_input.try_recv().is_ok() && is_alive(agent) => Ok(Exit::Done),
        Ok(()) | Err(CopyError::Read) => Err(agent_stopped()),
        Err(CopyError::Write(error)) => Err(Failure::output(&error)),
    }
}

fn is_alive(agent: &AgentReach) -> bool {
    agent.connect().is_ok_and(|client| agent.remote().is_none() || client.check_alive().is_ok())
}

enum CopyError {
    Read,
    Write(std::io::Error),
}

/// Copies until the end, and flushes each piece as soon as it arrives.
fn copy(from: &mut impl Read, to: &mut impl Write) -> Result<(), CopyError> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let count = match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(count) => count,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
            Err(_) => return Err(CopyError::Read),
        };
        to.write_all(&buffer[..count]).and_then(|()| to.flush()).map_err(CopyError::Write)?;
    }
}
