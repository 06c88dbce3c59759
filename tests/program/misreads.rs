//! Graphs that could be applied in another way than they are meant, tested with the real program.

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::process::ProgramOutput;
use mgmt_testkit::wait::wait_until;

fn run(directory: &ProgramDirectory, line: &str, graph: &str) -> ProgramOutput {
    directory.write("g.yaml", graph);
    directory.mgmt(line.split(' ').chain(["g.yaml"]))
}

#[test]
fn tags_are_not_dropped_in_silence() {
    let directory = ProgramDirectory::new();
    for (head, value, code, words) in [
        ("graph: g\n", "!vault abc", 65, "the tag !vault is not supported"),
        ("", "!include motd.txt", 65, "refer to a file with `source`"),
        ("", "! grep x", 65, "put the whole string in quotes"),
        ("", "!$6$hash", 65, "put the whole string in quotes"),
        ("graph: g\n", "!unsafe abc", 0, "remove the tag"),
    ] {
        let graph =
            format!("{head}resources:\n  file:\n  - name: f\n    path: f\n    content: {value}\n    state: exists\n");
        let ended = run(&directory, "apply", &graph);
        assert!(ended.code == code && ended.err.contains(words) && !ended.err.contains("hash"), "{ended:?}");
        assert_eq!(directory.path("f").exists(), code == 0);
    }
}

#[test]
fn a_file_waits_for_its_mount_behind_a_link() {
    let directory = ProgramDirectory::new();
    directory.write("real/data/old", "");
    std::os::unix::fs::symlink("real/data", directory.path("link")).unwrap();
    for (point, file, edges) in [("link", "real/data/f", 1), ("real/data", "link/f", 1), ("link", "real/f", 0)] {
        let graph = format!(
            "resources:\n  mount:\n  - {{name: {}, device: tmpfs, fstype: tmpfs}}\n  file:\n  - {{name: f, path: {file}, content: x}}\n",
            directory.path(point).display()
        );
        let ended = run(&directory, "graph --format dot", &graph);
        assert_eq!((ended.code, ended.out.matches("->").count()), (0, edges), "{ended:?}");
    }
}

#[test]
fn noop_does_not_fail_for_a_directory_that_would_come_first() {
    let graph = "resources:\n  file:\n  - {name: d, path: d/, state: exists}\n  - {name: f, path: d/f, content: x}\n";
    let ended = run(&ProgramDirectory::new(), "apply --noop", graph);
    assert!(ended.code == 0 && ended.out.contains("2 would change"), "{ended:?}");
}

#[test]
fn a_polled_command_that_keeps_failing_lets_a_batch_run_end() {
    let graph = "resources:\n  exec:\n  - {name: e, cmd: 'false', meta: {poll: 1}}\n";
    let ended = run(&ProgramDirectory::new(), "run --converged-timeout 2 --max-runtime 120", graph);
    assert_eq!(ended.code, 1, "{ended:?}");
}

#[test]
fn a_new_member_of_a_watched_directory_is_an_event() {
    let directory = ProgramDirectory::new();
    directory.write("in/a", "");
    let exec = "{name: e, cmd: 'ls in >list', shell: /bin/sh, cwd: ., watchfiles: [in]}";
    directory.write("g.yaml", format!("resources:\n  exec:\n  - {exec}\n"));
    let agent = directory.agent(["run", "g.yaml"]);
    agent.wait_for_log("converged", 1);
    directory.write("in/b", "");
    wait_until("the command has run again", || directory.read("list") == "a\nb\n");
}
