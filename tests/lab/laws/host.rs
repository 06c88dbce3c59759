//! The host of one file of cases: it runs commands, and returns to its prepared state. It knows nothing of the laws.

use std::cell::RefCell;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use mgmt_testkit::process::MGMT;
use tempfile::TempDir;

use super::case::CaseFile;
use super::roots::{Root, System, profile_root};
use crate::tools::systemd_host::{SystemdHost, script, scripts};

const SERVER: &str = "/usr/lib/laws/serve";

pub(super) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

enum Machine {
    Container(SystemdHost),
    Virtual { root: String, directory: TempDir },
}

/// The running script `host/serve`. In a virtual machine, its end is that of the machine.
struct Session {
    child: Child,
    answers: BufReader<ChildStdout>,
}

impl Session {
    fn start(machine: &Machine) -> Self {
        let mut command = match machine {
            Machine::Container(host) => host.command(&[SERVER]),
            Machine::Virtual { root, directory } => {
                let mut command = Command::new(scripts("kernel-host"));
                command.args(["boot", root]).arg(directory.path());
                command
            }
        };
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut session = Self { answers: BufReader::new(child.stdout.take().unwrap()), child };
        session.read_answer();
        session
    }

    fn send(&mut self, command: &str) {
        self.child.stdin.as_mut().unwrap().write_all(format!("{command}\0").as_bytes()).unwrap();
    }

    fn read_answer(&mut self) -> (i32, String) {
        let mut answer = Vec::new();
        self.answers.read_until(0, &mut answer).unwrap();
        assert_eq!(answer.pop(), Some(0), "the host has ended");
        let answer = String::from_utf8_lossy(&answer);
        let (code, output) = answer.split_once('\n').unwrap();
        (code.parse().unwrap(), output.to_owned())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // It may have ended already.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

pub(super) struct LawHost {
    session: RefCell<Option<Session>>,
    machine: Machine,
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to.parent().unwrap()).unwrap();
    assert!(Command::new("cp").arg("-rLT").args([from, to]).status().unwrap().success());
}

fn install_files(file: &CaseFile, root: &Path) {
    let project = Path::new(env!("CARGO_MANIFEST_DIR"));
    copy(&project.join("tests/lab/laws/host"), &root.join("usr/lib/laws"));
    fs::write(root.join("usr/lib/laws/shell"), &file.shell).unwrap();
    fs::create_dir_all(root.join("srv/site")).unwrap();
    // The laws restart a unit more often than systemd allows by default.
    fs::create_dir_all(root.join("etc/systemd/system.conf.d")).unwrap();
    fs::write(root.join("etc/systemd/system.conf.d/laws.conf"), "[Manager]\nDefaultStartLimitBurst=30\n").unwrap();
    if let Some(example) = &file.cases[0].example {
        copy(&project.join("examples").join(example), &root.join("srv/site"));
    }
    if let Some(maker) = &file.files_from {
        let files = tempfile::tempdir().unwrap();
        script(maker, &[files.path().to_str().unwrap()]);
        copy(files.path(), &root.join("srv/made"));
    }
    if std::env::var_os("MGMT_LIBRARY").is_some() {
        // The kinds of a site win over the shipped ones.
        let entries = fs::read_dir(project.join("resources/library")).unwrap().map(|entry| entry.unwrap().path());
        let (kinds, shared): (Vec<_>, Vec<_>) = entries.partition(|path| path.is_dir());
        let family = file.name.split('_').next().unwrap();
        for kind in kinds.iter().filter(|kind| kind.file_name().unwrap().to_str().unwrap().starts_with(family)) {
            let folder = root.join("srv/site/kinds").join(kind.file_name().unwrap());
            copy(kind, &folder);
            for script in &shared {
                copy(script, &folder.join(script.file_name().unwrap()));
            }
        }
    }
}

impl LawHost {
    /// The host is shut down afterwards, until [`Self::restore`].
    pub(super) fn prepare(file: &CaseFile, system: System) -> Self {
        let root = match system {
            System::Debian(suite) => file.root.make(suite),
            System::Imitation(profile) => profile_root(profile),
        };
        let machine = if file.root == Root::Kernel {
            let directory = tempfile::tempdir_in("/var/tmp").unwrap();
            install_files(file, &directory.path().join("files"));
            copy(Path::new(&*MGMT), &directory.path().join("files/usr/local/bin/mgmt"));
            script("kernel-host", &["make", &root, directory.path().to_str().unwrap(), SERVER]);
            Machine::Virtual { root, directory }
        } else {
            let host = SystemdHost::boot_with(&["--root", &root, "--size", "3G"]);
            install_files(file, &host.path("/"));
            Machine::Container(host)
        };
        let host = Self { session: RefCell::default(), machine };
        match file.root {
            Root::Kernel => {}
            Root::Machine => drop(host.sh("rm -rf /var/lib/mgmt /etc/mgmt")),
            Root::Small | Root::Large => {
                let install = "DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends";
                host.sh(&format!("apt-get update -qq; {install} {}", file.packages.join(" ")));
            }
        }
        if let (System::Imitation(profile), Machine::Container(container)) = (system, &host.machine) {
            host.end_session();
            container.apply_profile(profile);
        }
        host.sh(&file.prepare);
        host.end_session();
        match &host.machine {
            Machine::Container(host) => host.control("save", &[]),
            Machine::Virtual { directory, .. } => {
                fs::rename(directory.path().join("disk"), directory.path().join("saved")).unwrap();
            }
        }
        host
    }

    fn end_session(&self) {
        if let Some(mut session) = self.session.take() {
            session.send("");
            session.child.wait().unwrap();
        }
    }

    pub(super) fn restore(&self) {
        self.session.take();
        match &self.machine {
            Machine::Container(host) => host.control("restore", &[]),
            Machine::Virtual { directory, .. } => copy(&directory.path().join("saved"), &directory.path().join("disk")),
        }
    }

    pub(super) fn reboot(&self) {
        self.end_session();
        if let Machine::Container(host) = &self.machine {
            host.reboot();
        }
    }

    /// Returns the exit code of a command, and its output with the error messages.
    pub(super) fn run(&self, command: &str) -> (i32, String) {
        if command.is_empty() {
            return (0, String::new());
        }
        let mut session = self.session.borrow_mut();
        let session = session.get_or_insert_with(|| Session::start(&self.machine));
        session.send(command);
        session.read_answer()
    }

    /// The same for a command that has to succeed.
    #[track_caller]
    pub(super) fn sh(&self, command: &str) -> String {
        let (code, output) = self.run(command);
        assert!(code == 0, "`{command}` exited with {code}: {output}");
        output
    }

    /// The path of a file of the host on this machine.
    pub(super) fn path(&self, path: &str) -> PathBuf {
        let Machine::Container(host) = &self.machine else { panic!("a virtual machine shares no files") };
        host.path(path)
    }
}
