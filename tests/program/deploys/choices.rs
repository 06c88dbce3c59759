//! A command acts on the hosts and the site that it names, or says why not.

use std::fs;

use super::local_fleet::LocalFleet;

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn patterns_that_fit_no_host_are_named_and_groups_refused() {
    let fleet = LocalFleet::start(&[("pg1", "--label db_servers=true")]);
    let (anna, spelling) = (&fleet.anna, "write 'db_servers=true'");
    anna.write("site/m.yaml", "values: {spared: db_servers}\nresources: {noop: [{name: a, hosts: '!{{ spared }}'}]}");
    anna.write("site/graph.yaml", "use: [{module: m.yaml, hosts: [pg1, wbe1]}]");
    anna.run("deploy site").shows(65, &["graph.yaml:1: 'wbe1' matches no host", "write '!db_servers=true'"]);
    anna.write("site/graph.yaml", "graph: g\nresources: {noop: [{name: a, hosts: db_servers}]}");
    anna.run("deploy site --plan").shows(65, &["graph.yaml:2", "mgmt import", spelling]);
    let write = |rules: &str| {
        anna.write(
            "site/graph.yaml",
            format!("deploy: {{{rules}}}\nresources: {{noop: [{{name: a, hosts: '!canary'}}]}}"),
        );
    };
    write("checks: [{cmd: 'true', hosts: db_servers}]");
    anna.run("deploy site").shows(65, &[spelling]);
    write("soak: 0.1, checks: [{cmd: 'true', hosts: [lb1, db_servers=true]}]");
    anna.run("validate site").shows(0, &["means \"and\" here"]);
    anna.run("deploy site").shows(0, &["means \"and\" here", "must match all of its terms", "All hosts run version 1"]);
    anna.run("label pg1 canary=true").shows(65, &["write '!canary=true'"]);
    for line in
        ["deploy site --plan --first HOSTS", "label HOSTS a=b --plan", "on HOSTS -- resume", "on HOSTS -- prune"]
    {
        anna.run(&line.replace("HOSTS", "lb1,db_servers")).shows(1, &[spelling]);
        anna.run(&line.replace("HOSTS", "lb1,pg2")).shows(0, &["'pg2' matches no host"]);
    }
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_named_site_is_not_answered_by_another_one() {
    let fleet = LocalFleet::start(&[]);
    let (anna, refusal) = (&fleet.anna, ["cannot reach the site", "it belongs to the site prod"]);
    let init = |site: &str| format!("deploy keys init {site} --key {}", anna.public_key());
    // The mesh gets the keys of `shared`, and not those of `apart`.
    anna.run(&init("shared")).shows(0, &[]);
    let mut offline = anna.clone();
    offline.via = mgmt_testkit::host_process::HostRecipe::new(&fleet.scratch.path().join("none"), "none");
    offline.run(&init("apart")).shows(0, &[]);
    for site in ["shared", "apart", "unknown"] {
        for line in ["kv put a b", "members", "status --local", "facts", "events --since 1h"] {
            anna.run(&format!("{line} --site {site}")).shows(64, &refusal);
        }
    }
    anna.run("status --check --site apart").shows(3, &refusal);
    anna.run("on * --site shared -- status").shows(64, &refusal);
    anna.run("token create --site apart").shows(64, &refusal);
    anna.run("token create --site shared").shows(0, &[]);
    anna.run("kv put a b --site prod").shows(0, &[]);
    anna.run("obey --none").shows(0, &[]);
    anna.run("kv put a b --site apart").shows(64, &["cannot reach the site apart"]);
    anna.run(&format!("obey {}", fleet.site)).shows(0, &[]);
    fs::remove_dir_all(anna.home.join(".config")).unwrap();
    anna.run("kv get a --site prod").shows(0, &["b"]);
}
