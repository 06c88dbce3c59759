//! Names temporary files, and removes those that a killed process has left behind.
//!
//! Files that another running process writes are left alone. This process creates a temporary file in a directory only
//! after the directory has been cleaned, so it never removes its own files. This module must not know what is written.
//!
//! Remote file systems are not cleaned: neither locks nor process IDs tell whether a writer on another machine is
//! alive.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use mgmt_host::system::files::{OWN_TEMP_PREFIX, TEMP_PREFIX};
use mgmt_host::system::paths::resolver::ResolveError;
use parking_lot::Mutex;
use rustix::fs::{AtFlags, Dir, FileType, FlockOperation, Mode, OFlags, flock, openat, statat, unlinkat};
use rustix::io::Errno;
use rustix::process::{Pid, geteuid, getpid, test_kill_process};

/// The prefix of the directories in which archives are unpacked. The next run removes those of an interrupted one.
pub(crate) const UNPACK_PREFIX: &str = ".mgmt-unpack-";
/// The prefix of the drafts of `mgmt edit`. They hold the work of a person, so only that person removes them.
pub const DRAFT_PREFIX: &str = ".mgmt-edit-";
/// The number of directories that are remembered as clean. Leftover files in any further directory stay until the next
/// start. Cleaning a directory twice could remove a file that this process is writing.
const CLEANED_DIRECTORIES_MAX: usize = 65_536;

static TEMP_COUNTER: AtomicU64 = AtomicU64::new(0);
/// The directories that this process has cleaned. Kept as text, because every file asks and comparing paths part by
/// part is slow. The lock is held during a cleaning, so that no file is created in the directory meanwhile.
static CLEANED_DIRECTORIES: Mutex<BTreeSet<OsString>> = Mutex::new(BTreeSet::new());

/// A name that no other temporary file of this process has.
pub(super) fn temp_name() -> String {
    format!("{}{}", *OWN_TEMP_PREFIX, TEMP_COUNTER.fetch_add(1, Ordering::Relaxed))
}

/// Whether this is the name of a temporary file of any mgmt process.
pub(super) fn is_temporary(name: &OsStr) -> bool {
    writer_pid(name).is_some()
}

/// Whether mgmt, Puppet or a package manager works under this name for a while, so that a purge has to leave it alone.
pub(super) fn is_in_use(name: &OsStr) -> bool {
    let name_bytes = name.as_bytes();
    // rpm adds a semicolon and eight hexadecimal digits.
    let is_of_rpm =
        name_bytes.iter().nth_back(8) == Some(&b';') && name_bytes.iter().rev().take(8).all(u8::is_ascii_hexdigit);
    is_temporary(name)
        || name_bytes.starts_with(UNPACK_PREFIX.as_bytes())
        || name_bytes.starts_with(DRAFT_PREFIX.as_bytes())
        || name_bytes.ends_with(b".dpkg-new")
        || name_bytes.ends_with(b".dpkg-tmp")
        || is_of_rpm
        || is_draft_of_ruby(name)
}

/// Ruby adds `DATE-PID-RANDOM` to the name of a file that it replaces. Dumps have such names too, so it has to run.
fn is_draft_of_ruby(name: &OsStr) -> bool {
    let mut parts = name.as_bytes().rsplitn(3, |byte| *byte == b'-').skip(1);
    let pid = parts.next().and_then(|digits| str::from_utf8(digits).ok()?.parse::<u32>().ok());
    let has_date = parts.next().and_then(<[u8]>::last_chunk::<8>).is_some_and(|it| it.iter().all(u8::is_ascii_digit));
    let program = pid.filter(|_| has_date).and_then(|pid| std::fs::read_link(format!("/proc/{pid}/exe")).ok());
    program.is_some_and(|path| path.file_name().is_some_and(|name| name.as_bytes().starts_with(b"ruby")))
}

/// The process ID in the name of a temporary file.
fn writer_pid(name: &OsStr) -> Option<Pid> {
    let (pid, counter) = name.to_str()?.strip_prefix(TEMP_PREFIX)?.split_once('-')?;
    counter.parse::<u64>().ok()?;
    Pid::from_raw(pid.parse().ok().filter(|pid| *pid > 0)?)
}

/// Removes leftover temporary files from a directory, once in the life of this process. `open` is called only if the
/// directory has not been cleaned. A failure is logged and affects nothing else.
pub(super) fn clean_directory<D: AsFd>(directory: &Path, open: impl FnOnce() -> Result<D, ResolveError>) {
    let mut cleaned = CLEANED_DIRECTORIES.lock();
    if cleaned.contains(directory.as_os_str()) || cleaned.len() >= CLEANED_DIRECTORIES_MAX {
        return;
    }
    match open().and_then(|fd| Ok(remove_stale_temps(directory, &fd)?)) {
        // The directory does not exist yet, so there is nothing to clean.
        Err(error) if error.is_missing() => {}
        Err(error) => tracing::debug!("cannot look for leftover temporary files in {}: {error}", directory.display()),
        Ok(()) => {
            cleaned.insert(directory.as_os_str().to_owned());
        }
    }
}

fn remove_stale_temps(directory: &Path, fd: &impl AsFd) -> Result<(), Errno> {
    for entry in Dir::read_from(fd)? {
        let entry = entry?;
        let name = Path::new(OsStr::from_bytes(entry.file_name().to_bytes()));
        let Some(writer) = writer_pid(name.as_os_str()) else { continue };
        // Keeps the file locked until it is removed. A writer that has just created it finds it locked or gone.
        let Some(_lock) = lock_if_stale(fd, name, writer) else { continue };
        match unlinkat(fd, name, AtFlags::empty()) {
            Ok(()) => tracing::info!("removed the leftover temporary file {}", directory.join(name).display()),
            Err(error) => tracing::debug!("cannot remove {}: {error}", directory.join(name).display()),
        }
    }
    Ok(())
}

/// Returns `Some` if the file belongs to this user and its writer is dead, with a lock on it if it is a regular file.
///
/// The writer of a regular file holds a lock on it. For a symbolic link, the name contains the writer's process ID.
/// This process has not written here yet, so a file with its own ID comes from an earlier process.
fn lock_if_stale(directory: &impl AsFd, name: &Path, writer: Pid) -> Option<Option<OwnedFd>> {
    let stat = statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
    if stat.st_uid != geteuid().as_raw() {
        return None;
    }
    match FileType::from_raw_mode(stat.st_mode) {
        FileType::Symlink => (writer == getpid() || test_kill_process(writer) == Err(Errno::SRCH)).then_some(None),
        FileType::RegularFile => {
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let file = openat(directory, name, flags, Mode::empty()).ok()?;
            flock(&file, FlockOperation::NonBlockingLockExclusive).ok()?;
            Some(Some(file))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leftover_file_stays_locked_during_its_removal() {
        let directory = tempfile::tempdir().unwrap();
        let name = Path::new(".mgmt~1-1");
        let file = std::fs::File::create(directory.path().join(name)).unwrap();
        let fd = std::fs::File::open(directory.path()).unwrap();
        let try_lock = || flock(&file, FlockOperation::NonBlockingLockExclusive);
        let lock = lock_if_stale(&fd, name, getpid()).unwrap();
        assert_eq!(try_lock(), Err(Errno::WOULDBLOCK), "the writer sees that the file is locked");
        drop(lock);
        assert_eq!(try_lock(), Ok(()));
        assert!(lock_if_stale(&fd, name, getpid()).is_none());
    }
}
