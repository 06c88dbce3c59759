//! Watches packages for all `pkg` resources with one subscription, and notifies only resources whose package has
//! changed.
//!
//! dpkg rewrites one file for every change of any package. If each of these events made all resources check again,
//! failed ones would try again after every change, including their own last try. So this module compares the packages
//! with their last known state, and notifies by name. During a transaction of our own nothing is compared. Its results
//! are recorded at its end, and count as known.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch as latest;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use mgmt_engine::resource::{Fault, Signal, SignalReceiver};

use crate::system::packages::backend::PackageBackend;
use crate::system::packages::change::KnownPackageState;
use crate::system::packages::model::{CurrentPackageState, Provider, VersionsByPackage, WatchedPath};
use crate::system::packages::notifier::PackageChangeNotifier;
use crate::system::packages::wanted::WantedPackages;
use crate::system::watches::{self, FileWatches};

/// One provider: its backend, and the resources that watch its packages.
#[derive(Debug, Clone)]
pub(crate) struct ActiveProvider {
    pub(crate) backend: Arc<PackageBackend>,
    pub watchers: Arc<PackageWatchers>,
    pub wanted: Arc<WantedPackages>,
}

/// The resources that watch packages of one provider.
#[derive(Debug)]
pub(super) struct PackageWatchers {
    provider: Provider,
    backend: Arc<PackageBackend>,
    /// The number of the transaction that runs.
    running_transaction: latest::Receiver<Option<u64>>,
    watchers: Mutex<WatcherTable>,
    notifier: Arc<PackageChangeNotifier>,
}

#[derive(Debug, Default)]
struct WatcherTable {
    next_number: u64,
    by_number: BTreeMap<u64, Watcher>,
    known_states: BTreeMap<String, KnownPackageState>,
    /// Watches that trigger a new check: of the installed packages, and of the package lists. The second set is created
    /// only if needed.
    guards: [Vec<watches::FileWatchGuard>; 2],
    task: Option<AbortHandle>,
}

#[derive(Debug)]
struct Watcher {
    name: String,
    interest: VersionInterest,
    signal: Signal,
}

/// Which changes of available versions matter to a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VersionInterest {
    None,
    /// Whether any version is available, while the package is not installed.
    IfMissing,
    /// Whether a newer version is available.
    Newest,
}

/// The registration of one resource. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct PackageWatchGuard {
    package_watchers: Arc<PackageWatchers>,
    number: u64,
}

impl Drop for PackageWatchGuard {
    fn drop(&mut self) {
        let mut watchers = self.package_watchers.watchers.lock();
        let removed = watchers.by_number.remove(&self.number);
        let name = removed.as_ref().map(|removed| removed.name.as_str());
        if let Some(name) = name.filter(|name| watchers.by_number.values().all(|other| other.name != *name)) {
            watchers.known_states.remove(name);
        }
        if !watchers.by_number.is_empty() {
            return;
        }
        if let Some(task) = watchers.task.take() {
            task.abort();
        }
        let guards = std::mem::take(&mut watchers.guards);
        drop(watchers);
        // Dropping a guard may end its watch, which must not happen under the lock.
        drop(guards);
    }
}

impl PackageWatchers {
    pub(super) fn new(
        provider: Provider,
        backend: Arc<PackageBackend>,
        running_transaction: latest::Receiver<Option<u64>>,
        notifier: Arc<PackageChangeNotifier>,
    ) -> Self {
        Self { provider, backend, running_transaction, watchers: Mutex::default(), notifier }
    }

