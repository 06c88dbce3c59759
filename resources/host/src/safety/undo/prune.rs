//! Keeps the undo store within its limits, and leaves room on its disk. The oldest versions go first.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mgmt_engine::Clock;

use super::{KeptVersion, UndoLimits, UndoStore, VERSION_BYTES_MIN, parse_version, remove_stored};
use crate::system::files::{if_present, paths_in, sync_directory};

/// The ending of a copy that is not known to be synced.
pub(super) const PARTIAL_ENDING: &str = "part";
/// Versions leave a twentieth of the disk free, but at most this.
const FREE_BYTES_MAX: u64 = 1 << 30;
/// The newest versions stay however full the disk is: a hundredth of the disk, within these bounds.
const FLOOR_BYTES: (u64, u64) = (256 << 10, 16 << 20);
/// What a repair needs besides the contents: a directory entry, an inode, the rest of a block.
const REPAIR_OVERHEAD_BYTES: u64 = 16 << 10;
/// After this time without a change, no process is about to put a version into a folder.
const UNUSED_AFTER: Duration = Duration::from_secs(3600);

/// The disk of the store, in bytes.
struct DiskSpace {
    /// What this process may still write.
    available: u64,
    /// The free space above the margin that the store keeps free.
    spare: u64,
    /// How far the free space is below that margin.
    shortage: u64,
    /// The total size of the newest versions, which are never given up.
    floor: u64,
}

impl UndoStore {
    /// Whether this process has added versions since it last pruned.
    pub fn has_grown(&self) -> bool {
        self.has_grown.load(Ordering::Relaxed)
    }

    /// Removes the versions beyond the limits.
    ///
    /// # Errors
    /// The store cannot be read or changed.
    pub fn prune(&self, now: SystemTime) -> io::Result<()> {
        self.prune_while(now, &|| true)
    }

    /// Whether the limit on age lets this version stay.
    pub fn retains(&self, version: &KeptVersion, now: SystemTime) -> bool {
        version.stored.symlink_metadata().is_ok() && !has_expired(version, self.limits(), now)
    }

    /// Like [`UndoStore::prune`], but leaves the rest to the next call once `has_time` is false. A busy disk needs
    /// milliseconds for each removal.
    ///
    /// # Errors
    /// The store cannot be read or changed.
    pub fn prune_while(&self, now: SystemTime, has_time: &dyn Fn() -> bool) -> io::Result<()> {
        self.has_grown.store(false, Ordering::Relaxed);
        self.migrate_displaced()?;
        let (limits, mut folders) = (self.limits(), paths_in(&self.directory)?);
        folders.retain(|folder| folder.is_dir());
        folders.iter().try_for_each(|folder| remove_surplus(folder, limits.versions, has_time))?;
        if !has_time() {
            return Ok(());
        }
        let versions = self.versions()?;
        let mut seen_paths = HashSet::new();
        let mut total = 0_u64;
        let mut kept = Vec::new();
        for version in versions.iter().rev().take_while(|_| has_time()) {
            let Some(file) = if_present(version.stored.symlink_metadata())? else { continue };
            let size = file.len().max(VERSION_BYTES_MIN);
            // Either may be the only copy of someone's data.
            let is_exempt = (file.is_file() && file.len() > limits.file_size) || seen_paths.insert(&version.path);
            total = total.saturating_add(if is_exempt { 0 } else { size });
            if has_expired(version, limits, now) || (!is_exempt && total > limits.size) {
                version.forget()?;
            } else {
                kept.push((version, size));
            }
        }
        if !kept.is_empty() {
            let disk = self.disk_space()?;
            forget_oldest(above_floor(kept, disk.floor), disk.shortage, has_time)?;
        }
        folders.iter().take_while(|_| has_time()).try_for_each(|folder| remove_if_unused(folder, now))
    }

    /// Format 6 has the files that were added to an archive's directory in a second store.
    fn migrate_displaced(&self) -> io::Result<()> {
        let old = Self::at(self.directory.with_file_name("displaced"));
        if !old.directory.exists() {
            return Ok(());
        }
        for version in old.versions()? {
            let micros = version.replaced_at.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
            let place = self.place_of(&version.path, micros)?;
            // A copy at that place is from the same repair, and no newer.
            remove_stored(&place)?;
            std::fs::rename(&version.stored, &place)?;
        }
        self.directory.parent().map_or(Ok(()), sync_directory)?;
        std::fs::remove_dir_all(&old.directory)
    }

