//! A file of which another kind manages only a part. The file is read, edited in memory, and written as a complete new
//! version, in the same way as every managed file.
//!
//! If another program changes the file before the new version is in place, the edit starts again from that change. Two
//! parts of one file are never changed at the same time by this process. This module must not know what the part is.

mod by_path;
mod crowded;
mod order;
pub(crate) mod part_watch;
pub(crate) mod read;
pub(crate) mod sleep;

use std::collections::BTreeSet;
use std::collections::hash_map::DefaultHasher;
use std::fmt;
use std::hash::{Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use mgmt_engine::resource::BoxedFuture;
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::lines::change::TextChange;
use mgmt_host::system::paths::normalize_path;
use mgmt_host::system::paths::remote_mounts;
use tokio::sync::{Mutex, MutexGuard};

use mgmt_engine::resource::{
    self, Applied, ApplyContext, CheckContext, CheckResult, Fault, FaultEffect, PackageOverlap, Purpose, RepairTarget,
    Resource as _, ResourceWatch, Signal,
};

use crate::kind::BuildContext;
use crate::kind::{EditedFile, FilePart, FormerBlock};
use crate::kinds::common::check_command::CheckCommand;
use crate::kinds::file::attributes::OwnerIds;
use crate::kinds::file::check::PathForecast;
use crate::kinds::file::contents::{DesiredContents, INLINE_BYTES_MAX};
use crate::kinds::file::desired::options::FileOptions;
use crate::kinds::file::desired::{DesiredType, FILE_MODE, FileSpec};
use crate::kinds::file::drift::FileDrift;
use crate::kinds::file::last_access::record_access;
use crate::kinds::file::{FileResource, protected};
use crate::uncompared::Uncompared;

use crowded::FileShare;
use order::RankedEdit;
use part_watch::PartWatch;
use read::{EDITED_BYTES_MAX, read_bounded};
use sleep::PartScope;

/// How often one repair starts again because another program has changed the file.
pub(crate) const EDIT_ATTEMPTS_MAX: usize = 20;
/// The number of locks. Two files that share a lock only wait for each other.
const EDIT_LOCKS_COUNT: usize = 64;

/// Locks by the hash of a path. Held while a part of a file is changed, from reading to the new version.
static EDIT_LOCKS: [Mutex<()>; EDIT_LOCKS_COUNT] = [const { Mutex::const_new(()) }; EDIT_LOCKS_COUNT];

fn lock_number(path: &Path) -> usize {
    let mut hasher = DefaultHasher::new();
    // Two resources may reach the file by different symbolic links.
    protected::resolve_parent(path).hash(&mut hasher);
    usize::try_from(hasher.finish() % EDIT_LOCKS_COUNT as u64).unwrap_or_default()
}

/// Delays all edits of these files and of their targets, for a kind that lets another program edit them. Cancel safe.
pub(crate) async fn lock_edits(paths: &[PathBuf]) -> Vec<MutexGuard<'static, ()>> {
    let number_of = |path: &PathBuf| lock_number(path.canonicalize().as_ref().unwrap_or(path));
    // In rising order, so that two callers cannot wait for each other.
    let numbers: BTreeSet<usize> = paths.iter().map(number_of).collect();
    let mut guards = Vec::new();
    for number in numbers {
        guards.push(EDIT_LOCKS[number].lock().await);
    }
    guards
}

/// The desired state of a part of a file.
pub(crate) trait FileEdit: PartialEq + fmt::Debug + Send + Sync + 'static {
    /// Returns the complete new version of the file, or `None` if the part is as desired. `before` is `None` if there
    /// is no file.
    ///
    /// # Errors
    /// The place of the part cannot be determined.
    fn new_version(&self, before: Option<&[u8]>) -> Result<Option<EditedVersion>, Fault>;

    /// The lines that matter to it. `None`: all.
    fn scope(&self) -> Option<&dyn PartScope> {
        None
    }

    /// See [`FilePart::has_anchor`].
    fn has_anchor(&self) -> bool {
        false
    }

    /// See [`FilePart::take_place_of`].
    fn take_place_of(&self, _: &FormerBlock, _contents: &[u8]) -> bool {
        false
    }
}

/// A new version of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EditedVersion {
    pub(crate) after: Vec<u8>,
    /// The difference, as a fragment for messages.
    pub(crate) difference: &'static str,
    /// The change that the new version makes, as a fragment for messages.
    pub(crate) change: &'static str,
}

