//! An upgrade alone changes no host.

use crate::site::{SiteDirectory, assert_has, site};

const GRAPH: &str = r#"
values: {ssl: off}
resources:
  file:
  - {path: out/, state: exists, recurse: true, purge: true}
  - {path: out/ssl, content: "{{ 'on' if ssl else 'off' }}"}
  - {path: out/everywhere, content: data, hosts: []}
  - {path: out/new, content: new, when: not ssl}
  - {path: plain, content: "{{ ssl }}"}"#;

/// The files and the state that an earlier release leaves. Its list of resources names no rules.
fn left_by_earlier_release(command: &str, list: &str) -> SiteDirectory {
    let site = site(GRAPH);
    site.ok(command);
    site.shell(&format!(
        r#"rm out/new; printf on > out/ssl; printf data > out/everywhere; rm plain
        list=$(find . -path '{list}'); grep -q '"rules":"current",' "$list"; sed -i 's/"rules":"current",//' "$list""#
    ));
    site
}

fn files(site: &SiteDirectory) -> String {
    site.shell("grep -r '' out plain | sort | xargs")
}

const HELD: &str = "out/everywhere:data out/ssl:on plain:off\n";
const ACCEPTED: &str = "out/new:new out/ssl:off plain:off\n";

#[test]
fn an_agent_holds_what_the_rules_change_until_it_is_accepted() {
    let site = left_by_earlier_release("run . --hostname web1 --no-network --converged-timeout 0", "*/web1/resources");
    assert_has(
        &site.ok("validate ."),
        &["file[out/ssl] at ./graph.yaml:5: another content", "no longer made", "is new"],
    );
    site.start(". --hostname web1 --no-network").stop();
    let agent = site.start(". --hostname web1 --no-network");
    assert_eq!(files(&site), HELD);
    assert_has(&site.mgmt(["status"]).out, &["file[out/ssl]", "file[out/everywhere]", "file[out/new]", "mgmt confirm"]);
    assert_has(&site.ok("resume --accept"), &["another content", "accepted"]);
    mgmt_testkit::wait::wait_until("the changes are made", || files(&site) == ACCEPTED);
    agent.stop();
    site.ok("run . --hostname web1 --no-network --converged-timeout 0");
}

#[test]
fn a_run_from_cron_holds_until_the_graph_is_edited_or_accepted() {
    for is_edited in [true, false] {
        let site = left_by_earlier_release("apply . --hostname web1", "*/apply/resources");
        for _ in 0..2 {
            site.ok("apply . --hostname web1 --only file[plain]");
            site.ends(1, "apply . --hostname web1");
            assert_eq!(files(&site), HELD);
        }
        match is_edited {
            true => site.edit("graph.yaml", "{ssl: off}", "{ssl: off} # read"),
            false => drop(site.ok("resume out/ssl --accept")),
        }
        site.ok("apply . --hostname web1");
        assert_eq!(files(&site), ACCEPTED);
    }
}

