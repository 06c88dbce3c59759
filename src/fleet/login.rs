//! One login to a host through the system's ssh, up to a shell of root. Knows nothing of what runs there.
//!
//! The login shell of the host gets one fixed command, which every shell reads alike. All else goes over standard input,
//! so no secret is in a process list. Host keys are checked as the operator's ssh does it.

pub(crate) mod check;
mod password;
pub mod questions;
pub mod terminal;

use std::io::{self, Read as _, Write as _};
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use mgmt_base::attempts::attempts;
use mgmt_base::control::mesh::MeshControlReply;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_host::shell::quoted;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use questions::QuestionTrap;

pub(crate) use password::SudoPassword;

/// Begins each line that is meant for us. Login scripts and sudo print others, also halves of lines.
pub(crate) const MARKER: &str = "mgmt-5f1c8e:";
/// The prompt of sudo. Only after it is the password sent: a sudo that needs none would run it as a command.
const PASSWORD_PROMPT: &str = "mgmt-5f1c8e-password:";
/// Runs each line of standard input.
const SHELL_LOOP: &str = r#"while read -r l; do eval "$l"; done"#;
/// The first line. The shell skips it. A relay that is the forced command of a key refuses it, and so makes itself known.
const HELLO: &str = r#"{"ask":"hello"}"#;
/// For a login script that hangs. The limits of ssh only notice a host that is gone.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const SSH_OPTIONS: [&str; 6] = [
    "ConnectTimeout=15",
    "ServerAliveInterval=5",
    "ServerAliveCountMax=3",
    "RemoteCommand=none",
    "ClearAllForwardings=yes",
    // With a quieter level, ssh would not say why it has failed.
    "LogLevel=INFO",
];
/// The time runs while a person answers the questions of a jump host.
const PATIENT_TIMEOUT: &str = "ConnectTimeout=120";
/// What ssh says where a question to the operator could have helped.
const ANSWERABLE: [&str; 2] = ["Host key verification failed", "Permission denied"];
/// What ssh says when sshd drops it at once, as a jump host does with more than ten logins at the same time.
const CROWDED: [&str; 2] = ["Connection closed by", "Connection reset by"];
const CROWDED_TIME: Duration = Duration::from_secs(3);
const CROWDED_INTERVAL: Duration = Duration::from_secs(1);
const SKIPPED_BYTES_MAX: usize = 1 << 20;
const MESSAGE_BYTES_MAX: usize = 16 << 10;
/// A shared master process of ssh may keep standard error open after our ssh has ended.
const LAST_WORDS_WAIT: Duration = Duration::from_millis(500);

/// Where ssh connects to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SshTarget {
    /// `[USER@]HOST`
    pub(crate) destination: String,
    pub(crate) port: Option<u16>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) options: Option<SshOptions>,
}

/// What an inventory adds to a login, such as a key or a jump host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SshOptions {
    pub(crate) arguments: Vec<String>,
    /// Where their relative paths start, also those inside of a `ProxyCommand`.
    pub(crate) directory: PathBuf,
}

impl SshTarget {
    fn add_options(&self, ssh: &mut Command) {
        ssh.args(self.port.map(|port| format!("-p{port}")));
        let Some(SshOptions { arguments, directory }) = &self.options else { return };
        // A remembered directory may be gone, and most options do not need it.
        ssh.args(arguments).current_dir(if directory.join(".").is_dir() { directory.as_path() } else { "/".as_ref() });
    }
}

/// Whether ssh may ask the operator.
#[derive(Clone, Copy)]
enum Questions<'a> {
    Allowed,
    Forbidden(Option<&'a QuestionTrap>),
}

/// What ssh would use for a login, as `ssh -G` prints it. Empty if ssh does not run, which the login itself reports.
pub(crate) struct SshSettings(String);

impl SshSettings {
    pub(crate) fn of(target: &SshTarget) -> Self {
        let mut ssh = Command::new("ssh");
        target.add_options(&mut ssh);
        ssh.args(["-G", "--", &target.destination]);
        let output = ssh.stdin(Stdio::null()).output().map(|output| output.stdout).unwrap_or_default();
        Self(String::from_utf8_lossy_owned(output))
    }

