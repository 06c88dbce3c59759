//! Finds processes that have a file open for writing, so that it is not read while it is incomplete.
//!
//! The kernel tells this only in `/proc`. Writers on another machine are not found, and without root only those of the
//! same user.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, StatxFlags, statx};
use rustix::process::{Flock, FlockType, fcntl_getlk};

/// A process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherProcess {
    /// Its number; 0 if it is in another namespace.
    pub pid: u32,
    /// The name of its program.
    pub name: String,
}

impl OtherProcess {
    pub(crate) fn with_pid(pid: u32) -> Self {
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_else(|_| "another program".into());
        Self { pid, name: name.trim().replace(char::is_control, "?") }
    }

    /// Whether it has started this process, directly or not. It then probably waits for it.
    pub fn is_ancestor(&self) -> bool {
        let parent = |pid: &u32| {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
            stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok().filter(|parent| *parent > 0)
        };
        std::iter::successors(parent(&std::process::id()), parent).any(|pid| pid == self.pid)
    }
}

impl fmt::Display for OtherProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (process {})", self.name, self.pid)
    }
}

/// A file that is open for writing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileWriter {
    /// The file, as it was asked for.
    pub path: PathBuf,
    /// The process that has it open.
    pub process: OtherProcess,
    descriptor: PathBuf,
}

impl FileWriter {
    /// Whether it still has the file open.
    pub fn is_open(&self) -> bool {
        regular_file_id(&self.descriptor).is_some_and(|id| Some(id) == regular_file_id(&self.path))
    }
}

impl fmt::Display for FileWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is still being written by {}", self.path.display(), self.process)
    }
}

/// The device and inode of a regular file. It does not ask the server of a network file system, which may hang.
fn regular_file_id(path: &Path) -> Option<(u32, u32, u64)> {
    let file = statx(CWD, path, AtFlags::STATX_DONT_SYNC | AtFlags::NO_AUTOMOUNT, StatxFlags::INO).ok()?;
    let is_regular = FileType::from_raw_mode(file.stx_mode.into()) == FileType::RegularFile;
    is_regular.then_some((file.stx_dev_major, file.stx_dev_minor, file.stx_ino))
}

/// The process that holds a write lock on this file. Shared locks do not count: any reader can take one.
pub(crate) fn lock_holder(path: &Path) -> Option<OtherProcess> {
    // A pipe or a lease would block the opening. The watches take no notice of a file that is only read.
    let file = rustix::fs::open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let conflict = fcntl_getlk(file, &Flock::from(FlockType::ReadLock)).ok()??;
    // The lock of an open file description has the process -1.
    Some(OtherProcess::with_pid(conflict.pid.map_or(0, |pid| pid.as_raw_nonzero().get().max(0).unsigned_abs())))
}

/// The other processes that write one of these files. Checks every open file of the machine, a few microseconds each.
pub fn find_writers<'p>(paths: impl IntoIterator<Item = &'p PathBuf>) -> Vec<FileWriter> {
    let files: BTreeMap<_, _> = paths.into_iter().filter_map(|path| Some((regular_file_id(path)?, path))).collect();
    if files.is_empty() {
        return Vec::new();
    }
    // A process may end at any time, and those of other users cannot be read.
    let entries = |directory: &str| std::fs::read_dir(directory).into_iter().flatten().flatten();
    let pids = entries("/proc").filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let writers_in = |pid: u32| {
        let files = &files;
        entries(&format!("/proc/{pid}/fd")).filter_map(move |entry| {
            let descriptor = entry.path();
            let path = (*files.get(&regular_file_id(&descriptor)?)?).clone();
            // The permissions of the link are those of the descriptor.
            let is_written = Mode::from_raw_mode(rustix::fs::lstat(&descriptor).ok()?.st_mode).contains(Mode::WUSR);
            is_written.then(|| FileWriter { path, process: OtherProcess::with_pid(pid), descriptor })
        })
    };
    pids.filter(|pid| *pid != std::process::id()).flat_map(writers_in).collect()
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn only_a_process_that_writes_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let (written, read) = (folder.path().join("written"), folder.path().join("read"));
        std::fs::write(&read, "").unwrap();
        let mut command = Command::new("cat");
        command.stdin(Stdio::piped()).stdout(File::create(&written).unwrap()).stderr(File::open(&read).unwrap());
        let mut child = command.spawn().unwrap();
        drop(command);
        // Children of other tests have our descriptors for a moment.
        let mut writers = find_writers([&written, &read]);
        writers.retain(|writer| writer.process.pid == child.id());
        assert_eq!(writers.iter().map(|writer| &writer.path).collect::<Vec<_>>(), [&written]);
        assert!(writers[0].is_open() && !writers[0].process.is_ancestor());
        child.wait().unwrap();
        assert!(!writers[0].is_open());
    }
}
