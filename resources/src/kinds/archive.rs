//! The `archive` kind: a directory with the contents of an archive, unpacked once for each version of it.
//!
//! This file decides what has to be done. Its submodules check members, read archive formats, write files, swap a new
//! directory into place, and protect the foreign files in the old one: those that did not come from the archive.

pub(crate) mod declaration;
mod foreign;
mod format;
mod manifest;
mod marker;
mod member;
mod old_tree;
mod origin;
mod repair;
mod resource;
mod target_dir;
#[cfg(test)]
mod tests;
mod tree;
mod walk;

use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::resource::{
    CheckContext, CheckResult, Fault, PlannedEffect, PlannedEffects, Purpose, Removals, StopSignal, Urgency,
};
use mgmt_host::HostRef;
use mgmt_host::gates::rights;
use mgmt_host::safety::removals::RemovalOwner;
use mgmt_host::safety::undo::NO_UNDO;
use mgmt_host::safety::undo::room::{BackupMethod, BackupRoom};
use mgmt_host::system::accounts::editing::{PlannedAccount, fail_or_unknown};
use mgmt_host::system::checksum::{Checksum, ChecksumCache, FileStamp, short_digest};
use mgmt_host::system::files::if_present;
use mgmt_host::system::paths::resolver;

use crate::kinds::common::file_names::list_names;
use crate::kinds::file;
use crate::uncompared::Uncompared;

use foreign::ForeignFiles;
use format::read::ReadLimit;
use manifest::KnownChecksums;
use marker::ArchiveMarker;
use member::MemberChecker;
use target_dir::{TargetDir, TargetState};
use tree::TreeWriter;

/// The desired state.
#[derive(Debug, Clone, PartialEq)]
struct Archive {
    source: PathBuf,
    path: PathBuf,
    sha256: Option<Checksum>,
    creates: Option<PathBuf>,
    strip: usize,
    drop: bool,
    owner: Option<String>,
    group: Option<String>,
    setuid: bool,
    force: bool,
    sensitive: bool,
    bytes_max: Option<u64>,
    removal_owner: RemovalOwner,
    host: HostRef,
    checksum_cache: Uncompared<Arc<ChecksumCache>>,
}

/// Why the archive has to be unpacked.
#[derive(Debug, PartialEq, Eq)]
enum UnpackReason {
    Missing,
    Empty,
    ForeignFiles,
    ChecksumDiffers {
        actual: Checksum,
        wanted: Checksum,
    },
    OptionsDiffer,
    CreatesMissing(PathBuf),
    /// The directory is right, but an interrupted run left files beside it that have to be removed.
    Leftovers,
}

impl fmt::Display for UnpackReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let short = |checksum: &Checksum| checksum.to_string().chars().take(12).collect::<String>();
        match self {
            Self::Missing => f.write_str("missing"),
            Self::Empty => f.write_str("empty"),
            Self::ForeignFiles => f.write_str("contains files that did not come from an archive"),
            Self::ChecksumDiffers { actual, wanted } => {
                write!(f, "unpacked from {}, the archive is now {}", short(actual), short(wanted))
            }
            Self::OptionsDiffer => f.write_str("unpacked with different options"),
            Self::CreatesMissing(path) => write!(f, "{} is missing", path.display()),
            Self::Leftovers => f.write_str("an interrupted run left temporary files next to the directory"),
        }
    }
}

/// What is wrong with the directory at `path`.
#[derive(Debug)]
struct Drift {
    path: PathBuf,
    reason: UnpackReason,
    /// In a plan: what happens to the foreign files.
    loss: Option<ForeignLoss>,
    undo_refusal: Option<&'static str>,
    removals: Option<Removals>,
    known_checksums: KnownChecksums,
}

/// What unpacking does with the foreign files.
#[derive(Debug)]
struct ForeignLoss {
    names: String,
    count: usize,
    is_backed_up: bool,
}

impl ForeignLoss {
    const fn action(&self) -> &'static str {
        if self.is_backed_up { "unpacking backs up and removes" } else { "unpacking discards" }
    }
}

impl fmt::Display for Drift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reason.fmt(f)?;
        self.loss.iter().try_for_each(|loss| write!(f, "; {} the added or changed {}", loss.action(), loss.names))?;
        let has_backups = self.loss.as_ref().is_some_and(|loss| loss.is_backed_up);
        let subject = if has_backups { "replacing the other files " } else { "" };
        self.undo_refusal.iter().try_for_each(|why| write!(f, "; {subject}{NO_UNDO}: {why}"))
    }
}

