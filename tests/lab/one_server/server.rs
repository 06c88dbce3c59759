//! One server with the site of this folder, and an operator's machine that reaches it only through the network.
//!
//! The operator's working copy is on the server for `--agent`, and on the operator's machine otherwise.

use std::process::{Command, Stdio};
use std::time::Duration;

use mgmt_testkit::process::{MGMT, ProgramOutput};
use mgmt_testkit::terminal::TerminalSession;
use mgmt_testkit::wait::{delay_for, wait_within};

use crate::tools::network::LabNetwork;
use crate::tools::systemd_host::{SystemdHost, script};
use crate::tools::test_size::TIMER_DIVISOR_VARIABLE;

const PACKAGES: [&str; 4] = ["nginx", "openssh-server", "sudo", "ufw"];
/// The operator's working copy.
pub(super) const SITE: &str = "/srv/site";
/// The agent's timers run twice as fast, so this soak lasts the usual five seconds.
pub(super) const APPLY: &str = "sudo mgmt --color never apply /srv/site --agent --soak 10s";
const APPLY_OVER_SSH: &str = "mgmt apply site --ssh shop --rollback";
const DEPLOY: &str = "mgmt deploy site --soak 5s";
const SSH_SETTINGS: [&str; 5] = [
    "BatchMode=yes",
    "ConnectTimeout=15",
    "StrictHostKeyChecking=no",
    "UserKnownHostsFile=/dev/null",
    "LogLevel=ERROR",
];
pub(super) const LOGIN_REQUEST: &str = "Log in over a NEW SSH connection";
/// Covers a login test that fails, and its rollback, on a busy machine.
const APPLY_TIME_MAX: Duration = Duration::from_secs(300);
/// How long a server may take to work after a boot.
const START_TIME_MAX: Duration = Duration::from_secs(120);

/// How the operator applies the site.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    Agent,
    Ssh,
    Deploy,
}

pub(super) struct Server {
    pub(super) route: Route,
    pub(super) host: SystemdHost,
    network: LabNetwork,
    directory: tempfile::TempDir,
}

