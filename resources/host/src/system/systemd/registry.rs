//! Subscriptions to units, and callers that wait for jobs. Pure bookkeeping behind one lock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use mgmt_engine::resource::Signal;

use crate::system::systemd::followed::{FollowedService, FollowedUnits};
use crate::system::systemd::runs::{LOOP_RUNS, RunEnd};
use crate::system::systemd::unit::{self, SystemdUnit, UnitStateDigest};

/// How many ended jobs are remembered during a call whose job is not known yet. A caller that misses one looks it up
/// itself.
const EARLY_RESULTS_MAX: usize = 4_096;

/// Shared by the subscribers, the callers and the listening task.
#[derive(Debug, Default)]
pub(super) struct UnitSubscriptions(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    next_number: u64,
    subscriptions: BTreeMap<u64, Subscription>,
    /// Subscriptions by a unit's path on the bus.
    by_path: BTreeMap<String, BTreeSet<u64>>,
    followed: FollowedUnits,
    /// Gets each crash of a followed service, with its `Result`.
    crash_reports: Option<mpsc::Sender<(FollowedService, String)>>,
    /// The number of [`UnitClaim`]s for each name.
    claims: BTreeMap<String, usize>,
    /// Calls whose job is not known yet.
    calls: usize,
    /// Jobs that have ended during such a call, with their results, by path.
    early_results: BTreeMap<String, String>,
    /// Callers that wait for the end of a job, by path.
    waiting: BTreeMap<String, Vec<oneshot::Sender<String>>>,
}

#[derive(Debug)]
struct Subscription {
    signal: Signal,
    /// The name that was subscribed.
    name: String,
    /// The unit's D-Bus paths: the one for the name that was subscribed, and the one for its own name if it differs.
    paths: BTreeSet<String>,
    /// The state that the subscriber has last seen. An event that reports the same state is ignored.
    seen_state: Option<UnitStateDigest>,
    /// The same state with everything that only reading the unit shows, such as whether it is enabled.
    seen_unit: Option<SystemdUnit>,
    /// The unit's own name, and the states in which the subscriber keeps it.
    kept: Option<(String, KeptUnitStates)>,
    /// How many operations of the subscriber on the unit are under way. It checks the unit afterwards.
    mute_count: usize,
    /// Whether such an operation has yet to begin its last read of the unit.
    will_read: bool,
    /// The last state that an event reported during such an operation.
    missed_state: Option<UnitStateDigest>,
}

