//! Properties of every change, for random clusters. The rules are written again here, independently of the code.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use mgmt_consensus::autopilot::{
    ChangeKind, ClusterView, MasterProfile, MastersPolicy, MemberHealth, MembershipChange, check_leave, check_safe,
    eligibilities, next_change, spread,
};
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_consensus::{Incarnation, PeerId, RaftId, RaftMember};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestRng, TestRunner};

const POLICY: MastersPolicy = MastersPolicy::LAN;

/// The random state of a member, healthy in most cases.
fn health() -> impl Strategy<Value = MemberHealth> {
    let silence = prop_oneof![
        8 => Just(0_u64),
        1 => select(vec![1_001_u64, 5_000, 29_999]),
        1 => select(vec![30_000_u64, 600_000, 86_400_000, 90_000_000]),
    ];
    let alive = prop_oneof![5 => Just(3_600_000_u64), 1 => select(vec![0_u64, 999, 1_000, 9_999, 10_000, 600_000])];
    let behind = prop_oneof![7 => Just(Some(0)), 1 => select(vec![Some(64), Some(65), Some(100_000), None])];
    let rare = || prop::bool::weighted(0.05);
    let zone = prop::collection::vec(select(vec!["x".to_owned(), "y".to_owned(), "z".to_owned()]), 0..3);
    let eligible = prop_oneof![9 => Just(Some(true)), 1 => select(vec![Some(false), None])];
    let profile = (eligible, any::<bool>(), zone, (rare(), rare(), rare()), 0..300_u64, 0..1_000_000_000_u64);
    let times = (silence, alive, behind, prop::bool::weighted(0.9), select(vec![1_000_u64, 3_600_000]));
    (times, 0..3_usize, rare(), profile).prop_map(|(times, downs, slow, profile)| {
        let (silent_ms, alive_ms, behind, caught_up, known_ms) = times;
        let (eligible, prefer, zone, (draining, disk_low, lost_data), sync_p99_ms, uptime_ms) = profile;
        let alive_ms = (silent_ms <= 1_000).then_some(alive_ms);
        let near = behind.is_some_and(|behind| behind <= 64) && alive_ms.is_some();
        MemberHealth {
            member: RaftMember { peer: PeerId(0), incarnation: Incarnation(0), host: String::new() },
            known_ms,
            silent_ms,
            alive_ms,
            behind,
            caught_up: caught_up && near,
            failures: downs,
            slow_ms: slow.then_some(70_000),
            profile: MasterProfile {
                eligible,
                prefer,
                zone,
                draining,
                disk_low,
                lost_data,
                sync_p99_ms: if slow { 800 } else { sync_p99_ms },
                uptime_ms,
            },
        }
    })
}

fn well(health: &mut MemberHealth) {
    (health.silent_ms, health.alive_ms, health.behind, health.caught_up) = (0, Some(3_600_000), Some(0), true);
    (health.slow_ms, health.known_ms) = (None, 3_600_000);
    let MasterProfile { prefer, zone, uptime_ms, .. } = std::mem::take(&mut health.profile);
    health.profile =
        MasterProfile { eligible: Some(true), prefer, zone, uptime_ms, sync_p99_ms: 5, ..MasterProfile::default() };
}

