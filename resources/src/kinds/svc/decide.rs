//! Compares a unit with its desired state and decides what to do. Pure.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use mgmt_engine::report::drift_phrases::SERVICE_FAILED;
use mgmt_engine::resource::{self, PackageOverlap, PlannedEffect, RepairTarget};
use mgmt_host::system::systemd::{ActiveState, LoadState, SystemdUnit};

use super::install::LinkChanges;
use crate::kinds::common::socket_ports::list_ports;

/// The ends of systemd's errors for a name that it can load only after a reload: that of a running unit whose file was
/// missing for a while (`EBUSY`), and a new alias of a loaded unit (`EEXIST`).
const OUTDATED_NAME_ERRORS: [&str; 2] = ["Device or resource busy", "File exists"];

/// Whether the unit has to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunState {
    Running,
    Stopped,
}

/// Whether the unit has to be enabled, disabled or masked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StartupState {
    Enabled,
    Disabled,
    Masked,
}

/// What a refresh does to a running unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RefreshAction {
    Reload,
    Restart,
}

/// The desired state; `None` is not managed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct DesiredUnitState {
    pub(super) state: Option<RunState>,
    pub(super) startup: Option<StartupState>,
}

impl DesiredUnitState {
    /// The values of `state` and `startup`, as in a graph file.
    pub(super) fn words(&self) -> [Option<&'static str>; 2] {
        let state = self.state.map(|state| match state {
            RunState::Running => "running",
            RunState::Stopped => "stopped",
        });
        let startup = self.startup.map(|startup| match startup {
            StartupState::Enabled => "enabled",
            StartupState::Disabled => "disabled",
            StartupState::Masked => "masked",
        });
        [state, startup]
    }
}

/// The decision about a unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum UnitDecision {
    Converged,
    /// A job is already running. The text names what is waited for.
    Wait(String),
    Drifted(UnitDrift),
}

/// Why a unit can never reach the desired state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum UnreachableState {
    #[error("there is no unit {0} on this host")]
    Missing(String),
    #[error("{0} is masked, so mgmt cannot {1} it; run `systemctl unmask {0}` first")]
    Masked(String, &'static str),
    #[error("cannot use the unit file of {0}: {1}")]
    Bad(String, String),
    #[error("cannot disable {0}, because it is {1}; run `systemctl mask {0}` to prevent its start")]
    NotDisabled(String, &'static str),
    #[error("{0} cannot be {1} by hand, only as a dependency of another unit")]
    ManualRefused(String, &'static str),
}

/// The differences, in the order in which they are repaired.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct UnitDrift {
    /// systemd has to reload the unit's files. Other differences are known only afterwards.
    pub(super) reload: bool,
    /// There is no such unit. A generator may make it during the reload.
    pub(super) is_missing: bool,
    /// The unit has to be enabled.
    pub(super) enable: bool,
    /// The unit has to be disabled. If true, it is enabled only until the next boot.
    pub(super) disable: Option<bool>,
    pub(super) mask: bool,
    pub(super) start: bool,
    pub(super) stop: bool,
    /// The TCP ports on which an active socket unit does not listen. If there are any, they are the only difference.
    pub(super) lost_ports: BTreeSet<u16>,
    /// How the links of an enabled unit differ from its `[Install]` section.
    pub(super) links: LinkChanges,
    /// Its init script says that the daemon is dead. That is the only difference then.
    pub(super) has_dead_daemon: bool,
    /// The unit or part that mgmt's reload has ended. That is the only difference then.
    pub(super) ended_by_reload: Option<String>,
    /// The parts of an active wrapper that have failed. If there are any, they are the only difference.
    pub(super) failed_parts: Vec<String>,
    /// The present enablement state, such as `static`, for messages.
    pub(super) file_state: String,
    pub(super) failed: bool,
    /// The ID of the unit's last run.
    pub(super) invocation_id: String,
    /// A refresh is pending, which a start has to carry out too.
    pub(super) is_notified: bool,
}

impl UnitDrift {
    /// Whether systemd's own view of the unit shows no difference.
    pub(super) fn is_empty(&self) -> bool {
        !(self.reload || self.enable || self.disable.is_some() || self.mask || self.start || self.stop)
    }
}

impl fmt::Display for UnitDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut differences = Vec::new();
        if self.is_missing {
            differences.push("is not known to systemd".to_owned());
        } else if self.reload {
            differences.push("its unit file has changed on disk".to_owned());
        }
        if self.enable {
            differences.push(format!("is {}, wanted enabled", self.file_state));
        }
        if self.disable.is_some() {
            differences.push(format!("is {}, wanted disabled", self.file_state));
        }
        if self.mask {
            let state = if self.file_state.is_empty() { "not installed" } else { &self.file_state };
            differences.push(format!("is {state}, wanted masked"));
        }
        if self.start {
            differences.push(if self.failed { SERVICE_FAILED } else { "is stopped, wanted running" }.to_owned());
        }
        if self.stop {
            differences.push("is running, wanted stopped".to_owned());
        }
        if !self.lost_ports.is_empty() {
            differences.push(format!("is active, but does not listen on port {}", list_ports(&self.lost_ports)));
        }
        if !self.links.is_empty() {
            differences.push("is enabled, but not as its [Install] section says".to_owned());
        }
        if self.has_dead_daemon {
            differences.push("is active, but its init script says that it is not running".to_owned());
        }
        differences.extend(self.ended_by_reload.iter().map(|unit| format!("the reload ended {unit}")));
        differences.extend(self.failed_parts.iter().map(|part| format!("its part {part} has failed")));
        f.write_str(&differences.join("; "))
    }
}

