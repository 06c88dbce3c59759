//! One vertex as the schedule sees it: its state, and what it does next after each result.
//!
//! Events have numbers, called revisions. The vertex stores the revision of its last event, and the revision up to
//! which it was checked. Only when both are equal is there nothing left to check. So an event that arrives while the
//! vertex is busy is not lost, and ten events at once cost one check. Pending refreshes are counted in the same way.

use std::sync::Arc;
use std::time::Duration;

use crate::clock::Moment;
use crate::failed_repairs::DeclarationDigest;
use crate::graph::Vertex;
use crate::graph::later_packages::PackageRank;
use crate::graph::meta::{Meta, Semaphore};
use crate::id::Id;
use crate::reason::{Deferral, Reason};
use crate::report::{ReportKind, VertexState};
use crate::resource::{Applied, Cause, CheckEffect, Fault, FaultEffect, RepairTarget, ResourceTraits};
use crate::schedule::ScheduleOptions;
use crate::schedule::backoff::echoes::EchoDetector;
use crate::schedule::backoff::{ExponentialBackoff, RECHECK_DELAY_MAX, RECHECK_DELAY_MIN, RepairThrottle, TokenBucket};
use crate::schedule::convergence::Activity;
use crate::schedule::flapping::{FlapDetector, RepairDecision};
pub use crate::schedule::phases::{ActionKind, CheckSummary};
pub(crate) use crate::schedule::phases::{FollowUp, LastCheck, Phase};
use crate::schedule::repair_chain::RepairChain;

/// Events that keep a vertex at work for this long are no mere echo of its own repair.
const STEADY_WORK_MIN: Duration = Duration::from_secs(1);

/// A watch is taken to report a change within this time.
const WATCH_DELAY_MAX: Duration = Duration::from_secs(1);
/// A service may have read drift that lasted longer, for example after a signal that systemd does not see.
const SHORT_DRIFT_MAX: Duration = Duration::from_secs(10);

/// Where a notification comes from.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Notification {
    /// The chain of repairs that the change belongs to.
    pub(crate) chain: Option<u64>,
    /// See [`ScheduledVertex::only_restores`].
    pub(crate) only_restores: bool,
    /// See [`ScheduledVertex::reverted_drift`].
    pub(crate) reverted_drift: Option<Moment>,
    /// See [`ScheduledVertex::follows_update`].
    pub(crate) follows_update: bool,
}

/// Identifies one request for cluster semaphores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SemaphoreRequestId(pub(crate) u64);

/// Cluster semaphores that are requested or held.
#[derive(Debug)]
pub(crate) struct SemaphoreClaim {
    pub(crate) request: SemaphoreRequestId,
    pub(crate) fence: Option<u64>,
    /// Set when another host may hold them too, with the reason.
    pub(crate) lost: Option<Fault>,
}

impl SemaphoreClaim {
    pub(crate) fn new(request: SemaphoreRequestId) -> Self {
        Self { request, fence: None, lost: None }
    }
}

