//! The maps in which this host must have no entry with `while_healthy` now, and why.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mgmt_host::HostServices;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A host whose entry disappeared within this time is probably being drained too.
const RECENT_PEER_TIME: Duration = Duration::from_secs(10);
/// The time that a service gets to answer again after collected values have restarted it.
const UNDRAINED_RESTART_TIME: Duration = Duration::from_secs(15);

/// Why an entry is withdrawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Withdrawal {
    Failure,
    /// A `wait` has not used up its `timeout`, which is the patience for a start. The service does not answer anyway.
    UnmetCondition,
    Reboot,
    /// A service that the entry depends on is being stopped or restarted.
    Drain,
}

impl Withdrawal {
    pub(crate) const fn reason(self) -> &'static str {
        match self {
            Self::Failure => "a dependency is failing",
            Self::UnmetCondition => "a `wait` dependency is not met",
            Self::Reboot => "this host is rebooting",
            Self::Drain => "a service is restarting",
        }
    }
}

#[derive(Debug, Default)]
struct Withheld {
    maps: BTreeMap<Box<str>, Withdrawal>,
    /// A map is listed once for each drain that holds it.
    drained: Vec<Box<str>>,
    /// When another host last had an entry in each map.
    peers_seen: BTreeMap<Box<str>, Instant>,
    /// When collected values last restarted a service that each map's entry depends on.
    undrained_restarts: BTreeMap<Box<str>, Instant>,
    is_rebooting: bool,
}

/// Clones share their state. The agent decides, and the resources ask.
#[derive(Debug, Clone, Default)]
pub struct WithheldEntries(Arc<Mutex<Withheld>>);

impl WithheldEntries {
    /// Those of a host. Without the extension, nothing is withheld.
    #[must_use]
    pub fn of(host: &HostServices) -> Self {
        host.extensions.get::<Self>().cloned().unwrap_or_default()
    }

    pub(super) fn get(&self, map: &str) -> Option<Withdrawal> {
        let state = self.0.lock();
        state
            .maps
            .get(map)
            .copied()
            .or_else(|| state.drained.iter().any(|it| **it == *map).then_some(Withdrawal::Drain))
    }

    pub(crate) fn record_peer(&self, map: &str) {
        self.0.lock().peers_seen.insert(map.into(), Instant::now());
    }

    pub(crate) fn had_peer_recently(&self, map: &str) -> bool {
        self.0.lock().peers_seen.get(map).is_some_and(|seen| seen.elapsed() < RECENT_PEER_TIME)
    }

    pub(crate) fn record_undrained_restart(&self, map: &str) {
        self.0.lock().undrained_restarts.insert(map.into(), Instant::now());
    }

    /// Whether the entry stays although its `wait` is not met. Withdrawing it would change the collected values again,
    /// and so restart the service on all peers.
    pub(crate) fn is_restarting_undrained(&self, map: &str) -> bool {
        self.0.lock().undrained_restarts.get(map).is_some_and(|start| start.elapsed() < UNDRAINED_RESTART_TIME)
    }

    pub(crate) fn begin_drain(&self, map: &str) {
        self.0.lock().drained.push(map.into());
    }

    pub(crate) fn end_drain(&self, map: &str) {
        let drained = &mut self.0.lock().drained;
        if let Some(position) = drained.iter().position(|it| **it == *map) {
            drained.swap_remove(position);
        }
    }

    /// Returns the maps that were withheld before.
    pub(crate) fn replace(&self, maps: BTreeMap<Box<str>, Withdrawal>) -> BTreeMap<Box<str>, Withdrawal> {
        std::mem::replace(&mut self.0.lock().maps, maps)
    }

    pub(crate) fn is_rebooting(&self) -> bool {
        self.0.lock().is_rebooting
    }

    pub(crate) fn set_rebooting(&self, is_rebooting: bool) {
        self.0.lock().is_rebooting = is_rebooting;
    }
}
