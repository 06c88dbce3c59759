//! Gives this process a read-only view of the files, as far as the kernel allows. It catches slips, and is no sandbox:
//! sockets stay open, and root can mount again.

use mgmt_host::system::paths::mount_table::{MountTable, MountTableEntry};
use mgmt_host::system::paths::remote_mounts;
use rustix::mount::{MountFlags, MountPropagationFlags, mount_bind_recursive, mount_change, mount_remount};
use rustix::thread::UnshareFlags;

/// Tools keep their locks and scratch files here, also when they only read.
const WRITABLE: [&str; 5] = ["/tmp", "/run", "/dev", "/proc", "/sys"];
/// A remount clears those of these flags that it does not repeat.
const KEPT_FLAGS: [(&str, MountFlags); 4] = [
    ("nosuid", MountFlags::NOSUID),
    ("nodev", MountFlags::NODEV),
    ("noexec", MountFlags::NOEXEC),
    ("nosymfollow", MountFlags::NOSYMFOLLOW),
];

/// The process must have a single thread. Most containers refuse the first step, and the files then stay writable.
pub(super) fn enter() {
    #[expect(deprecated, reason = "it is unsound only with the flag for descriptors")]
    let has_namespace = rustix::thread::unshare(UnshareFlags::NEWNS).is_ok();
    // Without the second step, the mounts below would appear on the host.
    if !has_namespace || mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC).is_err() {
        return;
    }
    let Ok(table) = MountTable::read() else { return };
    let mounts: Vec<_> = table.entries().iter().map(|mount| (mount.point.as_path(), kept_flags(mount))).collect();
    let is_separate = |path: &&str| {
        mounts.iter().any(|(point, _)| point.as_os_str() == *path) || mount_bind_recursive(*path, *path).is_ok()
    };
    if !WRITABLE.iter().all(is_separate) {
        return;
    }
    for (point, flags) in mounts {
        // A dead server would block the look-up of its mount point.
        if !WRITABLE.iter().any(|top| point.starts_with(top)) && !remote_mounts::is_remote(point) {
            // A mount that another one covers cannot be reached, by this call or by the command.
            mount_remount(point, flags | MountFlags::BIND | MountFlags::RDONLY, "").ok();
        }
    }
}

fn kept_flags(mount: &MountTableEntry) -> MountFlags {
    let kept = KEPT_FLAGS.iter().filter(|(name, _)| mount.mount_options.iter().any(|option| option == name));
    kept.map(|(_, flag)| *flag).collect()
}
