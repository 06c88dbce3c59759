//! The operator's end of the connection to a worker.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};

use mgmt_base::control::mesh::MeshControlReply;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use crate::login::{Greeting, Login, MARKER, Sharing, SshTarget, SudoCache, SudoPassword};
use crate::reach::memory::KnownMesh;

use super::program::Programs;
use super::protocol::{HEARTBEAT_INTERVAL, LINE_BYTES_MAX, WORKER_GREETING, WorkerRequest};
use super::report::{Setback, SetbackKind};

/// What every login of one command needs.
pub(crate) struct Access {
    programs: Programs,
    pub(crate) password: SudoPassword,
    /// Its logins are used for hosts of which the list has only the name.
    pub(crate) remembered: Option<KnownMesh>,
}

impl Access {
    pub(crate) fn new(programs: &[PathBuf], password_file: Option<PathBuf>) -> Result<Self, Failure> {
        mgmt_host::system::process::raise_file_limit();
        Ok(Self { programs: Programs::read(programs)?, password: SudoPassword::new(password_file), remembered: None })
    }
}

pub(crate) struct WorkerConnection {
    login: Login,
    reader: BufReader<UnixStream>,
    writer: Arc<Mutex<UnixStream>>,
    /// Dropping it ends the heartbeat.
    _alive: mpsc::Sender<()>,
    /// The path of the program on the host.
    pub(crate) program: String,
    /// The address of the host at which ssh has arrived.
    pub(crate) address: Option<IpAddr>,
}

impl WorkerConnection {
    pub(super) fn open(target: &SshTarget, access: &Access, sharing: Sharing) -> Result<Self, Setback> {
        let (mut login, greeting) = Login::open(target, &access.password, sharing)
            .map_err(|failure| SetbackKind::NotReached.because(failure.to_string()))?;
        let refused = |failure: Failure| SetbackKind::Refused.because(failure.to_string());
        let Greeting::Shell { is_root, address } = greeting else {
            return Err(SetbackKind::Refused
                .because("the SSH key is restricted to `mgmt deploy relay`: use a key with shell access"));
        };
        if !is_root {
            login.become_root(SudoCache::Used).map_err(refused)?;
        }
        let program = access.programs.provide(&mut login).map_err(refused)?;
        Self::in_root_shell(login, program, address)
    }

    /// Starts the program, which is on the host.
    pub(super) fn in_root_shell(mut login: Login, program: String, address: Option<IpAddr>) -> Result<Self, Setback> {
        match login.run(&format!("{program} ssh-worker; exit")) {
            Ok(greeting) if greeting == WORKER_GREETING => {}
            Ok(_) => {
                return Err(
                    SetbackKind::Refused.because("the --program binary is a different mgmt version than this one")
                );
            }
            Err(failure) => {
                return Err(
                    SetbackKind::Refused.because(format!("the mgmt binary does not run on the host: {failure}"))
                );
            }
        }
        Self::start(login, program, address).map_err(|error| SetbackKind::NotReached.because(error))
    }

    fn start(login: Login, program: String, address: Option<IpAddr>) -> io::Result<Self> {
        let (reader, writer) =
            (BufReader::new(login.socket.try_clone()?), Arc::new(Mutex::new(login.socket.try_clone()?)));
        let ((alive, ended), shared) = (mpsc::channel(), Arc::clone(&writer));
        std::thread::Builder::new().spawn(move || {
            let beat = || shared.lock().write_all(b"\n");
            while ended.recv_timeout(HEARTBEAT_INTERVAL) == Err(RecvTimeoutError::Timeout) && beat().is_ok() {}
        })?;
        Ok(Self { login, reader, writer, _alive: alive, program, address })
    }

    /// With [`SetbackKind::NotReached`], the connection is lost, and the request may have been carried out.
    pub(crate) fn ask<T: DeserializeOwned>(&mut self, request: &WorkerRequest) -> Result<T, Setback> {
        let reply = self.exchange(request);
        let reply = reply.map_err(|error| SetbackKind::NotReached.because(self.login.failure(&error).to_string()))?;
        let value = reply.into_result().map_err(|failure| {
            let kind = match failure.exit {
                Exit::Graph => SetbackKind::Invalid,
                Exit::TryAgain => SetbackKind::Busy,
                Exit::Failed => SetbackKind::Failed,
                _ => SetbackKind::Refused,
            };
            kind.because(failure.to_string())
        })?;
        serde_json::from_value(value)
            .map_err(|error| SetbackKind::Unknown.because(format!("invalid response from the host: {error}")))
    }

    fn exchange(&mut self, request: &WorkerRequest) -> io::Result<MeshControlReply> {
        let line = format!("{}\n", to_json(request));
        self.writer.lock().write_all(line.as_bytes())?;
        let mut input = self.reader.by_ref().take(LINE_BYTES_MAX);
        loop {
            let mut line = Vec::new();
            if input.read_until(b'\n', &mut line)? == 0 || !line.ends_with(b"\n") {
                return Err(io::ErrorKind::UnexpectedEof.into());
            } else if let Some((_, reply)) = String::from_utf8_lossy(&line).split_once(MARKER) {
                return Ok(serde_json::from_str(reply)?);
            }
        }
    }
}
