//! The client of the control socket: finds the right agent and sends requests.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

use mgmt_host::Machine;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use crate::control::mesh::{MeshControlReply, MeshControlRequest};
use crate::control::status::AgentStatus;
use crate::control::{ANSWER_LINE_BYTES_MAX, ControlRequest, SOCKET_NAME, with_short_path};
use crate::failure::{Exit, Failure};
use crate::host_dir::{HostDir, HostDirArgs};

/// Maximum number of processes that are read to find an agent of another user.
const PROCESSES_MAX: usize = 100_000;

/// Connects to the agent with this prefix and host name, or to the only one under the prefix.
///
/// # Errors
/// No agent runs, several do, or this user may not connect.
pub fn connect_to_agent(args: &HostDirArgs) -> Result<ControlClient, Failure> {
    let host_dir = HostDir::from_args(&HostDirArgs {
        // Only the prefix is used in this case, so any valid name will do.
        hostname: Some(args.hostname.clone().unwrap_or_else(|| "localhost".into())),
        prefix: args.prefix.clone(),
    })?;
    if args.hostname.is_some() {
        return ControlClient::connect(&host_dir.path().join(SOCKET_NAME)).map_err(|e| no_agent(&host_dir, &e));
    }
    let mut agents = Vec::new();
    let mut connect_error = io::Error::from(io::ErrorKind::NotFound);
    for entry in std::fs::read_dir(&host_dir.prefix).into_iter().flatten().flatten() {
        match ControlClient::connect(&entry.path().join(SOCKET_NAME)) {
            Ok(client) => agents.push((entry.file_name().to_string_lossy().into_owned(), client)),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => connect_error = error,
            Err(_) => {}
        }
    }
    if agents.len() > 1 {
        let mut names: Vec<_> = agents.into_iter().map(|(name, _)| name).collect();
        names.sort();
        let message = format!(
            "several agents are running under {}: select one with --hostname: {}",
            host_dir.prefix.display(),
            names.join(", ")
        );
        return Err(Failure::new(Exit::Usage, message));
    }
    agents.pop().map(|(_, client)| client).ok_or_else(|| {
        let failure = no_agent(&host_dir, &connect_error);
        // Without --prefix, the user means the agent of this machine, also that of another user.
        if args.prefix.is_none()
            && failure.exit == Exit::Unavailable
            && let Some(agent) = find_agent_of_other_user()
        {
            return Failure::new(failure.exit, format!("no agent is running for this user, but {agent}"));
        }
        failure
    })
}

fn no_agent(host_dir: &HostDir, error: &io::Error) -> Failure {
    let prefix = host_dir.prefix.display();
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            Failure::new(Exit::NotAllowed, format!("no access to the agent under {prefix}: it belongs to another user"))
        }
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
            let remedy = "To manage this machine, run `mgmt setup` (or `systemctl start mgmt` if you already have). \
                To manage other hosts instead, run `mgmt enroll HOSTS`";
            Failure::new(Exit::Unavailable, format!("no agent is running under {prefix}")).with_hint(remedy)
        }
        _ => Failure::new(Exit::Unavailable, format!("cannot connect to the agent under {prefix}: {error}")),
    }
}

/// Looks for an agent of another user on this machine, and describes it with the remedy.
pub fn find_agent_of_other_user() -> Option<String> {
    let own_uid = rustix::process::geteuid().as_raw();
    let processes = std::fs::read_dir(Machine::of_process().path("/proc")).ok()?.flatten();
    let (pid, uid) = processes.take(PROCESSES_MAX).find_map(|process| {
        let pid: u32 = process.file_name().to_str()?.parse().ok()?;
        let uid = process.metadata().ok()?.uid();
        let command = std::fs::read(process.path().join("cmdline")).ok().filter(|_| uid != own_uid)?;
        is_agent(&command).then_some((pid, uid))
    })?;
    Some(match uid {
        0 => format!("root runs one (process {pid}): use sudo"),
        uid => format!("user {uid} runs one (process {pid}): run the command as that user"),
    })
}

/// Whether this is the command line of an agent, with a zero byte after each argument.
fn is_agent(command: &[u8]) -> bool {
    let mut arguments = command.split(|byte| *byte == 0);
    let program = arguments.next().unwrap_or_default();
    program.rsplit(|byte| *byte == b'/').next() == Some(b"mgmt")
        && arguments.any(|argument| argument == b"run" || argument == b"agent")
}

