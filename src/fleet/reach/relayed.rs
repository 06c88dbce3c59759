//! An agent on another machine, reached through `mgmt deploy relay` there. A request that was sent is never repeated.
//!
//! A request with a single reply is one line, and its reply another; every release speaks that. A [`RelayRequest`] is
//! answered by a reply, the lines of the answer, and an empty line. A lasting one takes the connection for itself.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;

use mgmt_base::control::ControlRequest;
use mgmt_base::control::mesh::MeshControlReply;
use mgmt_base::control::status::AgentStatus;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDirArgs;
use mgmt_base::json::to_json;
use mgmt_host::shell::quoted;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::login::check::{LoginCheck, LoginGoal};
use crate::login::{Greeting, Login, MARKER, Sharing, SshTarget, SudoPassword, through_sudo};

use super::memory::KnownMesh;

const REPLY_BYTES_MAX: u64 = 64 << 20;
/// The largest store, in hexadecimal.
const ANSWER_BYTES_MAX: u64 = 640 << 20;

/// A request that only the relay understands.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "relay", content = "with", rename_all = "kebab-case")]
pub enum RelayRequest {
    /// Replies with the [`AgentStatus`], or with a failure if the agent hangs.
    Identify,
    /// The lines are the agent's answer.
    Pass(ControlRequest),
    /// The lines are a new backup, in hexadecimal.
    Snapshot,
    /// Replies with the findings of `mgmt doctor` there.
    Doctor { host: Option<String>, token: Option<String> },
}

/// A host, and how the relay is started there.
pub(crate) struct RelayRoute {
    target: SshTarget,
    /// A line for the shell of the login.
    start: String,
    /// Whether the relay is that of the host's service, which a shell reaches through root.
    is_service: bool,
}

impl RelayRoute {
    /// Without a command, `mgmt` runs as root, unless the user has an agent of its own.
    pub(super) fn new(target: SshTarget, command: Option<String>, host_dir: &HostDirArgs) -> Self {
        let prefix = host_dir.prefix.as_ref().map(|path| path.display().to_string());
        let options = [("--hostname", host_dir.hostname.clone()), ("--prefix", prefix)];
        let options: String =
            options.into_iter().filter_map(|(name, value)| Some(format!(" {name} {}", quoted(&value?)))).collect();
        let relay = |command: &str| format!("echo {MARKER}; {command} deploy relay{options}; exit");
        let is_service = command.is_none() && options.is_empty();
        let start = command.map_or_else(
            || {
                let relay = format!("PATH=$PATH:/usr/local/bin; {}", relay("mgmt"));
                let has_agent = format!("mgmt status --local{options} </dev/null >/dev/null 2>&1");
                format!("if [ $(id -u) = 0 ] || {has_agent}; then {relay}; else {}; fi", through_sudo(&relay))
            },
            |command| relay(&command),
        );
        Self { target, start, is_service }
    }

    /// Runs this program as root.
    pub(crate) fn with_program(target: SshTarget, program: &str) -> Self {
        let relay = format!("echo {MARKER}; exec {} deploy relay", quoted(program));
        let start = format!("if [ $(id -u) = 0 ]; then {relay}; else {}; fi", through_sudo(&relay));
        Self { target, start, is_service: true }
    }

    pub(crate) fn installed(target: SshTarget) -> Self {
        Self::new(target, None, &HostDirArgs::default())
    }
}

/// How much a host can do for a command, from the most to the least.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum HostFitness {
    Fit,
    /// It cannot receive the files of a deploy.
    DiskFull,
    NoQuorum,
}

/// One running relay.
struct Relay {
    login: Login,
    /// What a new login has to reach to be as good as this one.
    goal: LoginGoal,
    target: SshTarget,
}

/// The relays to one mesh. They are started when they are needed, and used again.
pub struct RelayedAgent {
    routes: Vec<RelayRoute>,
    /// The id that the mesh must have.
    cluster: Option<String>,
    /// The site under which the routes are remembered.
    site: Option<String>,
    password: SudoPassword,
    idle: Mutex<Vec<Relay>>,
    used: Mutex<Option<SshTarget>>,
}

impl RelayedAgent {
    pub(crate) fn new(routes: Vec<RelayRoute>, cluster: Option<String>, password: SudoPassword) -> Self {
        Self { routes, cluster, site: None, password, idle: Mutex::default(), used: Mutex::default() }
    }

    pub(super) fn remembered(site: &str, mesh: &KnownMesh, password: SudoPassword) -> Self {
        let routes = mesh.admins.iter().map(|(_, target)| RelayRoute::installed(target.clone())).collect();
        Self { site: Some(site.to_owned()), ..Self::new(routes, Some(mesh.cluster.clone()), password) }
    }

