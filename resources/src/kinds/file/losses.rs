//! Finds what a repair would remove, and which of the files that it replaces or removes would get no backup.

use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use mgmt_engine::resource::{Cause, CheckContext, CheckResult, Fault, Purpose, Removals};
use mgmt_host::safety::Safeguards;
use mgmt_host::safety::change::UndoCopies;
use mgmt_host::safety::removals::removal_item;
use mgmt_host::safety::undo::change::SENSITIVE_REFUSAL;
use mgmt_host::safety::undo::room::{BackupMethod, BackupRoom, NoBackup};
use mgmt_host::safety::undo::{NO_UNDO, UndoStore};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::files::FileStamp;
use rustix::fs::FileType;

use crate::kinds::file::FileResource;
use crate::kinds::file::check::PathForecast;
use crate::kinds::file::contents::INLINE_BYTES_MAX;
use crate::kinds::file::desired::FileSpec;
use crate::kinds::file::drift::{FileDrift, FileRepair};
use crate::kinds::file::tree::removals::{has_files, visit_files};
use crate::kinds::file::tree::{TreeAction, TreeStep};
use crate::remnants::access::AccessFile;

/// A purge waits this long for further files to remove, at most [`STEADY_ROUNDS_MAX`] times.
const STEADY_TIME: Duration = Duration::from_millis(50);
const STEADY_ROUNDS_MAX: usize = 20;

/// Whether a repair of this path may wait for a confirmation. One that may revoke access must not.
pub(super) fn may_be_held(desired: &FileSpec, path: &Path) -> bool {
    !desired.wants_absence && AccessFile::at(path).is_none()
}

/// Why a file loses its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loss {
    /// The graph declares something else for its path.
    Declared,
    Purged,
}

/// Gathers the files that one repair would lose.
struct LossForecast<'a> {
    desired: &'a FileSpec,
    safety: &'a Safeguards,
    /// `None` if the files get no backup on purpose.
    backups: Option<(&'a UndoStore, BackupRoom)>,
    removals: Removals,
    purged: usize,
    purged_without_backup: usize,
    /// Why a file that is not purged gets no backup.
    refusal: Option<&'static str>,
}

impl<'a> LossForecast<'a> {
    fn of(drift: &'a FileDrift, safety: &'a Safeguards) -> io::Result<Self> {
        let desired = &*drift.desired;
        let store = safety.undo_store(std::iter::once(&*desired.path), UndoCopies::by_sensitivity(desired.sensitive));
        let method = if drift.writes_in_place() { BackupMethod::Copy } else { BackupMethod::Link };
        let directory = if drift.steps.is_empty() { desired.parent() } else { &desired.path };
        let room = store.map(|store| store.room_for(directory, method)).transpose()?;
        let mut forecast = Self {
            desired,
            safety,
            backups: store.zip(room),
            removals: Removals::default(),
            purged: 0,
            purged_without_backup: 0,
            refusal: None,
        };
        let keeps_entry = matches!(drift.repair, FileRepair::Attributes | FileRepair::Members | FileRepair::Sync);
        if drift.present.is_some() && !keeps_entry {
            forecast.add_files(&desired.path, Loss::Declared)?;
        }
        drift.steps.iter().try_for_each(|step| forecast.add_step(step))?;
        forecast.removals.are_replaced = forecast.purged == 0 && !drift.removes_directory();
        Ok(forecast)
    }

    fn add_step(&mut self, step: &TreeStep) -> io::Result<()> {
        let path = self.desired.path.join(&step.path);
        match step.action {
            TreeAction::Remove => self.add_files(&path, Loss::Purged),
            TreeAction::SetAttributes(_) => Ok(()),
            _ if step.is_occupied => self.add_files(&path, Loss::Declared),
            TreeAction::Directory(_) => Ok(()),
            // It offsets a removal, so that a rename is no loss.
            TreeAction::Copy { .. } | TreeAction::Link(_) => {
                self.removals.uncounted += 1;
                Ok(())
            }
        }
    }

    fn add_files(&mut self, top: &Path, loss: Loss) -> io::Result<()> {
        let mut add = |path: &Path, file: &std::fs::Metadata| {
            self.add_file(path, file, loss);
            ControlFlow::Continue(())
        };
        visit_files(top, 1, &mut add).map(drop)
    }

    fn add_file(&mut self, path: &Path, file: &std::fs::Metadata, loss: Loss) {
        let may_be_held = may_be_held(self.desired, path);
        let mut is_held = false;
        let refusal = match &mut self.backups {
            _ if !matches!(FileType::from_raw_mode(file.mode()), FileType::RegularFile | FileType::Symlink) => {
                Some("pipes, sockets and devices are not backed up")
            }
            Some((store, room)) if !store.is_secret(path) => {
                let is_large = file.len() > store.limits().file_size;
                if !store.keeps_own(file.len()) && self.safety.file_records.is_written(path, FileStamp::from(file)) {
                    Some(if is_large { "the old version is too large to keep" } else { SENSITIVE_REFUSAL })
                } else {
                    let refusal = room.refusal(file.len());
                    // The repair tries the backup of a small file, which may fit into the reserve.
                    is_held = may_be_held && refusal.is_some() && (is_large || loss == Loss::Purged);
                    refusal.map(NoBackup::text)
                }
            }
            _ => Some(SENSITIVE_REFUSAL),
        };
        if loss == Loss::Purged {
            self.purged += 1;
            self.purged_without_backup += usize::from(refusal.is_some());
        } else {
            self.refusal = self.refusal.or(refusal);
        }
        if is_held || loss == Loss::Purged {
            self.removals.items.insert(removal_item(path));
            self.removals.uncounted += usize::from(loss == Loss::Declared || !may_be_held);
            self.removals.without_backup += usize::from(refusal.is_some());
        }
        if is_held && self.removals.confirmation_reason.is_none() {
            self.removals.confirmation_reason = refusal.map(str::to_owned);
        }
    }
}