impl mgmt_engine::resource::Drift for Drift {
    fn undo_refusal(&self) -> Option<&'static str> {
        self.undo_refusal
    }

    fn sensitive_text(&self) -> String {
        match &self.loss {
            Some(loss) => format!("differs (sensitive); {} the added or changed files ({})", loss.action(), loss.count),
            None => "differs (sensitive)".to_owned(),
        }
    }

    fn removals(&self) -> Option<&Removals> {
        self.removals.as_ref()
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        match self.reason {
            UnpackReason::Leftovers => Vec::new(),
            _ => vec![(self.path.clone(), PlannedEffect::Anything)],
        }
    }
}

/// The archive has to be read first, which would block a worker thread for too long; or a fault.
enum ArchiveCheckError {
    NeedsRead,
    Fault(Fault),
}

impl ArchiveCheckError {
    /// The fault of a step that was allowed to block.
    fn after_reading(self) -> Fault {
        match self {
            Self::Fault(fault) => fault,
            Self::NeedsRead => unreachable!("the archive is read if the thread may block"),
        }
    }
}

impl From<Fault> for ArchiveCheckError {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

impl Archive {
    /// The options on which the result depends, as they are recorded in the marker file.
    fn options_text(&self) -> String {
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        let (owner, group) = (text(&self.owner), text(&self.group));
        format!("strip={} owner={owner} group={group} setuid={}", self.strip, self.setuid)
    }

    /// An account is the same by name and by number.
    fn has_options(&self, recorded: &str) -> bool {
        let accounts = &self.host.accounts;
        let number = |option: &str| match option.split_once('=')? {
            ("owner", "") => Some(rustix::process::geteuid().as_raw()),
            ("owner", name) => accounts.cached_uid(name).ok()?,
            ("group", name) if !name.is_empty() => accounts.cached_gid(name).ok()?,
            _ => None,
        };
        let is_same = |(old, new): (&str, &str)| old == new || number(old).is_some_and(|id| number(new) == Some(id));
        recorded.split(' ').zip(self.options_text().split(' ')).all(is_same)
    }

    /// The directory of a source does not count, because each deploy has another one.
    fn name_digest(&self) -> String {
        short_digest(self.source.file_name().unwrap_or_default().as_encoded_bytes())
    }

    /// How many of the foreign files in this directory can be kept.
    fn room_for_backups(&self, directory: &Path) -> io::Result<BackupRoom> {
        let store = self.host.safety.undo.as_ref();
        store.map_or(Ok(BackupRoom::Disabled), |store| store.room_for(directory, BackupMethod::Link))
    }

    fn foreign_files(&self, target: &TargetDir, known: &mut KnownChecksums) -> Result<ForeignFiles, Fault> {
        let found =
            target.open().and_then(|top| ForeignFiles::find(top.as_fd(), self.room_for_backups(target.path())?, known));
        found.map_err(|error| Fault::path("look for added and changed files in", target.path(), error))
    }

    /// Fails if this user could not repair the drift. Adds what the repair would remove.
    fn assess(&self, mut drift: Drift, context: &CheckContext) -> Result<CheckResult<Drift>, Fault> {
        // The tree is unpacked beside its place.
        drift.path.parent().map_or(Ok(()), rights::require_writable)?;
        let is_planned =
            |account: PlannedAccount<'_>| account.is_created(context) || context.planned_effects.package().is_some();
        let user = self.owner.as_deref().filter(|name| !is_planned(PlannedAccount::User(name)));
        let group = self.group.as_deref().filter(|name| !is_planned(PlannedAccount::Group(name)));
        match self.ids(user, group) {
            Ok((user, group)) => rights::require_chown(&drift.path, user, group, None)?,
            Err(fault) => return fail_or_unknown(context, fault),
        }
        let replaces = !matches!(drift.reason, UnpackReason::Missing | UnpackReason::Empty | UnpackReason::Leftovers);
        if replaces && let Some(target) = self.resolve()? {
            self.assess_loss(&target, &mut drift, context)?;
        }
        Ok(CheckResult::Drifted(drift))
    }

