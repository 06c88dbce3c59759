//! Exports and collects between three hosts on one machine, with the shipped example.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use mgmt_testkit::host_process::{HostProcesses, HostRecipe};
use mgmt_testkit::wait::{WAIT_MAX, wait_until, wait_within};
use rustix::process::Signal;

const HOSTS: [&str; 3] = ["a", "b", "c"];

/// A scratch directory with the example graphs, and the hosts that run them.
struct ExampleHosts {
    scratch: tempfile::TempDir,
    peers: HostProcesses,
}

impl ExampleHosts {
    fn new() -> Self {
        let stage = Self { scratch: tempfile::tempdir().unwrap(), peers: HostProcesses::default() };
        for host in HOSTS {
            let example = format!("{}/examples/exchange/{host}.yaml", env!("CARGO_MANIFEST_DIR"));
            let text = fs::read_to_string(example).unwrap();
            stage.write(host, &text.replace("/tmp/mgmt", &format!("{}/mgmt", stage.scratch.path().display())));
        }
        stage
    }

    fn graph(&self, host: &str) -> PathBuf {
        self.scratch.path().join(format!("{host}.yaml"))
    }

    fn write(&self, host: &str, text: &str) {
        fs::write(self.graph(host), text).unwrap();
    }

    fn edit(&self, host: &str, from: &str, to: &str) {
        let text = fs::read_to_string(self.graph(host)).unwrap();
        assert!(text.contains(from), "{from} is not in {text}");
        self.write(host, &text.replace(from, to));
    }

    fn recipe(&self, host: &str) -> HostRecipe {
        let mut recipe = HostRecipe::new(&self.scratch.path().join("state"), host);
        recipe.args = vec![self.graph(host).to_str().unwrap().to_owned()];
        recipe
    }

    fn start(&mut self, host: &str) {
        let recipe = self.recipe(host);
        self.peers.start(recipe);
    }

    fn directory(&self, host: &str) -> PathBuf {
        self.scratch.path().join(format!("mgmt{}", host.to_uppercase()))
    }

    fn copy(&self, at: &str, name: &str) -> PathBuf {
        self.directory(at).join(name)
    }

    /// The files of all hosts, with their contents.
    fn files(&self) -> BTreeMap<String, String> {
        HOSTS.iter().flat_map(|host| files(&self.directory(host))).collect()
    }

    /// Waits until each host has this many files.
    #[track_caller]
    fn wait_for_files(&mut self, counts: [usize; 3]) {
        let count = |stage: &Self| HOSTS.map(|host| files(&stage.directory(host)).len());
        let waited = wait_within(WAIT_MAX, || count(self) == counts);
        assert!(waited.is_some(), "{:?} instead of {counts:?}\n{}", count(self), self.peers.describe());
    }

    #[track_caller]
    fn wait_for_all_contents(&mut self, wanted: &BTreeMap<String, String>) {
        wait_within(WAIT_MAX, || self.files() == *wanted);
        assert_eq!(self.files(), *wanted, "{}", self.peers.describe());
    }

    #[track_caller]
    fn wait_for_contents(&mut self, path: &Path, text: &str) {
        let waited = wait_within(WAIT_MAX, || fs::read_to_string(path).is_ok_and(|found| found == text));
        let found = fs::read_to_string(path);
        assert!(waited.is_some(), "{}: {found:?} instead of {text:?}\n{}", path.display(), self.peers.describe());
    }

    #[track_caller]
    fn wait_for_log(&mut self, host: &str, text: &str) {
        let peer = self.peers.get(host);
        let logged = wait_within(WAIT_MAX, || peer.log().contains(text));
        assert!(logged.is_some(), "{host} did not log {text}:\n{}", peer.log());
    }
}

fn files(directory: &Path) -> BTreeMap<String, String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let read = |entry: fs::DirEntry| {
        let path = entry.path();
        // Names that start with a dot are temporary files that are still being written.
        let name = path.file_name()?.to_str().filter(|name| !name.starts_with('.'))?;
        let shown = format!("{}/{name}", directory.file_name()?.to_str()?);
        Some((shown, fs::read_to_string(&path).ok()?))
    };
    entries.filter_map(read).collect()
}

/// All files that must exist once the three hosts have exchanged their exports.
fn expected_files() -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for host in HOSTS {
        let directory = format!("mgmt{}", host.to_uppercase());
        for name in ["f1", "f2"] {
            all.insert(format!("{directory}/{name}{host}"), format!("i am {name}{host}\n"));
        }
        for (from, name) in HOSTS.iter().flat_map(|from| [(from, "f3"), (from, "f4")]) {
            all.insert(format!("{directory}/{name}{from}"), format!("i am {name}{from}, exported by {from}\n"));
        }
    }
    all
}

