//! A test host with a real systemd as its first process, and its own bus, network and disk. The scripts in `scripts`
//! run it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use mgmt_testkit::process::{MGMT, ProgramOutput};

use crate::tools::requirements::Requirement;
use crate::tools::watchdog::{SharedSetup, test_time_max};

/// The needs of every test that boots a host.
pub(crate) const SYSTEMD_NEEDS: &[Requirement] = &[
    Requirement::Program("systemctl", "systemd-sysv"),
    Requirement::Program("dbus-daemon", "dbus"),
    Requirement::Program("unshare", "util-linux"),
    Requirement::Program("ip", "iproute2"),
];
/// The additional needs of tests that install packages.
pub(crate) const REPOSITORY_NEEDS: &[Requirement] = &[
    Requirement::Program("apt-get", "apt"),
    Requirement::Program("dpkg-scanpackages", "dpkg-dev"),
    Requirement::Program("pkcon", "packagekit packagekit-tools polkitd"),
];

/// A booted host, which is removed when this is dropped.
pub(crate) struct SystemdHost {
    name: String,
    root: PathBuf,
    repository: Option<tempfile::TempDir>,
}

impl SystemdHost {
    /// Boots a host with the program under test as `/usr/local/bin/mgmt`.
    pub(crate) fn boot() -> Self {
        Self::boot_with(&[])
    }

    /// The same, with options for `systemd-host up`.
    pub(crate) fn boot_with(options: &[&str]) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("m{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let mut host = Self { name, root: PathBuf::new(), repository: None };
        script("systemd-host", &[&["up", &host.name], options].concat());
        host.root = script("systemd-host", &["root", &host.name]).trim().into();
        script("systemd-host", &["put", &host.name, &MGMT, "/usr/local/bin/mgmt"]);
        host
    }

    /// Boots a host whose service has this graph. It has no state of this machine.
    pub(crate) fn with_service(preparation: &str, graph: &str) -> Self {
        let host = Self::boot();
        host.sh(&format!("rm -rf /var/lib/mgmt /etc/mgmt; {preparation}"));
        host.write("/etc/mgmt/graph.d/a.yaml", graph);
        host.sh("mgmt setup");
        host
    }

    /// The name of the host for the lab's scripts.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Runs a command of `systemd-host` for this host, such as `freeze`.
    pub(crate) fn control(&self, command: &str, options: &[&str]) {
        script("systemd-host", &[&[command, &self.name], options].concat());
    }

    /// Kills all processes, and boots again.
    pub(crate) fn reset(&self) {
        script("systemd-host", &["stop", &self.name, "--kill"]);
        script("systemd-host", &["start", &self.name]);
    }

    /// Shuts down in order, and boots again.
    pub(crate) fn reboot(&self) {
        script("systemd-host", &["stop", &self.name]);
        script("systemd-host", &["start", &self.name]);
    }

    /// The path of a file of the host on this machine. Changes through it raise events on the host.
    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    /// Writes a file on the host, and creates its directories.
    pub(crate) fn write(&self, path: &str, text: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    pub(crate) fn read(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.path(path)).ok()
    }

