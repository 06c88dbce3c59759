//! `validate` covers the files of all hosts. It and `status` name the graph files that no host reads.

use crate::site::{assert_has, site};

const GRAPH: &str = "resources: {noop: [{name: a}]}";

#[test]
fn the_files_of_other_hosts_are_parsed() {
    let site = site(
        "use: [{module: web, hosts: ['web*']}]
== modules/web/graph.yaml
values: {port: }
layers: [{file: 'values/{{ host }}.yaml'}, {file: lost.yaml}, {file: spare.yaml, optional: true}]
use: [{module: broken}, {module: lost}]
resources:
  file:
  - {path: /a, template: a.j2, notify: ['svc[of-the-site]']}
  - {path: /b, source: lost.txt}
  - {path: /c, content: '{{ port }}', mdoe: '0600'}
== modules/web/a.j2
{% include 'b.j2' %}{% include 'spare.j2' ignore missing %}
== modules/web/b.j2
{% if %}
== modules/web/values/web1.yaml
port: [
== modules/broken/graph.yaml
resources: [[[",
    );
    let warnings = site.ends(65, "validate . --hostname runner").err;
    let wanted = ["broken/graph.yaml:", "web1.yaml:", "b.j2:1", "'lost'", "'lost.yaml'", "'lost.txt'", "'mdoe'"];
    assert_has(&warnings, &wanted);
    assert_eq!(warnings.lines().count(), wanted.len(), "{warnings}");
    site.write("modules/broken/graph.yaml", GRAPH);
    site.ok("validate . --hostname runner");
    site.ends(65, "validate . --hostname runner --fail-on-warnings");
}

#[test]
fn only_graph_files_that_no_host_reads_are_named() {
    let site = site(
        "use: [{module: web, hosts: [web1]}, {module: 'roles/{{ host }}.yaml', hosts: [db1]}]
resources: {file: [{path: /a/, source: copied/, recurse: true}]}
== azure-pipelines.yml
{resources: {repositories: []}, steps: []}
== values.yaml
resources: {limits: {cpu: 1}}
== fleet.yaml
hosts: {web1: {}}",
    );
    for path in "modules/web/graph roles/db1 copied/a tests/a kinds/a/a .ci/a other/graph".split(' ') {
        site.write(&format!("{path}.yaml"), GRAPH);
    }
    site.ok("validate . --hostname runner --fail-on-warnings");
    site.write("users.yaml", GRAPH);
    site.ok("validate . users.yaml --hostname runner --fail-on-warnings");
    for path in ["modules/old/graph.yaml", "graph.d/a.yaml", "graph.d/sites/c.yaml"] {
        site.write(path, GRAPH);
    }
    assert_has(&site.ends(0, "validate .").err, &["nothing reads", "users.yaml", "old/graph.yaml"]);
    assert_has(&site.ends(0, "validate graph.d").err, &["sites/c.yaml: move it"]);
}

#[test]
fn the_status_names_an_unread_file_until_it_is_used() {
    let site = site(&format!("#\n== site/graph.yaml\n{GRAPH}"));
    let agent = site.agent("agent --config . --graph site --hostname h".split(' '));
    agent.wait_for_log("converged after", 1);
    assert!(!site.ok("status").contains("nothing reads"));
    site.write("graph.d/new.yaml", GRAPH);
    site.write("site/users.yaml", GRAPH);
    for text in [site.ok("status"), site.ends(0, "validate --hostname h").err] {
        assert_has(&text, &["graph.d/new.yaml: the agent runs", "site/users.yaml: list it"]);
    }
    site.ok("status --check");
    site.replace("site/graph.yaml", "use: [{module: users.yaml}, {module: ../graph.d/new.yaml}]");
    assert!(!site.ok("recheck").contains("nothing reads"));
}
