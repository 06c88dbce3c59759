//! Finds files of the service that another user could change, and so run commands as root.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use mgmt_base::diagnostic::Escaped;
use mgmt_host::shell::quoted_if_needed;

/// Why one of these files, or its directory, must not be used, with the command that corrects it.
pub fn untrusted_file(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> Option<String> {
    paths.into_iter().find_map(|path| {
        // The reader of a missing file reports it.
        let (path, Ok(real)) = (path.as_ref(), path.as_ref().canonicalize()) else { return None };
        let mut directories = [path.parent(), real.parent()].into_iter().flatten();
        write_access(path, false).or_else(|| directories.find_map(|directory| write_access(directory, true)))
    })
}

/// Whether only its owner can enter this directory, and no other user can replace it.
pub fn is_private_directory(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|found| found.is_dir() && found.mode() & 0o077 == 0)
        && untrusted_file([path]).is_none()
}

/// Whether this is an own file within that directory. If the directory is private, the file's mode does not matter.
pub fn is_own_file_in(path: &Path, directory: &Path) -> bool {
    let real = path.canonicalize().ok().zip(directory.canonicalize().ok());
    path.starts_with(directory)
        && real.is_some_and(|(file, directory)| file.starts_with(directory))
        && path.metadata().is_ok_and(|file| file.uid() == rustix::process::geteuid().as_raw())
}

fn write_access(path: &Path, is_parent: bool) -> Option<String> {
    let (Ok(file), own) = (path.metadata(), rustix::process::geteuid().as_raw()) else { return None };
    let name = Escaped(&path.to_string_lossy()).to_string();
    let word = quoted_if_needed(&name);
    // In a sticky directory, no user can replace the file of another one.
    let is_sticky = is_parent && file.mode() & 0o1000 != 0;
    if ![0, own].contains(&file.uid()) {
        let owner = if own == 0 { "root".to_owned() } else { own.to_string() };
        return Some(format!("{name} belongs to user {}, who could change it. Run: chown {owner} {word}", file.uid()));
    }
    (file.mode() & 0o022 != 0 && !is_sticky)
        .then(|| format!("{name} is writable by other users. Run: chmod go-w {word}"))
}
