//! Carries out the repair that a check has found, and makes it durable.
//!
//! The order protects against power loss: a new version is synced before it gets its name. Only a version that replaces
//! drift is renamed first, so that readers see the repaired file at once. Its sync follows before the repair returns.
//! This module must not know how the differences were found.

mod steps;

use std::borrow::Cow;
use std::fs::File;
use std::path::PathBuf;

use rustix::fs::{AtFlags, Mode, OFlags, Stat};
use rustix::io::Errno;
use tokio::sync::SemaphorePermit;

use mgmt_engine::resource::{Applied, ApplyContext, Cause, Fault, StopSignal};
use mgmt_host::HostServices;
use mgmt_host::safety::change::{Change, Keep, PathChange};
use mgmt_host::system::files::in_place;
use mgmt_host::system::paths::resolver;

use crate::kinds::file::attributes::{self, OwnerIds};
use crate::kinds::file::compared::ComparedContents;
use crate::kinds::file::contents::{ContentStream, DesiredContents, INLINE_BYTES_MAX};
use crate::kinds::file::desired::{DIRECTORY_MODE, DesiredType, FileSpec};
use crate::kinds::file::drift::{FileDifference, FileDrift, FileRepair, wanted_bits};
use crate::kinds::file::entry_ref::EntryRef;
use crate::kinds::file::losses::may_be_held;
use crate::kinds::file::parent_dir::{self, ParentDir, attributes_path};
use crate::kinds::file::protected::ProtectedPaths;
use crate::kinds::file::tree::TreeAction;
use crate::kinds::file::write::edit_basis::EditBasis;
use crate::kinds::file::write::{NewFileVersion, TempFile, unnamed};
use crate::kinds::file::{remove, stale_temp};

/// Whether a repair may block a worker thread for too long.
pub(super) fn may_block(drift: &FileDrift) -> bool {
    let (length, subtree) = match drift.repair {
        FileRepair::Write { remove_first, length } => (length, remove_first),
        FileRepair::Link { remove_first } | FileRepair::Directory { remove_first } => (0, remove_first),
        FileRepair::Remove => (0, drift.replaced_file().is_none()),
        FileRepair::Attributes | FileRepair::Members | FileRepair::Sync => (0, false),
    };
    // On another file system than the undo store, the old version is copied.
    let old_length = drift.replaced_file().map_or(0, |file| file.st_size.unsigned_abs());
    length.max(old_length) > INLINE_BYTES_MAX || subtree || drift.desired.slow || !drift.steps.is_empty()
}

/// Carries out a repair. All blocking work happens before the first await, except what has to wait for a sync.
pub(super) async fn apply_repair(
    host: &HostServices,
    drift: &FileDrift,
    context: &ApplyContext,
) -> Result<Applied, Fault> {
    let paths = changed_paths(drift);
    let held_as = context.id.as_ref().filter(|_| paths.iter().any(|(path, _)| may_be_held(&drift.desired, path)));
    let keep = Keep { held_as, ..Keep::by_sensitivity(drift.desired.sensitive) };
    let mut change = host.safety.change(&paths, context.cause, keep).map_err(Fault::untouched)?;
    let mut may_make_room = true;
    loop {
        let result = try_repair(host, drift, &change, context).await.map_err(|fault| change.explain(fault));
        if result.is_ok() {
            let has_known_size = matches!(drift.repair, FileRepair::Write { .. }) && !is_produced(drift);
            change.done(has_known_size.then(|| (&*drift.desired.path, written_bytes(drift))));
        }
        sync_old_versions(host, drift, &change).await;
        let is_full = result.as_ref().is_err_and(|fault| fault.to_string().contains(&Errno::NOSPC.to_string()));
        // If no room can be made, the full disk is the failure to report.
        if !(is_full
            && std::mem::take(&mut may_make_room)
            && change.make_room(drift.desired.parent(), written_bytes(drift)))
        {
            return result.map_err(|fault| if is_as_checked(drift) { fault.untouched() } else { fault });
        }
    }
}

async fn sync_old_versions(host: &HostServices, drift: &FileDrift, change: &Change<'_>) {
    // An edit waits for other programs before it starts. A writer that remains is an earlier edit, which is syncing.
    if !drift.desired.is_edit {
        change.keep_late_writes().await;
    }
    change.sync(&host.fsync).await;
}

