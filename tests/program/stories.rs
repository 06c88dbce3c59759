//! Five user stories, typed as documented, with the real program and the shipped examples.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Instant;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::is_slow_run;
use mgmt_testkit::wait::wait_until;
use serde_json::Value;

/// Inode, change time and modification time of a file. Every write changes them.
fn file_stamp(path: &Path) -> (u64, (i64, i64), (i64, i64)) {
    let stat = fs::symlink_metadata(path).unwrap();
    (stat.ino(), (stat.ctime(), stat.ctime_nsec()), (stat.mtime(), stat.mtime_nsec()))
}

/// The place in the log at which a command has ended.
fn end_of(log: &str, name: &str) -> usize {
    log.find(&format!("Z exec[{name}]: ran: exit 0")).unwrap_or_else(|| panic!("{name} has not run:\n{log}"))
}

/// The long form is the one of the documentation, with commands of ten seconds.
#[test]
fn three_commands_run_in_a_chain_and_a_fourth_beside_them() {
    let (graph, command_s, quiet_s) = if is_slow_run() { ("graph8.yaml", 10, 5) } else { ("graph8-quick.yaml", 1, 1) };
    let bench = ProgramDirectory::new();
    bench.example("parallel", "");
    let start = Instant::now();
    let ended = bench.mgmt(["run", "--file", graph, &format!("--converged-timeout={quiet_s}")]).expect_code(0);
    assert!(start.elapsed().as_secs() >= 3 * command_s + quiet_s, "it has ended too early:\n{}", ended.err);
    assert_eq!(ended.out, "");
    let [one, two, three, four] = ["exec1", "exec2", "exec3", "exec4"].map(|name| end_of(&ended.err, name));
    assert!([one, two, three].is_sorted() && four < three, "{}", ended.err);
}

#[test]
fn files_heal_under_a_running_agent() {
    let bench = ProgramDirectory::new();
    bench.example("healing", "/tmp/mgmt");
    let agent = bench.agent(["run", "graph.yaml"]);
    agent.wait_for_log("converged after", 1);
    let at = |name: &str| bench.path("mgmt").join(name);
    let right = |name: &str, text: &str| {
        wait_until(&format!("{name} heals"), || fs::read_to_string(at(name)).is_ok_and(|t| t == text))
    };
    right("f1", "i am f1\n");
    right("f3", "i am f3\n");
    assert!(!at("f4").exists());
    fs::remove_file(at("f2")).unwrap();
    right("f2", "i am f2\n");
    fs::write(at("f2"), "blah blah\n").unwrap();
    right("f2", "i am f2\n");
    fs::write(at("f4"), "").unwrap();
    wait_until("f4 is gone", || !at("f4").exists());
    fs::rename(bench.path("mgmt"), bench.path("away")).unwrap();
    ["f1", "f2", "f3"].iter().for_each(|name| right(name, &format!("i am {name}\n")));
    // The move may have failed a repair that was still syncing, and a stop would prevent its retry.
    agent.wait_until("all is right", || bench.mgmt(["status", "--check"]).out.contains("5 of 5 ok"));
    assert!(agent.log().contains("(drift, "), "{}", agent.log());
    assert_eq!(agent.stop(), 0);
}

#[test]
fn a_cron_run_prints_and_changes_nothing_when_converged() {
    let bench = ProgramDirectory::new();
    bench.example("healing", "/tmp/mgmt");
    bench.example("cron", "");
    let line = bench.read("crontab");
    let words: Vec<_> = line.split_whitespace().skip_while(|word| *word != "mgmt").skip(1).collect();
    let run = || bench.mgmt(words.iter().map(|word| word.replace("/etc/mgmt/", "./")));
    let first = run();
    assert_eq!((first.code, first.out.as_str(), first.err.as_str()), (0, "", ""));
    let seen = || ["", "f1", "f2", "f3"].map(|name| file_stamp(&bench.path("mgmt").join(name)));
    let before = seen();
    assert_eq!(bench.read("mgmt/f1"), "i am f1\n");
    let second = run();
    assert_eq!((second.code, second.out.as_str(), second.err.as_str()), (0, "", ""), "cron mails any output");
    assert_eq!(before, seen());
}

/// The inotify watches of a process on the directory with this inode, from `/proc/PID/fdinfo`.
fn kernel_watches(pid: u32, inode: u64) -> Vec<String> {
    let wanted = format!(" ino:{inode:x} ");
    let files = fs::read_dir(format!("/proc/{pid}/fdinfo")).unwrap();
    let texts = files.filter_map(|entry| fs::read_to_string(entry.unwrap().path()).ok());
    let lines = texts.flat_map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>());
    lines.filter(|line| line.starts_with("inotify") && line.contains(&wanted)).collect()
}

