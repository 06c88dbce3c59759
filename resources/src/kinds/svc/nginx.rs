//! Finds out whether nginx accepted a reload.
//!
//! Its reload command only sends a signal. If the master process then rejects the configuration, for example because a
//! port is in use, it keeps its old workers, and systemd reports success. The next restart would fail.

use std::collections::BTreeSet;
use std::time::Duration;

use mgmt_engine::resource::{ApplyContext, Fault, Urgency};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::process::tree::{children_of, process_name};
use mgmt_host::system::systemd::ServiceManager;
use tokio::time::Instant;

/// nginx tries a port that is in use for 2.5 seconds.
const RELOAD_PATIENCE: Duration = Duration::from_secs(5);
/// The reload command parses the configuration too. The master process gets this multiple of its time in addition.
const PARSE_TIME_FACTOR: u32 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The processes of nginx before a reload.
pub(super) struct NginxWorkers {
    master: u32,
    workers: BTreeSet<u32>,
    seen_at: Instant,
}

impl NginxWorkers {
    /// `None` unless the unit's main process is an nginx master.
    pub(super) async fn of(manager: &ServiceManager, unit: &str) -> Result<Option<Self>, Fault> {
        let pid = manager.type_property(unit, "MainPID").await?.and_then(|pid| pid.parse().ok());
        let Some(master) = pid.filter(|pid| process_name(*pid).is_some_and(|name| name == "nginx")) else {
            return Ok(None);
        };
        let workers = run_blocking(move || children_of(master)).await?;
        Ok((!workers.is_empty()).then(|| Self { master, workers, seen_at: Instant::now() }))
    }

    /// Waits for a new worker, which only an accepted configuration gets.
    pub(super) async fn confirm_reload(&self, context: &ApplyContext) -> Result<(), Fault> {
        let deadline = Instant::now() + RELOAD_PATIENCE + self.seen_at.elapsed() * PARSE_TIME_FACTOR;
        let master = self.master;
        while Instant::now() < deadline {
            let workers = run_blocking(move || children_of(master)).await?;
            // Without any worker, the unit has been stopped or restarted, and its state tells the rest.
            if workers.is_empty() || !workers.is_subset(&self.workers) || context.stop.urgency() >= Urgency::Cancel {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(Fault::new(
            "nginx rejected the new configuration, and still runs the old one. Its error log has the reason, usually \
             /var/log/nginx/error.log. A restart helps only if nginx itself holds the address that is in use",
        ))
    }
}
