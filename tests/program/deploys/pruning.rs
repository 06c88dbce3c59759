//! What leaves a deployed site is pruned, by the deploy or by `mgmt on`.

use mgmt_agent::deploy::messages::FleetQuestion;
use mgmt_agent::deploy::signed::command::OperatorAction;
use mgmt_agent::deploy::signed::keys::KeyRight;
use mgmt_agent::prune::PruneAnswer;

use super::actions::{assert_answer, signed_by};
use super::local_fleet::LocalFleet;

const SWITCH: &str = "prune: shop\n";

/// A site with a file for each of `names`, and then further lines.
fn write_site(fleet: &LocalFleet, names: &str, rest: &str) {
    let file = |name| format!("  - {{name: {name}, path: 'HERE/{name}', content: x}}\n");
    fleet.write_site(&format!("  file:\n{}{rest}", names.split(' ').map(file).collect::<String>()));
}

#[track_caller]
fn deploy(fleet: &LocalFleet, names: &str, rest: &str, texts: &[&str]) -> String {
    write_site(fleet, names, rest);
    fleet.anna.run("deploy site").shows(0, texts).out.clone()
}

fn files(fleet: &LocalFleet, host: &str) -> String {
    let entries = std::fs::read_dir(fleet.path(host, "")).unwrap();
    let mut names: Vec<_> = entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names.join(" ")
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn remnants_of_many_hosts_are_listed_pruned_and_forgotten() {
    let mut fleet = LocalFleet::start(&[("web1", "--label role=web")]);
    let anna = fleet.anna.clone();
    deploy(&fleet, "a b c d", "", &[]);
    deploy(&fleet, "a", "", &["left on lb1, web1: file[b], file[c], file[d]", "`mgmt on HOSTS -- prune`"]);
    let second_plan = anna.run("deploy site --plan").shows(0, &["no changes"]).out;
    assert!(!second_plan.contains("file[b]"), "earlier remnants are not listed again: {second_plan}");
    anna.run("on web1 plan").shows(0, &["prune`): file[b], file[c], file[d]"]);
    anna.run("on * prune").shows(0, &["web1:\n  - file[b]: ", "add --yes to remove 6 remnants on lb1, web1"]);
    anna.run("on * -- prune file[typo] --yes").shows(1, &["no remnant matches"]);
    anna.run("on db* prune").shows(1, &["no host matches"]);
    anna.run("on role=web -- prune file[b] --yes").shows(0, &["web1: pruned: 1 of 1"]);
    assert_eq!([files(&fleet, "lb1"), files(&fleet, "web1")], ["a b c d", "a c d"]);
    fleet.recipe("web1").run_command(["events", "--since", "1h"]).shows(0, &["/b was confirmed for pruning", "anna"]);
    anna.run("on * -- prune file[c] --keep --yes")
        .shows(0, &["lb1, web1: left in place and no longer tracked: 1 of 1"]);

    anna.run("on web1 pause").shows(0, &[]);
    anna.run("on * -- prune --yes")
        .shows(1, &["lb1: pruned: 2 of 2", "when the pause ends", "web1/d is still present"]);
    assert_eq!([files(&fleet, "lb1"), files(&fleet, "web1")], ["a c", "a c d"]);
    anna.run("on web1 plan").shows(0, &["- file[d]: "]);
    fleet.hosts.get("web1").kill();
    anna.run("on * --wait 2 prune").shows(1, &["lb1: no remnants", "web1: no answer"]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_list_beyond_the_size_of_an_answer_is_pruned_in_parts() {
    let fleet = LocalFleet::start(&[]);
    deploy(&fleet, &Vec::from_iter((0..70).map(|number| format!("f{number:0>150}"))).join(" "), "", &[]);
    deploy(&fleet, "a", "", &[]);
    let first = &fleet.anna.json("on lb1 -- prune --yes")["answer"];
    assert_eq!(first["unlisted"], files(&fleet, "lb1").matches('f').count());
    fleet.anna.run("on lb1 -- prune --yes").shows(0, &[]);
    assert_eq!(files(&fleet, "lb1"), "a");
}

/// What the operator signs after seeing the present list of `lb1`.
fn consent(fleet: &LocalFleet) -> FleetQuestion {
    let list: PruneAnswer = serde_json::from_value(fleet.anna.json("on lb1 prune")["answer"].take()).unwrap();
    let action = OperatorAction::Prune { patterns: Vec::new(), keep: false, shown: vec![list.digest("lb1", false)] };
    assert_eq!(action.authority(), (KeyRight::Deploy, true));
    signed_by(fleet, &fleet.anna, action)
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_consent_counts_once_and_only_for_the_list_that_was_shown() {
    let mut fleet = LocalFleet::start(&[]);
    deploy(&fleet, "a b c", "", &[]);
    deploy(&fleet, "a b", "", &[]);
    let outdated = consent(&fleet);
    deploy(&fleet, "a", "", &[]);
    assert_answer(&fleet, &outdated, "changed after they were listed");
    let used = consent(&fleet);
    assert_answer(&fleet, &used, "lb1/b");
    assert_eq!(files(&fleet, "lb1"), "a");

    deploy(&fleet, "a b c", "", &[]);
    deploy(&fleet, "a", "", &[]);
    assert_answer(&fleet, &used, "lb1/b");
    fleet.hosts.get("lb1").kill();
    fleet.hosts.get("lb1").restart();
    assert_answer(&fleet, &used, "already ran before");
    assert_eq!(files(&fleet, "lb1"), "a b c");
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_deploy_prunes_also_after_one_that_went_back() {
    let fleet = LocalFleet::start(&[]);
    let line = "  line: [{name: l, path: 'HERE/list', line: x, create: true}]\n";
    deploy(&fleet, "a b c", &format!("{line}{SWITCH}"), &[]);
    let output = deploy(&fleet, "a b", SWITCH, &["- file[c]: ", "- line[l]: ", "All hosts run version 2"]);
    assert!(
        ["cannot be undone", "tried", "unverified", "no longer managed"].iter().all(|it| !output.contains(it)),
        "{output}"
    );
    assert_eq!(files(&fleet, "lb1"), "a b");

    // It fails after the removal. With the path of `b` in it, `b` would count as used.
    let broken =
        "  exec: [{name: broken, cmd: 'while ls HERE | grep -qx b; do sleep 1; done; false', shell: /bin/sh}]\n";
    write_site(&fleet, "a new", &format!("{broken}{SWITCH}"));
    fleet.anna.run("deploy site").shows(5, &["- file[b]: ", "rolled back to version 2"]);
    assert_eq!(files(&fleet, "lb1"), "a b");
    fleet.anna.run("on lb1 prune").shows(0, &["lb1: no remnants"]);
    deploy(&fleet, "a", SWITCH, &["- file[b]: ", "All hosts run version 4"]);
    assert_eq!(files(&fleet, "lb1"), "a");
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_change_of_labels_counts_as_an_edit() {
    let fleet = LocalFleet::start(&[("web1", "--label role=web")]);
    deploy(&fleet, "a", &format!("  - {{name: web, path: 'HERE/web', content: x, hosts: [role=web]}}\n{SWITCH}"), &[]);
    fleet.anna.run("label web1 role=db --plan").shows(0, &["- file[web]: "]);
    assert_eq!(files(&fleet, "web1"), "a web");
    fleet.anna.run("label web1 role=db").shows(0, &[]);
    fleet.wait_until("the file of the old role is pruned", || files(&fleet, "web1") == "a");
}
