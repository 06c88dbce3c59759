//! Checks the members of an archive before anything is written: names, targets of links, and number of members. Pure.
//!
//! The path of an accepted member is relative, has only plain names, and is not that of the marker file. An accepted
//! link leads to a path below the same directory, whatever else the archive contains. Must not know the archive
//! formats.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Fault;

use crate::kinds::archive::marker::MARKER_FILE;

/// The limit for members of one archive; a whole distribution has a quarter of it.
pub(super) const MEMBERS_MAX: u64 = 2_000_000;
/// The limit for a path in an archive, and for the target of a link.
pub(super) const PATH_BYTES_MAX: usize = 4096;
/// The limit for one name, as in the kernel.
const NAME_BYTES_MAX: usize = 255;
/// How deep directories may be nested. Removing them takes a file descriptor for each level.
const DEPTH_MAX: usize = 150;
/// How many of the lost files a message names.
const NAMED_FILES_MAX: usize = 3;
/// The start of the names of files in which macOS keeps attributes of the file beside it.
const MACOS_ATTRIBUTES_PREFIX: &[u8] = b"._";
/// How much of a member's name is shown in a message.
const SHOWN_CHARS_MAX: usize = 200;

/// A member as the archive describes it. None of it is checked yet.
#[derive(Debug, Clone, Default)]
pub(super) struct RawMember {
    pub(super) name: Vec<u8>,
    pub(super) member_type: MemberType,
    /// The target of a link.
    pub(super) target: Vec<u8>,
    pub(super) mode: u32,
    /// Seconds since 1970; `None` if the archive has no time.
    pub(super) modified: Option<i64>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum MemberType {
    #[default]
    File,
    Directory,
    Symlink,
    /// A hard link to an earlier file.
    Hardlink,
    /// A type that is never unpacked, with its description for messages.
    Unsupported(&'static str),
}

/// A member that was checked and may be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ArchiveMember {
    /// Relative to the target directory; empty for that directory itself.
    pub(super) path: PathBuf,
    pub(super) entry: NewEntry,
    pub(super) modified: Option<i64>,
}

/// What to create for a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum NewEntry {
    /// A file with these permission bits.
    File(u32),
    /// A directory with these permission bits.
    Directory(u32),
    /// A symbolic link to this target.
    Symlink(PathBuf),
    /// A hard link to the member at this path.
    Hardlink(PathBuf),
}

/// Checks the members of one archive, one after the other.
#[derive(Debug)]
pub(super) struct MemberChecker {
    /// How many leading names are removed from every path.
    pub(super) strip: usize,
    /// Whether set-user-id and set-group-id bits are allowed.
    pub(super) setuid: bool,
    /// Whether members keep their group's write access. Others never do, except in a sticky directory.
    pub(super) lets_group_write: bool,
    member_count: u64,
    /// Files that are skipped because `strip` removes their whole path: their number, and the first names.
    skipped_count: u64,
    skipped_names: Vec<String>,
}

impl MemberChecker {
    pub(super) const fn new(strip: usize, setuid: bool) -> Self {
        Self { strip, setuid, lets_group_write: false, member_count: 0, skipped_count: 0, skipped_names: Vec::new() }
    }

    /// Checks a member. `None`: it is skipped, because `strip` removes its whole path.
    ///
    /// # Errors
    /// The member is unsafe. The fault names it.
    pub(super) fn check(&mut self, raw: &RawMember) -> Result<Option<ArchiveMember>, Fault> {
        self.member_count += 1;
        if self.member_count > MEMBERS_MAX {
            return Err(Fault::new(format!("the archive has more than {MEMBERS_MAX} members")));
        }
        let member = self.check_member(raw).map_err(|why| member_fault(&raw.name, &why))?;
        if member.is_none() && raw.member_type != MemberType::Directory {
            let name = raw.name.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
            if !name.starts_with(MACOS_ATTRIBUTES_PREFIX) {
                self.skipped_count += 1;
                if self.skipped_names.len() < NAMED_FILES_MAX {
                    self.skipped_names.push(format!("'{}'", printable_name(&raw.name)));
                }
            }
        }
        Ok(member)
    }