/// A vertex and its state.
#[derive(Debug)]
pub(crate) struct ScheduledVertex {
    pub(crate) id: Id,
    /// Its semaphores are those of this host only. Shared, because most vertices have the same.
    pub(crate) meta: Arc<Meta>,
    /// Cluster semaphores, sorted by name.
    pub(crate) cluster_semaphores: Box<[Semaphore]>,
    /// Boxed, because few vertices use cluster semaphores.
    pub(crate) semaphore_claim: Option<Box<SemaphoreClaim>>,
    pub(crate) generation: u32,
    pub(crate) phase: Phase,
    pub(crate) last_check: LastCheck,
    pub(crate) armed: bool,
    /// Number of predecessors that it waits for, plus one while a removed vertex with the same id still runs.
    pub(crate) blockers: u32,
    /// Whether successors may run. The schedule maintains it, and updates their `blockers` when it changes.
    pub(crate) successors_may_run: bool,
    /// Number of running repairs of predecessors that may refresh this vertex.
    pub(crate) running_notifiers: u32,
    /// The new graph does not have it. It ends when its running action has ended.
    pub(crate) removed: bool,
    /// Slot of the vertex with the same id in the new graph, if this one was removed.
    pub(crate) replacement: Option<u32>,
    /// The packages that come after it.
    pub(crate) package_rank: PackageRank,
    /// Its position among the vertices that allocate IDs.
    pub(crate) creation_turn: Option<u32>,
    /// Its last check found that the thing does not exist. Only meaningful with a `creation_turn`.
    pub(crate) is_creating: bool,
    /// With `meta.pass_refresh` taken into account.
    pub(crate) traits: ResourceTraits,
    pub(crate) declaration: DeclarationDigest,
    pub(crate) pause: Option<VertexPause>,
    /// Something did not exist at its last action.
    pub(crate) lacks_something: bool,
    /// Without repairs: the slot of an earlier vertex that would have changed something.
    pub(crate) unrepaired_predecessor: Option<u32>,
    /// Only the interval of `meta.poll` asks for the present work.
    only_polled: bool,
    /// Whether its resource has polled beside its watch.
    pub(crate) has_own_poll: bool,
    /// Why it is checked or repaired.
    pub(crate) cause: Cause,
    /// The last failure, until a check or a repair succeeds.
    pub(crate) fault: Option<String>,
    /// The last reported failure, until a check or a repair succeeds. The same one is reported again only if something
    /// has asked for the action again.
    reported_fault: Option<String>,
    /// Its watch failed while a check was running.
    pub(crate) watch_fault: Option<Fault>,
    /// The reason that belongs to `fault`.
    pub(crate) fault_reason: Reason,
    /// Why its last action has not repaired it. It stays until the next check has a result.
    pub(crate) deferral: Option<Box<Deferral>>,
    /// A gate has opened while the present action runs.
    pub(crate) is_reopened: bool,
    /// Whether a drift that the running check finds has to pass the gates. In a pause they are not asked.
    pub(crate) asks_change_gates: bool,
    /// A refresh waits without blocking the successors.
    pub(crate) has_kept_refresh: bool,
    /// A refresh waits for the late notifiers, without blocking the successors.
    pub(crate) has_late_refresh: bool,
    /// See [`VertexDetails::is_tried`](crate::report::VertexDetails::is_tried).
    pub(crate) is_tried: bool,
    /// A repair has stopped halfway without failing.
    pub(crate) may_have_changed: bool,
    /// During the check that follows a failed repair: what comes after that.
    pub(crate) after_probe: Option<FollowUp>,
    pub(crate) throttle: Option<Box<RepairThrottle>>,
    /// Only for a check that starts processes.
    pub(crate) echoes: Option<Box<EchoDetector>>,
    /// Number of repairs and refreshes.
    pub(crate) changes: u64,
    /// Boxed, because few vertices are repaired often.
    pub(crate) flap_detector: Option<Box<FlapDetector>>,
    /// Boxed, because few vertices are repaired often.
    pub(crate) repair_chain: Option<Box<RepairChain>>,
    /// The chain of the change that asked for a refresh of this vertex.
    pub(crate) refresh_chain: Option<u64>,
    /// Whether it has been right with these parameters, and nothing new has come since: no drift with a moving target,
    /// and no refresh but from other restorations. Its next change then only restores that state.
    pub(crate) only_restores: bool,
    /// Whether all its pending work comes from [updates](crate::runner::Engine::update) of the graph.
    pub(crate) follows_update: bool,
    /// Whether its last check found [`RepairTarget::FixedFile`].
    pub(crate) repairs_file: bool,
    /// If nothing but short-lived, reverted drift in files asked for its refresh: when the earliest drift began.
    pub(crate) reverted_drift: Option<Moment>,
    /// See [`ApplyContext::rank`](crate::resource::ApplyContext::rank).
    pub(crate) rank: u64,
    /// The count of [side effects](super::side_effects) when its last check began.
    pub(crate) seen_side_effects: u32,
    /// Whether convergence waits for its next poll.
    pub(crate) delays_convergence: bool,
    /// The activity that the schedule has counted for this vertex.
    pub(crate) counted_activity: Activity,
    pub(crate) is_counted_as_advancing: bool,
    /// The last event.
    raised_revision: u64,
    /// The last event before the last check that ended.
    checked_revision: u64,
    /// The last event before the last check that began.
    checking_revision: u64,
    /// The last request for a refresh.
    refresh_requested: u64,
    /// The last request before the running check or repair began.
    refresh_started: u64,
    /// The last request that was fulfilled.
    refresh_done: u64,
    /// While a change [awaits its check](crate::resource::ResourceTraits::confirms_changes): `refresh_done` before it.
    unconfirmed: Option<u64>,
    /// The revision of the last [`Schedule::recheck`](super::Schedule::recheck).
    rechecked_revision: u64,
    /// In a single run: whether it ignores its watch, because an application keeps creating new drift.
    pub(crate) is_resting: bool,
    /// When the first event came since the vertex was last clean.
    raised_at: Option<Moment>,
    /// When it was last found OK or repaired, unless a later check left drift unrepaired.
    right_at: Option<Moment>,
    /// See [`Report::drift_start`](crate::report::Report::drift_start).
    pub(crate) drift_start: Option<Moment>,
    /// When the last event came, until a check begins.
    last_raised_at: Option<Moment>,
    /// How often something other than its watch has asked for a check.
    full_checks: u32,
    /// What the last check found, until it is repaired.
    drift: String,
    /// Number of failures in a row.
    attempts: u32,
    event_limit: Option<Box<TokenBucket>>,
    recheck: ExponentialBackoff,
    /// Whether an alarm for the next recheck is set. One is enough, however many failures come before it.
    recheck_set: bool,
}

