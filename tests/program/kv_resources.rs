//! The `kv` resource: two members and a joining host write, raise, map and repair keys.

use std::fs;
use std::path::Path;
use std::time::Duration;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::host_process::{HostProcess, HostProcesses, HostRecipe};
use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_within};

/// A host whose graph has these keys.
fn peer(root: &Path, host: &str, keys: &str) -> HostRecipe {
    let graph = root.join(format!("{host}.yaml"));
    fs::write(&graph, format!("graph: {host}\nresources:\n  kv:\n{keys}")).unwrap();
    let mut recipe = HostRecipe::new(&root.join("state"), host);
    // No flag asks for a mesh: the keys in the graph need one.
    recipe.args = vec![graph.to_str().unwrap().to_owned()];
    recipe
}

/// The value of a key, as a host reads it.
fn value(recipe: &HostRecipe, key: &str) -> Option<String> {
    recipe.query_json(&["kv", "get", key])?["value"].as_str().map(str::to_owned)
}

/// Waits until a host reads this value.
#[track_caller]
fn wait_for_value(peer: &HostProcess, key: &str, wanted: &str) {
    let came = wait_within(WAIT_MAX, || value(&peer.recipe, key).as_deref() == Some(wanted));
    assert!(came.is_some(), "{key} is {:?}, not {wanted}\n{}", value(&peer.recipe, key), peer.log_tail());
}

/// Waits until a host has logged this text.
#[track_caller]
fn wait_for_log(peer: &HostProcess, text: &str) {
    let logged = wait_within(WAIT_MAX, || peer.log().contains(text));
    assert!(logged.is_some(), "{} has not logged '{text}':\n{}", peer.host(), peer.log_tail());
}