    /// Checks, after the last member, that `strip` has not skipped any files.
    ///
    /// # Errors
    /// Files were skipped. The fault names some of them.
    pub(super) fn check_nothing_skipped(&self) -> Result<(), Fault> {
        let more = match self.skipped_count - self.skipped_names.len() as u64 {
            0 if self.skipped_count == 0 => return Ok(()),
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let (strip, names) = (self.strip, self.skipped_names.join(", "));
        Err(Fault::new(format!(
            "strip {strip} removes the whole path of {names}{more}, which would be lost. Lower `strip`, or set \
             `drop` to skip such files"
        )))
    }

    fn check_member(&self, raw: &RawMember) -> Result<Option<ArchiveMember>, String> {
        let names = relative_names(&raw.name)?;
        if names.is_empty() && raw.member_type != MemberType::Directory {
            return Err("it has no name".to_owned());
        }
        let Some(path) = self.strip_names(&names) else { return Ok(None) };
        // Only a directory can be the target directory itself.
        if path.as_os_str().is_empty() && raw.member_type != MemberType::Directory {
            return Ok(None);
        }
        if path == Path::new(MARKER_FILE) {
            return Err("this name is reserved for mgmt's marker file".to_owned());
        }
        let mode = raw.mode & if self.lets_group_write { !0o002 } else { !0o022 };
        let entry = match raw.member_type {
            MemberType::File if raw.mode & 0o6000 != 0 && !self.setuid => {
                return Err(format!("it has the mode {:04o}, and setuid is not set", raw.mode & 0o7777));
            }
            MemberType::File => NewEntry::File(mode & 0o6777),
            MemberType::Directory if raw.mode & 0o1000 != 0 => NewEntry::Directory(raw.mode & 0o1777),
            MemberType::Directory => NewEntry::Directory(mode & 0o777),
            MemberType::Symlink => NewEntry::Symlink(contained_target(&path, &raw.target)?),
            MemberType::Hardlink => {
                let target = self.strip_names(&relative_names(&raw.target)?);
                let target = target.filter(|target| *target != path && !target.as_os_str().is_empty());
                NewEntry::Hardlink(target.ok_or("it is a hard link to a file that is not unpacked")?)
            }
            MemberType::Unsupported(description) => return Err(format!("it is {description}")),
        };
        Ok(Some(ArchiveMember { path, entry, modified: raw.modified }))
    }

    /// Removes the leading names from a path; `None` if no name is left. The top directory of the archive is kept.
    fn strip_names(&self, names: &[&OsStr]) -> Option<PathBuf> {
        if self.strip == 0 {
            return Some(names.iter().collect());
        }
        names
            .get(self.strip..)
            .filter(|rest| !rest.is_empty() || names.len() == self.strip)
            .map(|rest| rest.iter().collect())
    }
}

/// Splits a relative path into its names. Skips `.`, and refuses `..`.
fn relative_names(path: &[u8]) -> Result<Vec<&OsStr>, String> {
    if path.len() > PATH_BYTES_MAX {
        return Err(format!("its path has more than {PATH_BYTES_MAX} bytes"));
    }
    if path.contains(&0) {
        return Err("its path contains a NUL byte".to_owned());
    }
    if path.starts_with(b"/") {
        return Err("its path is absolute".to_owned());
    }
    let names: Vec<&[u8]> = path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).collect();
    if names.contains(&&b".."[..]) {
        return Err("its path leads out of the directory (..)".to_owned());
    }
    if names.iter().any(|name| name.len() > NAME_BYTES_MAX) {
        return Err(format!("a name in its path has more than {NAME_BYTES_MAX} bytes"));
    }
    if names.len() > DEPTH_MAX {
        return Err(format!("it is nested more than {DEPTH_MAX} directories deep"));
    }
    Ok(names.into_iter().map(OsStr::from_bytes).collect())
}

/// The target of a symbolic link at `path`, if it is certainly below the same directory. `..` is allowed only at the
/// start, where it leaves real directories. Further on, it would go up from wherever another link has led.
fn contained_target(path: &Path, target: &[u8]) -> Result<PathBuf, String> {
    const LEADS_OUT: &str = "it is a symbolic link that could lead out of the directory";
    if target.is_empty() || target.len() > PATH_BYTES_MAX || target.contains(&0) {
        return Err("it is a symbolic link without a valid target".to_owned());
    }
    if target.starts_with(b"/") {
        return Err(LEADS_OUT.to_owned());
    }
    let parts: Vec<&[u8]> = target.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).collect();
    let up = parts.iter().take_while(|part| **part == b"..").count();
    let depth = path.components().count().saturating_sub(1);
    if up > depth || parts[up..].contains(&&b".."[..]) {
        return Err(LEADS_OUT.to_owned());
    }
    Ok(OsStr::from_bytes(target).into())
}

/// A failure of one member.
pub(super) fn member_fault(name: &[u8], why: &dyn std::fmt::Display) -> Fault {
    Fault::new(format!("cannot unpack member '{}': {why}", printable_name(name)))
}

