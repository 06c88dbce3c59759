//! The kind `ansible` with Debian's ansible-core. A playbook is the judge of what values mean.

mod actions;
mod collections;

use mgmt_testkit::process::ProgramOutput;

use crate::tools::one_host_site::{DEPLOY_NEEDS, DEPLOY_POLICY};
use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost, script};

const PROBE: &str = include_str!("ansible/probe.py");
const PLAYBOOK: &str = "LC_ALL=C.UTF-8 ANSIBLE_PIPELINING=1 ansible-playbook /srv/play.yaml";
const COUNT_RESIDENTS: &str = "echo \"<$(pgrep -cf 'mgmt-ansibl[e]$')>\"";
const COUNT_HANGING: &str = "echo \"<$(pgrep -cxf 'sleep 9876')>\"";

const VARIABLES: &str = "{port: '80', flag: 'no', switch: no, nested: {z: ['1', 1, yes, 0644, '0644', 1.10]}}";
const VALUES: &str = "[yes, No, OFF, y, n, 'yes', tRue, 0644, '0644', 089, 0o17, 0x1F, 0b11, -7, +7, 1_000, '12', 0, 1:30, \
    80:80, 1.10, 1e3, 1.5e+3, .5, -.5, 1., 1.2.3, 2024-01-02, ~, '', 'null', 123456789012345678901234, \"a\\n'ü\\\"\", \
    {z: 1, a: [{}]}, '{{ port }}', '{{ flag }}', '{{ switch }}', '{{ port }}80', '{{ nested }}', '{{ 5 | string }}']";

/// Resources that fail, and a part of each reason.
const FAILURES: [(&str, &str); 12] = [
    ("module: tempfile, args: {path: /srv/empty}", "does not support check mode"),
    ("module: fetch", "ansible.builtin.fetch needs an action plug-in"),
    ("module: pamd", "the collection community.general is not installed"),
    ("module: nothing", "there is no module nothing"),
    ("module: in_shell", "it is not a Python module that uses Ansible's library"),
    ("module: my.own.gone", "removed from its collection. Use probe."),
    ("module: ping, python: /bin/false", "/bin/false cannot load Ansible"),
    ("module: probe, args: {colour: red}", "Unsupported parameters"),
    ("module: probe, args: {act: hang}, timeout: 1", "took longer than 1 s"),
    ("module: probe, args: {act: flood}", "more than 16 MiB"),
    ("module: probe, args: {act: crash, password: hunter-two}", "ValueError in probe.py"),
    ("module: probe, args: {act: fail, password: hunter-two}", "cannot log in with ****"),
];

/// Runs a command of mgmt on a graph.
fn mgmt(host: &SystemdHost, command: &str, graph: &str) -> ProgramOutput {
    host.write("/srv/graph.yaml", graph);
    host.run_any(&["sh", "-c", &format!("mgmt {command} /srv/graph.yaml 2>&1")])
}

/// A graph whose resources are named by their numbers.
fn graph_of<T: AsRef<str>>(resources: impl IntoIterator<Item = T>) -> String {
    let item = |(number, fields): (usize, T)| format!("  - {{name: r{number}, {}}}\n", fields.as_ref());
    format!("resources:\n  ansible:\n{}", resources.into_iter().enumerate().map(item).collect::<String>())
}

fn write_playbook(host: &SystemdHost, tasks: &str) {
    host.write(
        "/srv/play.yaml",
        &format!("- {{hosts: localhost, gather_facts: no, vars: {VARIABLES}, tasks: [{tasks}]}}"),
    );
}

#[test]
fn modules_of_ansible_core_are_run_or_refused() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, REPOSITORY_NEEDS, DEPLOY_NEEDS);
    let (directory, host) = (tempfile::tempdir().unwrap(), SystemdHost::boot());
    let repository = directory.path().to_str().unwrap();
    script("packagekit-repo", &["new", repository]);
    script("packagekit-repo", &["debian", repository, "ansible-core"]);
    host.attach_repository(repository);
    host.sh("dpkg --purge ansible ansible-core; rm -f /var/lib/man-db/auto-update");
    check_installation(&host);
    check_values(&host);
    check_failures(&host);
    check_edits_of_one_file(&host);
    actions::check_triggers(&host);
    check_first_calls(&host);
    check_agent(&host);
    check_deploy_plan(&host);
}

