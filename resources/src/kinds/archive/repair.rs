//! The repair: unpacks the archive into the staging directory, swaps it into place, and removes the old version.
//!
//! Unpacking may take minutes, so the foreign files are counted again just before the swap.

use std::fs::{File, Permissions};
use std::io::{self, Seek as _};
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::Path;

use rustix::fs::{AtFlags, Mode, statat};

use mgmt_engine::reason::Deferral;
use mgmt_engine::resource::{Applied, ApplyContext, Fault, StopSignal};
use mgmt_host::safety::change::{Change, Keep, PathChange};
use mgmt_host::safety::held_change::HeldChange;
use mgmt_host::system::checksum::FileStamp;

use super::manifest::{KnownChecksums, Manifest};
use super::marker::{ArchiveMarker, MARKER_FILE};
use super::old_tree::{self, RemovedFiles};
use super::target_dir::{StagingDir, TargetDir, TargetState};
use super::tree::TreeWriter;
use super::{Archive, ArchiveCheckError, unpack_members};
use crate::kinds::file;

/// Default limit of the unpacked size: the larger one of this size and [`DEFAULT_EXPANSION_MAX`] times the size of the
/// archive.
const DEFAULT_BYTES_MAX: u64 = 1 << 30;
const DEFAULT_EXPANSION_MAX: u64 = 100;

/// One repair. Its methods block the thread, except while they sync.
pub(super) struct Repair<'a> {
    archive: &'a Archive,
    target: &'a TargetDir,
    context: &'a ApplyContext,
    known: KnownChecksums,
}

/// A complete and durable tree in the staging directory.
struct NewTree<'a> {
    staging: StagingDir<'a>,
    member_count: u64,
}

enum SwapOutcome<'a> {
    /// With the files of a directory that did not come from an archive.
    Swapped(Box<Change<'a>>, Option<RemovedFiles>),
    Held(Deferral),
}

impl<'a> Repair<'a> {
    /// `known` has the checksums that the check has read.
    pub(super) fn new(
        archive: &'a Archive,
        target: &'a TargetDir,
        context: &'a ApplyContext,
        known: KnownChecksums,
    ) -> Self {
        Self { archive, target, context, known }
    }

    /// Only removes what an interrupted run left.
    pub(super) fn clean_up(mut self) -> Result<Applied, Fault> {
        let removed = self.remove_leftovers().map_err(Fault::untouched)?;
        Ok(self.report("removed the files of an interrupted run", &removed))
    }

    pub(super) async fn unpack(mut self) -> Result<Applied, Fault> {
        let left_over = self.remove_leftovers().map_err(Fault::untouched)?;
        self.log(&left_over);
        let NewTree { staging, member_count } = self.build_tree().await.map_err(Fault::untouched)?;
        let (change, replaced) = match self.swap(staging).await.map_err(Fault::untouched)? {
            SwapOutcome::Swapped(change, replaced) => (change, replaced),
            SwapOutcome::Held(deferral) => return Ok(Applied::Deferred { deferral, done: None }),
        };
        let fault = |error| Fault::path("sync", self.target.path(), error);
        let parent = self.target.open_parent().map_err(fault)?;
        self.archive.host.fsync.sync(None, parent).await.map_err(fault)?;
        let removed = old_tree::remove(self.archive, self.target, &change, &mut self.known, &StopSignal::never());
        let removed = removed.unwrap_or_else(|fault| {
            // The new version is in place, and its notifications are due. The next check finds the rest.
            tracing::warn!("{fault}");
            RemovedFiles::default()
        });
        let plural = if member_count == 1 { "" } else { "s" };
        Ok(self.report(&format!("unpacked, {member_count} member{plural}"), &replaced.unwrap_or(removed)))
    }

