//! The undo store and the history.

use std::os::unix::fs::MetadataExt as _;

use super::helpers::{NOTIFYING, http};
use crate::site::{assert_has, site};

#[test]
#[ignore = "slow: .ci/run"]
fn each_of_a_thousand_overwritten_files_comes_back() {
    let host = site("resources:\n  file:\n  - {for: n in range(1000), path: 'd/{{ n }}', content: new, mode: '0644'}");
    (0..1000).for_each(|number| host.write(&format!("d/{number}"), format!("old {number}")));
    host.shell("chmod 600 d/7; touch -d 2001-01-01 d/8");
    let describe = || host.shell("stat -c '%n %a %y' d/*; cat d/*");
    let before = describe();
    let _agent = host.service();
    assert_eq!(host.read("d/999"), "new");
    assert_has(&host.ok("undo d/7"), &["contents hidden", "(in 24 h)", "Your change will be reverted", "graph.yaml:3"]);
    host.ok("undo d --to 1h");
    host.wait_until_idle();
    assert_eq!(describe(), before);
}

#[test]
fn a_purged_tree_and_an_edited_file_come_back() {
    let host = site(
        "resources:\n  file:\n  - {path: d/, state: exists, recurse: true, purge: true}\n  line:\n  - {name: l, path: conf, line: added}\n== conf\nfirst\n== d/sub/deep/a\nold",
    );
    host.shell("ln -s nowhere d/link; mkdir -m 711 d/empty");
    let describe = || host.shell("find d -printf '%p %y %m %l\n' | sort; cat conf d/sub/deep/a");
    let before = describe();
    host.ok("apply graph.yaml");
    assert_eq!((host.count("d"), &*host.read("conf")), (0, "first\nadded\n"));
    host.ok("undo d");
    host.ok("undo conf");
    host.ok("apply graph.yaml");
    assert_eq!(describe(), before);
}

#[test]
fn the_directory_of_an_archive_is_kept_as_a_whole_or_not_at_all() {
    for (bytes, sensitive, exit, text) in [(1, false, 0, "old"), (2 << 20, false, 1, "new"), (1, true, 1, "new")] {
        let host =
            site(&format!("resources: {{archive: [{{name: a, source: ./a.tar, path: ./d, sensitive: {sensitive}}}]}}"));
        host.write("from/other", vec![b'x'; bytes]);
        for version in ["old", "new"] {
            host.write("from/sub/a", version);
            host.shell("tar -C from -cf a.tar sub other");
            host.ok("apply graph.yaml");
        }
        host.ends(exit, "undo d");
        assert_eq!(host.read("d/sub/a"), text);
    }
}

#[test]
fn a_file_that_a_script_owns_comes_back_and_a_private_one_is_not_shown() {
    let host = site("resources: {flag: [{name: a, path: ./a}, {name: b, path: ./b}]}");
    host.ok("kind new flag");
    host.shell("echo old | tee a b; chmod 644 a; chmod 600 b");
    host.ok("apply graph.yaml");
    host.ok("undo a");
    assert_eq!(host.read("a"), "old\n");
    assert!(!host.ok("undo b").contains("+old"));
    assert_eq!(host.read("b"), "old\n");
}

#[test]
fn a_file_with_a_sensitive_part_is_neither_shown_nor_kept() {
    for (secret, ordinary, apply_code) in [
        ("line: hunter2", "path: ./d/a", 0),
        ("line: hunter2", "path: ./link/a", 0),
        ("line: hunter2", "path: ./d/a, check: 'grep -h hunter %s /nonexistent'", 1),
        ("line: \"{{ file('/nonexistent') }}\"", "path: ./d/a", 1),
    ] {
        let host = site(&format!(
            "resources:\n  line:\n  - {{name: o, line: plain, {ordinary}}}\n  \
             - {{name: s, path: ./d/a, sensitive: true, {secret}}}\n  - {{name: b, path: ./b, line: shown}}"
        ));
        host.shell("mkdir d; ln -s d link; echo hunter2 >d/a; echo old >b; chmod 644 d/a b");
        assert_has(&host.ends(0, "plan graph.yaml").out, &["+shown"]);
        for (command, code) in [("plan graph.yaml", 0), ("apply graph.yaml -v", apply_code), ("events --since 1h", 0)] {
            let output = host.ends(code, command).expect_text("line[o]");
            assert!(!(output.out + &output.err).contains("hunter2"), "{command}: {secret}, {ordinary}");
        }
        assert_eq!(host.read("d/a").contains("plain"), !ordinary.contains("check"));
        assert_has(&host.ends(1, "undo d/a").err, &["no saved version"]);
        host.ok("undo b");
    }
}