#[test]
fn a_graph_is_swapped_under_a_running_agent() {
    let bench = ProgramDirectory::new();
    bench.example("swap", "");
    fs::copy(bench.path("first.yaml"), bench.path("current.yaml")).unwrap();
    let agent = bench.agent(["run", "current.yaml"]);
    agent.wait_for_log("converged after", 1);
    let shared = bench.path("files/shared");
    let status = || {
        let ended = bench.mgmt(["status", "--json", "--all"]);
        assert_eq!(ended.code, 0, "{}", ended.err);
        serde_json::from_str::<Value>(&ended.out).unwrap()
    };
    let of_shared = |status: &Value| {
        let resources = status["resources"].as_array().unwrap().clone();
        resources.into_iter().find(|resource| resource["resource"] == "file[shared]").unwrap()
    };
    let directory = fs::metadata(bench.path("files")).unwrap().ino();
    let before = (file_stamp(&shared), kernel_watches(agent.pid(), directory), of_shared(&status()));
    assert_eq!(before.1.len(), 1, "expected one watch for the directory: {:?}", before.1);
    let swap = |from: &str| {
        fs::copy(bench.path(from), bench.path("next.yaml")).unwrap();
        fs::rename(bench.path("next.yaml"), bench.path("current.yaml")).unwrap();
    };
    let same = |what: &str| {
        let now = (file_stamp(&shared), kernel_watches(agent.pid(), directory), of_shared(&status()));
        assert_eq!(before, now, "{what} touched a resource that is the same in both graphs");
    };

    bench.write("broken.yaml", "graph: swap\nresources:\n  file:\n  - name: shared\n    path: [1, 2\n");
    swap("broken.yaml");
    agent.wait_for_log("is not a valid graph", 1);
    let error = status()["graph"]["error"].as_str().unwrap().to_owned();
    assert!(error.contains("current.yaml"), "{error}");
    assert!(agent.log().contains("error: current.yaml:"), "the log does not name the file:\n{}", agent.log());
    fs::write(bench.path("files/changed"), "drift\n").unwrap();
    wait_until("the old graph repairs drift", || bench.read("files/changed") == "i am of the first graph\n");
    same("a broken version");

    swap("second.yaml");
    wait_until("the second graph is loaded", || bench.path("files/added").exists());
    wait_until("the changed file is updated", || bench.read("files/changed") == "i am of the second graph\n");
    wait_until("the graph has converged", || status()["converged"] == true);
    assert_eq!(status()["graph"]["error"], Value::Null);
    agent.wait_for_log("graph replaced: 2 kept, 1 changed, 1 new, 1 no longer in the graph", 1);
    same("the swap");
    fs::remove_file(bench.path("files/removed")).unwrap();
    fs::write(&shared, "drift").unwrap();
    wait_until("the kept watch reports drift", || bench.read("files/shared") == "i am the same in both graphs\n");
    assert!(!bench.path("files/removed").exists(), "a file that left the graph is still managed");

    swap("first.yaml");
    wait_until("the first graph is back", || bench.read("files/changed") == "i am of the first graph\n");
    wait_until("the removed file is back", || bench.path("files/removed").exists());
    assert_eq!(agent.stop(), 0);
}

#[test]
fn a_file_of_the_first_dialect_loads_as_it_is() {
    let bench = ProgramDirectory::new();
    bench.example("first-dialect", "/tmp/mgmt-first-dialect");
    let valid = bench.mgmt(["validate", "graph.yaml"]);
    assert_eq!((valid.code, valid.err.as_str()), (0, ""));
    let ended = bench.mgmt(["run", "--converged-timeout=1", "graph.yaml"]);
    assert_eq!(ended.code, 0, "{}", ended.err);
    assert!(["exec1", "exec2", "exec3"].map(|name| end_of(&ended.err, name)).is_sorted(), "{}", ended.err);
    assert_eq!(bench.read("mgmt"), bench.read("expect.txt"));
}

#[test]
fn a_graph_behind_a_symlink_is_reloaded_on_edit() {
    let graph = |text: &str| {
        format!("graph: g\nresources:\n  file:\n  - {{name: a, path: a, content: {text}, state: exists}}\n")
    };
    let bench = ProgramDirectory::new();
    bench.write("one.yaml", graph("one"));
    bench.write("two.yaml", graph("two"));
    let point = |to: &str| {
        std::os::unix::fs::symlink(to, bench.path("new")).unwrap();
        fs::rename(bench.path("new"), bench.path("graph.yaml")).unwrap();
    };
    point("one.yaml");
    let agent = bench.agent(["run", "graph.yaml"]);
    wait_until("one", || fs::read_to_string(bench.path("a")).is_ok_and(|text| text == "one"));
    bench.write("one.yaml", graph("more"));
    wait_until("an edit of the link's target is applied", || bench.read("a") == "more");
    point("two.yaml");
    wait_until("the new link is followed", || bench.read("a") == "two");
    bench.write("two.yaml", graph("last"));
    wait_until("an edit of the new target is applied", || bench.read("a") == "last");
    assert_eq!(agent.stop(), 0);
}
