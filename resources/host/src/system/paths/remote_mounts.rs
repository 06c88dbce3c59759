//! Finds out which paths are on file systems that may be slow to answer. Reads the mount table and never the file
//! systems themselves, because a dead server could block that for long.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::time::Instant;

use crate::system::paths::mount_table::{MOUNT_TABLE, MountTable, MountTableEntry};

/// File system types whose operations cross a network or wait for a program.
const REMOTE_TYPES: &[&str] =
    &["nfs", "nfs4", "cifs", "smb3", "9p", "ceph", "afs", "lustre", "gfs2", "ocfs2", "glusterfs", "autofs"];

/// How long a result stays valid without asking the kernel. A graph with thousands of files asks once for each of them.
/// A mount that appears while the graph is read may be noticed or missed in any case.
const CACHE_TIME: Duration = Duration::from_millis(1);

/// The open mount table, and the remote mounts in it when it was last read.
struct MountTableCache {
    table: File,
    remote: Vec<PathBuf>,
    /// When the kernel was last asked whether the table has changed.
    checked_at: Instant,
}

/// The one open mount table. Its descriptor reports when the table has to be read again.
static MOUNTS: Mutex<Option<MountTableCache>> = Mutex::new(None);

/// Whether one of these paths is on a remote mount. If the table cannot be read, all paths count as local.
pub fn any_remote<'a>(paths: impl Iterator<Item = &'a Path>) -> bool {
    let mut mounts = MOUNTS.lock();
    if let Err(error) = refresh(&mut mounts) {
        tracing::debug!("cannot read the mount table: {error}");
        return false;
    }
    let Some(mounts) = &*mounts else { return false };
    let mut paths = paths;
    !mounts.remote.is_empty() && paths.any(|path| mounts.remote.iter().any(|mount| path.starts_with(mount)))
}

/// [`any_remote`] for one path. Ask before touching it: a dead server would block the thread.
pub fn is_remote(path: &Path) -> bool {
    any_remote(std::iter::once(path))
}

/// Whether a remote file system is mounted at exactly this path.
pub fn is_mount_point(path: &Path) -> bool {
    is_remote(path) && MOUNTS.lock().as_ref().is_some_and(|mounts| mounts.remote.iter().any(|point| point == path))
}

fn refresh(mounts: &mut Option<MountTableCache>) -> io::Result<()> {
    if let Some(cache) = mounts {
        if cache.checked_at.elapsed() < CACHE_TIME {
            return Ok(());
        }
        cache.checked_at = Instant::now();
        // The kernel reports a change of the table as urgent data, without the table being read.
        let mut fds = [PollFd::from_borrowed_fd(cache.table.as_fd(), PollFlags::PRI)];
        if poll(&mut fds, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }))? == 0 {
            return Ok(());
        }
    }
    // A table that could not be read to its end is reopened next time.
    let table = match mounts.take() {
        Some(cache) => cache.table,
        None => File::open(MOUNT_TABLE)?,
    };
    let checked_at = Instant::now();
    let remote = MountTable::read_from(&table)?.entries().iter().filter_map(remote_mount_point).collect();
    *mounts = Some(MountTableCache { table, remote, checked_at });
    Ok(())
}

fn remote_mount_point(mount: &MountTableEntry) -> Option<PathBuf> {
    (REMOTE_TYPES.contains(&&*mount.fstype) || mount.fstype.starts_with("fuse")).then(|| mount.point.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_mounts_are_detected_by_their_type() {
        let remote_mount_point = |line: &str| remote_mount_point(&MountTableEntry::parse(line.as_bytes()).unwrap());
        let line =
            |fstype: &str| format!("36 35 0:98 / /srv/with\\040space rw,noatime shared:1 - {fstype} server:/x rw");
        assert_eq!(remote_mount_point(&line("nfs4")), Some(PathBuf::from("/srv/with space")));
        assert_eq!(remote_mount_point(&line("fuse.sshfs")), Some(PathBuf::from("/srv/with space")));
        assert_eq!(remote_mount_point("1 2 0:9 / /a\\043b rw - nfs x rw"), Some(PathBuf::from("/a#b")));
        assert_eq!(remote_mount_point(&line("ext4")), None);
        assert!(!any_remote([Path::new("/proc/self")].into_iter()));
    }
}
