//! One run of a seed. A group forms, clients work, and faults happen. Then all faults end: the group must become
//! stable, serve requests, and have broken no rule.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use mgmt_consensus::autopilot::MastersPolicy;
use mgmt_consensus::replica::settings::RaftSettings;
use mgmt_consensus::testing::SimRuntime;
use mgmt_consensus::transport::memory::{MemoryNetwork, PathProperties};
use mgmt_consensus::wire::{NO_RAFT_ID, RaftRole};
use mgmt_testkit::random::Random;
use openraft::AsyncRuntime as _;

use crate::agents::{self, GraphEditor, SimAgents};
use crate::attached;
use crate::checks::Violation;
use crate::checks::invariants::SimObservation;
use crate::client::SimClient;
use crate::faults::{CAPACITY, FaultInjector};
use crate::host::{SimEnvironment, SimHost};
use crate::host_runtime::last_panic;
use crate::observed_transport::MessageFact;
use crate::plan::SimulationPlan;
use crate::run::SimulationRun;
use crate::run_record::{RunRecord, RunStatistics};
use crate::trace::RunTrace;
use crate::watcher::SimWatcher;

/// Virtual time in which a group must become stable after the last fault.
const STABLE_TIME_MAX: Duration = Duration::from_secs(120);
/// Virtual time for each of: ten writes and reads after the last fault, equal logs on all hosts, and up-to-date
/// watchers.
const SERVE_TIME_MAX: Duration = Duration::from_secs(15);
/// The pause between two checks of all hosts.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Operations that must succeed after the last fault.
const FINAL_OPERATIONS: usize = 10;

/// The result of a run.
#[derive(Default)]
pub(crate) struct RunResult {
    /// The first rule that was broken, if any.
    pub(crate) broken: Option<Violation>,
    /// Statistics of the run.
    pub(crate) tally: RunStatistics,
    /// The hash and the number of lines of the trace.
    pub(crate) sum: (u64, u64),
    /// The end of the trace.
    pub(crate) last: Vec<String>,
}

/// Runs a plan to its end, or until a rule is broken.
pub(crate) fn run(plan: SimulationPlan, aloud: bool) -> RunResult {
    let mut runtime = SimRuntime::with_seed(plan.seed);
    let mut trace = None;
    let ran = catch_unwind(AssertUnwindSafe(|| {
        let trace = &mut trace;
        runtime.block_on(async move {
            let begun = RunTrace::start(aloud);
            *trace = Some(begun.clone());
            simulate(plan, RunRecord::new(begun)).await
        })
    }));
    let (broken, tally) = match ran {
        Ok(ended) => ended,
        Err(_) => {
            let what = last_panic();
            (Some(Violation { rule: "the simulation does not panic", evidence: what }), RunStatistics::default())
        }
    };
    // Tasks that are left may panic when they are dropped, because their counterparts are gone.
    let dropped = catch_unwind(AssertUnwindSafe(|| drop(runtime)));
    let broken =
        broken.or_else(|| dropped.err().map(|_| Violation { rule: "the simulation ends", evidence: last_panic() }));
    let (sum, last) = trace.map(|trace| (trace.hash(), trace.last())).unwrap_or_default();
    RunResult { broken, tally, sum, last }
}

/// A fast policy, so that a run has many changes. The proportions are those of [`Policy::LAN`].
pub(crate) fn policy() -> MastersPolicy {
    MastersPolicy {
        check_interval_ms: 200,
        caught_up_ms_min: 300,
        stable_few_ms: 400,
        stable_ms: 1_500,
        delay_ms: 700,
        failed_ms: 3_000,
        down_ms: 5_000,
        learner_dead_ms: 8_000,
        removal_delay_ms: 1_000,
        shrink_ms: 60_000,
        spread_quiet_ms: 5_000,
        spread_delay_ms: 2_000,
        transfer_delay_ms: 1_500,
        ..MastersPolicy::LAN
    }
}

fn settings(plan: &SimulationPlan) -> RaftSettings {
    RaftSettings { snapshot_entries: plan.snapshot_entries, entries_kept: plan.kept_entries, ..RaftSettings::LAN }
}

