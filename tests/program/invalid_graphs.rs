//! Invalid graph files, and refreshes that outlive the program, tested with the real program.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::process::{MGMT, copy_program, run_to_end};
use mgmt_testkit::wait::wait_until;
use rustix::process::Signal;

/// The most that invalid files may add to the peak memory of an agent, in KiB.
const MEMORY_KIB_MAX: u64 = 64 * 1024;

fn billion_laughs() -> String {
    let mut text = "graph: laughs\nresources:\n  a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..12 {
        let many = vec![format!("*a{}", level - 1); 10].join(", ");
        text += &format!("  a{level}: &a{level} [{many}]\n");
    }
    text
}

/// Invalid graph files: name, contents, and a part of the expected message.
fn invalid_graphs() -> Vec<(&'static str, Vec<u8>, &'static str)> {
    let file = |lines: &str| format!("graph: g\nresources:\n  noop:\n{lines}").into_bytes();
    let three = "  - {name: a}\n  - {name: b}\n  - {name: c}\n";
    let edge =
        |from: &str, to: &str| format!("- {{from: {{kind: noop, name: {from}}}, to: {{kind: noop, name: {to}}}}}\n");
    vec![
        ("void", Vec::new(), "graph"),
        ("blank", b"\n\n---\n".to_vec(), "graph"),
        ("nameless", b"graph: ''\n".to_vec(), "the graph's name is empty"),
        ("truncated", b"graph: g\nresources:\n  file:\n  - {name: a, content: 'on".to_vec(), "truncated:"),
        ("binary", (0..=255).cycle().take(4096).collect(), "binary:"),
        ("zeros", vec![0; 4096], "zeros:"),
        ("utf16", b"\xff\xfeg\0\0\xd8".to_vec(), "utf16:"),
        ("list", b"- graph\n- g\n".to_vec(), "a graph file must be a map, but this is a list"),
        ("text", b"graph".to_vec(), "a graph file must be a map, but this is a string"),
        ("types", file("    a: 1\n"), "noop"),
        ("deep", [b"graph: g\nx: ".to_vec(), vec![b'['; 100_000]].concat(), "deep:"),
        ("laughs", billion_laughs().into_bytes(), "laughs:"),
        ("kind", b"graph: g\nresources:\n  virt:\n  - {name: a}\n".to_vec(), "virt"),
        ("twice", b"graph: g\nresources:\n  msg:\n  - {name: a, body: x}\n  - {name: a, body: y}\n".to_vec(), "msg[a]"),
        (
            "path",
            b"graph: g\nresources:\n  file:\n  - {name: a, path: x}\n  - {name: b, path: ./x}\n".to_vec(),
            "file[a]",
        ),
        ("ends", [file(three), format!("edges:\n{}", edge("a", "z")).into_bytes()].concat(), "noop[z]"),
        (
            "cycle",
            [file(three), format!("edges:\n{}{}{}", edge("a", "b"), edge("b", "c"), edge("c", "a")).into_bytes()]
                .concat(),
            "noop[a]",
        ),
    ]
}

#[test]
#[ignore = "slow: .ci/run"]
fn an_invalid_graph_exits_with_65_and_names_the_file() {
    let bench = ProgramDirectory::new();
    for (name, bytes, says) in invalid_graphs() {
        bench.write(name, bytes);
        for verb in ["validate", "plan", "apply", "run"] {
            let ended = bench.mgmt([verb, name]);
            assert_eq!(ended.code, 65, "{verb} {name}: {ended:?}");
            assert!(ended.err.contains(says) && ended.err.contains(name), "{verb} {name}: {}", ended.err);
            assert!(ended.err.len() < 64 * 1024, "{verb} {name}: the message is too long");
        }
    }
}

#[test]
fn a_path_that_is_no_regular_file_exits_with_65() {
    let bench = ProgramDirectory::new();
    fs::create_dir(bench.path("directory")).unwrap();
    rustix::fs::mknodat(
        rustix::fs::CWD,
        bench.path("pipe"),
        rustix::fs::FileType::Fifo,
        rustix::fs::Mode::from_raw_mode(0o644),
        0,
    )
    .unwrap();
    fs::File::create(bench.path("sparse")).unwrap().set_len(1 << 30).unwrap();
    std::os::unix::fs::symlink("loop", bench.path("loop")).unwrap();
    let cases = [
        ("missing", "there is no such file"),
        ("directory", "directory/graph.yaml: there is no such file"),
        ("pipe", "is not a regular file"),
        ("sparse", "is larger than 16 MiB"),
        ("sparse/x", "not a directory"),
        ("loop", "cannot be read"),
        ("/dev/zero", "is not a regular file"),
    ];
    for (name, says) in cases {
        for verb in ["validate", "plan", "apply", "run"] {
            let ended = bench.mgmt([verb, name]);
            assert_eq!(ended.code, 65, "{verb} {name}: {ended:?}");
            assert!(ended.err.replace("error: ", "").contains(says), "{verb} {name}: {}", ended.err);
        }
    }
}

