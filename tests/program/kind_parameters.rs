//! Parameters of built-in kinds that can lose data, change their meaning or show a password.

use std::process::Stdio;

use mgmt_testkit::process::TestProcess;

use crate::site::{assert_has, site};

#[test]
fn expand_keeps_the_types_in_the_arguments_of_a_module() {
    let site = site(
        "resources: {ansible: [{name: a, module: ping, args: {a: 0644, b: '0644', c: yes, d: ['yes', '22:22', x]}}]}",
    );
    let expanded = site.ok("expand .");
    assert_has(&expanded, &["a: 420\n", "b: !text '0644'", "c: true\n", "- !text yes\n", "- !text 22:22\n", "- x\n"]);
    site.write("graph.yaml", &expanded);
    assert_eq!(site.ok("expand ."), expanded);
}

#[test]
fn no_error_quotes_the_password_in_a_url() {
    for resources in [
        "git: [{path: /a, url: 'https://me:hunter2/x@h.test/a'}]",
        "git: [{path: /a, url: 'me:hunter2@h.test/a'}]",
        "git: [{path: /a, url: 'https://hunter2@h.test/a', ref: '-x'}]",
        "git: [{path: /a, repo: 'https://me:hunter2@h.test/a'}]",
        "git: [{path: /a, url: 'https://me:hunter2@h.test/a'}, {path: /a, url: 'https://me:hunter2@h.test/b'}]",
        "pkg_source: [{name: a, url: 'https://me:hunter2@h.test/a'}]",
    ] {
        let output = site(&format!("resources:\n  {resources}")).ends(65, "validate .").expect_text("**@h.test");
        assert!(!format!("{output:?}").contains("hunter2"), "{output:?}");
    }
}

#[test]
fn an_edit_waits_for_a_program_that_still_writes_the_file() {
    let site = site("resources: {line: [{name: a, path: f, match: old, replace: new}]}");
    let script = "exec >f; echo old 1; until [ -e go ]; do touch f; sleep 0.1; done; echo old 2";
    let _writer = TestProcess::spawn(&mut site.command_of(&["sh"], ["-c", script]));
    site.wait_for_file("f", "old 1\n");
    let mut apply = TestProcess::spawn_logged(site.command(["apply", "."]).stdout(Stdio::null()));
    apply.wait_for_log("the edit waits", 1);
    site.write("go", "");
    assert_eq!((apply.wait_for_exit(), site.read("f")), (0, "new 1\nnew 2\n".to_owned()));
}

#[test]
fn a_likely_mistake_in_an_edit_is_named() {
    for (resources, advice) in [
        ("line: [{name: a, path: f, match: (a), replace: '${1}b'}]", r"a group is \g<1>"),
        ("line: [{name: a, path: f, match: '[üö]', replace: b}]", "write (ä|ö)"),
    ] {
        site(&format!("resources: {{{resources}}}")).mgmt(["validate", "."]).expect_text(advice);
    }
}

/// Two declarations of one resource are accepted only if they mean the same.
#[test]
fn times_and_states_have_one_vocabulary() {
    for (kind, resource, released, same, other) in [
        ("exec", "cmd: a, timeout: @", "5400", "1h30m", "1h"),
        ("exec", "cmd: a, meta: {timeout: @}", "300000", "5m", "300ms"),
        ("exec", "cmd: a, meta: {poll: @}", "120", "2m", "2s"),
        ("pkg_lists", "max_age: @", "86400", "1d", "1h"),
        ("certificate", "path: /c, key: /k, domains: a, days: @", "70", "10w", "71d"),
        ("password", "path: /p, state: @", "exists", "present", "absent"),
        ("diversion", "path: /p, state: @", "present", "exists", "absent"),
        ("pkg", "state: @", "uninstalled", "absent", "present"),
    ] {
        for (word, code) in [(same, 0), (other, 65)] {
            let [first, second] = [released, word].map(|word| format!("{{name: ab, {}}}", resource.replace('@', word)));
            site(&format!("resources: {{{kind}: [{second}]}}")).mgmt(["validate", "."]).expect_code(0);
            site(&format!("resources: {{{kind}: [{first}, {second}]}}")).mgmt(["validate", "."]).expect_code(code);
        }
    }
}
