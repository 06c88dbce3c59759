//! Watches on an attached host that restarts, or loses its master.

use std::process::Stdio;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::process::TestProcess;
use mgmt_testkit::wait::wait_until;
use rustix::process::Signal;

#[test]
fn a_watch_resumes_after_a_restart_and_says_when_it_is_cut_off() {
    let bench = ProgramDirectory::new();
    let on = |host: &str, line: &str| bench.mgmt(line.split(' ').chain(["--hostname", host]));
    let master = bench.agent(["run", "--hostname", "a", "empty"]);
    wait_until("a leads", || on("a", "kv put t/k 0").code == 0);
    let token = on("a", "token create").expect_code(0).out;
    let attached = bench.agent(["run", "--hostname", "b", "--token", token.trim(), "empty"]);
    let written: serde_json::Value = serde_json::from_str(&on("a", "kv put t/k 1 --json").out).unwrap();
    on("a", "kv put other 2").expect_code(0);
    on("a", "kv delete t/k").expect_code(0);
    wait_until("b has the changes", || on("b", "kv get --latest other").code == 0);
    assert_eq!(attached.stop(), 0);
    let _attached = bench.agent(["run", "--hostname", "b", "empty"]);
    wait_until("b is back", || on("b", "kv get --latest other").code == 0);

    let from = written["revision"].to_string();
    let watch = |file: &str, more: &[&str]| {
        let mut command = bench.command(["kv", "watch", "--hostname", "b", "t/", "--from", &from].iter().chain(more));
        TestProcess::spawn_logged_to(command.stdin(Stdio::null()), &bench.path(file))
    };
    let (patient, mut strict) = (watch("patient", &[]), watch("strict", &["--latest"]));
    on("a", "kv put t/k 3").expect_code(0);
    for watch in [&patient, &strict] {
        watch.wait_for_log("put t/k 3", 1);
        let log = watch.log();
        assert_eq!(
            Vec::from_iter(log.lines().filter_map(|line| Some(line.split_once(' ')?.1)).take(3)),
            ["put t/k 1", "delete t/k", "put t/k 3"]
        );
    }
    master.pause();
    patient.wait_for_log("this host lost quorum", 1);
    assert_eq!(strict.wait_for_exit(), 75);
    master.signal(Signal::CONT);
    patient.wait_for_log("this host regained quorum", 1);
}
