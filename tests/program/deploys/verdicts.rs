//! What a deploy and the check say about resources that are not repaired, and about hosts that lack a version.

use std::fs;

use mgmt_base::verdict::{Consumer, Grade, HealthFacts, verdict};
use mgmt_testkit::process::ProgramOutput;
use serde_json::json;

use super::local_fleet::LocalFleet;

const READER: &str = "  file: [{name: reader, path: 'HERE/copy', content: \"{{ file('MADE') }}\"}]\n";
const ON_VOLUME: &str = "  file: [{name: conf, path: 'HERE/volume/conf', content: x}]\n";

/// `CLOSED` is a window five hours from now, and `MADE` a path.
fn deploy(fleet: &LocalFleet, resources: &str, options: &str) -> ProgramOutput {
    let hour = (mgmt_base::time::local_second_of_week() / 3600 + 5) % 24;
    let resources = resources.replace("CLOSED", &format!("meta: {{window: '{hour:02}:00-{hour:02}:30'}}"));
    fleet.write_site(&resources.replace("MADE", &fleet.path("lb1", "made").to_string_lossy()));
    fleet.anna.run(format!("deploy site {options}").trim_end())
}

/// Both the plan and the line above the totals list exactly these.
#[track_caller]
fn assert_unverified(fleet: &LocalFleet, resources: &str, names: &[&str]) -> String {
    let out = deploy(fleet, resources, "--require-all").shows(0, &["Deploy complete"]).out;
    let named: Vec<_> =
        out.lines().filter_map(|line| Some(line.split_once("without automatic rollback): ")?.1)).collect();
    assert_eq!(named, vec![names.join(", "); if names.is_empty() { 0 } else { 2 }], "{out}");
    let (before_totals, _) = out.split_once("\nDeploy complete").unwrap();
    assert!(before_totals.ends_with(&names.join(", ")) && !out.contains("would wait"), "{out}");
    assert_eq!(fleet.anna.json("deploy status")["untried"], json!(names));
    out
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn only_what_a_version_brings_to_a_closed_window_is_untried() {
    let fleet = LocalFleet::start(&[]);
    let graph =
        "  exec: [{name: job, cmd: 'false', CLOSED}]\n  file:\n  - {name: f, path: 'HERE/f', source: f, CLOSED}\n";
    fleet.anna.write("site/f", "one");
    assert_unverified(&fleet, graph, &["exec[job]", "file[f]"]);
    fleet.anna.run("status --check").shows(0, &["note: exec[job], file[f]: waits for its window"]);
    fleet.anna.run("status").shows(0, &["exec[job], waits for its window"]);
    assert_eq!(fleet.anna.json("status")["postponed"][0]["reason"], "window");
    assert_unverified(&fleet, graph, &[]);
    fleet.anna.write("site/f", "two");
    assert_unverified(&fleet, graph, &["file[f]"]);
    assert_unverified(
        &fleet,
        &format!("{graph}  - {{path: 'HERE/g', content: x, notify: ['exec[job]']}}\n"),
        &["exec[job]"],
    );
    assert_eq!(fleet.read("lb1", "f"), None);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn a_host_that_tries_everything_goes_first() {
    let fleet = LocalFleet::start(&[("web1", "--label role=web")]);
    let graph = "  exec: [{name: all, cmd: 'true'}, {name: job, cmd: 'true', hosts: web1, CLOSED}]\n";
    assert!(assert_unverified(&fleet, graph, &["exec[job]"]).contains("(canary: lb1)"));
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn a_missing_file_keeps_a_host_from_being_good_unless_its_maker_is_untried() {
    let fleet = LocalFleet::start(&[]);
    for _ in 0..2 {
        deploy(&fleet, READER, "")
            .shows(5, &["would wait", "applied the version, but is waiting: file[reader] needs the file"]);
    }
    assert_unverified(&fleet, "  exec: [{name: other, cmd: 'true'}]\n", &[]);
    let with_maker =
        |more: &str| format!("{READER}  exec:\n  - {{name: maker, cmd: touch MADE, creates: MADE, {more}}}\n");
    assert_unverified(&fleet, &with_maker("CLOSED"), &["exec[maker]", "file[reader]"]);
    assert_unverified(&fleet, &with_maker("CLOSED"), &[]);
    // Without a soak too, the trial lasts until the reader has run.
    let broken = with_maker("").replace("HERE/copy", "HERE/none/copy");
    deploy(&fleet, &broken, "--soak 0s").shows(5, &["rolled back", "file[reader]: cannot create"]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn a_late_file_makes_a_host_good_only_when_all_works_with_it() {
    let fleet = LocalFleet::start(&[]);
    let graph = format!("{READER}  exec: [{{name: reload, cmd: 'test -e MADE.ok', after: 'file[reader]'}}]\n");
    let status_has = |text: &str| fleet.wait_until(text, || fleet.anna.run("deploy status").out.contains(text));
    deploy(&fleet, &graph, "").shows(5, &["0 updated, 1 applied but waiting"]);
    status_has("1 of 1 host applied version 1, but is waiting");
    deploy(&fleet, &graph, "").shows(5, &[]);
    fs::write(fleet.path("lb1", "made"), "x").unwrap();
    status_has("is waiting with version 2: exec[reload]: exit status 1");
    fleet.anna.run("deploy continue").shows(5, &["no host is healthy with the version: lb1 is waiting: exec[reload]"]);
    for _ in 0..2 {
        deploy(&fleet, &graph, "").shows(5, &["rolled back", "exec[reload]"]);
    }
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn the_checks_of_a_version_judge_a_late_file() {
    let fleet = LocalFleet::start(&[]);
    let (made, copy) = (fleet.path("lb1", "made"), fleet.path("lb1", "copy"));
    let check = format!("checks: ['! grep -qs bad {}'], soak:", copy.display());
    let graph = fleet.graph(READER).replace("soak:", &check).replace("MADE", &made.to_string_lossy());
    fleet.anna.write("site/graph.yaml", graph);
    fleet.anna.run("deploy site").shows(5, &["applied the version, but is waiting"]);
    for (content, text) in [("bad", "is waiting with version 1: the check"), ("good", "stopped after updating 1 of 1")]
    {
        fs::write(&made, content).unwrap();
        fleet.wait_until(text, || fleet.anna.run("deploy status").out.contains(text));
    }
    fleet.anna.run("deploy continue").shows(0, &["All hosts run version 1"]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn a_file_that_was_missing_under_a_done_version_blocks_only_a_change_of_its_reader() {
    let fleet = LocalFleet::start(&[("web1", "--label role=web")]);
    let reader = READER.replace("name: reader", "name: reader, hosts: web1");
    deploy(&fleet, &reader, "--first lb1").shows(0, &["Deploy complete", "Version 1 is on 1 of 2 hosts"]);
    assert_unverified(&fleet, &format!("{reader}  exec: [{{name: other, cmd: 'true'}}]\n"), &[]);
    deploy(&fleet, &reader.replace("MADE", "MADE.2"), "--require-all").shows(5, &["web1 would wait"]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn an_unfinished_command_fails_each_deploy() {
    let fleet = LocalFleet::start(&[]);
    let graph = "  exec: [{name: half, cmd: 'touch MADE; false', shell: /bin/sh, creates: MADE}]\n";
    for _ in 0..2 {
        deploy(&fleet, graph, "").shows(5, &["rolled back", "exec[half]"]);
    }
    let edits = [graph.replace("false", "true"), graph.replace("half", "renamed")];
    for edited in &edits {
        let out = deploy(&fleet, edited, "--plan").shows(0, &["no changes", "warning: ", "confirm 'exec[half]'"]).out;
        assert!(!out.contains("unverified"), "{out}");
    }
    fleet.recipe("lb1").run_command(["resume", "exec[half]", "--accept", "--yes"]).shows(0, &[]);
    fleet.wait_until("no warning", || {
        edits.iter().all(|it| !deploy(&fleet, it, "--plan").out.contains("earlier declaration"))
    });
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn what_waits_behind_an_earlier_failure_is_untried() {
    let fleet = LocalFleet::start(&[]);
    fs::create_dir(fleet.path("lb1", "volume")).unwrap();
    assert_unverified(&fleet, ON_VOLUME, &[]);
    fs::rename(fleet.path("lb1", "volume"), fleet.path("lb1", "gone")).unwrap();
    fleet.anna.run("recheck").shows(1, &[]);
    assert_unverified(
        &fleet,
        &format!("{ON_VOLUME}  exec: [{{name: next, cmd: 'true', after: 'file[conf]'}}]\n"),
        &["exec[next]"],
    );
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn a_host_that_has_failed_the_done_version_says_so_and_tries_again() {
    let mut fleet = LocalFleet::start(&[]);
    for name in ["volume", "second"] {
        fs::create_dir(fleet.path("lb1", name)).unwrap();
    }
    assert_unverified(&fleet, ON_VOLUME, &[]);
    fleet.join_all(&[("web1", "--label role=web")]);
    let on_web1 = |line: &str| fleet.recipe("web1").run_command(line.split(' '));
    fleet.wait_until("web1 is back", || on_web1("status").out.contains("rolled back"));
    on_web1("status --check").shows(2, &["version 1 was deployed, but this host runs no version"]);
    on_web1("doctor").shows(1, &["runs no version. The agent retries automatically"]);
    on_web1("metrics").shows(0, &["mgmt_converged 0", "{state=\"running\"} 0", "{state=\"done\"} 1"]);
    fleet.anna.run("status").shows(0, &["web1: version 1 was deployed"]);
    fs::create_dir(fleet.path("web1", "volume")).unwrap();
    fleet.wait_until("web1 has tried again", || on_web1("status --check").code == 0);

    deploy(&fleet, &ON_VOLUME.replace("volume", "second"), "--first lb1 --failures 1")
        .shows(0, &["Deploy complete", "Version 2 is on 1 of 2 hosts"]);
    on_web1("status --check").shows(1, &["version 2 was deployed, but this host rolled back to version 1"]);
    fleet.anna.run("status").shows(0, &["web1: version 2 was deployed"]);
    on_web1("recheck").shows(1, &["rolled back from version 2"]);
    fs::create_dir(fleet.path("web1", "second")).unwrap();
    on_web1("recheck").shows(0, &["runs version 2"]);
    on_web1("status --check").shows(0, &[]);
}

#[test]
fn a_resource_is_judged_by_its_reason_or_else_by_its_state() {
    for (resource, grade) in [
        (json!({"standing": "failed"}), Grade::Critical),
        (json!({"standing": "held", "reason": "a newer one"}), Grade::Critical),
        (json!({"standing": "busy", "fault": "exit 1"}), Grade::Warning),
        (json!({"standing": "waiting", "awaits": "apt"}), Grade::Warning),
        (json!({"standing": "waiting", "waits_for": ["pkg[a]"]}), Grade::Ok),
        (json!({"standing": "waiting", "awaits": "certbot", "reason": "program"}), Grade::Note),
        (json!({"standing": "busy"}), Grade::Ok),
        (json!({"standing": "busy", "reason": "package-tool"}), Grade::Warning),
        (json!({"standing": "busy", "reason": "unfinished"}), Grade::Critical),
        (json!({"standing": "failed", "reason": "open-writer"}), Grade::Critical),
    ] {
        let facts = HealthFacts::of_status(&serde_json::from_value(json!({"resources": [resource]})).unwrap());
        assert_eq!(verdict(&facts, Consumer::Check).grade(), grade, "{resource}");
    }
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn going_back_does_not_count_a_failed_command_as_done() {
    let fleet = LocalFleet::start(&[]);
    let job = "  exec:\n  - {name: job, cmd: 'test ! -e MADE', watchfiles: ['MADE']}\n";
    deploy(&fleet, job, "").expect_code(0);
    fs::write(fleet.path("lb1", "made"), "").unwrap();
    let has_failed = || fleet.anna.run("status --check").out.contains("1 failed: exec[job]");
    mgmt_testkit::wait::wait_until("the job has failed", has_failed);
    deploy(&fleet, &format!("{job}  - {{name: bad, cmd: 'false'}}\n"), "").shows(5, &["rolled back"]);
    mgmt_testkit::wait::wait_until("the job is still failed", has_failed);
}
