//! A resource that writes or edits the configuration of sshd or sudo.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use mgmt_engine::dyn_resource::{AnyResource, PendingRepair};
use mgmt_engine::resource::{
    Applied, ApplyContext, BoxedFuture, Cause, CheckContext, CheckResult, Drift, Fault, Purpose, Resource,
    ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::gates::rights;
use mgmt_host::system::accounts::config_files::{ConfigFiles, PresentFiles};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::{HostRef, HostServices};
use tokio::sync::MutexGuard;

use super::managed_text::{ManagedText, PlannedFiles};
use super::program::{AccessProgram, Ineffective};
use super::syntax::{GraphChanges, SyntaxTest};
use super::{sshd, sudo};
use crate::kind::BuiltResource;

#[derive(Debug, Clone)]
pub(super) struct AccessConfigResource {
    pub(super) inner: AnyResource,
    program: AccessProgram,
    managed: ManagedText,
    /// Whether the resource has a `check`, which takes the place of the program's test.
    has_check: bool,
    /// Why the program would reject the declared owner or mode.
    rejection: Option<&'static str>,
    graph_changes: Option<Arc<GraphChanges>>,
    host: HostRef,
}

impl PartialEq for AccessConfigResource {
    /// The rest follows from the inner resource.
    fn eq(&self, other: &Self) -> bool {
        self.inner.equals(&*other.inner) && self.graph_changes == other.graph_changes
    }
}

impl AccessConfigResource {
    /// `None` if the resource manages no text that one of the programs may read.
    pub(super) fn new(built: &BuiltResource, host: &Arc<HostServices>) -> Option<Self> {
        let program = AccessProgram::of(&built.relations, host)?;
        Some(Self {
            program,
            rejection: program.rejected_attributes(&built.relations, host),
            managed: ManagedText::of(&built.relations)?,
            inner: Arc::clone(&built.resource),
            has_check: built.relations.has_check,
            graph_changes: None,
            host: HostRef(Arc::clone(host)),
        })
    }

    /// Whether it manages the program's main file or a drop-in. /etc/ssh has other files too, such as known hosts.
    pub(super) fn configures(&self, program: AccessProgram) -> bool {
        let main_file = self.host.machine.path(program.main_file());
        let path = self.managed.path();
        // An include or a link may lead to any other file of settings.
        let may_be_included = path.extension().is_some_and(|ending| ending == "conf");
        self.program == program
            && (main_file.starts_with(path) || path.starts_with(main_file.with_extension("d")) || may_be_included)
    }

    pub(super) fn declaration(&self) -> (ManagedText, AnyResource) {
        (self.managed.clone(), Arc::clone(&self.inner))
    }

    pub(super) fn among(self, changes: Arc<GraphChanges>) -> Self {
        Self { graph_changes: Some(changes), ..self }
    }

    pub(super) fn graph_changes(&self) -> Option<&GraphChanges> {
        self.graph_changes.as_deref()
    }

    /// Fails if the repair would break the configuration. A rollback is never refused.
    async fn admit(&self, cause: Cause) -> Result<Option<MutexGuard<'static, ()>>, Fault> {
        let is_rollback =
            self.host.safety.repeats_no_commands() || self.graph_changes().is_some_and(GraphChanges::is_rollback);
        if let Some(why) = self.rejection.filter(|_| !is_rollback) {
            return Err(Fault::new(format!("the file was not changed, because {why}")).untouched());
        }
        match self
            .graph_changes()
            .filter(|_| !self.has_check && !is_rollback)
            .zip(SyntaxTest::new(self.program, &self.host.machine))
        {
            Some((changes, test)) => changes.admit(&self.managed, &test, cause).await,
            None => Ok(None),
        }
    }

    async fn present_problem(&self) -> Result<Option<Ineffective>, Fault> {
        let this = self.clone();
        run_blocking(move || this.find_problem(&PresentFiles)).await
    }

    /// The same, after the repair that a plan has found.
    async fn planned_problem(&self) -> Result<Option<Ineffective>, Fault> {
        let this = self.clone();
        run_blocking(move || this.find_problem(&PlannedFiles::after([&this.managed]).ok()?)).await
    }

    /// A configuration that cannot be read, as by a plan without root, says nothing against the resource.
    fn find_problem(&self, files: &dyn ConfigFiles) -> Option<Ineffective> {
        let found = match self.program {
            AccessProgram::Sshd => sshd::find(&self.managed, &self.host.machine, files),
            AccessProgram::Sudo => sudo::find(&self.managed, &self.host, files),
        };
        found.unwrap_or_else(|error| {
            tracing::debug!("cannot check whether {} is in effect: {error}", self.managed.path().display());
            None
        })
    }
}