    fn keep(&self) -> Keep<'static> {
        Keep::by_sensitivity(self.archive.sensitive)
    }

    fn remove_leftovers(&mut self) -> Result<RemovedFiles, Fault> {
        let change = self.archive.host.safety.change(&[], self.context.cause, self.keep())?;
        old_tree::remove(self.archive, self.target, &change, &mut self.known, &self.context.stop)
    }

    fn describe(&self, removed: &RemovedFiles) -> Option<String> {
        let days = self.archive.host.safety.undo.as_ref().map_or(0, |store| store.limits().days);
        removed.describe(self.target.path(), days, self.archive.sensitive)
    }

    fn log(&self, removed: &RemovedFiles) {
        if let Some(text) = self.describe(removed) {
            tracing::warn!("{}: {text}", self.target.path().display());
        }
    }

    fn report(&self, summary: &str, removed: &RemovedFiles) -> Applied {
        // The engine hides the summary of a sensitive resource.
        if self.archive.sensitive {
            self.log(removed);
        }
        Applied::changed(self.describe(removed).map_or_else(|| summary.to_owned(), |text| format!("{summary}; {text}")))
    }

    async fn build_tree(&self) -> Result<NewTree<'a>, Fault> {
        let (archive, path, stop) = (self.archive, self.target.path(), &self.context.stop);
        let read_fault = |error| Fault::path("read the archive", &archive.source, error);
        let source_fault = |fault: Fault| Fault::new(format!("{}: {fault}", archive.source.display()));
        let file = archive.open()?.ok_or_else(|| archive.not_found())?;
        let checksum = archive.checksum(&file, None, true).map_err(ArchiveCheckError::after_reading)?;
        let stamp = FileStamp::of(&file).map_err(read_fault)?;
        let (user, group) = archive.ids(archive.owner.as_deref(), archive.group.as_deref())?;
        let staging = StagingDir::create(self.target)?;
        let top = staging.directory().try_clone_to_owned().map_err(|error| Fault::path("unpack to", path, error))?;
        let default_max = DEFAULT_BYTES_MAX.max(stamp.size().saturating_mul(DEFAULT_EXPANSION_MAX));
        let bytes_max = archive.bytes_max.unwrap_or(default_max);
        (&file).seek(io::SeekFrom::Start(0)).map_err(read_fault)?;
        let tree = TreeWriter::new(top, user, group);
        let tree = unpack_members(&file, tree, bytes_max, archive, stop).map_err(source_fault)?;
        if FileStamp::of(&file).map_err(read_fault)? != stamp {
            return Err(Fault::path("unpack", &archive.source, "it changed while it was being unpacked"));
        }
        let marker = ArchiveMarker {
            checksum,
            stamp: stamp.to_string(),
            options: archive.options_text(),
            name: Some(archive.name_digest()),
        };
        // A checksum gives away contents that can be guessed.
        let mode = Mode::from_raw_mode(if tree.is_private || archive.sensitive { 0o600 } else { 0o644 });
        Manifest::write(staging.directory(), &marker, mode, stop)
            .map_err(|error| Fault::path("list the unpacked files of", path, error))?;
        marker.write(staging.directory()).map_err(|error| Fault::path("write", &path.join(MARKER_FILE), error))?;
        self.check_unpacked(&staging, tree.is_empty, &self.target.state()?).map_err(source_fault)?;
        staging.label()?;
        let member_count = tree.count;
        let top = File::from(tree.finish()?);
        self.keep_closed(&top, (user, group)).map_err(|error| Fault::path("set the mode of", path, error))?;
        let synced = archive.host.fsync.sync_file_system(top).await;
        synced.map_err(|error| Fault::path("sync", path, error))?;
        Ok(NewTree { staging, member_count })
    }

    /// If the present or last directory keeps other users out, so does the new one. `user` and `group` are declared.
    fn keep_closed(&self, top: &File, (user, group): (Option<u32>, Option<u32>)) -> io::Result<()> {
        let records = &self.archive.host.safety.file_records;
        file::record_if_closed(records, &self.archive.path);
        let Some(last) = file::closed_access(records, &self.archive.path) else { return Ok(()) };
        fchown(top, user.or(Some(last.user)), group.or(Some(last.group)))?;
        top.set_permissions(Permissions::from_mode(last.mode))
    }

    /// Checks that the new directory may replace the old one: it is not empty, and has what `creates` names.
    fn check_unpacked(&self, staging: &StagingDir<'_>, is_empty: bool, old: &TargetState) -> Result<(), Fault> {
        let Archive { strip, creates, .. } = self.archive;
        if is_empty && (*strip > 0 || !matches!(old, TargetState::Missing | TargetState::Empty)) {
            return Err(Fault::new(match strip {
                0 => "the archive has no members, so unpacking would empty the directory".to_owned(),
                strip => format!("strip {strip} leaves no member to unpack. Lower strip"),
            }));
        }
        // The links of an archive cannot lead out of it, and no other user can enter the directory yet.
        let is_missing = |creates: &&Path| statat(staging.directory(), *creates, AtFlags::SYMLINK_NOFOLLOW).is_err();
        let Some(creates) = creates.as_deref().filter(is_missing).map(Path::display) else { return Ok(()) };
        Err(Fault::new(format!(
            "the unpacked archive does not contain {creates}, the path in `creates`. Correct `creates` or `strip`"
        )))
    }

    /// Only its last step changes the directory.
    async fn swap(&mut self, staging: StagingDir<'_>) -> Result<SwapOutcome<'a>, Fault> {
        let (host, path) = (&self.archive.host, self.target.path());
        file::check_replaceable(host, path)?;
        let state = self.target.state()?;
        if state != TargetState::Missing {
            file::check_no_mounts(path)?;
        }
        if let Some(deferral) = self.hold(&state)? {
            return Ok(SwapOutcome::Held(deferral));
        }
        let change = host.safety.change(&[(path.to_owned(), PathChange::Tree)], self.context.cause, self.keep())?;
        change.staged(&self.target.staging_path(), path);
        change.sync(&host.fsync).await;
        // Copying the old tree for a rollback may have taken long too.
        let state = self.target.state()?;
        if let Some(deferral) = self.hold(&state)? {
            return Ok(SwapOutcome::Held(deferral));
        }
        let is_foreign = state == TargetState::ForeignFiles;
        let replaced = is_foreign.then(|| old_tree::back_up_all(self.archive, self.target, &change)).transpose()?;
        staging.swap_into_place(&state)?;
        Ok(SwapOutcome::Swapped(Box::new(change), replaced))
    }

    /// Holds the repair if the files that are in the directory now need confirmation. Fails if it cannot be replaced.
    fn hold(&mut self, state: &TargetState) -> Result<Option<Deferral>, Fault> {
        let Archive { host, removal_owner, force, .. } = self.archive;
        self.archive.check_state(self.target.path(), state)?;
        let (TargetState::Unpacked(_) | TargetState::ForeignFiles, Some(guard)) = (state, &host.safety.removals) else {
            return Ok(None);
        };
        let removals = self.archive.foreign_files(self.target, &mut self.known)?.removals(self.target.path(), *force);
        Ok(guard
            .objection(removal_owner, &removals)
            .map(|reason| guard.hold(&HeldChange::removal(&removal_owner.resource, reason, removals.items))))
    }
}