/// Whether a failed repair has left the entry as the check has found it. A directory does not tell that of its members.
fn is_as_checked(drift: &FileDrift) -> bool {
    let desired = &*drift.desired;
    // A new file may have moved away with its directory.
    let Some(parent) = ParentDir::open(desired).ok().filter(|parent| parent.directory().is_ok()) else {
        return false;
    };
    let stat = parent.entry_or_fault(desired).ok().and_then(|entry| entry.stat().ok());
    drift.steps.is_empty() && !drift.removes_directory() && is_same_version(stat.as_ref(), drift.present.as_ref())
}

/// Whether the contents are a download, whose size is not known in advance.
fn is_produced(drift: &FileDrift) -> bool {
    matches!(drift.desired.entry_type, DesiredType::File(DesiredContents::Produced(_)))
}

/// The size of the contents that a repair writes.
fn written_bytes(drift: &FileDrift) -> u64 {
    match (drift.repair, &drift.desired.entry_type) {
        (FileRepair::Write { length, .. }, _) => length,
        (_, DesiredType::Directory(Some(source))) => {
            let copies = drift.steps.iter().filter(|step| matches!(step.action, TreeAction::Copy { .. }));
            copies.filter_map(|step| source.join(&step.path).metadata().ok()).map(|file| file.len()).sum()
        }
        _ => 0,
    }
}

/// The paths that a repair changes, in that order.
fn changed_paths(drift: &FileDrift) -> Vec<(PathBuf, PathChange)> {
    let path = &drift.desired.path;
    let (own, change) = match drift.repair {
        FileRepair::Attributes if drift.security.is_some() => {
            (attributes_path(&drift.desired), Some(PathChange::Security))
        }
        FileRepair::Attributes => (attributes_path(&drift.desired), Some(PathChange::Attributes)),
        FileRepair::Members | FileRepair::Sync => (path.clone(), None),
        _ if drift.writes_in_place() => (path.clone(), Some(PathChange::InPlace)),
        FileRepair::Directory { .. } | FileRepair::Write { .. } | FileRepair::Link { .. } | FileRepair::Remove => {
            (path.clone(), Some(PathChange::Entry))
        }
    };
    let own = own.ancestors().take(drift.missing_parents + 1).filter_map(|path| Some((path.to_owned(), change?)));
    let mut paths: Vec<_> = own.collect();
    paths.reverse();
    paths.extend(drift.steps.iter().map(|step| match step.action {
        TreeAction::SetAttributes(_) => (path.join(&step.path), PathChange::Attributes),
        _ => (path.join(&step.path), PathChange::Entry),
    }));
    paths
}

async fn try_repair(
    host: &HostServices,
    drift: &FileDrift,
    change: &Change<'_>,
    context: &ApplyContext,
) -> Result<Applied, Fault> {
    let desired = &*drift.desired;
    // A new file and its directory stay open while it waits for a sync.
    let creates_file = matches!(drift.repair, FileRepair::Write { .. }) && drift.replaced_file().is_none();
    let permit = if creates_file && desired.durable { Some(host.fsync.open_file_permit().await) } else { None };
    let parent_dir = match drift.missing_parents {
        0 => ParentDir::open(desired)?,
        missing => parent_dir::create_parents(desired, missing, create_parent)?,
    };
    // A new directory is synced with its whole file system.
    if desired.durable && !matches!(drift.repair, FileRepair::Directory { .. }) {
        for above in desired.parent().ancestors().skip(1).take(drift.missing_parents) {
            let directory =
                resolver::open(above, OFlags::DIRECTORY).map_err(|error| Fault::path("open", above, error))?;
            let sync = host.fsync.sync(None, directory.into());
            sync.await.map_err(|error| Fault::path("sync", above, error))?;
        }
    }
    if !desired.slow {
        stale_temp::clean_directory(desired.parent(), || Ok(parent_dir.directory()?));
    }
    match drift.repair {
        FileRepair::Write { remove_first, .. } => {
            write_file(host, drift, (parent_dir, permit), remove_first, change, context).await
        }
        FileRepair::Link { remove_first } => write_link(host, drift, parent_dir, remove_first, change, context).await,
        FileRepair::Directory { remove_first } => {
            repair_directory(host, drift, parent_dir, remove_first, change, context).await
        }
        FileRepair::Members => {
            let members = repair_members(host, drift, &parent_dir, change, context)?;
            sync_members(host, desired, parent_dir).await?;
            Ok(if members == 0 { Applied::Unchanged } else { Applied::changed(members_change_text("", members)) })
        }
        FileRepair::Attributes => repair_attributes(host, drift, parent_dir, change, context).await,
        FileRepair::Remove => {
            remove_present(host, desired, &parent_dir, change, &context.stop)?;
            sync(host, desired, parent_dir, None).await?;
            Ok(Applied::changed("removed"))
        }
        FileRepair::Sync => sync_file_system(host, desired, parent_dir).await,
    }
}