/// A name that is safe to print: shortened, with control characters escaped.
fn printable_name(name: &[u8]) -> String {
    let text = String::from_utf8_lossy(name);
    let mut out = String::new();
    for c in text.chars().take(SHOWN_CHARS_MAX) {
        if c.is_control() { out.extend(c.escape_default()) } else { out.push(c) }
    }
    if text.chars().nth(SHOWN_CHARS_MAX).is_some() {
        out.push('…');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::archive::marker::MARKER_FILE;

    fn raw(name: &str, member_type: MemberType, target: &str) -> RawMember {
        RawMember { name: name.into(), member_type, target: target.into(), mode: 0o755, modified: None }
    }

    fn admitted(strip: usize, raw: &RawMember) -> String {
        match MemberChecker::new(strip, false).check(raw) {
            Ok(None) => "skipped".to_owned(),
            Ok(Some(ArchiveMember { path, entry, .. })) => match entry {
                NewEntry::Symlink(target) | NewEntry::Hardlink(target) => {
                    format!("{} -> {}", path.display(), target.display())
                }
                NewEntry::File(mode) | NewEntry::Directory(mode) => format!("{} {mode:o}", path.display()),
            },
            Err(fault) => fault.to_string().split("': ").nth(1).unwrap().to_owned(),
        }
    }

    #[test]
    fn paths_may_not_lead_up() {
        let file = |name: &str| admitted(0, &raw(name, MemberType::File, ""));
        assert_eq!(file("./a//b/./c"), "a/b/c 755");
        assert_eq!(file("..a/b.."), "..a/b.. 755");
        for wrong in ["..", "a/../b", "a/..", "./.."] {
            assert_eq!(file(wrong), "its path leads out of the directory (..)", "{wrong}");
        }
        assert_eq!(file("/etc/passwd"), "its path is absolute");
        assert_eq!(file("a\0b"), "its path contains a NUL byte");
        assert_eq!(file("./"), "it has no name");
        assert_eq!(file(MARKER_FILE), "this name is reserved for mgmt's marker file");
        assert_eq!(file(&"x/".repeat(DEPTH_MAX + 1)), "it is nested more than 150 directories deep");
        assert_eq!(file(&"x".repeat(256)), "a name in its path has more than 255 bytes");
        assert_eq!(file(&"x/".repeat(PATH_BYTES_MAX)), "its path has more than 4096 bytes");
    }

    #[test]
    fn names_are_stripped_from_the_beginning() {
        let file = |strip, name: &str| admitted(strip, &raw(name, MemberType::File, ""));
        assert_eq!(file(1, "tool-1.4/bin/tool"), "bin/tool 755");
        assert_eq!(file(2, "tool-1.4/readme"), "skipped");
        assert_eq!(file(3, "tool-1.4/readme"), "skipped");
        assert_eq!(admitted(1, &raw("tool-1.4/", MemberType::Directory, "")), " 755");
        assert_eq!(admitted(1, &raw("t/b", MemberType::Hardlink, "t/a")), "b -> a");
        assert_eq!(
            admitted(1, &raw("t/b", MemberType::Hardlink, "a")),
            "it is a hard link to a file that is not unpacked"
        );
    }

    #[test]
    fn links_may_not_lead_out_of_the_directory() {
        let link = |name: &str, target: &str| admitted(0, &raw(name, MemberType::Symlink, target));
        for (name, target) in [("a", "b"), ("d/e/a", "../../b"), ("d/a", "./../x/y"), ("a", ".")] {
            assert_eq!(link(name, target), format!("{name} -> {target}"));
        }
        // With `l -> d/deep`, `l/..` is d, not the top: only leading `..` parts go up from where the link is.
        for (name, target) in
            [("a", "/etc"), ("a", ".."), ("d/a", "../.."), ("d/e/a", "x/../../../.."), ("d/a", "b/../c")]
        {
            assert_eq!(link(name, target), "it is a symbolic link that could lead out of the directory", "{target}");
        }
        assert_eq!(link("a", ""), "it is a symbolic link without a valid target");
    }

    #[test]
    fn set_id_bits_and_devices_are_refused() {
        let file = RawMember { mode: 0o104_755, ..raw("bin/su\u{1b}", MemberType::File, "") };
        let fault = MemberChecker::new(0, false).check(&file).unwrap_err().to_string();
        let wanted = "cannot unpack member 'bin/su\\u{1b}': it has the mode 4755, and setuid is not set";
        assert_eq!(fault, wanted);
        let allowed = MemberChecker::new(0, true).check(&file).unwrap().unwrap();
        assert_eq!(allowed.entry, NewEntry::File(0o4755));
        let sticky = RawMember { mode: 0o7777, ..raw("d", MemberType::Directory, "") };
        assert_eq!(admitted(0, &sticky), "d 1777");
        let open = RawMember { mode: 0o777, ..raw("d", MemberType::Directory, "") };
        assert_eq!(admitted(0, &open), "d 755");
        let shared = MemberChecker { lets_group_write: true, ..MemberChecker::new(0, false) }.check(&open);
        assert_eq!(shared.unwrap().unwrap().entry, NewEntry::Directory(0o775));
        assert_eq!(admitted(0, &raw("null", MemberType::Unsupported("a device"), "")), "it is a device");
    }
}
