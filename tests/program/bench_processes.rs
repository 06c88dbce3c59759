//! `cargo bench --bench host` fails as soon as one of its processes exits unexpectedly.

#[path = "../../benches/host/supervisor.rs"]
#[allow(dead_code, reason = "the rows of the bench use the rest")]
mod supervisor;

use std::path::Path;
use std::process::Stdio;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::process::{ProgramOutput, clean_command};
use mgmt_testkit::wait::{WAIT_MAX, delay_for};

use supervisor::{BenchProcess, remove_on_failure, run_to_exit};

/// The rule ends the whole process, so the test starts itself as the bench, with the case in this variable.
const CASE_VARIABLE: &str = "TEST_BENCH_CASE";

fn run_as_bench(case: &str) {
    remove_on_failure(Path::new("files"));
    let start_idle = || BenchProcess::spawn(clean_command(["sleep", "600"]).stdout(Stdio::null()));
    // Both of these ends are expected.
    drop(start_idle());
    run_to_exit(clean_command(["false"]), 1);
    let bystander = start_idle();
    std::fs::write("bystander", bystander.pid().to_string()).unwrap();

    let (kind, end) = case.split_once(": ").unwrap();
    let mut command = clean_command(["sh", "-c", &format!("echo its reason >&2; {end}")]);
    if kind == "command" {
        run_to_exit(command, 0);
    } else {
        let _agent = BenchProcess::spawn(&mut command);
        delay_for(WAIT_MAX);
        eprintln!("the row has waited in vain");
    }
}

#[test]
fn an_unexpected_exit_ends_the_bench_with_the_log() {
    if let Ok(case) = std::env::var(CASE_VARIABLE) {
        return run_as_bench(&case);
    }
    for (case, status) in [
        ("agent: exit 65", "exit status: 65"),
        ("agent: exit 0", "exit status: 0"),
        ("agent: kill -9 $$", "signal: 9"),
        ("command: exit 65", "exit status: 65"),
    ] {
        let directory = ProgramDirectory::new();
        directory.write("files/one", "");
        let mut bench = clean_command([std::env::current_exe().unwrap()]);
        bench.args(["bench_processes::an_unexpected_exit_ends_the_bench_with_the_log", "--exact", "--nocapture"]);
        let ended = ProgramOutput::run(bench.env(CASE_VARIABLE, case).current_dir(&directory.root));
        let ended = ended.shows(1, &[status, "its log:\nits reason"]);
        assert!(!ended.err.contains("in vain"), "{case}: {ended:?}");
        assert!(!Path::new("/proc").join(directory.read("bystander")).exists(), "{case}: a process is left");
        assert!(!directory.path("files").exists(), "{case}");
    }
}