/// Returns a function that builds a command to run mgmt as a user other than root, who can read every file.
fn unprivileged(bench: &ProgramDirectory) -> impl Fn(&[&str]) -> std::process::Command {
    const NOBODY: u32 = 65534;
    // Another user may not be able to reach the build directory.
    let is_root = rustix::process::geteuid().is_root();
    let program = if is_root { bench.path("mgmt").display().to_string() } else { MGMT.clone() };
    if is_root {
        copy_program(program.as_ref());
        std::os::unix::fs::chown(&bench.root, Some(NOBODY), Some(NOBODY)).unwrap();
    }
    move |arguments: &[&str]| {
        let mut command = bench.command_of(&[&program], arguments.iter().copied());
        if is_root {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }
}

#[test]
fn a_file_without_read_permission_exits_with_65() {
    let bench = ProgramDirectory::new();
    bench.write("unreadable", "graph: g\n");
    fs::set_permissions(bench.path("unreadable"), fs::Permissions::from_mode(0o000)).unwrap();
    let mgmt = unprivileged(&bench);
    for verb in ["validate", "plan", "apply", "run"] {
        run_to_end(mgmt(&[verb, "unreadable"])).shows(65, &["cannot be read by this user"]);
    }
}

#[test]
fn validate_does_not_warn_about_the_unreadable_state_of_another_user() {
    let bench = ProgramDirectory::new();
    bench.write("g.yaml", "resources: {noop: [{name: a}]}\n");
    let state = bench.path("machine/var/lib/mgmt");
    fs::create_dir_all(&state).unwrap();
    let set_mode = |mode| fs::set_permissions(&state, fs::Permissions::from_mode(mode)).unwrap();
    set_mode(0o000);
    let mut command = unprivileged(&bench)(&["validate", "g.yaml"]);
    command.env("MGMT_TEST_MACHINE_ROOT", bench.path("machine"));
    let ended = run_to_end(command);
    set_mode(0o700);
    assert!(ended.code == 0 && !ended.err.contains("warning"), "{ended:?}");
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_running_agent_rejects_invalid_graphs_with_little_memory() {
    let bench = ProgramDirectory::new();
    let good = "graph: good\nresources:\n  file:\n  - {name: a, path: a, content: x, state: exists}\n";
    bench.write("g.yaml", good);
    let agent = bench.agent(["run", "g.yaml"]);
    agent.wait_for_log("converged after", 1);
    let before = agent.proc_folder().memory_peak_kib();
    let swap = |name: &str| fs::rename(bench.path(name), bench.path("g.yaml")).unwrap();
    let mut refused = 0;
    for (_, bytes, _) in invalid_graphs() {
        bench.write("next", bytes);
        swap("next");
        refused += 1;
        agent.wait_for_log("the previous graph keeps running", refused);
    }
    fs::File::create(bench.path("next")).unwrap().set_len(1 << 30).unwrap();
    swap("next");
    agent.wait_for_log("the previous graph keeps running", refused + 1);
    fs::remove_file(bench.path("g.yaml")).unwrap();
    agent.wait_for_log("the previous graph keeps running", refused + 2);
    // The kernel does not record the peak before it reclaims pages, so the figure can fall.
    let grown = agent.proc_folder().memory_peak_kib().saturating_sub(before);
    assert!(grown <= MEMORY_KIB_MAX, "invalid files added {grown} KiB");
    bench.write("a", "drift");
    wait_until("the first graph repairs drift", || bench.read("a") == "x");
    bench.write("next", good.replace("content: x", "content: y"));
    swap("next");
    wait_until("a valid graph is loaded again", || bench.read("a") == "y");
    assert_eq!(agent.stop(), 0);
}

#[test]
fn a_resource_with_a_misspelled_key_fails_and_all_others_are_applied() {
    let bench = ProgramDirectory::new();
    let graph = |key: &str| {
        let secret = format!("  - {{name: secret, path: secret, state: exists, content: x, {key}: '0600'}}\n");
        let others = "  - {name: other, path: other, state: exists, content: x}\n  - {name: later, path: later, state: \
                      exists, content: x, after: ['file[secret]']}\n";
        format!("graph: g\nresources:\n  file:\n{secret}{others}")
    };
    bench.write("g.yaml", graph("mod"));
    let validated = bench.mgmt(["validate", "g.yaml"]);
    assert_eq!(validated.code, 65, "{validated:?}");
    let planned = bench.mgmt(["plan", "g.yaml"]);
    assert!(planned.out.contains("would fail"), "{planned:?}");
    for arguments in [&["apply", "g.yaml"][..], &["run", "--converged-timeout=0", "g.yaml"]] {
        let ended = bench.mgmt(arguments);
        assert_eq!(ended.code, 1, "{ended:?}");
        assert!(ended.err.contains("g.yaml:4:") && ended.err.contains("did you mean 'mode'?"), "{ended:?}");
        let made = ["secret", "other", "later"].map(|name| bench.path(name).exists());
        assert_eq!(made, [false, true, false], "{ended:?}");
    }
    bench.write("g.yaml", graph("mode"));
    let agent = bench.agent(["run", "g.yaml"]);
    wait_until("the corrected graph is applied", || bench.read("later") == "x");
    bench.write("g.yaml", graph("mod"));
    agent.wait_for_log("file[secret]: failed", 1);
    assert_eq!(agent.stop(), 1);
}

/// Writes a graph in which a file notifies the command `cmd`.
fn write_notifying_graph(bench: &ProgramDirectory, cmd: &str, refreshonly: bool) {
    let exec = format!("  - {{name: reload, cmd: '{cmd}', shell: sh, cwd: ., refreshonly: {refreshonly}}}\n");
    let file = "  - {name: conf, path: conf, content: x, state: exists, notify: ['exec[reload]']}\n";
    bench.write("g.yaml", format!("graph: g\nresources:\n  file:\n{file}  exec:\n{exec}"));
}

#[test]
fn a_failed_refresh_runs_again_after_a_kill() {
    let bench = ProgramDirectory::new();
    write_notifying_graph(&bench, "test -e allowed && echo refreshed >> out", true);
    let mut agent = bench.agent(["run", "g.yaml"]);
    agent.wait_for_log("exec[reload]: failed", 1);
    agent.signal(Signal::KILL);
    assert_eq!(agent.wait_for_exit(), 128 + 9);
    assert_eq!((bench.read("conf").as_str(), bench.read("out").as_str()), ("x", ""));
    bench.write("allowed", "");
    let ended = bench.mgmt(["run", "--converged-timeout=0", "g.yaml"]);
    assert_eq!((ended.code, bench.read("out").as_str()), (0, "refreshed\n"), "{}", ended.err);
    let ended = bench.mgmt(["run", "--converged-timeout=0", "g.yaml"]);
    assert_eq!((ended.code, bench.read("out").as_str()), (0, "refreshed\n"), "it ran twice: {}", ended.err);
}

#[test]
fn an_interrupted_refresh_runs_again_after_a_kill() {
    let bench = ProgramDirectory::new();
    write_notifying_graph(&bench, "echo started >> out; test -e allowed || exec sleep 20", true);
    let mut agent = bench.agent(["run", "g.yaml"]);
    wait_until("the refresh runs", || bench.read("out") == "started\n");
    agent.signal(Signal::KILL);
    agent.wait_for_exit();
    bench.write("allowed", "");
    let ended = bench.mgmt(["run", "--converged-timeout=0", "g.yaml"]);
    assert_eq!((ended.code, bench.read("out").as_str()), (0, "started\nstarted\n"), "{}", ended.err);
}

#[test]
fn a_regular_run_counts_as_the_refresh() {
    let bench = ProgramDirectory::new();
    write_notifying_graph(&bench, "echo ran >> out", false);
    let agent = bench.agent(["run", "g.yaml"]);
    agent.wait_for_log("converged after", 1);
    assert_eq!(bench.read("out"), "ran\n");
    bench.write("conf", "drift");
    wait_until("a repair triggers the refresh", || bench.read("out") == "ran\nran\n");
    assert_eq!(agent.stop(), 0);
    assert_eq!(bench.read("out"), "ran\nran\n");
    let ended = bench.mgmt(["run", "--converged-timeout=0", "g.yaml"]);
    assert_eq!((ended.code, bench.read("out").as_str()), (0, "ran\nran\nran\n"), "one run a start: {}", ended.err);
}