async fn write_file(
    host: &HostServices,
    drift: &FileDrift,
    (parent_dir, permit): (ParentDir, Option<SemaphorePermit<'_>>),
    remove_first: bool,
    change: &Change<'_>,
    context: &ApplyContext,
) -> Result<Applied, Fault> {
    let desired = &*drift.desired;
    let entry = parent_dir.entry_or_fault(desired)?;
    let replaces = drift.replaced_file();
    // An edit without a secret has parts that exist nowhere else.
    let is_own_version = !desired.is_edit || desired.sensitive;
    if is_simple_creation(drift)
        && let Some((file, length)) = with_version(drift, |version| unnamed::write_file(entry, version, &context.stop))?
    {
        if length > 0 {
            sync_contents(host, desired, &file).await?;
        }
        if unnamed::link_file(&file, entry) {
            drop(permit);
            if desired.sensitive {
                file.metadata().into_iter().for_each(|file| change.note_written(&desired.path, (&file).into()));
            }
            sync(host, desired, parent_dir, Some(file)).await?;
            return Ok(Applied::changed(format!("created, {length} bytes")));
        }
    }
    let mut temporary = with_version(drift, |version| TempFile::create_with_contents(entry, version, &context.stop))?;
    if let Some(check) = &desired.check {
        check.run(Some((&desired.parent().join(&temporary.name), &desired.path)), &context.stop).await?;
    }
    if let Some(file) = temporary.file.as_ref().filter(|_| drift.writes_in_place()) {
        change.sync(&host.fsync).await;
        let applied = write_in_place(host, drift, entry, file).await?;
        if is_own_version && applied != Applied::Unchanged {
            entry.stat().into_iter().for_each(|file| change.note_written(&desired.path, (&file).into()));
        }
        return Ok(applied);
    }
    let syncs_first = replaces.is_none() || desired.is_edit || context.cause != Cause::Drift;
    if syncs_first && let Some(file) = &temporary.file {
        sync_contents(host, desired, file).await?;
    }
    drop(permit);
    let version = temporary.version();
    let basis = replaces.filter(|_| desired.is_edit).map(|checked| EditBasis::open(entry, *checked));
    if desired.is_edit && !is_same_version(entry.stat().ok().as_ref(), drift.present.as_ref()) {
        return Ok(Applied::Unchanged);
    }
    if remove_first {
        remove_present(host, desired, &parent_dir, change, &context.stop)?;
    }
    let is_in_place = match basis {
        Some(None) => false,
        // A program may have opened the file during the check command or the sync.
        Some(Some(basis)) => {
            (basis.was_free || host.safety.open_writers.find(&desired.path).await?.is_none())
                && temporary.persist_edit(entry, basis, change).await?
        }
        None => {
            temporary.persist(entry, drift.only_creates() || (desired.is_edit && drift.present.is_none()), change)?
        }
    };
    if !is_in_place {
        return Ok(Applied::Unchanged);
    }
    if is_own_version && let Some(version) = version {
        change.note_written(&desired.path, version);
    }
    let length = temporary.length;
    let file = temporary.into_file();
    // On another file system, the old version has to be durable before its replacement is.
    sync_old_versions(host, drift, change).await;
    sync(host, desired, parent_dir, if syncs_first { None } else { file }).await?;
    let is_about_contents = |it: &FileDifference| matches!(it, FileDifference::Contents);
    if drift.security.is_some() && replaces.is_some() && !drift.differences.iter().any(is_about_contents) {
        return Ok(Applied::changed(attributes_change_text(drift)));
    }
    let verb = if drift.present.is_none() { "created" } else { "content replaced" };
    Ok(Applied::changed(format!("{verb}, {length} bytes")))
}

/// Makes a new version durable before it gets its name.
async fn sync_contents(host: &HostServices, desired: &FileSpec, file: &File) -> Result<(), Fault> {
    if !desired.durable {
        return Ok(());
    }
    let synced = async { host.fsync.sync_file(file.try_clone()?).await };
    synced.await.map_err(|error| Fault::path("sync", &desired.path, error))
}

/// Copies a complete new version into the present file.
async fn write_in_place(
    host: &HostServices,
    drift: &FileDrift,
    entry: EntryRef<'_>,
    version: &File,
) -> Result<Applied, Fault> {
    let desired = &*drift.desired;
    if desired.is_edit && !is_same_version(entry.stat().ok().as_ref(), drift.present.as_ref()) {
        return Ok(Applied::Unchanged);
    }
    let fault = |error: std::io::Error| Fault::path("write", &desired.path, error);
    let file = in_place::open(entry.dir, entry.name).map_err(fault)?;
    let set_attributes = || attributes::repair(entry, drift.ids, drift.security.as_deref(), |_| drift.final_bits());
    // The new contents must not be readable under the old mode. The write then clears set-id bits and capabilities.
    set_attributes()?;
    let length = in_place::overwrite(&file, version).map_err(fault)?;
    set_attributes()?;
    if desired.durable {
        host.fsync.sync_file(file).await.map_err(|error| Fault::path("sync", &desired.path, error))?;
    }
    Ok(Applied::changed(format!("content overwritten, {length} bytes")))
}

/// Whether the file is missing, needs no name for a check, and is cheap to write a second time.
fn is_simple_creation(drift: &FileDrift) -> bool {
    drift.present.is_none() && drift.desired.check.is_none() && !is_produced(drift) && !may_block(drift)
}

/// Calls `write` with the version that repairs the drift.
fn with_version<T>(drift: &FileDrift, write: impl FnOnce(&NewFileVersion<'_>) -> Result<T, Fault>) -> Result<T, Fault> {
    let stream: Option<ContentStream<'_>> = match &drift.desired.entry_type {
        DesiredType::File(contents) => contents.stream()?,
        _ => None,
    };
    let replaces = drift.replaced_file();
    let ids = replaces.map_or(drift.ids, |stat| drift.ids.or_present(stat));
    write(&NewFileVersion {
        stream: stream.as_ref(),
        mode: drift.final_bits(),
        ids,
        security: drift.security.as_deref(),
        replaces,
    })
}

/// Whether nothing has written or replaced the entry in between.
fn is_same_version(now: Option<&Stat>, before: Option<&Stat>) -> bool {
    let version = |stat: &Stat| {
        (stat.st_ino, stat.st_size, stat.st_ctime, stat.st_ctime_nsec, stat.st_mode, stat.st_uid, stat.st_gid)
    };
    now.map(version) == before.map(version)
}

async fn write_link(
    host: &HostServices,
    drift: &FileDrift,
    parent_dir: ParentDir,
    remove_first: bool,
    change: &Change<'_>,
    context: &ApplyContext,
) -> Result<Applied, Fault> {
    let desired = &*drift.desired;
    let entry = parent_dir.entry_or_fault(desired)?;
    let DesiredType::Link(target) = &desired.entry_type else { unreachable!("only a link is repaired as one") };
    // A link keeps its owner if the owner is not managed.
    let ids = match (&drift.present, drift.differences.first()) {
        (Some(stat), Some(FileDifference::Target { .. } | FileDifference::Owner { .. })) => drift.ids.or_present(stat),
        _ => drift.ids,
    };
    let mut temporary = TempFile::link(entry, target, ids)?;
    if let Some(security) = &drift.security {
        attributes::repair(
            EntryRef { name: &temporary.name, ..entry },
            ids,
            Some(security),
            attributes::permission_bits,
        )?;
    }
    if remove_first {
        remove_present(host, desired, &parent_dir, change, &context.stop)?;
    }
    if !temporary.persist(entry, drift.only_creates(), change)? {
        return Ok(Applied::Unchanged);
    }
    drop(temporary);
    sync(host, desired, parent_dir, None).await?;
    let remark = if desired.path.exists() { "" } else { ", which does not exist" };
    Ok(Applied::changed(format!("linked to {}{remark}", target.display())))
}

async fn repair_directory(
    host: &HostServices,
    drift: &FileDrift,
    parent_dir: ParentDir,
    remove_first: bool,
    change: &Change<'_>,
    context: &ApplyContext,
) -> Result<Applied, Fault> {
    let desired = &*drift.desired;
    if remove_first {
        remove_present(host, desired, &parent_dir, change, &context.stop)?;
    }
    create_directory(parent_dir.entry_or_fault(desired)?, drift, change)?;
    let members = repair_members(host, drift, &parent_dir, change, context)?;
    match drift.missing_parents > 0 || members > 0 {
        true => sync_members(host, desired, parent_dir).await?,
        false => {
            let managed_dir = if desired.durable { Some(open_managed_dir(desired, &parent_dir)?) } else { None };
            sync(host, desired, parent_dir, managed_dir).await?;
        }
    }
    Ok(Applied::changed(members_change_text("created", members)))
}

async fn repair_attributes(
    host: &HostServices,
    drift: &FileDrift,
    parent_dir: ParentDir,
    change: &Change<'_>,
    context: &ApplyContext,
) -> Result<Applied, Fault> {
    let desired = &*drift.desired;
    let entry = parent_dir.entry_or_fault(desired)?;
    let file = ComparedContents::keep_across(drift.compared.as_deref(), entry, || {
        attributes::repair(entry, drift.ids, drift.security.as_deref(), |stat| wanted_bits(desired, drift.ids, stat))
    })?;
    if !drift.steps.is_empty() {
        let members = repair_members(host, drift, &parent_dir, change, context)?;
        sync_members(host, desired, parent_dir).await?;
        return Ok(Applied::changed(members_change_text("attributes set", members)));
    }
    sync(host, desired, parent_dir, file).await?;
    Ok(Applied::changed(attributes_change_text(drift)))
}

fn attributes_change_text(drift: &FileDrift) -> Cow<'static, str> {
    let parts = drift.differences.iter().filter_map(|difference| match difference {
        FileDifference::Mode { wanted, .. } => Some(format!("mode set to {wanted:04o}")),
        FileDifference::Owner { wanted, .. } => Some(format!("owner set to {wanted}")),
        FileDifference::Group { wanted, .. } => Some(format!("group set to {wanted}")),
        FileDifference::Security { attribute, wanted, .. } => Some(format!("{attribute} set to {wanted}")),
        _ => None,
    });
    parts.collect::<Vec<_>>().join(", ").into()
}

