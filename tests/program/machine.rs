//! The program reads the state of the machine that it is handed, so the empty one of all other tests hides the real one.

use std::fs::File;
use std::os::unix::fs::PermissionsExt;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::process::{MACHINE_ROOT, ProgramOutput, TestProcess};
use rustix::fs::{FlockOperation, fcntl_lock};

const GRAPH: &str = "resources: {file: [{path: ./disk/file, content: x}]}";

fn run_on_machine(directory: &ProgramDirectory, arguments: &[&str]) -> ProgramOutput {
    ProgramOutput::run(directory.command(arguments).env(MACHINE_ROOT, directory.path("machine")))
}

#[test]
fn fstab_is_that_of_the_machine() {
    let directory = ProgramDirectory::new();
    directory.write("graph.yaml", GRAPH);
    directory.write("machine/etc/fstab", format!("/dev/a {} ext4\n", directory.directory("disk").display()));
    run_on_machine(&directory, &["apply", "graph.yaml"]).shows(1, &["disk is not mounted"]);
    directory.mgmt(["apply", "graph.yaml"]).expect_code(0);
}

#[test]
fn a_missing_disk_stops_what_reaches_it_indirectly_and_not_what_mounts_it() {
    let directory = ProgramDirectory::new();
    let disk = directory.directory("top/disk").display().to_string();
    directory.write("machine/etc/fstab", format!("/dev/a {disk} ext4\n"));
    directory.write("copy/disk/precious", "");
    directory.write(
        "kinds/own/kind.yaml",
        format!("{{protocol: 1, summary: s, parameters: {{name: {{key: true}}, state: {{default: exists}}}}, writes: [{disk}/]}}"),
    );
    directory.write("kinds/own/run", "#!/bin/sh\n[ $1 = get ] && echo state=exists || mount --fake nothing\n");
    std::fs::set_permissions(directory.path("kinds/own/run"), PermissionsExt::from_mode(0o755)).unwrap();
    for (resources, waits) in [
        ("file: [{path: ./copy/, source: ./top/disk/, recurse: true, purge: true}]", true),
        ("file: [{path: ./top/, source: ./copy/, recurse: true}]", true),
        ("exec: [{name: e, cmd: touch made, cwd: ./top/disk}]", true),
        ("exec: [{name: e, cmd: echo mount it, creates: ./top/disk/made}]", true),
        ("exec: [{name: e, cmd: true systemctl start a, creates: ./top/disk/made}]", false),
        ("own: [{name: o}]", false),
    ] {
        directory.write("graph.yaml", format!("resources: {{{resources}}}"));
        let output = run_on_machine(&directory, &["apply", "graph.yaml"]);
        assert_eq!((output.code, output.out.contains("disk is not mounted")), (waits.into(), waits), "{output:?}");
    }
    assert!(directory.path("copy/disk/precious").exists() && std::fs::read_dir(disk).unwrap().next().is_none());
}

#[test]
fn the_service_is_that_of_the_machine() {
    let directory = ProgramDirectory::new();
    directory.write("machine/etc/mgmt/agent.yaml", "no_such_key: 1");
    run_on_machine(&directory, &["plan"]).shows(65, &["no_such_key"]);
    directory.mgmt(["plan"]).shows(64, &["no agent is set up"]);
}

#[test]
fn the_lock_of_dpkg_is_that_of_the_machine() {
    let directory = ProgramDirectory::new();
    directory.write("graph.yaml", GRAPH);
    directory.write("disk/file.dpkg-new", "");
    let lock = File::create(directory.directory("machine/var/lib/dpkg").join("lock")).unwrap();
    fcntl_lock(&lock, FlockOperation::LockExclusive).unwrap();
    // The program does not wait for its own ancestors, so it starts when its shell has ended.
    let line = r#"(while kill -0 $$; do sleep 0.1; done 2>/dev/null; exec "$0" apply graph.yaml) &"#;
    let mut command = directory.command_of(&["sh", "-c", line], [&*mgmt_testkit::process::MGMT]);
    command.env(MACHINE_ROOT, directory.path("machine"));
    let mut shell = TestProcess::spawn_logged_to(&mut command, &directory.path("log"));
    assert_eq!(shell.wait_for_exit(), 0);
    shell.wait_for_log("which is changing packages", 1);
    assert_eq!(directory.read("disk/file"), "");
    drop(lock);
    shell.wait_for_log("1 changed", 1);
    assert_eq!(directory.read("disk/file"), "x");
}

#[test]
fn the_host_keys_are_those_of_the_machine_and_other_facts_are_real() {
    let directory = ProgramDirectory::new();
    directory.write("machine/etc/ssh/ssh_host_rsa_key.pub", "ssh-rsa AAAA\n");
    let printed = run_on_machine(&directory, &["facts", "--json"]).expect_code(0).out;
    let printed: serde_json::Value = serde_json::from_str(&printed).unwrap();
    assert_eq!(printed["facts"]["ssh_host_keys"], serde_json::json!({"rsa": "ssh-rsa AAAA"}));
    assert_eq!(printed["facts"]["kernel"], rustix::system::uname().release().to_str().unwrap());
}