    pub(crate) fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix(' '))
    }

    pub(crate) fn user(&self) -> Option<String> {
        self.values("user").next().map(str::to_owned)
    }
}

impl std::fmt::Display for SshTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.destination)?;
        self.port.iter().try_for_each(|port| write!(f, " port {port}"))
    }
}

/// Whether a connection that ssh has open to the host may be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sharing {
    AsConfigured,
    /// Shows that sshd accepts a login now.
    NewConnection,
}

/// What a login has led to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Greeting {
    /// `address` is where ssh has arrived.
    Shell { is_root: bool, address: Option<IpAddr> },
    /// The key is restricted to `mgmt deploy relay`.
    Relay,
}

/// What ssh and the host have written to standard error.
#[derive(Default)]
struct Messages {
    text: Vec<u8>,
    /// Why sudo has got no password that it accepts.
    refusal: Option<String>,
}

/// A running ssh, which is killed when this is dropped.
pub(crate) struct Login {
    ssh: Child,
    /// Its standard input and output.
    pub(crate) socket: UnixStream,
    messages: Arc<Mutex<Messages>>,
    /// Disconnects at the end of standard error.
    messages_end: mpsc::Receiver<()>,
    skipped: String,
}

/// Whether sudo may go by a password that it has got earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SudoCache {
    Used,
    Ignored,
}

/// The command that runs a script as root. The script has to print the marker before anything is sent to it.
pub(crate) fn through_sudo(script: &str) -> String {
    sudo_command(script, SudoCache::Used)
}

fn sudo_command(script: &str, cache: SudoCache) -> String {
    let option = if cache == SudoCache::Ignored { " -k" } else { "" };
    format!("exec sudo{option} -S -p {PASSWORD_PROMPT} /bin/sh -c {}", quoted(script))
}

impl Login {
    /// Logs in without a question. If the host refuses that, a second try lets ssh ask, for one host at a time.
    pub(crate) fn open(
        target: &SshTarget,
        password: &SudoPassword,
        sharing: Sharing,
    ) -> Result<(Self, Greeting), Failure> {
        let can_ask = terminal::open().is_ok() || std::env::var_os("SSH_ASKPASS").is_some();
        let trap = can_ask.then(QuestionTrap::new).transpose().unwrap_or_else(|error| {
            tracing::debug!("a jump host may prompt for several hosts at the same time: {error}");
            None
        });
        // The failure quotes the messages of ssh.
        let says = |failure: &Failure, texts: [&str; 2]| texts.iter().any(|words| failure.to_string().contains(words));
        let has_question =
            |failure: &Failure| says(failure, ANSWERABLE) || trap.as_ref().is_some_and(QuestionTrap::was_asked);
        let is_final = |result: &Result<_, _>| {
            !result.as_ref().is_err_and(|failure| says(failure, CROWDED) && !has_question(failure))
        };
        let quietly = || Self::attempt(target, password, sharing, Questions::Forbidden(trap.as_ref()));
        match attempts(CROWDED_TIME, CROWDED_INTERVAL).map(|()| quietly()).find(is_final).unwrap_or_else(quietly) {
            Err(failure) if can_ask && has_question(&failure) => {
                let _turn = questions::wait_for_turn();
                Self::attempt(target, password, sharing, Questions::Allowed)
            }
            result => result,
        }
    }

