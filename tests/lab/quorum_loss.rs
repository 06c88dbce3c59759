//! A key and a command that need a quorum wait for it, and continue on their own when it is back.

use std::fs;

use mgmt_testkit::wait::{WAIT_MAX, wait_within};

use crate::tools::requirements;
use crate::tools::slots::LIGHT;
use crate::tools::test_mesh::TestMesh;

#[test]
fn a_key_and_a_command_wait_for_a_majority() {
    needs!(LIGHT);
    let mut field = TestMesh::machine();
    let root = field.scratch.path("");
    let graph = |value: &str| {
        let shown = root.display();
        let text = format!(
            "graph: a\nresources:\n  kv:\n  - {{name: app/x, value: {value}}}\n  exec:\n  - name: turn\n    \
             shell: /bin/sh\n    cmd: echo turn >> {shown}/turns\n    watchfiles: [{shown}/again]\n    \
             meta: {{sema: ['cluster/turn:1']}}\n"
        );
        field.scratch.replace("a.yaml", &text)
    };
    let mut recipe = field.local("a").with_args(&["--zone", "here"]);
    recipe.args[0] = graph("one").to_str().unwrap().to_owned();
    let turns = || fs::read_to_string(root.join("turns")).unwrap_or_default().lines().count();
    let value =
        || recipe.query_json(&["kv", "get", "app/x"]).and_then(|told| told["value"].as_str().map(str::to_owned));
    let stand = |resource: &str| {
        let status = recipe.status().unwrap_or_default();
        let all = status["resources"].as_array().cloned().unwrap_or_default();
        all.into_iter().find(|stand| stand["resource"] == resource).unwrap_or_default()
    };
    // It starts first, so that it founds the mesh: an admin may write any key.
    field.peers.start(recipe.clone());
    field.peers.wait_until_formed(1, 0);
    for host in ["b", "c"] {
        let other = field.local(host);
        field.peers.start(other);
    }
    field.peers.wait_until_formed(3, 0);
    assert!(
        wait_within(WAIT_MAX, || value().as_deref() == Some("one") && turns() == 1).is_some(),
        "{}",
        field.peers.describe()
    );

    ["b", "c"].iter().for_each(|host| field.peers.get(host).kill());
    graph("two");
    fs::write(root.join("again"), "").unwrap();
    let failed = || stand("kv[app/x]")["fault"].as_str().is_some_and(|why| why.contains("masters are down"));
    assert!(wait_within(WAIT_MAX, failed).is_some(), "{:?}\n{}", recipe.status(), field.peers.describe());
    let waits = || stand("exec[turn]")["awaits"] == "cluster/turn:1";
    assert!(wait_within(WAIT_MAX, waits).is_some(), "{:?}\n{}", recipe.status(), field.peers.describe());
    assert_eq!((value().as_deref(), turns()), (Some("one"), 1));

    ["b", "c"].iter().for_each(|host| field.peers.get(host).restart());
    let took = wait_within(WAIT_MAX, || value().as_deref() == Some("two") && turns() == 2);
    let took = took.unwrap_or_else(|| panic!("{:?}\n{}", recipe.status(), field.peers.describe()));
    requirements::print_result(&format!("{:.1} s after the quorum returned, both have run", took.as_secs_f64()));
    assert!(wait_within(WAIT_MAX, || stand("kv[app/x]").is_null()).is_some(), "{:?}", stand("kv[app/x]"));
}