fn connection_failure(error: &dyn std::fmt::Display) -> Failure {
    Failure::new(Exit::Unavailable, format!("lost the connection to the agent: {error}"))
}

fn decode<T: DeserializeOwned>(answer: Value) -> Result<T, Failure> {
    serde_json::from_value(answer)
        .map_err(|error| Failure::new(Exit::Unavailable, format!("cannot read the agent's response: {error}")))
}

/// Sends a request to an agent on another machine, and returns the stream of its answer.
type RequestRelay = Box<dyn FnOnce(&ControlRequest) -> Result<UnixStream, Failure> + Send>;

enum ControlWay {
    Socket(UnixStream),
    Relay(RequestRelay),
}

/// A connection for one request.
pub struct ControlClient(ControlWay);

impl ControlClient {
    fn connect(path: &Path) -> io::Result<Self> {
        with_short_path(path, |short| UnixStream::connect(short)).map(|socket| Self(ControlWay::Socket(socket)))
    }

    /// A connection to an agent on another machine. `relay` sends the request, and returns the stream of the answer.
    pub fn relayed(relay: impl FnOnce(&ControlRequest) -> Result<UnixStream, Failure> + Send + 'static) -> Self {
        Self(ControlWay::Relay(Box::new(relay)))
    }

    /// Sends a request, and returns the stream of its answer.
    ///
    /// # Errors
    /// The connection broke.
    pub fn send(self, request: &ControlRequest) -> Result<UnixStream, Failure> {
        let mut socket = match self.0 {
            ControlWay::Socket(socket) => socket,
            ControlWay::Relay(relay) => return relay(request),
        };
        let mut line = serde_json::to_vec(request).map_err(|e| connection_failure(&e))?;
        line.push(b'\n');
        socket.write_all(&line).map(|()| socket).map_err(|e| connection_failure(&e))
    }

    /// Sends a request and passes each line of the answer to `handle_line`, until that returns `false`.
    ///
    /// # Errors
    /// The connection broke, or the answer is invalid.
    pub fn request<T: DeserializeOwned>(
        self,
        request: &ControlRequest,
        mut handle_line: impl FnMut(T) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let mut reader = BufReader::new(self.send(request)?);
        while let Some(line) = read_line(&mut reader)? {
            if !handle_line(line)? {
                break;
            }
        }
        Ok(())
    }

    /// Asks for the [`AgentStatus`], with the options of [`ControlRequest::Status`].
    ///
    /// # Errors
    /// As for [`ControlClient::request`].
    pub fn status<T: DeserializeOwned>(self, all: bool, local: bool) -> Result<T, Failure> {
        let answer = self.send(&ControlRequest::Status { all, local })?;
        read_line(&mut BufReader::new(answer))?.ok_or_else(|| connection_failure(&"no answer"))
    }

    fn status_in_time<T: DeserializeOwned>(self, local: bool) -> Result<T, Failure> {
        // Monitoring systems give a plug-in 10 s.
        const STATUS_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(8);
        let answer = self.send(&ControlRequest::Status { all: false, local })?;
        answer.set_read_timeout(Some(STATUS_TIMEOUT)).map_err(|e| connection_failure(&e))?;
        read_line(&mut BufReader::new(answer))?.ok_or_else(|| connection_failure(&"no answer"))
    }

    /// Asks for the status of the agent's own host. An agent that hangs is a failure.
    ///
    /// # Errors
    /// As for [`ControlClient::request`], or there is no answer in time.
    pub fn local_status(self) -> Result<AgentStatus, Failure> {
        self.status_in_time(true)
    }

    /// Like [`ControlClient::local_status`], with the other members.
    ///
    /// # Errors
    /// As there.
    pub fn mesh_status(self) -> Result<AgentStatus, Failure> {
        self.status_in_time(false)
    }

    /// Checks that the agent runs a supported release. An agent that gives no status passes: the caller has a failure
    /// of its own to report then.
    ///
    /// # Errors
    /// The agent has to be upgraded.
    pub fn check_release(self) -> Result<(), Failure> {
        match self.local_status().ok().and_then(|status| status.outdated()) {
            Some(host) => Err(host.into()),
            None => Ok(()),
        }
    }

