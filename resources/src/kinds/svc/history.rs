//! What a `svc` resource has learnt about its unit, and the watches that follow from it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::resource::{Fault, Signal, SignalReceiver, VertexTicket};
use mgmt_host::system::systemd::{ActiveState, SubscriberId, SystemdUnit};
use mgmt_host::system::watches::{FileWatchGuard, FileWatches};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::kinds::svc::decide::{DesiredUnitState, StartupState};
use crate::kinds::svc::files::{UnitFileStamps, UnitFiles, stamps_of};

#[derive(Debug, Default, Clone)]
pub(super) struct UnitHistory(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    /// The watches and the signals to raise, while the resource is watched.
    armed: Option<ArmedSignals>,
    subscriber: Option<SubscriberId>,
    /// Additional watches that depend on the unit's present state.
    watched_paths: BTreeMap<PathBuf, FileWatchGuard>,
    /// All watched files when the unit was last read.
    seen_files: Option<UnitFileStamps>,
    /// Whether the resource is changing the unit. It reads the unit and its files afterwards.
    is_changing: bool,
    /// The unit's enablement state when enabling it changed nothing.
    not_enabled: Option<String>,
    /// For the unit and each part: the run whose start or stop was given up, and the activity at that time.
    given_up: BTreeMap<String, (String, ActiveState)>,
    /// The run that began before systemd reloaded the unit's files.
    outdated: Option<String>,
    /// The unit's last [`SystemdUnit::state_stamp`], and when a read first showed it.
    state_stamp: Option<(u64, Instant)>,
    /// Whether mgmt has started the unit, or tried to.
    started: bool,
    /// The files on disk when systemd had just reloaded them, but still reported that a reload is needed.
    reload_pending: Option<UnitFileStamps>,
    /// The inputs of generators when systemd was last told to look for the missing unit.
    searched: Option<UnitFileStamps>,
    /// Whether the log already says that the unit cannot be enabled.
    warned: bool,
    /// Whether the log already says that another unit will start the stopped unit again.
    warned_of_triggers: bool,
}

#[derive(Debug, Clone)]
struct ArmedSignals {
    watches: FileWatches,
    signal: Signal,
    /// Raises `signal` only for files that have changed since the unit was last read.
    file_signal: Signal,
}

/// Receives the events of the unit's files. Many of them come from changes that mgmt makes itself, such as the links that
/// enable the unit.
struct FileEvents {
    history: UnitHistory,
    files: UnitFiles,
    signal: Signal,
}

impl SignalReceiver for FileEvents {
    fn raised(&self, _: &[VertexTicket]) {
        if self.history.has_unseen_files(&self.files) {
            self.signal.raise();
        }
    }

    fn ticked(&self, _: VertexTicket) {}
}

/// Ends the additional watches when the resource's own watch ends.
#[derive(Debug)]
pub(super) struct ArmedWatches(UnitHistory);

impl Drop for ArmedWatches {
    fn drop(&mut self) {
        let mut inner = self.0.lock();
        inner.subscriber = None;
        let watches = (inner.armed.take(), std::mem::take(&mut inner.watched_paths));
        drop(inner);
        // Dropped without the lock, because both take other locks.
        drop(watches);
    }
}

/// The inputs of the usual generators: quadlets, file systems, encrypted disks and init scripts.
fn generator_stamps() -> UnitFileStamps {
    let inputs = ["/etc/containers/systemd", "/etc/fstab", "/etc/crypttab", "/etc/init.d"].map(PathBuf::from);
    // If the directory cannot be read, its own stamp still shows new and removed files.
    let quadlets = mgmt_host::system::files::paths_in(&inputs[0]).unwrap_or_default();
    stamps_of(inputs.into_iter().chain(quadlets))
}

