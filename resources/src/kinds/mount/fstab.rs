//! Edits the entry of one mount point in `/etc/fstab`. All other lines stay as they are.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Fault;
use mgmt_host::system::lines::TextLines;
use mgmt_host::system::lines::change::TextChange;
use mgmt_host::system::paths::mount_table::MountTable;
use mgmt_host::system::paths::normalize_path;
use mgmt_host::system::paths::unescape;

use crate::kinds::file::edited::sleep::PartScope;
use crate::kinds::file::edited::{EditedVersion, FileEdit};

/// What to mount, and how.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MountSpec {
    pub(crate) device: String,
    pub(crate) fstype: String,
    pub(crate) options: Vec<String>,
}

/// The wanted entry of a mount point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FstabEntry {
    pub(super) path: PathBuf,
    /// `None`: there should be no entry.
    pub(super) spec: Option<MountSpec>,
    /// The fifth and sixth field: dump frequency and order of file system checks. `None` is not managed.
    pub(super) numbers: [Option<u64>; 2],
}

impl FileEdit for FstabEntry {
    fn new_version(&self, before: Option<&[u8]>) -> Result<Option<EditedVersion>, Fault> {
        let mut lines = TextLines::parse(before.unwrap_or_default());
        let numbers = self.find_lines(&lines)?;
        let (difference, change) = match (numbers.as_slice(), &self.spec) {
            ([], None) => return Ok(None),
            (_, None) => {
                lines.remove(|number, _| numbers.contains(&number));
                ("in /etc/fstab, wanted absent", "removed from /etc/fstab")
            }
            ([], Some(spec)) => {
                let path = escape(&self.path.to_string_lossy());
                lines.insert(lines.count(), &[&entry_text(spec, &path, &self.last_fields(&[]))]);
                ("not in /etc/fstab", "written into /etc/fstab")
            }
            ([number], Some(spec)) => {
                let fields = lines.texts(*number, number + 1).next().map(fields).unwrap_or_default();
                let rest = fields.get(4..).unwrap_or_default();
                // At boot, `auto` cannot find the type of a file system without a disk.
                let known_type = fields.get(2).filter(|_| spec.fstype == "auto" && has_device(spec, &fields[0]));
                let spec = &MountSpec { fstype: known_type.unwrap_or(&spec.fstype).clone(), ..spec.clone() };
                if is_equivalent(spec, &fields) && self.has_numbers(rest) {
                    return Ok(None);
                }
                lines.replace(*number, &entry_text(spec, &fields[1], &self.last_fields(rest)));
                ("its entry in /etc/fstab differs", "set in /etc/fstab")
            }
            (numbers, Some(_)) => {
                let line_numbers: Vec<String> = numbers.iter().map(|number| (number + 1).to_string()).collect();
                let why = format!(
                    "/etc/fstab has several lines for {}: {}. Keep only one of them",
                    self.path.display(),
                    line_numbers.join(", ")
                );
                return Err(Fault::new(why));
            }
        };
        Ok(Some(EditedVersion { after: lines.into_bytes(), difference, change }))
    }
}

/// The mount points in the new text.
struct MountPoints(BTreeSet<PathBuf>);

impl PartScope for FstabEntry {
    fn is_concerned_by(&self, change: &TextChange<'_>) -> bool {
        let listed = change.summary(|change| MountPoints(change.new_lines().filter_map(mount_point).collect()));
        // Without a line that spells it, any other one may reach the mount point through symbolic links.
        let is_spelled = listed.0.contains(&self.path);
        change
            .changed_lines()
            .iter()
            .filter_map(|line| mount_point(line))
            .any(|point| !is_spelled || point == self.path)
    }
}

impl FstabEntry {
    /// The options of the present entry in this text.
    pub(super) fn present_options(path: &Path, text: &[u8]) -> Result<Vec<String>, Fault> {
        let lines = TextLines::parse(text);
        let numbers = Self { path: path.to_owned(), spec: None, numbers: [None; 2] }.find_lines(&lines)?;
        let options = numbers.first().and_then(|number| fields(lines.text(*number)).get(3).map(|it| unescaped(it)));
        Ok(options.iter().flat_map(|options| options.split(',')).map(str::to_owned).collect())
    }

    /// Whether the fields after the options have the wanted numbers. A missing field counts as 0.
    fn has_numbers(&self, rest: &[String]) -> bool {
        let (present, _) = split_comment(rest);
        let number = |index: usize| present.get(index).map_or(Some(0), |field| field.parse::<u64>().ok());
        self.numbers.iter().enumerate().all(|(index, wanted)| wanted.is_none() || *wanted == number(index))
    }

