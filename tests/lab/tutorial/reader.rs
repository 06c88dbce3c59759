//! Follows a page as a reader would: on fresh hosts, at a terminal, and with `y` as the answer to each question.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::process::Stdio;
use std::time::Duration;

use mgmt_testkit::process::TestProcess;
use mgmt_testkit::wait::wait_within;

use super::page::{PageCommand, PageStep, ShortenedWords, steps};
use crate::tools::network::LabNetwork;
use crate::tools::systemd_host::{SystemdHost, script};

/// Commands that only show a state. The agent works in the background, so they are repeated until the state is reached.
/// All other commands run once.
const OBSERVING_COMMANDS: [&str; 13] = [
    "cat ",
    "curl ",
    "grep ",
    "mgmt -q members",
    "mgmt deploy status",
    "mgmt events",
    "mgmt kv get",
    "mgmt members",
    "mgmt on '*' -- status",
    "mgmt plan",
    "mgmt status",
    "sudo whoami",
    "systemctl show",
];
/// The longest time for a command or a state, which may include installing packages on a busy machine.
const STEP_TIME_MAX: Duration = Duration::from_secs(400);
/// All variables of the reader's shell, besides `HOME`.
const ENVIRONMENT: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin USER=root LOGNAME=root \
    SHELL=/bin/bash LANG=C.UTF-8 TERM=dumb PAGER=cat";

fn has_rollback_question(screen: &[u8]) -> bool {
    screen.rsplit(|byte| *byte == b'\n').next().is_some_and(|line| line.starts_with(b"Roll back? "))
}

/// A host, and the state of the reader's shell there.
struct ReaderHost {
    machine: SystemdHost,
    /// The `cd` and `export` commands so far, which are repeated before each command.
    shell_state: String,
}

/// The hosts of a page, with the addresses 192.0.2.1, 192.0.2.2 and so on. Each has the program, and no service yet.
pub(super) struct PageReader {
    hosts: BTreeMap<&'static str, ReaderHost>,
    names: &'static [&'static str],
    words: ShortenedWords,
    network: LabNetwork,
    repository: tempfile::TempDir,
}

impl PageReader {
    /// Boots the hosts. They can install these packages of Debian.
    pub(super) fn boot(names: &'static [&'static str], packages: &[&str]) -> Self {
        let repository = tempfile::tempdir().unwrap();
        let path = repository.path().to_str().unwrap();
        script("packagekit-repo", &["new", path]);
        script("packagekit-repo", &[&["debian", path], packages].concat());
        let network = LabNetwork::new(names.len());
        let mut reader = Self { hosts: BTreeMap::new(), names, words: ShortenedWords::default(), network, repository };
        names.iter().for_each(|name| reader.boot_host(name));
        reader
    }

    /// Boots a host with an empty disk. A host that has this name loses its power first.
    pub(super) fn boot_host(&mut self, name: &'static str) {
        self.hosts.remove(name);
        let number = 1 + self.names.iter().position(|other| *other == name).unwrap();
        let machine = SystemdHost::boot_with(&["--netns", &self.network.namespace(number), "--size", "2G"]);
        machine.attach_repository(self.repository.path().to_str().unwrap());
        machine.sh(&format!(
            "hostname {name}; echo {name} >/etc/hostname; : >/etc/resolv.conf
            echo 127.0.1.1 {name} >>/etc/hosts; echo 192.0.2.1 {} >>/etc/hosts
            ip address flush dev eth0; ip address add 192.0.2.{number}/24 dev eth0; ip route replace default dev eth0
            rm -rf /var/lib/mgmt /etc/mgmt /etc/ssh/ssh_host_* /var/lib/man-db/auto-update
            mount -t tmpfs -o mode=700 home ~root",
            self.names[0]
        ));
        self.hosts.insert(name, ReaderHost { machine, shell_state: String::new() });
    }

    pub(super) fn machine(&self, host: &str) -> &SystemdHost {
        &self.hosts[self.host_name(host)].machine
    }

    fn host_name(&self, host: &str) -> &'static str {
        let named = self.names.iter().find(|name| host.is_empty() || **name == host);
        named.unwrap_or_else(|| panic!("the test has no host {host}"))
    }

    /// Runs a line that a page assumes and does not show. It must succeed. Returns its output.
    #[track_caller]
    pub(super) fn prepare(&mut self, host: &str, line: &str) -> String {
        let (code, output) = self.type_line(host, line);
        assert_eq!(code, 0, "{host}# {line}\n{output}");
        output
    }

    pub(super) fn follow(&mut self, page: &str) {
        self.follow_steps(steps(page));
    }

    /// Follows a page, and lets something happen when it reaches a heading.
    pub(super) fn follow_with_event(&mut self, page: &str, heading: &str, event: impl FnOnce(&mut Self)) {
        let mut before = steps(page);
        let position = before.iter().position(|step| *step == PageStep::Heading(heading.to_owned()));
        let after = before.split_off(position.unwrap_or_else(|| panic!("the page has no heading '{heading}'")));
        self.follow_steps(before);
        event(self);
        self.follow_steps(after);
    }

    pub(super) fn follow_steps(&mut self, steps: Vec<PageStep>) {
        for step in steps {
            match step {
                PageStep::Heading(_) => {}
                PageStep::File { host, path, text } => {
                    // As an editor saves: the agent never reads half a file.
                    self.machine(&host).write("/tmp/draft", &text);
                    self.prepare(&host, &format!("install -m 644 /tmp/draft {path}~ && mv {path}~ {path}"));
                }
                PageStep::Command(command) => self.check_command(&command),
            }
        }
    }

    fn check_command(&mut self, command: &PageCommand) {
        let PageCommand { host, line, output: shown, code: shown_code } = command;
        let is_observing = OBSERVING_COMMANDS.iter().any(|start| line.starts_with(start) || line.ends_with(start));
        let mut last = (0, String::new());
        let matched = wait_within(if is_observing { STEP_TIME_MAX } else { Duration::ZERO }, || {
            last = self.type_line(host, line);
            last.0 == *shown_code && self.words.match_output(shown, &last.1)
        });
        let (code, real) = last;
        assert!(
            matched.is_some(),
            "{host}# {line}\n--- the page shows, with exit code {shown_code}:\n{shown}--- it printed, with {code}:\n{real}"
        );
    }

    /// Runs a line at a terminal. Returns its exit code, and everything that the terminal has shown.
    fn type_line(&mut self, host: &str, line: &str) -> (i32, String) {
        let line = self.words.complete(line);
        let name = self.host_name(host);
        let host = self.hosts.get_mut(name).unwrap();
        let seconds = STEP_TIME_MAX.as_secs();
        let terminal =
            format!(r#"cd; exec env -i HOME="$HOME" {ENVIRONMENT} timeout {seconds} script -qec "$0" /dev/null"#);
        let mut command = host.machine.command(&["sh", "-c", &terminal, &format!("{}{line}", host.shell_state)]);
        let mut process = TestProcess::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let mut keyboard = process.take_stdin();
        let mut screen = Vec::new();
        for byte in std::io::BufReader::new(process.take_stdout()).bytes() {
            screen.push(byte.unwrap());
            if screen.ends_with(b"[y/N] ") || screen.ends_with(b" s) ") && has_rollback_question(&screen) {
                keyboard.write_all(b"y\n").unwrap();
            }
        }
        if line.starts_with("cd ") || line.starts_with("export ") {
            host.shell_state += &(line + "\n");
        }
        (process.wait_for_exit(), String::from_utf8_lossy(&screen).replace("\r\n", "\n"))
    }
}