prop_compose! {
    fn view()(
        seats in prop::collection::vec(health(), 1..13),
        voters in 1_usize..8,
        other in prop::option::weighted(0.05, (0_usize..12, 1_usize..6)),
        ideal in select(vec![1_usize, 3, 5, 5, 5, 7]),
        quorum in prop_oneof![9 => Just(Some(100_u64)), 1 => select(vec![None, Some(1_001_u64)])],
        settled in prop::bool::weighted(0.95),
        flight in prop::bool::weighted(0.05),
        ages in (select(vec![500_u64, 10_000, 86_400_000]), select(vec![500_u64, 5_000, 86_400_000, 86_400_000])),
        transfer_ms in prop_oneof![Just(None), Just(Some(9_999_u64)), Just(Some(10_000_u64))],
    ) -> ClusterView {
        let mut seats: BTreeMap<RaftId, MemberHealth> = (1..).zip(seats).collect();
        for (id, health) in &mut seats {
            health.member.peer = PeerId(u128::from(*id));
            health.member.host = format!("h{id}");
        }
        let count = seats.len();
        let mut configs = vec![seats.keys().copied().take(voters).collect::<BTreeSet<_>>()];
        if let Some((from, size)) = other {
            configs.push(seats.keys().copied().cycle().skip(from).take(size.min(count)).collect());
        }
        let me = *configs[0].first().expect("somebody votes");
        let leader = seats.get_mut(&me).expect("the leader is a member");
        (leader.silent_ms, leader.alive_ms, leader.behind, leader.caught_up) = (0, Some(ages.0), Some(0), true);
        leader.profile.lost_data = false;
        ClusterView {
            leader: me,
            leading_ms: ages.0,
            quorum_ack_ms: quorum,
            voter_sets: configs,
            membership_committed: settled,
            change_in_flight: flight,
            change_ms: ages.1,
            transfer_ms,
            target_masters: ideal,
            members: seats,
        }
    }
}

/// Whether a member is alive and caught up. Written independently, so that a mistake in the code is not repeated here.
fn counts(view: &ClusterView, id: RaftId) -> bool {
    let Some(health) = view.members.get(&id) else { return false };
    health.alive_ms.is_some() && !health.profile.lost_data && health.behind.unwrap_or(u64::MAX) <= 64
}

fn quorum(view: &ClusterView, set: &BTreeSet<RaftId>) -> bool {
    2 * set.iter().filter(|id| counts(view, **id)).count() > set.len()
}

/// Checks the rules for a change.
fn judge(view: &ClusterView, step: &MembershipChange) -> Result<(), String> {
    let ensure = |holds: bool, what: &str| if holds { Ok(()) } else { Err(format!("{what}: {step:?}")) };
    let old = view.voter_sets.last().expect("somebody votes");
    let new = &step.voters;
    ensure(view.quorum_ack_ms.is_some_and(|age| age <= 1_000), "the leader has no quorum")?;
    ensure(!view.change_in_flight && view.membership_committed, "another change is under way")?;
    ensure(new.iter().all(|id| view.members.contains_key(id) || old.contains(id)), "unknown voter")?;
    if view.voter_sets.len() > 1 {
        ensure(step.kind == ChangeKind::Complete && new == old, "an unfinished change must be completed first")?;
    }
    if let ChangeKind::Transfer { to } = step.kind {
        ensure(new == old && old.contains(&to) && to != view.leader, "the new leader must be another master")?;
        ensure(counts(view, to) && !view.members[&to].profile.draining, "the new leader will not last")?;
        return ensure(view.transfer_ms.is_none_or(|ago| ago >= 10_000), "too soon after the last transfer");
    }
    ensure(view.voter_sets.iter().chain([new]).all(|set| quorum(view, set)), "no live quorum before or after")?;
    if step.kind == ChangeKind::Complete {
        return Ok(());
    }
    let wanted_ms = if old.len() < 3 { 1_000 } else { 10_000 };
    ensure(view.leading_ms >= wanted_ms, "the leader is too new")?;
    for id in new - old {
        let MemberHealth { alive_ms, caught_up, profile, .. } = &view.members[&id];
        ensure(alive_ms.is_some_and(|alive| alive >= wanted_ms), "a new master has not been alive for long enough")?;
        ensure(*caught_up && counts(view, id), "a new master lags")?;
        let fit = profile.eligible == Some(true) && !profile.draining && !profile.disk_low && !profile.lost_data;
        ensure(fit, "a new master is not suitable")?;
    }
    let live = |set: &BTreeSet<RaftId>| set.iter().filter(|id| counts(view, **id)).count();
    let draining = |id: &RaftId| view.members.get(id).is_some_and(|health| health.profile.draining);
    let (leave, enter) = (old - new, new - old);
    match &step.kind {
        ChangeKind::Replace { .. } | ChangeKind::Spread { .. } => {
            ensure((leave.len(), enter.len()) == (1, 1), "not one for one")?;
            let out = leave.first().and_then(|id| view.members.get(id));
            let trouble = out.is_none_or(|health| {
                let MasterProfile { draining, lost_data, eligible, .. } = health.profile;
                draining || lost_data || health.silent_ms >= 30_000 || eligible == Some(false)
            });
            let apart = spread::voter_spread(view, new) < spread::voter_spread(view, old);
            ensure(
                trouble != matches!(step.kind, ChangeKind::Spread { .. }) && (trouble || apart),
                "a master moved without a reason",
            )
        }
        ChangeKind::Grow { enter: expected } => {
            ensure(
                leave.is_empty() && enter == *expected && (1..=2).contains(&enter.len()),
                "more than two new masters",
            )?;
            ensure(
                !new.len().is_multiple_of(2) && new.len() <= view.target_masters,
                "an even number of masters, or more than configured",
            )
        }
        ChangeKind::Shrink { leave: expected } => {
            ensure(enter.is_empty() && leave == *expected && (1..=2).contains(&leave.len()), "more than two leave")?;
            ensure(!new.len().is_multiple_of(2), "an even number of masters")?;
            ensure(new.contains(&view.leader) || draining(&view.leader), "the leader must stay")?;
            let staying = old.iter().filter(|id| !draining(id)).count();
            let wished = view.target_masters == 1 || staying < 3;
            ensure(live(new) >= 2 || live(old) < 3 || wished, "only one live master of many is left")?;
            let dead = old.iter().any(|id| view.members.get(id).is_none_or(|health| health.silent_ms >= 86_400_000));
            let why =
                old.len() > view.target_masters || old.iter().any(draining) || old.len().is_multiple_of(2) || dead;
            ensure(why, "fewer masters without a reason")
        }
        ChangeKind::RemoveLearners { leave } => {
            let gone = |id: &RaftId| view.members[id].silent_ms >= 600_000 || view.members[id].profile.lost_data;
            ensure(new == old && leave.is_disjoint(old) && leave.iter().all(gone), "a removed learner may return")
        }
        ChangeKind::Complete | ChangeKind::Transfer { .. } => Ok(()),
    }
}

