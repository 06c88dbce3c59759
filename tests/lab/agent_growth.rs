//! The resources of an agent in long runs: no growth with reloads, and no work while nothing happens.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use mgmt_testkit::wait::{self, WAIT_MAX, delay_for};
use rustix::process::Signal;

use crate::tools::agent::LabAgent;
use crate::tools::directory::{LabDirectory, files};
use crate::tools::requirements::{self, Requirement};
use crate::tools::slots::{LIGHT, MEDIUM};
use crate::tools::test_size::short_or_full;

const GROWTH_KIB_MAX: u64 = 2 << 10;

/// Reloads before the measurement. All 250 fill the history of the last 4,096 events; each reload adds 21.
fn warm_up_reloads() -> usize {
    short_or_full(20, 250)
}

fn reloads() -> usize {
    short_or_full(50, 1_000)
}

/// A graph in which half of the resources differ from the version before. One file contains the version number.
fn version(scratch: &LabDirectory, number: usize) -> String {
    let marker = (scratch.path("marker"), format!("{number}"));
    let stays = (0..20).map(|n| (scratch.path(&format!("stay{n}")), "stays\n".to_owned()));
    let swaps = (0..20).map(|n| (scratch.path(&format!("d{}", (n + number) % 40)).join("swap"), format!("{number}\n")));
    files([marker].into_iter().chain(stays).chain(swaps))
}

/// Replaces the graph many times, and checks the resources of the agent.
fn reload(scratch: &LabDirectory, agent: &LabAgent, mut replace: impl FnMut(usize)) {
    let process = agent.proc_folder();
    (1..=warm_up_reloads()).for_each(&mut replace);
    agent.wait_until_converged();
    let warm = process.resources();
    let start = Instant::now();
    (warm_up_reloads() + 1..=warm_up_reloads() + reloads()).for_each(&mut replace);
    let took = start.elapsed();
    agent.wait_until_converged();
    let marker = fs::read_to_string(scratch.path("marker")).unwrap();
    assert_eq!(marker, (warm_up_reloads() + reloads()).to_string());
    // Threads for blocking work end some time after it.
    agent.wait_until("it uses no more than before", || {
        let now = process.resources();
        now.descriptors <= warm.descriptors && now.watches <= warm.watches && now.threads <= warm.threads
    });
    let now = process.resources();
    requirements::print_result(&format!("{} replacements in {took:?}: {warm:?} before, {now:?} after", reloads()));
    let growth = now.private_kib.saturating_sub(warm.private_kib);
    assert!(growth <= GROWTH_KIB_MAX, "memory grew by {growth} KiB");
}

fn directories(scratch: &LabDirectory) {
    (0..40).for_each(|n| drop(scratch.directory(&format!("d{n}"))));
}

fn wait_for_version(scratch: &LabDirectory, agent: &LabAgent, number: usize) {
    let (marker, wanted) = (scratch.path("marker"), number.to_string());
    agent.wait_until("the graph runs", || fs::read_to_string(&marker).is_ok_and(|is| is == wanted));
}

#[test]
fn a_thousand_edits_of_the_graph_file_cause_no_growth() {
    needs!(MEDIUM);
    let scratch = LabDirectory::new();
    directories(&scratch);
    let agent = LabAgent::start_converged(&scratch, &scratch.graph(&version(&scratch, 0)));
    reload(&scratch, &agent, |number| {
        scratch.graph(&version(&scratch, number));
        // An edit is read a moment after its last event, so five quick edits cause only one reload or a few.
        if number <= warm_up_reloads() || number % 5 == 0 {
            wait_for_version(&scratch, &agent, number);
        }
    });
    assert_eq!(agent.stop(), 0);
}

#[test]
fn a_thousand_reloads_by_signal_cause_no_growth() {
    needs!(MEDIUM);
    let scratch = LabDirectory::new();
    directories(&scratch);
    let graph = scratch.graph(&version(&scratch, 0));
    let mut command = scratch.graph_command("run", &graph);
    command.arg("--no-watch");
    let agent = LabAgent::start_as(&scratch, command, &scratch.prefix());
    agent.wait_until_converged();
    reload(&scratch, &agent, |number| {
        scratch.graph(&version(&scratch, number));
        agent.signal(Signal::HUP);
        wait_for_version(&scratch, &agent, number);
    });
    assert_eq!(agent.log_count("HUP: reloading the graph file"), warm_up_reloads() + reloads());
    assert_eq!(agent.stop(), 0);
}

/// The directory for the idle files: one that exists on every machine, in the agent's own mount namespace. In other
/// places the agent would notice mounts and directories of other programs.
const IDLE_DIRECTORY: &str = "/mnt";

#[test]
fn an_idle_agent_with_5000_files_does_not_wake_up() {
    /// The most wake-ups of all threads while it is observed. Usually there are none; the kernel may cause a few.
    const WAKE_UPS_MAX: u64 = 2;
    needs!(LIGHT, &[Requirement::Program("unshare", "util-linux")]);
    let scratch = LabDirectory::new();
    let (count, observed) = short_or_full((500, Duration::from_secs(10)), (5_000, Duration::from_secs(30)));
    let path = |n: usize| Path::new(IDLE_DIRECTORY).join(format!("d{}", n % 50)).join(format!("f{n}"));
    scratch.graph(&files((0..count).map(|n| (path(n), format!("{n}\n")))));
    let inner = scratch.graph_command("run", &Path::new(IDLE_DIRECTORY).join("graph.yaml"));
    let temporary = scratch.root.parent().unwrap().display();
    // The namespace begins with copies of the mounts of other tests, whose removal would wake the agent.
    let script = format!(
        "for copy in $(findmnt -rno TARGET | grep -E '^(/run/netns|/run/lab|{temporary})/' | sort -r); do umount -l $copy; done
         mount -t tmpfs -o mode=755,size=256m mgmt-lab {IDLE_DIRECTORY} && cp \"$1\" {IDLE_DIRECTORY} && shift && cd {IDLE_DIRECTORY} && \
         mkdir $(seq -f d%g 0 49) && exec \"$@\""
    );
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation", "private", "sh", "-c", &script, "sh"]).arg(scratch.path("graph.yaml"));
    command.arg(inner.get_program()).args(inner.get_args()).stdin(Stdio::null());
    let agent = LabAgent::start_as(&scratch, command, &scratch.prefix());
    agent.wait_for_log("converged after", 1);
    assert!(agent.status_number("/watches/subscriptions") >= count as u64);
    let process = agent.proc_folder();
    // The status request has woken it, and idle threads end after ten seconds.
    let before = wait::wait_until_steady(Duration::from_secs(11), WAIT_MAX, "it sleeps", || process.sleep_counts());
    delay_for(observed);
    let after = process.sleep_counts();
    let woken: u64 = after.iter().map(|(task, sleeps)| sleeps - before.get(task).copied().unwrap_or_default()).sum();
    requirements::print_result(&format!(
        "{count} files watched for {observed:?} by {} threads: {woken} wake-ups",
        after.len()
    ));
    assert!(woken <= WAKE_UPS_MAX, "{woken} wake-ups: {before:?}, {after:?}");
    // It still reacts to changes.
    let seen = format!("/proc/{}/root{}", agent.pid(), path(1).display());
    fs::write(&seen, "bad\n").unwrap();
    agent.wait_until("drift is repaired", || fs::read_to_string(&seen).is_ok_and(|is| is == "1\n"));
    assert_eq!(agent.stop(), 0);
}
