//! A resource that writes, edits or removes a unit file or drop-in. systemd reads those only in a daemon-reload.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::dyn_resource::{AnyResource, PendingRepair};
use mgmt_engine::resource::{
    Applied, ApplyContext, BoxedFuture, Cause, CheckContext, CheckResult, Drift, Fault, FaultEffect, PlannedEffect,
    RepairTarget, ReportedOnly, Resource, ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::gates::rights;
use mgmt_host::system::systemd::{ServiceManager, unit_files};
use mgmt_host::system::tools::daemon_reload;
use mgmt_host::system::watches::polls::poll;
use mgmt_host::{HostRef, HostServices};

use super::managed_text::path_of;
use crate::kind::BuiltResource;
use crate::kinds::common::socket_ports::{list_ports, lost_ports};

/// How often the ports of a socket unit are checked.
const SOCKET_POLL: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct UnitFileResource {
    pub(super) inner: AnyResource,
    path: PathBuf,
    /// The unit that the file belongs to, if that is only one.
    unit: Option<String>,
    host: HostRef,
}

impl PartialEq for UnitFileResource {
    /// The rest follows from the inner resource.
    fn eq(&self, other: &Self) -> bool {
        self.inner.equals(&*other.inner)
    }
}

impl UnitFileResource {
    /// `None` if the resource manages no unit file, or reloads systemd itself.
    pub(super) fn new(built: &BuiltResource, host: &Arc<HostServices>) -> Option<Self> {
        let path = path_of(&built.relations).filter(|_| built.relations.also_writes.is_empty())?;
        let may_contain_units = built.relations.manages_members && unit_files::is_above_units(path);
        let is_concerned = unit_files::is_read_by_systemd(path) || may_contain_units;
        (is_concerned && host.systemd.system().missing().is_none() && rights::is_root()).then(|| Self {
            inner: Arc::clone(&built.resource),
            unit: unit_files::unit_of(path),
            path: path.clone(),
            host: HostRef(Arc::clone(host)),
        })
    }

    fn manager(&self) -> &ServiceManager {
        self.host.systemd.system()
    }

    /// Whether systemd missed a change, for example because mgmt was killed before the daemon-reload. The file itself
    /// is OK even if systemd cannot be asked.
    async fn is_outdated(&self) -> bool {
        let Some(unit) = &self.unit else { return false };
        self.manager().has_outdated_files(unit).await.unwrap_or_else(|fault| {
            tracing::debug!("cannot ask systemd about {unit}: {fault}");
            false
        })
    }

    fn socket(&self) -> Option<&str> {
        self.unit.as_deref().filter(|unit| unit.ends_with(".socket"))
    }

    /// A daemon-reload closes the old port of a socket, and only a restart opens the new one.
    async fn pending_restart(&self) -> Option<String> {
        let socket = self.socket()?;
        let ports = async { lost_ports(&self.manager().read_unit(socket).await?, false, self.manager()).await }.await;
        let ports = ports.inspect_err(|fault| tracing::debug!("cannot ask systemd about {socket}: {fault}")).ok()?;
        (!ports.is_empty()).then(|| format!("{socket} listens on port {} only after a restart", list_ports(&ports)))
    }

    async fn reload(&self) -> Result<(), Fault> {
        // systemctl also works without D-Bus.
        let result = if self.manager().reload().await.is_ok() { Ok(()) } else { daemon_reload().await };
        result.map_err(|fault| {
            Fault::new(format!("systemd did not reload its unit files: {fault}")).with_effect(FaultEffect::Unseen)
        })
    }
}

#[derive(Debug)]
pub(super) enum UnitFileDrift {
    File(Box<dyn PendingRepair>),
    NotLoaded,
}

impl fmt::Display for UnitFileDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(drift) => write!(f, "{drift}"),
            Self::NotLoaded => f.write_str("systemd has loaded an older version"),
        }
    }
}

impl Drift for UnitFileDrift {
    fn inner(&self) -> Option<&dyn Drift> {
        if let Self::File(drift) = self { Some(drift) } else { None }
    }

    fn sensitive_text(&self) -> String {
        self.inner().map_or_else(|| self.to_string(), Drift::sensitive_text)
    }

    fn is_only_noted(&self) -> bool {
        self.inner().is_none()
    }

    fn target(&self) -> RepairTarget {
        self.inner().map_or(RepairTarget::Fixed, Drift::target)
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        self.inner().map_or_else(Vec::new, Drift::planned_effects)
    }
}

impl Resource for UnitFileResource {
    type Drift = UnitFileDrift;

    fn traits(&self) -> ResourceTraits {
        self.inner.traits()
    }

    fn validate_draft(&self, draft: &Path) -> Option<BoxedFuture<Result<(), Fault>>> {
        self.inner.validate_draft(draft)
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        Ok(match (self.inner.watch(signal)?.into_parts(), self.socket()) {
            ((guard, Some(task)), _) => ResourceWatch::Both(guard, task),
            ((guard, None), Some(_)) => ResourceWatch::Both(guard, poll(SOCKET_POLL, signal)),
            ((guard, None), None) => ResourceWatch::Guard(guard),
        })
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<UnitFileDrift>, Fault> {
        let result = Arc::clone(&self.inner).check(context.clone()).await?;
        // After an event, the difference may be in another file of the unit, whose own resource is about to repair it.
        let is_full_check = matches!(context.cause, Cause::First | Cause::Poll);
        let warning = match result {
            CheckResult::Converged => None,
            CheckResult::Deferred(report) if report.reason.is_reported_only() => Some(report),
            result => return Ok(result.map(UnitFileDrift::File)),
        };
        if context.is_unfinished || (is_full_check && self.is_outdated().await) {
            return Ok(CheckResult::Drifted(UnitFileDrift::NotLoaded));
        }
        // A run that has just changed the file leaves the restart to the socket's `svc`.
        let pending = if context.cause == Cause::Poll { self.pending_restart().await } else { None };
        Ok(pending.map_or(warning.map_or(CheckResult::Converged, CheckResult::Deferred), |text| {
            CheckResult::reported_only(
                ReportedOnly::Warning,
                format!("{text}. Declare its `svc`, or restart it by hand"),
            )
        }))
    }

    async fn apply(&self, drift: UnitFileDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let UnitFileDrift::File(drift) = drift else {
            self.reload().await?;
            return Ok(Applied::Noted("unit files reloaded".into()));
        };
        let mut paths = drift.changed_paths().unwrap_or_else(|| vec![self.path.clone()]);
        paths.retain(|path| unit_files::is_read_by_systemd(path));
        let delay = self.manager().delay_reloads();
        let applied = drift.apply(context.clone()).await;
        drop(delay);
        let is_unchanged = applied
            .as_ref()
            .map_or_else(|fault| fault.effect() == FaultEffect::Untouched, |it| *it == Applied::Unchanged);
        if is_unchanged || paths.is_empty() {
            return applied;
        }
        self.manager().record_changed_files(paths);
        let reloaded = self.reload().await;
        let applied = applied?;
        reloaded?;
        Ok(match (applied, self.pending_restart().await) {
            (Applied::Changed { summary, .. }, Some(pending)) => Applied::changed(format!("{summary}; {pending}")),
            (applied, _) => applied,
        })
    }

    async fn refresh(&self, context: &ApplyContext) -> Result<Applied, Fault> {
        Arc::clone(&self.inner).refresh(context.clone()).await
    }
}
