//! Tests options before they reach `/etc/fstab`. An entry that the file system rejects can stop the next boot.

use mgmt_engine::resource::Fault;
use mgmt_host::system::paths::mount_table::MountTableEntry;
use mgmt_host::system::tools::is_installed;
use rustix::io::Errno;
use rustix::mount::{FsOpenFlags, fsconfig_set_flag, fsconfig_set_string, fsopen};

use super::fstab::MountSpec;
use super::options::is_compared;

/// Options that mount(8) or systemd use themselves, or translate.
const USERSPACE_OPTIONS: &str = "_netdev auto bind comment context defaults defcontext encryption fscontext gid group \
    helper loop move noauto nofail nogroup noowner nouser nousers offset owner private rbind remount rootcontext \
    rprivate rshared rslave runbindable shared sizelimit slave sw uhelper uid unbindable user users";
/// Flags of every mount, which no file system gets to see.
const GENERIC_FLAGS: &str = "acl async atime dev diratime dirsync exec iversion lazytime loud mand noacl noatime nodev \
    nodiratime noexec noiversion nolazytime nomand norelatime nostrictatime nosuid nosymfollow relatime ro rw silent \
    strictatime suid symfollow sync";

/// The options that the file system itself has to understand.
pub(super) fn own_options(spec: &MountSpec) -> impl Iterator<Item = &str> {
    let is_own = |option: &&str| {
        let key = option.split('=').next().unwrap_or_default();
        let mut others = USERSPACE_OPTIONS.split(' ').chain(GENERIC_FLAGS.split(' '));
        !others.any(|other| other == key) && !["x-", "X-", "verity."].iter().any(|prefix| key.starts_with(prefix))
    };
    spec.options.iter().map(String::as_str).filter(is_own)
}

/// A helper such as `mount.nfs` has options of its own, and cannot change most of them in a remount.
pub(super) fn has_helper(fstype: &str) -> bool {
    fstype.starts_with("fuse") || is_installed(&format!("mount.{fstype}"))
}

/// Lets the kernel parse the options, which mounts nothing. Older drivers accept any option here.
pub(super) fn check_syntax(spec: &MountSpec, fstype: &str) -> Result<(), Fault> {
    // Opening another type would load its module.
    let loaded = std::fs::read_to_string("/proc/filesystems").unwrap_or_default();
    if spec.is_bind() || has_helper(fstype) || !loaded.lines().any(|line| line.rsplit('\t').next() == Some(fstype)) {
        return Ok(());
    }
    // That needs root, and Linux 5.2.
    let Ok(context) = fsopen(fstype, FsOpenFlags::FSOPEN_CLOEXEC) else { return Ok(()) };
    // The kernel takes a quoted or long value only from mount(8).
    for option in own_options(spec).filter(|option| !option.contains('"') && option.len() < 256) {
        let result = match option.split_once('=') {
            Some((key, value)) => fsconfig_set_string(&context, key, value),
            None => fsconfig_set_flag(&context, option),
        };
        if result == Err(Errno::INVAL) {
            let why = format!("{fstype} rejects the option {option}, so /etc/fstab was not changed. Correct `options`");
            return Err(Fault::new(why).untouched());
        }
    }
    Ok(())
}

/// The file system's own options that are neither active nor in the present entry.
pub(super) fn untried<'s>(spec: &'s MountSpec, mounted: &MountTableEntry, in_fstab: &[String]) -> Vec<&'s str> {
    // The check compares those numbers and words that the kernel shows, in whatever spelling.
    let is_shown = |option: &str| match option.split_once('=') {
        Some((key, _)) => mounted.has_option(option) || is_compared(key, mounted),
        None => mounted.has_option(option),
    };
    let is_known = |option: &&str| spec.is_bind() || is_shown(option) || in_fstab.iter().any(|old| old == option);
    own_options(spec).filter(|option| !is_known(option)).collect()
}
