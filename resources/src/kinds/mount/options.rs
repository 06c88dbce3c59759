//! Compares the options of a mount with the wanted ones, as far as the kernel shows them. Pure.

use std::path::Path;

use mgmt_host::system::paths::mount_table::MountTableEntry;

use crate::kinds::mount::fstab::MountSpec;

/// Default options and their opposites. The kernel shows only the opposite, and nothing for the default.
const OPPOSITES: [(&str, &str); 7] = [
    ("rw", "ro"),
    ("suid", "nosuid"),
    ("dev", "nodev"),
    ("exec", "noexec"),
    ("diratime", "nodiratime"),
    ("async", "sync"),
    ("symfollow", "nosymfollow"),
];
/// Options that the kernel shows by their own name.
const SHOWN: [&str; 9] =
    ["ro", "nosuid", "nodev", "noexec", "noatime", "nodiratime", "sync", "nosymfollow", "strictatime"];
/// Options whose values a server, a driver or another option may change, or that are part of the identity.
const NEGOTIATED: [&str; 25] = [
    "addr",
    "blksize",
    "bsize",
    "clientaddr",
    "logbsize",
    "logbufs",
    "max_read",
    "minorversion",
    "mountaddr",
    "mountport",
    "mountproto",
    "mountvers",
    "msize",
    "nconnect",
    "nfsvers",
    "port",
    "proto",
    "retrans",
    "rsize",
    "sec",
    "subvol",
    "subvolid",
    "timeo",
    "vers",
    "wsize",
];

/// Options that can leave a mount, and the option that a remount needs for it.
const REMOVABLE: [(&str, &str); 7] = [
    ("ro", "rw"),
    ("nosuid", "suid"),
    ("nodev", "dev"),
    ("noexec", "exec"),
    ("noatime", "relatime"),
    ("nodiratime", "diratime"),
    ("nosymfollow", "symfollow"),
];
/// Options that imply `nosuid`, `nodev` and `noexec`.
const FOR_USERS: [&str; 4] = ["user", "users", "owner", "group"];
/// File systems that cannot be written.
const READ_ONLY_TYPES: [&str; 6] = ["cramfs", "erofs", "iso9660", "romfs", "squashfs", "udf"];
/// Mounts without a disk whose options come from `mount` alone.
const DISKLESS_TYPES: [&str; 7] = ["btrfs", "cifs", "nfs", "nfs4", "smb3", "tmpfs", "zfs"];
/// Paths on which the system itself mounts a tmpfs, with options of its own.
const SYSTEM_MOUNTS: [&str; 4] = ["/dev/shm", "/run", "/run/lock", "/tmp"];

/// The size of a tmpfs is rounded up to a page, which has at most this many bytes.
const PAGE_BYTES_MAX: u64 = 64 << 10;

/// What the kernel says about the machine, the device, and the source of a bind mount.
#[derive(Debug, Clone, Copy)]
pub(super) struct MountFacts<'a> {
    pub(super) memory_bytes: u64,
    /// Whether the device refuses writes.
    pub(super) read_only_device: bool,
    /// The options of the mount that contains the source of a bind mount, which inherits them.
    pub(super) inherited: &'a [String],
}

/// How the options of a mount differ from the wanted ones.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct OptionDifference {
    /// Wanted options that the mount certainly lacks.
    pub(super) missing: Vec<String>,
    /// Options that the mount has, although they are neither wanted nor a default.
    pub(super) unwanted: Vec<&'static str>,
    /// The options with which a remount removes the unwanted ones.
    pub(super) defaults: Vec<&'static str>,
}

impl OptionDifference {
    pub(super) fn is_empty(&self) -> bool {
        self.missing.is_empty() && self.unwanted.is_empty()
    }
}

impl std::fmt::Display for OptionDifference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (missing, unwanted) = (self.missing.join(","), self.unwanted.join(","));
        match (missing.as_str(), unwanted.as_str()) {
            (missing, "") => write!(f, "without {missing}"),
            ("", unwanted) => write!(f, "with {unwanted}"),
            (missing, unwanted) => write!(f, "without {missing}, with {unwanted}"),
        }
    }
}

/// Compares the options. Those that the kernel does not show are left out.
pub(super) fn compare(spec: &MountSpec, mounted: &MountTableEntry, facts: MountFacts<'_>) -> OptionDifference {
    let missing = spec.options.iter().filter(|option| lacks(option, mounted, facts)).cloned().collect();
    let (unwanted, defaults) = unwanted(spec, mounted, facts).into_iter().unzip();
    OptionDifference { missing, unwanted, defaults }
}

/// Whether [`compare`] finds another value of this option.
pub(super) fn is_compared(key: &str, mounted: &MountTableEntry) -> bool {
    (key == "size" && mounted.fstype == "tmpfs") || (mounted.option_value(key).is_some() && !NEGOTIATED.contains(&key))
}