    fn attempt(
        target: &SshTarget,
        password: &SudoPassword,
        sharing: Sharing,
        questions: Questions<'_>,
    ) -> Result<(Self, Greeting), Failure> {
        // Without forwarding, root on that host cannot use the keys of the operator.
        let mut ssh = Command::new("ssh");
        let may_ask = matches!(questions, Questions::Allowed);
        ssh.args(["-T", "-a", "-x", "-o", if may_ask { PATIENT_TIMEOUT } else { "BatchMode=yes" }]);
        if let Questions::Forbidden(Some(trap)) = questions {
            trap.install(&mut ssh);
        }
        if sharing == Sharing::NewConnection {
            ssh.args(["-o", "ControlPath=none"]);
        }
        // The first value of an option counts.
        target.add_options(&mut ssh);
        ssh.args(SSH_OPTIONS.into_iter().flat_map(|option| ["-o", option]));
        let command = format!("sh -c 'read -r l; echo {MARKER}$(id -u) $SSH_CONNECTION; {SHELL_LOOP}'");
        ssh.args(["--", &target.destination, &command]);
        let mut login = Self::spawn(ssh, password.clone())
            .map_err(|error| Failure::new(Exit::Unavailable, format!("cannot run ssh: {error}")))?;
        login.send(HELLO)?;
        let greeting = login.read_until((!may_ask).then_some(SILENCE_MAX), |line| match line.split_once(MARKER) {
            Some((_, rest)) => Some(Greeting::Shell {
                is_root: rest.split(' ').next() == Some("0"),
                address: rest.split(' ').nth(3).and_then(|address| address.parse().ok()),
            }),
            None => serde_json::from_str::<MeshControlReply>(line).ok().map(|_| Greeting::Relay),
        })?;
        Ok((login, greeting))
    }

    fn spawn(mut ssh: Command, password: SudoPassword) -> io::Result<Self> {
        let (socket, other_end) = UnixStream::pair()?;
        let input = socket.try_clone()?;
        ssh.stdin(OwnedFd::from(other_end.try_clone()?)).stdout(OwnedFd::from(other_end)).stderr(Stdio::piped());
        let mut ssh = ssh.spawn()?;
        let (errors, messages) = (ssh.stderr.take().expect("it is a pipe"), Arc::<Mutex<Messages>>::default());
        let ((ending, messages_end), shared) = (mpsc::channel(), Arc::clone(&messages));
        std::thread::Builder::new().spawn(move || {
            follow_messages(errors, &shared, input, &password);
            drop(ending);
        })?;
        Ok(Self { ssh, socket, messages, messages_end, skipped: String::new() })
    }

    /// Turns the shell of another user into one of root.
    pub(crate) fn become_root(&mut self, cache: SudoCache) -> Result<(), Failure> {
        self.run(&sudo_command(&format!("echo {MARKER}; {SHELL_LOOP}"), cache)).map(drop).map_err(|failure| {
            let remedy = "Log in as root, or as a user who may run /bin/sh with sudo, and without `requiretty`";
            match self.messages.lock().refusal {
                Some(_) => failure,
                None => failure.with_context("cannot become root").with_hint(remedy),
            }
        })
    }

    /// Lets the shell start the relay with this line, and waits until the relay answers.
    pub(crate) fn start_relay(&mut self, line: &str) -> Result<(), Failure> {
        self.run(line)?;
        self.send(HELLO)?;
        self.read_until(Some(SILENCE_MAX), |line| serde_json::from_str::<MeshControlReply>(line).ok().map(drop))
    }

    /// Lets the shell run one line, and returns what that prints after the marker.
    pub(crate) fn run(&mut self, line: &str) -> Result<String, Failure> {
        self.send(line)?;
        self.answer()
    }

    /// The next text after a marker.
    pub(crate) fn answer(&mut self) -> Result<String, Failure> {
        // A person may be typing the password.
        let limit = terminal::open().is_err().then_some(SILENCE_MAX);
        self.read_until(limit, |line| Some(line.split_once(MARKER)?.1.trim().to_owned()))
    }

    /// The next line, with or without a marker.
    pub(crate) fn line(&mut self) -> Result<String, Failure> {
        self.read_until(Some(SILENCE_MAX), |line| Some(line.to_owned()))
    }

    pub(crate) fn send(&mut self, line: &str) -> Result<(), Failure> {
        self.socket.write_all(format!("{line}\n").as_bytes()).map_err(|error| self.failure(&error))
    }

