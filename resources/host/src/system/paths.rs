//! Paths as text, and where they lead.

pub mod glob;
pub mod mount_table;
mod real;
pub mod remote_mounts;
pub mod resolver;

use std::path::{Path, PathBuf};

pub use real::RealPaths;

/// The paths that a command or another text may name, normalised. Relative ones start at `directory`. Most words of a
/// text are no paths, and lead to results that do not exist.
pub fn paths_in_text<'a>(text: &'a str, directory: Option<&'a Path>) -> impl Iterator<Item = PathBuf> + 'a {
    let words = text.split(|c: char| c.is_whitespace() || "'\"`;|&()<>=,:".contains(c));
    words.filter(|word| !word.trim_matches(['.', '/']).is_empty()).filter_map(move |word| match directory {
        _ if word.starts_with('/') => Some(normalize_path(Path::new(word))),
        Some(directory) if !word.starts_with('-') => Some(normalize_path(&directory.join(word))),
        _ => None,
    })
}

/// Directories of the file system hierarchy standard and of systemd, which many packages ship and many users share.
/// Without `/usr` if the directory also exists beside it. Sorted.
const SHARED_DIRECTORIES: [&str; 50] = [
    "/",
    "/bin",
    "/boot",
    "/etc",
    "/etc/apt",
    "/etc/apt/apt.conf.d",
    "/etc/bash_completion.d",
    "/etc/cron.d",
    "/etc/cron.daily",
    "/etc/default",
    "/etc/init.d",
    "/etc/logrotate.d",
    "/etc/modprobe.d",
    "/etc/pam.d",
    "/etc/profile.d",
    "/etc/security",
    "/etc/skel",
    "/etc/ssl",
    "/etc/sudoers.d",
    "/etc/sysctl.d",
    "/etc/systemd",
    "/etc/systemd/system",
    "/etc/systemd/user",
    "/etc/tmpfiles.d",
    "/etc/udev",
    "/etc/udev/rules.d",
    "/home",
    "/lib",
    "/lib/systemd",
    "/lib/systemd/system",
    "/lib/systemd/user",
    "/lib/tmpfiles.d",
    "/lib64",
    "/mnt",
    "/opt",
    "/root",
    "/run",
    "/sbin",
    "/srv",
    "/tmp",
    "/usr",
    "/usr/local",
    "/usr/share",
    "/usr/share/doc",
    "/usr/share/man",
    "/var",
    "/var/cache",
    "/var/lib",
    "/var/log",
    "/var/spool",
];

/// Whether many packages and users share this directory, so that it belongs to none of them. `path` has no `/usr` in
/// front of directories that also exist beside it.
#[must_use]
pub fn is_shared_directory(path: &[u8]) -> bool {
    SHARED_DIRECTORIES.binary_search_by(|shared| shared.as_bytes().cmp(path)).is_ok()
}

/// Decodes a path of a mount table, in which spaces, tabs, newlines and backslashes are written as a backslash and three
/// octal digits.
pub fn unescape(field: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((first, tail)) = rest.split_first() {
        let octal = |digits: &[u8]| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok();
        match (first, tail.get(..3).and_then(octal)) {
            (b'\\', Some(byte)) => {
                out.push(byte);
                rest = &tail[3..];
            }
            _ => {
                out.push(*first);
                rest = tail;
            }
        }
    }
    out
}

/// Whether a path is below the root directory and [`normalize_path`] would leave it as it is.
pub fn is_normalized(path: &Path) -> bool {
    let mut parts = path.as_os_str().as_encoded_bytes().split(|byte| *byte == b'/');
    path.has_root() && parts.next().is_some() && parts.all(|part| !matches!(part, b"" | b"." | b".."))
}

/// Whether `path` is `directory` or below it: [`Path::starts_with`], but several times faster for normalised paths.
pub fn is_within(path: &Path, directory: &Path) -> bool {
    if !is_normalized(path) || !is_normalized(directory) {
        return path.starts_with(directory);
    }
    let rest = path.as_os_str().as_encoded_bytes().strip_prefix(directory.as_os_str().as_encoded_bytes());
    matches!(rest, Some([] | [b'/', ..]))
}

/// Whether the paths are equal or one contains the other.
pub fn overlap(one: &Path, other: &Path) -> bool {
    is_within(one, other) || is_within(other, one)
}

/// The directory and the name of a normalised path, several times faster than [`Path::parent`]. The root directory is its
/// own directory, with an empty name.
pub fn split_path(path: &Path) -> (&Path, &std::ffi::OsStr) {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;
    let bytes = path.as_os_str().as_bytes();
    let Some(slash) = bytes.iter().rposition(|byte| *byte == b'/') else { return (Path::new(""), path.as_os_str()) };
    (Path::new(OsStr::from_bytes(&bytes[..slash.max(1)])), OsStr::from_bytes(&bytes[slash + 1..]))
}

/// Normalises a path by its text alone: absolute, `..` resolved, without `.`, empty parts and a trailing slash.
pub fn normalize_path(path: &Path) -> PathBuf {
    use std::path::Component;
    if is_normalized(path) {
        return path.to_owned();
    }
    let mut out = PathBuf::from("/");
    for part in path.components() {
        match part {
            Component::ParentDir => {
                out.pop();
            }
            Component::Normal(name) => out.push(name),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortcuts_agree_with_the_standard_library() {
        let parts = ["", "/", "a", ".", "..", "/b", "/.c"];
        for number in 0..parts.len().pow(5) {
            let text: String = (0..5).map(|place| parts[number / parts.len().pow(place) % parts.len()]).collect();
            // The dot keeps the shortcut from being taken.
            let normal = normalize_path(Path::new(&format!("/./{text}")));
            assert_eq!(normalize_path(Path::new(&text)).as_os_str(), normal.as_os_str());
            assert_eq!(is_normalized(Path::new(&text)), text != "/" && normal.as_os_str() == text.as_str(), "{text}");
            for other in ["/", "/a", "/b", "/a/b", "/aa", "/b/", "a"].map(Path::new) {
                assert_eq!(is_within(Path::new(&text), other), Path::new(&text).starts_with(other), "{text}");
                assert_eq!(is_within(other, Path::new(&text)), other.starts_with(&text), "{text}");
            }
            assert_eq!(
                split_path(&normal),
                (normal.parent().unwrap_or(&normal), normal.file_name().unwrap_or_default())
            );
        }
    }

    #[test]
    fn the_table_of_shared_directories_can_be_searched() {
        assert!(SHARED_DIRECTORIES.is_sorted());
        assert!(is_shared_directory(b"/srv") && !is_shared_directory(b"/srv/web"));
    }

    #[test]
    fn commands_name_paths() {
        let found = |command: &str, directory: Option<&str>| -> Vec<String> {
            let paths = paths_in_text(command, directory.map(Path::new));
            paths.map(|path| path.display().to_string()).collect()
        };
        assert_eq!(found("python3 /srv/report.py >>/var/log/x 2>&1; ls", None), ["/srv/report.py", "/var/log/x"]);
        assert_eq!(found("sh -e jobs/b.sh .", Some("/srv")), ["/srv/sh", "/srv/jobs/b.sh"]);
        assert_eq!(found("lowerdir=/a:/b,upperdir=/c", None), ["/a", "/b", "/c"]);
    }
}