    /// The text after the options, given the present fields there.
    fn last_fields(&self, rest: &[String]) -> String {
        if self.numbers == [None, None] && !rest.is_empty() {
            return rest.join(" ");
        }
        let (present, comment) = split_comment(rest);
        let mut fields = present.to_vec();
        fields.resize(present.len().max(self.numbers.len()), "0".to_owned());
        for (field, wanted) in fields.iter_mut().zip(self.numbers) {
            if let Some(wanted) = wanted {
                *field = wanted.to_string();
            }
        }
        [fields.as_slice(), comment].concat().join(" ")
    }

    /// The numbers of the lines with this mount point. If there are none, those that reach it through symbolic links.
    fn find_lines(&self, lines: &TextLines<'_>) -> Result<Vec<usize>, Fault> {
        let same_text = lines.positions(|line| mount_point(line).is_some_and(|point| point == self.path));
        if !same_text.is_empty() {
            return Ok(same_text);
        }
        let table = MountTable::read()?;
        let path = table.resolve(&self.path);
        Ok(lines.positions(|line| mount_point(line).is_some_and(|point| table.resolve(&point) == path)))
    }
}

/// The text of an entry. `path` is escaped. `rest` is the last two fields: dump frequency and order of file system
/// checks.
fn entry_text(spec: &MountSpec, path: &str, rest: &str) -> String {
    format!("{} {path} {} {} {rest}", escape(&spec.device), spec.fstype, escape(&spec.options_text()))
}

/// Whether an entry says what is wanted, in whatever spelling.
fn is_equivalent(spec: &MountSpec, fields: &[String]) -> bool {
    let [device, _, fstype, rest @ ..] = fields else { return false };
    let options = rest.first().map(String::as_str).map(unescaped).unwrap_or_default();
    has_device(spec, device) && *fstype == spec.fstype && comparable(&options) == comparable(&spec.options_text())
}

fn has_device(spec: &MountSpec, field: &str) -> bool {
    unescaped(field).replace('"', "") == spec.device.replace('"', "")
}

fn unescaped(field: &str) -> String {
    String::from_utf8_lossy(&unescape(field.as_bytes())).into_owned()
}

/// Sorts options by what they decide. Those that may override each other, as in `user,exec`, keep their order.
fn comparable(options: &str) -> Vec<&str> {
    let mut options: Vec<_> = options.split(',').filter(|option| !matches!(*option, "" | "defaults")).collect();
    if !options.iter().any(|option| matches!(*option, "user" | "users" | "owner" | "group")) {
        options.sort_by_key(|option| match option.split('=').next().unwrap_or(option).trim_start_matches("no") {
            "rw" => "ro",
            "async" => "sync",
            "soft" => "hard",
            "relatime" | "strictatime" => "atime",
            name => name,
        });
    }
    options
}

/// Splits fields before the first one that starts a comment.
fn split_comment(fields: &[String]) -> (&[String], &[String]) {
    fields.split_at(fields.iter().position(|field| field.starts_with('#')).unwrap_or(fields.len()))
}

fn fields(line: &[u8]) -> Vec<String> {
    String::from_utf8_lossy(line).split_ascii_whitespace().map(str::to_owned).collect()
}

/// The mount point of a line; `None` for comments, swap and incomplete lines.
fn mount_point(line: &[u8]) -> Option<PathBuf> {
    let mut fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
    fields.next().filter(|first| !first.starts_with(b"#"))?;
    let point = PathBuf::from(OsString::from_vec(unescape(fields.next()?)));
    point.is_absolute().then(|| normalize_path(&point))
}

