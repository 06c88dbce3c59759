//! More events than the kernel queues, fewer watches than needed, and a program that keeps changing a file.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mgmt_testkit::wait::{self, WAIT_MAX, delay_for};
use rustix::process::Signal;

use crate::tools::agent::LabAgent;
use crate::tools::directory::{LabDirectory, file, files};
use crate::tools::disk::LabMount;
use crate::tools::requirements::{self, Requirement};
use crate::tools::slots::{HEAVY, IDLE};
use crate::tools::test_size::{TIMER_DIVISOR, TIMER_DIVISOR_VARIABLE, short_or_full};

const CONTESTED: &str = "contested: repaired more than 20 times";

fn file_count() -> usize {
    short_or_full(2_000, 20_000)
}

/// Overwrites all files of a directory with garbage, in other processes.
fn overwrite_all(directory: &Path) {
    let script = "find \"$1\" -type f -print0 | xargs -0 -n 500 sh -c 'printf garbage | tee \"$@\" >/dev/null' sh";
    assert!(Command::new("sh").args(["-c", script, "sh"]).arg(directory).status().unwrap().success());
}

fn path(directory: &Path, number: usize) -> PathBuf {
    directory.join(format!("d{}", number % 100)).join(format!("f{number}"))
}

fn all_right(directory: &Path) -> bool {
    (0..file_count()).all(|n| fs::read_to_string(path(directory, n)).is_ok_and(|is| is == format!("file {n}\n")))
}

#[test]
fn all_of_20000_files_are_repaired_after_a_queue_overflow() {
    needs!(HEAVY);
    let queue: usize = fs::read_to_string("/proc/sys/fs/inotify/max_queued_events").unwrap().trim().parse().unwrap();
    let scratch = LabDirectory::new();
    let memory = LabMount::memory(&scratch.path("files"), 512);
    (0..100).for_each(|n| fs::create_dir(memory.path().join(format!("d{n}"))).unwrap());
    let graph = files((0..file_count()).map(|n| (path(memory.path(), n), format!("file {n}\n"))));
    let agent = LabAgent::start(&scratch, &scratch.graph(&graph));
    agent.wait_for_log("converged after", 1);
    let healed = |what: &str, since: Instant| {
        agent.wait_until(what, || all_right(memory.path()));
        requirements::print_result(&format!("{} {what} after {:?}", file_count(), since.elapsed()));
        agent.wait_until_converged();
        // The agent's own changes must not keep it busy. Files and mounts of other tests may wake it for a moment.
        let process = agent.proc_folder();
        wait::wait_until_steady(Duration::from_secs(3), WAIT_MAX, "it sleeps", || process.cpu_time());
        agent.status_number("/changes")
    };
    let start = Instant::now();
    overwrite_all(memory.path());
    let changes = healed("files repaired as they came", start);
    assert!(changes >= 2 * file_count() as u64, "{changes} changes");
    // The agent is suspended during all changes, so that the queue of the kernel overflows.
    let before = agent.status_number("/watches/overflows");
    agent.pause();
    (0..=queue / file_count()).for_each(|_| overwrite_all(memory.path()));
    let start = Instant::now();
    agent.signal(Signal::CONT);
    healed("files repaired after an overflow", start);
    let overflows = agent.status_number("/watches/overflows") - before;
    requirements::print_result(&format!(
        "{overflows} overflows of a queue of {queue}; {} changes",
        agent.status_number("/changes")
    ));
    assert!(overflows >= 1, "the queue did not overflow");
    assert_eq!(agent.status_number("/failures"), 0);
    assert_eq!(agent.stop(), 0);
}

#[test]
fn without_enough_watches_files_are_polled() {
    needs!(IDLE, &[Requirement::UserNamespaces]);
    let scratch = LabDirectory::new();
    let paths: Vec<_> = (0..40).map(|n| scratch.directory(&format!("d{n}")).join("a")).collect();
    let graph = scratch.graph(&files(paths.iter().map(|path| (path.clone(), "good\n"))));
    let inner = scratch.graph_command("run", &graph);
    let mut command = Command::new("unshare");
    let script = "echo 15 > /proc/sys/user/max_inotify_watches && exec \"$@\"";
    command.args(["-U", "-r", "sh", "-c", script, "sh"]).arg(inner.get_program()).args(inner.get_args());
    command.stdin(Stdio::null());
    let agent = LabAgent::start_as(&scratch, command, &scratch.prefix());
    agent.wait_until_converged();
    let (polled, watches) = (agent.status_number("/watches/polled"), agent.status_number("/watches/watches"));
    assert!(polled >= 25 && watches <= 15, "{polled} polled, {watches} watches");
    // Watched files are repaired at once, the others at the next poll.
    let start = Instant::now();
    paths.iter().for_each(|path| fs::write(path, "bad\n").unwrap());
    let good = || paths.iter().filter(|path| fs::read_to_string(path).is_ok_and(|is| is == "good\n")).count();
    agent.wait_until("all are repaired", || good() == paths.len());
    requirements::print_result(&format!(
        "{polled} of {} polled: all repaired after {:?}",
        paths.len(),
        start.elapsed()
    ));
    assert_eq!(agent.log_count("out of inotify watches"), 1, "it must be logged once:\n{}", agent.log());
    assert_eq!(agent.status_number("/failures"), 0);
    assert_eq!(agent.stop(), 0);
}

#[test]
fn a_contested_file_is_repaired_less_often() {
    needs!(IDLE);
    let scratch = LabDirectory::new();
    let path = scratch.path("a");
    let mut command = scratch.graph_command("run", &scratch.graph(&file(&path, "ours\n")));
    command.env(TIMER_DIVISOR_VARIABLE, TIMER_DIVISOR.to_string());
    let agent = LabAgent::start_as(&scratch, command, &scratch.prefix());
    agent.wait_until_converged();
    let over = AtomicBool::new(false);
    let (quick, slow_time) = std::thread::scope(|threads| {
        threads.spawn(|| {
            while !over.load(Ordering::Relaxed) {
                fs::write(&path, "theirs\n").unwrap();
                delay_for(Duration::from_millis(5));
            }
        });
        let changes = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            agent.wait_for_log(CONTESTED, 1);
            let start = Instant::now();
            let reported_at = agent.status_number("/changes");
            agent.wait_until("it has repaired three more times", || agent.status_number("/changes") >= reported_at + 3);
            (reported_at, start.elapsed())
        }));
        over.store(true, Ordering::Relaxed);
        changes.unwrap()
    });
    let start = Instant::now();
    requirements::print_result(&format!(
        "a fight: {quick} repairs until it is reported, three more in {slow_time:.1?}"
    ));
    // Creating the file is the first repair, and the report precedes the twenty-first.
    assert!(quick >= 20, "it is reported after {quick} repairs");
    assert!(slow_time >= Duration::from_secs(2), "the pauses are 1, 2 and 4 s, but three repairs took {slow_time:?}");
    agent.wait_until("the file is repaired", || fs::read_to_string(&path).is_ok_and(|is| is == "ours\n"));
    requirements::print_result(&format!("the other program stopped: repaired {:?} later", start.elapsed()));
    assert_eq!(agent.log_count(CONTESTED), 1, "it must be logged once");
    agent.wait_for_log("no longer contested", 1);
    fs::write(&path, "theirs\n").unwrap();
    agent.wait_until("drift is repaired at once again", || fs::read_to_string(&path).is_ok_and(|is| is == "ours\n"));
    assert_eq!(agent.stop(), 0);
}
