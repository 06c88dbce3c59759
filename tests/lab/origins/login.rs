//! An interactive SSH session, and everything that appears on its terminal.

use std::io::{Read as _, Write as _};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Duration;

use mgmt_testkit::wait::{WAIT_MAX, wait_within};
use parking_lot::Mutex;

use crate::tools::systemd_host::SystemdHost;

/// The start of a command line that logs in on the host itself.
pub(super) fn ssh_as(user: &str) -> String {
    format!("ssh -q -i /srv/key -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null {user}@127.0.0.1")
}

pub(super) struct Login {
    ssh: Child,
    terminal: Arc<Mutex<Vec<u8>>>,
    commands: usize,
}

impl Login {
    pub(super) fn open(host: &SystemdHost, user: &str) -> Self {
        let mut command = host.command(&["sh", "-c", &format!("TERM=xterm exec {} -tt", ssh_as(user))]);
        let mut ssh = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let (mut output, terminal) = (ssh.stdout.take().unwrap(), Arc::<Mutex<Vec<u8>>>::default());
        let received = Arc::clone(&terminal);
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = output.read(&mut buffer) {
                received.lock().extend(&buffer[..length]);
            }
        });
        let mut login = Self { ssh, terminal, commands: 0 };
        login.run("true");
        login
    }

    /// Logs in, and starts a root shell with `sudo -i`.
    pub(super) fn open_as_root(host: &SystemdHost, user: &str) -> Self {
        let mut login = Self::open(host, user);
        login.type_in("sudo -i\n");
        assert!(login.shows_within(WAIT_MAX, "root@"), "{}", login.output());
        login
    }

    pub(super) fn type_in(&mut self, keys: &str) {
        self.ssh.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    }

    /// Runs a command line, and returns what has appeared until its end.
    #[track_caller]
    pub(super) fn run(&mut self, line: &str) -> String {
        let start = self.terminal.lock().len();
        self.commands += 1;
        // The echo of the typed line has the quotes.
        self.type_in(&format!("{line}; echo ended''-{}.\n", self.commands));
        assert!(self.shows_within(WAIT_MAX, &format!("ended-{}.", self.commands)), "{line}: {}", self.output());
        String::from_utf8_lossy(&self.terminal.lock()[start..]).into_owned()
    }

    pub(super) fn output(&self) -> String {
        String::from_utf8_lossy(&self.terminal.lock()).into_owned()
    }

    pub(super) fn shows_within(&self, time: Duration, text: &str) -> bool {
        wait_within(time, || self.output().contains(text)).is_some()
    }

    /// The scope of the session.
    pub(super) fn unit(&mut self) -> String {
        let output = self.run("echo in=session-$XDG_SESSION_ID.scope");
        output.rsplit_once("in=").unwrap().1.split_whitespace().next().unwrap().to_owned()
    }
}

impl Drop for Login {
    fn drop(&mut self) {
        drop(self.ssh.kill().and_then(|()| self.ssh.wait()));
    }
}
