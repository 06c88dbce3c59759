//! What a deploy reports is what was checked, also without a person at the terminal.

use std::fs;

use mgmt_testkit::process::run_to_end;

use super::local_fleet::LocalFleet;

const MOTD: &str = "  file:\n  - {name: motd, path: 'HERE/motd', content: one}\n";

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn the_exit_code_can_cover_all_hosts() {
    let fleet = LocalFleet::start(&[("web1", "--label role=web")]);
    let anna = &fleet.anna;
    anna.run("deploy status --require-all").shows(5, &["no version yet"]);
    fleet.write_site(MOTD);
    fleet.recipe("web1").run_command(["pause", "--for", "10m"]).shows(0, &[]);
    anna.run("deploy site --plan").shows(0, &["1 of 2 hosts cannot apply this version now: web1"]);
    anna.run("deploy site --plan --require-all").shows(5, &["web1 would wait"]);
    let ended = anna.run("deploy site --require-all").shows(5, &["Deploy complete", "Version 1 is on 1 of 2 hosts"]);
    assert!(ended.out.lines().nth_back(1).unwrap().starts_with("Not updated: web1 is waiting"), "{ended:?}");
    anna.run("deploy status").shows(0, &["1 of 2 hosts does not run version 1"]);
    assert_eq!(anna.json("deploy status")["missing"], 1);
    fleet.recipe("web1").run_command(["resume"]).shows(0, &[]);
    fleet.wait_until("all run it", || anna.run("deploy status --require-all").code == 0);
    anna.run("deploy site --site other").shows(64, &["the graph is for the site prod, but --site says other"]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn a_check_can_be_for_some_hosts_and_for_afterwards() {
    let fleet = LocalFleet::start(&[("web1", "--label role=web")]);
    let (anna, motd, ran) = (&fleet.anna, fleet.path("web1", "motd"), fleet.path("web1", "ran"));
    let with_check = |more: &str| {
        let check = format!("{{cmd: 'test -e {} && touch {}', {more}}}", motd.display(), ran.display());
        anna.write("site/graph.yaml", fleet.graph(MOTD).replace("soak:", &format!("checks: [{check}], soak:")));
    };
    with_check("hosts: role=web");
    anna.run("deploy site --first web1").shows(5, &["web1 did not start", "`before: false`"]);
    with_check("hosts: role=web, before: false");
    anna.run("deploy site --first lb1 --require-all")
        .shows(0, &["Deploy complete: 2 updated. All hosts run version 2."]);
    assert!(ran.exists());
    with_check("hosts: role=wbe");
    anna.run("deploy site").shows(0, &["'role=wbe' matches no host"]);
    let states: Vec<_> = (0..3).map(|index| anna.json("deploy list")["versions"][index]["state"].clone()).collect();
    assert_eq!(states, ["stopped", "was done", "done"]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn a_plan_reports_the_check_that_keeps_a_host_waiting() {
    let fleet = LocalFleet::start(&[("web1", "--label role=web")]);
    let (anna, motd) = (&fleet.anna, fleet.path("web1", "motd"));
    let with_check = |more: &str| {
        let check = format!("{{cmd: 'test -e {}', hosts: role=web{more}}}", motd.display());
        anna.write("site/graph.yaml", fleet.graph(MOTD).replace("soak:", &format!("checks: [{check}], soak:")));
    };
    with_check("");
    let first = anna.run("deploy site --first lb1").shows(0, &["Not updated: web1 is waiting"]);
    anna.run("deploy site --plan --require-all").shows(5, &["web1 would wait: the check `test -e", "`before: false`"]);
    first.shows(0, &["Waiting hosts catch up only after you fix the cause"]);
    anna.run("deploy site --plan --require-all --no-checks").expect_code(0);
    with_check(", before: false");
    anna.run("deploy site --plan --require-all").expect_code(0);
    with_check("");
    fs::write(&motd, "by hand").unwrap();
    anna.run("deploy site --plan --require-all").expect_code(0);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn what_a_program_writes_during_a_failing_trial_is_offered_by_undo() {
    let fleet = LocalFleet::start(&[]);
    let (anna, orders) = (&fleet.anna, fleet.path("lb1", "orders"));
    fleet.write_site(
        "  file:\n  - {name: orders, path: 'HERE/orders', state: exists}\n  - {name: plain, path: 'HERE/plain', content: x}\n  \
         exec:\n  - {name: app, cmd: 'echo paid >>HERE/orders', shell: /bin/sh, after: 'file[orders]'}\n  \
         - {name: broken, cmd: 'false', after: 'exec[app]'}\n",
    );
    let kept = format!("saved for `mgmt undo`: {}\n", orders.display());
    anna.run("deploy site").shows(5, &[&kept]);
    assert_eq!((fleet.read("lb1", "orders"), fleet.read("lb1", "plain")), (None, None));
    anna.run("status").shows(0, &["the rollback saved a copy of"]);
    anna.run(&format!("undo {}", orders.display())).shows(0, &["restored 1 path"]);
    assert_eq!(fleet.read("lb1", "orders").unwrap(), "paid\n");
    anna.run(&format!("undo --forget {}", orders.display())).shows(0, &["deleted"]);
    assert!(!anna.run("status").out.contains("the rollback saved a copy of"));
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_job_deploys_with_a_private_key_alone_and_without_a_home() {
    let fleet = LocalFleet::start(&[]);
    let anna = &fleet.anna;
    let key = fs::read_to_string(anna.home.join(".ssh/id_ed25519")).unwrap();
    anna.write("variable", key.replace('\n', "\r\n"));
    fleet.write_site(MOTD);
    let mut job = anna.command(&format!("deploy site -i variable --site {}", fleet.site));
    job.env("HOME", "/dev/null");
    run_to_end(job)
        .shows(0, &["cannot save the state of site prod", "Deploy complete: 1 updated. All hosts run version 1."]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_deploy_names_its_time_its_waits_and_the_login_that_it_cannot_test() {
    let fleet = LocalFleet::start(&[("web1", ""), ("web2", "")]);
    fleet.write_site("  file:\n  - {name: motd, path: 'HERE/motd', content: a, hosts: ['web*']}\n");
    let plan = [
        "SSH login will not be tested on web1, web2: no login is saved",
        "about 244 s",
        "2 verification periods of 120 s; set with --soak",
    ];
    fleet.anna.run("deploy site --plan --soak 2m").shows(0, &plan);
    fleet.anna.run("deploy site").shows(0, &["SSH login was not tested on web1, web2"]);
    assert_eq!(fleet.anna.json("deploy status")["login"]["untested"], serde_json::json!(["web1", "web2"]));
    fleet.write_motd(&fleet.anna, "b");
    fleet.anna.run("deploy site --soak 20m --no-wait").shows(0, &["will not be tested, because of --no-wait"]);
    fleet.wait_until("the wait is named", || {
        fleet.anna.run("deploy status").out.contains("waiting for the end of its soak of 1200 s")
    });
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn later_hosts_get_a_short_soak_unless_one_is_set_and_unchanged_files_get_none() {
    let fleet = LocalFleet::start(&[("web1", ""), ("web2", "")]);
    let anna = &fleet.anna;
    fleet.write_site(MOTD);
    assert!(anna.json("deploy site --plan")["later_soak_ms"].is_null(), "the site sets the soak");
    anna.write("site/graph.yaml", fleet.graph(MOTD).replace(", soak: 0.2", ""));
    anna.run("deploy site --plan").shows(0, &["about 156 s", "1 verification period of 120 s and 2 of 15 s"]);
    anna.run("deploy site --plan --soak 2m").shows(0, &["about 366 s", "3 verification periods of 120 s;"]);
    anna.run("deploy site --soak 0.2").shows(0, &["Deploy complete"]);

    assert_eq!(anna.json("deploy site --plan")["expected_ms"], 0);
    // If any host waited for this soak, the command would not end before the test does.
    anna.run("deploy site --soak 20h --limit 21h").shows(0, &["All hosts run version 2"]);
    anna.run("deploy site").shows(0, &["All hosts run version 3"]);
    anna.run("deploy show").shows(0, &["soak 120 s (15 s on later hosts)"]);
    assert_eq!(anna.json("deploy rollback 3 --plan")["soak_ms"], 15_000, "version 3 was verified before");
    assert!(anna.json("deploy rollback 3 --plan --soak 5s")["later_soak_ms"].is_null());
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn checks_and_undo_do_not_wait_for_the_child_of_their_script() {
    let fleet = LocalFleet::start(&[]);
    fleet.anna.write("start", crate::background_processes::LEAVES_CHILD);
    let start = fleet.anna.home.join("start").display().to_string();
    let deploy = |resources: &str| {
        let rules = format!("checks: [sh {start} check], undo: [sh {start} undo], soak:");
        fleet.anna.write("site/graph.yaml", fleet.graph(resources).replace("soak:", &rules));
        fleet.anna.run("deploy site")
    };
    deploy(MOTD).shows(0, &["Deploy complete"]);
    let failed = deploy("  exec: [{name: e, cmd: 'false'}]\n");
    assert!(!format!("{failed:?}").contains("not restored"), "{failed:?}");
    failed.shows(5, &["rolled back to version 1"]);
    crate::site::assert_has(&std::fs::read_to_string(format!("{start}.ran")).unwrap(), &["check", "undo"]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_secret_that_a_deploy_lacks_may_be_untracked() {
    let fleet = LocalFleet::start(&[]);
    fleet.write_site(&format!("{MOTD}layers: [{{file: secrets.yaml.age, hosts: lb1}}]\n"));
    fleet.anna.run("deploy site --plan").shows(65, &["there is no secrets.yaml.age", "`git add` it"]);
}