fn lacks(option: &str, mounted: &MountTableEntry, facts: MountFacts<'_>) -> bool {
    if let Some((_, opposite)) = OPPOSITES.iter().find(|(default, _)| *default == option) {
        return mounted.has_option(opposite);
    }
    if SHOWN.contains(&option) {
        return match option {
            // The kernel shows nothing for strictatime, only the alternatives.
            "strictatime" => mounted.has_option("noatime") || mounted.has_option("relatime"),
            option => !mounted.has_option(option),
        };
    }
    let Some((key, value)) = option.split_once('=') else { return false };
    if key == "size" && mounted.fstype == "tmpfs" {
        return !is_same_size(value, mounted.option_value(key), facts.memory_bytes);
    }
    let Some(actual) = mounted.option_value(key).filter(|_| !NEGOTIATED.contains(&key)) else { return false };
    match (number(key, value), number(key, actual)) {
        (Some(wanted), Some(actual)) => wanted != actual,
        // `compress=zstd` is shown as `zstd:3`.
        (None, None) => is_word(value) && !value.eq_ignore_ascii_case(actual.split(':').next().unwrap_or_default()),
        _ => false,
    }
}

/// Options that the mount has beyond the wanted ones, each with the option that removes it.
fn unwanted(spec: &MountSpec, mounted: &MountTableEntry, facts: MountFacts<'_>) -> Vec<(&'static str, &'static str)> {
    let has_own_options = mounted.device.0 != 0 || DISKLESS_TYPES.contains(&mounted.fstype.as_str());
    let is_system_mount = SYSTEM_MOUNTS.iter().any(|path| mounted.point == Path::new(path));
    let is_bind = spec.options.iter().any(|option| option == "bind");
    // Programs of fuse add some options. `rbind` shows several mounts, each with its own.
    let is_known = is_bind || (has_own_options && !mounted.fstype.starts_with("fuse") && !spec.is_bind());
    if !is_known || is_system_mount {
        return Vec::new();
    }
    let is_wanted = |option: &str| spec.options.iter().any(|wanted| wanted == option);
    let is_read_only = facts.read_only_device || READ_ONLY_TYPES.contains(&mounted.fstype.as_str());
    let for_users = FOR_USERS.iter().any(|option| is_wanted(option));
    let flags = REMOVABLE.iter().copied().filter(|(option, _)| {
        let is_implied = match *option {
            _ if is_bind => facts.inherited.iter().any(|inherited| inherited == option),
            "ro" => is_read_only,
            "nosuid" | "nodev" | "noexec" => for_users,
            _ => false,
        };
        // After an error the file system alone becomes read-only. That is no option to remove.
        mounted.mount_options.iter().any(|shown| shown == option) && !is_wanted(option) && !is_implied
    });
    let mut unwanted: Vec<_> = flags.collect();
    let has_size = spec.options.iter().any(|option| option.starts_with("size=") || option.starts_with("nr_blocks="));
    if mounted.fstype == "tmpfs"
        && !is_bind
        && !has_size
        && !is_same_size("50%", mounted.option_value("size"), facts.memory_bytes)
    {
        unwanted.push(("a size limit", "size=50%"));
    }
    unwanted
}

/// Whether a tmpfs has the wanted size, which may be a percentage of the memory. The kernel shows no size for the
/// default, which is half of the memory.
fn is_same_size(wanted: &str, actual: Option<&str>, memory_bytes: u64) -> bool {
    let percentage = wanted.strip_suffix('%').and_then(|percent| percent.parse::<u64>().ok());
    let wanted = match percentage {
        Some(percent) => Some(memory_bytes / 100 * percent),
        None => number("size", wanted),
    };
    let actual = actual.map_or(Some(memory_bytes / 2), |actual| number("size", actual));
    let (Some(wanted), Some(actual)) = (wanted, actual) else { return true };
    // The memory that counts is only known within a percent.
    let tolerance = if percentage.is_some() { PAGE_BYTES_MAX + wanted / 100 } else { PAGE_BYTES_MAX };
    wanted.abs_diff(actual) < tolerance && (wanted == 0) == (actual == 0)
}

/// Whether a value consists of letters only. Others, such as lists, may be shown differently and are not compared.
fn is_word(value: &str) -> bool {
    value.bytes().all(|byte| byte.is_ascii_alphabetic())
}