async fn simulate(plan: SimulationPlan, book: RunRecord) -> (Option<Violation>, RunStatistics) {
    let mut random = Random::at(plan.seed ^ 0x5eed);
    let network = MemoryNetwork::new(random.next_u64());
    network.set_paths(PathProperties { delay: plan.hop, jitter: plan.hop, ..PathProperties::default() });
    let ear = {
        let book = book.clone();
        Arc::new(move |heard| match heard {
            MessageFact::Observed(sighting) => book.observe(&sighting),
            MessageFact::Entry { index, term, writer, sum, membership } => {
                book.observe(&SimObservation::EntrySent { index, term, writer, entry: sum });
                if let Some(all) = &membership {
                    let votes = |id: &u64| all.get_joint_config().iter().any(|set| set.contains(id));
                    book.observe(&SimObservation::Places(
                        all.nodes().map(|(id, member)| (*id, member.host.clone(), votes(id))).collect(),
                    ));
                }
                book.entry(index, (term, writer), membership.map(|membership| membership.get_joint_config().clone()));
            }
        })
    };
    let whole = plan.edit_pause_max.map(|_| SimAgents::new(book.clone(), random.fork()));
    let site = SimEnvironment::new(book.clone(), network, settings(&plan), policy(), &plan, ear, whole);
    let mut hosts = Vec::new();
    for number in 0..plan.hosts {
        let mut host = SimHost::new(number, &mut random, CAPACITY);
        host.disk.set_sync_latency(plan.sync_max / 10, plan.sync_max);
        host.start(&site, number == 0);
        hosts.push(host);
    }
    let stage = SimulationRun::new(site, plan, hosts);
    drop(SimRuntime::spawn(monitor(stage.clone())));
    let until = match run_phases(&stage, &mut random).await {
        Ok(until) => until,
        Err(stuck) => {
            // Unless the group is stuck because a rule was broken before.
            if book.violation().is_none() {
                book.report_violation(stuck);
            }
            0
        }
    };
    let tally = if book.violation().is_some() { RunStatistics::default() } else { book.check_all(until) };
    for host in stage.all().iter_mut() {
        host.kill(stage.site(), false);
    }
    SimRuntime::sleep(Duration::from_millis(1)).await;
    (book.violation(), tally)
}

fn not_reached(law: &'static str, stage: &SimulationRun) -> Violation {
    let hosts = stage.all();
    let what = |host: &SimHost| match host.replica() {
        None => format!("h{} no part (runs: {}, gone: {})", host.number, host.life.is_some(), host.gone),
        Some(part) => {
            let standing = part.status();
            format!(
                "h{} id {} {:?} term {} leader {:?} voters {:?} members {:?} last {:?} applied {:?} {:?} {:?}",
                host.number,
                standing.id,
                standing.role,
                standing.term,
                standing.leader,
                standing.voters(),
                standing.members().map(|(id, _)| id).collect::<Vec<_>>(),
                standing.last,
                standing.applied,
                standing.fault,
                part.feed()
            )
        }
    };
    let what: Vec<_> = hosts.iter().map(what).collect();
    Violation { rule: law, evidence: format!("ideal {}\n  {}", stage.site().ideal(), what.join("\n  ")) }
}

/// Starts a part of the workload. Its panic ends the run with the panic's message, not with a later timeout.
fn spawn_actor(stage: &SimulationRun, actor: impl Future<Output = ()> + Send + 'static) {
    let (stage, mut actor) = (stage.clone(), Box::pin(actor));
    drop(SimRuntime::spawn(poll_fn(move |context| {
        catch_unwind(AssertUnwindSafe(|| actor.as_mut().poll(context))).unwrap_or_else(|_| {
            stage.book().report_violation(Violation { rule: "the simulation does not panic", evidence: last_panic() });
            Poll::Ready(())
        })
    })));
}