    fn assess_loss(&self, target: &TargetDir, drift: &mut Drift, context: &CheckContext) -> Result<(), Fault> {
        let is_plan = context.purpose != Purpose::Converge || self.host.noop;
        let foreign = self.foreign_files(target, &mut drift.known_checksums)?;
        drift.removals = Some(foreign.removals(target.path(), self.force));
        if is_plan {
            let is_backed_up = foreign.are_recoverable();
            let all = foreign.names();
            drift.loss = list_names(&all).map(|names| ForeignLoss { names, count: all.len(), is_backed_up });
            let refusal = match self.host.safety.tree_refusal(target.path(), self.sensitive) {
                Some(_) if self.sensitive && is_backed_up => {
                    Some("the archive's own files are sensitive, and get no backup")
                }
                refusal => refusal,
            };
            drift.undo_refusal = refusal.filter(|_| !context.has_restore_point);
        }
        Ok(())
    }

    /// Finds the directory. `None` if its parent is missing.
    fn resolve(&self) -> Result<Option<TargetDir>, Fault> {
        let Some(target) = TargetDir::resolve(&self.path)? else { return Ok(None) };
        if target.path() != self.path {
            let source = resolver::real_path(&self.source).unwrap_or_else(|_| self.source.clone());
            if source.starts_with(target.path()) {
                let why = format!("it resolves to {}, which contains the archive", target.path().display());
                return Err(Fault::path("unpack to", &self.path, why));
            }
        }
        Ok(Some(target))
    }

    /// Opens the archive; `None` if it does not exist.
    fn open(&self) -> Result<Option<File>, Fault> {
        let fault = |error: io::Error| Fault::path("read the archive", &self.source, error);
        let Some(file) = if_present(resolver::open_file(&self.source)).map_err(fault)? else { return Ok(None) };
        match file.metadata() {
            Ok(metadata) if metadata.is_file() => Ok(Some(file)),
            Ok(_) => Err(Fault::path("read the archive", &self.source, "it is not a regular file")),
            Err(error) => Err(Fault::path("inspect", &self.source, error)),
        }
    }

    fn not_found(&self) -> Fault {
        Fault::missing(format!("cannot read the archive {}: no such file", self.source.display()))
    }

    /// The checksum of the archive; fails if `sha256` asks for another one. Reads the archive only if `may_block`.
    fn checksum(
        &self,
        file: &File,
        marker: Option<&ArchiveMarker>,
        may_block: bool,
    ) -> Result<Checksum, ArchiveCheckError> {
        let fault = |error| Fault::path("read the archive", &self.source, error);
        let stamp = FileStamp::of(file).map_err(fault)?.to_string();
        let recorded = marker.filter(|marker| marker.stamp == stamp).map(|marker| marker.checksum);
        let known = recorded.or(self.checksum_cache.cached(file).map_err(fault)?);
        let checksum = match (known, may_block) {
            (Some(known), _) => known,
            (None, false) => return Err(ArchiveCheckError::NeedsRead),
            (None, true) => self.checksum_cache.checksum(file).map_err(fault)?,
        };
        match self.sha256.filter(|wanted| *wanted != checksum) {
            Some(wanted) => {
                let why = format!("its checksum is {checksum}, not {wanted}");
                Err(Fault::path("unpack", &self.source, why).into())
            }
            None => Ok(checksum),
        }
    }

    /// Fails if what is at the path may not be replaced.
    fn check_state(&self, path: &Path, state: &TargetState) -> Result<(), Fault> {
        let why = match state {
            TargetState::NotADirectory => "it exists, and is not a directory",
            TargetState::ForeignFiles if !self.force => {
                "it contains files that did not come from an archive. An archive replaces its whole directory, so set \
                 `path` to a separate directory, such as /opt/NAME, and link to the files that you need"
            }
            _ => return Ok(()),
        };
        Err(Fault::path("unpack to", path, why))
    }