impl ScheduledVertex {
    pub(crate) fn new(vertex: &Vertex, mut meta: Arc<Meta>, generation: u32, cause: Cause, now: Moment) -> Self {
        let mut cluster_semaphores = Vec::new();
        if meta.sema.iter().any(Semaphore::is_cluster_wide) {
            cluster_semaphores.extend(Arc::make_mut(&mut meta).sema.extract_if(.., |one| one.is_cluster_wide()));
        }
        cluster_semaphores.sort();
        Self {
            event_limit: meta.limit.map(|limit| Box::new(TokenBucket::new(limit, now))),
            id: vertex.id.clone(),
            meta,
            cluster_semaphores: cluster_semaphores.into(),
            semaphore_claim: None,
            generation,
            phase: Phase::Idle,
            last_check: LastCheck::Unchecked,
            armed: false,
            blockers: 0,
            successors_may_run: false,
            running_notifiers: 0,
            removed: false,
            replacement: None,
            package_rank: PackageRank::NONE,
            creation_turn: None,
            is_creating: false,
            traits: ResourceTraits { passes_refresh: vertex.passes_refresh(), ..vertex.resource.traits() },
            declaration: vertex.declaration,
            pause: None,
            lacks_something: false,
            unrepaired_predecessor: None,
            only_polled: false,
            has_own_poll: false,
            cause,
            fault: None,
            reported_fault: None,
            watch_fault: None,
            fault_reason: Reason::Failed,
            deferral: None,
            is_reopened: false,
            asks_change_gates: false,
            has_kept_refresh: false,
            has_late_refresh: false,
            is_tried: false,
            may_have_changed: false,
            after_probe: None,
            throttle: None,
            echoes: None,
            changes: 0,
            flap_detector: None,
            repair_chain: None,
            refresh_chain: None,
            only_restores: false,
            follows_update: false,
            repairs_file: false,
            reverted_drift: None,
            rank: 0,
            seen_side_effects: 0,
            delays_convergence: false,
            counted_activity: Activity::Idle,
            is_counted_as_advancing: false,
            raised_revision: 1,
            checked_revision: 0,
            checking_revision: 0,
            refresh_requested: 0,
            refresh_started: 0,
            refresh_done: 0,
            unconfirmed: None,
            rechecked_revision: 0,
            is_resting: false,
            raised_at: None,
            right_at: None,
            drift_start: None,
            last_raised_at: None,
            full_checks: 0,
            drift: String::new(),
            attempts: 0,
            recheck: ExponentialBackoff::new(RECHECK_DELAY_MIN, RECHECK_DELAY_MAX),
            recheck_set: false,
        }
    }

    /// Whether there is anything to check or to refresh.
    pub(crate) fn wants_work(&self) -> bool {
        let refresh = match self.last_check {
            // A refresh that failed for good waits for a new event, like a failed check.
            LastCheck::Failed => self.refresh_requested != self.refresh_started,
            _ => self.has_pending_refresh(),
        };
        self.raised_revision != self.checked_revision || refresh
    }

    /// Whether another host may hold its cluster semaphores too.
    pub(crate) fn has_lost_semaphores(&self) -> bool {
        self.semaphore_claim.as_ref().is_some_and(|claim| claim.lost.is_some())
    }

    /// The reason of a failed repair. If a cluster semaphore was lost, that comes first, because it led to the failure.
    pub(crate) fn cause_of_failure(&self, fault: Fault) -> Fault {
        match self.semaphore_claim.as_ref().and_then(|claim| claim.lost.as_ref()) {
            Some(lost) => Fault::new(format!("{lost}; mgmt stopped the running action: {fault}")),
            None => fault,
        }
    }

    /// Whether a refresh is pending.
    pub(crate) fn has_pending_refresh(&self) -> bool {
        self.refresh_requested != self.refresh_done
    }

    /// Whether its last check has ended with nothing left that may be repaired.
    pub(crate) fn was_ok(&self) -> bool {
        matches!(self.last_check, LastCheck::Clean | LastCheck::WouldChange | LastCheck::Deferred)
    }

