//! The way from a command to an agent: the control socket of this machine, or a relay through ssh.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};

use mgmt_agent::deploy::messages::OperatorRequest;
use mgmt_base::control::mesh::MeshControlReply;
use mgmt_base::control::{ControlRequest, connect_to_agent};
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::cli::args::{HostDirArgs, OperatorArgs};

const LINE_BYTES_MAX: u64 = 64 << 20;

/// Sends requests that have a single answer. After a failure, the next request connects again.
pub(in crate::cli) struct AgentLink {
    host_dir: HostDirArgs,
    /// The destination of ssh, and the command there.
    via: Option<(String, String)>,
    relay: Option<(Child, BufReader<std::process::ChildStdout>)>,
}

fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

impl AgentLink {
    pub(super) fn new(args: &OperatorArgs) -> Self {
        let host = args.via.via.clone().or_else(|| std::env::var("MGMT_VIA").ok()).filter(|host| !host.is_empty());
        let command = args.via.via_command.clone().unwrap_or_else(|| "mgmt".to_owned());
        Self { host_dir: args.host_dir.clone(), via: host.map(|host| (host, command)), relay: None }
    }

    pub(super) const fn is_remote(&self) -> bool {
        self.via.is_some()
    }

    /// The host of `--via`.
    pub(super) fn destination(&self) -> Option<&str> {
        self.via.as_ref().map(|(host, _)| host.as_str())
    }

    pub(super) fn call<T: DeserializeOwned>(&mut self, request: &OperatorRequest) -> Result<T, Failure> {
        let answer = self.request(&ControlRequest::Fleet { question: to_json(request) })?;
        serde_json::from_value(answer).map_err(|_| {
            Failure::new(Exit::Outdated, "the answer of the agent has an unknown form: compare the versions of mgmt")
        })
    }

    pub(in crate::cli) fn request(&mut self, request: &ControlRequest) -> Result<Value, Failure> {
        let result = match self.via.clone() {
            None => connect_to_agent(&self.host_dir)?.request_single(request),
            Some((host, command)) => {
                let reply = self.relay_request(&host, &command, request).inspect_err(|_| self.close());
                let remedy = format!("`ssh {host} {command} status` must work, and run this version of mgmt");
                reply
                    .map_err(|error| {
                        Failure::new(Exit::Unavailable, format!("cannot reach the agent on {host}: {error}. {remedy}"))
                    })?
                    .into_result()
            }
        };
        result.map_err(|failure| {
            Failure::new(if failure.exit == Exit::Done { Exit::Bug } else { failure.exit }, Escaped(&failure.message))
        })
    }

    fn relay_request(&mut self, host: &str, command: &str, request: &ControlRequest) -> io::Result<MeshControlReply> {
        if self.relay.is_none() {
            let options = [
                ("--hostname", self.host_dir.hostname.clone()),
                ("--prefix", self.host_dir.prefix.as_ref().map(|path| path.display().to_string())),
            ];
            let options: String =
                options.into_iter().filter_map(|(name, value)| Some(format!(" {name} {}", quoted(&value?)))).collect();
            // Without forwarding, root on that host cannot use the keys of the operator.
            let mut ssh = Command::new("ssh");
            ssh.args([
                "-T",
                "-a",
                "-x",
                "-o",
                "ServerAliveInterval=5",
                "-o",
                "RemoteCommand=none",
                "--",
                host,
                &format!("{command} deploy relay{options}"),
            ]);
            let mut child = ssh
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .map_err(|error| io::Error::other(format!("ssh does not run: {error}")))?;
            self.relay = child.stdout.take().map(|output| (child, BufReader::new(output)));
        }
        let (child, output) = self.relay.as_mut().expect("its output is a pipe");
        writeln!(child.stdin.as_mut().expect("its input is a pipe"), "{}", to_json(request))?;
        let line = read_line(output)?.ok_or_else(|| io::Error::other("ssh has ended"))?;
        serde_json::from_str(&line)
            .map_err(|_| io::Error::other("the answer is not from mgmt; does a login script print text?"))
    }

    fn close(&mut self) {
        if let Some((mut child, _)) = self.relay.take() {
            // It may have ended already.
            child.kill().and_then(|()| child.wait()).ok();
        }
    }
}

impl Drop for AgentLink {
    fn drop(&mut self) {
        self.close();
    }
}

fn read_line(input: &mut impl BufRead) -> io::Result<Option<String>> {
    let mut line = String::new();
    Ok((input.take(LINE_BYTES_MAX).read_line(&mut line)? > 0).then_some(line))
}

/// The other end: answers each line of standard input.
pub(super) fn relay(host_dir: &HostDirArgs) -> Result<Exit, Failure> {
    while let Some(line) = read_line(&mut io::stdin().lock())
        .map_err(|error| Failure::new(Exit::Disk, format!("cannot read standard input: {error}")))?
    {
        let request = serde_json::from_str(&line)
            .map_err(|_| Failure::new(Exit::Outdated, "the mgmt on that host does not support the request"));
        let answer = request.and_then(|request| connect_to_agent(host_dir)?.request_single(&request));
        let reply = answer.map_or_else(MeshControlReply::failed, MeshControlReply::Ok);
        writeln!(io::stdout(), "{}", to_json(reply)).map_err(|error| Failure::output(&error))?;
    }
    Ok(Exit::Done)
}
