//! Connects an [`Archive`] to the engine, and moves its slow steps off the engine's threads.

use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, Fault, Purpose, Resource, ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::system::blocking::run_blocking;

use super::marker::MARKER_FILE;
use super::repair::Repair;
use super::{Archive, ArchiveCheckError, Drift, UnpackReason};
use crate::kinds::file::record_if_closed;

impl Resource for Archive {
    type Drift = Drift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits::PROVABLE
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let mut paths = vec![self.path.clone(), self.path.join(MARKER_FILE)];
        paths.extend(self.creates.as_ref().map(|creates| self.path.join(creates)));
        let guards: Result<Vec<_>, Fault> =
            paths.iter().map(|path| self.host.watches.watch_path(path, signal)).collect();
        Ok(ResourceWatch::Guard(Box::new((guards?, self.host.watches.watch_target(&self.source, signal)?))))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<Drift>, Fault> {
        let will_be_missing = match self.planned_state(&context.planned_effects) {
            Ok(will_be_missing) => will_be_missing,
            Err(why) => return Ok(CheckResult::Unknown(why)),
        };
        if context.purpose == Purpose::Converge && !self.host.noop {
            record_if_closed(&self.host.safety.file_records, &self.path);
        }
        let result = match self.compare(false, will_be_missing) {
            Err(ArchiveCheckError::NeedsRead) => {
                let this = self.clone();
                run_blocking(move || this.compare(true, will_be_missing)).await?
            }
            result => result,
        };
        let result = result.map_err(ArchiveCheckError::after_reading);
        let Ok(CheckResult::Drifted(drift)) = result else { return result };
        let (this, context) = (self.clone(), context.clone());
        run_blocking(move || this.assess(drift, &context)).await?
    }

    async fn apply(&self, drift: Drift, context: &ApplyContext) -> Result<Applied, Fault> {
        let (this, context) = (self.clone(), context.clone());
        let runtime = tokio::runtime::Handle::current();
        run_blocking(move || {
            let no_parent = || Fault::missing_directory(&this.path, this.path.parent().unwrap_or(&this.path));
            let target = this.resolve().and_then(|target| target.ok_or_else(no_parent)).map_err(Fault::untouched)?;
            let repair = Repair::new(&this, &target, &context, drift.known_checksums);
            match drift.reason {
                UnpackReason::Leftovers => repair.clean_up(),
                _ => runtime.block_on(repair.unpack()),
            }
        })
        .await?
    }
}
