//! Scripts in `/etc/init.d`. systemd runs them through generated units, but another program enables them, as with
//! `systemctl enable`.

use mgmt_engine::resource::Fault;

use mgmt_host::system::systemd::SystemdUnit;
use mgmt_host::system::tools::{Tool, is_installed};

/// The program that each distribution provides for this, in its possible places.
const SYSV_INSTALL_PATHS: [&str; 2] = ["/usr/lib/systemd/systemd-sysv-install", "/lib/systemd/systemd-sysv-install"];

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

    /// The name of the script.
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
