//! Cluster semaphores: commands on three hosts never overlap beyond the count of their semaphore.

use std::fs;
use std::path::{Path, PathBuf};

use mgmt_testkit::host_process::{HostProcesses, HostRecipe};
use mgmt_testkit::process::{TestProcess, run_to_end};
use mgmt_testkit::wait::{WAIT_MAX, wait_within};
use rustix::process::Signal;

const HOSTS: [&str; 3] = ["a", "b", "c"];
const ROUNDS: usize = 10;

/// A host that runs two commands at each change of a watched file: one with a semaphore of count 1, one of count 2.
fn peer(root: &Path, host: &str) -> HostRecipe {
    let shown = root.display();
    let exec = |name: &str, sema: &str| {
        format!(
            "  - name: {name}\n    shell: /bin/sh\n    watchfiles: [{shown}/{name}-{host}]\n    \
             cmd: echo begin {host} $MGMT_FENCE >> {shown}/{name}; sleep 0.01; echo end {host} >> {shown}/{name}\n    \
             meta: {{sema: ['{sema}']}}\n"
        )
    };
    let execs = [exec("one", "cluster/x:1"), exec("two", "cluster/y:2")].concat();
    let graph = root.join(format!("{host}.yaml"));
    fs::write(&graph, format!("graph: {host}\nresources:\n  exec:\n{execs}")).unwrap();
    let mut recipe = HostRecipe::new(&root.join("state"), host);
    // No flag asks for a mesh: the semaphores in the graph need one.
    recipe.args = vec![graph.to_str().unwrap().to_owned()];
    recipe
}

fn touch(root: &Path, name: &str, host: &str, round: usize) {
    fs::write(root.join(format!("{name}-{host}")), round.to_string()).unwrap();
}

/// How many times the command of a host has ended.
fn end_count(root: &Path, name: &str, host: &str) -> usize {
    let log = fs::read_to_string(root.join(name)).unwrap_or_default();
    log.lines().filter(|line| *line == format!("end {host}")).count()
}

/// The largest number of commands that ran at the same time, and the fencing tokens in their order.
fn overlaps(root: &Path, name: &str) -> (usize, Vec<u64>) {
    let log = fs::read_to_string(root.join(name)).unwrap();
    let (mut inside, mut most, mut fences) = (0_usize, 0, Vec::new());
    for line in log.lines() {
        if let Some(begun) = line.strip_prefix("begin ") {
            inside += 1;
            most = most.max(inside);
            fences.push(begun.split_once(' ').unwrap().1.parse().unwrap());
        } else {
            inside -= 1;
        }
    }
    (most, fences)
}

/// A running `mgmt lock`. Ends when the test asks for it, or when dropped.
struct LockHolder {
    verb: TestProcess,
    held: PathBuf,
}

impl LockHolder {
    #[track_caller]
    fn start(recipe: &HostRecipe, count: &str, root: &Path) -> Self {
        let held = root.join("held");
        let command = format!("touch {0}; while [ -e {0} ]; do sleep 0.02; done", held.display());
        let verb =
            TestProcess::spawn(&mut recipe.host_command(&["lock", "--count", count, "x", "--", "sh", "-c", &command]));
        let holder = Self { verb, held };
        assert!(wait_within(WAIT_MAX, || holder.held.exists()).is_some(), "the lock is not held");
        holder
    }

    fn release(mut self) {
        fs::remove_file(&self.held).unwrap();
        assert_eq!(self.verb.wait_for_exit(), 0);
    }
}

#[test]
#[ignore = "slow: .ci/run"]
fn cluster_semaphores_limit_commands_across_hosts() {
    let scratch = tempfile::tempdir().unwrap();
    let root = scratch.path().canonicalize().unwrap();
    let mut peers = HostProcesses::default();
    for host in HOSTS {
        for name in ["one", "two"] {
            touch(&root, name, host, 0);
        }
        peers.start(peer(&root, host));
    }
    for round in 1..=ROUNDS {
        // The first run needs no event.
        let all = || HOSTS.iter().all(|host| ["one", "two"].iter().all(|name| end_count(&root, name, host) >= round));
        assert!(wait_within(WAIT_MAX, all).is_some(), "round {round}\n{}", peers.describe());
        for (host, name) in HOSTS.iter().flat_map(|host| ["one", "two"].map(|name| (host, name))) {
            touch(&root, name, host, round);
        }
    }
    let last =
        || HOSTS.iter().all(|host| end_count(&root, "one", host) > ROUNDS && end_count(&root, "two", host) > ROUNDS);
    assert!(wait_within(WAIT_MAX, last).is_some(), "{}", peers.describe());
    let (most, fences) = overlaps(&root, "one");
    assert_eq!(most, 1, "commands have overlapped");
    assert!(fences.is_sorted_by(|one, next| one < next), "{fences:?}");
    assert!((1..=2).contains(&overlaps(&root, "two").0));

    // With three masters, one host may stop.
    peers.wait_until_settled(3, 0);
    // A waiting resource names its semaphore. When its agent stops, the request ends too.
    let holder = LockHolder::start(&peers.0["a"].recipe, "1", &root);
    touch(&root, "one", "b", 99);
    let waits = || {
        let status = peers.0["b"].recipe.status().unwrap_or_default();
        let waits =
            |resource: &serde_json::Value| resource["awaits"] == "cluster/x:1" && resource["standing"] == "waiting";
        status["resources"].as_array().is_some_and(|all| all.iter().any(waits))
    };
    assert!(wait_within(WAIT_MAX, waits).is_some(), "{:?}", peers.0["b"].recipe.status());
    let before = end_count(&root, "one", "b");
    assert_eq!(peers.get("b").stop_with(Signal::TERM), 0);
    holder.release();
    // This command does not wait, so it would fail while the lease of a stopped host has the lock.
    run_to_end(peers.0["a"].recipe.host_command(&["lock", "x", "--", "true"])).expect_code(0);
    touch(&root, "one", "c", 99);
    assert!(wait_within(WAIT_MAX, || end_count(&root, "one", "c") > ROUNDS + 1).is_some(), "{}", peers.describe());
    assert_eq!(end_count(&root, "one", "b"), before, "b ran without the semaphore");
}

#[test]
fn conflicting_semaphore_counts_fail_and_name_both() {
    let scratch = tempfile::tempdir().unwrap();
    let root = scratch.path().canonicalize().unwrap();
    let mut peers = HostProcesses::default();
    ["one", "two"].iter().for_each(|name| touch(&root, name, "a", 0));
    let recipe = peer(&root, "a");
    peers.start(recipe.clone());
    assert!(wait_within(WAIT_MAX, || end_count(&root, "one", "a") > 0).is_some(), "{}", peers.describe());
    let holder = LockHolder::start(&recipe, "5", &root);
    touch(&root, "one", "a", 1);
    let fault = "cluster/x has the count 1 here, but 5 on a, which holds it: use the same count on all hosts";
    assert!(wait_within(WAIT_MAX, || peers.get("a").log().contains(fault)).is_some(), "{}", peers.describe());
    holder.release();
    touch(&root, "one", "a", 2);
    assert!(wait_within(WAIT_MAX, || end_count(&root, "one", "a") > 1).is_some(), "{}", peers.describe());
}