    /// Frees space for a repair that writes this many bytes into `directory`, and has found its disk full. Gives up no
    /// version unless the repair fits afterwards. Returns whether it does.
    pub fn make_room(&self, directory: &Path, bytes: u64) -> io::Result<bool> {
        if if_present(self.directory.metadata())?.map(|store| store.dev()) != Some(directory.metadata()?.dev()) {
            return Ok(false);
        }
        let (disk, versions) = (self.disk_space()?, self.versions()?);
        let with_size = |version| Some((version, KeptVersion::blocks(version)?));
        let surplus = above_floor(versions.iter().rev().filter_map(with_size).collect(), disk.floor);
        let lacking = bytes.saturating_add(REPAIR_OVERHEAD_BYTES).saturating_sub(disk.available);
        if lacking == 0 || surplus.iter().map(|(_, size)| size).sum::<u64>() < lacking {
            return Ok(false);
        }
        forget_oldest(surplus, lacking, &|| true).map(|()| true)
    }

    /// Sets room aside while the disk has some, so that small files can still be kept when another program has filled it.
    ///
    /// # Errors
    /// The room cannot be taken.
    pub fn reserve_room(&self) -> io::Result<()> {
        let reserved = if_present(self.reserve().metadata())?.map_or(0, |file| file.len());
        if reserved >= FLOOR_BYTES.0 || self.disk_space()?.spare < FLOOR_BYTES.0 {
            return Ok(());
        }
        let mut file = File::options().append(true).create(true).mode(0o600).open(self.reserve())?;
        io::copy(&mut io::repeat(b' ').take(FLOOR_BYTES.0 - reserved), &mut file).map(drop)
    }

    /// Calls `write`, which stores a version of `path` with this many bytes. On a full disk, it frees space and tries again.
    pub(super) fn write_with_room<T>(
        &self,
        path: &Path,
        bytes: u64,
        write: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
        let is_full = |result: &io::Result<T>| result.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::StorageFull);
        let shared = self.writers.read();
        let first = write();
        drop(shared);
        if !is_full(&first) {
            return first;
        }
        let _alone = self.writers.write();
        // Another repair may have freed enough meanwhile.
        let second = write();
        let needed = bytes.saturating_add(REPAIR_OVERHEAD_BYTES);
        if is_full(&second) && (self.use_reserve(needed)? || self.forget_superseded_edits(path, bytes)?) {
            return write();
        }
        second
    }

    /// Gives up this much of the reserve. Returns whether there was enough.
    fn use_reserve(&self, bytes: u64) -> io::Result<bool> {
        let Some(file) = if_present(File::options().write(true).open(self.reserve()))? else { return Ok(false) };
        let left = file.metadata()?.len().checked_sub(bytes);
        left.map_or(Ok(false), |left| file.set_len(left).map(|()| true))
    }

    /// Makes room for a version of `path` by removing repaired edits that are then not the newest version of their path,
    /// so that recurring drift does not exhaust the store. Returns whether there were enough.
    fn forget_superseded_edits(&self, path: &Path, bytes: u64) -> io::Result<bool> {
        let versions = self.versions()?;
        let mut seen_paths = HashSet::from([path]);
        let superseded: Vec<_> = (versions.iter().rev())
            .filter(|version| !seen_paths.insert(version.path.as_path()) && version.strayed_at.is_some())
            .filter_map(|version| Some((version, version.blocks()?)))
            .collect();
        if superseded.iter().map(|(_, size)| size).sum::<u64>() < bytes.max(VERSION_BYTES_MIN) {
            return Ok(false);
        }
        forget_oldest(superseded, bytes.saturating_add(REPAIR_OVERHEAD_BYTES), &|| true).map(|()| true)
    }

    fn reserve(&self) -> PathBuf {
        self.directory.with_file_name(".undo.spare")
    }

    /// How many bytes of new versions can be written and will stay.
    pub(super) fn room(&self) -> io::Result<u64> {
        let disk = self.disk_space()?;
        let reserved = self.reserve().metadata().map_or(0, |file| file.len());
        Ok(disk.spare.max(disk.floor).min(disk.available.saturating_add(reserved)))
    }

    /// How many bytes of new hard links will stay. `None` if all do.
    pub(super) fn room_for_links(&self) -> io::Result<Option<u64>> {
        let disk = self.disk_space()?;
        Ok((disk.shortage > 0).then_some(disk.floor))
    }

    /// What an operator should know before relying on the store; `None` while its disk has room.
    pub fn shortage_warning(&self) -> Option<String> {
        let (disk, directory) = (self.disk_space().ok()?, self.directory.display());
        match disk.available < REPAIR_OVERHEAD_BYTES {
            true => Some(format!("the disk of {directory} is full: repairs that need a backup may be held")),
            false => (disk.shortage > 0).then(|| {
                format!("the disk of {directory} is nearly full: undo keeps only the newest {} KiB", disk.floor >> 10)
            }),
        }
    }

    fn disk_space(&self) -> io::Result<DiskSpace> {
        let existing = self.directory.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
        let disk = rustix::fs::statvfs(existing)?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        // As df(1) counts: without reserved blocks.
        let (free, used) = (bytes(disk.f_bavail), bytes(disk.f_blocks.saturating_sub(disk.f_bfree)));
        let size = used.saturating_add(free);
        if size == 0 {
            // Such as ramfs, which has no limit.
            return Ok(DiskSpace { available: u64::MAX, spare: u64::MAX, shortage: 0, floor: FLOOR_BYTES.1 });
        }
        let wanted_free = (size / 20).min(FREE_BYTES_MAX);
        Ok(DiskSpace {
            available: if rustix::process::geteuid().is_root() { bytes(disk.f_bfree) } else { free },
            spare: free.saturating_sub(wanted_free),
            shortage: wanted_free.saturating_sub(free),
            floor: (size / 100).clamp(FLOOR_BYTES.0, FLOOR_BYTES.1),
        })
    }
}

