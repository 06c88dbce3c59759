//! Decides whether a mount shows the wanted disk, image, directory or share.
//!
//! Reads device nodes and `/sys`, and never the file system that is mounted. Where the kernel does not show what is
//! mounted, the mount counts as the wanted one.

use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Fault;
use mgmt_host::system::paths::mount_table::{MountTable, MountTableEntry};
use mgmt_host::system::tools::{self, Tool};

use crate::kinds::mount::fstab::MountSpec;

mod remote;

/// The major device number of loop devices.
const LOOP_MAJOR: u32 = 7;
/// Types whose helper programs mount them as `fuse` or `fuseblk` of any name.
const KERNEL_TYPES: [&str; 12] =
    ["btrfs", "cifs", "ext2", "ext3", "ext4", "nfs", "nfs4", "overlay", "proc", "sysfs", "tmpfs", "xfs"];
/// Types whose source is a name that the kernel shows as it was given.
const NAMED_SOURCES: [&str; 4] = ["virtiofs", "9p", "zfs", "vboxsf"];
/// The ways to name a device by a property, and the directories in which udev has links for them.
const TAGS: [(&str, &str); 5] = [
    ("UUID", "/dev/disk/by-uuid"),
    ("LABEL", "/dev/disk/by-label"),
    ("PARTUUID", "/dev/disk/by-partuuid"),
    ("PARTLABEL", "/dev/disk/by-partlabel"),
    ("ID", "/dev/disk/by-id"),
];

/// Describes what is mounted, if it is not what is wanted.
pub(super) async fn describe_other(
    spec: &MountSpec,
    mounted: &MountTableEntry,
    table: &MountTable,
) -> Result<Option<String>, Fault> {
    if spec.is_bind() {
        return Ok(other_directory(Path::new(&spec.device), mounted, table));
    }
    let other = format!("{} ({})", mounted.source, mounted.fstype);
    if !is_same_type(&spec.fstype, &mounted.fstype) {
        return Ok(Some(other));
    }
    if let Some(subvolume) = other_subvolume(spec, mounted) {
        return Ok(Some(format!("{subvolume} of {other}")));
    }
    let same = match find_device(&spec.device).await? {
        WantedDevice::Path(device) => is_same_device(&device, mounted),
        WantedDevice::Missing => Some(false),
        WantedDevice::Name if NAMED_SOURCES.contains(&mounted.fstype.as_str()) => Some(mounted.source == spec.device),
        WantedDevice::Name => remote::is_same_share(&spec.device, mounted),
    };
    Ok((same == Some(false)).then_some(other))
}

/// Describes the directory that is mounted, if it is not `wanted`.
fn other_directory(wanted: &Path, mounted: &MountTableEntry, table: &MountTable) -> Option<String> {
    let place = table.place_of(&table.resolve(wanted))?;
    if place == (mounted.device, mounted.root.clone()) {
        return None;
    }
    Some(match table.path_shown_by(mounted) {
        Some(path) => path.display().to_string(),
        None => format!("{} of {} ({})", mounted.root.display(), mounted.source, mounted.fstype),
    })
}

/// Whether a type in a graph means a type that the kernel shows.
fn is_same_type(wanted: &str, actual: &str) -> bool {
    // `ext3,ext4` and `noxfs` leave the choice to mount(8).
    if matches!(wanted, "auto" | "none") || wanted.contains(',') || wanted.starts_with("no") {
        return true;
    }
    let program = |name: &'_ str| {
        let name = name.strip_prefix("fuse.").or_else(|| name.strip_prefix("fuseblk.")).unwrap_or(name);
        name.to_ascii_lowercase()
    };
    let (wanted_program, actual_program) = (program(wanted), program(actual));
    match actual {
        "fuseblk" | "fuse" => !KERNEL_TYPES.contains(&wanted),
        _ if matches!(wanted, "smb3" | "smbfs" | "cifs") => matches!(actual, "smb3" | "cifs"),
        _ if wanted == "fuse" => actual.starts_with("fuse"),
        // `nfs` may be shown as `nfs4`, and `ntfs` as `ntfs3`.
        _ => wanted_program.starts_with(&actual_program) || actual_program.starts_with(&wanted_program),
    }
}