    /// Reads byte by byte, so that the socket can be handed on afterwards.
    fn read_until<T>(&mut self, limit: Option<Duration>, find: impl Fn(&str) -> Option<T>) -> Result<T, Failure> {
        let mut read = || {
            self.socket.set_read_timeout(limit)?;
            let (mut line, mut byte) = (Vec::new(), [0]);
            for _ in 0..SKIPPED_BYTES_MAX {
                self.socket.read_exact(&mut byte)?;
                if byte != *b"\n" {
                    line.extend(byte);
                    continue;
                }
                let text = String::from_utf8_lossy(&std::mem::take(&mut line)).trim().to_owned();
                match find(&text) {
                    Some(found) => return self.socket.set_read_timeout(None).map(|()| found),
                    None if text.is_empty() => {}
                    None => self.skipped = text,
                }
            }
            Err(io::Error::other("the login shell printed too much output"))
        };
        read().map_err(|error| self.failure(&error))
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        !matches!(self.ssh.try_wait(), Ok(None))
    }

    /// Waits for the end of ssh.
    pub(crate) fn wait(mut self) {
        // The reader of the socket notices the end, and reports it.
        self.ssh.wait().ok();
    }

    /// The failure for a broken connection, in the last words of ssh or of the host.
    pub(crate) fn failure(&mut self, error: &io::Error) -> Failure {
        // Nothing is ever sent: the wait ends with standard error, or with the time.
        self.messages_end.recv_timeout(LAST_WORDS_WAIT).ok();
        let messages = self.messages.lock();
        let text = String::from_utf8_lossy(&messages.text);
        let lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        let words = lines[lines.len().saturating_sub(2)..].join("; ");
        let why = match (error.kind(), &messages.refusal) {
            (_, Some(refusal)) => refusal.clone(),
            (io::ErrorKind::WouldBlock, _) => format!("no answer for {} s", SILENCE_MAX.as_secs()),
            (io::ErrorKind::Other | io::ErrorKind::InvalidData, _) => error.to_string(),
            _ if words.contains(ANSWERABLE[0]) => format!("{words} Log in once with ssh, and verify the host key"),
            _ if !words.is_empty() => words.trim_end_matches('.').to_owned(),
            _ if !self.skipped.is_empty() => format!("the SSH session closed after printing '{:.200}'", self.skipped),
            _ => "ssh exited unexpectedly".to_owned(),
        };
        Failure::new(Exit::Unavailable, Escaped(&why))
    }
}

impl Drop for Login {
    fn drop(&mut self) {
        // Both may have ended already.
        self.socket.shutdown(std::net::Shutdown::Both).ok();
        self.ssh.kill().and_then(|()| self.ssh.wait()).ok();
    }
}

/// Collects standard error, and answers the first prompt of sudo. A second try could lock the account.
fn follow_messages(mut errors: ChildStderr, shared: &Mutex<Messages>, mut input: UnixStream, password: &SudoPassword) {
    let (mut buffer, mut has_answered) = ([0; 4096], false);
    while let Ok(count @ 1..) = errors.read(&mut buffer) {
        let mut messages = shared.lock();
        let surplus = messages.text.len().saturating_sub(MESSAGE_BYTES_MAX);
        messages.text.drain(..surplus);
        messages.text.extend(&buffer[..count]);
        if !messages.text.windows(PASSWORD_PROMPT.len()).any(|part| part == PASSWORD_PROMPT.as_bytes()) {
            continue;
        }
        messages.text.clear();
        drop(messages);
        let answer = match std::mem::replace(&mut has_answered, true) {
            true => Err("sudo rejected the password".to_owned()),
            false => password.get(),
        };
        let sent = answer.and_then(|password| {
            input.write_all(format!("{password}\n").as_bytes()).map_err(|error| error.to_string())
        });
        if let Err(why) = sent {
            shared.lock().refusal = Some(why);
            // The reader notices the end, and reports the reason.
            return drop(input.shutdown(std::net::Shutdown::Both));
        }
    }
}
