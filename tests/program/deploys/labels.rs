//! Hosts keep their labels, and an operator changes them.

use super::local_fleet::LocalFleet;

const BY_ROLE: &str = "  file:\n  - {name: web, path: 'HERE/web', content: web, hosts: [role=web]}\n  \
    - {name: db, path: 'HERE/db', content: db, hosts: [role=db]}\n";

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_label_changes_after_its_plan_and_outlives_the_machine() {
    let mut fleet = LocalFleet::start(&[("web1", "--label role=web --label zone=a")]);
    let anna = fleet.anna.clone();
    fleet.write_site(BY_ROLE);
    anna.run("deploy site").shows(0, &["Deploy complete"]);
    let plan = ["web1: name=web1, role=web, zone=a -> name=web1, role=db", "~ file[db]", "left on web1: file[web]"];
    anna.run("label role=web role=db zone- --plan").shows(0, &plan);
    assert_eq!(fleet.read("web1", "db"), None);
    anna.run("label role=web role=db zone-").shows(0, &["labels updated on 1 of 1 host"]);
    fleet.wait_until("web1 is a database", || fleet.read("web1", "db").is_some());
    anna.run("label role=web").shows(1, &["no host matching 'role=web' obeys prod"]);
    anna.run("label web1 name-").shows(0, &["web1 still has name from its local settings"]);
    anna.run("label web1 role").shows(64, &["expected NAME=VALUE or NAME-"]);
    fleet.recipe("web1").run_command(["facts"]).shows(0, &["labels assigned to this host by the mesh: role=db"]);

    // A new machine of that name, with a token that has no labels.
    fleet.hosts.get("web1").kill();
    fleet.hosts.0.remove("web1");
    std::fs::remove_dir_all(fleet.scratch.path().join("state-web1")).unwrap();
    std::fs::remove_file(fleet.path("web1", "db")).unwrap();
    fleet.join("web1", "--replace web1");
    fleet.wait_until("the new web1 is a database", || fleet.read("web1", "db").is_some());
    anna.run("label web1").shows(0, &["web1: name=web1, role=db\n"]);

    // One that is not told its site must not pass for healthy.
    let recipe = fleet.recipe("web1").clone();
    fleet.hosts.get("web1").kill();
    fleet.hosts.0.remove("web1");
    std::fs::remove_dir_all(fleet.scratch.path().join("state-web1")).unwrap();
    let mut line = anna.join_line("--replace web1");
    let obey = line.iter().position(|word| word == "--obey").unwrap();
    line.drain(obey..obey + 2);
    recipe.run_command(line).shows(0, &[]);
    fleet.hosts.start(recipe.clone());
    let check_says = |text| recipe.run_command(["status", "--check"]).out.contains(text);
    fleet.wait_until("the check warns", || check_says("WARNING: this host obeys no site"));
    recipe.run_command(["obey", "--none"]).shows(0, &[]);
    fleet.wait_until("the check passes", || check_says("MGMT OK"));
}
