//! Finds the mount point of /etc/fstab above a path that has no file system yet. A repair there would write to the
//! disk below it.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use rustix::io::Errno;

use crate::machine::Machine;
use crate::system::observation::SharedObservation;
use crate::system::paths::mount_table::MountTable;
use crate::system::paths::remote_mounts::is_remote;
use crate::system::paths::{RealPaths, unescape};
use crate::system::text;

/// The inode, size and change time of a file.
type TableVersion = (u64, u64, i64, i64);

/// The mount points that get a file system at boot.
#[derive(Debug)]
pub struct ExpectedMounts {
    fstab: PathBuf,
    cache: Mutex<(TableVersion, Arc<[PathBuf]>)>,
    missing: SharedObservation<Vec<PathBuf>>,
    may_wait: AtomicBool,
}

impl ExpectedMounts {
    pub(super) fn new(machine: &Machine) -> Self {
        Self {
            fstab: machine.fstab(),
            cache: Mutex::default(),
            missing: SharedObservation::default(),
            may_wait: AtomicBool::default(),
        }
    }

    /// Lets resources wait for a mount. Otherwise they fail, so that a run that ends by itself does end.
    pub fn allow_waiting(&self) {
        self.may_wait.store(true, Ordering::Relaxed);
    }

    pub(crate) fn may_wait(&self) -> bool {
        self.may_wait.load(Ordering::Relaxed)
    }

    /// The mount points that should have a file system, and had none at most `age_max` ago.
    pub(crate) fn missing(&self, age_max: Duration) -> Vec<PathBuf> {
        self.missing.get(age_max, || {
            // A user who cannot read the table has no expectations.
            let points = self.points().unwrap_or_default();
            points.iter().filter(|point| !is_remote(point) && is_unmounted(point)).cloned().collect()
        })
    }

    /// Those of them at or above one of these directories. None of them has been mounted since.
    pub(crate) fn missing_above(&self, directories: impl FnOnce() -> Vec<PathBuf>, age_max: Duration) -> Vec<PathBuf> {
        let mut real = RealPaths::default();
        let directories = std::cell::LazyCell::new(directories);
        let mut missing = self.missing(age_max);
        missing.retain(|point| {
            let mut local = directories.iter().filter(|directory| !is_remote(directory));
            local.any(|directory| real.of_target(directory).starts_with(real.of_target(point))) && is_unmounted(point)
        });
        missing
    }

    /// Whether a path is on a disk that is not mounted.
    pub fn hides(&self, path: &Path) -> bool {
        !self.missing_above(|| vec![path.to_owned()], Duration::from_secs(1)).is_empty()
    }

    fn points(&self) -> std::io::Result<Arc<[PathBuf]>> {
        let file = std::fs::metadata(&self.fstab)?;
        let version = (file.ino(), file.size(), file.ctime(), file.ctime_nsec());
        let mut cache = self.cache.lock();
        if cache.0 != version {
            *cache = (version, expected_points(&std::fs::read(&self.fstab)?).into());
        }
        Ok(Arc::clone(&cache.1))
    }
}

fn is_unmounted(point: &Path) -> bool {
    match statx(CWD, point, AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE) {
        Ok(stat) if stat.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT) => {
            !stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
        }
        // Linux before 5.8 does not tell.
        Ok(_) | Err(Errno::NOSYS) => {
            let point = RealPaths::default().of_target(point);
            MountTable::read().is_ok_and(|table| table.entries().iter().all(|mount| mount.point != point))
        }
        Err(error) => error == Errno::NOENT,
    }
}

fn expected_points(fstab: &[u8]) -> Vec<PathBuf> {
    text::decode_lossy(fstab).lines().filter_map(expected_point).collect()
}

fn expected_point(line: &str) -> Option<PathBuf> {
    let mut fields = line.split_ascii_whitespace();
    let (device, point, fstype) = (fields.next()?, fields.next()?, fields.next()?);
    let is_manual = fields.next().is_some_and(|options| options.split(',').any(|option| option == "noauto"));
    let is_expected =
        !device.starts_with('#') && point.starts_with('/') && point != "/" && fstype != "swap" && !is_manual;
    is_expected.then(|| OsString::from_vec(unescape(point.as_bytes())).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_file_systems_that_the_boot_mounts_are_expected() {
        let table = "\u{feff}#a /a ext4\r\n\nb / ext4 rw\nc /c swap sw\nd /d xfs ro,noauto\r\ne\t/my\\040data ext4 noauto_da_alloc\n";
        assert_eq!(expected_points(table.as_bytes()), [Path::new("/my data")]);
    }
}