/// Describes the mounted subvolume of btrfs, if another one is wanted. A remount cannot change it.
fn other_subvolume(spec: &MountSpec, mounted: &MountTableEntry) -> Option<String> {
    let wanted = |key: &str| spec.options.iter().rev().find_map(|option| option.strip_prefix(key)?.strip_prefix('='));
    let actual = mounted.option_value("subvol")?;
    if let Some(wanted) = wanted("subvol")
        && wanted.trim_matches('/') != actual.trim_matches('/')
    {
        return Some(format!("subvolume {actual}"));
    }
    // 0 stands for the top level, whose number is 5.
    let number = |text: &str| text.parse().ok().map(|number: u64| if number == 0 { 5 } else { number });
    let (wanted, actual_number) = (number(wanted("subvolid")?)?, number(mounted.option_value("subvolid")?)?);
    (wanted != actual_number).then(|| format!("subvolume {actual}"))
}

/// The property and value of a device that is given as `UUID=…`.
fn tag_of(device: &str) -> Option<(&'static str, &str)> {
    let (name, value) = device.split_once('=')?;
    let (_, directory) = TAGS.iter().find(|(tag, _)| *tag == name)?;
    Some((*directory, value.trim_matches('"')))
}

/// What a device in a graph stands for.
enum WantedDevice {
    /// A device, image or directory.
    Path(PathBuf),
    /// No device has this property.
    Missing,
    /// Only the kernel knows the name, or only root could look it up.
    Name,
}

async fn find_device(device: &str) -> Result<WantedDevice, Fault> {
    let is_path = device.starts_with('/') && !device.starts_with("//");
    let (link, tag) = match tag_of(device) {
        Some((directory, value)) => (Path::new(directory).join(encoded_name(value)), device.to_owned()),
        None if !is_path => return Ok(WantedDevice::Name),
        None => match tag_of_link(Path::new(device)) {
            Some(tag) => (device.into(), tag),
            None => return Ok(WantedDevice::Path(device.into())),
        },
    };
    if link.exists() {
        return Ok(WantedDevice::Path(link));
    }
    // Without udev there are no links, but findfs reads the disks itself.
    if !rustix::process::geteuid().is_root() || !tools::is_installed("findfs") {
        return Ok(WantedDevice::Name);
    }
    let output = Tool::new("findfs").arg(tag).run().await?;
    let path = output.stdout.trim();
    Ok(if output.status.success() { WantedDevice::Path(path.into()) } else { WantedDevice::Missing })
}

/// `UUID=1234` for `/dev/disk/by-uuid/1234`.
fn tag_of_link(path: &Path) -> Option<String> {
    let (tag, _) = TAGS[..4].iter().find(|(_, directory)| path.parent() == Some(Path::new(directory)))?;
    Some(format!("{tag}={}", path.file_name()?.to_str()?))
}

/// A value as udev writes it into the name of a link: other bytes than these become `\x20`.
fn encoded_name(value: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "#+-.:=@_".contains(c) || !c.is_ascii();
    value.chars().map(|c| if is_plain(c) { c.to_string() } else { format!("\\x{:02x}", u32::from(c)) }).collect()
}