    /// Checks that the agent answers, whatever the form of its status.
    ///
    /// # Errors
    /// As for [`ControlClient::local_status`].
    pub fn check_alive(self) -> Result<(), Failure> {
        self.status_in_time(true).map(|IgnoredAny| ())
    }

    /// Sends a request about the agent's host.
    ///
    /// # Errors
    /// As for [`ControlClient::request`], or the agent reports a failure.
    pub fn request_host<T: DeserializeOwned>(self, question: super::host::HostControlRequest) -> Result<T, Failure> {
        let answer = self.open_stream(&ControlRequest::Host { question })?.next()?;
        answer.ok_or_else(|| connection_failure(&"no answer. If an older mgmt runs there, restart it"))
    }

    /// Sends a request about the mesh that has a single answer.
    ///
    /// # Errors
    /// As for [`ControlClient::request`], or the agent reports a failure.
    pub fn request_mesh<T: DeserializeOwned>(self, request: MeshControlRequest) -> Result<T, Failure> {
        self.request_single(&ControlRequest::Mesh { question: request })
    }

    /// Sends any request whose answer is a single [`MeshControlReply`].
    ///
    /// # Errors
    /// As for [`ControlClient::request_mesh`].
    pub fn request_single<T: DeserializeOwned>(self, request: &ControlRequest) -> Result<T, Failure> {
        self.open_stream(request)?.next()?.ok_or_else(|| connection_failure(&"no answer"))
    }

    /// Sends a request about the mesh that has many answers.
    ///
    /// # Errors
    /// The connection broke.
    pub fn open_mesh_stream(self, request: MeshControlRequest) -> Result<ControlStream, Failure> {
        self.open_stream(&ControlRequest::Mesh { question: request })
    }

    /// Sends any request whose answers are [`MeshControlReply`] lines.
    ///
    /// # Errors
    /// The connection broke.
    pub fn open_stream(self, request: &ControlRequest) -> Result<ControlStream, Failure> {
        Ok(ControlStream(BufReader::new(self.send(request)?)))
    }
}

/// An answer of many lines. Dropping it ends the request.
#[derive(Debug)]
pub struct ControlStream(BufReader<UnixStream>);

impl ControlStream {
    /// Reads the next line. Returns `None` at the end.
    ///
    /// # Errors
    /// The connection broke, or the agent reports a failure.
    #[expect(clippy::should_implement_trait, reason = "an iterator would hide where errors occur")]
    pub fn next<T: DeserializeOwned>(&mut self) -> Result<Option<T>, Failure> {
        read_line::<MeshControlReply>(&mut self.0)?.map(|reply| decode(reply.into_result()?)).transpose()
    }

    /// Returns a function that tells the agent to finish. Its remaining answers can still be read.
    pub fn finisher(&self) -> impl FnOnce() + use<> {
        let stream = self.0.get_ref().try_clone();
        move || {
            // If this fails, the end of this process closes the connection.
            if let Ok(mut stream) = stream {
                stream.write_all(b"\n").ok();
            }
        }
    }

    /// Sends one more line to the agent.
    ///
    /// # Errors
    /// The connection broke.
    pub fn send_line(&self, value: &impl serde::Serialize) -> Result<(), Failure> {
        let mut line = serde_json::to_vec(value).map_err(|error| connection_failure(&error))?;
        line.push(b'\n');
        self.socket().write_all(&line).map_err(|error| connection_failure(&error))
    }

    /// The socket, to pass descriptors.
    #[must_use]
    pub fn socket(&self) -> &UnixStream {
        self.0.get_ref()
    }

    /// Returns the connection with its buffered data, for another protocol.
    pub fn into_inner(self) -> BufReader<UnixStream> {
        self.0
    }
}

fn read_line<T: DeserializeOwned>(reader: &mut BufReader<UnixStream>) -> Result<Option<T>, Failure> {
    let mut line = String::new();
    if reader.by_ref().take(ANSWER_LINE_BYTES_MAX).read_line(&mut line).map_err(|e| connection_failure(&e))? == 0 {
        return Ok(None);
    }
    serde_json::from_str(&line).map(Some).map_err(|e| connection_failure(&e))
}
