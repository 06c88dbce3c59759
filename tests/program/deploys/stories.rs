//! Versions reach hosts, and hosts go back.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use mgmt_site::secrets::{SecretRecipient, encrypt};
use mgmt_testkit::site_operator::SiteOperator;

use super::local_fleet::LocalFleet;

const WEB: [(&str, &str); 2] = [("web1", "--label role=web"), ("web2", "--label role=web")];
const ALL: [&str; 3] = ["lb1", "web1", "web2"];

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn a_site_with_a_module_a_template_and_exports_is_planned_and_deployed() {
    let fleet = LocalFleet::start(&WEB);
    let anna = &fleet.anna;
    let site = fleet.graph("  file:\n  - {name: '@@{{ facts.labels.name }}', path: '/x/{{ facts.labels.name }}', content: up, hosts: [role=web]}\n")
        + &fleet.graph("use:\n- {module: modules/page.yaml, hosts: [role=web]}\ncollect:\n- {kind: file, pattern: 'HERE/', hosts: ['web*'], when: \"facts.labels.name == 'lb1'\"}\n").replace("deploy: {site: prod, soak: 0.2}\nresources:\n", "");
    anna.write("site/graph.yaml", site);
    let module = "  file:\n  - {name: page, path: 'HERE/page', template: page.j2}\n  - {name: large, path: 'HERE/large', source: large}\n  exec:\n  - {name: migrate, cmd: 'echo run >>HERE/runs', shell: /bin/sh}\n";
    anna.write("site/modules/page.yaml", fleet.graph(module).replace("deploy: {site: prod, soak: 0.2}\n", ""));
    anna.write("site/modules/page.j2", "I am {{ facts.labels.role }}\n");
    let large: String = (0..60_000).map(|number| format!("{number}\n")).collect();
    anna.write("site/modules/large", &large);
    let expected = [
        "2 hosts (web1, web2): 4 changes each, shown for web1",
        "lb1: no changes",
        "'file' changes on lb1",
        "cannot be undone: exec[",
        "which no operator signs: file",
    ];
    anna.run("deploy site --plan").shows(0, &expected);
    assert_eq!((fleet.read("web1", "page"), &anna.json("deploy status")["number"]), (None, &0.into()));

    anna.run("deploy site -m first").shows(
        0,
        &["Deploying version 1 to 3 hosts (canary: web1)", "Deploy complete: 3 updated. All hosts run version 1."],
    );
    assert_eq!(
        (fleet.read("web2", "page").unwrap(), fleet.read("web2", "large").unwrap()),
        ("I am web\n".to_owned(), large)
    );
    fleet.wait_until("lb1 has collected", || fleet.read("lb1", "web2").is_some());
    fs::write(fleet.path("web1", "page"), "drift").unwrap();
    fleet.wait_until("drift is repaired", || fleet.read("web1", "page").unwrap() == "I am web\n");

    anna.write("site/modules/page.j2", "second\n");
    anna.run("deploy site --first web2").shows(0, &["1 change each", "Deploying version 2 to 3 hosts (canary: web2)"]);
    assert_eq!(fleet.read("web1", "runs").unwrap(), "run\n", "an equal command does not run again");
    anna.run("deploy diff").shows(0, &["~ modules/page.j2", "+second"]);
    anna.run("deploy show 1").shows(0, &["1 by anna", "message: first", "+ modules/large"]);
    anna.run("deploy rollback 1").shows(0, &["All hosts run version 3"]);
    assert_eq!(fleet.read("web1", "page").unwrap(), "I am web\n");
    anna.run("deploy list").shows(0, &["the files of version 1, by anna"]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn the_first_host_goes_back_alone_and_repeats_no_command() {
    let mut fleet = LocalFleet::start(&WEB);
    let old = "  file:\n  - {name: conf, path: 'HERE/conf', content: good, mode: '0640'}\n  - {name: tree, path: 'HERE/tree/', state: exists}\n  exec:\n  - {name: count, cmd: 'echo old >>HERE/runs', shell: /bin/sh}\n";
    fleet.write_site(old);
    fleet.anna.run("deploy site").shows(0, &[]);
    fs::write(fleet.path("web1", "tree/unmanaged"), "data").unwrap();
    fleet.write_site(
        "  file:\n  - {name: conf, path: 'HERE/conf', content: bad, mode: '0600'}\n  - {name: added, path: 'HERE/added', content: new}\n  \
         - {name: tree, path: 'HERE/tree/', state: absent, recurse: true, force: true}\n  \
         exec:\n  - {name: count, cmd: 'echo new >>HERE/runs', shell: /bin/sh}\n  - {name: broken, cmd: 'false', after: 'file[conf]'}\n",
    );
    fleet.anna.run("deploy site").shows(
        5,
        &[
            "  web1  FAILED  exec[broken]",
            "  web1  rolled back to version 1 after",
            "Deploy stopped: 0 updated, 1 rolled back, 2 not started. All hosts run version 1.",
            "Fix the error and deploy again.\n",
        ],
    );
    assert_eq!((fleet.read("web1", "conf").unwrap(), fleet.read("web1", "added")), ("good".to_owned(), None));
    assert_eq!(fleet.path("web1", "conf").metadata().unwrap().permissions().mode() & 0o777, 0o640);
    assert_eq!(fleet.read("web1", "tree/unmanaged").unwrap(), "data");
    assert_eq!(ALL.map(|host| fleet.read(host, "runs").unwrap()), ["old\n", "old\nnew\n", "old\n"]);

    // It refuses the version for good, also after a crash. With `continue`, the next host finds the same fault.
    fleet.hosts.get("web1").kill();
    fleet.hosts.get("web1").restart();
    fleet.anna.run("deploy continue").shows(5, &["rolled back to version 1", "2 rolled back, 1 not started"]);
    assert_eq!(fleet.read("web1", "runs").unwrap().matches("new").count(), 1);
    fleet
        .recipe("web1")
        .run_command(["status"])
        .shows(0, &["enrolled in site prod: runs version 1; rolled back from version 2"]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn a_stopped_version_is_taken_back_and_a_second_operator_is_refused() {
    let fleet = LocalFleet::start(&WEB);
    let (anna, bert) = (&fleet.anna, SiteOperator::new(fleet.scratch.path(), "bert", fleet.recipe("web2")));
    anna.run(&format!("deploy keys add {}", bert.public_key()))
        .shows(0, &["key list 2 signed by anna", "received by 3 of 3 hosts"]);
    // A host with the file `hold` stays on trial, so that a deploy is under way for as long as the test needs.
    let write_site = |operator: &SiteOperator, text: &str| {
        let resources = "  file:\n  - {name: motd, path: 'HERE/motd', source: files/motd, notify: 'exec[gate]'}\n  \
                         exec:\n  - {name: gate, cmd: 'while [ -e HERE/hold ]; do sleep 0.1; done', shell: /bin/sh}\n";
        operator.write("site/graph.yaml", fleet.graph(resources));
        operator.write("site/files/motd", text);
    };
    let hold = |hosts: &[&str]| hosts.iter().for_each(|host| fs::write(fleet.path(host, "hold"), "").unwrap());
    let release = |hosts: &[&str]| hosts.iter().for_each(|host| fs::remove_file(fleet.path(host, "hold")).unwrap());
    write_site(anna, "one");
    anna.run("deploy site").shows(0, &["Deploy complete"]);
    write_site(anna, "two");
    hold(&["lb1", "web2"]);
    anna.run("deploy site --first web1 --no-wait -m faster").shows(0, &["Deploying version 2 "]);
    write_site(&bert, "other");
    bert.run(&format!("deploy site --site {}", fleet.site))
        .shows(75, &["2 'faster' by anna", "It changes files/motd", "mgmt deploy diff 2", "--instead"]);
    fleet.wait_until("the first host is good", || anna.json("deploy status")["hosts"]["web1"]["runs"] == 2);
    bert.run("deploy stop").shows(0, &["2 stopped after", "by bert"]);
    release(&["lb1", "web2"]);
    bert.run("deploy back").shows(0, &["aborted by bert"]);
    assert_eq!(ALL.map(|host| fleet.read(host, "motd").unwrap()), ["one"; 3]);
    anna.run("deploy continue").shows(1, &["version 2 was rolled back"]);

    hold(&ALL);
    let mut both = std::thread::scope(|scope| {
        let both = [anna, &bert].map(|operator| scope.spawn(|| operator.run("deploy site --no-wait")));
        both.map(|thread| thread.join().unwrap())
    });
    both.sort_by_key(|ended| ended.code);
    let [first, second] = both;
    first.shows(0, &["Deploying version 3 "]);
    second.shows(75, &["mgmt deploy diff 3"]);
    bert.run("deploy site --instead --no-wait").shows(0, &["Deploying version 4 "]);
    bert.run("deploy show").shows(0, &["version 4 by bert"]);
    release(&ALL);
    bert.run("deploy status --follow").shows(0, &["All hosts run version 4"]);
    assert_eq!(ALL.map(|host| fleet.read(host, "motd").unwrap()), ["other"; 3]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn late_hosts_take_only_the_newest_version_that_is_done() {
    let mut fleet = LocalFleet::start(&WEB);
    fleet.deploy_motd("one");
    // A paused host is late at once. One that is off is late after half a minute.
    fleet.recipe("web2").run_command(["pause", "file[motd]"]).shows(0, &[]);
    fleet.write_motd(&fleet.anna, "two");
    fleet
        .anna
        .run("deploy site")
        .shows(0, &["web2 would wait: file[motd] is paused until", "Not updated: web2 is waiting with version 2"]);
    fleet.hosts.get("web2").kill();
    fleet.recipe("web2").run_command(["resume"]).shows(0, &[]);
    fleet.write_motd(&fleet.anna, "three");
    fleet.anna.run("deploy site").shows(
        0,
        &[
            "no answer: web2",
            "Deploy complete",
            "Version 3 is on 2 of 3 hosts",
            "Not updated: web2 has been offline for",
            "hosts catch up automatically",
        ],
    );
    fleet.write_site("  exec:\n  - {name: broken, cmd: 'false'}\n");
    fleet.anna.run("deploy site").shows(5, &[]);
    fleet.hosts.get("web2").restart();
    fleet.join("web3", "");
    for host in ["web2", "web3"] {
        fleet.wait_for_motd(host, "three");
        let log = fleet.hosts.get(host).log();
        assert!(!log.contains("applying version 2") && !log.contains("applying version 4"), "{log}");
    }
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn a_deploy_continues_when_the_leader_and_then_its_own_host_are_killed() {
    let mut fleet = LocalFleet::start(&[]);
    fleet.anna.run("cluster size 3").shows(0, &[]);
    fleet.join_all(&[("m2", "--role master"), ("m3", "--role master"), ("web1", ""), ("web2", "")]);
    fleet.hosts.wait_until_settled(3, 2);
    fleet.anna.via = fleet.recipe("web2").clone();
    fleet.write_motd(&fleet.anna, "one");
    fleet.anna.run("deploy site --soak 2 --first web1 --no-wait").shows(0, &[]);
    fleet.wait_for_motd("web1", "one");
    let leader = fleet.hosts.members().leader.unwrap();
    fleet.hosts.get(&leader).kill();
    fleet.wait_for_motd("web2", "one");
    fleet.hosts.get("web2").kill();
    fleet.anna.via = fleet.recipe("web1").clone();
    [&*leader, "web2"].into_iter().for_each(|host| fleet.hosts.get(host).restart());
    fleet.anna.run("deploy status --follow").shows(0, &["Deploy complete"]);
    assert_eq!(fleet.anna.json("deploy status")["done"], 1);
    for host in ["lb1", "m2", "m3", "web1", "web2"] {
        fleet.wait_for_motd(host, "one");
        assert_eq!(fleet.hosts.get(host).log().matches("applying version 1").count(), 1, "{host}");
    }
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn removals_need_consent_and_a_check_that_fails_already_stops_the_deploy() {
    let fleet = LocalFleet::start(&[]);
    let anna = &fleet.anna;
    fs::create_dir(fleet.path("lb1", "conf.d")).unwrap();
    (0..5).for_each(|number| fs::write(fleet.path("lb1", &format!("conf.d/{number}")), "").unwrap());
    fleet.write_site("  file:\n  - {name: conf, path: 'HERE/conf.d/', state: exists, recurse: true, purge: true, meta: {removals: 2}}\n");
    anna.run("deploy site --yes").shows(1, &["needs confirmation: would remove 5 files", "--accept-removals"]);
    anna.run("deploy site --accept-removals --check false").shows(5, &["lb1 did not start: the check `false` failed"]);
    assert!(fleet.read("lb1", "conf.d/0").is_some());
    anna.run("deploy site --accept-removals --check true").shows(0, &["All hosts run version 2"]);
    assert_eq!(fs::read_dir(fleet.path("lb1", "conf.d")).unwrap().count(), 0);

    anna.run("obey --none").shows(0, &["lb1 obeys no site"]);
    fleet.wait_until("it runs its own graph", || fleet.recipe("lb1").status().unwrap()["graph"]["name"] == "empty");
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_directory_of_graphs_with_a_secret_and_a_file_alone() {
    let fleet = LocalFleet::start(&[]);
    let (anna, secret) = (&fleet.anna, "correct-horse");
    let host_key =
        SecretRecipient::parse(&fs::read_to_string(anna.generate_key("host_key", &["-t", "ed25519"])).unwrap());
    anna.write(
        "graph.d/secrets.age",
        encrypt(format!("password: {secret}\n").as_bytes(), Some(vec!["password".into()]), &[host_key.unwrap()])
            .unwrap(),
    );
    let graph = fleet.graph("  file:\n  - {name: password, path: 'HERE/password', content: '{{ password }}'}\n");
    anna.write(
        "graph.d/a.yaml",
        format!("\u{feff}values: {{password: ''}}\nlayers: [{{file: secrets.age}}]\n{graph}").replace('\n', "\r\n"),
    );
    anna.write(
        "graph.d/b.yaml",
        format!(
            "graph: old\nresources:\n  file:\n  - {{name: b, path: {}, content: b, state: exists}}\n",
            fleet.path("lb1", "b").display()
        ),
    );
    let deployed = anna.run("deploy graph.d").shows(0, &["lb1: 2 changes"]);
    assert_eq!(["password", "b"].map(|name| fleet.read("lb1", name).unwrap()), [secret, "b"]);
    assert!(![deployed.out, anna.run("deploy diff").out, fleet.hosts.0["lb1"].log()].concat().contains(secret));

    anna.run("deploy graph.d/a.yaml").shows(65, &["secrets.age", "--root DIR"]);
    anna.run("deploy graph.d/a.yaml --root graph.d").shows(0, &["lb1: no changes", "All hosts run version 2"]);
    anna.run("deploy graph.d/b.yaml --soak 0").shows(0, &["All hosts run version 3"]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn a_trial_outlives_a_crash_and_damaged_files_are_fetched_again() {
    let mut fleet = LocalFleet::start(&WEB[..1]);
    fleet.deploy_motd("one");
    let restart = |fleet: &mut LocalFleet, meanwhile: &dyn Fn(&LocalFleet)| {
        fleet.hosts.get("web1").kill();
        meanwhile(fleet);
        fleet.hosts.get("web1").restart();
    };
    restart(&mut fleet, &|fleet| {
        fs::read_dir(fleet.recipe("web1").state_dir().join("deploy/files"))
            .unwrap()
            .for_each(|file| fs::write(file.unwrap().path(), "").unwrap());
        fs::remove_file(fleet.path("web1", "motd")).unwrap();
    });
    fleet.wait_for_motd("web1", "one");

    fleet.write_site("  file:\n  - {name: motd, path: 'HERE/motd', content: two}\n  exec:\n  - {name: hangs, cmd: 'sleep 30', after: 'file[motd]'}\n");
    fleet.anna.run("deploy site --limit 4 --first web1 --no-wait").shows(0, &[]);
    fleet.wait_for_motd("web1", "two");
    restart(&mut fleet, &|_| {});
    fleet
        .anna
        .run("deploy status --follow")
        .shows(5, &["web1  rolled back to version 1", "did not become healthy within 4 s: exec[hangs] is busy"]);
    assert_eq!(fleet.read("web1", "motd").unwrap(), "one");
    fleet.anna.run("deploy continue").shows(5, &["lb1   rolled back to version 1"]);
    fleet.anna.run("deploy continue").shows(5, &["no host can apply the version"]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn a_host_that_missed_an_abort_rolls_back_after_a_newer_deploy() {
    let mut fleet = LocalFleet::start(&[("web1", ""), ("web2", "")]);
    fleet.deploy_motd("one");
    fleet.write_motd(&fleet.anna, "two");
    fleet.anna.run("deploy site --first web1 --stop-after canary");
    assert_eq!(fleet.read("web1", "motd").unwrap(), "two");
    fleet.hosts.get("web1").kill();
    // Aborting version 3 also takes back version 2, which never finished.
    fleet.write_motd(&fleet.anna, "other");
    fleet.anna.run("deploy site --instead --first lb1 --stop-after canary");
    fleet.anna.run("deploy abort").shows(5, &["still pending on web1"]);
    // The newer version fails on that host, which must not return to the aborted one.
    fleet.write_site(
        "  file: [{name: motd, path: 'HERE/motd', content: three}]\n  exec: [{name: e, cmd: 'false', hosts: [web1]}]\n",
    );
    fleet.anna.run("deploy site --first lb1").shows(0, &["Deploy complete"]);
    fleet.hosts.get("web1").restart();
    let status = || fleet.recipe("web1").run_command(["status", "--check"]).out;
    fleet.wait_until("web1 has tried version 4", || status().contains("rolled back to version"));
    assert!(status().contains("rolled back to version 1"), "{}", status());
    assert_eq!(fleet.read("web1", "motd").unwrap(), "one");
}