fn check_installation(host: &SystemdHost) {
    let graph = graph_of(["module: lineinfile, args: {path: /srv/first, line: unlogged, create: yes, mode: 0640}"]);
    let with_file = format!("{graph}  file: [{{path: /srv/other, content: a}}]");
    mgmt(host, "apply", &with_file).shows(1, &["ansible[r0]", "Ansible is not installed", "1 changed"]);
    let with_package = format!("{graph}  pkg: [{{name: ansible-core}}]");
    mgmt(host, "plan", &with_package).shows(0, &["it would wait for pkg[ansible-core]"]);
    mgmt(host, "apply", &with_package).shows(0, &["2 changed"]);
    assert_eq!(host.sh("stat -c %a /srv/first; cat /srv/first"), "640\nunlogged\n");
    mgmt(host, "plan --no-guards", &graph).shows(0, &["1 unknown"]);
    host.write("/srv/first", "private\n");
    let plan = mgmt(host, "plan", &graph).shows(0, &["1 would change"]).out;
    assert!(!plan.contains("private\n") && !host.sh("journalctl --sync; journalctl").contains("unlogged"), "{plan}");
    mgmt(host, "validate", &graph_of(["module: ansible.builtin.copy"])).expect_text("use the kind `file`");
    mgmt(host, "validate", "resources: {ansible: [{name: '@@a', module: ping}]}").expect_text("exported");
}

/// Also finds the module by the settings of Ansible and a redirect, and runs it as another user.
fn check_values(host: &SystemdHost) {
    let collection = "/srv/collections/ansible_collections/my/own";
    let routes = "{old: {redirect: my.own.probe}, gone: {tombstone: {warning_text: Use probe.}}}";
    host.write("/etc/ansible/ansible.cfg", "[defaults]\ncollections_path = /srv/collections\nlibrary = modules\n");
    host.write(&format!("{collection}/meta/runtime.yml"), &format!("plugin_routing: {{modules: {routes}}}"));
    host.write(&format!("{collection}/plugins/modules/probe.py"), PROBE);
    host.write("/etc/ansible/modules/probe.py", PROBE);
    let args = |path: &str| format!("{{act: write, path: {path}, value: {VALUES}}}");
    write_playbook(host, &format!("{{my.own.old: {}, environment: {{COLOUR: red}}}}", args("/tmp/judge")));
    host.sh(PLAYBOOK);
    let graph =
        graph_of([format!("module: my.own.old, user: daemon, env: {{COLOUR: red}}, args: {}", args("/tmp/own"))]);
    mgmt(host, "apply", &format!("values: {VARIABLES}\n{graph}")).expect_code(0);
    assert_eq!(host.read("/tmp/own").unwrap(), host.read("/tmp/judge").unwrap());
    assert_eq!(host.sh("stat -c %U /tmp/own"), "daemon\n");
}

fn check_failures(host: &SystemdHost) {
    host.sh("mkdir /srv/empty; printf '#!/bin/sh\\ntouch /srv/empty/ran\\n' >/etc/ansible/modules/in_shell");
    let graph = graph_of(FAILURES.iter().map(|(fields, _)| *fields).chain(["module: ping"]));
    let output = mgmt(host, "apply", &graph).shows(1, &["12 failed"]).out;
    for (number, (_, reason)) in FAILURES.iter().enumerate() {
        let name = format!("ansible[r{number}]");
        assert!(output.lines().any(|line| line.contains(&name) && line.contains(reason)), "{name}: {output}");
    }
    assert!(!output.contains("hunter-two"), "{output}");
    host.sh("umask 077; printf hunter-two >/srv/secret");
    let quoting = r#"module: file, args: {path: /srv/f, state: "{{ file('/srv/secret') }}"}"#;
    let graph = graph_of([quoting, "module: tempfile"]) + "  file: [{path: /srv/new, content: a}]";
    let plan = mgmt(host, "plan", &graph).expect_text("got: (secret)").expect_text("2 would fail").out;
    assert!(!plan.contains("hunter-two") && !plan.contains("every user can read"), "{plan}");
    assert_eq!(host.sh("find /srv/empty /tmp -path '/srv/empty/*' -o -name 'mgmt-ansible-*'"), "");
    host.wait_for(COUNT_HANGING, "<0>");
}

fn check_edits_of_one_file(host: &SystemdHost) {
    host.write("/srv/shared", "");
    let calls = graph_of((0..12).map(|it| format!("module: lineinfile, args: {{path: /srv/shared, line: a{it}}}")));
    let line = |it| format!("  - {{name: l{it}, path: /srv/shared, line: b{it}, after: ['ansible[r{it}]']}}\n");
    let graph = format!("{calls}  line:\n{}", (0..12).map(line).collect::<String>());
    let output = mgmt(host, "apply", &graph).shows(0, &["24 changed"]).out;
    let writes = output.matches("ran lineinfile").count() + output.matches("line added").count();
    assert_eq!((writes, host.read("/srv/shared").unwrap().lines().count()), (24, 24), "{output}");
}

