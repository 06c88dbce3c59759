//! Keeps the undo store within its limits. The oldest versions go first.

use std::collections::BTreeSet;
use std::collections::HashMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use crate::system::files::{if_present, paths_in};

use super::{UndoStore, VERSION_BYTES_MIN, parse_version, remove_stored};

/// The part of the disk that versions must leave free, in percent.
const FREE_PERCENT_MIN: u64 = 5;
/// After this time without a change, no process is about to put a version into a folder.
const UNUSED_AFTER: Duration = Duration::from_secs(3600);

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

    /// Like [`UndoStore::prune`], but leaves the rest to the next call once `has_time` is false. A busy disk needs
    /// milliseconds for each removal.
    ///
    /// # Errors
    /// The store cannot be read or changed.
    pub fn prune_while(&self, now: SystemTime, has_time: &dyn Fn() -> bool) -> io::Result<()> {
        self.has_grown.store(false, Ordering::Relaxed);
        let (limits, mut folders) = (self.limits(), paths_in(&self.directory)?);
        folders.retain(|folder| folder.is_dir());
        folders.iter().try_for_each(|folder| remove_surplus(folder, limits.versions, has_time))?;
        if !has_time() {
            return Ok(());
        }
        let versions = self.versions()?;
        let (mut total, mut kept) = (0_u64, Vec::new());
        for version in versions.iter().rev().take_while(|_| has_time()) {
            let Some(file) = if_present(version.stored.symlink_metadata())? else { continue };
            let size = file.len().max(VERSION_BYTES_MIN);
            let is_old = now.duration_since(version.replaced_at).is_ok_and(|age| age.as_secs() / 86_400 >= limits.days);
            // A program that had the file open may have written more since.
            let fits = !is_old && (file.is_dir() || file.len() <= limits.file_size);
            total = total.saturating_add(if fits { size } else { 0 });
            if fits && total <= limits.size { kept.push((version, size)) } else { version.forget()? }
        }
        let mut shortage = if kept.is_empty() { 0 } else { self.shortage()? };
        while shortage > 0
            && has_time()
            && let Some((oldest, size)) = kept.pop()
        {
            oldest.forget()?;
            shortage = shortage.saturating_sub(size);
        }
        folders.iter().take_while(|_| has_time()).try_for_each(|folder| remove_if_unused(folder, now))
    }

    /// Frees space for a repair in `directory` that has found its disk full. Returns whether there is more room now.
    pub(crate) fn make_room(&self, directory: &Path) -> io::Result<bool> {
        if if_present(self.directory.metadata())?.map(|store| store.dev()) != Some(directory.metadata()?.dev()) {
            return Ok(false);
        }
        let versions = self.versions()?;
        versions[..versions.len().div_ceil(2)].iter().try_for_each(super::KeptVersion::forget)?;
        Ok(!versions.is_empty())
    }

    /// The bytes that the disk lacks to have enough free.
    fn shortage(&self) -> io::Result<u64> {
        let disk = rustix::fs::statvfs(&self.directory)?;
        // As df(1) counts: without reserved blocks.
        let usable = disk.f_blocks.saturating_sub(disk.f_bfree).saturating_add(disk.f_bavail);
        Ok((usable.saturating_mul(FREE_PERCENT_MIN) / 100).saturating_sub(disk.f_bavail).saturating_mul(disk.f_frsize))
    }
}

/// Keeps the newest versions of each path. Others are removed as they are read, so that a burst of repairs costs no memory.
fn remove_surplus(folder: &Path, versions_max: u64, has_time: &dyn Fn() -> bool) -> io::Result<()> {
    let mut newest: HashMap<_, BTreeSet<_>> = HashMap::new();
    for entry in if_present(folder.read_dir())?.into_iter().flatten().take_while(|_| has_time()) {
        let Some(version) = parse_version(Path::new(""), entry?.path()) else { continue };
        let kept = newest.entry(version.path).or_default();
        kept.insert((version.replaced_at, version.stored));
        if kept.len() as u64 > versions_max
            && let Some((_, oldest)) = kept.pop_first()
        {
            remove_stored(&oldest)?;
        }
    }
    Ok(())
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
