//! The `archive` kind: a directory with the contents of an archive, unpacked once for each version of it.
//!
//! This file decides what has to be done. Its submodules check members, read archive formats, write files, and swap a
//! new directory into place.

pub(crate) mod declaration;
mod format;
mod member;
mod target_dir;
#[cfg(test)]
mod tests;
mod tree;

use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::OFlags;

use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, Fault, PlannedEffect, PlannedEffects, Purpose, Resource,
    ResourceTraits, ResourceWatch, Signal, StopSignal, Urgency,
};
use mgmt_host::HostRef;
use mgmt_host::gates::rights;
use mgmt_host::safety::change::{Keep, PathChange};
use mgmt_host::safety::undo::NO_UNDO;
use mgmt_host::system::accounts::editing::{PlannedAccount, fail_or_unknown};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::checksum::{Checksum, ChecksumCache, FileStamp, short_digest};
use mgmt_host::system::files::fsync::SyncDirectory;

use crate::kinds::archive::target_dir::MARKER_FILE;
use crate::kinds::common::file_names::list_names;
use crate::kinds::file;

use format::read::ReadLimit;
use member::MemberChecker;
use target_dir::{ArchiveMarker, StagingDir, TargetState};
use tree::TreeWriter;

/// Default limit of the unpacked size: the larger one of this size and [`DEFAULT_EXPANSION_MAX`] times the size of the
/// archive.
const DEFAULT_BYTES_MAX: u64 = 1 << 30;
const DEFAULT_EXPANSION_MAX: u64 = 100;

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
    host: HostRef,
    checksum_cache: ArchiveChecksumCache,
}

/// The cached checksum of the archive. Always equal: it is not a parameter.
#[derive(Debug, Clone, Default)]
struct ArchiveChecksumCache(Arc<ChecksumCache>);

impl PartialEq for ArchiveChecksumCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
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
    /// In a plan: what is lost with the old directory.
    loss: Option<String>,
    undo_refusal: Option<&'static str>,
}

impl fmt::Display for Drift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reason.fmt(f)?;
        self.loss.iter().try_for_each(|loss| write!(f, "; {loss}"))?;
        self.undo_refusal.iter().try_for_each(|why| write!(f, "; {NO_UNDO}: {why}"))
    }
}

impl mgmt_engine::resource::Drift for Drift {
    fn undo_refusal(&self) -> Option<&'static str> {
        self.undo_refusal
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

    /// What others have put into the directory.
    fn loss(&self) -> Option<String> {
        match target_dir::foreign_files(&self.path) {
            Ok(names) => list_names(&names).map(|names| format!("unpacking discards the added or changed {names}")),
            Err(error) => Some(format!("unpacking discards files that cannot be listed: {error}")),
        }
    }

    /// Fails if this user could not repair the drift. For a plan, it adds what the repair would lose.
    fn assess(&self, mut drift: Drift, context: &CheckContext) -> Result<CheckResult<Drift>, Fault> {
        // The tree is unpacked beside its place.
        self.path.parent().map_or(Ok(()), rights::require_writable)?;
        let is_planned =
            |account: PlannedAccount<'_>| account.is_created(context) || context.planned_effects.package().is_some();
        let user = self.owner.as_deref().filter(|name| !is_planned(PlannedAccount::User(name)));
        let group = self.group.as_deref().filter(|name| !is_planned(PlannedAccount::Group(name)));
        match self.ids(user, group) {
            Ok((user, group)) => rights::require_chown(&self.path, user, group, None)?,
            Err(fault) => return fail_or_unknown(context, fault),
        }
        let replaces = !matches!(drift.reason, UnpackReason::Missing | UnpackReason::Empty | UnpackReason::Leftovers);
        if replaces && (context.purpose != Purpose::Converge || self.host.noop) {
            let refusal = self.host.safety.tree_refusal(&self.path, Keep::by_sensitivity(self.sensitive));
            (drift.loss, drift.undo_refusal) = (self.loss(), refusal.filter(|_| !context.has_restore_point));
        }
        Ok(CheckResult::Drifted(drift))
    }

    /// The same archive with the real path of its directory, if `path` is a symbolic link to a directory.
    fn with_real_path(&self) -> Result<Self, Fault> {
        let is_link = std::fs::symlink_metadata(&self.path).is_ok_and(|metadata| metadata.is_symlink());
        if !is_link || !self.path.is_dir() {
            return Ok(self.clone());
        }
        let path = self.path.canonicalize().map_err(|error| Fault::path("inspect", &self.path, error))?;
        let source = self.source.canonicalize().unwrap_or_else(|_| self.source.clone());
        if path.parent().is_none() || source.starts_with(&path) {
            let why = format!("it resolves to {}, which is the root directory or contains the archive", path.display());
            return Err(Fault::path("unpack to", &self.path, why));
        }
        Ok(Self { path, ..self.clone() })
    }