impl FileResource {
    /// Checks again while the removals grow. Otherwise a purge would follow an `rm` of its source in steps below the limit.
    pub(super) async fn check_until_steady(
        &self,
        context: &CheckContext,
        forecast: PathForecast,
    ) -> Result<CheckResult<FileDrift>, Fault> {
        let guard = self.host.safety.removals.as_ref().zip(self.removal_owner.as_ref());
        let may_hold = guard.is_some_and(|(guard, owner)| {
            self.desired.entry_type.sources().next().is_some() || guard.file_limit_for(owner) < u32::MAX
        });
        let mut rounds_left = if may_hold && context.cause == Cause::Drift { STEADY_ROUNDS_MAX } else { 0 };
        let mut known = 0;
        loop {
            let result = self.check_path(context, forecast).await?;
            let CheckResult::Drifted(drift) = &result else { return Ok(result) };
            let removals = drift.steps.iter().filter(|step| matches!(step.action, TreeAction::Remove)).count();
            if removals <= known || rounds_left == 0 {
                return Ok(result);
            }
            rounds_left -= 1;
            known = removals;
            tokio::time::sleep(STEADY_TIME).await;
        }
    }

    /// Adds to a drift what its repair would remove, and what could not be undone.
    pub(super) async fn with_losses(
        &self,
        mut result: CheckResult<FileDrift>,
        context: &CheckContext,
    ) -> Result<CheckResult<FileDrift>, Fault> {
        let is_plan = context.purpose != Purpose::Converge || self.host.noop;
        let needs_remarks = is_plan && !context.has_restore_point;
        let is_small = |drift: &FileDrift| {
            let size = drift.replaced_file().map_or(0, |file| file.st_size.unsigned_abs());
            drift.steps.is_empty() && !drift.removes_directory() && size <= INLINE_BYTES_MAX
        };
        match &mut result {
            _ if self.host.safety.undo.is_none() => return Ok(result),
            CheckResult::Drifted(_) if self.desired.wants_absence && !is_plan => return Ok(result),
            CheckResult::Drifted(drift) if is_small(drift) && !self.desired.purge && !self.desired.slow => {
                if needs_remarks && drift.present.is_some() {
                    self.add_losses(drift, needs_remarks)?;
                }
                return Ok(result);
            }
            CheckResult::Drifted(_) => {}
            _ if self.desired.purge => {}
            _ => return Ok(result),
        }
        let this = self.clone();
        run_blocking(move || {
            let mut purged = 0;
            if let CheckResult::Drifted(drift) = &mut result {
                purged = this.add_losses(drift, needs_remarks)?;
            }
            if let Some(reason) = this.emptied_source(purged, is_plan)?
                && let CheckResult::Drifted(drift) = &mut result
            {
                drift.has_empty_source = true;
                drift.removals.get_or_insert_default().confirmation_reason = Some(reason);
            }
            Ok(result)
        })
        .await?
    }

    /// Returns the number of files that a purge would remove.
    fn add_losses(&self, drift: &mut FileDrift, needs_remarks: bool) -> Result<usize, Fault> {
        let forecast = LossForecast::of(drift, &self.host.safety);
        let LossForecast { removals, purged, purged_without_backup, refusal, .. } =
            forecast.map_err(|error| Fault::path("scan", &self.desired.path, error))?;
        if needs_remarks {
            drift.undo_refusal = refusal;
            drift.remark.extend(refusal.map(|why| format!("; {NO_UNDO}: {why}")));
            if purged_without_backup > 0 {
                drift.remark += &format!("; {purged_without_backup} of the removals {NO_UNDO}");
            }
        }
        drift.removals = (self.desired.purge || !removals.items.is_empty()).then(|| Box::new(removals));
        Ok(purged)
    }

    /// Why a purge needs confirmation, if its source had files and now has none. A plan stores nothing.
    fn emptied_source(&self, purged: usize, is_plan: bool) -> Result<Option<String>, Fault> {
        let desired = &*self.desired;
        let (Some(guard), true) = (&self.host.safety.removals, desired.purge) else { return Ok(None) };
        let source = desired.entry_type.sources().next();
        let has_files = match source {
            Some(source) => has_files(source, 0).map_err(|error| Fault::path("read source", source, error))?,
            None => false,
        };
        match source {
            Some(source) if !has_files && purged > 0 && guard.had_files(&desired.path) => {
                let source = if desired.sensitive { "(hidden)".into() } else { source.to_string_lossy() };
                return Ok(Some(format!("its source {source} is empty (not mounted?)")));
            }
            // The record of a shared directory tells that one of its sources had files.
            _ if is_plan || (!has_files && desired.shares_directory()) => {}
            _ => guard.set_had_files(&desired.path, has_files),
        }
        Ok(None)
    }
}
