//! Host actions from the operator's machine: `recheck`, `resume --accept`, `events` and `who`.

use std::collections::BTreeMap;
use std::fs;

use mgmt_agent::action::history::HistoryQuery;
use mgmt_agent::action::holds::HoldList;
use mgmt_agent::action::{Carrier, HostAction};
use mgmt_agent::deploy::messages::{FleetAnswer, FleetQuestion, OperatorRequest};
use mgmt_agent::deploy::signed::command::{OperatorAction, OperatorCommand};
use mgmt_agent::deploy::signed::text::{PrivateKeyFile, Signed, SignedKind as _};
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_agent::prune::{PruneRequest, PruneStep};
use mgmt_agent::service::history::entry::HistoryEntry;
use mgmt_agent::service::history::files::HistoryFiles;
use mgmt_agent::service::selector::ResourceSelector;
use mgmt_base::control::{ControlRequest, connect_to_agent};
use mgmt_base::failure::Failure;
use mgmt_base::host_dir::HostDirArgs;
use mgmt_base::json::to_json;
use mgmt_base::time::unix_ms;
use mgmt_testkit::site_operator::SiteOperator;
use serde::de::DeserializeOwned;

use super::local_fleet::LocalFleet;

const PURGE: &str =
    "  file:\n  - {name: conf, path: 'HERE/conf/', state: exists, recurse: true, purge: true, meta: {removals: 2}}\n";

/// The signed command of this operator for all hosts.
pub(super) fn signed_by(fleet: &LocalFleet, operator: &SiteOperator, action: OperatorAction) -> FleetQuestion {
    let site = fleet.site.parse::<ObeyedSite>().unwrap().id;
    let command = OperatorCommand { site, time_ms: unix_ms(), hosts: "*".parse().unwrap(), action };
    let key = fs::read_to_string(operator.public_key().trim_end_matches(".pub")).unwrap();
    let key = PrivateKeyFile::parse(&key).unwrap();
    let sign = |text: &str| Ok(Vec::from_iter(key.sign(OperatorCommand::NAMESPACE, text)));
    FleetQuestion::Command(Signed::new(&command, sign).unwrap())
}

fn call_lb1<T: DeserializeOwned>(fleet: &LocalFleet, request: &OperatorRequest) -> Result<T, Failure> {
    let args = HostDirArgs { hostname: Some("lb1".to_owned()), prefix: Some(fleet.recipe("lb1").prefix.clone()) };
    connect_to_agent(&args)?.request_single(&ControlRequest::Fleet { question: to_json(request) })
}

#[track_caller]
fn answer_of_lb1(fleet: &LocalFleet, question: &FleetQuestion) -> FleetAnswer {
    let request = OperatorRequest::Ask { question: question.clone(), hosts: None, wait_ms: 2000 };
    let mut answer = None;
    fleet.wait_until("lb1 answers", || {
        answer = call_lb1(fleet, &request).ok().and_then(|mut all: BTreeMap<String, FleetAnswer>| all.remove("lb1"));
        matches!(answer, Some(FleetAnswer::Answer(_) | FleetAnswer::Refused(_)))
    });
    answer.unwrap()
}

#[track_caller]
pub(super) fn assert_answer(fleet: &LocalFleet, question: &FleetQuestion, text: &str) {
    let answer = answer_of_lb1(fleet, question);
    assert!(format!("{answer:?}").contains(text), "{answer:?}");
}

/// Another operator of the site, whose key has only this permission.
fn colleague(fleet: &LocalFleet, name: &str, permission: &str) -> SiteOperator {
    let operator = SiteOperator::new(fleet.scratch.path(), name, fleet.recipe("lb1"));
    fleet.anna.run(&format!("deploy keys add {} --may {permission}", operator.public_key())).shows(0, &[]);
    operator
}

