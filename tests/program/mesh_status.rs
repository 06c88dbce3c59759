//! Hosts report their status to each other: with all hosts up, with one down, and without a quorum.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use mgmt_testkit::host_process::{HostProcesses, HostRecipe};
use mgmt_testkit::process::TestProcess;
use mgmt_testkit::wait::{WAIT_MAX, wait_within};
use serde_json::Value;

const HOSTS: [&str; 3] = ["a", "b", "c"];

/// A host whose graph has one file, and a failing command if `fails`.
fn host(scratch: &Path, name: &str, fails: bool) -> HostRecipe {
    let graph = scratch.join(format!("{name}.yaml"));
    let file = scratch.join(format!("{name}.txt"));
    let exec = if fails { "  exec:\n  - {name: broken, cmd: 'false'}\n" } else { "" };
    let file = format!("  file:\n  - {{name: motd, path: {}, content: hello, state: exists}}\n", file.display());
    fs::write(&graph, format!("graph: of-{name}\nresources:\n{file}{exec}")).unwrap();
    let mut recipe = HostRecipe::new(&scratch.join("state"), name);
    recipe.args = vec![graph.to_str().unwrap().to_owned(), "--listen".to_owned(), "127.0.0.1:0".to_owned()];
    recipe
}

/// The hosts in the status of one host, by name.
fn peers_of(recipe: &HostRecipe) -> BTreeMap<String, Value> {
    let status = recipe.status().unwrap_or_default();
    let peers = status["peers"].as_array().cloned().unwrap_or_default();
    peers.into_iter().map(|peer| (peer["host"].as_str().unwrap().to_owned(), peer)).collect()
}

#[test]
#[ignore = "slow: .ci/run"]
fn status_shows_what_each_host_reports_and_needs_no_quorum() {
    let scratch = tempfile::tempdir().unwrap();
    let mut peers = HostProcesses::default();
    for name in HOSTS {
        peers.start(host(scratch.path(), name, name == "c"));
    }
    peers.wait_until_settled(3, 0);
    let recipe = peers.get("a").recipe.clone();
    let mut seen = BTreeMap::new();
    let waited = wait_within(WAIT_MAX, || {
        seen = peers_of(&recipe);
        seen.len() == 3 && seen.values().all(|peer| peer["answered"] == true && peer["converged"] == true)
    });
    assert!(waited.is_some(), "{seen:#?}\n{}", peers.describe());
    let (b, c) = (&seen["b"], &seen["c"]);
    assert_eq!((&b["graph"]["name"], &b["changes"], &b["role"]), (&"of-b".into(), &1.into(), &"master".into()));
    assert!(b["revision"].as_u64() > Some(0) && b["converged_since"].is_string(), "{b}");
    assert_eq!((&c["resources"][0]["resource"], &c["counts"]["failed"]), (&"exec[broken]".into(), &1.into()), "{c}");
    let text = recipe.run_command(["status"]).out;
    assert!(text.contains("HOST  ROLE") && text.contains("\n  c: failed exec[broken]"), "{text}");
    assert!(recipe.query_json(&["status", "--local"]).unwrap().get("peers").is_none());
    // Two of three hosts are dead, so there is no leader. The third still answers.
    ["b", "c"].iter().for_each(|host| peers.get(host).kill());
    let mut gone = BTreeMap::new();
    let waited = wait_within(WAIT_MAX, || {
        gone = peers_of(&recipe);
        gone.get("a").is_some_and(|peer| peer["leads"] == false)
    });
    assert!(waited.is_some() && gone.len() == 3, "{gone:#?}\n{}", peers.describe());
    assert_eq!((&gone["a"]["answered"], &gone["b"]["answered"]), (&true.into(), &false.into()), "{gone:#?}");
    assert_eq!(gone["b"]["graph"], Value::Null);
    let text = recipe.run_command(["status"]).out;
    assert!(text.contains("no answer") && text.contains("\n  b: "), "{text}");
}

/// A running `mgmt events --follow`. Killed when dropped.
struct EventFollower {
    process: TestProcess,
    output: PathBuf,
}

impl EventFollower {
    fn start(recipe: &HostRecipe, more: &[&str]) -> Self {
        let output = recipe.prefix.with_extension(format!("events{}", more.concat()));
        let mut command = recipe.host_command(&[&["events", "--follow", "--json"], more].concat());
        Self { process: TestProcess::spawn_logged(command.stdout(fs::File::create(&output).unwrap())), output }
    }

