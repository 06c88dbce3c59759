//! Scripts in `/etc/init.d`. systemd runs them through generated units, but another program enables them, as with
//! `systemctl enable`.

use std::time::Duration;

use mgmt_engine::resource::Fault;

use mgmt_host::system::systemd::SystemdUnit;
use mgmt_host::system::tools::{Tool, is_installed};

/// The program that each distribution provides for this, in its possible places.
const SYSV_INSTALL_PATHS: [&str; 2] = ["/usr/lib/systemd/systemd-sysv-install", "/lib/systemd/systemd-sysv-install"];

const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// The exit codes with which `status` says that the daemon does not run, according to the LSB.
const DEAD_STATUSES: std::ops::RangeInclusive<i32> = 1..=3;

/// Whether the unit is active although its script says that the daemon is dead. systemd only knows that the script
/// exited. A script without `status`, or one that cannot be run, says nothing.
pub(super) async fn has_dead_daemon(unit: &SystemdUnit) -> bool {
    let script = unit.source_path.as_ref().filter(|path| path.starts_with("/etc/init.d"));
    let Some(script) = script.filter(|_| unit.sub_state == "exited" && unit.job.is_none()) else { return false };
    // Otherwise the script would only ask systemd.
    let tool = Tool::new(script.to_string_lossy().into_owned())
        .env("_SYSTEMCTL_SKIP_REDIRECT", "1")
        .env("SYSTEMCTL_SKIP_REDIRECT", "1");
    match tool.arg("status").within(STATUS_TIMEOUT).run().await {
        Ok(output) => {
            let shows_usage = [&output.stdout, &output.stderr].iter().any(|text| text.to_lowercase().contains("usage"));
            !shows_usage && output.status.code().is_some_and(|code| DEAD_STATUSES.contains(&code))
        }
        Err(fault) => {
            tracing::debug!("svc: cannot get the status of {}: {fault}", unit.id);
            false
        }
    }
}

/// An init script whose start at boot can be managed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct InitScript {
    name: String,
    tool: &'static str,
}

impl InitScript {
    /// The script of a system unit; `None` if the unit has its own file, or the host has no program to enable scripts.
    #[must_use]
    pub(super) fn of(unit: &SystemdUnit) -> Option<Self> {
        let script = unit.source_path.as_ref().filter(|path| path.starts_with("/etc/init.d"))?;
        let tool = SYSV_INSTALL_PATHS.into_iter().find(|path| is_installed(path))?;
        let name = script.file_name()?.to_str()?.to_owned();
        (unit.file_state == "generated").then_some(Self { name, tool })
    }

    #[must_use]
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Whether it starts at boot.
    ///
    /// # Errors
    /// The program cannot be run.
    pub(super) async fn is_enabled(&self) -> Result<bool, Fault> {
        Ok(Tool::new(self.tool).args(["is-enabled", &self.name]).run().await?.status.success())
    }

    /// Enables or disables the start at boot.
    ///
    /// # Errors
    /// The program fails.
    pub(super) async fn set_enabled(&self, enabled: bool) -> Result<(), Fault> {
        let verb = if enabled { "enable" } else { "disable" };
        Tool::new(self.tool).args([verb, &self.name]).run_successfully().await.map(|_| ())
    }
}