#[test]
fn the_documented_exchange_works() {
    let mut stage = ExampleHosts::new();
    stage.start("a");
    stage.wait_for_files([4, 0, 0]);
    stage.start("b");
    stage.wait_for_files([6, 6, 0]);
    let start = Instant::now();
    let recipe = stage.recipe("c").with_args(&["--converged-timeout=5"]);
    let code = stage.peers.start(recipe).wait_for_exit();
    let took = start.elapsed().as_secs_f64();
    assert_eq!(code, 0, "{}", stage.peers.describe());
    assert!(took >= 5.0, "it has ended after {took} s");
    let mut wanted_at_c = expected_files();
    wanted_at_c.retain(|path, _| path.starts_with("mgmtC/"));
    assert_eq!(files(&stage.directory("c")), wanted_at_c, "{}", stage.peers.describe());
    let log = stage.peers.get("c").log();
    assert!(log.contains("(collected from a, took"), "each change has a reason in the log: {log}");

    // The exports of c and its collected files stay after its run has ended.
    stage.wait_for_all_contents(&expected_files());
    // Copies follow a changed export.
    stage.edit("a", "i am f3a, exported by a", "i am another f3a");
    for at in ["a", "b"] {
        let path = stage.copy(at, "f3a");
        stage.wait_for_contents(&path, "i am another f3a\n");
    }
    // A collecting host repairs a damaged copy.
    let path = stage.copy("b", "f4a");
    fs::write(&path, "damage").unwrap();
    stage.wait_for_contents(&path, "i am f4a, exported by a\n");
    // When an export is withdrawn, collecting hosts log this, stop managing the copy, and leave the file.
    stage.edit("a", "'@@f4a'", "'f4a'");
    stage.wait_for_log("b", "file[f4a@a]: no longer exported by a");
    assert!(path.exists());
    fs::write(&path, "left alone").unwrap();
    // A copy stays managed while its exporter is down: a deleted one is restored.
    stage.peers.get("a").kill();
    let path = stage.copy("b", "f3a");
    fs::remove_file(&path).unwrap();
    stage.wait_for_contents(&path, "i am another f3a\n");
    assert_eq!(fs::read_to_string(stage.copy("b", "f4a")).unwrap(), "left alone");
}

#[test]
fn hosts_converge_in_any_start_order_and_after_a_kill() {
    let mut stage = ExampleHosts::new();
    for host in ["c", "b", "a"] {
        stage.start(host);
    }
    stage.wait_for_files([8, 8, 8]);
    stage.peers.wait_until_settled(3, 0);
    stage.peers.get("b").kill();
    stage.edit("c", "i am f4c, exported by c", "i am a new f4c");
    let path = stage.copy("a", "f4c");
    stage.wait_for_contents(&path, "i am a new f4c\n");
    fs::remove_file(stage.copy("b", "f1b")).unwrap();
    fs::remove_file(stage.copy("b", "f3a")).unwrap();
    stage.peers.get("b").restart();
    let path = stage.copy("b", "f4c");
    stage.wait_for_contents(&path, "i am a new f4c\n");
    stage.wait_for_files([8, 8, 8]);
    let mut wanted = expected_files();
    for directory in ["mgmtA", "mgmtB", "mgmtC"] {
        wanted.insert(format!("{directory}/f4c"), "i am a new f4c\n".to_owned());
    }
    stage.wait_for_all_contents(&wanted);
}

