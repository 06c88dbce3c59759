//! Reads the kernel's table of mounts, and finds the processes that use a mount.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::io::{self, Read as _, Seek as _};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Component, Path, PathBuf};

use mgmt_engine::resource::Fault;

use crate::system::paths::unescape;

/// The kernel's table of mounts. The kernel reports changes of it through this file.
pub const MOUNT_TABLE: &str = "/proc/self/mountinfo";

/// How many processes are named in a message.
const USERS_NAMED: usize = 5;
/// How many symbolic links are followed in one path, as in the kernel.
const LINKS_MAX: usize = 40;

/// One line of the kernel's table of mounts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountTableEntry {
    pub id: u32,
    parent: u32,
    /// The device number of the file system. The first part is 0 if it is on no single block device.
    pub device: (u32, u32),
    /// The directory of the file system that is mounted, seen from the root of the file system.
    pub root: PathBuf,
    pub point: PathBuf,
    pub source: String,
    pub fstype: String,
    pub mount_options: Vec<String>,
    /// The options of the file system.
    pub filesystem_options: Vec<String>,
}

impl MountTableEntry {
    /// `36 35 98:0 /root /point rw,noatime shared:1 - ext3 /dev/root rw,errors=continue`.
    pub fn parse(line: &[u8]) -> Option<Self> {
        let text = |field: &[u8]| String::from_utf8_lossy(&unescape(field)).into_owned();
        let list = |field: &[u8]| text(field).split(',').map(str::to_owned).collect::<Vec<_>>();
        let path = |field: &[u8]| PathBuf::from(OsString::from_vec(unescape(field)));
        let mut fields = line.split(|byte| *byte == b' ');
        let id = text(fields.next()?).parse().ok()?;
        let parent = text(fields.next()?).parse().ok()?;
        let device = text(fields.next()?);
        let (major, minor) = device.split_once(':')?;
        let (root, point, mount_options) = (path(fields.next()?), path(fields.next()?), list(fields.next()?));
        let mut rest = fields.skip_while(|field| *field != b"-").skip(1);
        Some(Self {
            id,
            parent,
            device: (major.parse().ok()?, minor.parse().ok()?),
            root,
            point,
            mount_options,
            fstype: text(rest.next()?),
            source: text(rest.next()?),
            filesystem_options: list(rest.next()?),
        })
    }

    /// Whether the mount or its file system has this option.
    pub fn has_option(&self, option: &str) -> bool {
        // A writable file system can be mounted read-only: then the option of the mount counts.
        let of_filesystem = self.filesystem_options.iter().filter(|shown| *shown != "rw");
        self.mount_options.iter().chain(of_filesystem).any(|shown| shown == option)
    }

    /// The value of an option of the file system.
    pub fn option_value(&self, key: &str) -> Option<&str> {
        self.filesystem_options.iter().find_map(|shown| shown.strip_prefix(key)?.strip_prefix('='))
    }

    /// Whether this is the trap of an automounter. The file system appears on top of it when the path is used.
    pub fn is_automount_point(&self) -> bool {
        self.fstype == "autofs"
    }
}

/// The mounts that this process sees.
#[derive(Debug, Default)]
pub struct MountTable(Vec<MountTableEntry>);

impl MountTable {
    pub fn read() -> Result<Self, Fault> {
        let text = fs::read(MOUNT_TABLE).map_err(|error| Fault::path("read", Path::new(MOUNT_TABLE), error))?;
        Ok(Self::parse(&text))
    }

    pub fn parse(text: &[u8]) -> Self {
        Self(text.split(|byte| *byte == b'\n').filter_map(MountTableEntry::parse).collect())
    }

    /// Reads an open table from its start. Its descriptor then reports the next change as urgent data.
    pub fn read_from(mut file: &fs::File) -> io::Result<Self> {
        let mut text = Vec::new();
        file.rewind()?;
        file.read_to_end(&mut text)?;
        Ok(Self::parse(&text))
    }

    /// All mounts, also those that others cover.
    pub fn entries(&self) -> &[MountTableEntry] {
        &self.0
    }