/// Writes spaces and other special characters as a backslash with three octal digits.
fn escape(text: &str) -> String {
    let mut out = String::new();
    for c in text.chars() {
        match c {
            ' ' | '\t' | '\n' | '\\' | '#' => out.push_str(&format!("\\{:03o}", u32::from(c))),
            c => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::file::edited::sleep::tests::{
        TestPart, assert_narrow_scope_is_caught, assert_no_change_is_missed,
    };
    use crate::kinds::mount::fstab::MountSpec;

    fn entry(exists: bool) -> FstabEntry {
        let options = vec!["ro".to_owned(), "noatime".to_owned()];
        let spec = exists.then(|| MountSpec { device: "/dev/b".to_owned(), fstype: "ext4".to_owned(), options });
        FstabEntry { path: "/mnt/a b".into(), spec, numbers: [None, None] }
    }

    fn edited(entry: &FstabEntry, before: &str) -> String {
        match entry.new_version(Some(before.as_bytes())) {
            Ok(None) => "=".to_owned(),
            Ok(Some(version)) => {
                assert_eq!(entry.new_version(Some(&version.after)), Ok(None), "a second time changes nothing");
                String::from_utf8(version.after).unwrap()
            }
            Err(fault) => fault.to_string(),
        }
    }

    #[test]
    fn only_options_that_override_each_other_have_an_order() {
        assert_eq!(comparable("nodev,defaults,size=1m,ro"), comparable("ro,size=1m,nodev"));
        for (one, other) in [("ro,rw", "rw,ro"), ("exec,noexec", "noexec,exec"), ("user,exec", "exec,user")] {
            assert_ne!(comparable(one), comparable(other));
        }
    }

    #[test]
    fn only_the_line_of_the_mount_point_changes() {
        let other = "# x /mnt/a\\040b y z\nLABEL=r\t/  ext4 defaults 0 1";
        let line = "/dev/b /mnt/a\\040b ext4 ro,noatime 0 0\n";
        assert_eq!(edited(&entry(true), other), format!("{other}\n{line}"));
        assert_eq!(edited(&entry(true), &line.replace(' ', "\t")), "=");
        let old = "UUID=1  /mnt/a\\040b/ xfs defaults 1 2\nz /z";
        assert_eq!(edited(&entry(true), old), "/dev/b /mnt/a\\040b/ ext4 ro,noatime 1 2\nz /z");
        assert_eq!(edited(&entry(false), old), "z /z");
        assert_eq!(edited(&entry(false), other), "=");
        let twice = edited(&entry(true), &format!("{line}\n{line}"));
        assert_eq!(twice, "/etc/fstab has several lines for /mnt/a b: 1, 3. Keep only one of them");
    }

    #[test]
    fn an_equivalent_entry_stays_as_it_is() {
        for same in [
            "/dev/b  /mnt/a\\040b/\text4 defaults,ro,noatime",
            "/dev/b /mnt/a\\040b ext4 ro,noatime 0 2\r\n",
            "\"/dev/b\" //mnt/./a\\040b ext4 ro,noatime 0 2",
        ] {
            assert_eq!(edited(&entry(true), same), "=", "{same}");
        }
        let windows = edited(&entry(true), "/dev/a /mnt/a\\040b ext4\r\n# end\r\n");
        assert_eq!(windows, "/dev/b /mnt/a\\040b ext4 ro,noatime 0 0\r\n# end\r\n");
    }

    #[test]
    fn an_entry_is_found_through_a_link() {
        let directory = tempfile::tempdir().unwrap();
        let top = MountTable::default().resolve(directory.path());
        std::fs::create_dir(top.join("deep")).unwrap();
        std::os::unix::fs::symlink("deep", top.join("short")).unwrap();
        let entry = FstabEntry { path: top.join("short/m"), spec: None, numbers: [None, None] };
        let line = format!("tmpfs {}/deep/m tmpfs defaults 0 0\n", top.display());
        assert_eq!(edited(&entry, &format!("{line}x /x y z\n")), "x /x y z\n");
    }

    #[test]
    fn only_given_numbers_are_managed() {
        let line = |rest: &str| format!("/dev/b /mnt/a\\040b ext4 ro,noatime{rest}\n");
        let with = |numbers| FstabEntry { numbers, ..entry(true) };
        assert_eq!(edited(&with([Some(1), Some(2)]), ""), line(" 1 2"));
        assert_eq!(edited(&with([None, Some(2)]), &line(" 1 0 # why")), line(" 1 2 # why"));
        assert_eq!(edited(&with([None, Some(2)]), &line(" # why")), line(" 0 2 # why"));
        assert_eq!(edited(&with([Some(0), None]), &line(" 1 2")), line(" 0 2"));
        assert_eq!(edited(&with([None, Some(2)]), &line(" 1 2")), "=");
        assert_eq!(edited(&with([Some(0), Some(0)]), &line("")), "=");
    }

    #[test]
    fn a_sleeping_part_misses_no_change() {
        let bed = crate::bed::TestBed::new();
        std::fs::create_dir(bed.path("@")).unwrap();
        std::os::unix::fs::symlink("@", bed.path("link")).unwrap();
        let lines = [("a", "@"), ("b", "@/"), ("#a", "@"), ("a", "link"), ("a", "other"), ("#", "other")]
            .map(|(device, point)| format!("{device} {} ext4 defaults", bed.path(point).display()));
        let lines = lines.each_ref().map(String::as_str);
        let part = |spec| TestPart::of(FstabEntry { path: bed.path("@"), spec, numbers: [None; 2] });
        let spec = MountSpec { device: "a".into(), fstype: "ext4".into(), options: Vec::new() };
        assert_no_change_is_missed(&[part(Some(spec)), part(None)], &lines);
        assert_narrow_scope_is_caught(part(None), "@", &lines);
    }
}