    /// Whether it is OK, or was OK before its current failure.
    pub(crate) const fn has_succeeded(&self) -> bool {
        self.right_at.is_some()
    }

    /// Whether its last repair had to wait only because other repairs have just run.
    pub(crate) fn is_paced(&self) -> bool {
        self.flap_detector.as_ref().is_some_and(|detector| detector.is_pacing())
    }

    /// Whether it has failed, with no retries left.
    pub(crate) fn has_failed(&self) -> bool {
        self.last_check == LastCheck::Failed
    }

    /// Whether successors may run.
    pub(crate) fn is_clean(&self) -> bool {
        self.was_ok()
            && self.phase == Phase::Idle
            && self.raised_revision == self.checked_revision
            && !self.has_pending_refresh()
    }

    /// How much its work matters to convergence.
    pub(crate) fn activity(&self) -> Activity {
        let was_settled = match self.last_check {
            LastCheck::Unchecked => false,
            LastCheck::Clean | LastCheck::WouldChange => self.fault.is_none(),
            LastCheck::Failed | LastCheck::Deferred => true,
        };
        let is_disputed = self.flap_detector.as_ref().is_some_and(|detector| detector.is_contested())
            || self.repair_chain.as_ref().is_some_and(|chain| chain.is_suspended());
        match self.phase {
            Phase::Idle => Activity::Idle,
            Phase::AwaitingWatch if self.deferral_reason().is_some_and(|reason| reason.rule().is_idle) => {
                Activity::Idle
            }
            // Another attempt at each poll is no news, unless it succeeds.
            _ if self.only_polled && self.last_check == LastCheck::Failed => Activity::Polling,
            Phase::AwaitingWatch
            | Phase::AwaitingProgram
            | Phase::AwaitingRetry(_)
            | Phase::AwaitingPackages
            | Phase::Queued(ActionKind::Apply | ActionKind::Refresh)
            | Phase::Running(ActionKind::Apply | ActionKind::Refresh, _) => Activity::Working,
            _ if !was_settled || is_disputed || self.has_pending_refresh() => Activity::Working,
            _ if self.cause == Cause::Poll && !self.delays_convergence => Activity::Polling,
            _ => Activity::Rechecking,
        }
    }

    /// Whether it is applying the graph, not repairing drift, and will finish without help from outside. Any check
    /// counts, because the echo of a vertex's own change looks like drift, and holds up its successors for a moment.
    pub(crate) fn advances_graph(&self) -> bool {
        let is_checking = matches!(self.phase, Phase::Queued(ActionKind::Check) | Phase::Running(ActionKind::Check, _));
        is_checking || (self.will_finish() && matches!(self.cause, Cause::First | Cause::Reload | Cause::Refresh))
    }

    /// Whether it is at work, and needs no help from outside.
    pub(crate) fn will_finish(&self) -> bool {
        match self.phase {
            Phase::Idle | Phase::AwaitingWatch => false,
            Phase::Delayed(_) => self.attempts > 0 && self.meta.retry.is_some(),
            // Only the wait for a condition has a timeout.
            Phase::AwaitingRetry(_) => self.traits.check_effect == CheckEffect::Observes,
            Phase::AwaitingClusterSemaphores => self.fault.is_none(),
            Phase::AwaitingLocalSemaphores | Phase::AwaitingProgram | Phase::AwaitingPackages => true,
            Phase::Queued(_) | Phase::Running(..) => true,
        }
    }

    /// Records that something may have changed.
    pub(crate) fn raise(&mut self, revision: u64, cause: Cause, now: Moment) {
        self.set_cause(cause);
        let is_poll = cause == Cause::Poll && (self.meta.poll.is_some() || self.has_own_poll);
        self.only_polled = is_poll && (self.only_polled || !self.wants_work());
        if matches!(cause, Cause::Tick | Cause::Reload) {
            self.reported_fault = None;
        }
        self.raised_revision = revision;
        self.full_checks = self.full_checks.wrapping_add(u32::from(cause != Cause::Drift));
        if self.raised_at.is_none() {
            let right_at = self.right_at.filter(|_| cause == Cause::Drift);
            self.drift_start = right_at.map(|moment| moment.max(now.before(WATCH_DELAY_MAX)));
            self.raised_at = Some(now);
        }
        self.last_raised_at = self.last_raised_at.max(Some(now));
        if let Some(detector) = self.flap_detector.as_mut().filter(|detector| detector.is_contested()) {
            detector.record_change(now);
        }
    }

    /// When the first event came since the vertex was last clean.
    pub(crate) const fn raised_at(&self) -> Option<Moment> {
        self.raised_at
    }