#[test]
fn a_sensitive_part_that_has_left_the_graph_still_hides_its_file() {
    for secret in [
        "line: [{name: s, path: ./a, line: p=hunter2, sensitive: true}]",
        "line: [{name: s, path: ./a, line: p=hunter2, starts: p=, sensitive: true}]",
        "ini: [{name: s, path: ./a, key: p, value: hunter2, sensitive: true}]",
        "file: [{path: ./a, content: \"p=hunter2\\nb=0\\n\", sensitive: true}]",
    ] {
        let graph = |resources: &str| format!("prune: own-1234\nresources: {{{resources}}}\n");
        let host = site(&graph(secret));
        host.write("a", "");
        host.ok("apply graph.yaml");
        for value in 1..4 {
            host.write("graph.yaml", graph(&format!("line: [{{name: b{value}, path: ./a, line: b={value}}}]")));
            let output = host.ok("plan graph.yaml") + &host.ok("apply graph.yaml -v");
            assert!(!output.contains("hunter2"), "{secret}: {output}");
        }
        assert_has(&host.read("a"), &["hunter2", "b=3"]);
        let removal = "line: [{name: s, path: ./a, starts: p, state: absent}]";
        host.write("graph.yaml", graph(removal));
        host.write("other.yaml", format!("resources: {{{removal}}}"));
        for command in ["plan graph.yaml", "plan graph.yaml --only line[s]", "plan other.yaml", "apply graph.yaml"] {
            assert!(!host.ok(command).contains("hunter2"), "{secret}: {command}");
        }
        assert!(!host.read("a").contains("hunter2"));
        assert_has(&host.ends(1, "undo a").err, &["no saved version"]);
    }
}

#[test]
fn versions_are_listed_chosen_and_forgotten() {
    let host = site(NOTIFYING);
    for text in ["one", "two"] {
        host.write("a", text);
        host.ok("apply graph.yaml");
    }
    let oldest = host.json("undo a --list")["versions"][1]["replaced"].as_str().unwrap().to_owned();
    assert_has(&host.ok(&format!("undo a --to {oldest}")), &["+one", "not refreshed", "exec[count]"]);
    assert_has(&host.ok("undo a"), &["-one", "+right"]);
    assert_has(&host.ok("undo a --forget"), &["4 versions"]);
    assert_has(&host.ends(1, "undo a").err, &["no saved version"]);
    host.write("a", vec![b'x'; (1 << 20) + 1]);
    assert!(!host.ok("plan graph.yaml").contains("cannot be undone"));
}

#[test]
fn a_plan_says_that_a_sensitive_file_is_not_kept() {
    for resource in ["file: [{content: hunter2", "line: [{name: l, line: hunter2"] {
        let host = site(&format!("resources:\n  {resource}, path: ./a, sensitive: true}}]"));
        assert!(!host.ok("plan graph.yaml").contains("cannot be undone"), "a new file replaces nothing");
        host.write("a", "hunter1\n");
        let plan = host.ok("plan graph.yaml");
        assert_has(&plan, &["differs (sensitive); cannot be undone: sensitive contents are never kept"]);
        assert!(!plan.contains("hunter"), "{plan}");
    }
}

#[test]
fn undo_to_a_time_passes_over_later_edits_and_a_kept_version_is_a_file_of_its_own() {
    let host = site("resources: {file: [{path: a, content: good}]}");
    let _agent = host.service();
    let time = host.shell("sleep 0.05; date -u +%FT%T.%3NZ; sleep 0.05");
    host.write("a", "junk");
    host.wait_for_file("a", "good");
    let old = std::fs::File::open(host.path("a")).unwrap();
    host.edit("graph.yaml", "good", "bad");
    host.wait_for_file("a", "bad");
    mgmt_testkit::wait::wait_until("no link hides the replacement", || old.metadata().unwrap().nlink() == 0);
    host.ok(&format!("undo a --to {time}"));
    assert_eq!(host.read("a"), "good");
}

#[test]
fn undo_restores_the_whole_edit_that_two_lines_have_reverted() {
    let line = |name| format!("{{name: {name}, path: a, starts: {name}=, line: {name}=1}}");
    let host = site(&format!("resources: {{line: [{}, {}]}}\n== a\nx=1\ny=1\n", line("x"), line("y")));
    let _agent = host.service();
    host.replace("a", "x=2\ny=2\n");
    host.wait_for_file("a", "x=1\ny=1\n");
    host.wait_until_idle();
    host.ok("undo a");
    assert_eq!(host.read("a"), "x=2\ny=2\n");
}