    /// Whether it uses only members of this cluster.
    pub(super) fn requires_cluster(&self, cluster: &str) -> bool {
        self.cluster.as_deref() == Some(cluster)
    }

    /// The destination of ssh that was used last.
    pub fn destination(&self) -> Option<String> {
        self.used.lock().as_ref().map(|target| target.destination.clone())
    }

    /// The host that answers, and the test of the connection to it.
    pub(crate) fn login_check(&self) -> Result<(String, LoginCheck), Failure> {
        let mut relay = self.take()?;
        let answer = relay.exchange(&to_json(RelayRequest::Identify), true)?;
        let status = AgentStatus::deserialize(answer.0).map_err(|_| unknown_form())?;
        let check = LoginCheck { target: relay.target.clone(), password: self.password(), goal: relay.goal.clone() };
        self.idle.lock().push(relay);
        Ok((status.hostname, check))
    }

    pub(crate) fn password(&self) -> SudoPassword {
        self.password.clone()
    }

    /// Sends a request to the agent, and returns the stream of its answer.
    pub(super) fn open(&self, request: &ControlRequest) -> Result<UnixStream, Failure> {
        let local = |error: io::Error| Failure::new(Exit::Unavailable, format!("cannot relay the answer: {error}"));
        let answer = if request.is_lasting() {
            let mut relay = self.take()?;
            let sent = relay.login.send(&to_json(RelayRequest::Pass(request.clone())).to_string());
            let reply = sent.and_then(|()| relay.login.line());
            decode_reply(reply.map_err(|failure| unreachable(&relay.target, &failure))?.as_bytes())?;
            let socket = relay.login.socket.try_clone().map_err(local)?;
            return std::thread::Builder::new().spawn(|| relay.login.wait()).map(|_| socket).map_err(local);
        } else if request.has_single_reply() {
            let (value, _) = self.exchange(&to_json(request), false)?;
            format!("{}\n", to_json(MeshControlReply::Ok(value))).into_bytes()
        } else {
            self.exchange(&to_json(RelayRequest::Pass(request.clone())), true)?.1
        };
        // The whole answer is here, so a broken connection cannot pass for its end.
        let (reader, mut writer) = UnixStream::pair().map_err(local)?;
        std::thread::Builder::new().spawn(move || writer.write_all(&answer).ok()).map(|_| reader).map_err(local)
    }

    /// The reply to a request for the relay itself, and the lines after it.
    pub fn ask<T: DeserializeOwned>(&self, request: &RelayRequest) -> Result<(T, Vec<u8>), Failure> {
        let (value, lines) = self.exchange(&to_json(request), true)?;
        Ok((serde_json::from_value(value).map_err(|_| unknown_form())?, lines))
    }

    fn exchange(&self, request: &Value, has_lines: bool) -> Result<(Value, Vec<u8>), Failure> {
        let mut relay = self.take()?;
        let result = relay.exchange(request, has_lines);
        // After a failure of the host or of its agent, the next request chooses a host again.
        if !result.as_ref().is_err_and(|failure| failure.exit == Exit::Unavailable) {
            self.idle.lock().push(relay);
        }
        result
    }

    fn take(&self) -> Result<Relay, Failure> {
        let mut idle = self.idle.lock();
        idle.retain_mut(|relay| !relay.login.has_ended());
        if let Some(relay) = idle.pop() {
            return Ok(relay);
        }
        drop(idle);
        let relay = self.choose()?;
        let before = self.used.lock().replace(relay.target.clone());
        if let Some(site) = self.site.as_ref().filter(|_| before.as_ref() != Some(&relay.target)) {
            tracing::info!("{site}: connected through {}", Escaped(&relay.target.to_string()));
            if relay.target != self.routes[0].target
                && let Err(failure) = KnownMesh::prefer(site, &relay.target)
            {
                tracing::debug!("{failure}");
            }
        }
        Ok(relay)
    }