/// The states in which a subscriber keeps a unit, each as one word: whether it runs, and whether it starts at boot. `None`
/// is not managed.
pub type KeptUnitStates = [Option<&'static str>; 2];

/// Identifies a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubscriberId(u64);

/// A subscription to a unit. Dropping it ends the subscription.
#[derive(Debug)]
pub struct UnitSubscription {
    registry: Arc<UnitSubscriptions>,
    number: u64,
}

impl Drop for UnitSubscription {
    fn drop(&mut self) {
        let mut inner = self.registry.lock();
        let removed = inner.subscriptions.remove(&self.number);
        inner.followed.forget(self.number);
        for path in removed.iter().flat_map(|removed| &removed.paths) {
            if let Some(numbers) = inner.by_path.get_mut(path) {
                numbers.remove(&self.number);
                if numbers.is_empty() {
                    inner.by_path.remove(path);
                }
            }
        }
        drop(inner);
        // Dropped without the lock, because dropping the last signal can run other code.
        drop(removed);
    }
}

impl UnitSubscription {
    /// The identifier of the subscription.
    #[must_use]
    pub fn subscriber(&self) -> SubscriberId {
        SubscriberId(self.number)
    }
}

/// Says that a resource decides whether a unit runs, so that the unit's wrapper leaves it alone. Unlike a subscription,
/// it exists before any resource is checked. Dropping it ends the claim.
#[derive(Debug)]
pub struct UnitClaim {
    registry: Arc<UnitSubscriptions>,
    unit: String,
}

impl PartialEq for UnitClaim {
    fn eq(&self, other: &Self) -> bool {
        self.unit == other.unit
    }
}

impl Drop for UnitClaim {
    fn drop(&mut self) {
        let claims = &mut self.registry.lock().claims;
        if let Some(others @ 1..) = claims.remove(&self.unit).map(|count| count - 1) {
            claims.insert(self.unit.clone(), others);
        }
    }
}

/// Suppresses events for a subscriber. If the last event during this time reported a state that the subscriber has not
/// seen, its signal is raised when this is dropped.
#[derive(Debug)]
pub struct EventMute {
    registry: Arc<UnitSubscriptions>,
    subscriber: SubscriberId,
}

impl EventMute {
    /// Announces the last read of the unit. Until then, comparisons of all units leave this subscriber out.
    pub fn begin_last_read(&self) {
        if let Some(subscription) = self.registry.lock().subscriptions.get_mut(&self.subscriber.0) {
            subscription.will_read = false;
        }
    }
}

impl Drop for EventMute {
    fn drop(&mut self) {
        let unseen = {
            let mut inner = self.registry.lock();
            let Some(subscription) = inner.subscriptions.get_mut(&self.subscriber.0) else { return };
            (subscription.mute_count, subscription.will_read) = (subscription.mute_count - 1, false);
            let missed_state = if subscription.mute_count == 0 { subscription.missed_state.take() } else { None };
            (missed_state.is_some() && missed_state != subscription.seen_state).then(|| subscription.signal.clone())
        };
        if let Some(signal) = unseen {
            signal.raise();
        }
    }
}

/// A call that is about to create a job. As long as it exists, the results of all ended jobs are kept.
#[derive(Debug)]
pub(super) struct PendingJobCall<'r>(&'r UnitSubscriptions);

impl Drop for PendingJobCall<'_> {
    fn drop(&mut self) {
        let mut inner = self.0.lock();
        inner.calls -= 1;
        if inner.calls == 0 {
            inner.early_results.clear();
        }
    }
}

impl PendingJobCall<'_> {
    /// Returns a receiver for the result of the job that the call has created. The job may already have ended.
    pub(super) fn job_result(&self, job: &str) -> oneshot::Receiver<String> {
        self.0.job_result(job)
    }
}