    /// Raises the signal when this package may have changed. The watch is armed on return.
    pub(super) fn watch(
        self: &Arc<Self>,
        watches: &FileWatches,
        name: &str,
        interest: VersionInterest,
        signal: &Signal,
    ) -> Result<PackageWatchGuard, Fault> {
        let mut watchers = self.watchers.lock();
        for (index, needed) in [true, interest != VersionInterest::None].into_iter().enumerate() {
            if needed && watchers.guards[index].is_empty() {
                watchers.guards[index] = self.subscribe(watches, index == 1)?;
            }
        }
        if watchers.task.as_ref().is_none_or(AbortHandle::is_finished) {
            let (package_watchers, notifier) = (Arc::downgrade(self), Arc::clone(&self.notifier));
            let follow_signals = self.backend.follow_signals();
            let watches = watches.clone();
            let listen = async move {
                let mut compared_at = Instant::now();
                loop {
                    notifier.changed.notified().await;
                    let Some(package_watchers) = package_watchers.upgrade() else { return };
                    // Fails only if the queue is gone. Then no transaction runs.
                    package_watchers.running_transaction.clone().wait_for(Option::is_none).await.ok();
                    let previous = std::mem::replace(&mut compared_at, Instant::now());
                    package_watchers.notify_changed(&watches, previous).await;
                }
            };
            watchers.task = Some(tokio::spawn(async { tokio::join!(follow_signals, listen) }).abort_handle());
        }
        let number = watchers.next_number;
        watchers.next_number += 1;
        watchers.by_number.insert(number, Watcher { name: name.to_owned(), interest, signal: signal.clone() });
        Ok(PackageWatchGuard { package_watchers: Arc::clone(self), number })
    }

    fn subscribe(&self, watches: &FileWatches, newest: bool) -> Result<Vec<watches::FileWatchGuard>, Fault> {
        let signal = Signal::without_vertex(Arc::clone(&self.notifier) as Arc<dyn SignalReceiver>, 0);
        let watched = self.backend.watched_paths(newest);
        let watch = |watched: &WatchedPath| match watched {
            WatchedPath::Path(path) => watches.watch_path(path, &signal),
            WatchedPath::Tree(path) => watches.watch_tree(path, &signal),
        };
        watched.iter().map(watch).collect()
    }

    /// Records the results of a transaction as known, so that its members are not notified about them.
    pub(super) fn record_results(&self, results: impl IntoIterator<Item = (String, KnownPackageState)>) {
        let mut watchers = self.watchers.lock();
        let mut signals = Vec::new();
        for (name, current) in results {
            let of_package = || watchers.by_number.values().filter(|watcher| watcher.name == name);
            // If several resources share a package, only one took part in the transaction; the others are notified.
            if of_package().nth(1).is_some() {
                signals.extend(of_package().map(|watcher| watcher.signal.clone()));
            }
            let before = watchers.known_states.entry(name).or_default();
            let newest = current.newest.or_else(|| before.newest.take());
            *before = KnownPackageState { state: current.state, newest };
        }
        drop(watchers);
        Signal::raise_all(&signals);
    }

    /// The packages for which available versions matter to a resource.
    fn needing_versions(&self, states: &BTreeMap<String, CurrentPackageState>) -> BTreeSet<String> {
        let watchers = self.watchers.lock();
        let missing = |name: &str| states.get(name).is_none_or(|state| state.version.is_none());
        let interested = watchers.by_number.values().filter(|watcher| match watcher.interest {
            VersionInterest::None => false,
            VersionInterest::IfMissing => missing(&watcher.name),
            VersionInterest::Newest => true,
        });
        interested.map(|watcher| watcher.name.clone()).collect()
    }