impl UnitHistory {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }

    /// The signal for watches of the unit's files. It raises `signal` for files that have changed since the unit was last
    /// read.
    pub(super) fn file_signal(&self, files: &UnitFiles, signal: &Signal) -> Signal {
        let receiver = FileEvents { history: self.clone(), files: files.clone(), signal: signal.clone() };
        Signal::without_vertex(Arc::new(receiver), 0)
    }

    /// Starts watching: from now on, changes raise these signals.
    pub(super) fn arm(
        &self,
        watches: &FileWatches,
        signal: &Signal,
        file_signal: Signal,
        subscriber: SubscriberId,
    ) -> ArmedWatches {
        let armed = ArmedSignals { watches: watches.clone(), signal: signal.clone(), file_signal };
        let old = {
            let mut inner = self.lock();
            inner.subscriber = Some(subscriber);
            inner.seen_files = None;
            (inner.armed.replace(armed), std::mem::take(&mut inner.watched_paths))
        };
        drop(old);
        ArmedWatches(self.clone())
    }

    /// Watches exactly these paths. Returns whether one of them is new, because earlier changes there were not seen.
    pub(super) fn watch_paths(&self, wanted: BTreeSet<PathBuf>) -> Result<bool, Fault> {
        let mut inner = self.lock();
        let Some(ArmedSignals { watches, file_signal, .. }) = inner.armed.clone() else { return Ok(false) };
        let (kept, removed) =
            std::mem::take(&mut inner.watched_paths).into_iter().partition(|(path, _)| wanted.contains(path));
        inner.watched_paths = kept;
        let new: Vec<PathBuf> = wanted.into_iter().filter(|path| !inner.watched_paths.contains_key(path)).collect();
        let has_new = !new.is_empty();
        for path in new {
            let guard = watches.watch_path(&path, &file_signal)?;
            inner.watched_paths.insert(path, guard);
        }
        drop(inner);
        drop::<BTreeMap<_, _>>(removed);
        Ok(has_new)
    }

    /// The subscription to the unit, while it is watched.
    pub(super) fn subscriber(&self) -> Option<SubscriberId> {
        self.lock().subscriber
    }

    /// The present state of all watched files.
    pub(super) fn file_stamps(&self, files: &UnitFiles) -> UnitFileStamps {
        let watched: Vec<PathBuf> = self.lock().watched_paths.keys().cloned().collect();
        let mut stamps = files.stamps();
        stamps.extend(stamps_of(watched.into_iter()));
        stamps
    }

    /// Whether the resource is watched, and has not read the unit since.
    pub(super) fn has_never_read(&self) -> bool {
        let inner = self.lock();
        inner.armed.is_some() && inner.seen_files.is_none()
    }

    /// Records the state of all watched files before the unit was read.
    pub(super) fn record_seen_files(&self, stamps: UnitFileStamps) {
        self.lock().seen_files = Some(stamps);
    }

    fn has_unseen_files(&self, files: &UnitFiles) -> bool {
        let stamps = self.file_stamps(files);
        let inner = self.lock();
        !inner.is_changing && inner.seen_files.as_ref() != Some(&stamps)
    }

    /// Ignores events of the unit's files while the resource changes the unit.
    pub(super) fn begin_change(&self) {
        self.lock().is_changing = true;
    }

    /// Returns whether files have changed since the unit was last read.
    pub(super) fn end_change(&self, files: &UnitFiles) -> bool {
        self.lock().is_changing = false;
        self.has_unseen_files(files)
    }

    /// Triggers another check of the unit.
    pub(super) fn raise(&self) {
        let signal = self.lock().armed.as_ref().map(|armed| armed.signal.clone());
        if let Some(signal) = signal {
            signal.raise();
        }
    }

    /// Records that mgmt is about to start the unit. Returns whether it has done so before.
    pub(super) fn record_start(&self) -> bool {
        std::mem::replace(&mut self.lock().started, true)
    }

    /// Records that systemd still reports a needed reload right after it has reloaded these files.
    pub(super) fn record_reload_pending(&self, stamps: UnitFileStamps) {
        self.lock().reload_pending = Some(stamps);
    }

    /// Whether systemd still reported a needed reload right after it had reloaded the files that are on disk now.
    pub(super) fn is_reload_pending(&self, stamps: impl FnOnce() -> UnitFileStamps) -> bool {
        let pending = self.lock().reload_pending.clone();
        pending.is_some_and(|pending| pending == stamps())
    }

    /// Records that systemd runs its generators in search of the missing unit.
    pub(super) fn record_search(&self) {
        self.lock().searched = Some(generator_stamps());
    }

    /// Whether a generator may make the missing unit, because they have not run since their input changed.
    pub(super) fn may_be_generated(&self) -> bool {
        let stamps = generator_stamps();
        self.lock().searched.as_ref() != Some(&stamps)
    }

    /// Records that enabling the unit has changed nothing.
    pub(super) fn record_not_enabled(&self, unit: &SystemdUnit) {
        self.lock().not_enabled = Some(unit.file_state.clone());
    }

    pub(super) fn cannot_be_enabled(&self, unit: &SystemdUnit) -> bool {
        self.lock().not_enabled.as_ref() == Some(&unit.file_state)
    }

    /// Records that a start or stop took too long and is not waited for any more, or that a part does not start.
    pub(super) fn record_given_up(&self, unit: &SystemdUnit) {
        self.lock().given_up.insert(unit.id.clone(), (unit.invocation_id.clone(), unit.active));
    }

    pub(super) fn is_given_up(&self, unit: &SystemdUnit) -> bool {
        self.lock().given_up.get(&unit.id) == Some(&(unit.invocation_id.clone(), unit.active))
    }

    /// A refresh may bring the remedy.
    pub(super) fn forget_given_up(&self) {
        self.lock().given_up.clear();
    }

    /// Records that systemd has reloaded the unit's files after the present run began.
    pub(super) fn record_outdated(&self, unit: &SystemdUnit) {
        if matches!(unit.active, ActiveState::Active | ActiveState::Reloading) {
            self.lock().outdated = Some(unit.invocation_id.clone());
        }
    }

    pub(super) fn is_outdated(&self, unit: &SystemdUnit) -> bool {
        self.lock().outdated.as_ref() == Some(&unit.invocation_id)
    }

    pub(super) fn record_state(&self, unit: &SystemdUnit) {
        let known = &mut self.lock().state_stamp;
        if known.is_none_or(|(stamp, _)| stamp != unit.state_stamp) {
            *known = Some((unit.state_stamp, Instant::now()));
        }
    }

    /// Whether a read at least that long ago showed the unit in its present state. systemd's own time would not do,
    /// because the other event may have reached mgmt late.
    pub(super) fn is_unchanged_for(&self, unit: &SystemdUnit, time: Duration) -> bool {
        self.lock().state_stamp.is_some_and(|(stamp, since)| stamp == unit.state_stamp && since.elapsed() > time)
    }

    /// Records that the log names the units that will start the stopped unit again. Returns whether it did so before.
    pub(super) fn record_trigger_warning(&self) -> bool {
        std::mem::replace(&mut self.lock().warned_of_triggers, true)
    }

    /// Logs once that a unit cannot be enabled, which is no failure.
    pub(super) fn warn_not_enabled(&self, name: &str, desired: &DesiredUnitState, unit: &SystemdUnit) {
        let starts_at_boot = unit.file_state == "enabled" || (unit.file_state == "generated" && unit.is_wanted);
        if desired.startup != Some(StartupState::Enabled) || starts_at_boot {
            return;
        }
        if !std::mem::replace(&mut self.lock().warned, true) {
            let state = &unit.file_state;
            let why = match state.as_str() {
                "generated" => {
                    "it does not start at boot, unless the file that it is generated from has `[Install]` and \
                     `WantedBy=`"
                }
                _ => "it has no [Install] section of its own, so there is nothing to enable",
            };
            tracing::warn!("svc: {name} is {state}: {why}");
        }
    }
}