/// A file with a managed part. Its mode, owner, ACL and attributes are kept. A new file gets mode 0644, or 0600
/// with a secret.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct PartlyManagedFile<E> {
    file: FileResource,
    edit: Arc<E>,
    share: Uncompared<Arc<FileShare>>,
    watch: PartWatch,
    /// See [`EditedFile::has_secrets`].
    has_secrets: Arc<OnceLock<()>>,
}

/// The managed part, as other modules see it.
#[derive(Debug)]
struct ManagedEdit<E>(Arc<E>);

impl<E: FileEdit> FilePart for ManagedEdit<E> {
    fn try_edit(&self, contents: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        Ok(self.0.new_version(Some(contents))?.map(|version| version.after))
    }

    fn is_concerned_by(&self, change: &TextChange<'_>) -> bool {
        self.0.scope().is_none_or(|scope| scope.is_concerned_by(change))
    }

    fn has_anchor(&self) -> bool {
        self.0.has_anchor()
    }

    fn take_place_of(&self, former: &FormerBlock, contents: &[u8]) -> bool {
        self.0.take_place_of(former, contents)
    }
}

/// The difference in the managed part, and the new version of the whole file.
#[derive(Debug)]
pub(crate) struct PartDrift {
    file_drift: FileDrift,
    difference: Option<&'static str>,
    overlap: PackageOverlap,
}

impl fmt::Display for PartDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.difference {
            Some(difference) => write!(f, "{difference}{}", self.file_drift.remark),
            None => self.file_drift.fmt(f),
        }
    }
}

impl resource::Drift for PartDrift {
    fn target(&self) -> RepairTarget {
        self.file_drift.fixed_target()
    }

    fn inner(&self) -> Option<&dyn resource::Drift> {
        Some(&self.file_drift)
    }

    fn package_overlap(&self) -> PackageOverlap {
        self.overlap
    }

    fn edited_file(&self) -> Option<&Path> {
        Some(&self.file_drift.desired.path)
    }
}

/// The present contents of the file, as far as a plan knows them.
enum PresentText {
    Unknown(String),
    Known(Option<Vec<u8>>),
}

impl<E: FileEdit> PartlyManagedFile<E> {
    pub(crate) fn new(path: &Path, edit: E, context: &BuildContext<'_>) -> Self {
        let path = normalize_path(path);
        let (share, watch) = (Uncompared(Arc::new(FileShare::new(&path))), PartWatch::new(&path));
        let desired = FileSpec {
            slow: remote_mounts::is_remote(&path),
            path,
            follows_directory_link: false,
            confined_to: None,
            entry_type: DesiredType::File(DesiredContents::Unmanaged),
            create: true,
            mode: None,
            owner: None,
            group: None,
            recurse: false,
            force: false,
            purge: false,
            options: FileOptions::default(),
            durable: true,
            is_edit: true,
            sensitive: context.sensitive,
            privacy: context.privacy.clone(),
            site_access: None,
            wants_absence: context.wants_absence,
            check: None,
            graph_paths: Arc::default(),
        };
        let file = FileResource::new(desired, context);
        Self { file, edit: Arc::new(edit), share, watch, has_secrets: Arc::default() }
    }

    /// Lets a command accept or refuse each new version.
    pub(crate) fn with_check(mut self, check: Option<CheckCommand>) -> Self {
        Arc::make_mut(&mut self.file.desired).check = check.map(CheckCommand::for_part);
        self
    }

    pub(crate) fn edit(&self) -> &E {
        &self.edit
    }

    /// See the parameter `unsafe_writes`.
    pub(crate) fn written_in_place(mut self, in_place: bool) -> Self {
        Arc::make_mut(&mut self.file.desired).options.in_place = in_place;
        self
    }

    /// The file and the managed part of it, for comparison with other resources of the graph.
    pub(crate) fn edited_file(&self) -> EditedFile {
        EditedFile {
            path: self.file.desired.path.clone(),
            part: Arc::new(ManagedEdit(Arc::clone(&self.edit))),
            has_secrets: Arc::clone(&self.has_secrets),
        }
    }

    pub(crate) fn configures_packages(&self) -> bool {
        self.file.traits().configures_packages
    }

    pub(crate) fn validate_draft(&self, draft: &Path) -> Option<BoxedFuture<Result<(), Fault>>> {
        self.file.validate_draft(draft)
    }

    /// Raises the signal for the events that concern the part.
    pub(crate) fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault>
    where
        E: PartScope,
    {
        self.watch.arm(Arc::<E>::clone(&self.edit), signal, |relay| self.watch_whole(relay))
    }

    /// For a resource that is wrong although its part is right: each event raises it, until its next check.
    pub(crate) fn keep_awake(&self, context: &CheckContext) {
        self.watch.keep_awake(context);
    }