    /// For a check that begins: the time since the event that has asked for it, if a watch has been armed all the time.
    pub(crate) fn event_age(&mut self, now: Moment) -> Option<Duration> {
        let is_watched = self.armed && self.meta.poll.is_none() && !self.has_pending_refresh();
        self.last_raised_at.take().filter(|_| is_watched).map(|event_at| now.since(event_at))
    }

    /// It contains the generation, because a new vertex may get the resource of an earlier one.
    pub(crate) fn watch_epoch(&self) -> Option<u64> {
        self.meta.poll.is_none().then_some(u64::from(self.generation) << u32::BITS | u64::from(self.full_checks))
    }

    /// The notification for a change that has just ended.
    pub(crate) fn notification(&self, chain: Option<u64>, now: Moment) -> Notification {
        let reverted_drift = if !self.only_restores {
            None
        } else if self.repairs_file {
            self.drift_start.filter(|start| now.since(*start) <= SHORT_DRIFT_MAX)
        } else if self.traits.passes_refresh && self.traits.planned_refresh.is_none() {
            self.reverted_drift
        } else {
            None
        };
        Notification { chain, only_restores: self.only_restores, reverted_drift, follows_update: self.follows_update }
    }

    /// Records the origin of a notification. Returns whether the notification causes a refresh.
    pub(crate) fn accept_notification(&mut self, notification: Notification) -> bool {
        let Notification { chain, only_restores, reverted_drift, follows_update } = notification;
        if only_restores && self.traits.ignores_restorations {
            return false;
        }
        // `None` is the smallest value, so any other reason for the refresh prevails.
        self.reverted_drift =
            if self.owes_refresh() { self.reverted_drift.min(reverted_drift) } else { reverted_drift };
        self.follows_update = follows_update && self.has_only_updates();
        self.only_restores &= only_restores;
        self.refresh_chain = chain;
        true
    }

    /// Whether it has no work from a loaded graph or from a request.
    pub(crate) const fn has_only_updates(&self) -> bool {
        self.only_restores || self.follows_update
    }

    /// Records that a predecessor changed, over a notify edge.
    pub(crate) fn request_refresh(&mut self, revision: u64) {
        self.set_cause(Cause::Refresh);
        self.drift_start.take_if(|_| self.raised_at.is_none());
        self.full_checks = self.full_checks.wrapping_add(1);
        self.only_polled = false;
        self.reported_fault = None;
        self.release_throttle();
        self.refresh_requested = revision;
    }

    /// Sets the cause, unless there is one since the vertex was last clean: the first cause counts.
    fn set_cause(&mut self, cause: Cause) {
        if self.is_clean() && self.deferred_drift().is_none() {
            self.cause = cause;
        }
    }

    /// Takes over a refresh that was pending for the replaced vertex, or when an earlier run of mgmt ended.
    pub(crate) fn inherit_refresh(&mut self, revision: u64) {
        self.only_restores = false;
        self.reverted_drift = None;
        self.refresh_requested = revision;
    }

    /// Turns the pending refresh of a vertex that was never checked into a late one. Returns whether there was one.
    pub(crate) fn postpone_inherited_refresh(&mut self) -> bool {
        let is_inherited = self.checking_revision == 0 && self.has_pending_refresh();
        if is_inherited {
            (self.refresh_requested, self.has_late_refresh) = (self.refresh_done, true);
        }
        is_inherited
    }

    /// Takes a token for a check that an event caused. If there is none, returns the moment at which there will be one.
    pub(crate) fn take_event_token(&mut self, now: Moment) -> Result<(), Moment> {
        match (&mut self.event_limit, self.cause) {
            (None, _) | (_, Cause::First | Cause::Reload) => Ok(()),
            (Some(bucket), _) => bucket.try_take(now),
        }
    }

    /// Records that a check begins. Returns whether a refresh is pending.
    pub(crate) fn begin_check(&mut self) -> bool {
        self.checking_revision = self.raised_revision;
        if self.has_failed() {
            // A refresh alone may have asked for this check. After a retry's delay or a deferral, it is still due.
            self.checked_revision = 0;
        }
        if self.pause.is_none() && std::mem::take(&mut self.has_kept_refresh) {
            self.refresh_done = 0;
        }
        self.refresh_started = self.refresh_requested;
        self.has_pending_refresh()
    }

    pub(crate) fn begin_apply(&mut self) {
        self.echoes = None;
        self.release_throttle();
        self.refresh_started = self.refresh_requested;
    }

