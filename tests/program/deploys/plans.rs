//! The diffs in the plan of a deploy, and who gets them.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use mgmt_testkit::site_operator::SiteOperator;

use super::local_fleet::LocalFleet;

/// A directory that every user can reach, wherever `TMPDIR` is.
fn public_directory() -> tempfile::TempDir {
    let directory = tempfile::tempdir_in("/tmp").unwrap();
    fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
    directory
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn each_public_diff_is_shown_once_and_no_private_one_leaves_its_host() {
    let fleet = LocalFleet::start(&[("web1", ""), ("web2", "")]);
    let public = public_directory();
    let top = public.path().display();
    fs::create_dir(public.path().join("closed")).unwrap();
    fs::set_permissions(public.path().join("closed"), Permissions::from_mode(0o700)).unwrap();
    let file = |name: &str, content: &str, rest: &str| {
        format!("  - {{name: {name}, path: '{top}/{name}-{{{{ host }}}}', content: \"{content}\\n\", {rest}}}\n")
    };
    let files = [
        file("same", "workers 400", "mode: '0644'"),
        file("own", "{{ 'balance' if host == 'lb1' else 'serve' }}", "mode: '0644'"),
        file("private", "hidden-1", "mode: '0640'"),
        file("sensitive", "hidden-2", "mode: '0644', sensitive: true"),
        file("closed/file", "hidden-3", "mode: '0644'"),
        format!("  - {{path: '{top}/new/', state: exists, mode: '0750'}}\n"),
        file("new/file", "hidden-4", "mode: '0644'"),
    ];
    fleet.write_site(&format!("  file:\n{}", files.concat()));
    let texts = ["on web1, web2:\n      @@ -0,0 +1 @@\n      +serve\n", "on lb1:\n", "+balance\n", "contents hidden"];
    let plan = fleet.anna.run("deploy site --plan").shows(0, &texts).out;
    assert_eq!(plan.matches("+workers 400").count(), 1, "{plan}");
    let record = fleet.anna.json("deploy site --plan").to_string();
    assert!(record.contains("+workers 400") && !record.contains("hidden-") && !plan.contains("hidden-"), "{record}");

    fleet.anna.run("deploy site").shows(0, &["Deploy complete"]);
    fleet.write_site(&format!("  file:\n{}", file("sensitive", "retired", "mode: '0644'")));
    let plan = fleet.anna.run("deploy site --plan").shows(0, &["contents hidden"]).out;
    assert!(!plan.contains("hidden-"), "{plan}");
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_key_without_the_deploy_permission_sees_pending_restarts_but_no_diffs() {
    let fleet = LocalFleet::start(&[]);
    let public = public_directory();
    let [config, motd] = ["config", "motd"].map(|name| public.path().join(name));
    fleet.write_site(&format!(
        "  exec: [{{name: restart, cmd: 'true', refreshonly: true}}]
  file:
  - {{name: config, path: '{}', content: right, notify: ['exec[restart]']}}
  - {{name: motd, path: '{}', content: right, mode: '0644'}}\n",
        config.display(),
        motd.display()
    ));
    let anna = &fleet.anna;
    anna.run("deploy site").shows(0, &["Deploy complete"]);
    anna.run("on lb1 -- pause exec[restart] file[motd]").shows(0, &["paused"]);
    [&config, &motd].iter().for_each(|path| fs::write(path, "by hand").unwrap());
    fleet.wait_until("the configuration is repaired", || fs::read(&config).is_ok_and(|text| text == b"right"));
    let restart = "~ exec[restart]: would run because it is notified";
    anna.run("on lb1 -- plan").shows(0, &[restart, "-by hand"]);
    anna.run("deploy site --plan").shows(0, &[restart, "-by hand"]);

    let bert = SiteOperator::new(fleet.scratch.path(), "bert", fleet.recipe("lb1"));
    anna.run(&format!("deploy keys add {} --may order", bert.public_key())).shows(0, &[]);
    let ask = format!("on lb1 --site {} --json -- plan", fleet.site);
    fleet.wait_until("the host accepts the new key", || bert.run(&ask).code == 0);
    let answer = bert.run(&ask).shows(0, &["exec[restart]", "file[motd]"]).out;
    assert!(!answer.contains("by hand"), "{answer}");
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_collector_is_planned_with_the_new_announcements_and_an_unchanged_plan_is_empty() {
    let fleet = LocalFleet::start(&[("web1", "")]);
    let public = public_directory();
    let write_site = |port: u16| {
        fleet.write_site(&format!(
            "  wait: [{{name: ready, command: 'true'}}]
  kv: [{{name: backends, mapped: true, value: {port}, hosts: [web1], after: ['wait[ready]']}}]
  file:
  - name: config
    path: '{}/config'
    mode: '0644'
    content: \"ports {{{{ backends | map(attribute='value') | join(' ') }}}}\\n\"
    hosts: [lb1]
collect: [{{map: backends}}]\n",
            public.path().display()
        ));
    };
    write_site(8080);
    fleet.anna.run("deploy site --plan").shows(0, &["+ports 8080"]);
    fleet.anna.run("deploy site").shows(0, &["Deploy complete"]);
    let config = || fs::read_to_string(public.path().join("config")).unwrap_or_default();
    fleet.wait_until("the backend is collected", || config() == "ports 8080\n");
    fleet.anna.run("deploy site --plan").shows(0, &["2 hosts (lb1, web1): no changes"]);
    write_site(9090);
    fleet.anna.run("deploy site --plan").shows(0, &["lb1: 1 change", "-ports 8080", "+ports 9090"]);
}