impl KeptVersion {
    /// The bytes that its removal frees.
    fn blocks(&self) -> Option<u64> {
        self.stored.symlink_metadata().ok().map(|file| file.blocks() * 512)
    }
}

fn has_expired(version: &KeptVersion, limits: UndoLimits, now: SystemTime) -> bool {
    now.duration_since(version.replaced_at).is_ok_and(|age| age.as_secs() / 86_400 >= limits.days)
}

/// Leaves out the versions that belong to the floor. `versions` have their sizes, and the newest comes first.
fn above_floor(mut versions: Vec<(&KeptVersion, u64)>, mut floor: u64) -> Vec<(&KeptVersion, u64)> {
    // One large version must not push many small ones out.
    versions.retain(|(_, size)| floor.checked_sub(*size).inspect(|left| floor = *left).is_none());
    versions
}

/// Removes versions from the end of the list until they add up to `bytes`.
fn forget_oldest(mut versions: Vec<(&KeptVersion, u64)>, bytes: u64, has_time: &dyn Fn() -> bool) -> io::Result<()> {
    let (mut freed, mut count) = (0, 0);
    while freed < bytes
        && has_time()
        && let Some((oldest, size)) = versions.pop()
    {
        oldest.forget()?;
        (freed, count) = (freed + size, count + 1);
    }
    if count > 0 {
        tracing::warn!(
            "the disk is nearly full: undo deleted its oldest copies (count: {count}, size: {} KiB)",
            freed >> 10
        );
    }
    Ok(())
}

/// Keeps the newest versions of each path. Repaired edits and other versions cannot push each other below half of the limit.
/// Others are removed as they are read, so that a burst of repairs costs no memory.
fn remove_surplus(folder: &Path, versions_max: u64, has_time: &dyn Fn() -> bool) -> io::Result<()> {
    let mut newest: HashMap<_, [BTreeSet<_>; 2]> = HashMap::new();
    for entry in if_present(folder.read_dir())?.into_iter().flatten().take_while(|_| has_time()) {
        let path = entry?.path();
        if path.extension().is_some_and(|ending| ending == PARTIAL_ENDING) && is_abandoned(&path) {
            remove_stored(&path)?;
        }
        let Some(version) = parse_version(Path::new(""), path) else { continue };
        let [edits, others] = newest.entry(version.path).or_default();
        if version.strayed_at.is_some() { &mut *edits } else { &mut *others }
            .insert((version.replaced_at, version.stored));
        let is_edit_due = edits.len() > others.len() || (edits.len() == others.len() && edits.first() < others.first());
        if (edits.len() + others.len()) as u64 > versions_max
            && let Some((_, oldest)) = if is_edit_due { edits } else { others }.pop_first()
        {
            remove_stored(&oldest)?;
        }
    }
    Ok(())
}

/// Whether the process that made this copy has ended before it could sync it.
fn is_abandoned(copy: &Path) -> bool {
    let changed_at =
        |file: std::fs::Metadata| SystemTime::UNIX_EPOCH + Duration::from_secs(file.ctime().unsigned_abs());
    copy.symlink_metadata().map(changed_at).is_ok_and(|time| time + UNUSED_AFTER < Clock::wall())
}

fn remove_if_unused(folder: &Path, now: SystemTime) -> io::Result<()> {
    if !now.duration_since(folder.metadata()?.modified()?).is_ok_and(|age| age > UNUSED_AFTER) {
        return Ok(());
    }
    let members = paths_in(folder)?;
    if members.iter().any(|member| parse_version(folder, member.clone()).is_some()) {
        return Ok(());
    }
    members.iter().try_for_each(|member| remove_stored(member))?;
    std::fs::remove_dir(folder)
}