/// Whether the mount shows this device or image. `None`: that cannot be seen.
fn is_same_device(wanted: &Path, mounted: &MountTableEntry) -> Option<bool> {
    let source = Path::new(&mounted.source);
    let Ok(metadata) = fs::metadata(wanted) else {
        // The node may be gone while the file system is still mounted.
        return source.exists().then(|| source == wanted);
    };
    if metadata.is_file() {
        return is_same_image(wanted, &metadata, mounted);
    }
    if !metadata.file_type().is_block_device() {
        return None;
    }
    let number = device_number(&metadata);
    if mounted.device.0 != 0 {
        // A bind mount of the same disk shows only one of its directories.
        let is_whole = mounted.root == Path::new("/") || mounted.option_value("subvol").is_some();
        return Some(number == mounted.device && is_whole);
    }
    // bcachefs shows all its devices, separated by colons.
    let names = std::iter::once(mounted.source.as_str()).chain(mounted.source.split(':'));
    let sources: Vec<PathBuf> = names.filter_map(|source| Path::new(source).canonicalize().ok()).collect();
    if sources.is_empty() {
        return (!mounted.source.starts_with('/')).then_some(false);
    }
    let has_number = |source: &PathBuf| fs::metadata(source).is_ok_and(|source| device_number(&source) == number);
    let wanted = wanted.canonicalize().ok()?;
    Some(sources.iter().any(has_number) || sources.iter().any(|source| share_btrfs(&wanted, source)))
}

fn device_number(metadata: &fs::Metadata) -> (u32, u32) {
    (rustix::fs::major(metadata.rdev()), rustix::fs::minor(metadata.rdev()))
}

/// Whether two devices belong to the same btrfs, which is mounted by any of its devices.
fn share_btrfs(one: &Path, other: &Path) -> bool {
    let (Some(one), Some(other)) = (one.file_name(), other.file_name()) else { return false };
    let file_systems = fs::read_dir("/sys/fs/btrfs").into_iter().flatten().flatten();
    file_systems
        .map(|entry| entry.path().join("devices"))
        .any(|devices| devices.join(one).exists() && devices.join(other).exists())
}

