//! The loop that carries out the decisions of [`crate::autopilot`]. On the leader it observes the members, decides on a
//! change, makes it, and starts again. On other members it only discards old observations.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::select;
use openraft::AsyncRuntime;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::autopilot::release::ReleaseRequests;
use crate::autopilot::{
    ChangeKind, ClusterView, HealthTracker, MasterProfile, MastersPolicy, MembershipChange, next_change,
};
use crate::feeder::census::HostCensus;
use crate::identity::RaftId;
use crate::machine::StateMachine;
use crate::platform::Platform;
use crate::replica::Replica;
use crate::replica::change::MembershipError;
use crate::types::RaftMember;

/// How long candidates may take to prepare.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long candidates count as prepared. A candidate that has not become a master by then deletes what it was given.
const PREPARED_VALID_MS: u64 = 30_000;

/// The result of preparing candidates.
pub type PreparationFuture<'a> = Pin<Box<dyn Future<Output = Result<(), String>> + Send + 'a>>;

/// What is known about the members beyond the log: what they report, and what is configured.
pub trait AutopilotHooks: Send + Sync + 'static {
    /// What matters for choosing masters, for each of these members. Unknown members are left out.
    fn profiles(&self, members: &BTreeMap<RaftId, RaftMember>) -> BTreeMap<RaftId, MasterProfile>;

    /// The configured number of masters: 1, 3, 5 or 7.
    fn target_masters(&self) -> usize;

    /// Gives learners what they need as masters, before a change makes them voters. The leader continues to observe the
    /// members meanwhile, and decides the change again once they are ready. Called again after half a minute if they
    /// are still to become masters.
    ///
    /// # Errors
    /// The reason, for the log. The change is not made now, and will be decided again.
    fn prepare(&self, _newcomers: Vec<(RaftId, RaftMember)>) -> PreparationFuture<'_> {
        Box::pin(async { Ok(()) })
    }

    /// Called after each observation, with the change that will follow from it.
    fn on_observation(&self, _census: &ClusterView, _step: Option<&MembershipChange>) {}

    /// Called with the result of a change.
    fn on_result(&self, _step: &MembershipChange, _result: &Result<(), MembershipError>) {}
}

/// Chooses the masters until the replica stops.
pub async fn run_autopilot<G: Platform, M: StateMachine>(
    replica: Replica<G, M>,
    hooks: Arc<dyn AutopilotHooks>,
    policy: MastersPolicy,
) {
    let delay = Duration::from_millis(policy.check_interval_ms);
    let mut health_tracker = HealthTracker::new(policy);
    let preparation = Arc::<VoterPreparation>::default();
    while !replica.has_stopped() {
        run_once(&replica, &hooks, &mut health_tracker, &preparation);
        let delay = pin!(replica.sleep_until_beat(delay));
        let _whichever = select(delay, pin!(preparation.ready.notified())).await;
    }
}

fn run_once<G: Platform, M: StateMachine>(
    replica: &Replica<G, M>,
    hooks: &Arc<dyn AutopilotHooks>,
    health_tracker: &mut HealthTracker,
    preparation: &Arc<VoterPreparation>,
) {
    let Some(seen) = replica.leader_observation() else {
        health_tracker.reset();
        preparation.clear();
        *replica.0.releases.lock() = ReleaseRequests::default();
        *replica.0.feeder.census.lock() = HostCensus::default();
        return;
    };
    let mut profiles = hooks.profiles(&seen.members);
    for former in obsolete_members(&seen.members).into_iter().chain(replica.rolled_back_members()) {
        profiles.entry(former).or_default().lost_data = true;
    }
    // A leader with a full disk accepts no proposals.
    if replica.is_full() {
        // A master that is merely low on space can still write, so it is better than no successor.
        let others: Vec<_> = seen.voter_sets.iter().flatten().filter(|id| **id != replica.id()).collect();
        if others.iter().all(|id| profiles.get(id).is_some_and(|profile| profile.disk_low)) {
            for id in others {
                profiles.entry(*id).or_default().disk_low = false;
            }
        }
        profiles.entry(replica.id()).or_default().disk_low = true;
    }
    let mut view = health_tracker.observe(&seen, &profiles, hooks.target_masters());
    replica.0.releases.lock().mark_draining(&mut view, health_tracker.policy(), seen.now_ms);
    let release = replica.review_attached_hosts(&view, health_tracker.policy());
    let step = next_change(&view, health_tracker.policy()).or(release);
    hooks.on_observation(&view, step.as_ref());
    let Some(step) = step else { return };
    let newcomers = new_voters(&step, &view, &seen.members);
    if !preparation.prepared::<G>(hooks, newcomers, seen.now_ms) {
        return;
    }
    tracing::info!(step = step.describe(&view), "changing the masters");
    if matches!(step.kind, ChangeKind::Transfer { .. }) {
        health_tracker.record_transfer(seen.now_ms);
    }
    // In a task of its own: a change may wait for a member's disk, and the leader must continue to observe the members.
    let (replica, hooks) = (replica.clone(), hooks.clone());
    drop(<G::Runtime as AsyncRuntime>::spawn(async move {
        let result = apply_change(&replica, &step, seen.membership_index).await;
        if let Err(error) = &result {
            tracing::info!(%error, "could not change the masters; deciding again");
        }
        hooks.on_result(&step, &result);
    }));
}