    /// Raises the signal for each event.
    pub(crate) fn watch_whole(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        self.file.watch(signal)
    }

    pub(crate) async fn check(&self, context: &CheckContext) -> Result<CheckResult<PartDrift>, Fault> {
        let is_shared = self.share.is_crowded() && context.purpose == Purpose::Converge && !self.file.desired.slow;
        self.keep_awake(context);
        let before = if is_shared {
            self.share.present_text(context.event_age, self.watch.events(), self.read_file()).await?
        } else {
            match self.read_present(context).await? {
                PresentText::Unknown(why) => return Ok(CheckResult::Unknown(why)),
                PresentText::Known(before) => before.map(Arc::new),
            }
        };
        let Some(version) = self.edit.new_version(before.as_deref().map(Vec::as_slice))? else {
            let unsynced = context.purpose == Purpose::Converge && self.file.flags.sync_pending.load(Ordering::Relaxed);
            if before.is_some() && self.file.keeps_records(context) && !self.file.desired.slow {
                self.record_access();
            }
            if let Some(text) = before.filter(|_| !unsynced) {
                self.watch.sleep(context, text);
            }
            let sync_drift = || PartDrift {
                file_drift: FileDrift::sync_pending(&self.file),
                difference: None,
                overlap: PackageOverlap::None,
            };
            return Ok(if unsynced { CheckResult::Drifted(sync_drift()) } else { CheckResult::Converged });
        };
        Ok(self.with_contents(version.after).check(context).await?.map(|file_drift| PartDrift {
            file_drift,
            difference: Some(version.difference),
            overlap: match before.is_some() {
                false => PackageOverlap::Creates,
                true if self.edit.new_version(None) == Ok(None) => PackageOverlap::ChangesOptional,
                true => PackageOverlap::ChangesRequired,
            },
        }))
    }

    fn record_access(&self) {
        let path = &self.file.desired.path;
        if let Ok(stat) = rustix::fs::lstat(path) {
            let records = &self.file.host.safety.file_records;
            record_access(records, (path, &stat), OwnerIds::default(), false, |bits| bits == FILE_MODE);
        }
    }

    /// Turns the result for a part that is right into a warning, if all users can read its secret.
    pub(crate) fn warn_of_exposure<D>(
        &self,
        result: CheckResult<D>,
        context: &CheckContext,
    ) -> Result<CheckResult<D>, Fault> {
        let CheckResult::Converged = result else { return Ok(result) };
        let Some(warning) = self.file.exposure_warning(self.file.keeps_records(context))? else { return Ok(result) };
        self.keep_awake(context);
        Ok(CheckResult::Deferred(warning))
    }

    /// The same for the result of a repair.
    pub(crate) async fn warn_after_repair(&self, applied: Applied) -> Result<Applied, Fault> {
        self.file.warn_after_repair(applied, Vec::new()).await
    }

    pub(crate) async fn apply(&self, drift: PartDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let edit = Arc::clone(&self.edit);
        let new_version = move |before: Option<&[u8]>| Ok(edit.new_version(before)?.map(|it| (it.after, it.change)));
        let edit = RankedEdit { rank: context.rank, new_version: Arc::new(new_version) };
        // A `check` judges the change of its own resource, and a secret must not enter the undo store with another's.
        let desired = &self.file.desired;
        let may_share =
            self.share.is_crowded() && desired.check.is_none() && !desired.sensitive && !desired.options.in_place;
        let mut queued = (may_share && drift.difference.is_some()).then(|| self.share.queue(edit.clone()));
        let _lock = EDIT_LOCKS[lock_number(&desired.path)].lock().await;
        if drift.difference.is_none() {
            return self.file.apply(drift.file_drift, context).await;
        }
        if let Some(result) = &mut queued {
            if result.is_empty() {
                self.write_queued(context).await;
            }
            if let Ok(result) = result.try_recv() {
                return result;
            }
        }
        self.edit_file(context, std::slice::from_ref(&edit), &*edit.new_version).await
    }

    /// Checks and repairs, as a step of another repair. No gate has seen this file, so a writer is a failure.
    pub(crate) async fn edit_now(&self, context: &ApplyContext) -> Result<(), Fault> {
        if let CheckResult::Drifted(drift) = self.check(&CheckContext::for_cause(context.cause)).await? {
            self.apply(drift, context).await.map_err(|fault| fault.with_effect(FaultEffect::Partial))?;
        }
        Ok(())
    }