    /// Follows the symbolic links in a path. Parts that do not exist stay as they are. Mount points are not touched,
    /// because a server that does not answer could block that.
    pub fn resolve(&self, path: &Path) -> PathBuf {
        let points: BTreeSet<&Path> = self.0.iter().map(|mount| mount.point.as_path()).collect();
        let mut resolved = PathBuf::from("/");
        let mut remaining: Vec<PathBuf> = parts(path);
        let mut links = 0;
        while let Some(part) = remaining.pop() {
            if part == Path::new("..") {
                resolved.pop();
                continue;
            }
            let next = resolved.join(part);
            if points.contains(next.as_path()) {
                resolved = next;
                continue;
            }
            match fs::read_link(&next) {
                Ok(target) if links < LINKS_MAX => {
                    links += 1;
                    if target.is_absolute() {
                        resolved = PathBuf::from("/");
                    }
                    remaining.extend(parts(&target));
                }
                _ => resolved = next,
            }
        }
        resolved
    }

    /// The mount that one sees at a path without symbolic links: the nearest one above it, or at it. Mounts that others
    /// cover do not count.
    pub fn containing(&self, path: &Path) -> Option<&MountTableEntry> {
        let ids: BTreeSet<u32> = self.0.iter().map(|mount| mount.id).collect();
        let mut found: Option<&MountTableEntry> = None;
        // Each step goes one mount down, so there are not more steps than mounts.
        for _ in &self.0 {
            let is_next = |mount: &&MountTableEntry| match found {
                None => mount.parent == mount.id || !ids.contains(&mount.parent),
                Some(found) => mount.parent == found.id && mount.id != found.id,
            };
            let candidates = self.0.iter().rev().filter(is_next).filter(|mount| path.starts_with(&mount.point));
            let Some(next) = candidates.min_by_key(|mount| mount.point.as_os_str().len()) else { break };
            found = Some(next);
        }
        found
    }

    /// The mount at exactly this path; the topmost one if there are several.
    pub fn mount_at(&self, path: &Path) -> Option<&MountTableEntry> {
        self.containing(path).filter(|mount| mount.point == path)
    }

    /// Whether several file systems are mounted over each other at this path.
    pub fn is_stacked(&self, path: &Path) -> bool {
        self.0.iter().filter(|mount| mount.point == path && !mount.is_automount_point()).count() > 1
    }

    /// The file system that contains a path, by its device number, and the path as seen from its root.
    pub fn place_of(&self, path: &Path) -> Option<((u32, u32), PathBuf)> {
        let mount = self.containing(path)?;
        Some((mount.device, join(&mount.root, path.strip_prefix(&mount.point).ok()?)))
    }

    /// A path of this host that shows the directory that a bind mount shows.
    pub fn path_shown_by(&self, mounted: &MountTableEntry) -> Option<PathBuf> {
        self.0.iter().filter(|mount| mount.device == mounted.device && mount.point != mounted.point).find_map(|mount| {
            let path = join(&mount.point, mounted.root.strip_prefix(&mount.root).ok()?);
            (self.place_of(&path)?.1 == mounted.root).then_some(path)
        })
    }
}

/// Joins two paths. Unlike `Path::join`, it adds no slash before an empty path.
fn join(above: &Path, below: &Path) -> PathBuf {
    if below.as_os_str().is_empty() { above.to_path_buf() } else { above.join(below) }
}

/// The names of a path and its `..`, the last one first.
fn parts(path: &Path) -> Vec<PathBuf> {
    let is_step = |part: &Component<'_>| matches!(part, Component::Normal(_) | Component::ParentDir);
    path.components().rev().filter(is_step).map(|part| part.as_os_str().into()).collect()
}

/// Describes some of the processes that use files below a path. Processes that cannot be read are left out.
pub fn processes_using(path: &Path) -> Vec<String> {
    let Ok(processes) = fs::read_dir("/proc") else { return Vec::new() };
    let processes = processes.flatten().map(|entry| entry.path());
    let processes = processes.filter(|process| {
        process.file_name().is_some_and(|name| name.to_string_lossy().bytes().all(|byte| byte.is_ascii_digit()))
    });
    processes
        .filter(|process| uses_path(process, path))
        .take(USERS_NAMED)
        .map(|process| describe_process(&process))
        .collect()
}

