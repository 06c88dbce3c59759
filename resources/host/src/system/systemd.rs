//! Talks to systemd over D-Bus: units, jobs, scopes, and events about them.
//!
//! A subscription that is made before a unit is read misses no later event. If the bus connection is lost or systemd
//! restarts, everything is subscribed again and all subscribers check again. A job is waited for until it ends,
//! even if its signal is lost. No connection is opened before the first use. This module must not know the desired
//! state of a unit.

mod calls;
mod changed_files;
mod follow;
mod followed;
pub mod journal;
mod manager;
mod registry;
mod reloads;
mod runs;
mod unit;
pub mod unit_files;

use std::sync::Arc;

use crate::system::bus::{Bus, BusAddress};
use crate::system::system_info::SystemInfo;
use crate::system::watches::FileWatches;

pub use calls::LinkChange;
pub use followed::{FollowedService, JudgedService};
pub use manager::{JobType, ServiceManager, UnitProperty};
pub use registry::{EventMute, KeptUnitStates, SubscriberId, UnitClaim, UnitSubscription};
pub use runs::{RunEnd, RunFailure, RunRules, RunVerdict, ServiceRole, Touch, UnitRuns};
pub use unit::{ActiveState, JobResult, LoadState, SystemdUnit};

/// The directory for units of the administrator.
pub const UNIT_DIRECTORY: &str = "/etc/systemd/system";

/// The service managers of the system and of the user that mgmt runs as.
#[derive(Debug)]
pub struct Systemd {
    system: Arc<ServiceManager>,
    session: Arc<ServiceManager>,
}

impl Systemd {
    /// Opens no connection yet.
    #[must_use]
    pub fn new(bus: Arc<Bus>, watches: &FileWatches, machine: &SystemInfo) -> Self {
        let missing = (!machine.has_systemd())
            .then(|| format!("this needs systemd, but the init process of this host is '{}'", machine.init_name()));
        let session = Arc::new(Bus::new(BusAddress::Session));
        Self {
            system: Arc::new(ServiceManager::new(bus, watches.clone(), missing.clone())),
            session: Arc::new(ServiceManager::new(session, watches.clone(), missing)),
        }
    }

    /// The system's service manager.
    #[must_use]
    pub fn system(&self) -> &Arc<ServiceManager> {
        &self.system
    }

    /// The user's service manager.
    #[must_use]
    pub fn session(&self) -> &Arc<ServiceManager> {
        &self.session
    }
}