#[derive(Debug)]
pub(super) struct AccessConfigDrift {
    inner: Box<dyn PendingRepair>,
    /// In a plan: why the repair would have no effect.
    remark: Option<String>,
}

impl fmt::Display for AccessConfigDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.inner)?;
        self.remark.as_ref().map_or(Ok(()), |remark| write!(f, "; {remark}"))
    }
}

impl Drift for AccessConfigDrift {
    fn inner(&self) -> Option<&dyn Drift> {
        Some(&self.inner)
    }

    fn sensitive_text(&self) -> String {
        self.inner.sensitive_text()
    }
}

impl Resource for AccessConfigResource {
    type Drift = AccessConfigDrift;

    fn traits(&self) -> ResourceTraits {
        self.inner.traits()
    }

    fn validate_draft(&self, draft: &Path) -> Option<BoxedFuture<Result<(), Fault>>> {
        self.inner.validate_draft(draft)
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let (own, task) = self.inner.watch(signal)?.into_parts();
        // Only root may read the directory of drop-ins on every distribution.
        let is_watched = rights::is_root()
            && matches!(self.managed, ManagedText::File(..) | ManagedText::Part(_) | ManagedText::Tree { .. });
        let places = self.program.places().iter().filter(|_| is_watched);
        let guards = places.map(|place| self.host.watches.watch_tree(&self.host.machine.path(place), signal));
        let guard = Box::new((own, guards.collect::<Result<Vec<_>, _>>()?));
        Ok(match task {
            Some(task) => ResourceWatch::Both(guard, task),
            None => ResourceWatch::Guard(guard),
        })
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<AccessConfigDrift>, Fault> {
        let result = Arc::clone(&self.inner).check(context.clone()).await?;
        let found = match &result {
            CheckResult::Converged => self.present_problem().await?,
            CheckResult::Drifted(_) if context.purpose != Purpose::Converge => {
                self.admit(context.cause).await?;
                self.planned_problem().await?
            }
            _ => None,
        };
        Ok(match (result, found) {
            (CheckResult::Converged, Some(found)) => match found.changed_by(context) {
                Some(resource) => CheckResult::Unknown(format!("{resource} would change first")),
                None => CheckResult::Deferred(found.deferral()),
            },
            (result, found) => {
                let remark = found.filter(|found| found.changed_by(context).is_none()).map(|found| found.text);
                result.map(|inner| AccessConfigDrift { inner, remark })
            }
        })
    }

    async fn apply(&self, drift: AccessConfigDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let _turn = self.admit(context.cause).await?;
        let applied = drift.inner.apply(context.clone()).await?;
        let done = match &applied {
            Applied::Deferred { .. } => return Ok(applied),
            Applied::Changed { summary, .. } | Applied::Noted(summary) => Some(summary.to_string()),
            Applied::Unchanged => None,
        };
        Ok(self
            .present_problem()
            .await?
            .map_or(applied, |found| Applied::Deferred { deferral: found.deferral(), done }))
    }

    async fn refresh(&self, context: &ApplyContext) -> Result<Applied, Fault> {
        Arc::clone(&self.inner).refresh(context.clone()).await
    }
}