    /// Compares all watched packages with their last known state, and notifies the resources of changed ones.
    async fn notify_changed(&self, watches: &FileWatches, previous_comparison: Instant) {
        let names: BTreeSet<_> = self.watchers.lock().by_number.values().map(|watcher| watcher.name.clone()).collect();
        let states = self.backend.current_states(&names.iter().map(String::as_str).collect::<Vec<_>>()).await;
        let version_names = states.as_ref().map(|states| self.needing_versions(states)).unwrap_or_default();
        let available = match version_names.is_empty() {
            true => Ok(VersionsByPackage::new()),
            false => {
                self.backend.available_versions(&version_names.iter().map(String::as_str).collect::<Vec<_>>()).await
            }
        };
        let (Ok(mut states), Ok(available)) = (states, available) else {
            // The resources check by themselves then, and report the error.
            let all: Vec<_> = self.watchers.lock().by_number.values().map(|watcher| watcher.signal.clone()).collect();
            Signal::raise_all(&all);
            return;
        };
        let mut watchers = self.watchers.lock();
        let (mut changed, mut with_new_state) = (BTreeSet::new(), Vec::new());
        for name in names {
            let current = states.remove(&name).unwrap_or_default();
            let before = watchers.known_states.get(&name);
            let known_newest = before.and_then(|before| before.newest.clone());
            let newest = match version_names.contains(&name) {
                true => available.get(&name).and_then(|versions| versions.newest.clone()),
                false => known_newest,
            };
            with_new_state.extend(before.is_none_or(|before| before.state != current).then(|| name.clone()));
            let current = KnownPackageState { state: current, newest };
            if before != Some(&current) {
                watchers.known_states.insert(name.clone(), current);
                changed.insert(name);
            }
        }
        let affected = watchers.by_number.values().filter(|watcher| changed.contains(&watcher.name));
        let signals: Vec<_> = affected.map(|watcher| watcher.signal.clone()).collect();
        drop(watchers);
        if let Some((origins, database)) = watches.origins().zip(self.backend.status_file()) {
            origins.note_packages(&with_new_state, &database, previous_comparison);
        }
        tracing::debug!(provider = %self.provider, packages = changed.len(), "packages have changed");
        Signal::raise_all(&signals);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mgmt_engine::resource::VertexTicket;
    use tokio::sync::Notify;
    use tokio::time::timeout;

    use super::*;
    use crate::system::packages::change::KnownPackageState;
    use crate::system::packages::model::{CurrentPackageState, Provider};
    use crate::system::packages::notifier::PackageChangeNotifier;
    use crate::system::packages::transaction::tests::Scripted;

    /// The tickets that were raised.
    #[derive(Debug, Default)]
    struct Raised(Mutex<Vec<VertexTicket>>, Notify);

    impl SignalReceiver for Raised {
        fn raised(&self, tickets: &[VertexTicket]) {
            self.0.lock().extend(tickets);
            self.1.notify_one();
        }
        fn ticked(&self, _: VertexTicket) {}
    }

    #[tokio::test]
    async fn only_resources_of_changed_packages_are_notified() {
        let backend = Arc::new(PackageBackend::Scripted(Scripted::default()));
        let PackageBackend::Scripted(script) = &*backend else { unreachable!() };
        let notifier = Arc::<PackageChangeNotifier>::default();
        let (_sender, running) = latest::channel(None);
        let watchers =
            Arc::new(PackageWatchers::new(Provider::Apt, Arc::clone(&backend), running, Arc::clone(&notifier)));
        let raised = Arc::<Raised>::default();
        let signal = |number| Signal::without_vertex(Arc::clone(&raised) as Arc<dyn SignalReceiver>, number);
        let watch = |name: &str, number| {
            watchers.watch(&FileWatches::shared(), name, VersionInterest::None, &signal(number)).unwrap()
        };
        let guards = [watch("a", 1), watch("b", 2)];
        let raised_count = async |limit: Duration| {
            timeout(limit, raised.1.notified()).await.ok();
            std::mem::take(&mut *raised.0.lock()).len()
        };
        let (long, short) = (mgmt_testkit::wait::WAIT_MAX, Duration::from_millis(50));
        notifier.notify();
        assert_eq!(raised_count(long).await, 2, "no state was known yet");
        script.put("a", "1");
        notifier.notify();
        assert_eq!(raised_count(long).await, 1);
        notifier.notify();
        assert_eq!(raised_count(short).await, 0, "nothing has changed");
        script.put("b", "1");
        let state = CurrentPackageState { version: Some("1".to_owned()), ..CurrentPackageState::default() };
        watchers.record_results([("b".to_owned(), KnownPackageState { state, newest: None })]);
        notifier.notify();
        assert_eq!(raised_count(short).await, 0, "the result is known already");
        drop(guards);
        assert!(watchers.watchers.lock().task.is_none() && watchers.watchers.lock().known_states.is_empty());
    }
}