impl Server {
    /// Sets the server up, and saves its disk. [`Self::restore`] then starts it.
    pub(super) fn build(route: Route) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let repository = directory.path().join("repository").display().to_string();
        script("packagekit-repo", &["new", &repository]);
        script("packagekit-repo", &[&["debian", &repository][..], &PACKAGES].concat());
        let network = LabNetwork::new(2);
        let host = SystemdHost::boot_with(&["--netns", &network.namespace(1), "--size", "2G"]);
        host.attach_repository(&repository);
        let server = Self { route, host, network, directory };
        server.copy_site();
        let timers = format!("[Service]\nEnvironment={TIMER_DIVISOR_VARIABLE}=2\n");
        server.host.write("/etc/systemd/system/mgmt.service.d/timers.conf", &timers);
        server.host.sh(&format!(
            "hostname shop; echo shop >/etc/hostname; echo 127.0.1.1 shop >>/etc/hosts; : >/etc/resolv.conf
            rm -rf /var/lib/mgmt /etc/mgmt /etc/ssh/ssh_host_* /var/lib/man-db/auto-update
            apt-get install -qy {}; mgmt apply {SITE}",
            PACKAGES.join(" ")
        ));
        match route {
            Route::Agent => drop(server.host.sh("mgmt setup")),
            Route::Ssh => server.set_up_workstation("mgmt plan site --ssh shop"),
            Route::Deploy => server.set_up_workstation("mgmt enroll shop"),
        }
        server.host.control("save", &[]);
        server
    }

    /// Gives the operator a home with the site, runs a first command there, and saves that home.
    fn set_up_workstation(&self, first_command: &str) {
        let top = self.directory.path().display();
        let address = self.network.address(1);
        let options = SSH_SETTINGS.map(|setting| format!("-o {setting}")).join(" ");
        self.host.sh("rm /usr/local/bin/mgmt");
        self.in_network(
            2,
            &format!(
                r#"cd {top}; mkdir -p bin home/.ssh; strip -o bin/mgmt {mgmt}; cp -r {site} home/site
                cp ops home/.ssh/id_ed25519; cp ops.pub home/.ssh/id_ed25519.pub
                echo '#!/bin/sh' >bin/ssh; chmod +x bin/ssh
                echo "exec $(command -v ssh) -F none -i $PWD/ops -l ops -o HostName={address} {options}" '"$@"' >>bin/ssh"#,
                mgmt = *MGMT,
                site = self.host.path(SITE).display(),
            ),
        );
        self.at_workstation(first_command).expect_code(0);
        self.in_network(2, &format!("cp -a {top}/home {top}/saved"));
    }

    /// Runs a line in the operator's home, without a terminal. `out` has the messages too.
    pub(super) fn at_workstation(&self, line: &str) -> ProgramOutput {
        let top = self.directory.path().display();
        let line = format!("cd {top}/home; exec 2>&1; {line}");
        let mut command = self.network_command(2);
        command.args(["env", "-i", &format!("HOME={top}/home"), &format!("PATH={top}/bin:/usr/bin:/bin")]);
        ProgramOutput::run_within(APPLY_TIME_MAX, command.args(["sh", "-c", &line]))
    }

    /// Applies the site from the operator's machine, with rollback on.
    pub(super) fn apply_remotely(&self) -> ProgramOutput {
        self.at_workstation(if self.route == Route::Ssh { APPLY_OVER_SSH } else { DEPLOY })
    }

    fn copy_site(&self) {
        let source = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/lab/one_server/site");
        let keys = ["ops", "bela"].map(|name| {
            let file = self.directory.path().join(name).display().to_string();
            self.in_network(2, &format!("ssh-keygen -qt ed25519 -N '' -C {name} -f {file}; cat {file}.pub"))
        });
        for entry in std::fs::read_dir(source).unwrap().map(Result::unwrap) {
            let text = std::fs::read_to_string(entry.path()).unwrap();
            let text = text.replace("OPS_KEY", keys[0].trim()).replace("BELA_KEY", keys[1].trim());
            self.host.write(&format!("{SITE}/{}", entry.file_name().display()), &text);
        }
    }

    fn network_command(&self, number: usize) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.network.namespace(number)]).stdin(Stdio::null());
        command
    }

    #[track_caller]
    fn in_network(&self, number: usize, line: &str) -> String {
        ProgramOutput::run(self.network_command(number).args(["sh", "-ec", line])).expect_code(0).out
    }

    /// The network outlives the host, but a real firewall does not outlive a boot.
    fn boot(&self, how: &str) {
        self.in_network(1, "nft flush ruleset");
        self.host.control(how, &[]);
    }

    /// Returns to the saved disk, and applies the site as version 1. overlayfs could not rename a site that was on the
    /// saved disk.
    pub(super) fn restore(&self) {
        self.host.control("stop", &["--kill"]);
        self.boot("restore");
        if self.route != Route::Ssh {
            self.host.wait_for("mgmt status", "converged");
        }
        self.host.wait_for("curl -sS http://127.0.0.1:8080/", "Welcome");
        if self.route == Route::Agent {
            self.host.sh(&format!("mgmt apply {SITE} --agent"));
        } else {
            self.assert_works("after a boot");
            self.in_network(2, &format!("cd {}; rm -r home; cp -a saved home", self.directory.path().display()));
            self.apply_remotely().expect_code(0);
        }
        self.assert_works("at first");
    }

    pub(super) fn reboot(&self, stop_options: &[&str]) {
        self.host.control("stop", stop_options);
        self.boot("start");
    }

    pub(super) fn edit(&self, line: &str) {
        let in_site = |line: &str| match self.route {
            Route::Agent => self.host.sh(&format!("cd {SITE}; {line}")),
            Route::Ssh | Route::Deploy => self.at_workstation(&format!("set -e; cd site; {line}")).expect_code(0).out,
        };
        let checksum = || in_site("cat * | cksum");
        let before = checksum();
        in_site(line);
        assert_ne!(checksum(), before, "this changes nothing: {line}");
    }

    fn ssh(&self, user: &str, options: &[&str], line: &str) -> Command {
        let mut command = self.network_command(2);
        command.args(["ssh", "-F", "none", "-i"]).arg(self.directory.path().join(user));
        for setting in SSH_SETTINGS {
            command.args(["-o", setting]);
        }
        command.args(options).arg(format!("{user}@{}", self.network.address(1))).arg(line);
        command
    }

    /// Runs a line over a new connection, unless the options name a shared one.
    pub(super) fn run_as(&self, user: &str, options: &[&str], line: &str) -> ProgramOutput {
        ProgramOutput::run_within(APPLY_TIME_MAX, &mut self.ssh(user, options, line))
    }

    pub(super) fn at_terminal(&self, options: &[&str], line: &str) -> TerminalSession {
        let options = [&["-tt"], options].concat();
        let mut terminal = TerminalSession::start(&mut self.ssh("ops", &options, &format!("stty cols 1000; {line}")));
        terminal.patience = APPLY_TIME_MAX;
        terminal
    }

    /// The option that shares one SSH connection among commands.
    pub(super) fn control_path(&self) -> String {
        format!("-oControlPath={}", self.directory.path().join("connection").display())
    }

    /// What is wrong for a customer or for the operator.
    fn problem(&self) -> Option<String> {
        let url = format!("http://{}:8080/", self.network.address(1));
        let page =
            ProgramOutput::run(self.network_command(2).args(["curl", "-fsS", "--noproxy", "*", "-m", "10", &url]));
        if !page.out.starts_with("Welcome to the shop") {
            return Some(format!("curl: {page:?}"));
        }
        let login = self.run_as("ops", &[], "sudo -n id -u");
        (login.out != "0\n").then(|| format!("ssh: {login:?}"))
    }

    /// Whether the server works, now or after waiting this long.
    pub(super) fn check(&self, patience: Duration) -> Result<(), String> {
        let mut problem = None;
        wait_within(patience, || {
            problem = self.problem();
            if problem.is_some() {
                delay_for(Duration::from_millis(500));
            }
            problem.is_none()
        });
        problem.map_or(Ok(()), Err)
    }

    #[track_caller]
    pub(super) fn assert_works(&self, when: &str) {
        if let Err(problem) = self.check(START_TIME_MAX) {
            panic!("the server does not work {when}: {problem}");
        }
    }
}