#[test]
fn repaired_edits_do_not_push_the_original_out() {
    let host =
        site("resources: {file: [{path: a, content: right}]}\n== agent.yaml\nundo: {versions: 4}\n== a\noriginal");
    let agent = host.service();
    for number in 0..6 {
        host.replace("a", format!("edit {number}"));
        host.wait_for_file("a", "right");
    }
    host.wait_until_idle();
    assert_eq!(agent.stop(), 0);
    mgmt_testkit::wait::wait_until("the surplus is gone", || {
        host.write("other", "x");
        host.write("other.yaml", "resources: {file: [{path: other, content: y}]}");
        host.ok("apply other.yaml --hostname h");
        host.json("undo a --list --hostname h")["versions"].as_array().unwrap().len() == 4
    });
    host.ok("undo a --to 1h --hostname h");
    assert_eq!(host.read("a"), "original\n");
}

#[test]
fn a_directory_comes_back_after_a_file_has_replaced_it() {
    let host = site("resources: {file: [{path: d, content: x, force: true}]}\n== d/member\nkept");
    host.ok("apply graph.yaml");
    host.ok("undo d --yes");
    assert_eq!(host.read("d/member"), "kept\n");
}

#[test]
fn the_history_answers_without_an_agent_and_shows_tampering() {
    let host = site(NOTIFYING);
    let mut agent = host.service();
    host.replace("a", "wrong");
    host.wait_for_file("runs", "xx");
    agent.signal(rustix::process::Signal::TERM);
    agent.wait_for_exit();
    agent.wait_for_log("history head", 1);
    let head = agent.log().rsplit_once("history head ").unwrap().1.lines().next().unwrap().to_owned();
    assert_eq!(host.ok("events --since 7d --resource a").lines().count(), 2);
    assert_eq!(host.ok("events --since 2999-01-01"), "");
    assert_eq!(host.json("events --resource file[a] --last 1")["cause"], "drift");
    assert_has(&host.ok("who a"), &["file[a], declared at", "graph.yaml:3", "content differs"]);
    assert_has(&host.ok(&format!("audit verify --head {head}")), &["intact, and matches"]);
    let file = "state/h/history/current.jsonl";
    host.shell(&format!("sed -i '4,$d' {file}"));
    assert_has(&host.ok("audit verify"), &["intact; use --head to also compare it"]);
    assert_has(&host.ends(1, &format!("audit verify --head {head}")).err, &["the history was truncated"]);
    host.edit(file, "missing", "present");
    assert_has(&host.ends(1, "audit verify").err, &["current.jsonl:3"]);
    host.edit(file, "\"format_version\":1", "\"format_version\":2");
    let too_new = host.read(file);
    host.ends(76, "apply graph.yaml --hostname h");
    assert_eq!(host.read(file), too_new);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_thousand_secrets_appear_nowhere() {
    let host = site("
resources:
  file:
  - {for: n in range(900), path: 'd/{{ n }}', content: 'MARKED{{ n }}', sensitive: true}
  line:
  - {for: n in range(50), name: 'l{{ n }}', path: conf, line: 'MARKED{{ n }}', sensitive: true}
  exec:
  - {for: n in range(50), name: 'e{{ n }}', cmd: 'echo MARKED{{ n }}; exit {{ n % 2 }}', shell: /bin/sh, sensitive: true}
== conf
== agent.yaml
on_failure: {command: [/bin/sh, -c, 'cat >$0/told; echo MARKED >&2; exit 1', HERE]}");
    host.edit("agent.yaml", "HERE", host.root.to_str().unwrap());
    (0..900).for_each(|number| host.write(&format!("d/{number}"), format!("MARKED old {number}")));
    let mut seen = host.ok("plan graph.yaml") + &host.ok("plan graph.yaml --json");
    let agent = host.service();
    seen += &host.with_editor("echo MARKED >", "edit d/1").out;
    for line in [
        "status --all --json",
        "events",
        "events --since 1h",
        "metrics",
        "who d/1",
        "resume",
        "agent --config . --print-config",
    ] {
        seen += &host.ok(line);
    }
    let (_page, address, path) = host.page();
    let status: mgmt_base::control::status::AgentStatus = serde_json::from_str(&host.ok("status --json")).unwrap();
    for name in ["state".to_owned(), format!("hosts/{}", status.hostname)] {
        seen += &http(&address, &format!("GET {path}{name}"), &address);
    }
    agent.wait_for_log("the hook on_failure failed", 1);
    let report: serde_json::Value = serde_json::from_str(&host.read("told")).unwrap();
    assert_eq!(report["events"][0]["event"], "failed");
    seen += &format!("{report}{}{}", agent.log(), host.shell("find state -type f -exec cat {} +"));
    assert_has(&seen, &["\"edges\":[", "contents hidden", "\"seq\":900"]);
    assert_eq!(host.read("d/899"), "MARKED899");
    assert_eq!(seen.lines().find(|line| line.contains("MARKED")), None);
}