impl UnitSubscriptions {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }

    /// Raises `signal` when the unit with this name changes.
    pub(super) fn subscribe(self: &Arc<Self>, name: &str, signal: &Signal) -> UnitSubscription {
        let mut inner = self.lock();
        let (number, path) = (inner.next_number, unit::unit_path(name));
        inner.next_number += 1;
        inner.by_path.entry(path.clone()).or_default().insert(number);
        let subscription = Subscription {
            signal: signal.clone(),
            name: name.to_owned(),
            paths: BTreeSet::from([path]),
            seen_state: None,
            seen_unit: None,
            kept: None,
            mute_count: 0,
            will_read: false,
            missed_state: None,
        };
        inner.subscriptions.insert(number, subscription);
        UnitSubscription { registry: Arc::clone(self), number }
    }

    /// Records that the unit `name` calls itself `id`, which is also what its events call it. Returns whether a
    /// subscription did not know this yet and may have missed events.
    pub(super) fn add_alias(&self, name: &str, id: &str) -> bool {
        if name == id {
            return false;
        }
        let (requested_path, own_path) = (unit::unit_path(name), unit::unit_path(id));
        let mut inner = self.lock();
        let numbers = inner.by_path.get(&requested_path).cloned().unwrap_or_default();
        let mut is_new = false;
        for number in numbers {
            let added = inner
                .subscriptions
                .get_mut(&number)
                .is_some_and(|subscription| subscription.paths.insert(own_path.clone()));
            if added {
                inner.by_path.entry(own_path.clone()).or_default().insert(number);
                is_new = true;
            }
        }
        is_new
    }

    /// Records the state that a subscriber has seen.
    pub(super) fn record_seen(&self, subscriber: SubscriberId, unit: &SystemdUnit) {
        if let Some(subscription) = self.lock().subscriptions.get_mut(&subscriber.0) {
            subscription.seen_state = Some(UnitStateDigest::of(unit));
            subscription.seen_unit = Some(unit.clone());
        }
    }

    /// Records in which states a subscriber keeps the unit `id`. Returns the name and the state that an earlier subscriber
    /// contradicts under another name of the same unit.
    pub(super) fn record_kept(
        &self,
        subscriber: SubscriberId,
        id: &str,
        states: KeptUnitStates,
    ) -> Option<(String, &'static str)> {
        let mut inner = self.lock();
        let subscription = inner.subscriptions.get_mut(&subscriber.0)?;
        subscription.kept = Some((id.to_owned(), states));
        let name = subscription.name.clone();
        let earlier = inner.subscriptions.range(..subscriber.0).map(|(_, subscription)| subscription);
        earlier.filter(|earlier| earlier.name != name).find_map(|earlier| {
            let (_, others) = earlier.kept.as_ref().filter(|(other_id, _)| other_id == id)?;
            let contradiction =
                others.iter().zip(states).find(|(other, own)| own.is_some() && other.is_some() && own != *other);
            contradiction.and_then(|(other, _)| Some((earlier.name.clone(), (*other)?)))
        })
    }

    pub(super) fn claim(self: &Arc<Self>, unit: &str) -> UnitClaim {
        *self.lock().claims.entry(unit.to_owned()).or_default() += 1;
        UnitClaim { registry: Arc::clone(self), unit: unit.to_owned() }
    }

    pub(super) fn is_claimed(&self, unit: &str) -> bool {
        self.lock().claims.contains_key(unit)
    }

    pub(super) fn with_followed<T>(&self, access: impl FnOnce(&mut FollowedUnits) -> T) -> T {
        access(&mut self.lock().followed)
    }

    pub(super) fn follow(&self, subscriber: SubscriberId, service: FollowedService) {
        let mut inner = self.lock();
        if inner.subscriptions.contains_key(&subscriber.0) {
            inner.followed.record_of(&service.unit).followers.insert(subscriber.0, service);
        }
    }

    pub(super) fn report_crashes(&self, reports: mpsc::Sender<(FollowedService, String)>) {
        self.lock().crash_reports = Some(reports);
    }

    pub(super) fn seen_unit(&self, subscriber: SubscriberId) -> Option<SystemdUnit> {
        self.lock().subscriptions.get(&subscriber.0)?.seen_unit.clone()
    }

    /// The names of the subscribed units, except for those that their subscribers will read anyway.
    pub(super) fn names_to_compare(&self) -> BTreeSet<String> {
        self.lock().subscriptions.values().filter(|it| !it.will_read).map(|it| it.name.clone()).collect()
    }

    /// Raises the subscribers of `name` that have not seen this state of their unit. One that changes the unit itself
    /// reads it afterwards.
    pub(super) fn raise_unless_seen(&self, name: &str, unit: &SystemdUnit) {
        let has_seen = |subscription: &Subscription| {
            subscription.mute_count > 0 || subscription.seen_unit.as_ref().is_some_and(|seen| seen.is_same_state(unit))
        };
        self.raise_matching(&unit::unit_path(name), |subscription| {
            subscription.name == name && !has_seen(subscription)
        });
    }

    /// Suppresses events for a subscriber while it changes the unit itself.
    pub(super) fn mute(self: &Arc<Self>, subscriber: SubscriberId) -> EventMute {
        if let Some(subscription) = self.lock().subscriptions.get_mut(&subscriber.0) {
            (subscription.mute_count, subscription.will_read) = (subscription.mute_count + 1, true);
        }
        EventMute { registry: Arc::clone(self), subscriber }
    }

    /// Handles an event for the unit at this path. `now` is the new state, if the event reports it completely.
    pub(super) fn handle_change(&self, path: &str, state: Option<&UnitStateDigest>) {
        self.raise_matching(path, |subscription| match state {
            Some(state) if subscription.mute_count > 0 => {
                subscription.missed_state = Some(state.clone());
                false
            }
            Some(state) => subscription.seen_state.as_ref() != Some(state),
            None => true,
        });
    }

    /// Handles an event that reports the `Result` and `NRestarts` of the service at this path.
    pub(super) fn handle_counters(&self, path: &str, result: &str, restarts: u32) {
        if let Some(record) = self.lock().followed.0.get_mut(path) {
            record.runs.record_counters(result, restarts);
        }
    }

    /// Adds an event to the runs of the service at this path, and raises the subscribers of its wrappers.
    pub(super) fn record_run_state(&self, path: &str, state: &UnitStateDigest, stamp: u64) {
        let now = Instant::now();
        let mut inner = self.lock();
        let Inner { followed, subscriptions, crash_reports, .. } = &mut *inner;
        let Some(record) = followed.0.get_mut(path) else { return };
        if let Some(RunEnd::Crash(result)) = record.runs.record_state(state, stamp, now)
            && record.runs.recent_crashes(now) <= LOOP_RUNS
            && let Some((reports, service)) = crash_reports.as_ref().zip(record.followers.values().next())
        {
            // The verdict does not depend on a report that finds the queue full.
            drop(reports.try_send((service.clone(), result)));
        }
        let wrappers = record.followers.iter().filter(|(_, service)| service.is_part);
        let wrappers = wrappers.filter_map(|(number, _)| subscriptions.get(number)).filter(|it| it.mute_count == 0);
        let signals: Vec<_> = wrappers.map(|subscription| subscription.signal.clone()).collect();
        drop(inner);
        Signal::raise_all(&signals);
    }

    /// The names under which the unit at this path is subscribed, unless a subscriber is changing the unit itself.
    pub(super) fn names_if_not_muted(&self, path: &str) -> Option<BTreeSet<String>> {
        let inner = self.lock();
        let subscriptions = inner.by_path.get(path)?.iter().filter_map(|number| inner.subscriptions.get(number));
        subscriptions.map(|it| (it.mute_count == 0).then(|| it.name.clone())).collect()
    }

    /// The units whose stop also stops the subscribed unit at this path.
    pub(super) fn wrappers_of(&self, path: &str) -> BTreeSet<String> {
        let inner = self.lock();
        let subscriptions = inner.by_path.get(path).into_iter().flatten().filter_map(|it| inner.subscriptions.get(it));
        subscriptions.filter_map(|it| it.seen_unit.as_ref()).flat_map(|unit| unit.part_of.clone()).collect()
    }

    /// Handles the end of a job. Raises subscribers that have seen the unit with this job.
    pub(super) fn handle_job_end(&self, path: &str, job: u32) {
        self.raise_matching(path, |subscription| {
            subscription.mute_count == 0 && subscription.seen_state.as_ref().is_none_or(|state| state.job == Some(job))
        });
    }

    fn raise_matching(&self, path: &str, mut is_affected: impl FnMut(&mut Subscription) -> bool) {
        let mut signals = Vec::new();
        let mut inner = self.lock();
        let Inner { by_path, subscriptions, .. } = &mut *inner;
        for number in by_path.get(path).into_iter().flatten() {
            if let Some(subscription) = subscriptions.get_mut(number)
                && is_affected(subscription)
            {
                signals.push(subscription.signal.clone());
            }
        }
        drop(inner);
        Signal::raise_all(&signals);
    }

    /// Raises all subscribers, because events were lost.
    pub(super) fn raise_all(&self) {
        let signals: Vec<Signal> =
            self.lock().subscriptions.values().map(|subscription| subscription.signal.clone()).collect();
        Signal::raise_all(&signals);
    }

    /// Announces a call that is about to create a job.
    pub(super) fn begin_call(&self) -> PendingJobCall<'_> {
        self.lock().calls += 1;
        PendingJobCall(self)
    }

    /// Returns a receiver for the result of a job. If the job ended earlier, while no call was announced, it never
    /// receives one.
    pub(super) fn job_result(&self, job: &str) -> oneshot::Receiver<String> {
        let (sender, receiver) = oneshot::channel();
        let mut inner = self.lock();
        if let Some(result) = inner.early_results.get(job) {
            // Cannot fail, because the receiver still exists.
            sender.send(result.clone()).ok();
        } else {
            inner.waiting.entry(job.to_owned()).or_default().push(sender);
        }
        receiver
    }

    /// Handles the end of a job.
    pub(super) fn finish_job(&self, job: &str, result: &str) {
        let mut inner = self.lock();
        if inner.calls > 0 && inner.early_results.len() < EARLY_RESULTS_MAX {
            inner.early_results.insert(job.to_owned(), result.to_owned());
        }
        let waiting = inner.waiting.remove(job);
        drop(inner);
        for sender in waiting.into_iter().flatten() {
            // The receiver may be gone, because its caller has stopped waiting.
            sender.send(result.to_owned()).ok();
        }
    }

    /// Makes all callers that wait for a job look it up again, because signals may have been lost.
    pub(super) fn drop_waiting(&self) {
        let waiting = std::mem::take(&mut self.lock().waiting);
        drop(waiting);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::atomic::{AtomicU32, Ordering};

    use mgmt_engine::resource::{SignalReceiver, VertexTicket};

    use super::*;
    use crate::system::systemd::unit;

    #[derive(Default)]
    struct Raises(AtomicU32);

    impl SignalReceiver for Raises {
        fn raised(&self, tickets: &[VertexTicket]) {
            self.0.fetch_add(u32::try_from(tickets.len()).unwrap(), Ordering::SeqCst);
        }
        fn ticked(&self, _: VertexTicket) {}
    }

    fn registry() -> (Arc<UnitSubscriptions>, Arc<Raises>, Signal) {
        let raises = Arc::new(Raises::default());
        (Arc::default(), raises.clone(), Signal::without_vertex(raises, 0))
    }

    #[test]
    fn an_event_raises_only_the_subscribers_of_its_unit() {
        let (registry, raises, signal) = registry();
        let a = registry.subscribe("a.service", &signal);
        let also_a = registry.subscribe("a.service", &signal);
        let _b = registry.subscribe("b.service", &signal);
        let count = || raises.0.swap(0, Ordering::SeqCst);
        registry.handle_change(&unit::unit_path("a.service"), None);
        assert_eq!(count(), 2);
        registry.raise_all();
        assert_eq!(count(), 3);
        drop(a);
        registry.handle_change(&unit::unit_path("a.service"), None);
        assert_eq!(count(), 1);
        drop(also_a);
        registry.handle_change(&unit::unit_path("a.service"), None);
        assert_eq!(count(), 0);
        assert_eq!(registry.lock().by_path.len(), 1);
    }

    #[test]
    fn an_event_with_the_seen_state_raises_nothing() {
        let (registry, raises, signal) = registry();
        let guard = registry.subscribe("a.service", &signal);
        let count = || raises.0.swap(0, Ordering::SeqCst);
        let unit = |invocation: &str, job| {
            let properties =
                [("Id", "a.service"), ("ActiveState", "failed"), ("SubState", "failed"), ("LoadState", "loaded")];
            let properties = properties.map(|(key, value)| (key.to_owned(), value.into())).into();
            SystemdUnit { invocation_id: invocation.to_owned(), job, ..SystemdUnit::from_properties("a", &properties) }
        };
        let state = |invocation: &str, job| UnitStateDigest::of(&unit(invocation, job));
        let path = super::unit::unit_path("a.service");
        registry.record_seen(guard.subscriber(), &unit("1", None));
        registry.handle_change(&path, Some(&state("1", None)));
        registry.handle_job_end(&path, 7);
        assert_eq!(count(), 0);
        registry.handle_change(&path, Some(&state("2", None)));
        assert_eq!(count(), 1);
        registry.record_seen(guard.subscriber(), &unit("2", Some(7)));
        registry.handle_job_end(&path, 7);
        assert_eq!(count(), 1);

        // After its own change, the subscriber is raised only for a state that it has not read.
        let mute = registry.mute(guard.subscriber());
        registry.handle_change(&path, Some(&state("3", None)));
        registry.record_seen(guard.subscriber(), &unit("3", None));
        drop(mute);
        assert_eq!(count(), 0);
        let mute = registry.mute(guard.subscriber());
        registry.record_seen(guard.subscriber(), &unit("3", None));
        registry.handle_change(&path, Some(&state("4", None)));
        assert_eq!(count(), 0);
        drop(mute);
        assert_eq!(count(), 1);

        // Reading the unit also shows what no event reports.
        let mute = registry.mute(guard.subscriber());
        assert!(registry.names_to_compare().is_empty());
        mute.begin_last_read();
        assert_eq!(registry.names_to_compare(), BTreeSet::from(["a.service".to_owned()]));
        drop(mute);
        registry.raise_unless_seen("a.service", &unit("3", None));
        assert_eq!(count(), 0);
        registry.raise_unless_seen("a.service", &SystemdUnit { file_state: "enabled".into(), ..unit("3", None) });
        assert_eq!(count(), 1);
    }

    #[test]
    fn an_alias_gets_the_events_of_its_unit() {
        let (registry, raises, signal) = registry();
        let guard = registry.subscribe("alias.service", &signal);
        assert!(!registry.add_alias("alias.service", "alias.service"));
        assert!(registry.add_alias("alias.service", "own.service"));
        assert!(!registry.add_alias("alias.service", "own.service"));
        registry.handle_change(&unit::unit_path("own.service"), None);
        assert_eq!(raises.0.load(Ordering::SeqCst), 1);
        drop(guard);
        assert!(registry.lock().by_path.is_empty());
    }

    #[test]
    fn contradictions_under_two_names_are_found() {
        let (registry, _, signal) = registry();
        let [first, second, third] =
            ["ssh.service", "sshd.service", "x.service"].map(|name| registry.subscribe(name, &signal));
        let keep =
            |subscription: &UnitSubscription, id, states| registry.record_kept(subscription.subscriber(), id, states);
        assert_eq!(keep(&second, "ssh.service", [Some("stopped"), None]), None);
        assert_eq!(keep(&first, "ssh.service", [Some("running"), None]), None, "the first one is right");
        assert_eq!(keep(&third, "x.service", [Some("stopped"), None]), None);
        let contradiction = Some(("ssh.service".to_owned(), "running"));
        assert_eq!(keep(&second, "ssh.service", [Some("stopped"), None]), contradiction);
        assert_eq!(keep(&second, "ssh.service", [Some("running"), Some("enabled")]), None);
        drop(first);
        assert_eq!(keep(&second, "ssh.service", [Some("stopped"), None]), None);
    }

    #[test]
    fn the_result_of_a_job_that_ends_early_is_kept() {
        let (registry, _, _) = registry();
        let call = registry.begin_call();
        registry.finish_job("/job/1", "done");
        assert_eq!(call.job_result("/job/1").try_recv().unwrap(), "done");
        let mut later = call.job_result("/job/2");
        assert!(later.try_recv().is_err());
        drop(call);
        assert!(registry.lock().early_results.is_empty());
        registry.finish_job("/job/2", "failed");
        assert_eq!(later.try_recv().unwrap(), "failed");
        let mut lost = registry.job_result("/job/3");
        registry.drop_waiting();
        assert_matches!(lost.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert!(registry.lock().waiting.is_empty());
    }
}
