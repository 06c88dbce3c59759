//! A systemd scope for one command and all processes that it starts. Processes cannot leave it by changing their group.
//!
//! The first instruction of the command already runs inside the scope. Stopping a scope reaches every process in it,
//! through systemd, or through its cgroup if systemd does not answer. This module must not know what runs in a scope.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal};
use tokio::time::timeout;

use mgmt_engine::resource::{Fault, StopSignal};

use crate::system::reaper::cgroup::CommandCgroup;
use crate::system::systemd::{ActiveState, ServiceManager, UnitProperty};

/// How long to wait for an answer from systemd before the cgroup is used directly.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(2);
/// The most characters of the resource's name in a scope's name. A unit name may have 255 bytes, including the suffix.
const NAME_CHARS_MAX: usize = 180;

/// A running scope. If it is dropped before it is released, all processes in it are killed.
#[derive(Debug)]
pub struct SystemdScope {
    manager: Arc<ServiceManager>,
    name: String,
    /// The scope's cgroup, if the cgroup file system has it.
    cgroup: Option<CommandCgroup>,
    released: bool,
}

impl SystemdScope {
    /// Creates a scope for a process that waits until it may continue.
    pub async fn create(
        pid: Pid,
        mut properties: Vec<(String, UnitProperty)>,
        id: &str,
        manager: Arc<ServiceManager>,
        grace: Duration,
        stop: &StopSignal,
    ) -> Result<Self, Fault> {
        let name = scope_name(id);
        properties.push(("Description".to_owned(), UnitProperty::Text(format!("a command of {id}"))));
        // A failed scope is removed at once, because nothing needs it.
        properties.push(("CollectMode".to_owned(), UnitProperty::Text("inactive-or-failed".to_owned())));
        let micros = u64::try_from(grace.as_micros()).unwrap_or(u64::MAX);
        properties.push(("TimeoutStopUSec".to_owned(), UnitProperty::Number(micros)));
        let raw_pid = pid.as_raw_nonzero().get().cast_unsigned();
        let result = manager.create_scope(&name, &[raw_pid], &properties, stop).await;
        result.map_err(|fault| Fault::new(format!("cannot create a scope for the command: {fault}")))?;
        let cgroup = CommandCgroup::of_process(pid, &name);
        Ok(Self { manager, name, cgroup, released: false })
    }

    /// Sends a signal to all processes in the scope. Returns false if that was not possible.
    pub(super) async fn signal(&self, signal: Signal) -> bool {
        let result = timeout(SYSTEMD_TIMEOUT, self.manager.kill(&self.name, signal.as_raw())).await;
        let why = match result {
            Ok(Ok(())) => return true,
            Ok(Err(fault)) => fault.to_string(),
            Err(_) => "it does not answer".to_owned(),
        };
        tracing::warn!("systemd did not signal {}: {why}; signalling its cgroup instead", self.name);
        self.cgroup.as_ref().inspect(|cgroup| cgroup.signal(signal)).is_some()
    }

    /// Whether no process is left in the scope.
    pub(super) async fn is_gone(&self) -> bool {
        if let Some(cgroup) = &self.cgroup {
            return cgroup.is_empty();
        }
        match timeout(SYSTEMD_TIMEOUT, self.manager.read_unit(&self.name)).await {
            Ok(Ok(unit)) => matches!(unit.active, ActiveState::Inactive | ActiveState::Failed),
            // Without an answer, the caller asks again.
            _ => false,
        }
    }

    /// Lets the remaining processes live on.
    pub(super) fn release(&mut self) {
        self.released = true;
    }
}

impl Drop for SystemdScope {
    fn drop(&mut self) {
        if let Some(cgroup) = &self.cgroup
            && !self.released
        {
            cgroup.signal(Signal::KILL);
        }
    }
}

/// The name of a new scope, such as `mgmt-exec-reload-4711-3.scope`. Unique to this process and this run.
fn scope_name(id: &str) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let to_allowed = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '_' | '.') { c } else { '-' };
    let label: String = id.chars().map(to_allowed).take(NAME_CHARS_MAX).collect();
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    format!("mgmt-{}-{}-{number}.scope", label.trim_end_matches('-'), std::process::id())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scope_names_are_valid_for_systemd() {
        let name = scope_name("exec[say \"hi\" @ home/x]");
        assert!(name.starts_with("mgmt-exec-say--hi----home-x-") && name.ends_with(".scope"), "{name}");
        assert!(scope_name(&"ü".repeat(500)).len() < 255);
    }
}
