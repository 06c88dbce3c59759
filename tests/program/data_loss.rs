//! An object of a kind with `holds_data` that existed and is gone is recreated, and warns until an operator confirms.

use mgmt_testkit::wait::wait_until;

use crate::script_kinds::site_with_flags;
use crate::site::{SiteDirectory, assert_has};

const WARNING: [&str; 3] = ["was found missing at 20", "mgmt pause 'flag[db]'", "mgmt confirm 'flag[db]'"];

/// The object is the file `db`. The files `down` and `broken` make `get` and `set` fail.
fn site_with_data() -> SiteDirectory {
    site_with_flags(
        "resources:\n  noop: [{name: other}]\n  flag: [{name: db}]",
        "holds_data: true\nwrites: []\nwatch: {paths: [HERE/$p_name]}",
        r#"case $1 in
        get) [ ! -e down ] || fail 'the server is down'; report ;;
        set) [ ! -e broken ] || fail 'the disk is full'; change ;;
        esac"#,
    )
}

#[track_caller]
fn assert_quiet(site: &SiteDirectory) {
    for line in ["plan .", "apply ."] {
        let out = site.mgmt(line.split(' ')).out;
        assert!(out.contains(" ok") && !out.contains("recreated"), "{line}: {out}");
    }
}

#[test]
fn apply_warns_about_a_recreated_object_until_that_is_confirmed() {
    for is_preexisting in [false, true] {
        let site = site_with_data();
        if is_preexisting {
            site.write("db", "rows");
        }
        assert_quiet(&site);
        site.shell("rm db");
        assert_has(&site.mgmt(["plan", "."]).out, &["it existed before, and would be recreated empty"]);
        assert_has(&site.ok("apply ."), &WARNING);
        assert!(site.path("db").exists());
        assert_has(&site.ok("apply ."), &WARNING);

        assert_has(&site.ends(1, "resume --accept --yes").err, &["nothing to confirm"]);
        assert_has(&site.ok("resume flag[db] --accept --yes"), &["recreated empty", "accepted: flag[db]"]);
        assert_quiet(&site);
        site.shell("rm db");
        assert_has(&site.ok("apply ."), &WARNING);
    }
}

#[test]
fn a_failed_repair_and_an_outage_keep_the_warning_and_an_outage_causes_none() {
    let site = site_with_data();
    site.ok("apply .");
    site.shell("touch down");
    site.ends(1, "apply .");
    site.shell("rm down");
    assert_quiet(&site);

    site.shell("rm db; touch broken");
    site.ends(1, "apply .");
    site.shell("rm broken");
    assert_has(&site.ok("apply ."), &WARNING);
    site.shell("touch down");
    site.ends(1, "apply .");
    site.shell("rm down");
    assert_has(&site.ok("apply ."), &WARNING);
}

#[test]
fn declaring_it_absent_or_removing_it_ends_the_warning_and_the_next_creation_is_the_first() {
    for (switch, farewell) in [("", "[{name: db, state: absent}]"), ("", "[]"), ("prune: site\n", "[]")] {
        let site = site_with_data();
        site.edit("graph.yaml", "resources:", &format!("{switch}resources:"));
        site.ok("apply .");
        site.shell("rm db");
        assert_has(&site.ok("apply ."), &WARNING);
        site.edit("graph.yaml", "[{name: db}]", farewell);
        assert!(!site.ok("apply .").contains("recreated"));
        site.shell("rm -f db");
        site.edit("graph.yaml", farewell, "[{name: db}]");
        assert_quiet(&site);
    }
}

#[test]
fn partial_runs_and_dry_runs_change_no_record() {
    let site = site_with_data();
    site.ok("apply .");
    site.shell("mv db away");
    assert_has(&site.mgmt(["apply", ".", "--noop"]).out, &["it existed before"]);
    site.shell("mv away db");
    assert_quiet(&site);
    site.shell("rm db");
    site.ok("apply . --only noop[other]");
    assert_has(&site.ok("apply ."), &WARNING);
}

#[test]
fn the_agent_warns_across_reloads_and_restarts_but_not_about_a_restore_during_a_pause() {
    let site = site_with_data();
    let wait_for_health = |code| wait_until("the health changes", || site.mgmt(["status", "--check"]).code == code);
    let agent = site.start(".");
    site.ok("pause flag[db]");
    site.shell("rm db");
    site.wait_for_output("status", "it existed before");
    site.write("db", "restored");
    site.ok("resume flag[db]");
    wait_for_health(0);

    site.shell("rm db");
    site.wait_for_output("status", WARNING[2]);
    site.edit("graph.yaml", "name: other", "name: renamed");
    agent.wait_for_log("converged after", 2);
    assert_has(&site.ends(1, "status --check").out, &["WARNING", "flag[db]"]);
    agent.stop();
    let _agent = site.start(".");
    assert_has(&site.mgmt(["status"]).out, &WARNING);
    site.ok("resume flag[db] --accept --yes");
    wait_for_health(0);

    // The steps that the warning advises.
    site.shell("rm db");
    site.wait_for_output("status", WARNING[2]);
    site.ok("pause flag[db]");
    site.write("db", "restored");
    site.ok("resume flag[db] --accept --yes");
    wait_until("the warning ends during the pause", || !site.mgmt(["status"]).out.contains("recreated"));
    site.ok("resume flag[db]");
    wait_for_health(0);
}

#[test]
fn the_key_needs_a_parameter_that_can_be_absent() {
    let site = site_with_data();
    site.edit("kinds/flag/kind.yaml", "[exists, absent]", "[exists, gone]");
    assert_has(&site.ends(65, "validate .").err, &["kind.yaml:4", "holds_data needs a parameter"]);
}