impl resource::Drift for UnitDrift {
    fn target(&self) -> RepairTarget {
        if self.reload || self.ended_by_reload.is_some() { RepairTarget::Moving } else { RepairTarget::Fixed }
    }

    fn package_overlap(&self) -> PackageOverlap {
        match self.stop || self.disable.is_some() || self.mask {
            true => PackageOverlap::ChangesOptional,
            false => PackageOverlap::ChangesRequired,
        }
    }

    /// No planned effects: systemd manages the links that enable units, and what a service writes is unknown.
    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        Vec::new()
    }
}

/// Compares a unit with its desired state.
pub(super) fn decide(desired: &DesiredUnitState, unit: &SystemdUnit) -> Result<UnitDecision, UnreachableState> {
    let is_outdated_name = || OUTDATED_NAME_ERRORS.iter().any(|end| unit.load_error.ends_with(end));
    if unit.needs_reload || (unit.load == LoadState::Bad && is_outdated_name()) {
        return Ok(UnitDecision::Drifted(UnitDrift { reload: true, ..UnitDrift::default() }));
    }
    let mut drift = UnitDrift {
        file_state: unit.file_state.clone(),
        failed: unit.active == ActiveState::Failed,
        invocation_id: unit.invocation_id.clone(),
        ..UnitDrift::default()
    };
    match desired.startup {
        Some(StartupState::Enabled) => drift.enable = needs_enabling(unit)?,
        Some(StartupState::Disabled) => drift.disable = needs_disabling(unit)?,
        Some(StartupState::Masked) => drift.mask = unit.file_state != "masked",
        None => {}
    }
    let awaited = match desired.state {
        Some(state) => decide_run_state(state, unit, &mut drift)?,
        None => None,
    };
    // Differences that do not conflict with the running job are repaired immediately.
    Ok(match awaited {
        _ if !drift.is_empty() => UnitDecision::Drifted(drift),
        Some(awaited) => UnitDecision::Wait(awaited.to_owned()),
        None => UnitDecision::Converged,
    })
}

fn needs_enabling(unit: &SystemdUnit) -> Result<bool, UnreachableState> {
    check_loaded(unit, "enable")?;
    Ok(match unit.file_state.as_str() {
        "enabled" => false,
        // There is nothing to enable. As with `systemctl enable`, that is reported once and is no failure.
        "static" | "generated" | "transient" | "alias" => false,
        "masked" | "masked-runtime" => return Err(UnreachableState::Masked(unit.id.clone(), "enable")),
        // disabled, indirect, linked, or enabled until the next boot.
        _ => true,
    })
}

fn needs_disabling(unit: &SystemdUnit) -> Result<Option<bool>, UnreachableState> {
    Ok(match unit.file_state.as_str() {
        "enabled" => Some(false),
        "enabled-runtime" => Some(true),
        "generated" => return Err(UnreachableState::NotDisabled(unit.id.clone(), "created by a generator")),
        // Not enabled by any link that could be removed.
        _ => None,
    })
}

/// Records whether the unit has to be started or stopped, or returns what has to be waited for.
fn decide_run_state(
    state: RunState,
    unit: &SystemdUnit,
    drift: &mut UnitDrift,
) -> Result<Option<&'static str>, UnreachableState> {
    match (state, unit.active) {
        // A start may hang forever. The job that stops the unit replaces it.
        (RunState::Stopped, ActiveState::Activating) if unit.can_stop => drift.stop = true,
        (_, ActiveState::Activating) if !unit.awaits_restart() => return Ok(Some("the unit to finish starting")),
        (_, ActiveState::Deactivating) => return Ok(Some("the unit to finish stopping")),
        _ if unit.job.is_some() => return Ok(Some("the unit's job to finish")),
        // Its runs decide about a service that systemd is about to restart.
        (RunState::Running, ActiveState::Active | ActiveState::Reloading | ActiveState::Activating) => {}
        (RunState::Running, ActiveState::Inactive | ActiveState::Failed) => {
            check_loaded(unit, "start")?;
            if !unit.can_start {
                return Err(UnreachableState::ManualRefused(unit.id.clone(), "started"));
            }
            drift.start = true;
        }
        (RunState::Stopped, ActiveState::Inactive | ActiveState::Failed) => {}
        (RunState::Stopped, ActiveState::Active | ActiveState::Reloading | ActiveState::Activating) => {
            if !unit.can_stop {
                return Err(UnreachableState::ManualRefused(unit.id.clone(), "stopped"));
            }
            drift.stop = true;
        }
    }
    Ok(None)
}

fn check_loaded(unit: &SystemdUnit, action: &'static str) -> Result<(), UnreachableState> {
    match unit.load {
        LoadState::Loaded => Ok(()),
        LoadState::Missing => Err(UnreachableState::Missing(unit.id.clone())),
        LoadState::Masked => Err(UnreachableState::Masked(unit.id.clone(), action)),
        LoadState::Bad => Err(UnreachableState::Bad(unit.id.clone(), unit.load_error.clone())),
    }
}