fn members_change_text(change: &'static str, members: usize) -> Cow<'static, str> {
    match (change, members) {
        (change, 0) => change.into(),
        ("", members) => format!("{members} entries repaired").into(),
        (change, members) => format!("{change}, {members} entries repaired").into(),
    }
}

/// Syncs what an earlier repair has written but could not sync. It is not known any more which files that were, so the
/// whole file system is synced.
async fn sync_file_system(host: &HostServices, desired: &FileSpec, parent_dir: ParentDir) -> Result<Applied, Fault> {
    let parent = open_parent_dir(desired, &parent_dir)?;
    drop(parent_dir);
    host.fsync.sync_file_system(parent).await.map_err(|error| Fault::path("sync", &desired.path, error))?;
    Ok(Applied::changed("synced"))
}

/// Removes the present entry. Checks again whether it is protected, because some time has passed since the check.
fn remove_present(
    host: &HostServices,
    desired: &FileSpec,
    parent_dir: &ParentDir,
    change: &Change<'_>,
    stop: &StopSignal,
) -> Result<(), Fault> {
    let (path, entry) = (&desired.path, parent_dir.entry_or_fault(desired)?);
    ProtectedPaths::new(&host.protected_paths).check_removable(entry, &ParentDir::resolved_path(desired))?;
    let is_absent = matches!(desired.entry_type, DesiredType::Absent { .. });
    match remove::unlink(entry, AtFlags::empty(), change) {
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        // A directory has taken the place of the entry since the check.
        Err(Errno::ISDIR) if is_absent && desired.options.keep_directories => return Ok(()),
        Err(Errno::ISDIR | Errno::PERM) => {}
        Err(error) => return Err(Fault::path("remove", path, error)),
    }
    match remove::unlink(entry, AtFlags::REMOVEDIR, change) {
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        Err(Errno::NOTDIR) => return Err(Fault::path("remove", path, Errno::PERM)),
        // Making room for another entry takes only `force`, as in the check.
        Err(Errno::NOTEMPTY | Errno::EXIST) if desired.force && (desired.recurse || !is_absent) => {}
        Err(error) => return Err(Fault::path("remove", path, error)),
    }
    remove::remove(open_parent_dir(desired, parent_dir)?, &desired.name(), path, change, stop)
}

/// Creates a parent directory. If another program has just created it, it is left as it is.
fn create_parent(entry: EntryRef<'_>) -> Result<(), Fault> {
    match entry.create_directory(Mode::from_raw_mode(DIRECTORY_MODE))? {
        Ok(()) => attributes::repair_directory(entry, OwnerIds::default(), None, DIRECTORY_MODE),
        Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(Fault::path("create", entry.path, error)),
    }
}

/// Creates a directory regardless of the umask, or takes over one that another program has just created.
fn create_directory(entry: EntryRef<'_>, drift: &FileDrift, change: &Change<'_>) -> Result<(), Fault> {
    let (ids, security, mode) = (drift.ids, drift.security.as_deref(), drift.final_bits());
    // Until the directory has its owner and ACL, no other user may enter it.
    let initial_mode = if ids.is_empty() && security.is_none() { mode } else { 0o700 };
    match entry.create_directory(Mode::from_raw_mode(initial_mode))? {
        Ok(()) if drift.desired.copies_tree() => change.note_created(entry.path),
        Err(Errno::EXIST) if !drift.desired.owns_all_entries() => return Ok(()),
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(Fault::path("create", entry.path, error)),
    }
    attributes::repair_directory(entry, ids, security, mode)
}

fn repair_members(
    host: &HostServices,
    drift: &FileDrift,
    parent_dir: &ParentDir,
    change: &Change<'_>,
    context: &ApplyContext,
) -> Result<usize, Fault> {
    if drift.steps.is_empty() {
        return Ok(0);
    }
    steps::apply_steps(host, drift, parent_dir.entry_or_fault(&drift.desired)?, change, context)
}

async fn sync_members(host: &HostServices, desired: &FileSpec, parent_dir: ParentDir) -> Result<(), Fault> {
    if !desired.durable {
        return Ok(());
    }
    let managed_dir = open_managed_dir(desired, &parent_dir)?;
    drop(parent_dir);
    host.fsync.sync_file_system(managed_dir).await.map_err(|error| Fault::path("sync", &desired.path, error))
}

async fn sync(host: &HostServices, desired: &FileSpec, parent_dir: ParentDir, file: Option<File>) -> Result<(), Fault> {
    if !desired.durable {
        return Ok(());
    }
    let directory = open_parent_dir(desired, &parent_dir)?;
    // Many requests may wait for the sync, and should hold no descriptors meanwhile.
    drop(parent_dir);
    let sync = host.fsync.sync(file, directory);
    sync.await.map_err(|error| Fault::path("sync", &desired.path, error))
}

/// Opens the managed directory, to sync it.
fn open_managed_dir(desired: &FileSpec, parent_dir: &ParentDir) -> Result<File, Fault> {
    let result = parent_dir.entry_or_fault(desired)?.open_directory();
    result.map(File::from).map_err(|error| Fault::path("open", &desired.path, error))
}

/// Opens the parent directory of the path.
fn open_parent_dir(desired: &FileSpec, parent_dir: &ParentDir) -> Result<File, Fault> {
    parent_dir.directory().map(File::from).map_err(|error| Fault::path("open", desired.parent(), error))
}