fn carry_out(view: &mut ClusterView, step: &MembershipChange) {
    match &step.kind {
        ChangeKind::Transfer { to } => view.leader = *to,
        ChangeKind::RemoveLearners { leave } => view.members.retain(|id, _| !leave.contains(id)),
        _ => view.voter_sets = vec![step.voters.clone()],
    }
    if !view.voters().contains(&view.leader) {
        view.leader = *view.voters().first().expect("somebody votes");
    }
    view.transfer_ms = None;
}

fn calm(view: &mut ClusterView) {
    (view.leading_ms, view.change_ms, view.transfer_ms) = (86_400_000, 86_400_000, None);
    (view.quorum_ack_ms, view.membership_committed, view.change_in_flight) = (Some(0), true, false);
}

/// Tests this many views, or ten times as many with `MGMT_SLOW=1`.
fn run(cases: u32, test: impl Fn(ClusterView) -> Result<(), TestCaseError>) -> Result<(), String> {
    let cases = if mgmt_testkit::is_slow_run() { 10 * cases } else { cases };
    // The same cases each time, so that a failure is always caused by a change of the code.
    let config = Config { cases, failure_persistence: None, ..Config::default() };
    let chance = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    TestRunner::new_with_rng(config, chance).run(&view(), test).map_err(|error| error.to_string())
}

fn judged(view: &ClusterView) -> Result<(), TestCaseError> {
    match next_change(view, &POLICY) {
        Some(step) => judge(view, &step).map_err(TestCaseError::fail),
        None => Ok(()),
    }
}

#[test]
#[ignore = "slow: .ci/run"]
fn every_change_keeps_the_rules() {
    let met = RefCell::new(BTreeMap::<String, u32>::new());
    run(8_000, |view| {
        if let Some(step) = next_change(&view, &POLICY) {
            *met.borrow_mut().entry(step.kind.to_string()).or_default() += 1;
        }
        judged(&view)
    })
    .expect("every change follows the rules");
    let met = met.into_inner();
    assert!(met.len() == 7 && met.values().all(|count| *count >= 5), "too few changes of one kind: {met:?}");
}

