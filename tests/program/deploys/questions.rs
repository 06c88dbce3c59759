//! `mgmt on`.

use mgmt_testkit::site_operator::SiteOperator;
use serde_json::Value;

use super::local_fleet::LocalFleet;

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn equal_answers_are_grouped_and_silent_hosts_are_named() {
    let mut fleet =
        LocalFleet::start(&[("web1", "--label role=web"), ("web2", "--label role=web"), ("db1", "--label role=db")]);
    // The label of the token wins.
    fleet.hosts.get("db1").kill();
    fleet.hosts.get("db1").recipe.args.extend(["--label", "role=web"].map(str::to_owned));
    fleet.hosts.get("db1").restart();
    fleet.deploy_motd("one");
    let anna = fleet.anna.clone();
    let on_web = |question: &str| anna.run(&format!("on role=web -- {question}"));
    assert_eq!(on_web("status").shows(0, &["converged, 1 resource, version 1"]).out.matches("web").count(), 2);
    on_web("facts labels.role").shows(0, &["web1", "web2", ": web"]);
    anna.run("on db1 -- facts labels.role").shows(0, &["db1: db"]);
    on_web("facts os").shows(0, &["  id: "]);
    on_web("facts horoscope").shows(1, &["there is no fact horoscope"]);
    let lines: Vec<Value> =
        on_web("status --json").shows(0, &[]).out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.iter().map(|line| line["answer"]["deployed"].as_u64()).collect::<Vec<_>>(), [Some(1); 2]);
    anna.run("on role=mail -- status").shows(1, &["no host matches"]);
    on_web("reboot").shows(64, &["reboot"]);
    let member = SiteOperator::new(fleet.scratch.path(), "guest", fleet.recipe("web1"));
    member.run("on db1 -- status").shows(0, &["db1: converged"]);
    member.run("on db1 -- facts").shows(1, &["requires a host with the admin role"]);
    member.run("on db1 -- pause").shows(77, &["must sign"]);

    fleet.recipe("web2").run_command(["pause", "file[motd]", "--for", "5m"]).shows(0, &[]);
    on_web("pause file[motd] --for 25h").shows(64, &["24 hours"]);
    on_web("pause file[typo]").shows(1, &["the host has no resource file[typo]"]);
    on_web("pause file[motd] --for 10m")
        .shows(0, &["web1: paused until", "by anna: file[motd]", "local pause left unchanged"]);
    ["web1", "web2"].into_iter().for_each(|host| std::fs::write(fleet.path(host, "motd"), "by hand").unwrap());
    on_web("plan").shows(0, &["1 change", "~ file[motd]"]);
    on_web("resume").shows(0, &["web1: resumed: file[motd]", "web2: no such pause"]);
    fleet.wait_for_motd("web1", "one");
    assert_eq!(fleet.read("web2", "motd").unwrap(), "by hand");

    fleet.hosts.get("web2").kill();
    anna.run("on role=web --wait 5 -- status").shows(1, &["web1: converged", "no answer: web2"]);
    anna.run("on role=db -- status").shows(0, &["db1: converged"]);
}