/// The whole run, from the first election to the last answer. Returns the index that all hosts have applied.
async fn run_phases(stage: &SimulationRun, random: &mut Random) -> Result<u64, Violation> {
    let plan = stage.plan().clone();
    let led = |stage: &SimulationRun| {
        stage.running_host(0).is_some_and(|asked| asked.replica.status().role == RaftRole::Leader)
    };
    if !stage.wait(STABLE_TIME_MAX, led).await {
        return Err(not_reached("a group is founded", stage));
    }
    // In some runs the faults begin before the group is complete.
    if random.chance(60) && !stage.wait(STABLE_TIME_MAX, is_stable).await {
        return Err(not_reached("a group is completed", stage));
    }
    for number in 0..plan.clients {
        spawn_actor(stage, SimClient::new(number, stage.clone(), random.fork()).run());
    }
    for _ in 0..plan.watchers {
        spawn_actor(stage, SimWatcher::new(stage.clone(), random.fork()).run());
    }
    if let Some(pause_max) = plan.edit_pause_max {
        spawn_actor(stage, GraphEditor::new(stage.clone(), random.fork(), pause_max).run());
    }
    let mut nemesis = FaultInjector::new(stage.clone(), random.fork());
    nemesis.run().await;
    nemesis.end_all();
    // No fault has destroyed a majority of logs. The final checks of the history find any acknowledged write that is lost.
    if !stage.wait(STABLE_TIME_MAX, is_stable).await {
        return Err(not_reached("a healed group recovers without an operator", stage));
    }
    stage.end_workload();
    let begun = stage.now();
    let mut served = 0;
    let mut client = SimClient::new(plan.clients, stage.clone(), random.fork());
    while served < FINAL_OPERATIONS && !stage.is_broken() {
        served += usize::from(client.write_and_read().await);
        if u128::from(stage.now() - begun) > SERVE_TIME_MAX.as_nanos() {
            return Err(not_reached("a healed group serves", stage));
        }
    }
    agents::check(stage, STABLE_TIME_MAX).await?;
    // Clients that still wait get an answer or give up.
    if !stage.wait(SERVE_TIME_MAX, |stage| stage.clients_ended() && logs_are_equal(stage)).await {
        return Err(not_reached("a healed group converges", stage));
    }
    let has_retried = |host: &SimHost| host.replica().and_then(|part| part.group()?.snapshot_failure()).is_none();
    if !stage.wait(SERVE_TIME_MAX, |stage| stage.all().iter().all(has_retried) && logs_are_equal(stage)).await {
        return Err(not_reached("a failed snapshot is retried", stage));
    }
    compare_states(stage).await?;
    let until = stage.book().highest();
    stage.set_until(until);
    if !stage.wait(SERVE_TIME_MAX, SimulationRun::watchers_ended).await {
        return Err(not_reached("watches receive everything", stage));
    }
    if plan.eligible.is_some() {
        attached::check_rest(stage).await?;
    }
    Ok(until)
}

/// Whether there is one leader, the right number of live voters, and no other members. There is one exception: three
/// voters stay if one is lost for good and no host can replace it, because the other two still keep two copies.
fn is_stable(stage: &SimulationRun) -> bool {
    let hosts = stage.all();
    let present: Vec<&SimHost> = hosts.iter().filter(|host| !host.gone).collect();
    let parts: Vec<_> = present.iter().filter_map(|host| host.replica()).collect();
    let standings: Vec<_> = parts.iter().map(|part| part.status()).collect();
    let ids: BTreeSet<u64> = standings.iter().map(|standing| standing.id).filter(|id| *id != NO_RAFT_ID).collect();
    let eligible = present.iter().filter(|host| stage.site().may_lead(host.number)).count();
    let mut leaders = standings.iter().filter(|standing| standing.role == RaftRole::Leader);
    let (Some(leader), None) = (leaders.next(), leaders.next()) else { return false };
    let voters = leader.voters();
    let members: BTreeSet<u64> = leader.members().map(|(id, _)| id).collect();
    let most = stage.site().ideal().min(eligible);
    let wanted = if most % 2 == 1 { most } else { most - 1 };
    let lost: BTreeSet<u64> = voters.iter().flatten().filter(|id| !ids.contains(id)).copied().collect();
    let wanted = if wanted == 1 && lost.len() == 1 { 3 } else { wanted };
    let known: BTreeSet<u64> = ids.union(&lost).copied().collect();
    let settled = leader.membership.log_id() == leader.committed_membership.log_id();
    parts.len() == present.len()
        && stage.site().names().draining.is_empty()
        && settled
        && members == known
        && (stage.site().eligible.is_none() || ids.len() == eligible.min(2 * stage.site().ideal()))
        && voters.len() == 1
        && voters[0].len() == wanted
        && lost.len() <= usize::from(wanted == 3 && eligible == 2)
        && standings.iter().all(|standing| standing.leader == Some(leader.id))
}