    /// Opens the archive; `None` if it does not exist.
    fn open(&self) -> Result<Option<File>, Fault> {
        let flags = OFlags::NONBLOCK | OFlags::NOCTTY;
        let result = File::options().read(true).custom_flags(flags.bits().cast_signed()).open(&self.source);
        let file = match result {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Fault::path("read the archive", &self.source, error)),
        };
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
        let known = recorded.or(self.checksum_cache.0.cached(file).map_err(fault)?);
        let checksum = match (known, may_block) {
            (Some(known), _) => known,
            (None, false) => return Err(ArchiveCheckError::NeedsRead),
            (None, true) => self.checksum_cache.0.checksum(file).map_err(fault)?,
        };
        match self.sha256.filter(|wanted| *wanted != checksum) {
            Some(wanted) => {
                let why = format!("its checksum is {checksum}, not {wanted}");
                Err(Fault::path("unpack", &self.source, why).into())
            }
            None => Ok(checksum),
        }
    }

    /// Why the archive has to be unpacked; `None` if the directory is right.
    fn unpack_reason(&self, may_block: bool, state: TargetState) -> Result<Option<UnpackReason>, ArchiveCheckError> {
        let archive = self.open()?;
        let TargetState::Unpacked(marker) = state else {
            let archive = archive.ok_or_else(|| self.not_found())?;
            let reason = match state {
                TargetState::Missing => UnpackReason::Missing,
                TargetState::Empty => UnpackReason::Empty,
                TargetState::NotADirectory => {
                    return Err(Fault::path("unpack to", &self.path, "it exists, and is not a directory").into());
                }
                _ if self.force => UnpackReason::ForeignFiles,
                _ => {
                    let reason = "it contains files that did not come from an archive. Set force to replace all of it";
                    return Err(Fault::path("unpack to", &self.path, reason).into());
                }
            };
            self.checksum(&archive, None, may_block)?;
            return Ok(Some(reason));
        };
        let wanted = match (self.sha256, &archive) {
            // That version may be unpacked already, even if the archive has changed since.
            (Some(wanted), _) => wanted,
            (None, Some(archive)) => self.checksum(archive, Some(&marker), may_block)?,
            // An archive that was deleted cannot differ. One of another name has never been unpacked.
            (None, None) if marker.name.as_ref().is_none_or(|name| *name == self.name_digest()) => marker.checksum,
            (None, None) => return Err(self.not_found().into()),
        };
        let reason = match self.missing_creates(&self.path) {
            _ if !self.has_options(&marker.options) => UnpackReason::OptionsDiffer,
            _ if wanted != marker.checksum => UnpackReason::ChecksumDiffers { actual: marker.checksum, wanted },
            Some(reason) => reason,
            None => return Ok(None),
        };
        self.checksum(&archive.ok_or_else(|| self.not_found())?, Some(&marker), may_block)?;
        Ok(Some(reason))
    }

    /// The path that `creates` names, if it is missing in `directory`.
    fn missing_creates(&self, directory: &Path) -> Option<UnpackReason> {
        let creates = self.creates.as_ref()?;
        std::fs::symlink_metadata(directory.join(creates))
            .is_err()
            .then(|| UnpackReason::CreatesMissing(creates.clone()))
    }

    fn compare(&self, may_block: bool, will_be_missing: bool) -> Result<CheckResult<Drift>, ArchiveCheckError> {
        let state = if will_be_missing { TargetState::Missing } else { target_dir::target_state(&self.path)? };
        let reason = match self.unpack_reason(may_block, state)? {
            None if target_dir::staging_path(&self.path).exists() => UnpackReason::Leftovers,
            None => return Ok(CheckResult::Converged),
            Some(reason) => reason,
        };
        if !will_be_missing {
            file::check_replaceable(&self.host, &self.path)?;
        }
        Ok(CheckResult::Drifted(Drift { path: self.path.clone(), reason, loss: None, undo_refusal: None }))
    }

    /// Unpacks the archive. Blocks the thread, except while it syncs.
    async fn unpack(&self, context: &ApplyContext) -> Result<Applied, Fault> {
        let (_old_tree, count) = self.replace_tree(context).await.map_err(Fault::untouched)?;
        let parent = self.path.parent().unwrap_or(Path::new("/")).to_path_buf();
        let synced = self.host.fsync.sync(None, SyncDirectory::Path(parent)).await;
        synced.map_err(|error| Fault::path("sync", &self.path, error))?;
        Ok(Applied::changed(format!("unpacked, {count} member{}", if count == 1 { "" } else { "s" })))
    }

    /// Only its last step changes the directory. Returns the old tree, and the number of members.
    async fn replace_tree(&self, context: &ApplyContext) -> Result<(StagingDir, u64), Fault> {
        let fault = |error| Fault::path("read the archive", &self.source, error);
        let file = self.open()?.ok_or_else(|| self.not_found())?;
        let checksum = self.checksum(&file, None, true).map_err(|error| match error {
            ArchiveCheckError::Fault(fault) => fault,
            ArchiveCheckError::NeedsRead => unreachable!("the archive is read if the thread may block"),
        })?;
        let stamp = FileStamp::of(&file).map_err(fault)?;
        let state = target_dir::target_state(&self.path)?;
        let staging = StagingDir::open(target_dir::staging_path(&self.path), &context.stop)?;
        let (user, group) = self.ids(self.owner.as_deref(), self.group.as_deref())?;
        let tree = TreeWriter::new(staging.directory()?, user, group);
        let bytes_max =
            self.bytes_max.unwrap_or_else(|| DEFAULT_BYTES_MAX.max(stamp.size().saturating_mul(DEFAULT_EXPANSION_MAX)));
        (&file).seek(io::SeekFrom::Start(0)).map_err(fault)?;
        let source_fault = |fault: Fault| Fault::new(format!("{}: {fault}", self.source.display()));
        let unpacked = unpack_members(&file, tree, bytes_max, (self.strip, self.drop), self.setuid, &context.stop);
        let tree = unpacked.map_err(source_fault)?;
        if FileStamp::of(&file).map_err(fault)? != stamp {
            return Err(Fault::path("unpack", &self.source, "it changed while it was being unpacked"));
        }
        let (count, is_empty) = (tree.count, tree.is_empty);
        staging.write_marker(&ArchiveMarker {
            checksum,
            stamp: stamp.to_string(),
            options: self.options_text(),
            name: Some(self.name_digest()),
        })?;
        let directory = tree.finish()?;
        self.check_unpacked(staging.path(), is_empty, &state).map_err(source_fault)?;
        let synced = self.host.fsync.sync_file_system(directory.into()).await;
        synced.map_err(|error| Fault::path("sync", &self.path, error))?;
        // Checked again, because unpacking may have taken long.
        file::check_replaceable(&self.host, &self.path)?;
        let replaces = state != TargetState::Missing;
        if replaces {
            file::check_no_mounts(&self.path)?;
            if let Some(loss) = self.loss().filter(|_| !self.sensitive) {
                tracing::warn!("{}: {loss}", self.path.display());
            }
        }
        let change = self.host.safety.change(
            &[(self.path.clone(), PathChange::Tree)],
            context.cause,
            Keep::by_sensitivity(self.sensitive),
        )?;
        change.staged(staging.path(), &self.path);
        change.sync(&self.host.fsync).await;
        staging.swap_into_place(&self.path, replaces)?;
        Ok((staging, count))
    }

    /// Checks that the new directory may replace the old one: it is not empty, and has what `creates` names.
    fn check_unpacked(&self, directory: &Path, is_empty: bool, old: &TargetState) -> Result<(), Fault> {
        if is_empty && (self.strip > 0 || !matches!(old, TargetState::Missing | TargetState::Empty)) {
            return Err(Fault::new(match self.strip {
                0 => "the archive has no members, so unpacking would empty the directory".to_owned(),
                strip => format!("strip {strip} leaves no member to unpack. Lower strip"),
            }));
        }
        let Some(UnpackReason::CreatesMissing(creates)) = self.missing_creates(directory) else { return Ok(()) };
        let creates = creates.display();
        Err(Fault::new(format!(
            "the unpacked archive does not contain {creates}, the path in `creates`. Correct `creates` or `strip`"
        )))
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
    (strip, drop): (usize, bool),
    setuid: bool,
    stop: &StopSignal,
) -> Result<TreeWriter, Fault> {
    let stop = stop.clone();
    let limit = ReadLimit::new(bytes_max, move || stop.urgency() != Urgency::None);
    let mut checker = MemberChecker::new(strip, setuid);
    format::read_members(archive, &limit, &mut |raw, contents| match checker.check(raw)? {
        Some(member) => tree.write_member(&member, contents),
        None => Ok(()),
    })?;
    if !drop {
        checker.check_nothing_skipped()?;
    }
    Ok(tree)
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
        let this = self.with_real_path()?;
        let result = match this.compare(false, will_be_missing) {
            Err(ArchiveCheckError::NeedsRead) => run_blocking(move || this.compare(true, will_be_missing)).await?,
            result => result,
        };
        let result = result.map_err(|error| match error {
            ArchiveCheckError::Fault(fault) => fault,
            ArchiveCheckError::NeedsRead => unreachable!("the archive is read if the thread may block"),
        });
        let Ok(CheckResult::Drifted(drift)) = result else { return result };
        let (this, context) = (self.with_real_path()?, context.clone());
        run_blocking(move || this.assess(drift, &context)).await?
    }

    async fn apply(&self, drift: Drift, context: &ApplyContext) -> Result<Applied, Fault> {
        let (this, context) = (self.with_real_path().map_err(Fault::untouched)?, context.clone());
        let runtime = tokio::runtime::Handle::current();
        run_blocking(move || match drift.reason {
            UnpackReason::Leftovers => {
                target_dir::remove_leftovers(&target_dir::staging_path(&this.path), &context.stop)
                    .map_err(Fault::untouched)?;
                Ok(Applied::changed("removed the files of an interrupted run"))
            }
            _ => runtime.block_on(this.unpack(&context)),
        })
        .await?
    }
}