/// Parses a number with its unit, or an octal number for modes and masks.
fn number(key: &str, text: &str) -> Option<u64> {
    if key.ends_with("mode") || key.ends_with("mask") {
        return u64::from_str_radix(text, 8).ok();
    }
    let unit = text.chars().next_back()?.to_ascii_lowercase();
    let power = "kmgtpe".find(unit).map_or(0, |index| index + 1);
    let digits = if power == 0 { text } else { &text[..text.len() - 1] };
    digits.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FACTS: MountFacts<'_> = MountFacts { memory_bytes: 8 << 30, read_only_device: false, inherited: &[] };

    /// The difference between wanted options and a mount of this type with these options.
    fn difference(wanted: &str, fstype: &str, shown: &str) -> OptionDifference {
        let (mount_options, filesystem_options) = shown.split_once(' ').unwrap_or((shown, "rw"));
        let line = format!("1 0 0:9 / /srv/x {mount_options} - {fstype} source {filesystem_options}");
        let options = wanted.split(',').filter(|option| !option.is_empty()).map(str::to_owned).collect();
        let spec = MountSpec { device: "source".to_owned(), fstype: fstype.to_owned(), options };
        compare(&spec, &MountTableEntry::parse(line.as_bytes()).unwrap(), FACTS)
    }

    fn lacking(wanted: &str, fstype: &str, shown: &str) -> String {
        difference(wanted, fstype, shown).missing.join(",")
    }

    fn removed(wanted: &str, fstype: &str, shown: &str) -> String {
        difference(wanted, fstype, shown).defaults.join(",")
    }

    #[test]
    fn missing_options_are_found() {
        assert_eq!(lacking("defaults", "ext4", "rw,relatime"), "");
        assert_eq!(lacking("ro,noatime,nosuid", "ext4", "rw,noatime"), "ro,nosuid");
        assert_eq!(lacking("rw", "ext4", "ro,relatime"), "rw");
        assert_eq!(lacking("exec,dev,suid", "ext4", "rw,noexec"), "exec");
        assert_eq!(lacking("strictatime", "ext4", "rw,relatime"), "strictatime");
        assert_eq!(lacking("data=journal,uid=0", "ext4", "rw rw,data=ordered"), "data=journal");
        assert_eq!(lacking("mode=0755,mode=700", "tmpfs", "rw rw,mode=755"), "mode=700");
        assert_eq!(lacking("x-systemd.automount,_netdev,nofail", "ext4", "rw"), "");
    }

    #[test]
    fn values_that_are_shown_in_another_form_are_not_missing() {
        let btrfs = "rw,relatime rw,compress=zstd:3,space_cache=v2,subvolid=256,subvol=/home";
        assert_eq!(lacking("subvol=home,compress=zstd,compress=zstd:3,space_cache=v2", "btrfs", btrfs), "");
        assert_eq!(lacking("compress=lzo", "btrfs", btrfs), "compress=lzo");
        let nfs = "rw,relatime rw,vers=4.2,rsize=262144,wsize=262144,namlen=255,hard,proto=tcp6,timeo=600,sec=sys";
        assert_eq!(lacking("vers=4,rsize=1048576,wsize=1048576,proto=tcp,sec=krb5,hard,timeo=14", "nfs4", nfs), "");
    }

    #[test]
    fn the_size_of_a_tmpfs_is_compared_as_the_kernel_counts() {
        for (wanted, shown) in [
            ("size=10m", "size=10240k"),
            ("size=1000000", "size=980k"),
            ("size=1G", "size=1048576k"),
            ("size=1t", "size=1073741824k"),
            ("size=25%", "size=2097152k"),
            ("size=25%", "size=2090000k"),
            ("size=50%", "inode64"),
            ("size=4g", "inode64"),
            ("", "inode64"),
        ] {
            assert_eq!(difference(wanted, "tmpfs", &format!("rw rw,{shown}")), OptionDifference::default(), "{wanted}");
        }
        for (wanted, shown) in [("size=20m", "size=10240k"), ("size=1m", "inode64"), ("size=50%", "size=10240k")] {
            assert_eq!(lacking(wanted, "tmpfs", &format!("rw rw,{shown}")), wanted);
        }
    }

    #[test]
    fn options_that_are_not_wanted_leave_the_mount() {
        assert_eq!(removed("", "tmpfs", "ro,nosuid,noexec,noatime ro,size=1024k"), "rw,suid,exec,relatime,size=50%");
        assert_eq!(difference("nodev", "btrfs", "rw,noexec").to_string(), "without nodev, with noexec");
        assert_eq!(removed("noexec,size=1m", "tmpfs", "rw,noexec rw,size=1024k"), "");
        assert_eq!(removed("user", "btrfs", "rw,nosuid,nodev,noexec"), "");
        assert_eq!(removed("bind", "fuse.sshfs", "ro,nosuid rw,size=1m"), "rw,suid");
        assert_eq!(removed("rbind", "tmpfs", "ro,nosuid"), "");
        assert_eq!(removed("", "fuse.sshfs", "rw,nosuid,nodev"), "");
        assert_eq!(removed("", "mqueue", "rw,nosuid,nodev"), "");
        assert_eq!(removed("", "btrfs", "rw,relatime ro"), "", "the file system became read-only after an error");
        assert_eq!(removed("", "btrfs", "ro,relatime ro"), "rw");
    }
}
