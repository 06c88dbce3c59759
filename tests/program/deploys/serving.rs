//! Rollouts that count the hosts in service, and that wait for an operator.

use std::collections::BTreeSet;
use std::time::Duration;

use mgmt_agent::deploy::leader::rollout::{RolloutHost, RolloutStep, apply_decision, decide_rollout};
use mgmt_agent::deploy::records::{HostReport, HostService, HostStage, OfferReport, Rollout, RolloutState};
use mgmt_agent::deploy::signed::command::DeployDecision;
use mgmt_agent::deploy::signed::manifest::DeployManifest;

use super::local_fleet::LocalFleet;
use super::signers::{manifest, new_site};

/// A rollout in which every host passes verification. Hosts named `down…` stay out of service, `heal…` ones serve once
/// they have the version, `off…` ones are offline, and `db…` ones announce nothing.
struct Play {
    version: DeployManifest,
    rollout: Rollout,
    hosts: Vec<RolloutHost>,
}

impl Play {
    /// The first host is the canary.
    fn new(names: &str, stop_after: Option<&str>) -> Self {
        let backends = || BTreeSet::from(["backends".to_owned()]);
        let host = |name: &str| {
            let service = match &name[..2] {
                "db" => HostService::default(),
                "do" | "he" | "of" => HostService { withdrawn: backends(), ..HostService::default() },
                _ => HostService { serving: backends(), ..HostService::default() },
            };
            let is_offline = name.starts_with("off");
            let offer = OfferReport {
                stage: HostStage::Planned,
                changes: 1,
                interrupts: backends(),
                ..OfferReport::waiting(1, "")
            };
            RolloutHost {
                name: name.to_owned(),
                is_master: false,
                silent: Duration::from_secs(if is_offline { 3600 } else { 0 }),
                report: HostReport { offer: (!is_offline).then_some(offer), ..HostReport::default() },
                service,
                permit: None,
            }
        };
        let version = DeployManifest {
            canary: names.split(' ').next().map(str::to_owned),
            stop_after: stop_after.map(|text| text.parse().unwrap()),
            ..manifest(&new_site("prod").1, 1)
        };
        let rollout = Rollout { number: 1, state: RolloutState::InProgress, ..Rollout::default() };
        Self { version, rollout, hosts: names.split(' ').map(host).collect() }
    }

    /// Returns the batches until no permit follows, separated by bars.
    fn batches(&mut self) -> String {
        let mut batches = Vec::new();
        loop {
            let RolloutStep { rollout, permits } =
                decide_rollout(&self.version, &self.rollout, &self.hosts, Duration::ZERO);
            self.rollout = rollout;
            if permits.is_empty() {
                return batches.join(" | ");
            }
            for host in &mut self.hosts {
                let Some(permit) = permits.get(&host.name) else { continue };
                host.permit = Some((permit.clone(), Duration::ZERO));
                host.report.offer.as_mut().unwrap().stage = HostStage::Verified;
                if host.name.starts_with("heal") {
                    host.service.serving = std::mem::take(&mut host.service.withdrawn);
                }
            }
            batches.push(Vec::from_iter(permits.into_keys()).join(" "));
        }
    }

    fn decide(&mut self, decision: DeployDecision) {
        self.rollout = apply_decision(&self.version, &self.rollout, &self.hosts, decision, "anna").unwrap().rollout;
    }
}

#[test]
fn the_last_serving_host_waits_until_an_operator_continues() {
    for (names, before) in
        [("down1 web1", "down1"), ("web1 down1", ""), ("web1 off1", ""), ("db1 web1 down1", "db1 | down1")]
    {
        let mut play = Play::new(names, None);
        assert_eq!(play.batches(), before, "{names}");
        assert_eq!(play.rollout.state, RolloutState::Stopped, "{names}");
        assert!(play.rollout.why.starts_with("restarting web1 would cause an outage"), "{}", play.rollout.why);
        play.decide(DeployDecision::Continue);
        assert!(play.batches().starts_with("web1"), "{names}");
        assert_eq!(play.rollout.state, RolloutState::Done, "{names}");
    }
}