#[test]
fn kv_resources_write_raise_and_repair_keys_within_their_rights() {
    let scratch = tempfile::tempdir().unwrap();
    let root = scratch.path().canonicalize().unwrap();
    let mut peers = HostProcesses::default();
    let entry = |zone: &str| format!("  - {{name: mine, key: zones, value: {zone}, mapped: true}}\n");
    let level = |level: u32| format!("  - {{name: app/level, value: {level}, skiplessthan: true}}\n");

    // The founder of a mesh is an admin.
    let keys = format!("  - {{name: greeting, key: app/greeting, value: hello}}\n{}{}", level(3), entry("east"));
    peers.start(peer(&root, "a", &keys));
    let a = peers.get("a");
    wait_for_value(a, "app/greeting", "hello");
    wait_for_value(a, "app/level", "3");
    wait_for_log(a, "kv[mine]: key does not exist, wanted \"east\": written, 4 bytes");

    // A deleted key is written again, which counts as one change.
    let changes = |peer: &HostProcess| peer.recipe.status().unwrap()["changes"].as_u64().unwrap();
    let before = changes(a);
    assert_eq!(before, 3, "{}", a.log_tail());
    assert_eq!(a.recipe.run_command(["kv", "delete", "app/greeting"]).code, 0);
    wait_for_value(a, "app/greeting", "hello");
    assert_eq!(changes(a), before + 1, "{}", a.log_tail());
    wait_for_log(a, r#"key does not exist, wanted "hello""#);

    // A host that joins is no admin. It may write only its own map entry, until a rule allows more.
    peers.start(peer(&root, "b", &format!("{}{}", level(5), entry("west"))));
    wait_for_log(peers.get("b"), "ask an admin to run `mgmt cluster allow b app/level`");
    wait_for_log(peers.get("b"), "kv[mine]: key does not exist, wanted \"west\": written, 4 bytes");
    wait_for_value(peers.get("b"), "app/level", "3");
    assert_eq!(peers.get("a").recipe.run_command(["cluster", "allow", "b", "app/"]).code, 0);
    // The host tries again as soon as the rule allows it.
    wait_for_value(peers.get("b"), "app/level", "5");
    wait_for_value(peers.get("a"), "app/level", "5");
    assert_eq!(peers.get("a").recipe.run_command(["kv", "put", "app/level", "4"]).code, 0);
    wait_for_value(peers.get("a"), "app/level", "5");
    assert_eq!(peers.get("a").recipe.run_command(["kv", "put", "app/level", "9"]).code, 0);
    wait_for_value(peers.get("b"), "app/level", "9");

    // A run that ends by itself first waits until it has joined and its key is written.
    let guest = peer(&root, "c", &entry("north")).with_args(&["--converged-timeout", "0"]).start();
    peers.0.insert("c".to_owned(), guest);
    assert_eq!(peers.get("c").wait_for_exit(), 0, "{}", peers.get("c").log_tail());
    wait_for_log(peers.get("c"), "kv[mine]: key does not exist, wanted \"north\": written, 5 bytes");
    assert_eq!(value(&peers.get("a").recipe, "app/level").as_deref(), Some("9"), "a lower value replaced it");
}

#[test]
fn kv_resources_fail_without_a_mesh() {
    let scratch = tempfile::tempdir().unwrap();
    let root = scratch.path().canonicalize().unwrap();
    let alone = peer(&root, "a", "  - {name: a, value: b}\n");
    let mut run = alone.with_args(&["--no-network", "--converged-timeout", "0"]).start();
    assert_eq!(run.wait_for_exit(), 1, "{}", run.log_tail());
    wait_for_log(&run, "this run has no mesh, but keys are stored in the mesh");
}

#[test]
#[ignore = "slow: .ci/run"]
fn an_entry_follows_the_health_of_its_host() {
    let bench = ProgramDirectory::new();
    let root = bench.path("").display().to_string();
    bench.write("service", "");
    bench.write(
        "a.yaml",
        format!("collect: [{{map: backends}}]\nresources: {{file: [{{path: {root}list, content: '{{{{ backends | length }}}}'}}]}}"),
    );
    bench.write(
        "b.yaml",
        format!(
            "resources:\n  exec: [{{name: service, cmd: test -e {root}service, watchfiles: [{root}service]}}]\n  \
             noop: [{{name: between, after: ['exec[service]']}}]\n  \
             kv: [{{name: backends, mapped: true, value: 80, while_healthy: true, after: ['noop[between]']}}]"
        ),
    );
    let balancer = bench.agent(["run", "--hostname", "a", "a.yaml"]);
    let has_backends = |count: &str| balancer.wait_until("the list follows", || bench.read("list") == count);
    has_backends("0");
    let token = bench.mgmt(["token", "create", "--hostname", "a"]).expect_code(0).out;
    let web = bench.agent(["run", "--hostname", "b", "--token", token.trim(), "b.yaml"]);
    has_backends("1");
    fs::remove_file(bench.path("service")).unwrap();
    has_backends("0");
    web.wait_for_log("kv[backends]: withdrawn, because a dependency is failing", 1);
    bench.write("service", "");
    has_backends("1");

    // Neither a restart nor the end of the first lease time withdraws it.
    assert_eq!(web.stop(), 0);
    let web = bench.agent(["run", "--hostname", "b", "b.yaml"]);
    delay_for(Duration::from_secs(15));
    assert_eq!((bench.read("list").as_str(), web.log_count("written")), ("1", 0), "{}", web.log());
    web.kill();
    has_backends("0");
}

#[test]
fn a_hung_service_is_withdrawn_without_the_patience_of_a_start() {
    let bench = ProgramDirectory::new();
    let graph = "resources:
  wait: [{name: web, command: 'test ! -e HANGS || sleep 100', timeout: 1h, interval: 0.1, attempt_timeout: 1}]
  kv: [{name: backends, mapped: true, value: 80, while_healthy: true, after: ['wait[web]']}]";
    bench.write("g.yaml", graph.replace("HANGS", bench.path("hangs").to_str().unwrap()));
    let agent = bench.agent(["run", "g.yaml"]);
    agent.wait_for_log("written, 2 bytes", 1);
    bench.write("hangs", "");
    agent.wait_for_log("kv[backends]: withdrawn, because a `wait` dependency is not met", 1);
    fs::remove_file(bench.path("hangs")).unwrap();
    agent.wait_for_log("written, 2 bytes", 2);
    assert_eq!(agent.log_count("withdrawn while"), 0, "a slow service is no failure:\n{}", agent.log());
}

#[test]
fn a_collected_key_yields_to_a_local_one() {
    let bench = ProgramDirectory::new();
    let graph =
        "collect: [{kind: kv}]\nresources: {kv: [{name: x, value: local}, {name: '@@other', key: x, value: b}]}";
    bench.write("g.yaml", graph);
    bench.agent(["run", "g.yaml"]).wait_for_log("the key x already belongs to kv[x]", 1);
}