    /// The first of the fittest hosts that are in the mesh.
    fn choose(&self) -> Result<Relay, Failure> {
        let mut failures = Vec::new();
        let mut unfit = Vec::new();
        if let ([route], None) = (&self.routes[..], &self.cluster) {
            return Relay::start(route, &self.password);
        }
        for route in &self.routes {
            match Relay::start(route, &self.password)
                .and_then(|mut relay| Ok((relay.fitness(self.cluster.as_deref())?, relay)))
            {
                Ok((HostFitness::Fit, relay)) => return Ok(relay),
                Ok(candidate) => unfit.push(candidate),
                Err(failure) => failures.push(format!("\n  {failure}")),
            }
        }
        let remedy = self
            .site
            .as_ref()
            .map_or("", |_| "\nTry another member with --via, or restart the agents with `mgmt enroll`");
        let hosts = if self.cluster.is_some() { "admin host" } else { "--via host" };
        let message = format!("no {hosts} is responding{}{remedy}", failures.concat());
        let best = unfit.into_iter().min_by_key(|(fitness, _)| *fitness);
        best.map(|(_, relay)| relay).ok_or_else(|| Failure::new(Exit::Unavailable, message))
    }
}

impl Relay {
    fn start(route: &RelayRoute, password: &SudoPassword) -> Result<Self, Failure> {
        let start = || {
            let (mut login, greeting) = Login::open(&route.target, password, Sharing::AsConfigured)?;
            if greeting != Greeting::Relay {
                login.run(&route.start)?;
            }
            let needs_root = route.is_service && greeting != Greeting::Relay;
            let goal = if needs_root { LoginGoal::RootShell } else { LoginGoal::Relay(route.start.clone()) };
            Ok(Self { login, goal, target: route.target.clone() })
        };
        start().map_err(|failure| unreachable(&route.target, &failure))
    }

    /// Fails unless the host's agent responds, and is a member of `cluster` if that is given.
    fn fitness(&mut self, cluster: Option<&str>) -> Result<HostFitness, Failure> {
        let host = self.target.to_string();
        let (status, _) = self
            .exchange(&to_json(RelayRequest::Identify), true)
            .map_err(|failure| Failure::new(failure.exit, format!("{}: {failure}", Escaped(&host))))?;
        let mesh = AgentStatus::deserialize(status).map_err(|_| unknown_form())?.mesh.unwrap_or_default();
        let fitness = match &mesh.node {
            _ if !mesh.quorum => HostFitness::NoQuorum,
            Some(node) if node.disk_full => HostFitness::DiskFull,
            _ => HostFitness::Fit,
        };
        let Some(cluster) = cluster else { return Ok(fitness) };
        match mesh.node {
            Some(node) if node.cluster == cluster && !node.removed => Ok(fitness),
            _ => {
                Err(Failure::new(Exit::Unavailable, format!("{} is not a member of cluster {cluster}", Escaped(&host))))
            }
        }
    }

    fn exchange(&mut self, request: &Value, has_lines: bool) -> Result<(Value, Vec<u8>), Failure> {
        let mut socket = &self.login.socket;
        let mut talk = || {
            socket.write_all(format!("{request}\n").as_bytes())?;
            let (mut input, mut reply, mut lines) = (BufReader::new(socket), Vec::new(), Vec::new());
            let mut read_line = |into: &mut Vec<u8>, limit: u64| {
                let count = input.by_ref().take(limit - into.len() as u64).read_until(b'\n', into)?;
                if count > 0 && into.ends_with(b"\n") {
                    Ok(count)
                } else {
                    Err(io::Error::from(io::ErrorKind::UnexpectedEof))
                }
            };
            read_line(&mut reply, REPLY_BYTES_MAX)?;
            let reply = decode_reply(&reply);
            while has_lines && reply.is_ok() && read_line(&mut lines, ANSWER_BYTES_MAX)? > 1 {}
            lines.pop();
            Ok(reply.map(|value| (value, lines)))
        };
        talk().unwrap_or_else(|error| {
            let failure = self.login.failure(&error);
            Err(unreachable(&self.target, &failure))
        })
    }
}

fn unreachable(target: &SshTarget, failure: &Failure) -> Failure {
    let message = format!("cannot reach the agent on {}: {failure}", Escaped(&target.to_string()));
    Failure::new(Exit::Unavailable, message)
}

pub(crate) fn unknown_form() -> Failure {
    Failure::new(Exit::Outdated, "cannot parse the agent's response: check that the mgmt versions match")
}

/// The host may be in the wrong hands, so its failure is neither a success nor free to steer the terminal.
pub(crate) fn decode_reply(line: &[u8]) -> Result<Value, Failure> {
    let not_ours = |_| Failure::new(Exit::Unavailable, "the response received over SSH is not from mgmt");
    serde_json::from_slice::<MeshControlReply>(line).map_err(not_ours)?.into_result().map_err(|failure| {
        Failure::new(if failure.exit == Exit::Done { Exit::Bug } else { failure.exit }, Escaped(&failure.to_string()))
    })
}
