//! Decides what a refresh does to a unit that is not running.

use mgmt_engine::resource::Fault;
use mgmt_host::system::systemd::{ActiveState, LoadState, ServiceManager, SystemdUnit};

use super::decide::{DesiredUnitState, StartupState};

/// The refresh of a unit that is not running, and that is not declared stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StoppedRefresh {
    /// It has failed, and the change may be the remedy.
    Restart,
    /// It is not meant to run now, and reads its configuration when it starts.
    Needless,
    /// Nothing says that it should run.
    Skipped,
    /// It should probably run. The warning says why it does not, and what to do.
    Missed(String),
}

impl StoppedRefresh {
    pub(super) async fn of(
        unit: &SystemdUnit,
        desired: DesiredUnitState,
        manager: &ServiceManager,
    ) -> Result<Self, Fault> {
        if unit.load == LoadState::Masked || desired.startup == Some(StartupState::Masked) {
            return Ok(Self::Needless);
        } else if unit.load == LoadState::Missing {
            return Ok(Self::Missed(format!("there is no unit {} on this host", unit.id)));
        } else if manager.type_property(&unit.id, "Type").await?.as_deref() == Some("oneshot") {
            // Such a unit stands for a state, such as loaded firewall rules, which is missing now.
            let is_lost = unit.active == ActiveState::Failed
                && manager.type_property(&unit.id, "RemainAfterExit").await?.as_deref() == Some("true");
            let why = "it is a one-shot unit that has failed; to run it again, set `state: running`";
            return Ok(if is_lost { Self::Missed(why.to_owned()) } else { Self::Needless });
        } else if unit.active == ActiveState::Failed {
            let is_scheduled = unit.triggered_by.iter().any(|trigger| trigger.ends_with(".timer"));
            let is_standby = desired.startup == Some(StartupState::Disabled);
            return Ok(if is_scheduled || is_standby { Self::Needless } else { Self::Restart });
        } else if !unit.triggered_by.is_empty() || !manager.unmet_conditions(&unit.id).await?.is_empty() {
            return Ok(Self::Needless);
        }
        let starts_at_boot =
            unit.file_state.starts_with("enabled") || (unit.file_state == "generated" && unit.is_wanted);
        Ok(match starts_at_boot && desired.startup != Some(StartupState::Disabled) {
            true => Self::Missed("it is enabled, but stopped; to start it, set `state: running`".to_owned()),
            false => Self::Skipped,
        })
    }
}
