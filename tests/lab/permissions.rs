//! The program as an ordinary user, and in an empty root.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::process::Command;

use mgmt_testkit::process::{ProgramOutput, copy_program};

use crate::tools::directory::{HOST, LabDirectory, files};
use crate::tools::requirements::Requirement;
use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

const NOBODY: u32 = 65_534;

/// Runs the program as `nobody`, from a copy in a folder that every user can read.
fn as_nobody(scratch: &LabDirectory) -> Command {
    let copy = scratch.path("mgmt");
    if !copy.exists() {
        copy_program(&copy);
    }
    let id = NOBODY.to_string();
    let mut command = Command::new("setpriv");
    command.args(["--reuid", &id, "--regid", &id, "--clear-groups"]).arg(copy);
    command
}

#[test]
fn missing_permissions_are_reported() {
    needs!(LIGHT, &[Requirement::Program("setpriv", "util-linux")]);
    let scratch = LabDirectory::new();
    let (own, theirs) = (scratch.directory("own"), scratch.directory("theirs"));
    chown(&own, Some(NOBODY), Some(NOBODY)).unwrap();
    fs::set_permissions(&theirs, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(theirs.join("secret"), "theirs\n").unwrap();
    fs::set_permissions(theirs.join("secret"), fs::Permissions::from_mode(0o600)).unwrap();
    let wanted = ["new", "secret"].map(|name| (theirs.join(name), "ours\n"));
    let graph = scratch.graph(&files(wanted.into_iter().chain([(own.join("fine"), "ours\n")])));
    let run = |verb: &str| {
        let mut command = as_nobody(&scratch);
        ProgramOutput::run(command.args([verb, "--hostname", HOST, "--prefix"]).arg(own.join("state")).arg(&graph))
    };
    run("plan")
        .expect_code(0)
        .expect_text("2 would fail")
        .expect_text("1 would change")
        .expect_text("ermission denied");
    assert!(!own.join("fine").exists(), "a plan changes nothing");
    run("apply").expect_code(1).expect_text("2 failed").expect_text("1 changed").expect_text("ermission denied");
    assert_eq!(fs::read_to_string(own.join("fine")).unwrap(), "ours\n");
    assert_eq!(fs::read_to_string(theirs.join("secret")).unwrap(), "theirs\n");
    assert!(!theirs.join("new").exists());
    let mut command = as_nobody(&scratch);
    let ended = ProgramOutput::run(
        command.args(["apply", "--hostname", HOST, "--prefix"]).arg(theirs.join("state")).arg(&graph),
    );
    ended.expect_code(73).expect_text("ermission denied").expect_text("--prefix");
}

/// The kinds that change nothing on the host.
const WITHOUT_RIGHTS: [&str; 4] = ["noop", "msg", "timer", "wait"];

#[test]
fn no_kind_promises_what_its_user_may_not_do() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.sh("cd /srv; install -do nobody own; echo a=1 >conf; tar cf a.tar conf; chmod 644 conf a.tar");
    // Otherwise `pkg_upgrade` may find nothing to do.
    host.sh("rm -rf /var/lib/apt/lists/*");
    let mut kinds = BTreeSet::from(WITHOUT_RIGHTS);
    for line in include_str!("permissions.txt").lines().filter(|line| !line.starts_with('#')) {
        let (kind, parameters) = line.split_once(' ').unwrap();
        kinds.insert(kind);
        host.write("/srv/graph.yaml", &format!("resources: {{{kind}: [{{{parameters}}}]}}"));
        let plan = host.shell("runuser -u nobody -- mgmt plan --prefix /srv/own/state /srv/graph.yaml");
        assert!(plan.contains("1 would fail") || plan.contains("1 unknown"), "{line}: {plan}");
    }
    let lacking: Vec<_> = mgmt_resources::KINDS.iter().map(|kind| kind.name).filter(|it| !kinds.contains(it)).collect();
    assert_eq!(lacking, [""; 0]);
}

#[test]
fn the_program_runs_in_an_empty_root() {
    needs!(LIGHT);
    let scratch = LabDirectory::new();
    let root = scratch.directory("root");
    copy_program(&root.join("mgmt"));
    let text = "graph: empty root\nresources:\n  file:\n  - {name: out, path: /out, content: \"made\\n\", state: exists, \
                owner: \"0\"}\n  - {name: d, path: /d/, state: exists}\n  exec:\n  - {name: itself, cmd: /mgmt --version}\n";
    fs::write(root.join("graph.yaml"), text).unwrap();
    let apply = || {
        let mut command = Command::new("env");
        ProgramOutput::run(command.args(["-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "chroot"]).arg(&root).args([
            "/mgmt",
            "apply",
            "--hostname",
            HOST,
            "/graph.yaml",
        ]))
    };
    apply().expect_code(0).expect_text("3 changed");
    assert_eq!(fs::read_to_string(root.join("out")).unwrap(), "made\n");
    apply().expect_code(0).expect_text("2 ok");
}
