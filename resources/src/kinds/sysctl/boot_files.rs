//! Finds files that set a parameter to another value at boot. They are read as systemd-sysctl and `sysctl --system` do:
//! sorted by name over all directories, of two files with one name only the first, and the last line counts.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io::{ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Fault;
use mgmt_host::system::files::if_present;

use crate::kinds::sysctl::key::{FILE_PREFIX, SysctlKey, same_words};

/// The file that is read last, if it is read at all.
pub(super) const CONFIG_FILE: &str = "/etc/sysctl.conf";
/// The directories with files for the boot. A file hides those of the same name in later directories.
const DIRECTORIES: [&str; 5] =
    ["etc/sysctl.d", "run/sysctl.d", "usr/local/lib/sysctl.d", "usr/lib/sysctl.d", "lib/sysctl.d"];
/// The largest file that is read.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The most files of one directory.
const FILES_MAX: usize = 10_000;

/// A line that undoes a value at boot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BootConflict {
    pub(super) file: PathBuf,
    line: usize,
    /// `None`: the line makes the boot leave the parameter alone.
    value: Option<String>,
}

impl fmt::Display for BootConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{} ", self.file.display(), self.line)?;
        match &self.value {
            Some(value) => write!(f, "sets it to {} at boot", value.escape_debug()),
            None => f.write_str("excludes it at boot"),
        }
    }
}

/// The line that has the last word at boot, if it sets another value. `root` contains the directories. Without systemd,
/// `/etc/sysctl.conf` is read too; systemd needs a link to it.
pub(super) fn find_conflict(
    root: &Path,
    key: &SysctlKey,
    wanted: &str,
    has_systemd: bool,
) -> Result<Option<BootConflict>, Fault> {
    let mut files = later_files(root, &key.file_name())?;
    if !has_systemd {
        files.push(root.join(&CONFIG_FILE[1..]));
    }
    let mut last = None;
    for file in files {
        let Some(text) = read(&file)? else { continue };
        if let Some((line, value)) = last_assignment(&text, key) {
            let file = file.canonicalize().unwrap_or(file);
            last = Some(BootConflict { file, line, value });
        }
    }
    Ok(last.filter(|last| !last.value.as_deref().is_some_and(|value| same_words(value, wanted))))
}

/// The files that are read after the file `name`, in this order.
fn later_files(root: &Path, name: &str) -> Result<Vec<PathBuf>, Fault> {
    let mut files = BTreeMap::new();
    for directory in DIRECTORIES.map(|directory| root.join(directory)) {
        let fault = |error| Fault::path("read", &directory, error);
        let Some(entries) = if_present(fs::read_dir(&directory)).map_err(fault)? else { continue };
        for entry in entries.take(FILES_MAX) {
            let entry = entry.map_err(fault)?;
            let file_name = entry.file_name().to_string_lossy().into_owned();
            let is_later = file_name.as_str() > name && file_name.ends_with(".conf");
            // Each of the files that mgmt writes sets only its own parameter.
            if is_later && !file_name.starts_with(FILE_PREFIX) && entry.path().exists() {
                files.entry(file_name).or_insert(entry.path());
            }
        }
    }
    Ok(files.into_values().collect())
}

/// The text of a file; `None` if it is no file or has just gone.
fn read(path: &Path) -> Result<Option<String>, Fault> {
    let mut bytes = Vec::new();
    let result = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    match result {
        Ok(_) if bytes.len() as u64 > FILE_BYTES_MAX => {
            Err(Fault::path("read", path, format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20)))
        }
        Ok(_) => Ok(Some(String::from_utf8_lossy_owned(bytes))),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => Ok(None),
        Err(error) => Err(Fault::path("read", path, error)),
    }
}