#[test]
fn collected_resources_stay_without_a_mesh_and_nothing_is_purged() {
    let mut stage = ExampleHosts::new();
    stage.edit("b", "- name: directory", "- name: directory\n    recurse: true\n    purge: true");
    stage.start("a");
    stage.start("b");
    stage.wait_for_files([6, 6, 0]);
    // An unmanaged file is purged, because b knows all exports.
    fs::write(stage.copy("b", "stray"), "x").unwrap();
    stage.wait_for_files([6, 6, 0]);
    for host in ["a", "b"] {
        assert_eq!(stage.peers.get(host).stop_with(Signal::TERM), 0, "{}", stage.peers.describe());
    }
    // Without the mesh, b uses the exports that it has saved.
    fs::remove_file(stage.copy("b", "f3a")).unwrap();
    let alone = stage.recipe("b").with_args(&["--no-network"]);
    stage.peers.0.remove("b");
    stage.peers.start(alone);
    let path = stage.copy("b", "f3a");
    stage.wait_for_contents(&path, "i am f3a, exported by a\n");
    stage.peers.get("b").stop_with(Signal::TERM);
    // `mgmt plan` uses the exports that the agent has saved, and prints their age.
    fs::remove_file(&path).unwrap();
    let graph = stage.graph("b").to_str().unwrap().to_owned();
    let recipe = stage.peers.get("b").recipe.clone();
    let planned = recipe.run_command(["plan", &graph]);
    assert!(planned.out.contains("file[f3a@a]: would change: missing"), "{planned:?}");
    assert!(planned.out.contains("other hosts' exports: cached"), "{planned:?}");
    let applied = recipe.run_command(["apply", &graph]);
    assert_eq!(applied.code, 0, "{applied:?}");
    assert!(path.exists() && applied.out.contains("(collected from a"), "{applied:?}");
    // Without saved exports a host purges nothing, but still repairs its own resources.
    fs::remove_file(stage.scratch.path().join("state/b/collected")).unwrap();
    fs::remove_file(stage.copy("b", "f1b")).unwrap();
    let alone = stage.recipe("b").with_args(&["--no-network"]);
    stage.peers.0.remove("b");
    stage.peers.start(alone);
    let path = stage.copy("b", "f1b");
    stage.wait_for_contents(&path, "i am f1b\n");
    let mut status = serde_json::Value::Null;
    wait_until("b has checked all its resources", || {
        status = recipe.status().unwrap_or_default();
        status["counts"].is_object() && status["counts"]["busy"].is_null() && status["counts"]["waiting"].is_null()
    });
    assert_eq!(status["exchange"]["purges_waiting"], serde_json::json!(["file[directory]"]), "{status:#}");
    stage.wait_for_files([6, 6, 0]);
}

#[test]
#[ignore = "slow: .ci/run"]
fn exports_and_their_collectors_are_listed_and_forgotten() {
    let mut stage = ExampleHosts::new();
    stage.edit(
        "b",
        "- kind: file",
        "- kind: file\n  name: 'f?[a]'\n  pattern: /nowhere/\n- kind: file\n  hosts: [b, c]",
    );
    stage.start("a");
    stage.wait_for_files([4, 0, 0]);
    // Host a founds the mesh and so is an admin. Only an admin may withdraw the exports of another host.
    stage.peers.wait_until_formed(1, 0);
    stage.start("b");
    stage.wait_for_files([6, 4, 0]);
    let exports = || stage.peers.0["a"].recipe.query_json(&["exports"]);
    let mut told = exports().unwrap();
    let waited = wait_within(WAIT_MAX, || {
        told = exports().unwrap();
        told["exports"].as_array().is_some_and(|all| all.len() == 4) && told["silent"].as_array().unwrap().is_empty()
    });
    assert!(waited.is_some(), "{told:#}");
    let by = |host: &str, name: &str| -> Vec<String> {
        let all = told["exports"].as_array().unwrap().iter();
        let export = all.filter(|export| export["host"] == host && export["name"] == name);
        let by = export.flat_map(|export| export["collected"].as_array().unwrap());
        by.map(|by| by["host"].as_str().unwrap().to_owned()).collect()
    };
    assert_eq!(
        (by("a", "f3a"), by("b", "f4b")),
        (vec!["a".to_owned()], vec!["a".to_owned(), "b".to_owned()]),
        "{told:#}"
    );
    let recipe = stage.peers.get("a").recipe.clone();
    let text = recipe.run_command(["exports"]).out;
    assert!(text.contains("HOST") && text.contains("file[f4b]"), "{text}");
    // The exports of a dead host stay in force until an admin withdraws them.
    stage.start("c");
    stage.wait_for_files([8, 6, 8]);
    stage.peers.wait_until_settled(3, 0);
    stage.peers.get("b").kill();
    let forgotten = recipe.run_command(["exports", "--forget", "b"]);
    assert_eq!((forgotten.code, forgotten.out.as_str()), (0, "withdrew 2 exports from b\n"), "{forgotten:?}");
    for host in ["a", "c"] {
        stage.wait_for_log(host, "file[f3b@b]: no longer exported by b");
    }
    stage.wait_for_files([8, 6, 8]);
    // After its restart, b publishes its exports again.
    stage.peers.get("b").restart();
    let path = stage.copy("c", "f4b");
    fs::remove_file(&path).unwrap();
    stage.wait_for_contents(&path, "i am f4b, exported by b\n");
    assert_eq!(recipe.run_command(["exports", "--forget", "nobody"]).code, 1);
}