    /// Makes all queued edits in one write. One that fails by itself gets no result, and reports its own fault later.
    async fn write_queued(&self, context: &ApplyContext) {
        let (edits, senders): (Vec<_>, Vec<_>) = self.share.gather().await.into_iter().unzip();
        let mut results = Vec::new();
        let new_version = |before: Option<&[u8]>| {
            let mut after: Option<Vec<u8>> = None;
            results.clear();
            for edit in &edits {
                results.push((edit.new_version)(after.as_deref().or(before)).ok().map(|version| match version {
                    Some((contents, change)) => {
                        after = Some(contents);
                        Applied::changed(change)
                    }
                    None => Applied::Unchanged,
                }));
            }
            // Edits that undo each other would never end.
            Ok(after.filter(|after| Some(&after[..]) != before).map(|after| (after, "")))
        };
        let written = self.edit_file(context, &edits, new_version).await;
        for (sender, applied) in senders.into_iter().zip(results) {
            let result = match (&written, applied) {
                (_, None) | (Ok(Applied::Unchanged), Some(Applied::Changed { .. })) => continue,
                (Ok(_), Some(applied)) => Ok(applied),
                (Err(fault), Some(_)) => Err(fault.clone()),
            };
            // Each repair is awaited to its end, so the receiver exists.
            drop(sender.send(result));
        }
    }

    /// Reads, edits and replaces the file. Starts again if another program has changed it meanwhile.
    /// `new_version` makes all of `edits`.
    async fn edit_file(
        &self,
        context: &ApplyContext,
        edits: &[RankedEdit],
        mut new_version: impl FnMut(Option<&[u8]>) -> Result<Option<(Vec<u8>, &'static str)>, Fault>,
    ) -> Result<Applied, Fault> {
        let check_context = CheckContext::for_cause(context.cause);
        for _ in 0..EDIT_ATTEMPTS_MAX {
            let before = self.read_file().await.map_err(Fault::untouched)?;
            let Some((after, change)) = new_version(before.as_deref()).map_err(Fault::untouched)? else {
                return Ok(Applied::Unchanged);
            };
            // A program may have opened the file since the gate has let the repair pass.
            if let Some(writer) =
                self.file.host.safety.open_writers.find(&self.file.desired.path).await.map_err(Fault::untouched)?
            {
                return Err(writer.fault().with_effect(FaultEffect::Outdated));
            }
            let series = self.share.series_with(before.as_deref(), edits, after);
            let file = self.with_contents(series.result.clone());
            // The repair notices changes since this check, but not those before it.
            if let CheckResult::Drifted(drift) = file.check(&check_context).await.map_err(Fault::untouched)?
                && self.read_file().await.map_err(Fault::untouched)? == before
                && let Applied::Changed { .. } = file.apply(drift, context).await?
            {
                // Otherwise a run could end while the watch still looks for the parts that this write has undone.
                self.watch.report_write();
                self.share.remember(series);
                return Ok(Applied::changed(change));
            }
        }
        Err(Fault::path("edit", &self.file.desired.path, "another program keeps writing it").untouched())
    }

    /// The same file with `contents` as its desired contents.
    fn with_contents(&self, contents: Vec<u8>) -> FileResource {
        let entry_type = DesiredType::File(DesiredContents::Inline(contents.into()));
        let sensitive = self.file.desired.sensitive || self.has_secrets.get().is_some();
        FileResource {
            desired: Arc::new(FileSpec { entry_type, sensitive, ..(*self.file.desired).clone() }),
            ..self.file.clone()
        }
    }

    async fn read_present(&self, context: &CheckContext) -> Result<PresentText, Fault> {
        match self.file.path_forecast(&context.planned_effects) {
            Err(why) => Ok(PresentText::Unknown(why)),
            Ok(PathForecast::Present) => self.read_file().await.map(PresentText::Known),
            Ok(PathForecast::NewParent | PathForecast::NewAncestor(_)) => Ok(PresentText::Known(None)),
        }
    }

    async fn read_file(&self) -> Result<Option<Vec<u8>>, Fault> {
        let path = self.file.desired.path.clone();
        if !self.file.desired.slow
            && let Some(contents) = read_bounded(&path, INLINE_BYTES_MAX)?
        {
            return Ok(contents);
        }
        match run_blocking(move || read_bounded(&path, EDITED_BYTES_MAX).map(|contents| (contents, path))).await?? {
            (Some(contents), _) => Ok(contents),
            (None, path) => {
                Err(Fault::path("edit", &path, format!("it is larger than {} MiB", EDITED_BYTES_MAX >> 20)))
            }
        }
    }
}