/// The members that become voters with this change.
fn new_voters(
    step: &MembershipChange,
    view: &ClusterView,
    members: &BTreeMap<RaftId, RaftMember>,
) -> Vec<(RaftId, RaftMember)> {
    if !step.kind.changes_membership() {
        return Vec::new();
    }
    let new = step.voters.iter().filter(|id| !view.is_voter(**id));
    new.filter_map(|id| Some((*id, members.get(id)?.clone()))).collect()
}

/// Prepares candidates before they become voters. That needs their disks and the network. The change is not made right
/// after it, because it would be based on an old observation; it is decided again.
#[derive(Default)]
struct VoterPreparation {
    /// The prepared candidates, and since when.
    prepared: Mutex<BTreeMap<RaftId, u64>>,
    busy: AtomicBool,
    ready: Notify,
}

impl VoterPreparation {
    /// Whether all of these candidates are prepared. If not, starts to prepare them, unless others are being prepared.
    fn prepared<G: Platform>(
        self: &Arc<Self>,
        hooks: &Arc<dyn AutopilotHooks>,
        mut newcomers: Vec<(RaftId, RaftMember)>,
        now_ms: u64,
    ) -> bool {
        {
            let mut prepared = self.lock();
            prepared.retain(|_, at_ms| now_ms.saturating_sub(*at_ms) < PREPARED_VALID_MS);
            newcomers.retain(|(id, _)| !prepared.contains_key(id));
        }
        if newcomers.is_empty() {
            return true;
        }
        if self.busy.swap(true, Ordering::Relaxed) {
            return false;
        }
        let ids: Vec<RaftId> = newcomers.iter().map(|(id, _)| *id).collect();
        let hooks = hooks.clone();
        let mut preparing = Box::pin(async move { hooks.prepare(newcomers).await });
        // If there is nothing to prepare, the change can be made at once.
        if let Some(result) = (&mut preparing).now_or_never() {
            return self.finish_preparation(&result, &ids, now_ms);
        }
        let chamber = self.clone();
        drop(<G::Runtime as AsyncRuntime>::spawn(async move {
            let result = <G::Runtime as AsyncRuntime>::timeout(PREPARE_TIMEOUT, preparing).await;
            let result = result.unwrap_or_else(|_| Err(format!("not ready within {PREPARE_TIMEOUT:?}")));
            if chamber.finish_preparation(&result, &ids, now_ms) {
                chamber.ready.notify_one();
            }
        }));
        false
    }

    fn finish_preparation(&self, result: &Result<(), String>, ids: &[RaftId], now_ms: u64) -> bool {
        match result {
            Ok(()) => self.lock().extend(ids.iter().map(|id| (*id, now_ms))),
            Err(why) => tracing::info!(?ids, why, "cannot prepare learners to become masters; trying again"),
        }
        self.busy.store(false, Ordering::Relaxed);
        result.is_ok()
    }

    fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<RaftId, u64>> {
        self.prepared.lock()
    }
}

/// Former members of hosts that have returned with a new id. For each host name all ids but the highest are obsolete.
fn obsolete_members(members: &BTreeMap<RaftId, RaftMember>) -> Vec<RaftId> {
    let newest: BTreeMap<&str, RaftId> = members.iter().map(|(id, member)| (member.host.as_str(), *id)).collect();
    members.iter().filter(|(id, member)| newest[member.host.as_str()] != **id).map(|(id, _)| *id).collect()
}

async fn apply_change<G: Platform, M: StateMachine>(
    replica: &Replica<G, M>,
    step: &MembershipChange,
    decided_on: u64,
) -> Result<(), MembershipError> {
    match &step.kind {
        ChangeKind::Complete => replica.complete_change(decided_on).await,
        ChangeKind::Transfer { to } => replica.transfer_leadership(*to).await,
        ChangeKind::RemoveLearners { leave } => replica.remove_learners(leave.clone(), decided_on).await,
        ChangeKind::Replace { .. }
        | ChangeKind::Grow { .. }
        | ChangeKind::Shrink { .. }
        | ChangeKind::Spread { .. } => replica.set_voters(step.voters.clone(), decided_on).await,
    }
}