fn is_same_image(wanted: &Path, metadata: &fs::Metadata, mounted: &MountTableEntry) -> Option<bool> {
    let is_wanted = |path: &Path| {
        fs::metadata(path).is_ok_and(|other| (other.dev(), other.ino()) == (metadata.dev(), metadata.ino()))
            || path == wanted
    };
    // btrfs has a device number of its own, and shows its device as the source.
    let source = fs::metadata(&mounted.source).ok().filter(|source| source.file_type().is_block_device());
    let (major, minor) = source.filter(|_| mounted.device.0 == 0).as_ref().map_or(mounted.device, device_number);
    match major {
        LOOP_MAJOR => {
            let backing_file = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/loop/backing_file")).ok()?;
            Some(is_wanted(Path::new(backing_file.trim_end_matches('\n'))))
        }
        // Programs such as squashfuse show the image itself.
        0 if mounted.source.starts_with('/') => Some(is_wanted(Path::new(&mounted.source))),
        0 => None,
        _ => Some(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mounted(line: &str) -> MountTableEntry {
        MountTableEntry::parse(line.as_bytes()).unwrap()
    }

    fn spec(device: &str, fstype: &str, options: &[&str]) -> MountSpec {
        let options = options.iter().map(|option| (*option).to_owned()).collect();
        MountSpec { device: device.to_owned(), fstype: fstype.to_owned(), options }
    }

    /// What the mount is said to be, if it is not the wanted one.
    async fn other(spec: MountSpec, line: &str) -> Option<String> {
        describe_other(&spec, &mounted(line), &MountTable::default()).await.unwrap()
    }

    #[test]
    fn types_are_compared_as_the_kernel_shows_them() {
        for (wanted, actual) in [
            ("auto", "ext4"),
            ("ext3,ext4", "ext4"),
            ("nfs", "nfs4"),
            ("ntfs", "fuseblk"),
            ("ntfs-3g", "fuseblk"),
            ("ntfs", "ntfs3"),
            ("exfat", "fuseblk"),
            ("glusterfs", "fuse.glusterfs"),
            ("sshfs", "fuse.sshfs"),
            ("fuse.sshfs", "fuse.sshfs"),
            ("fuse", "fuse.sshfs"),
            ("davfs", "fuse"),
            ("smb3", "cifs"),
        ] {
            assert!(is_same_type(wanted, actual), "{wanted} {actual}");
        }
        for (wanted, actual) in
            [("ext4", "xfs"), ("tmpfs", "fuse"), ("sshfs", "fuse.glusterfs"), ("ext4", "fuseblk"), ("cifs", "nfs4")]
        {
            assert!(!is_same_type(wanted, actual), "{wanted} {actual}");
        }
    }

    #[tokio::test]
    async fn a_subvolume_is_part_of_the_identity() {
        let line = "60 1 0:40 /home /home rw - btrfs /dev/no-such-disk rw,compress=zstd:3,subvolid=256,subvol=/home";
        let wanted = |options: &[&str]| spec("/dev/no-such-disk", "btrfs", options);
        for right in [&["subvol=home"][..], &["subvol=/home"], &["subvolid=256"], &[]] {
            assert_eq!(other(wanted(right), line).await, None, "{right:?}");
        }
        let shown = Some("subvolume /home of /dev/no-such-disk (btrfs)".to_owned());
        assert_eq!(other(wanted(&["subvol=@home"]), line).await, shown);
        assert_eq!(other(wanted(&["subvolid=0"]), line).await, shown);
    }

    #[tokio::test]
    async fn another_disk_image_or_share_is_told() {
        let proc_root = "60 1 0:40 / /srv/x rw - ext4 /proc/version rw";
        assert_eq!(other(spec("/dev/no-such-disk", "ext4", &[]), proc_root).await.unwrap(), "/proc/version (ext4)");
        let virtiofs = "60 1 0:40 / /srv/x rw - virtiofs share1 rw";
        assert_eq!(other(spec("share1", "virtiofs", &[]), virtiofs).await, None);
        assert_eq!(other(spec("share2", "virtiofs", &[]), virtiofs).await.unwrap(), "share1 (virtiofs)");
        let tmpfs = "60 1 0:40 / /srv/x rw - tmpfs none rw";
        assert_eq!(other(spec("tmpfs", "tmpfs", &[]), tmpfs).await, None);
        let nfs = "60 1 0:40 / /srv/x rw - nfs4 nas:/a rw,vers=4.2";
        assert_eq!(other(spec("nas:/a/", "nfs", &[]), nfs).await, None);
        assert_eq!(other(spec("nas:/b", "nfs", &[]), nfs).await.unwrap(), "nas:/a (nfs4)");
    }

    #[test]
    fn a_bind_mount_is_compared_by_its_directory() {
        let table = MountTable::parse(
            b"1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 8:1 /no/one /t rw - ext4 /dev/sda1 rw\n3 1 0:9 / /ram rw - tmpfs x rw\n4 1 8:1 /no/two//deleted /u rw - ext4 /dev/sda1 rw\n",
        );
        let other = |wanted: &str, point: &str| {
            other_directory(Path::new(wanted), table.mount_at(Path::new(point)).unwrap(), &table)
        };
        assert_eq!(other("/no/one", "/t"), None);
        assert_eq!(other("/no/two", "/t").as_deref(), Some("/no/one"));
        assert_eq!(other("/ram/one", "/t").as_deref(), Some("/no/one"));
        assert!(other("/no/two", "/u").is_some(), "the directory was removed and created again");
    }

    #[test]
    fn links_of_udev_are_found() {
        assert_eq!(encoded_name("My Disk/ä-1"), "My\\x20Disk\\x2fä-1");
        assert_eq!(tag_of("LABEL=\"a b\""), Some(("/dev/disk/by-label", "a b")));
        assert_eq!((tag_of("user@x.fs=/"), tag_of("tmpfs")), (None, None));
        assert_eq!(tag_of_link(Path::new("/dev/disk/by-uuid/12-34")).as_deref(), Some("UUID=12-34"));
        assert_eq!(tag_of_link(Path::new("/dev/sda1")), None);
    }
}