#[test]
fn a_reload_starts_the_exchange_and_noop_publishes_nothing() {
    let mut stage = ExampleHosts::new();
    let whole = fs::read_to_string(stage.graph("a")).unwrap();
    let (local, _) = whole.split_once("  # `@@` exports the file").unwrap();
    stage.write("a", local);
    stage.start("a");
    stage.wait_for_files([2, 0, 0]);
    assert_eq!(stage.peers.get("a").recipe.status().unwrap()["mesh"], serde_json::Value::Null, "nothing needs a mesh");
    stage.write("a", &whole);
    stage.wait_for_files([4, 0, 0]);
    stage.start("b");
    stage.wait_for_files([6, 6, 0]);
    let recipe = stage.recipe("c").with_args(&["--noop"]);
    fs::create_dir(stage.directory("c")).unwrap();
    stage.peers.start(recipe);
    stage.wait_for_log("c", "file[f3a@a]: would change: missing (collected from a)");
    stage.wait_for_files([6, 6, 0]);
}

#[test]
fn a_failed_export_is_reported_until_it_succeeds() {
    let mut stage = ExampleHosts::new();
    let source = stage.scratch.path().join("source");
    stage.edit("a", "    content: |\n      i am f3a, exported by a\n", &format!("    source: {}\n", source.display()));
    stage.edit("a", "- kind: file", "- kind: file\n  name: 'f4*'");
    // A run that ends by itself exits with 69 if its exports cannot be published. Its own files are written.
    stage.peers.start(stage.recipe("a").with_args(&["--converged-timeout=0"]));
    assert_eq!(stage.peers.get("a").wait_for_exit(), 69, "{}", stage.peers.describe());
    stage.wait_for_log("a", "the exports of this host cannot be published: file[@@f3a]: cannot read source");
    stage.peers.get("a").recipe.args.pop();
    stage.peers.get("a").restart();
    let publishing = |stage: &mut ExampleHosts| {
        let status = stage.peers.get("a").recipe.status();
        status.map(|status| status["exchange"]["publishing"].clone())
    };
    let waited = wait_within(WAIT_MAX, || publishing(&mut stage) == Some("refused".into()));
    assert!(waited.is_some(), "{:?}", publishing(&mut stage));
    fs::write(&source, "now").unwrap();
    let waited = wait_within(WAIT_MAX, || publishing(&mut stage) == Some("published".into()));
    assert!(waited.is_some(), "{:?}", publishing(&mut stage));
    stage.start("b");
    let copy = stage.copy("b", "f3a");
    stage.wait_for_contents(&copy, "now");
    // The last published content stays in force while its source is missing.
    fs::remove_file(&source).unwrap();
    let waited = wait_within(WAIT_MAX, || publishing(&mut stage) == Some("refused".into()));
    assert!(waited.is_some(), "{:?}", publishing(&mut stage));
    fs::remove_file(&copy).unwrap();
    stage.wait_for_contents(&copy, "now");
    fs::write(&source, "again").unwrap();
    stage.wait_for_contents(&copy, "again");
}

#[test]
fn the_demo_runs_and_cleans_up() {
    let scratch = tempfile::tempdir().unwrap();
    let mut recipe = HostRecipe::new(scratch.path(), "unused");
    recipe = recipe.with_env("TMPDIR", scratch.path().to_str().unwrap());
    let played = recipe.run_plain_command(["demo", "3"]);
    assert_eq!(played.code, 0, "{played:?}");
    for line in [
        "host b formed a mesh (cluster) with host a",
        "host c joined the mesh: each host now has 8 files",
        "every copy was updated",
        "mgmt repaired it automatically",
        "mgmt still restored it",
        "All temporary files were removed",
    ] {
        assert!(played.out.contains(line), "{line} is not in {played:?}");
    }
    assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 0, "temporary files are left");
    assert_eq!(recipe.run_plain_command(["demo", "0"]).code, 64);
}

impl ExampleHosts {
    /// What is published, as the host `at` lists it.
    fn exports(&self, at: &str) -> String {
        let list = self.recipe(at).query_json(&["exports"]).unwrap_or_default();
        let exports = list["exports"].as_array().into_iter().flatten();
        exports.filter(|export| !export["revision"].is_null()).map(|export| export["name"].to_string()).collect()
    }
}

