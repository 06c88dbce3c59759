//! What `mgmt test` and `validate --all-hosts` tell about a site, and what follows the host while an agent runs.

use crate::site::{assert_has, site};

#[test]
fn tests_pass_and_fail_with_their_places() {
    let site = site(
        r#"
use: [{module: app, with: {name: shop}}]
== modules/app/graph.yaml
values: {name: , tls: false}
resources:
  file: [{path: "/etc/{{ name }}", mode: '0644', content: "workers {{ facts.cpus }}\nport {{ 443 if tls else 80 }}\n"}]
  svc: [{name: redirect, state: running, when: "facts.os.family == 'RedHat' or exists('/etc/old')"}]
== modules/app/tests/app.yaml
- values: {name: a, tls: yes}
  facts: {cpus: 8}
  expect: {'file[/etc/a]': {mode: '0644', content: "workers 8\nport 443\n"}}
  absent: ['svc[redirect]']
- {values: {name: a}, facts: {os: {id: rocky}}, expect: {'svc[redirect]': }}
- {values: {name: a}, files: {/etc/old/x: ''}, expect: {'svc[redirect]': {state: running}}}
- {error: must be given}
== tests/site.yaml
- {values: {app/tls: true}, expect: {'file[/etc/shop]': {contains: port 443, lacks: [port 80]}}}"#,
    );
    assert!(site.ok("test").ends_with("5 tests, 0 failed\n"));
    site.edit("modules/app/graph.yaml", "443 if tls", "444 if tls");
    site.edit("modules/app/graph.yaml", "'RedHat'", "'Debian'");
    let wanted = ["tests/site.yaml:1:", "lack 'port 443'", "-port 443", "+port 444", "is in the graph", "3 failed"];
    assert_has(&site.ends(1, "test").out, &wanted);
    site.write("tests/site.yaml", "- {absent: ['fiel[/etc/shop]', 'file[/etc//shop]']}");
    assert_has(&site.ends(1, "test tests/site.yaml").out, &["unknown kind 'fiel'", "file[/etc//shop] is in the graph"]);
    site.write("tests/site.yaml", "- {name: a, expects: {}}");
    assert_has(&site.ends(65, "test tests/site.yaml").err, &["did you mean 'expect'"]);
    assert_has(&site.ends(1, "test modules").err, &["has no tests"]);
}

#[test]
fn validate_names_what_fits_no_host() {
    let site = site(
        r#"
values: {port: 80}
layers:
- {hosts: [wbe2, 'web*', '!role=db'], values: {port: 1}}
- {file: "values/{{ host }}.yaml", optional: true}
deploy: {checks: [{cmd: 'true', hosts: wbe1}]}
resources: {noop: [{name: a, comment: "{{ facts.cpus + 1 }}"}]}
== fleet.yaml
hosts: {web1: &usual {cpus: 2}, web2: {<<: *usual}}
== values/web1.yaml
port: 2
== values/Web2.yaml
port: 3"#,
    );
    let errors = site.ends(0, "validate --all-hosts --mesh fleet.yaml .").err;
    assert_has(
        &errors,
        &[
            "graph.yaml:3: 'wbe2' matches no host",
            "'role=db' matches no host",
            "the check `true`: 'wbe1' matches no host",
            "values/Web2.yaml is not used by any host",
        ],
    );
    assert_eq!(errors.lines().count(), 4, "{errors}");
    site.edit("fleet.yaml", "cpus: 2", "cpus: '2'");
    assert_has(&site.ends(65, "validate --all-hosts --mesh fleet.yaml .").err, &["'cpus' must be a number"]);
}

#[test]
fn exists_follows_a_path_also_while_it_is_being_written() {
    let site = site(r#"resources: {file: [{path: out, content: "{{ exists('deep/flag') }}"}]}"#);
    let agent = site.start(". --no-network");
    assert_eq!(site.read("out"), "false");
    site.directory("deep");
    let writer = std::fs::File::create(site.path("deep/flag")).unwrap();
    site.wait_for_file("out", "true");
    drop(writer);
    site.shell("rm -r deep");
    site.wait_for_file("out", "false");
    agent.stop();
}
