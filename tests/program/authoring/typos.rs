//! Typing mistakes get a remedy, and what only looks like one gets no warning.

use mgmt_testkit::process::{MACHINE_ROOT, ProgramOutput, run_to_end};

use crate::site::{assert_has, site};

/// On a host `web1` that has two units.
fn validate(resources: &str) -> ProgramOutput {
    let units = "== m/lib/systemd/system/nginx.service\n== m/lib/systemd/system/php8-fpm.service";
    let site = site(&format!("resources:\n  {resources}\n== a.j2\n{units}"));
    let mut command = site.command(["validate", ".", "--hostname", "web1"]);
    command.env(MACHINE_ROOT, site.path("m"));
    run_to_end(command)
}

#[test]
fn each_gets_a_remedy() {
    for (code, resources, remedy) in [
        (65, "file: []\n  file: []", "write the key once"),
        (65, "file:\n  - path: /a\n    path: /b", "put a dash"),
        (65, "user: [{name: a, groups: 'a,b'}]", "`groups: ["),
        (65, "pkg: [{name: git curl}]", "`names: ["),
        (0, "file: [{path: etc/motd, content: a}]", "write /etc/motd"),
        (0, "file: [{path: /a, source: a.j2}]", "write `template`"),
        (0, "file: [{path: /a, source: b}]", "no source 'b'"),
        (0, "file:\n  - path: /a\n    content:\n      a={{ host }}\n      b=2", "`content: |`"),
        (0, "file:\n  - path: /a\n    content: |\n      a\n      mode: '0600'", "indent `mode`"),
        (0, "file: [{path: /etc/cron.d/a, content: '@daily root true'}]", "add the newline"),
        (0, "line: [{name: a, path: /a, line: b, above: '^exit'}]", "remove the leading ^"),
        (0, "user: [{name: a, shell: /bin/bsah}]", "mean '/bin/bash'"),
        (0, "svc: [{name: ngnix, state: stopped}]", "mean 'nginx'"),
        (0, "svc: [{name: nginx}]", "`state: running`"),
        (0, "noop: [{name: a, hosts: [wbe1]}]", "mean 'web1'"),
    ] {
        assert_has(&validate(resources).expect_code(code).err, &[remedy]);
    }
}

#[test]
fn what_is_meant_gets_no_warning() {
    for resources in [
        "file: [{path: ./etc/motd, content: a}, {path: /a, source: etc/motd}]",
        "file: [{path: /a.j2, source: a.j2}, {path: /b, source: c, symlink: true}]",
        "file:\n  - path: /a\n    content:\n      one line # a note\n\n    mode: '0600'",
        "file:\n  - path: /a\n    content: |\n      mode: fast\n      group: a",
        "user: [{name: a, shell: /bin/ksh}, {name: b, shell: /bin/csh}]",
        "svc: [{names: [nginx, php7-fpm, telnet], state: stopped}]",
        "svc: [{name: a}]\n  noop: [{name: b, notify: ['svc[a]']}]",
        "noop: [{name: a, hosts: [web2, web11, web, deb1]}]",
    ] {
        assert_eq!(validate(resources).expect_code(0).err, "", "{resources}");
    }
}

#[test]
fn a_broken_value_file_causes_no_further_errors() {
    let site =
        site("values: {a: {}}\nlayers: [{file: v.yaml}]\nresources: {noop: [{name: '{{ a.b }}'}]}\n== v.yaml\na: [");
    let errors = site.ends(65, "validate graph.yaml").err;
    assert!(errors.starts_with("v.yaml:") && !errors.contains("undefined"), "{errors}");
}

#[test]
fn expanded_flags_can_be_read_again() {
    let site = site(
        "resources:\n  user: [{name: a, groups: [a], append: TRUE, system: yes, comment: TRUE, meta: {noop: False}}]",
    );
    site.write("plain.yaml", site.ok("expand ."));
    assert_has(&site.ok("expand plain.yaml"), &["append: true", "comment: 'TRUE'", "noop: false"]);
}

#[test]
fn an_environment_file_that_only_reloads_is_a_warning() {
    let files = "file: [{path: /etc/systemd/system/a.service, content: EnvironmentFile=-/e}, {path: /e, content: a, notify: ['svc[a]']}]";
    for (refresh, warns) in
        [("refresh: reload", true), ("refreshcmd: a -s", true), ("refresh: restart", false), ("", false)]
    {
        let warnings = validate(&format!("{files}\n  svc: [{{name: a, {refresh}}}]")).expect_code(0).err;
        assert_eq!(warnings.contains("only a restart rereads that file"), warns, "{refresh}: {warnings}");
    }
}

#[test]
fn a_timeout_without_a_unit_is_a_note_and_not_a_problem() {
    let site = site("resources: {exec: [{name: a, cmd: 'true', meta: {timeout: 30}}]}");
    let message = "meta.timeout: 30 without a unit means 30 ms";
    for line in ["validate . --fail-on-warnings", "plan ."] {
        assert_has(&site.ends(0, line).err, &[": note: exec[a]: ", message]);
    }
    let report =
        || serde_json::from_str::<serde_json::Value>(&site.ok("validate . --json")).unwrap()["files"][0].take();
    assert_eq!(report()["problems"], serde_json::json!([]));
    assert_eq!(report()["notes"][0]["message"], message);
    site.edit("graph.yaml", "30", "30s");
    assert_eq!(report().get("notes"), None);
}

#[test]
fn many_notes_hide_no_error() {
    let noted = |n| format!("  - {{name: a{n}, cmd: 'true', meta: {{timeout: 30}}}}\n");
    let resources = format!("exec:\n{}  - {{name: last}}", (0..101).map(noted).collect::<String>());
    assert_has(&validate(&resources).expect_code(65).err, &[": error: exec[last]: "]);
}

#[test]
fn only_status_reports_a_usage_error_as_a_monitoring_result() {
    let site = site("");
    assert_eq!(site.ends(64, "on a status --check").out, "");
    assert_has(&site.ends(3, "status --check --nonsense").out, &["MGMT UNKNOWN"]);
}