    /// Handles a successful check.
    pub(crate) fn check_succeeded(
        &mut self,
        summary: CheckSummary,
        ScheduleOptions { noop, recheck, .. }: ScheduleOptions,
        now: Moment,
        report: &mut impl FnMut(ReportKind),
    ) -> FollowUp {
        let (drift, parts) = match summary {
            CheckSummary::Converged => {
                self.right_at = Some(now);
                return self.converged(noop, report);
            }
            CheckSummary::Drifted(drift, _, target, parts) => {
                // Somebody has undone a change while it awaited its confirmation.
                if self.unconfirmed.is_some() && self.deferral.is_some() && target != RepairTarget::Moving {
                    self.cause = Cause::Drift;
                }
                (drift, parts)
            }
            CheckSummary::Deferred(deferral) => return self.defer(deferral, now, report),
        };
        if let Some(reason) = self.standstill(noop) {
            if reason == Reason::Noop {
                report(ReportKind::WouldChange { cause: self.cause, drift });
            } else if self.deferred_drift() != Some(&drift) {
                report(ReportKind::Deferred { cause: self.cause, drift: drift.clone() });
                self.drift = drift;
            }
            self.set_refresh_aside(reason);
            return self.finish_check(LastCheck::WouldChange);
        }
        self.deferral = None;
        if self.meta.limit.is_none() {
            match self.flap_detector.get_or_insert_default().decide_repair(&parts, now) {
                RepairDecision::Repair => {}
                RepairDecision::RepairContested => report(ReportKind::Contested),
                RepairDecision::RepairSettled => report(ReportKind::Settled),
                RepairDecision::Delay(_) if !recheck && self.is_paced() => self.is_resting = true,
                RepairDecision::Delay(until) => return FollowUp::Delay(until),
            }
        }
        self.drift = drift;
        FollowUp::Run(ActionKind::Apply)
    }

    fn converged(&mut self, noop: bool, report: &mut impl FnMut(ReportKind)) -> FollowUp {
        if self.is_refresh_due() {
            match self.standstill(noop) {
                Some(reason) => self.set_refresh_aside(reason),
                None => return FollowUp::Run(ActionKind::Refresh),
            }
        }
        if self.has_failed() || (self.last_check == LastCheck::Deferred && self.fault.is_some()) {
            report(ReportKind::Recovered);
        }
        self.is_tried = true;
        self.throttle = None;
        self.finish_check(LastCheck::Clean)
    }

    fn finish_check(&mut self, state: LastCheck) -> FollowUp {
        self.checked_revision = self.checking_revision;
        self.last_check = state;
        self.right_at.take_if(|_| state != LastCheck::Clean);
        self.deferral = None;
        self.unconfirmed = None;
        self.lacks_something = false;
        self.attempts = 0;
        (self.fault, self.reported_fault) = (None, None);
        self.recheck.reset();
        if self.checked_revision == self.raised_revision {
            self.delays_convergence = false;
            self.raised_at = None;
        }
        FollowUp::Idle
    }

    /// Handles a successful repair. Also returns whether its notify edges fire.
    pub(crate) fn apply_succeeded(
        &mut self,
        applied: Applied,
        start: Moment,
        now: Moment,
        report: &mut impl FnMut(ReportKind),
    ) -> (FollowUp, bool) {
        let notifies = !matches!(applied, Applied::Noted(_));
        let (summary, refreshed, deferral) = match applied {
            Applied::Noted(summary) => (summary, false, None),
            Applied::Unchanged => return (self.converged(false, report), false),
            Applied::Deferred { deferral, done: None } => return (self.defer(deferral, now, report), false),
            Applied::Deferred { deferral, done: Some(summary) } => (summary.into(), false, Some(deferral)),
            Applied::Changed { summary, refreshed } => (summary, refreshed, None),
        };
        self.changes += 1;
        if let Some(detector) = &mut self.flap_detector {
            detector.record_repair_time(now.since(start));
        }
        let refreshed_before = self.refresh_done;
        if refreshed {
            self.refresh_done = self.refresh_started;
        }
        report(ReportKind::Changed {
            cause: self.cause,
            drift: std::mem::take(&mut self.drift),
            summary: summary.into_owned(),
            since_event: self.raised_at.map(|event_at| now.since(event_at)),
            took: now.since(start),
        });
        if let Some(deferral) = deferral {
            return (self.defer(deferral, now, report), true);
        } else if self.traits.confirms_changes && !self.is_refresh_due() {
            return (self.await_confirmation(refreshed_before), notifies);
        }
        // The report of the change also tells that an earlier failure is over.
        (self.last_check, self.right_at) = (LastCheck::Clean, Some(start));
        let next = self.converged(false, report);
        if self.raised_revision != self.checked_revision {
            // The repair made it clean, so the events that came meanwhile are a new drift.
            self.cause = Cause::Drift;
        }
        (next, notifies)
    }

