//! Commands on a graph mean what the service means.

use crate::site::{assert_has, site};

const LABELLED: &str = "
== agent.yaml
labels: {role: web}
== graph.d/a.yaml
values: {greeting: plain}
resources:
  file:
  - {path: ../conf/, state: exists, recurse: true, purge: true}
  - {path: ../conf/web, content: '{{ greeting }}', hosts: ['role=web']}
  exec: [{name: each boot, cmd: 'true'}]";

#[test]
fn without_a_file_they_take_its_graph_settings_and_options_also_while_it_is_stopped() {
    let host = site(&format!("resources: {{file: [{{path: other, content: x, hosts: ['role=web']}}]}}{LABELLED}"));
    assert_has(&host.ends(64, "plan").err, &["no agent is set up"]);
    let agent = host.agent("agent --config . --label zone=a --set greeting=set".split(' '));
    agent.wait_for_log("converged after", 1);
    for running in [Some(agent), None] {
        host.ok("plan --detailed-exitcode");
        host.ok("plan --detailed-exitcode graph.d");
        assert_has(&host.ok("validate"), &["3 resources"]);
        assert_has(&host.ok("validate graph.d/a.yaml"), &["3 resources"]);
        assert_has(&host.ok("values"), &["greeting: set"]);
        assert_has(&host.ok("expand"), &["conf/web"]);
        assert_has(&host.ok("facts"), &["role=web, zone=a"]);
        assert_has(&host.ok("plan --label role=db"), &["would change"]);
        assert_has(&host.ok("validate graph.yaml"), &["0 resources"]);
        drop(running);
    }
    host.ok("apply graph.d");
    assert_eq!(host.read("conf/web"), "set");
    host.write("agent.yaml", "lables: {}");
    assert_has(&host.ends(65, "plan").err, &["agent.yaml:1"]);
}

#[test]
fn a_working_copy_is_planned_as_the_service_would_run_it() {
    let host = site(
        "#
== agent.yaml
labels: {role: web}
graph: live
== live/graph.yaml
prune: one
resources:
  file: [{path: ../web, content: web, hosts: ['role=web']}, {path: ../old, content: text}]",
    );
    let agent = host.agent("agent --config .".split(' '));
    agent.wait_for_log("converged after", 1);
    host.shell("cp -r live draft");
    host.edit("draft/graph.yaml", "../old", "../new");
    assert_has(&host.ok("plan draft"), &["\n- file[", "2 would change, 1 ok"]);
    host.shell("rm graph.yaml");
    let bare = host.mgmt(["plan"]);
    assert!(bare.err.contains("note: using the agent's graph, ") && !bare.err.contains("different site"), "{bare:?}");
    host.shell("cp draft/graph.yaml .");
    for verb in ["plan", "validate", "values", "expand"] {
        assert_has(&host.mgmt([verb]).err, &["live", "the current directory has a different site"]);
    }
    assert_eq!(host.mgmt(["plan", "--quiet"]).err, "");
    host.edit("draft/graph.yaml", "prune: one", "prune: other");
    assert_has(&host.ok("plan draft"), &["1 would change, 0 ok"]);
}
