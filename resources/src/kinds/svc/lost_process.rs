//! Stops the main process of a service that systemd has lost track of.
//!
//! Enabling a unit creates its aliases. If another unit mentions such an alias, systemd already has an inactive unit of
//! that name, and its next reload can copy that state over the running service's (systemd issue 38817). The old process
//! then keeps its ports and configuration, no job reaches it, and its exit crashes systemd.

use std::time::Duration;

use mgmt_engine::resource::{ApplyContext, Fault, Urgency};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::systemd::{ActiveState, ServiceManager};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

/// The same as systemd's default for `TimeoutStopSec=`.
const STOP_TIME_MAX: Duration = Duration::from_secs(90);
const EXIT_POLL: Duration = Duration::from_millis(25);

/// The main process of a unit that systemd considers inactive.
#[derive(Debug)]
pub(super) struct LostProcess<'a> {
    manager: &'a ServiceManager,
    unit: &'a str,
    pid: Pid,
}

impl<'a> LostProcess<'a> {
    /// `unit` is the unit's own name, not an alias.
    pub(super) async fn find(manager: &'a ServiceManager, unit: &'a str) -> Result<Option<Self>, Fault> {
        if !unit.ends_with(".service") || manager.read_activity(unit).await?.active != ActiveState::Inactive {
            return Ok(None);
        }
        let pid = manager.type_property(unit, "MainPID").await?.and_then(|pid| Pid::from_raw(pid.parse().ok()?));
        // Another program may have started the unit between the two reads.
        let is_lost = pid.is_some() && manager.read_activity(unit).await?.active == ActiveState::Inactive;
        Ok(pid.filter(|_| is_lost).map(|pid| Self { manager, unit, pid }))
    }

    pub(super) async fn stop(self, context: &ApplyContext) -> Result<(), Fault> {
        // Another reload makes systemd forget the process, so that its exit is harmless.
        self.manager.reload().await?;
        if self.is_running().await? {
            match kill_process(self.pid, Signal::TERM) {
                Ok(()) | Err(Errno::SRCH) => {}
                Err(error) => return Err(self.fault(&format!("mgmt cannot stop it: {error}"))),
            }
        }
        let deadline = Instant::now() + STOP_TIME_MAX;
        while self.is_running().await? {
            if Instant::now() >= deadline || context.stop.urgency() >= Urgency::Cancel {
                return Err(self.fault("it still runs after SIGTERM"));
            }
            tokio::time::sleep(EXIT_POLL).await;
        }
        Ok(())
    }

    /// The cgroup shows that the PID still belongs to the unit.
    async fn is_running(&self) -> Result<bool, Fault> {
        let path = format!("/proc/{}/cgroup", self.pid);
        let cgroups = run_blocking(move || std::fs::read_to_string(path)).await?;
        Ok(cgroups.is_ok_and(|cgroups| cgroups.split(['/', '\n']).any(|name| name == self.unit)))
    }

    fn fault(&self, reason: &str) -> Fault {
        Fault::new(format!(
            "systemd lost track of process {} when {} was enabled, and {reason}. Stop that process by hand",
            self.pid, self.unit
        ))
    }
}