    fn events(&self) -> Vec<Value> {
        let text = fs::read_to_string(&self.output).unwrap();
        let whole_lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        whole_lines.map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    #[track_caller]
    fn wait_for_event(&self, what: &str, is: impl Fn(&Value) -> bool) {
        let waited = wait_within(WAIT_MAX, || self.events().iter().any(&is));
        assert!(waited.is_some(), "waited in vain: {what}\n{:#?}\n{}", self.events(), self.process.log_tail());
    }
}

#[test]
#[ignore = "slow: .ci/run"]
fn events_of_all_hosts_can_be_followed_on_any_host() {
    let scratch = tempfile::tempdir().unwrap();
    let mut peers = HostProcesses::default();
    let [a, b, _] = HOSTS.map(|name| peers.start(host(scratch.path(), name, false)).recipe.clone());
    peers.wait_until_settled(3, 0);
    let (all, own) = (EventFollower::start(&a, &[]), EventFollower::start(&a, &["--local"]));
    let changed = |line: &Value, host: &str| line["host"] == host && line["event"] == "changed";
    for name in HOSTS {
        all.wait_for_event(&format!("the changes of {name} are shown"), |line| changed(line, name));
    }
    // An event of another host is shown only once.
    let text = scratch.path().join("b.txt");
    // A write in place is two changes, which a host may repair one by one.
    let damage = || {
        fs::write(text.with_extension("new"), "drift").unwrap();
        fs::rename(text.with_extension("new"), &text).unwrap();
    };
    let repaired = |line: &Value| changed(line, "b") && line["cause"] == "drift";
    damage();
    all.wait_for_event("b's repair is shown", repaired);
    assert_eq!(all.events().iter().filter(|line| repaired(line)).count(), 1);
    // A restart of a host is reported, and its events are followed again.
    peers.get("b").kill();
    all.wait_for_event("b is silent", |line| line["host"] == "b" && line["note"].is_string());
    damage();
    peers.get("b").restart();
    all.wait_for_event("b is back", |line| line["host"] == "b" && line["note"] == "was restarted");
    let first = |line: &Value| changed(line, "b") && line["cause"] == "first" && line["drift"] != "missing";
    all.wait_for_event("the events of its new run are shown", first);
    own.wait_for_event("the change of a is shown", |line| changed(line, "a"));
    let local = own.events();
    assert!(local.iter().all(|line| line["host"] == "a"), "{local:#?}");
    // Without --follow: the events of all hosts by time, and only the last N with --last N.
    let events = b.run_command(["events"]).out;
    let times: Vec<_> = events.lines().map(|line| line.split(' ').next().unwrap()).collect();
    assert!(times.is_sorted() && HOSTS.iter().all(|host| events.contains(&format!(" {host}: file[motd]"))), "{events}");
    assert_eq!(b.run_command(["events", "--last", "2"]).out.lines().count(), 2);
    assert!(b.run_command(["events", "--local"]).out.lines().all(|line| line.contains("Z file[motd]")));
}

#[test]
fn mesh_converged_waits_until_all_hosts_have_converged() {
    let scratch = tempfile::tempdir().unwrap();
    let mut peers = HostProcesses::default();
    let [_, b] = ["a", "b"].map(|name| peers.start(host(scratch.path(), name, false)).recipe.clone());
    peers.wait_for_members(WAIT_MAX, "a and b", |members| members.is_healthy() && members.hosts().len() == 2);
    // On b a command runs until the gate file exists.
    let (gate, graph) = (scratch.path().join("gate"), scratch.path().join("b.yaml"));
    let waits = format!("until [ -e {} ]; do sleep 0.05; done", gate.display());
    let exec = format!("graph: slow\nresources:\n  exec:\n  - {{name: waits, cmd: '{waits}', shell: /bin/sh}}\n");
    fs::write(&graph, exec).unwrap();
    assert!(wait_within(WAIT_MAX, || b.status().is_some_and(|status| status["counts"]["busy"] == 1)).is_some());
    let status = scratch.path().join("status");
    let batch =
        |name: &str| host(scratch.path(), name, false).with_args(&["--mesh-converged", "--converged-timeout", "0.3"]);
    let first = batch("c").with_args(&["--converged-status-file", status.to_str().unwrap()]);
    peers.start(first);
    let held = |log: String| log.contains("waiting for the mesh: b is not converged");
    assert!(wait_within(WAIT_MAX, || held(peers.get("c").log())).is_some(), "{}", peers.describe());
    // A second run waits for the same condition. The two runs must not block each other.
    peers.start(batch("d"));
    assert!(wait_within(WAIT_MAX, || held(peers.get("d").log())).is_some(), "{}", peers.describe());
    assert!(peers.get("c").is_running() && !status.exists());
    fs::write(&gate, "").unwrap();
    for name in ["c", "d"] {
        assert_eq!(peers.get(name).wait_for_exit(), 0, "{}", peers.get(name).log_tail());
        assert!(peers.get(name).log().contains("the mesh has converged"), "{}", peers.get(name).log_tail());
    }
    assert_eq!(fs::read_to_string(&status).unwrap(), "true\n");
}

#[test]
fn two_batch_runs_that_wait_for_the_mesh_both_end() {
    let scratch = tempfile::tempdir().unwrap();
    let mut peers = HostProcesses::default();
    for name in ["a", "b"] {
        peers.start(host(scratch.path(), name, false).with_args(&["--mesh-converged", "--converged-timeout", "2"]));
    }
    // The first run to end may have been the only master. The other one is alone then, and must end too.
    for name in ["a", "b"] {
        assert_eq!(peers.get(name).wait_for_exit(), 0, "{}", peers.describe());
    }
}