#[test]
fn a_record_that_is_too_new_or_damaged_ends_no_hold() {
    let site = left_by_earlier_release("apply . --hostname web1", "*/apply/resources");
    site.ends(1, "apply . --hostname web1");
    for (record, exit) in [(r#"{"format_version":2}"#, 76), ("{", 1), ("", 1)] {
        site.shell(&format!(r#"printf '{record}' > "$(find . -path '*/web1/upgrade')""#));
        site.ends(exit, "apply . --hostname web1");
        assert_eq!(files(&site), HELD);
    }
    site.ok("resume out/ssl --accept");
    site.ok("apply . --hostname web1");
    assert_eq!(files(&site), ACCEPTED);
}

#[test]
fn a_graph_that_the_earlier_release_has_not_run_is_not_held() {
    let site = left_by_earlier_release("apply . --hostname web1", "*/apply/resources");
    // Within one tick of the file system's clock, the graph would not be newer than the list.
    site.shell(r#"until touch other.yaml; [ -n "$(find other.yaml -newer "$(find . -path '*/apply/resources')")" ]; do :; done"#);
    site.write("other.yaml", GRAPH.replace("out/", "second/").replace("plain", "third"));
    site.ok("apply other.yaml --hostname web1");
    assert_eq!(site.read("second/ssl"), "off");
}

#[test]
fn the_hold_is_shared_by_apply_and_run_and_outlasts_other_graphs() {
    let site = left_by_earlier_release("apply . --hostname web1", "*/apply/resources");
    site.write("other.yaml", "resources: {noop: [{name: other}]}");
    site.ok("apply other.yaml --hostname web1");
    site.ends(1, "run . --hostname web1 --no-network --converged-timeout 0");
    site.ends(1, "apply . --hostname web1");
    assert_eq!(files(&site), HELD);
}

#[test]
fn a_graph_that_the_earlier_release_ran_before_another_one_is_held() {
    let site = left_by_earlier_release("apply . --hostname web1", "*/apply/resources");
    site.shell(r#"echo '{"resources":[],"exports":[]}' > "$(find . -path '*/apply/resources')""#);
    site.ends(1, "apply . --hostname web1");
    assert_eq!(files(&site), HELD);
}

#[test]
fn a_graph_with_a_new_error_cannot_be_accepted() {
    let site = left_by_earlier_release("apply . --hostname web1", "*/apply/resources");
    site.edit("graph.yaml", "{ssl: off}", "{ssl: off, map: {key: }}");
    site.edit("graph.yaml", "{{ ssl }}", "{{ 'a' ~ map.key }}");
    site.ends(1, "apply . --hostname web1");
    assert_has(&site.ends(65, "resume --accept").err, &["needs an edit of the graph", "graph.yaml:"]);
    site.ends(1, "apply . --hostname web1");
}

#[test]
fn after_the_third_release_only_the_newline_of_a_raw_block_is_held() {
    let site = site(&format!("{GRAPH}\n  - {{path: raw, template: t}}"));
    site.write("t", "{% raw %}\na{% endraw %}");
    site.ok("apply . --hostname web1");
    site.shell(r#"printf a >raw; rm out/ssl; find . -name resources -exec sed -i 's/,"kind_rules":[0-9]*//' {} +"#);
    for _ in 0..2 {
        site.ends(1, "apply . --hostname web1");
        assert_eq!([site.read("raw"), files(&site)], ["a", ACCEPTED]);
    }
    site.ok("resume --accept");
    site.ok("apply . --hostname web1");
    assert_eq!(site.read("raw"), "\na");
}

/// A kind that keeps the word `right` in a file. Its earlier release also accepted `lax`.
const MENDED_KIND: &str = r#"#!/bin/sh
[ "$1" = get ] || { printf right >"$p_path"; exit; }
echo "word=$(cat "$p_path")"
[ "$(cat "$p_path")" != lax ] || echo '!mended_rule=lax is wrong'
"#;

fn left_with_a_lax_word(command: &str) -> SiteDirectory {
    let site = site("resources: {word: [{name: a, path: a, word: right}]}");
    site.shell("mkdir -p kinds/word");
    site.write(
        "kinds/word/kind.yaml",
        "{protocol: 1, summary: keeps a word, parameters: {path: {key: true, type: path}, word: {type: text}}}",
    );
    site.write("kinds/word/run", MENDED_KIND);
    site.shell("chmod +x kinds/word/run");
    for _ in 0..2 {
        site.write("a", "lax");
        site.ok(command);
        assert_eq!(site.read("a"), "right", "a fresh host holds nothing");
    }
    site.shell(r#"printf lax >a; find . -name resources -exec sed -i 's/,"kind_rules":[0-9]*//' {} +"#);
    site
}

fn end_hold(site: &SiteDirectory, is_edited: bool) {
    match is_edited {
        true => site.edit("graph.yaml", "]}", "]} # read"),
        false => assert_has(&site.ok("resume word[a] --accept"), &["lax", "accepted"]),
    }
}

#[test]
fn a_run_from_cron_holds_only_what_a_mended_rule_finds() {
    let apply = "apply . --hostname web1";
    for is_edited in [true, false] {
        let site = left_with_a_lax_word(apply);
        assert_has(&site.ok("plan . --hostname web1"), &["lax", "held since the upgrade"]);
        for (before, exit, after) in [("lax", 1, "lax"), ("wrong", 0, "right"), ("lax", 1, "lax")] {
            site.write("a", before);
            site.ends(exit, apply);
            assert_eq!(site.read("a"), after);
        }
        end_hold(&site, is_edited);
        site.ok(apply);
        assert_eq!(site.read("a"), "right");
        site.ends(1, "resume --accept");
    }
}

#[test]
fn a_rule_that_the_earlier_release_already_had_is_not_held() {
    let apply = "apply . --hostname web1";
    let as_0_2 = r#"find . -name resources -exec sed -i 's/"kind_rules":[0-9]*/"kind_rules":1/' {} +"#;
    for (was_edited, exit, after) in [(true, 0, "right"), (false, 1, "lax")] {
        let site = left_with_a_lax_word(apply);
        site.ends(1, apply);
        if was_edited {
            end_hold(&site, true);
            site.ok(apply);
        }
        site.shell(&format!("printf lax >a; {as_0_2}"));
        site.ends(exit, apply);
        assert_eq!(site.read("a"), after, "only a hold that the earlier release has kept goes on");
    }
}

#[test]
fn an_agent_holds_what_a_mended_rule_finds() {
    for is_edited in [true, false] {
        let site = left_with_a_lax_word("run . --hostname web1 --no-network --converged-timeout 0");
        let agent = site.start(". --hostname web1 --no-network");
        assert_has(&site.mgmt(["status"]).out, &["word[a]", "mgmt confirm"]);
        assert_eq!(site.read("a"), "lax");
        end_hold(&site, is_edited);
        site.wait_for_file("a", "right");
        agent.stop();
    }
}