    /// A command on the host as root, in all its namespaces. It is not started yet.
    pub(crate) fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(scripts("systemd-host"));
        command.args(["exec", &self.name, "--"]).args(words).stdin(Stdio::null());
        command
    }

    /// Runs a command on the host, and returns its result.
    pub(crate) fn run_any(&self, words: &[&str]) -> ProgramOutput {
        ProgramOutput::run_within(test_time_max(), &mut self.command(words))
    }

    /// Runs a command on the host, which must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn run(&self, words: &[&str]) -> String {
        self.run_any(words).expect_code(0).out
    }

    /// Runs a line in a shell on the host, and returns its output and its error messages.
    pub(crate) fn shell(&self, line: &str) -> String {
        let ProgramOutput { out, err, .. } = self.run_any(&["sh", "-c", line]);
        out + &err
    }

    /// Starts an agent on the host with this graph. Its log is `/var/log/mgmt.log`.
    pub(crate) fn agent(&self, graph: &str) -> SystemdHostAgent {
        self.agent_with("", graph)
    }

    /// The same, with shell assignments for the environment.
    pub(crate) fn agent_with(&self, environment: &str, graph: &str) -> SystemdHostAgent {
        self.write("/etc/mgmt/graph.yaml", graph);
        let line = "echo $$ >/run/agent.pid; exec mgmt run --hostname lab --prefix /var/lib/mgmt /etc/mgmt/graph.yaml >>/var/log/mgmt.log 2>&1";
        let line = format!("export LAB=1 {environment}; {line}");
        let child = self.command(&["sh", "-c", &line]).spawn().unwrap();
        SystemdHostAgent { child, host: self.name.clone() }
    }

    /// The log of the agents on this host.
    pub(crate) fn log(&self) -> String {
        self.read("/var/log/mgmt.log").unwrap_or_default()
    }

    /// Creates a package in the repository of this host. The host sees it after [`Self::attach`].
    pub(crate) fn package(&mut self, name: &str, version: &str, options: &[&str]) {
        let at = self.repository();
        let mut words = vec!["add", &at, name, version];
        words.extend(options);
        script("packagekit-repo", &words);
    }

    /// Creates many packages in the repository: `PREFIX1`, `PREFIX2`, …
    pub(crate) fn packages(&mut self, prefix: &str, count: usize) {
        let at = self.repository();
        script("packagekit-repo", &["many", &at, prefix, &count.to_string()]);
    }

    fn repository(&mut self) -> String {
        let new = self.repository.is_none();
        let repository = self.repository.get_or_insert_with(|| tempfile::tempdir().unwrap());
        let at = repository.path().to_str().unwrap().to_owned();
        if new {
            script("packagekit-repo", &["new", &at]);
        }
        at
    }

    /// Makes the current repository the host's only source of packages.
    pub(crate) fn attach(&self) {
        let at = self.repository.as_ref().expect("a package was created").path().to_str().unwrap();
        self.attach_repository(at);
    }

    /// The same for the repository in this directory.
    pub(crate) fn attach_repository(&self, at: &str) {
        script("packagekit-repo", &["attach", &self.name, at]);
    }
}

impl Drop for SystemdHost {
    fn drop(&mut self) {
        if std::thread::panicking() {
            crate::tools::requirements::print_result(&format!(
                "the agent's log:\n{}{}",
                self.log(),
                self.shell("journalctl -qu mgmt -n 30")
            ));
        }
        Command::new(scripts("systemd-host")).args(["down", &self.name]).status().ok();
    }
}

/// A running agent on the host, killed when dropped.
pub(crate) struct SystemdHostAgent {
    child: Child,
    host: String,
}

impl SystemdHostAgent {
    /// Stops the agent with SIGTERM, and returns its exit code.
    pub(crate) fn stop(mut self) -> Option<i32> {
        self.signal("TERM");
        self.child.wait().unwrap().code()
    }

    /// Sends a signal to the agent. The process on this side does not forward signals.
    pub(crate) fn signal(&self, name: &str) {
        let line = format!("kill -{name} $(cat /run/agent.pid)");
        script("systemd-host", &["exec", &self.host, "--", "sh", "-c", &line]);
    }
}

impl Drop for SystemdHostAgent {
    fn drop(&mut self) {
        // It may have ended already. Otherwise it ends with its host.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

pub(crate) fn scripts(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/lab/scripts").join(name)
}

#[track_caller]
pub(crate) fn script(name: &str, words: &[&str]) -> String {
    let downloads = matches!(
        (name, words),
        ("make-root", _) | ("profile-host", ["root", ..]) | ("packagekit-repo", ["debian", ..])
    );
    let _setup = downloads.then(SharedSetup::begin);
    // Processes of the host keep inherited files open, so the output goes to a file and not to a pipe.
    let log = tempfile::NamedTempFile::new().unwrap();
    let Output { status, stdout, .. } =
        Command::new(scripts(name)).args(words).stdin(Stdio::null()).stderr(log.reopen().unwrap()).output().unwrap();
    let messages = fs::read_to_string(log.path()).unwrap();
    assert!(status.success(), "{name} {words:?}: {messages}");
    String::from_utf8(stdout).unwrap()
}