#[test]
fn deliberate_defects_break_the_rules() {
    for mutant in [Mutant::LaggingLearnerPromoted, Mutant::QuorumCheckSkipped, Mutant::TwoStepsInFlight] {
        let _wrong = mutant::activate(Some(mutant));
        run(20_000, |view| judged(&view)).expect_err("the defect must be noticed");
    }
}

#[test]
fn the_same_view_gives_the_same_change_with_a_reason() {
    run(500, |view| {
        let mut again = view.clone();
        again.members = view.members.iter().rev().map(|(id, health)| (*id, health.clone())).collect();
        let step = next_change(&view, &POLICY);
        prop_assert_eq!(&step, &next_change(&again, &POLICY));
        prop_assert_eq!(eligibilities(&view, &POLICY).len(), view.members.len());
        if let Some(step) = step {
            prop_assert!(!step.reason.is_empty() && step.describe(&view).contains(&step.reason));
            if step.kind.changes_membership() {
                prop_assert_eq!(check_safe(&view.voter_sets, &step.voters, &view, &POLICY), Ok(()));
            }
        }
        Ok(())
    })
    .expect("it does");
}

#[test]
fn the_changes_end_and_each_keeps_the_rules() {
    run(500, |mut view| {
        calm(&mut view);
        for _ in 0..40 {
            let Some(step) = next_change(&view, &POLICY) else { return Ok(()) };
            judge(&view, &step).map_err(TestCaseError::fail)?;
            carry_out(&mut view, &step);
        }
        Err(TestCaseError::fail("the changes never end"))
    })
    .expect("it rests");
}

#[test]
fn healthy_hosts_reach_the_target_number_of_masters() {
    run(500, |mut view| {
        calm(&mut view);
        view.members.values_mut().for_each(well);
        let wanted = view.target_masters.min(view.members.len());
        let wanted = if wanted.is_multiple_of(2) { wanted - 1 } else { wanted };
        for _ in 0..40 {
            let Some(step) = next_change(&view, &POLICY) else { break };
            carry_out(&mut view, &step);
        }
        prop_assert_eq!(next_change(&view, &POLICY), None);
        prop_assert_eq!(view.voter_sets.len(), 1);
        prop_assert_eq!(view.voters().len(), wanted);
        // The spread cannot be improved by exchanging one master, and no zone has more masters than necessary.
        let places: BTreeSet<_> = view.members.values().map(|health| health.profile.zone.first()).collect();
        let placed = view.members.values().all(|health| !health.profile.zone.is_empty());
        let enough = places.iter().all(|place| {
            view.members.values().filter(|health| health.profile.zone.first() == *place).count() >= wanted
        });
        if placed && enough {
            let most = spread::voter_spread(&view, view.voters())[0].0;
            prop_assert_eq!(most, wanted.div_ceil(places.len()));
        }
        Ok(())
    })
    .expect("they do");
}

#[test]
fn a_permitted_leave_keeps_the_mesh_running() {
    run(500, |view| {
        let mut view = view;
        calm(&mut view);
        view.members.values_mut().for_each(|health| health.profile.draining = false);
        for id in view.members.keys().copied().collect::<Vec<_>>() {
            if check_leave(&view, &POLICY, id).is_err() || !view.is_voter(id) {
                continue;
            }
            let mut left = view.clone();
            left.members.get_mut(&id).expect("the member exists").profile.draining = true;
            left.members.values_mut().for_each(|health| health.known_ms = 3_600_000);
            for _ in 0..40 {
                let Some(step) = next_change(&left, &POLICY) else { break };
                carry_out(&mut left, &step);
            }
            prop_assert!(!left.is_voter(id), "{} may leave, but stays a master: {:?}", id, left);
            prop_assert!(quorum(&left, left.voters()), "no quorum after the member has left");
        }
        Ok(())
    })
    .expect("they can");
}