/// Each declaration gets one call, and `noop` calls nothing.
fn check_first_calls(host: &SystemdHost) {
    let apply = |values: &[&str]| {
        let call = |value| format!("module: probe, args: {{act: log, path: /srv/calls, value: {value}}}");
        mgmt(host, "apply --prefix /srv/state", &graph_of(values.iter().map(call))).expect_code(0);
        host.sh("xargs </srv/calls")
    };
    assert_eq!(apply(&["a"]), "a\n");
    assert_eq!(apply(&["a"]), "a\n");
    assert_eq!(apply(&["a", "b"]), "a b\n");
    let noop = graph_of(["module: probe, args: {act: log, path: /srv/calls, value: c}, meta: {noop: true}"]);
    mgmt(host, "apply --prefix /srv/state", &noop).expect_text("has to run");
    assert_eq!(apply(&["d", "b"]), "a b d\n");
    assert_eq!(apply(&["a", "b"]), "a b d a\n");
}

fn check_agent(host: &SystemdHost) {
    host.write("/srv/growing", "a\n");
    let agent = host.agent(&graph_of([
        "module: lineinfile, args: {path: /srv/kept, line: right, create: yes}, poll: 9999",
        "module: replace, args: {path: /srv/growing, regexp: a, replace: ab}",
        "module: probe, args: {act: hang, password: hunter-two}, timeout: 9999, watchfiles: [/srv/released]",
        "module: probe, args: {act: open, path: /srv/opened}, read_only: false",
    ]));
    let kill_resident = "kill -KILL $(pgrep -P $(cat /run/agent.pid) -f 'mgmt-ansibl[e]$')";
    host.wait_for(COUNT_HANGING, "<1>");
    assert!(!host.sh("ps axeww").contains("hunter-two"));
    // The others are repaired while that module hangs. A damage before the end of the first repair would look like a
    // module that never settles.
    host.wait_for("grep -c 'ran lineinfile' /var/log/mgmt.log", "1");
    host.sh("rm /srv/kept");
    host.wait_for("grep -c 'ran lineinfile' /var/log/mgmt.log", "2");
    host.wait_for("cat /var/log/mgmt.log", "replace reports a change every time");
    host.sh(
        "touch /srv/released; fork=$(ps -o ppid= -p $(pgrep -xf 'sleep 9876')); kill -KILL $(ps -o ppid= -p $fork)",
    );
    host.wait_for(COUNT_HANGING, "<0>");
    host.sh(&format!("{kill_resident} || true; rm /srv/kept; touch /srv/growing"));
    host.wait_for("cat /srv/kept", "right");
    host.wait_for(COUNT_RESIDENTS, "<0>");
    assert_eq!(host.read("/srv/growing").unwrap(), "ab\n");

    // Only a poll finds this, because a relative path is not watched.
    host.write(
        "/etc/mgmt/graph.yaml",
        &graph_of(["module: file, args: {path: srv/polled, state: directory}, poll: 1"]),
    );
    host.wait_for("grep -c 'ran file' /var/log/mgmt.log", "1");
    host.sh("rmdir /srv/polled");
    host.wait_for("stat -c '<%F>' /srv/polled", "<directory>");

    host.sh("rm /srv/released");
    host.write("/etc/mgmt/graph.yaml", &graph_of(["module: probe, args: {act: hang}, timeout: 9999"]));
    host.wait_for(COUNT_HANGING, "<1>");
    agent.signal("KILL");
    host.wait_for(&format!("{COUNT_HANGING}; {COUNT_RESIDENTS}"), "<0>\n<0>");
}

/// Without `--guards`, only the calls that the host has in force are checked.
fn check_deploy_plan(host: &SystemdHost) {
    host.become_site();
    let write = |calls: &[&str]| host.write("/srv/site/graph.yaml", &(graph_of(calls) + DEPLOY_POLICY));
    let known = "module: probe, args: {act: open, path: /srv/known}, read_only: false";
    let always = "module: tempfile, args: {path: /srv/empty}, always: true";
    write(&[known, always]);
    host.deploy_site("").expect_code(0);
    write(&[known, always, "module: probe, args: {act: open, path: /srv/untried}, read_only: false"]);
    let plan = host.deploy_site("--plan").shows(0, &["ansible[r2]", "counts as a guard"]).out;
    assert!(!plan.contains("[r0]") && !plan.contains("[r1]") && host.read("/srv/untried").is_none(), "{plan}");
    host.deploy_site("").expect_code(0);
    assert_eq!(host.sh("ls /srv/empty | wc -l"), "1\n");
}
