//! The program alone in an empty root: no systemd, no bus, no package tool, no other program. Each kind reports in one
//! line what is missing, and everything else works.

use std::fs;
use std::path::Path;
use std::process::Command;

use mgmt_testkit::process::{ProgramOutput, copy_program};

use crate::tools::directory::{HOST, LabDirectory};
use crate::tools::slots::LIGHT;

/// One resource of each kind that needs other programs, with the expected message.
const KINDS: &[(&str, &str, &str)] = &[
    ("svc", "state: running", "this needs systemd, but the init process"),
    ("cron", "schedule: daily, cmd: /mgmt --version", "this needs systemd, but the init process"),
    ("pkg", "state: installed", "this machine has no package manager (apt, dnf), and PackageKit is not available"),
    ("pkg", "state: installed, provider: apt", "this machine has no apt-get, so provider apt cannot be used"),
    ("pkg", "state: installed, provider: dnf", "this machine has no dnf, so provider dnf cannot be used"),
    ("user", "state: exists", "this machine has no 'useradd': install its package"),
    ("group", "state: exists", "this machine has no 'groupadd': install its package"),
    ("mount", "path: /mnt, device: none, fstype: tmpfs", "the program 'mount' is not installed"),
    ("download", "url: 'https://localhost/it', path: /it", "this machine has no CA certificates for https"),
];

#[test]
fn each_kind_reports_in_one_line_what_is_missing() {
    needs!(LIGHT);
    let scratch = LabDirectory::new();
    let root = scratch.directory("root");
    copy_program(&root.join("mgmt"));
    for directory in ["etc", "mnt", "proc"] {
        fs::create_dir(root.join(directory)).unwrap();
    }
    for (kind, parameters, says) in KINDS {
        let text = format!(
            "graph: bare\nresources:\n  {kind}:\n  - {{name: it, {parameters}}}\n  file:\n  \
             - {{name: out, path: /{kind}.out, content: x, state: exists}}\n"
        );
        fs::write(root.join("graph.yaml"), text).unwrap();
        let ended = alone(&root);
        let output = format!("{}{}", ended.out, ended.err);
        let of_it: Vec<&str> = output.lines().filter(|line| line.contains(&format!("{kind}[it]"))).collect();
        assert_eq!(of_it.len(), 1, "{kind}: {output}");
        assert!(of_it[0].contains(says), "{kind}: {}", of_it[0]);
        assert!(root.join(format!("{kind}.out")).exists(), "{kind}: other resources must not wait");
    }
}

#[test]
fn kinds_without_requirements_work_in_an_empty_root() {
    needs!(LIGHT);
    let scratch = LabDirectory::new();
    let root = scratch.directory("root");
    copy_program(&root.join("mgmt"));
    for directory in ["etc", "proc"] {
        fs::create_dir(root.join(directory)).unwrap();
    }
    let text = "graph: bare\nresources:\n  hostname:\n  - {name: alone}\n  line:\n  - {name: it, path: /etc/it, line: \
                here, create: true}\n  exec:\n  - {name: itself, cmd: /mgmt --version, isolate: true}\n";
    fs::write(root.join("graph.yaml"), text).unwrap();
    alone(&root).expect_code(0).expect_text("3 changed").expect_text("runs in its own process group instead");
    assert_eq!(fs::read_to_string(root.join("etc/hostname")).unwrap(), "alone\n");
    assert_eq!(fs::read_to_string(root.join("etc/it")).unwrap(), "here\n");
}

/// Runs the program in such a root, in separate namespaces for processes, mounts and the host name.
fn alone(root: &Path) -> ProgramOutput {
    let line = "mount -t proc proc \"$0/proc\" && exec env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin chroot \"$0\" \
                /mgmt apply --hostname \"$1\" /graph.yaml";
    let mut command = Command::new("unshare");
    command.args(["--uts", "--mount", "--pid", "--fork", "sh", "-c", line]).arg(root).arg(HOST);
    ProgramOutput::run(&mut command)
}
