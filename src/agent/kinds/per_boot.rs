//! In the service, a command without a guard runs once a boot instead of once a start. Otherwise each upgrade and each
//! crash of the agent would run it again. Events, ticks, refreshes and new parameters run it as ever.
//!
//! In any run, such a command is not repeated when a deploy goes back to the graph that has it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::dyn_resource::{AnyResource, PendingRepair};
use mgmt_engine::resource::{
    Applied, ApplyContext, Cause, CheckContext, CheckResult, Fault, Purpose, Resource, ResourceTraits, ResourceWatch,
    Signal,
};
use mgmt_host::HostRef;
use mgmt_host::system::checksum::short_digest;
use mgmt_host::system::files::{create_private_directories, ignore_missing, paths_in};
use mgmt_host::system::system_info::boot_id;
use mgmt_resources::kind::{BuildContext, BuiltResource, ParamProblem, ParamValue, Params};
use mgmt_resources::kinds::exec::declaration::INFO;

/// The directory `ran/BOOT_ID`. Each command that has succeeded has a link there, from a hash of its name to a hash of
/// its parameters. A link needs no block of a full disk.
#[derive(Debug)]
pub struct BootRecords {
    directory: PathBuf,
    /// In the plan of a copy of the site: its directory now, and where it will run.
    later_move: Option<[String; 2]>,
}

impl BootRecords {
    /// The records of this boot in a state directory. Those of earlier boots are removed.
    pub fn open(state: &Path) -> Self {
        let all = state.join("ran");
        let records = Self::read_only(state, None);
        let own = &records.directory;
        let prepare = || {
            paths_in(&all)?.iter().filter(|boot| *boot != own).try_for_each(std::fs::remove_dir_all)?;
            create_private_directories(own)
        };
        warn_unless_written(own, prepare());
        records
    }

    /// The same records, for a plan.
    pub fn read_only(state: &Path, later_move: Option<[String; 2]>) -> Self {
        Self { directory: state.join("ran").join(boot_id()), later_move }
    }
}

fn warn_unless_written(path: &Path, result: io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!(
            "cannot write {}: {error}; after a restart, the agent will not know which commands already ran",
            path.display()
        );
    }
}

#[derive(Debug)]
struct PerBootExec {
    exec: AnyResource,
    record: Option<PathBuf>,
    parameters: PathBuf,
    host: HostRef,
}

impl PartialEq for PerBootExec {
    fn eq(&self, other: &Self) -> bool {
        self.exec.equals(&*other.exec)
    }
}

pub(super) fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let is_guard = |parameter: (&str, &ParamValue)| match parameter {
        ("ifcmd" | "nifcmd" | "creates", ParamValue::Text(text)) => !text.is_empty(),
        ("mtimes", ParamValue::Texts(paths)) => !paths.is_empty(),
        other => other == ("refreshonly", &ParamValue::Bool(true)),
    };
    if params.iter().any(is_guard) {
        return (INFO.build)(params, context);
    }
    let records = context.host.extensions.get::<BootRecords>();
    let record = records.as_ref().map(|records| records.directory.join(short_digest(context.name)));
    let parameters = records.map(|it| params.digest_after_move(it.later_move.as_ref()).into()).unwrap_or_default();
    let host = HostRef(Arc::clone(context.host));
    let built = (INFO.build)(params, context)?;
    Ok(BuiltResource { resource: Arc::new(PerBootExec { exec: built.resource, record, parameters, host }), ..built })
}

impl PerBootExec {
    fn record_run(&self) {
        if let Some(record) = &self.record {
            warn_unless_written(record, std::os::unix::fs::symlink(&self.parameters, record));
        }
    }
}

impl Resource for PerBootExec {
    type Drift = Box<dyn PendingRepair>;

    fn traits(&self) -> ResourceTraits {
        self.exec.traits()
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        self.exec.watch(signal)
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<Self::Drift>, Fault> {
        let is_first =
            matches!(context.cause, Cause::First | Cause::Reload) && !context.refresh_pending && !context.has_failed;
        let is_recorded = |record: &PathBuf| record.read_link().is_ok_and(|parameters| parameters == self.parameters);
        if is_first && self.record.as_ref().is_some_and(is_recorded) {
            return Ok(CheckResult::Converged);
        }
        // A run is due from now on, also if the agent starts again before it has succeeded.
        if let (Some(record), Purpose::Converge) = (&self.record, context.purpose) {
            warn_unless_written(record, ignore_missing(std::fs::remove_file(record)));
        }
        if is_first && context.purpose == Purpose::Converge && self.host.safety.repeats_no_commands() {
            self.record_run();
            return Ok(CheckResult::Converged);
        }
        Arc::clone(&self.exec).check(context.clone()).await
    }

    async fn apply(&self, drift: Self::Drift, context: &ApplyContext) -> Result<Applied, Fault> {
        let applied = drift.apply(context.clone()).await?;
        self.record_run();
        Ok(applied)
    }
}
