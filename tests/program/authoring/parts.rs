//! `--only` and `--except`.

use serde_json::{Value, json};

use crate::site::{SiteDirectory, assert_has, site};

const SITE: &str = r#"
use:
- {module: app, name: "{{ item }}", for: "item in ['shop', 'blog']", with: {name: "{{ item }}"}}
- {module: users.yaml}
- {module: app, name: db, hosts: [elsewhere]}
resources:
  file:
  - {name: tool, path: tool, content: tool}
  - {name: remote, path: remote, content: remote, hosts: [elsewhere]}
  exec:
  - {name: reload, cmd: 'echo reload >>log', shell: /bin/sh, refreshonly: true, after: ['file[tool]']}
== modules/app/graph.yaml
values: {name: }
resources:
  file:
  - {name: out, path: ../../out/, state: exists, recurse: true, purge: true}
  - {name: conf, path: "../../out/{{ name }}", content: "{{ name }}", notify: ['exec[reload]']}
== users.yaml
resources:
  file: [{name: list, path: people, content: anna}]"#;

fn planned(site: &SiteDirectory, arguments: &str) -> String {
    let plan: Value = serde_json::from_str(&site.ok(&format!("plan --json {arguments}"))).unwrap();
    let ids = plan["resources"].as_array().unwrap().iter().map(|it| it["resource"].as_str().unwrap());
    let mut names: Vec<_> = ids.map(|id| id.split(['[', ']']).nth(1).unwrap()).collect();
    names.sort_unstable();
    names.join(" ")
}

#[test]
fn words_choose_with_what_is_needed_and_notified() {
    let site = site(SITE);
    let (blog, both) = ("blog/conf reload shop/out tool", "blog/conf reload shop/conf shop/out tool");
    for (arguments, expected) in [
        ("--only blog", blog),
        ("--only module[blog]", blog),
        ("--only file[blog/conf]", blog),
        (&format!("--only {}", site.path("out/blog").display()), blog),
        ("--except shop,users", blog),
        ("--only modules/app", both),
        ("--only file[*/conf]", both),
        ("--only exec[reload]", both),
        ("--only users.yaml", "users/list"),
        ("--only blog --except file[blog/out] --except file[tool]", "blog/conf reload"),
        ("--only db,file[remote]", ""),
    ] {
        assert_eq!(planned(&site, &format!(". {arguments}")), expected, "{arguments}");
    }
}

#[test]
fn files_of_a_directory_are_chosen_in_both_formats() {
    let site = site(
        "#\n== g.d/a.yaml\ngraph: a\nresources: {noop: [{name: a}]}\n== g.d/b.yaml\nresources: {noop: [{name: b}]}",
    );
    assert_eq!(planned(&site, "g.d --only a.yaml"), "a");
    assert_eq!(planned(&site, "g.d --except g.d/a.yaml"), "b");
    site.shell("mv g.d checkout");
    assert_has(&site.ends(65, "plan checkout").err, &["no such file", "end in .d"]);
}

#[test]
fn a_word_without_a_match_changes_nothing() {
    let site = site(SITE);
    for (arguments, hint) in [
        ("--only users,shpo", "did you mean 'shop'?"),
        ("--except reload", "did you mean 'exec[reload]'?"),
        ("--except file[Tool]", "did you mean 'file[tool]'?"),
        ("--only=", "one of: blog, db, shop, users, graph.yaml"),
        ("--only ..", "one of: "),
    ] {
        assert_has(&site.ends(65, &format!("apply . {arguments}")).err, &[hint]);
    }
    assert_has(&site.ends(65, "run . --only users").err, &["only with `plan` and `apply`"]);
    assert!(!site.path("people").exists());
}

#[test]
fn a_partial_run_says_so_and_its_purge_spares_the_rest() {
    let site = site(SITE);
    assert!(!site.ok("apply . --json").contains("partial"));
    site.shell("printf edited >out/shop; touch out/stray");
    for verb in ["plan", "apply"] {
        let line = "partial: 4 of 6 resources; needed or notified: file[tool], exec[reload]";
        assert_has(&site.ok(&format!("{verb} . --only blog")), &[line]);
        let record: Value = serde_json::from_str(&site.ok(&format!("{verb} . --only users --json"))).unwrap();
        assert_eq!(record["partial"], json!({"taken": 1, "left_out": 5, "added": []}));
    }
    assert_eq!(site.shell("grep -r '' out | sort; ls out | wc -l"), "out/blog:blog\nout/shop:edited\n2\n");
    assert_has(&site.ok("who out/shop"), &["file[shop/conf]"]);
}

#[test]
fn the_refresh_of_an_excepted_resource_outlasts_partial_runs() {
    let site = site(SITE);
    for verb in ["plan", "apply", "apply"] {
        assert_has(&site.ok(&format!("{verb} . --except exec[reload]")), &["its refresh waits for a later run"]);
    }
    site.ok("apply . --only users");
    assert!(!site.path("log").exists());
    site.ok("apply .");
    site.ok("plan . --except exec[reload] --detailed-exitcode");
    site.ok("apply . --except exec[reload] --detailed-exitcode");
    site.ok("apply .");
    assert_eq!(site.read("log"), "reload\n");
}

#[test]
fn an_excepted_resource_still_owes_the_refresh_of_its_failed_repair() {
    let site = site(
        "resources:
  exec:
  - {name: never, cmd: 'true', refreshonly: true, notify: ['exec[build]']}
  - {name: build, cmd: 'false', creates: built, notify: ['exec[tell]']}
  - {name: tell, cmd: touch told, refreshonly: true}",
    );
    site.ends(1, "apply .");
    site.ok("apply . --only exec[never] --except exec[build]");
    site.write("built", "");
    site.ok("apply .");
    assert!(site.path("told").exists());
}

#[test]
fn a_dependency_through_an_excepted_resource_stays() {
    let site = site(
        "resources:
  exec: [{name: first, cmd: 'false'}]
  noop: [{name: between, after: ['exec[first]']}]
  file: [{path: last, content: last, after: ['noop[between]']}]",
    );
    assert_has(&site.ends(1, "apply . --except noop[between]").out, &["1 failed, 1 blocked"]);
}