/// Whether all hosts have applied the same last entry.
fn logs_are_equal(stage: &SimulationRun) -> bool {
    let hosts = stage.all();
    let parts = hosts.iter().filter(|host| !host.gone).map(|host| host.replica());
    let places: Option<BTreeSet<_>> =
        parts.map(|part| part.map(|part| (part.status().last, part.status().applied))).collect();
    places.is_some_and(|places| places.len() == 1 && places.iter().all(|(last, applied)| last == applied))
}

/// Compares the states of all hosts. Each takes a snapshot, whose hash the book compares too.
async fn compare_states(stage: &SimulationRun) -> Result<(), Violation> {
    let mut states = BTreeMap::new();
    for host in 0..stage.hosts() {
        let Some(asked) = stage.running_host(host) else { continue };
        let (revision, found) = crate::translate::read(&asked.shared, "");
        states.insert(host, (revision, found));
        let Some(group) = asked.replica.group() else { continue };
        let frozen = asked.life.run(async move { group.snapshot().await }).await;
        if !matches!(frozen, Some(Ok(()))) {
            return Err(not_reached("a healed group takes snapshots", stage));
        }
    }
    let mut all = states.iter();
    let Some((first, state)) = all.next() else { return Ok(()) };
    match all.find(|(_, other)| *other != state) {
        None => Ok(()),
        Some((other, _)) => {
            Err(Violation { rule: "states are equal", evidence: format!("h{first} and h{other} differ") })
        }
    }
}

/// Checks all hosts periodically: leaders, live hosts, panics.
async fn monitor(stage: SimulationRun) {
    let mut judged = 0;
    loop {
        SimRuntime::sleep(CHECK_INTERVAL).await;
        let now = stage.now();
        let mut leads = Vec::new();
        {
            let mut hosts = stage.all();
            for host in hosts.iter_mut() {
                for panic in host.panics() {
                    let what = format!("h{}: {panic}", host.number);
                    stage.book().report_violation(Violation { rule: "nothing panics", evidence: what });
                }
                let Some(part) = host.replica().filter(|_| host.is_running()) else { continue };
                if let Some(feed) = part.feed() {
                    attached::check_age(stage.book(), host.number, part.status().applied, feed.age);
                    continue;
                }
                let standing = part.status();
                stage.site().record_alive(host.number, standing.id, now);
                if standing.role == RaftRole::Leader {
                    leads.push((
                        host.number,
                        SimObservation::Leads { id: standing.id, term: standing.term, last: standing.last },
                    ));
                    if standing.term > judged {
                        judged = standing.term;
                        stage.book().leader();
                        let line = format!("leads as {} in term {}", standing.id, standing.term);
                        stage.book().trace().line(Some(host.number), line);
                    }
                }
            }
        }
        // All leaders are recorded for the same moment, before the next await.
        leads.iter().for_each(|(_, sighting)| stage.book().observe(sighting));
        for (host, _) in leads {
            remove_drained_hosts(&stage, host).await;
        }
    }
}

/// Acts as an operator: removes hosts that are asked to leave as soon as they do not vote.
async fn remove_drained_hosts(stage: &SimulationRun, leader: usize) {
    let Some(asked) = stage.running_host(leader).filter(|asked| !asked.life.is_paused()) else { return };
    let standing = asked.replica.status();
    let votes: BTreeSet<u64> = standing.voters().into_iter().flatten().collect();
    let draining = stage.site().names().draining.clone();
    for host in draining {
        let peer = stage.site().names().peers[&host];
        let ids: BTreeSet<u64> =
            standing.members().filter(|(_, member)| member.peer == peer).map(|(id, _)| id).collect();
        if ids.iter().any(|id| votes.contains(id)) {
            continue;
        }
        let Some(part) = asked.replica.group() else { return };
        let at = standing.membership.log_id().as_ref().map_or(0, |id| id.index);
        let done = ids.is_empty() || {
            let removed = asked.life.run(async move { part.remove_learners(ids, at).await });
            matches!(SimRuntime::timeout(Duration::from_secs(2), removed).await, Ok(Some(Ok(()))))
        };
        if done {
            let mut hosts = stage.all();
            hosts[host].kill(stage.site(), false);
            hosts[host].gone = true;
            stage.site().names().draining.remove(&host);
            stage.book().trace().line(Some(host), "has left");
        }
    }
}