fn uses_path(process: &Path, path: &Path) -> bool {
    let leads_below = |link: PathBuf| fs::read_link(link).is_ok_and(|target| target.starts_with(path));
    let has_open_file =
        || fs::read_dir(process.join("fd")).into_iter().flatten().flatten().any(|fd| leads_below(fd.path()));
    ["cwd", "root", "exe"].iter().any(|name| leads_below(process.join(name))) || has_open_file()
}

fn describe_process(process: &Path) -> String {
    let pid = process.file_name().unwrap_or_default().to_string_lossy();
    let command = fs::read_to_string(process.join("comm")).unwrap_or_default();
    format!("process {pid} {}", command.trim())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_line_of_the_mount_table_is_parsed() {
        let line =
            br"36 35 98:7 /r\040s /mnt/a\040b\011c rw,noatime master:1 shared:2 - ext4 /dev/root ro,data=ordered";
        let mount = MountTableEntry::parse(line).unwrap();
        assert_eq!((mount.device, mount.root.to_str()), ((98, 7), Some("/r s")));
        assert_eq!(mount.point, Path::new("/mnt/a b\tc"));
        assert_eq!((mount.source.as_str(), mount.fstype.as_str()), ("/dev/root", "ext4"));
        assert!(mount.has_option("noatime") && mount.has_option("ro") && !mount.has_option("nosuid"));
        assert_eq!(mount.option_value("data"), Some("ordered"));
        assert_eq!(unescape(br"a\134b\9"), br"a\b\9");
        assert_eq!(MountTableEntry::parse(b""), None);
        assert_eq!(MountTableEntry::parse(b"36 35 98:0 / /x rw - "), None);
    }

    #[test]
    fn the_mount_at_a_path_is_found() {
        let table = MountTable::read().unwrap();
        assert_eq!(table.mount_at(Path::new("/proc")).unwrap().fstype, "proc");
        assert_eq!(table.mount_at(Path::new("/proc/1")), None);
    }

    const TABLE: &[u8] = b"1 0 8:1 / / rw - ext4 /dev/sda1 rw
2 1 8:2 / /srv/a rw - ext4 /dev/hidden rw
3 1 8:3 /sub /srv rw - ext4 /dev/sda3 rw
4 3 8:4 / /srv/b rw - ext4 /dev/below rw
5 4 8:5 / /srv/b rw - ext4 /dev/above rw
6 1 8:1 /etc /mnt/etc rw - ext4 /dev/sda1 rw
";

    #[test]
    fn covered_mounts_do_not_count() {
        let table = MountTable::parse(TABLE);
        let source_at = |path: &str| table.mount_at(Path::new(path)).map(|mount| mount.source.as_str());
        assert_eq!(source_at("/srv"), Some("/dev/sda3"));
        assert_eq!(source_at("/srv/a"), None);
        assert_eq!(source_at("/srv/b"), Some("/dev/above"));
        assert_eq!(source_at("/sr"), None);
    }

    #[test]
    fn the_place_of_a_path_in_its_file_system_is_known() {
        let table = MountTable::parse(TABLE);
        let place = |path: &str| table.place_of(Path::new(path)).unwrap();
        assert_eq!(place("/srv/a/x"), ((8, 3), "/sub/a/x".into()));
        assert_eq!(place("/mnt/etc"), place("/etc"));
        let shown = table.path_shown_by(table.mount_at(Path::new("/mnt/etc")).unwrap());
        assert_eq!(shown, Some("/etc".into()));
    }

    #[test]
    fn links_in_a_path_are_followed() {
        let directory = tempfile::tempdir().unwrap();
        let top = MountTable::default().resolve(directory.path());
        fs::create_dir_all(top.join("deep/m")).unwrap();
        symlink("deep", top.join("short")).unwrap();
        symlink("../short/m", top.join("deep/again")).unwrap();
        symlink("loop", top.join("loop")).unwrap();
        let table = MountTable::default();
        assert_eq!(table.resolve(&top.join("short/m")), top.join("deep/m"));
        assert_eq!(table.resolve(&top.join("short/again/new")), top.join("deep/m/new"));
        assert_eq!(table.resolve(&top.join("loop/x")), top.join("loop/x"));
        assert_eq!(table.resolve(Path::new("/")), Path::new("/"));
    }
}