/// Adds files to the purged directory all at once, and waits until their removal is held.
fn litter(fleet: &LocalFleet, host: &str, names: std::ops::Range<usize>) {
    let staged = fleet.path(host, "staged");
    fs::create_dir(&staged).unwrap();
    names.clone().for_each(|number| fs::write(staged.join(format!("{number:0>100}")), "").unwrap());
    fs::rename(staged, fleet.path(host, &format!("conf/from{}", names.start))).unwrap();
    fleet.wait_until("the removal is held", || {
        let held = mgmt_host::safety::removals::RemovalGuard::in_directory(&fleet.recipe(host).state_dir()).held();
        let last = format!("{:0>100}", names.end - 1);
        held.unwrap().iter().flat_map(|held| &held.items).any(|item| item.ends_with(&last))
    });
}

fn is_purged(fleet: &LocalFleet, host: &str) -> bool {
    fs::read_dir(fleet.path(host, "conf")).unwrap().next().is_none()
}

#[test]
fn each_action_has_its_permission_its_carriers_and_its_spelling() {
    let prune = |step| HostAction::Prune(PruneRequest { step, ..PruneRequest::listing(&[]) });
    let target = ResourceSelector::Everything;
    let actions = [
        HostAction::History(HistoryQuery { target: target.clone(), since: None, before: None, last: None }),
        HostAction::Who { target },
        HostAction::Recheck,
        HostAction::Pause { targets: Vec::new(), length_ms: 1, message: None },
        HostAction::Resume { targets: Vec::new() },
        HostAction::Holds { targets: Vec::new() },
        HostAction::Accept { targets: Vec::new(), shown: Vec::new() },
        prune(PruneStep::List),
        prune(PruneStep::Keep),
        HostAction::PruneListed { patterns: Vec::new(), keep: false, shown: Vec::new() },
    ];
    let line = |action: HostAction| {
        let all = [Carrier::Socket, Carrier::Admin, Carrier::Member, Carrier::Signed];
        let carriers: Vec<_> = all.into_iter().filter(|carrier| action.refusal(*carrier).is_none()).collect();
        let signed = OperatorAction::from(action.clone());
        assert_eq!(signed.host_action().as_ref(), Some(&action));
        format!("{:?} {carriers:?} {:?} {}\n", action.permission(), signed.authority(), to_json(signed))
    };
    expect_test::expect![[r#"
        Admin [Socket, Admin] (Deploy, true) {"act":{"history":{"before":null,"last":null,"since":null,"target":"everything"}}}
        Admin [Socket, Admin] (Deploy, true) {"act":{"who":{"target":"everything"}}}
        Order [Socket, Signed] (Command, false) {"act":"recheck"}
        Order [Signed] (Command, false) {"pause":{"length_ms":1,"message":null,"targets":[]}}
        Order [Signed] (Command, false) {"resume":{"targets":[]}}
        DeployKey [Socket, Signed] (Deploy, false) {"act":{"holds":{"targets":[]}}}
        Deploy [Signed] (Deploy, true) {"act":{"accept":{"shown":[],"targets":[]}}}
        Order [Socket, Signed] (Command, false) {"remnants":{"patterns":[]}}
        Deploy [Signed] (Deploy, true) {"act":{"prune":{"patterns":[],"shown":null,"step":"keep"}}}
        Deploy [Signed] (Deploy, true) {"prune":{"keep":false,"patterns":[],"shown":[]}}
    "#]]
    .assert_eq(&actions.map(line).concat());
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn the_advice_for_held_removals_works_with_the_keys_of_a_deploy() {
    let fleet = LocalFleet::start(&[("web1", "--label role=web")]);
    let anna = &fleet.anna;
    let on_call = colleague(&fleet, "oncall", "order");
    let ci = colleague(&fleet, "ci", "deploy");
    fleet.write_site(PURGE);
    anna.run("deploy site").shows(0, &[]);
    anna.run("on * -- resume --accept").shows(1, &["nothing to confirm"]);
    litter(&fleet, "web1", 0..1000);
    let advice = "To continue: mgmt on web1 -- confirm 'file[conf]'";
    fleet.wait_until("the table has the advice", || anna.run("status").out.contains(advice));
    anna.run("on * -- status").shows(0, &[advice]);
    fleet.recipe("web1").run_command(["status", "--local"]).shows(0, &["To continue: mgmt confirm 'file[conf]'"]);

    on_call.run("on web1 -- resume --accept").shows(77, &["must sign"]);
    on_call.run("on web1 -- recheck").shows(1, &[advice]);
    ci.run("on web1 -- recheck").shows(77, &["must sign"]);
    anna.run("on web1 -- resume conf --accept").shows(64, &["absolute path"]);
    assert!(!is_purged(&fleet, "web1"));
    ci.run("on * -- confirm")
        .shows(0, &["would remove 1000 files", "nothing was confirmed", "remnants are not listed"]);
    anna.run("on * -- confirm").shows(0, &["nothing was confirmed", "no remnants"]);
    ci.run("on * -- confirm --yes").expect_code(64);
    assert!(!is_purged(&fleet, "web1"));
    let texts = ["lb1: no held changes", "more\n  file[conf] would remove 1000 files", "web1: accepted: file[conf]"];
    ci.run("on * -- confirm file[conf] --yes").shows(0, &texts);
    fleet.wait_until("the files are removed", || is_purged(&fleet, "web1"));
    anna.run("on web1 -- who file[conf]").shows(0, &["file[conf], declared at ", "accepted by ci: would remove"]);
    assert_eq!(on_call.json("on web1 -- recheck")["answer"]["failed"], false);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn accepting_needs_a_signature_and_counts_once_for_the_hold_that_was_shown() {
    let mut fleet = LocalFleet::start(&[]);
    let on_call = colleague(&fleet, "oncall", "order");
    fleet.write_site(PURGE);
    fleet.anna.run("deploy site").shows(0, &[]);
    let accept = |fleet: &LocalFleet| {
        let list: HoldList = call_lb1(fleet, &OperatorRequest::Act(HostAction::Holds { targets: Vec::new() })).unwrap();
        HostAction::Accept { targets: Vec::new(), shown: vec![list.holds[0].digest.clone().unwrap()] }
    };
    litter(&fleet, "lb1", 0..3);
    let outdated = signed_by(&fleet, &fleet.anna, accept(&fleet).into());
    litter(&fleet, "lb1", 3..6);
    assert_eq!(answer_of_lb1(&fleet, &outdated), FleetAnswer::Answer(serde_json::json!({"digests": []})));

    let action = accept(&fleet);
    let by_socket = call_lb1::<()>(&fleet, &OperatorRequest::Act(action.clone()));
    assert!(by_socket.unwrap_err().to_string().contains("requires a signed command"));
    let unsigned = FleetQuestion::Act { hosts: "*".parse().unwrap(), action: action.clone(), time_ms: 0 };
    assert_answer(&fleet, &unsigned, "requires a signed command");
    assert_answer(&fleet, &signed_by(&fleet, &on_call, action.clone().into()), "with the `deploy` permission");
    assert!(!is_purged(&fleet, "lb1"));

    let used = signed_by(&fleet, &fleet.anna, action.into());
    assert_answer(&fleet, &used, "digests");
    fleet.wait_until("the files are removed", || is_purged(&fleet, "lb1"));
    fleet.hosts.get("lb1").kill();
    fleet.hosts.get("lb1").restart();
    assert_answer(&fleet, &used, "already ran before");
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_host_that_rolled_back_is_retried_and_an_unfinished_command_is_accepted() {
    let fleet = LocalFleet::start(&[("web1", "--label role=web")]);
    let anna = &fleet.anna;
    fleet.deploy_motd("one");
    fs::write(fleet.path("lb1", "mended"), "").unwrap();
    let noise = "x".repeat(400);
    fleet.write_site(&format!(
        "  exec: [{{name: migrate, shell: /bin/sh, cwd: 'HERE', creates: 'HERE/marker', meta: {{poll: 3600}},\n    \
         cmd: 'test -e mended || exit 1; touch marker; test ! -e broken || ! echo {noise} >&2'}}]\n"
    ));
    anna.run("deploy site --first lb1 --failures 1").shows(0, &["rolled back"]);
    let advice = "Run `mgmt on web1 -- recheck` to retry";
    fleet.wait_until("the table has the advice", || anna.run("status").out.contains(advice));
    anna.run("on web1 -- recheck").shows(1, &[advice]);
    fs::write(fleet.path("web1", "mended"), "").unwrap();
    anna.run("on web1 -- recheck").shows(0, &["web1: ", "version 2"]);

    fs::write(fleet.path("web1", "broken"), "").unwrap();
    fs::remove_file(fleet.path("web1", "marker")).unwrap();
    anna.run("on web1 -- recheck").shows(1, &[]);
    // The advice outlasts a long error.
    anna.run("on web1 -- recheck").shows(1, &["xx… To accept", "mgmt on web1 -- confirm 'exec[migrate]'"]);
    anna.run("on web1 -- resume --accept").shows(1, &["no unfinished or recreated resource was specified"]);
    anna.run("on web1 -- resume exec[migrate] --accept")
        .shows(0, &["exec[migrate] failed: ", "accepted: exec[migrate]"]);
    anna.run("on web1 -- recheck").shows(0, &[]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn an_admin_reads_the_whole_history_of_other_hosts() {
    let mut fleet = LocalFleet::start(&[("web1", "--label role=web")]);
    let anna = fleet.anna.clone();
    fleet.deploy_motd("one");
    let entry = |number| HistoryEntry {
        resource: Some("file[old]".to_owned()),
        ..HistoryEntry::note("paused", format!("\u{1b}[2J\nlb1: number {number}"))
    };
    HistoryFiles::open(&fleet.recipe("web1").state_dir()).unwrap().append((0..1000).map(entry).collect()).unwrap();
    for options in ["--resource file[old]", "--resource file[old] --last 700"] {
        let local = fleet.recipe("web1").run_command(format!("events {options}").split(' ')).shows(0, &[]).out;
        let remote = anna.run(&format!("on * -- events --since 1h {options}")).shows(0, &["number 999"]).out;
        assert_eq!(remote, local.lines().map(|line| format!("web1: {line}\n")).collect::<String>());
        assert!(!remote.contains('\u{1b}'));
    }
    assert_eq!(anna.run("on web1 -- events").shows(0, &[]).out.lines().count(), 20);
    assert_eq!(anna.run("on * -- events --since 2999-01-01").shows(0, &[]).out, "");
    assert_eq!(anna.json("on web1 -- events --resource file[motd]")["answer"]["entries"][0]["event"], "changed");

    let motd = fleet.path("web1", "motd").display().to_string();
    anna.run("on web1 -- pause file[motd]").shows(0, &[]);
    let texts = ["web1:\n  file[motd], declared at ", "file[motd]: paused until ", "lb1: no resource matches"];
    anna.run(&format!("on * -- who {motd}")).shows(0, &texts);
    anna.run("on * -- who /nothing").shows(1, &["lb1, web1: no resource matches /nothing"]);
    let member = SiteOperator::new(fleet.scratch.path(), "guest", fleet.recipe("web1"));
    for question in ["events --since 1h", "who file[motd]"] {
        assert!(!member.run(&format!("on lb1 -- {question}")).shows(1, &["the admin role"]).out.contains("motd"));
    }
    fleet.hosts.get("web1").kill();
    anna.run("on * --wait 3 -- events --since 1h").shows(1, &["lb1: 2", "web1: no answer"]);
}