#[test]
fn a_rollout_does_not_stop_for_a_single_host_a_healed_peer_or_a_reload() {
    let mut reload = Play::new("web1 down1", None);
    reload.hosts[0].report.offer.as_mut().unwrap().interrupts.clear();
    for (mut play, batches) in [
        (Play::new("web1 db1", None), "web1 | db1"),
        (Play::new("heal1 web1", None), "heal1 | web1"),
        (reload, "web1 | down1"),
    ] {
        assert_eq!(play.batches(), batches);
        assert_eq!(play.rollout.state, RolloutState::Done, "{batches}");
    }
}

#[test]
fn hosts_that_are_out_of_service_go_first_and_shrink_the_batch() {
    let batches = |names| Play::new(names, None).batches();
    assert_eq!(batches("w1 w2 w3 w4 w5 w6 w7 w8"), "w1 | w2 | w3 w4 | w5 w6 | w7 w8");
    assert_eq!(batches("w1 w2 w3 w4 w5 w6 w7 down1"), "w1 | down1 | w2 | w3 | w4 | w5 | w6 | w7");
}

#[test]
fn two_backends_never_restart_together_even_in_different_groups() {
    let mut play = Play::new("db1 db2 db3 db4 db5 db6 w1 w2", None);
    for host in &mut play.hosts[6..] {
        host.report.offer.as_mut().unwrap().group.clone_from(&host.name);
    }
    let batches = play.batches();
    assert!(batches.starts_with("db1 | w1 | w2"), "{batches}");
}

#[test]
fn a_planned_stop_comes_after_a_canary_that_serves_or_after_the_chosen_hosts() {
    for (names, stop_after, before, after) in [
        ("w1 w2 w3", "canary", "w1", "w2 | w3"),
        ("down1 w1 w2", "canary", "down1 | w1", "w2"),
        ("stage1 w1 stage2 w2", "stage*", "stage1 | stage2", "w1 | w2"),
        ("db1 off1", "db1", "db1", ""),
    ] {
        let mut play = Play::new(names, Some(stop_after));
        assert_eq!(play.batches(), before);
        assert!(play.rollout.awaits_operator() && play.rollout.done.is_none(), "{names}: {:?}", play.rollout);
        assert_eq!(play.batches(), "", "{names}");
        play.decide(DeployDecision::Continue);
        assert_eq!(play.batches(), after);
        assert_eq!(play.rollout.state, RolloutState::Done, "{names}");
    }
}

#[test]
fn continuing_an_earlier_stop_does_not_pass_the_planned_one() {
    let mut play = Play::new("stage1 w1", Some("stage1"));
    play.decide(DeployDecision::Stop);
    play.decide(DeployDecision::Continue);
    assert_eq!(play.batches(), "stage1");
    assert!(play.rollout.awaits_operator());
}

#[test]
fn a_deploy_waits_after_staging_without_a_warning_and_a_rollback_soaks_briefly() {
    let mut fleet = LocalFleet::start(&[("stage1", "--label stage=staging")]);
    fleet.deploy_motd("one");
    fleet.write_motd(&fleet.anna, "two");
    fleet.anna.run("deploy site --stop-after stage=stagin").shows(1, &["cannot choose a canary"]);
    fleet.anna.run("deploy site --stop-after stage=staging").shows(0, &["Deploy waiting: 1 updated, 1 not started"]);
    assert_eq!(fleet.read("stage1", "motd").as_deref(), Some("two"));

    fleet.join_all(&[("web1", "")]);
    fleet.wait_for_motd("web1", "one");
    assert_eq!(fleet.read("lb1", "motd").as_deref(), Some("one"));
    let status = fleet.anna.json("deploy status");
    assert_eq!((&status["state"], &status["waiting"]), (&"open".into(), &true.into()));
    fleet.recipe("stage1").run_command(["status", "--check"]).shows(0, &["MGMT OK"]);
    fleet.anna.run("deploy site").shows(75, &["is waiting for `mgmt deploy continue`"]);

    fleet.anna.run("deploy continue").shows(0, &["All hosts run version 2"]);
    fleet.anna.run("deploy restart nginx").shows(1, &["nothing to restart"]);

    fleet.anna.run("deploy site --soak 10m").shows(0, &["All hosts run version 3"]);
    assert_eq!(fleet.anna.json("deploy rollback 3 --plan")["soak_ms"], 15_000);
}
