//! Deploys from git checkouts that lack the commit which the hosts run.

use mgmt_testkit::process::{ProgramOutput, clean_command};
use serde_json::json;

use super::local_fleet::LocalFleet;

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn an_outdated_checkout_is_a_warning_or_on_request_an_error() {
    let fleet = LocalFleet::start(&[]);
    let anna = &fleet.anna;
    let shell = |script: &str| {
        let mut shell = clean_command(["sh", "-ec", script]);
        ProgramOutput::run(shell.env("HOME", &anna.home).current_dir(&anna.home)).shows(0, &[]).out
    };
    anna.write(".gitconfig", "[user]\nname = a\nemail = a@example.org\n");
    fleet.write_motd(anna, "one");
    anna.run("deploy site --require-up-to-date").shows(65, &["needs a site that is committed to git"]);
    let commit = shell(
        "cd site; git init -q; git add .; git commit -qm one; git clone -q . ../stale
        printf two >files/motd; git commit -qam two; git rev-parse --short=12 HEAD",
    );
    anna.run("deploy site --require-up-to-date").shows(0, &["Deploy complete"]);

    let deployed = format!("commit {}, which anna deployed as version 1", commit.trim());
    let lacks = format!("your checkout lacks {deployed}");
    anna.run("deploy stale --plan").shows(0, &[&format!("warning: {lacks}"), "git pull"]);
    let gap = json!({"version": 1, "commit": commit.trim(), "by": "anna", "reason": "outdated"});
    assert_eq!(anna.json("deploy stale --plan")["checkout"], gap);
    for options in ["stale --plan", "stale --yes", "stale/graph.yaml"] {
        anna.run(&format!("deploy {options} --require-up-to-date")).shows(65, &["nothing was deployed", &lacks]);
    }
    assert_eq!(fleet.read("lb1", "motd").unwrap(), "two");

    shell(
        "git -C site commit -qm three --allow-empty; git clone -q --depth 1 file://$PWD/site shallow
        mkdir plain; cp -r site/* plain",
    );
    assert_eq!(anna.json("deploy site --plan --require-up-to-date")["checkout"], json!(null));
    anna.run("deploy shallow --plan").shows(0, &["shallow clone", &deployed]);
    anna.run("deploy shallow --require-up-to-date").shows(65, &["git fetch --unshallow"]);
    anna.run("deploy plain --plan").shows(0, &["not committed to git", &deployed]);

    anna.run("deploy stale --yes --json").shows(0, &[&lacks]);
    assert_eq!(fleet.read("lb1", "motd").unwrap(), "one");
    let rollback = anna.run("deploy rollback 1").shows(0, &["Deploy complete"]);
    assert!(!rollback.out.contains("commit"), "{rollback:?}");
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_rollback_stops_unattended_deploys_and_uncommitted_edits_only_warn() {
    let fleet = LocalFleet::start(&[]);
    let anna = &fleet.anna;
    let commit = |text: &str| {
        fleet.write_motd(anna, text);
        let mut shell = clean_command(["sh", "-ec", "cd site; git init -q; git add .; git commit -qm edit"]);
        ProgramOutput::run(shell.env("HOME", &anna.home).current_dir(&anna.home)).shows(0, &[]);
    };
    let job = || anna.run("deploy site --require-up-to-date");
    anna.write(".gitconfig", "[user]\nname = a\nemail = a@example.org\n");
    for text in ["good", "bad"] {
        commit(text);
        job().shows(0, &["Deploy complete"]);
    }
    anna.run("deploy rollback 1 -m outage").shows(0, &["All hosts run version 3"]);
    commit("bad, and more");
    job().shows(65, &["version 3 is a rollback by anna", "deploy once without --require-up-to-date"]);
    assert_eq!(fleet.read("lb1", "motd").unwrap(), "good");
    assert_eq!(anna.json("deploy site --plan")["checkout"]["reason"], "rollback");
    anna.run("deploy site").shows(0, &["warning: version 3 is a rollback", "All hosts run version 4"]);
    assert_eq!(anna.json("deploy site --plan --require-up-to-date")["checkout"], json!(null));

    for text in ["draft", "hotfix"] {
        fleet.write_motd(anna, text);
        let own_edit = anna.run("deploy site").shows(0, &["Deploy complete"]);
        assert!(!own_edit.out.contains("uncommitted edits"), "{own_edit:?}");
    }
    fleet.write_motd(anna, "bad, and more");
    job().shows(0, &["warning: anna deployed version 6 with uncommitted edits", "Deploy complete"]);
}