    /// Handles a successful refresh. Also returns whether it changed something.
    pub(crate) fn refresh_succeeded(
        &mut self,
        applied: Applied,
        report: &mut impl FnMut(ReportKind),
    ) -> (FollowUp, bool) {
        let refreshed_before = std::mem::replace(&mut self.refresh_done, self.refresh_started);
        let changed = matches!(applied, Applied::Changed { .. });
        self.changes += u64::from(changed);
        if let Applied::Changed { summary, .. } | Applied::Noted(summary) = applied {
            report(ReportKind::Refreshed { summary: summary.into_owned() });
        }
        let needs_check = changed && self.traits.confirms_changes;
        (if needs_check { self.await_confirmation(refreshed_before) } else { self.converged(false, report) }, changed)
    }

    /// The attempts of earlier failures still count, so that a change which never lasts is retried less and less often.
    fn await_confirmation(&mut self, refreshed_before: u64) -> FollowUp {
        self.unconfirmed.get_or_insert(refreshed_before);
        self.checked_revision = 0;
        self.last_check = LastCheck::Unchecked;
        self.deferral = None;
        self.fault = None;
        FollowUp::Idle
    }

    /// Whether the check of its own change waits for a known time. That is part of the repair, and no problem.
    pub(crate) fn is_confirming(&self) -> bool {
        let is_timed = |deferral: &Deferral| deferral.reason == Reason::NotReady && deferral.ask_again.is_some();
        self.unconfirmed.is_some() && self.deferral.as_deref().is_some_and(is_timed)
    }

    /// Handles a failed check. Returns whether it had to confirm a change, whose refresh is then pending again.
    pub(crate) fn reject_change(&mut self) -> bool {
        self.unconfirmed.take().inspect(|refreshed_before| self.refresh_done = *refreshed_before).is_some()
    }

    pub(crate) const fn record_recheck(&mut self) {
        self.rechecked_revision = self.raised_revision;
    }

    /// See [`VertexDetails::is_keeping_up`](crate::report::VertexDetails::is_keeping_up).
    pub(crate) fn is_keeping_up(&self) -> bool {
        let is_never_idle = self.raised_at.is_some_and(|at| self.right_at > Some(at.after(STEADY_WORK_MIN)));
        self.last_check == LastCheck::Clean
            && self.fault.is_none()
            && self.checked_revision >= self.rechecked_revision
            && !self.has_pending_refresh()
            && (self.is_paced() || is_never_idle)
    }

    /// Handles the alarm for a recheck. Returns whether to check again.
    pub(crate) fn recheck(&mut self) -> bool {
        self.recheck_set = false;
        // The check that follows a failed repair sets no new alarm.
        let is_idle = self.phase == Phase::Idle || self.after_probe == Some(FollowUp::Idle);
        is_idle && (self.has_failed() || self.requested_recheck().is_some())
    }

    /// The delay of a deferral that lets the successors run. Any other one waits in [`Phase::AwaitingRetry`].
    fn requested_recheck(&self) -> Option<Duration> {
        self.deferral.as_ref().filter(|deferral| deferral.reason.rule().successors_run)?.ask_again
    }

    /// Returns the time until the recheck that its deferral asks for, unless the alarm is set.
    pub(crate) fn arm_requested_recheck(&mut self) -> Option<Duration> {
        let delay = self.requested_recheck()?;
        (!std::mem::replace(&mut self.recheck_set, true)).then_some(delay)
    }

    /// Handles a failure. When no retries are left, also returns the time until the recheck, unless its alarm is set.
    pub(crate) fn action_failed(
        &mut self,
        fault: &Fault,
        now: Moment,
        report: &mut impl FnMut(ReportKind),
    ) -> (FollowUp, Option<Duration>) {
        let text = self.meta.with_origin(fault.to_string());
        if fault.effect() != FaultEffect::Futile && self.meta.retry.is_none_or(|retries| self.attempts < retries) {
            self.set_fault(fault);
            self.attempts = self.attempts.saturating_add(1);
            if self.reported_fault != self.fault {
                report(ReportKind::Failed { fault: text, again: Some(self.meta.delay) });
            }
            return (FollowUp::Delay(now.after(self.meta.delay)), None);
        }
        (FollowUp::Idle, self.give_up(fault, report))
    }

    pub(crate) fn set_fault(&mut self, fault: &Fault) {
        self.fault = Some(self.meta.with_origin(fault.to_string()));
        self.fault_reason = fault.reason();
        self.deferral = None;
    }