#[test]
fn a_failed_export_is_critical_and_holds_back_changes_but_not_removals() {
    let mut stage = ExampleHosts::new();
    let source = stage.scratch.path().join("source");
    fs::write(&source, "first").unwrap();
    stage.edit("a", "    content: |\n      i am f3a, exported by a\n", &format!("    source: {}\n", source.display()));
    stage.start("a");
    wait_until("both are published", || ["f3a", "f4a"].iter().all(|name| stage.exports("a").contains(name)));

    fs::remove_file(&source).unwrap();
    let check = |stage: &ExampleHosts| stage.recipe("a").run_command(["status", "--check"]);
    wait_until("the host is critical", || check(&stage).code == 2);
    assert!(check(&stage).out.contains("file[@@f3a]"), "{}", check(&stage).out);
    let plan = stage.recipe("a").run_command(["plan", stage.graph("a").to_str().unwrap()]);
    assert!((plan.out + &plan.err).contains("file[@@f3a]: cannot read source"));

    stage.edit("a", "f4a", "f5a");
    wait_until("the removal is published", || !stage.exports("a").contains("f4a"));
    let exports = stage.exports("a");
    assert!(exports.contains("f3a") && !exports.contains("f5a"), "{exports}");
    fs::write(&source, "second").unwrap();
    wait_until("the addition is published", || stage.exports("a").contains("f5a") && check(&stage).code == 0);
}

#[test]
fn a_run_of_another_graph_leaves_the_exports_alone() {
    let mut stage = ExampleHosts::new();
    stage.start("a");
    stage.wait_for_files([4, 0, 0]);
    stage.start("b");
    stage.wait_for_files([6, 6, 0]);
    stage.peers.get("b").stop_with(Signal::TERM);
    let run = |graph: &Path| {
        let output = stage.recipe("b").run_command(["run", "--converged-timeout=0", graph.to_str().unwrap()]);
        assert_eq!(output.code, 0, "{}", output.err);
    };
    let other = stage.scratch.path().join("other.yaml");
    fs::write(&other, "resources: {file: [{name: '@@extra', path: /tmp/extra, content: x}]}").unwrap();
    run(&other);
    let exports = stage.exports("a");
    assert!(exports.contains("f3b") && exports.contains("extra"), "{exports}");

    stage.write("b", "resources: {noop: [{name: nothing}]}");
    run(&stage.graph("b"));
    let exports = stage.exports("a");
    assert!(!exports.contains("f3b") && exports.contains("extra"), "{exports}");
}

#[test]
fn after_a_restore_a_collector_keeps_newer_exports_until_the_exporter_publishes() {
    let mut stage = ExampleHosts::new();
    stage.start("a");
    stage.wait_for_files([4, 0, 0]);
    stage.start("b");
    stage.wait_for_files([6, 6, 0]);
    let admin = stage.recipe("a");
    let backup = stage.scratch.path().join("backup");
    let backup = backup.to_str().unwrap();
    assert_eq!(admin.run_command(["snapshot", "save", backup]).code, 0);
    stage.edit("b", "i am f3b", "newer");
    let copy = stage.copy("a", "f3b");
    stage.wait_for_contents(&copy, "newer, exported by b\n");
    ["b", "a"].iter().for_each(|host| _ = stage.peers.get(host).stop_with(Signal::TERM));

    // The master loses its membership and its store, but keeps the exports that it has collected.
    for name in ["journal", "mesh"] {
        fs::remove_dir_all(admin.state_dir().join(name)).unwrap();
    }
    fs::remove_file(admin.state_dir().join("peer.toml")).unwrap();
    fs::remove_dir_all(stage.recipe("b").state_dir()).unwrap();
    let created = admin.run_command(["cluster", "init"]);
    assert_eq!(created.code, 0, "{}", created.err);
    let restored = admin.run_command(["snapshot", "restore", backup]);
    assert_eq!(restored.code, 0, "{}", restored.err);
    stage.peers.get("a").restart();
    stage.peers.wait_until_settled(1, 0);
    // The host has a copy of the store now, so the graph with this edit includes the restored exports.
    stage.edit("a", "i am f3a", "edited");
    stage.wait_for_contents(&stage.copy("a", "f3a"), "edited, exported by a\n");
    assert_eq!(fs::read_to_string(&copy).unwrap(), "newer, exported by b\n");

    let forgotten = admin.run_command(["exports", "--forget", "b"]);
    assert_eq!(forgotten.code, 0, "{}", forgotten.err);
    stage.wait_for_log("a", "file[f3b@b]: no longer exported by b");
}
