//! Hosts on one machine announce values, collect them, and run a command once.

use mgmt_testkit::wait::wait_until;

use crate::site::site;

const BALANCER: &str = r#"
values: {port: 80}
entries: {backends: {port: 0, note: ''}}
collect:
- {map: backends, hosts: ['web*']}
- {hosts: ['web*'], as: members}
- {key: app/version, as: version, default: '1'}
resources:
  file:
  - {hosts: [lb], path: list, template: list.j2}
  - {hosts: [lb], path: summary, content: "{{ version }} {{ members|map(attribute='host')|join(' ') }}"}
  kv:
  - {hosts: ['web*'], name: backends, mapped: true, value: {port: "{{ port }}"}}
== list.j2
{% for b in backends %}{{ b.host }} {{ b.address }} {{ 800 // b.value.port }};{% endfor %}"#;

#[test]
fn a_list_follows_announcements_and_outlives_the_mesh() {
    let site = site(BALANCER);
    let balancer = site.start(". --hostname lb");
    site.wait_for_file("summary", "1 ");
    site.ok("cluster size 1 --hostname lb");
    let [web1, web2] = ["web1", "web2 --set port=8"].map(|host| site.start(&format!(". --hostname {host}")));
    site.wait_for_file("list", "web1 127.0.0.1 10;web2 127.0.0.1 100;\n");
    site.ok("kv put app/version 2 --hostname lb");
    site.wait_for_file("summary", "2 web1 web2");
    site.write("fleet.yaml", site.ok("facts --all-hosts --hostname lb"));
    assert_eq!(site.ok("validate . --all-hosts --hostname lb"), site.ok("validate . --all-hosts --mesh fleet.yaml"));

    // A value on which the template fails, and one with a second line.
    web2.stop();
    let announce = |value: &str| {
        site.write("web2.yaml", format!("resources: {{kv: [{{name: backends, mapped: true, value: {value}}}]}}"))
    };
    announce("{port: 0}");
    let web2 = site.start("web2.yaml --hostname web2");
    site.wait_for_output("status --hostname lb", "file[list], waits for a valid value");
    site.ok("kv put app/version 3 --hostname lb");
    site.wait_for_file("summary", "3 web1 web2");
    assert_eq!(site.read("list"), "web1 127.0.0.1 10;web2 127.0.0.1 100;\n");
    announce(r#"{port: 1, note: "a\nb"}"#);
    balancer.wait_for_log("skipping 'backends' of web2: it has a line break", 1);
    site.wait_for_file("list", "web1 127.0.0.1 10;\n");

    // The resource leaves the graph while no agent runs.
    announce("{port: 2}");
    site.wait_for_file("list", "web1 127.0.0.1 10;web2 127.0.0.1 400;\n");
    web2.stop();
    site.write("web2.yaml", "resources: {}");
    let web2 = site.start("web2.yaml --hostname web2");
    site.wait_for_file("list", "web1 127.0.0.1 10;\n");
    announce("{port: 4}");
    site.wait_for_file("list", "web1 127.0.0.1 10;web2 127.0.0.1 200;\n");
    web2.stop();
    site.ok("exports --forget web2 --hostname lb");
    site.wait_for_file("list", "web1 127.0.0.1 10;\n");

    web1.stop();
    balancer.stop();
    site.write("list", "");
    site.ok("apply . --hostname lb");
    assert_eq!(site.read("list"), "web1 127.0.0.1 10;\n");
    let _balancer = site.start(". --hostname lb");
    wait_until("web1 is removed", || site.mgmt(["cluster", "remove", "web1", "--hostname", "lb"]).code == 0);
    site.wait_for_file("list", "");
    assert!(site.ends(1, "exports --forget web1 --hostname lb").err.contains("exports nothing"));
}

#[test]
fn one_host_runs_a_command_for_each_text_and_the_others_wait() {
    let site = site(
        r#"
values: {version: 1}
resources:
  exec:
  - {name: migrate, once: "{{ version }}", cmd: "test {{ host }} != a && sleep 0.3 && echo {{ version }} >>runs", shell: sh, cwd: .}
  - {name: next, cmd: "cp runs {{ host }}{{ version }}", cwd: ., after: ["exec[migrate]"]}"#,
    );
    let first = site.start(". --hostname a");
    first.wait_for_log("exec[migrate]: failed", 1);
    assert!(!site.path("a1").exists());
    let _others = ["b", "c"].map(|host| site.agent(["run", ".", "--hostname", host]));
    ["a1", "b1", "c1"].iter().for_each(|path| site.wait_for_file(path, "1\n"));
    site.edit("graph.yaml", "version: 1", "version: 2");
    ["a2", "b2", "c2"].iter().for_each(|path| site.wait_for_file(path, "1\n2\n"));
    assert_eq!(site.read("runs"), "1\n2\n");
}