    /// Handles a failure that no retry can mend. Returns the time until the recheck, unless its alarm is set.
    pub(crate) fn give_up(&mut self, fault: &Fault, report: &mut impl FnMut(ReportKind)) -> Option<Duration> {
        let text = self.meta.with_origin(fault.to_string());
        self.set_fault(fault);
        self.attempts = 0;
        self.checked_revision = self.checking_revision;
        self.last_check = LastCheck::Failed;
        if self.reported_fault != self.fault {
            report(ReportKind::Failed { fault: text, again: None });
            self.reported_fault.clone_from(&self.fault);
        }
        let was_set = std::mem::replace(&mut self.recheck_set, true);
        (!was_set).then(|| self.recheck.next_delay())
    }
}

/// The pause of a vertex, with the work that has become due during it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct VertexPause {
    pub(crate) tick_due: bool,
}

/// The results of a vertex that may not be repaired now. The [rule](Reason::rule) of the reason says what follows.
impl ScheduledVertex {
    /// Why it is only checked. `noop` is that of the whole run.
    pub(crate) fn standstill(&self, noop: bool) -> Option<Reason> {
        (noop || self.meta.noop).then_some(Reason::Noop).or(self.pause.map(|_| Reason::Pause))
    }

    /// Whether a refresh was pending when the running action began.
    pub(crate) const fn is_refresh_due(&self) -> bool {
        self.refresh_started != self.refresh_done
    }

    fn set_refresh_aside(&mut self, reason: Reason) {
        self.has_kept_refresh |= self.is_refresh_due() && reason.rule().keeps_refresh;
        self.refresh_done = self.refresh_started;
    }

    pub(crate) fn deferred_drift(&self) -> Option<&String> {
        (self.pause.is_some() && self.last_check == LastCheck::WouldChange && !self.meta.noop).then_some(&self.drift)
    }

    /// Whether a refresh is due, now or later.
    pub(crate) fn owes_refresh(&self) -> bool {
        self.has_pending_refresh() || self.has_kept_refresh || self.has_late_refresh
    }

    pub(crate) fn deferral_reason(&self) -> Option<Reason> {
        self.deferral.as_ref().map(|deferral| deferral.reason)
    }

    /// Drops the drift. A new check follows when the reason has gone.
    pub(crate) fn defer(&mut self, deferral: Deferral, now: Moment, report: &mut impl FnMut(ReportKind)) -> FollowUp {
        let next = if deferral.reason.rule().successors_run {
            self.step_aside(&deferral, report)
        } else if self.raised_revision != self.checking_revision || self.is_reopened {
            // The reason may have gone during the check.
            FollowUp::Idle
        } else {
            deferral.ask_again.map_or(FollowUp::AwaitWatch, |delay| FollowUp::AwaitRetry(now.after(delay)))
        };
        self.deferral = Some(Box::new(deferral));
        next
    }

    /// Lets the successors run. The same deferral is reported once.
    fn step_aside(&mut self, deferral: &Deferral, report: &mut impl FnMut(ReportKind)) -> FollowUp {
        let text = deferral.to_string();
        let (fault, news) = match deferral.reason.rule().state {
            VertexState::Held => (Some(text.clone()), Some(ReportKind::Held { reason: text })),
            VertexState::Failed => (Some(text.clone()), Some(ReportKind::Failed { fault: text, again: None })),
            VertexState::WouldChange => {
                let prefix =
                    if deferral.reason.is_reported_only() { crate::report::drift_phrases::REPORTED_ONLY } else { "" };
                (None, Some(ReportKind::WouldChange { cause: self.cause, drift: format!("{prefix}{text}") }))
            }
            // Nothing was checked, so an earlier failure stands.
            _ => (self.fault.take(), None),
        };
        if let Some(news) = news {
            self.fault_reason = deferral.reason;
            let is_known = self.deferral.as_deref() == Some(deferral) || (fault.is_some() && fault == self.fault);
            if !is_known {
                report(news);
            }
        }
        self.set_refresh_aside(deferral.reason);
        let next = self.finish_check(LastCheck::Deferred);
        self.fault = fault;
        next
    }

    /// Lets the next repair run at once, because something other than an event asks for it.
    pub(crate) fn release_throttle(&mut self) {
        self.throttle.iter_mut().for_each(|throttle| throttle.release());
    }

    /// The same for a timer or `meta.poll`, which set the pace themselves.
    pub(crate) fn release_throttle_on_schedule(&mut self) {
        self.throttle.iter_mut().filter(|throttle| !throttle.is_futile()).for_each(|throttle| throttle.release());
    }
}