/// The number and the value of the last line that names the parameter. Patterns such as `net.ipv4.conf.*.rp_filter` do
/// not count, because they leave out parameters that have a line of their own.
fn last_assignment(text: &str, key: &SysctlKey) -> Option<(usize, Option<String>)> {
    let lines = text.split('\n').map(str::trim).enumerate();
    let assignments = lines.filter_map(|(number, line)| {
        if line.starts_with(['#', ';']) {
            return None;
        }
        // A hyphen ignores errors. Without a value, it excludes the parameter from patterns and earlier lines.
        let (name, value) = match (line.strip_prefix('-'), line.split_once('=')) {
            (Some(name), None) => (name, None),
            (None, None) => return None,
            (_, Some((name, value))) => (name.strip_prefix('-').unwrap_or(name), Some(value.trim().to_owned())),
        };
        (SysctlKey::parse(name.trim()).as_ref() == Some(key)).then_some((number + 1, value))
    });
    assignments.last()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn key(text: &str) -> SysctlKey {
        SysctlKey::parse(text).unwrap()
    }

    /// The conflict for `net.ipv4.ip_forward` with the value 1 among files with these texts.
    fn conflict(files: &[(&str, &str)], has_systemd: bool) -> Option<String> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            match text.strip_prefix("-> ") {
                Some(target) => symlink(target, path).unwrap(),
                None => fs::write(path, text).unwrap(),
            }
        }
        let top = root.path().canonicalize().unwrap();
        let found = find_conflict(&top, &key("net.ipv4.ip_forward"), "1", has_systemd).unwrap()?;
        Some(found.to_string().replace(top.to_str().unwrap(), ""))
    }

    const ZERO: &str = "net.ipv4.ip_forward=0\n";

    #[test]
    fn a_later_file_undoes_the_value() {
        let shown = |text: &str| Some(text.to_owned());
        assert_eq!(conflict(&[("etc/sysctl.d/50-a.conf", ZERO), ("etc/sysctl.d/99-x", ZERO)], true), None);
        let found = conflict(&[("usr/lib/sysctl.d/99-a.conf", &format!("\n{ZERO}"))], true);
        assert_eq!(found, shown("/usr/lib/sysctl.d/99-a.conf:2 sets it to 0 at boot"));
        let linked = [("etc/sysctl.conf", ZERO), ("etc/sysctl.d/99-sysctl.conf", "-> ../sysctl.conf")];
        assert_eq!(conflict(&linked, true), shown("/etc/sysctl.conf:1 sets it to 0 at boot"));
        assert_eq!(conflict(&linked[..1], true), None, "systemd does not read it without a link");
        assert_eq!(conflict(&linked[..1], false), shown("/etc/sysctl.conf:1 sets it to 0 at boot"));
    }

    #[test]
    fn the_last_file_and_line_count() {
        let one = "net.ipv4.ip_forward=1\n";
        assert_eq!(conflict(&[("etc/sysctl.d/70-a.conf", ZERO), ("run/sysctl.d/80-b.conf", one)], true), None);
        assert_eq!(conflict(&[("etc/sysctl.d/70-a.conf", &format!("{ZERO}{one}"))], true), None);
        for mask in ["", "-> /dev/null"] {
            assert_eq!(conflict(&[("usr/lib/sysctl.d/70-a.conf", ZERO), ("etc/sysctl.d/70-a.conf", mask)], true), None);
        }
        let dangling = [("usr/lib/sysctl.d/70-a.conf", ZERO), ("etc/sysctl.d/70-a.conf", "-> none")];
        assert!(conflict(&dangling, true).is_some(), "a link to nothing hides no file");
    }

    #[test]
    fn lines_are_read_as_people_write_them() {
        let value = |text: &str, name: &str| last_assignment(text, &key(name)).map(|(_, value)| value);
        let forward = "net.ipv4.ip_forward";
        for zero in [
            "net.ipv4.ip_forward = 0",
            "\t-net/ipv4/ip_forward =0\r\n# net.ipv4.ip_forward = 1\r\n",
            "/net/ipv4/ip_forward=0\n;net.ipv4.ip_forward=1",
            "net.ipv4.ip_forward=0\nnet.ipv4.*=1\nnet.ipv4.ip_forward 1\n",
        ] {
            assert_eq!(value(zero, forward), Some(Some("0".to_owned())), "{zero:?}");
        }
        assert_eq!(value("-net.ipv4.ip_forward\n", forward), Some(None));
        // The programs take the byte-order mark as a part of the name, so the line has no effect.
        assert_eq!(value("\u{feff}net.ipv4.ip_forward=0", forward), None);
        let (by_dots, by_slashes) = ("net.ipv4.conf.eth0/1.forwarding", "net/ipv4/conf/eth0.1/forwarding");
        assert_eq!(value(&format!("{by_slashes}=0"), by_dots), Some(Some("0".to_owned())));
    }
}