    /// Why the archive has to be unpacked; `None` if the directory is right.
    fn unpack_reason(
        &self,
        may_block: bool,
        target: Option<&TargetDir>,
    ) -> Result<Option<UnpackReason>, ArchiveCheckError> {
        let state = target.map_or(Ok(TargetState::Missing), TargetDir::state)?;
        let archive = self.open()?;
        let (TargetState::Unpacked(marker), Some(target)) = (&state, target) else {
            let archive = archive.ok_or_else(|| self.not_found())?;
            self.check_state(target.map_or(&self.path, TargetDir::path), &state)?;
            let reason = match state {
                TargetState::Missing => UnpackReason::Missing,
                TargetState::Empty => UnpackReason::Empty,
                _ => UnpackReason::ForeignFiles,
            };
            self.checksum(&archive, None, may_block)?;
            return Ok(Some(reason));
        };
        let wanted = match (self.sha256, &archive) {
            // That version may be unpacked already, even if the archive has changed since.
            (Some(wanted), _) => wanted,
            (None, Some(archive)) => self.checksum(archive, Some(marker), may_block)?,
            // An archive that was deleted cannot differ. One of another name has never been unpacked.
            (None, None) if marker.name.as_ref().is_none_or(|name| *name == self.name_digest()) => marker.checksum,
            (None, None) => return Err(self.not_found().into()),
        };
        let reason = match &self.creates {
            _ if !self.has_options(&marker.options) => UnpackReason::OptionsDiffer,
            _ if wanted != marker.checksum => UnpackReason::ChecksumDiffers { actual: marker.checksum, wanted },
            Some(creates) if !target.contains(creates)? => UnpackReason::CreatesMissing(creates.clone()),
            _ => return Ok(None),
        };
        self.checksum(&archive.ok_or_else(|| self.not_found())?, Some(marker), may_block)?;
        Ok(Some(reason))
    }

    fn compare(&self, may_block: bool, will_be_missing: bool) -> Result<CheckResult<Drift>, ArchiveCheckError> {
        let target = if will_be_missing { None } else { self.resolve()? };
        let reason = match self.unpack_reason(may_block, target.as_ref())? {
            None if target.as_ref().is_some_and(TargetDir::has_leftovers) => UnpackReason::Leftovers,
            None => return Ok(CheckResult::Converged),
            Some(reason) => reason,
        };
        let path = target.as_ref().map_or(&*self.path, TargetDir::path).to_owned();
        if !will_be_missing {
            file::check_replaceable(&self.host, &path)?;
        }
        let known_checksums = KnownChecksums::default();
        Ok(CheckResult::Drifted(Drift {
            path,
            reason,
            loss: None,
            undo_refusal: None,
            removals: None,
            known_checksums,
        }))
    }

    fn ids(&self, user: Option<&str>, group: Option<&str>) -> Result<(Option<u32>, Option<u32>), Fault> {
        let accounts = &self.host.accounts;
        let user = user.map(|name| accounts.uid(name)).transpose()?;
        Ok((user, group.map(|name| accounts.gid(name)).transpose()?))
    }

    /// What earlier repairs of a plan do here: true if the directory will be missing, or why the result is unknown.
    fn planned_state(&self, planned: &PlannedEffects) -> Result<bool, String> {
        let unknown = |resource: &str| format!("{resource} would change first");
        if let Some((_, _, resource)) = planned.effect_on(&self.source) {
            return Err(unknown(resource));
        }
        match planned.effect_on(&self.path) {
            None => Ok(false),
            Some((_, PlannedEffect::Directory, _)) => Ok(true),
            Some((_, _, resource)) => Err(unknown(resource)),
        }
    }
}

/// Writes the members of an archive into a directory tree.
fn unpack_members(
    archive: impl Read + Seek,
    mut tree: TreeWriter,
    bytes_max: u64,
    declared: &Archive,
    stop: &StopSignal,
) -> Result<TreeWriter, Fault> {
    let stop = stop.clone();
    let limit = ReadLimit::new(bytes_max, move || stop.urgency() != Urgency::None);
    let mut checker = MemberChecker::new(declared.strip, declared.setuid);
    checker.lets_group_write = declared.group.is_some();
    format::read_members(archive, &limit, &mut |raw, contents| match checker.check(raw)? {
        Some(member) => tree.write_member(&member, contents),
        None => Ok(()),
    })?;
    if !declared.drop {
        checker.check_nothing_skipped()?;
    }
    Ok(tree)
}

/// The file that records which archive a directory came from.
pub fn marker_path(directory: &Path) -> PathBuf {
    directory.join(marker::MARKER_FILE)
}

/// Checks an archive without writing anything, and returns the paths that would be unpacked. For fuzz tests.
///
/// # Errors
/// The archive would be refused.
pub fn examine(archive: impl Read + Seek, bytes_max: u64) -> Result<Vec<PathBuf>, Fault> {
    let (mut checker, mut paths) = (MemberChecker::new(0, false), Vec::new());
    format::read_members(archive, &ReadLimit::new(bytes_max, || false), &mut |raw, contents| {
        if let Some(member) = checker.check(raw)? {
            io::copy(contents, &mut io::sink()).map_err(|error| member::member_fault(&raw.name, &error))?;
            paths.push(member.path);
        }
        Ok(())
    })?;
    Ok(paths)
}
