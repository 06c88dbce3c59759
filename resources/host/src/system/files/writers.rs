//! Finds processes that have a file open for writing, so that it is not read while it is incomplete.
//!
//! The kernel tells whether there is one. A search of `/proc` reads every descriptor of the machine, so it only names a
//! writer, or stands in where the kernel's answer does not help. Writers on another machine are not found.

mod kernel;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use mgmt_engine::Clock;
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, StatxFlags, statx};
use rustix::process::{Flock, FlockType, fcntl_getlk};

use kernel::{KernelAnswer, ask_kernel};
pub(crate) use kernel::{fanotify_may_kill, link_to};

/// A program that has written nothing for this long only keeps the file open, as some daemons do for good.
const SILENCE_TIME: Duration = Duration::from_secs(30);
/// The kernel reports a close before it stops counting the writer, and a new child has our descriptors for a moment. So
/// a writer counts only if it outlasts these delays.
const CLOSING_DELAYS: [Duration; 3] = [Duration::from_micros(200), Duration::from_millis(1), Duration::from_millis(4)];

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
        this_process_and_ancestors().skip(1).any(|pid| pid == self.pid)
    }
}

fn this_process_and_ancestors() -> impl Iterator<Item = u32> {
    std::iter::successors(Some(std::process::id()), |pid| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok().filter(|parent| *parent > 0)
    })
}

impl fmt::Display for OtherProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (process {})", self.name, self.pid)
    }
}

/// The processes that do not count as writers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IgnoredWriters {
    ThisProcess,
    /// A program that has started mgmt waits for it, and has finished a temporary file that it passes.
    AncestorsToo,
}

/// A file that is open for writing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileWriter {
    /// The file, as it was asked for.
    pub path: PathBuf,
    /// The process and its descriptor. `/proc` shows none for a mapping, another PID namespace, or without root for
    /// another user.
    holder: Option<(OtherProcess, PathBuf)>,
    is_searched: bool,
}

impl FileWriter {
    /// Whether it still has the file open.
    pub fn is_open(&self) -> bool {
        match &self.holder {
            Some((_, descriptor)) => {
                is_for_writing(descriptor)
                    && regular_file_id(descriptor).is_some_and(|id| Some(id) == regular_file_id(&self.path))
            }
            None => ask_kernel(&self.path) == KernelAnswer::Written,
        }
    }

    /// Whether a start still has to wait. A writer without a name may be the caller, outside of a container.
    pub fn delays_start(&self) -> bool {
        self.is_open() && (self.holder.is_some() || recent_write(&self.path).is_some())
    }

    /// Searches `/proc` for the process, unless that has been done.
    pub fn find_name(&mut self) {
        find_names(std::slice::from_mut(self));
    }

    /// The process, as far as it is known.
    pub fn program(&self) -> String {
        self.holder.as_ref().map_or_else(|| "another program".to_owned(), |(process, _)| process.to_string())
    }
}

impl fmt::Display for FileWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is still being written by {}", self.path.display(), self.program())
    }
}

/// When the file was last written, unless that is [`SILENCE_TIME`] ago.
pub(crate) fn recent_write(path: &Path) -> Option<SystemTime> {
    let age = |time| Clock::wall().duration_since(time).unwrap_or_else(|ahead| ahead.duration());
    path.metadata().and_then(|file| file.modified()).ok().filter(|time| age(*time) < SILENCE_TIME)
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

/// Whether the kernel rules out a writer. Never waits or searches.
pub(crate) fn has_no_writer(path: &Path) -> bool {
    ask_kernel(path) == KernelAnswer::NoWriter
}

/// Works also for a file that has been replaced or deleted. `None` if the kernel cannot tell.
pub fn has_writer(file: &File) -> Option<bool> {
    let answer = ask_kernel(Path::new(&kernel::link_to(file)));
    (answer != KernelAnswer::Unknown).then_some(answer == KernelAnswer::Written)
}

/// Whether the kernel knows of a writer that is not just closing the file. Sleeps for a few milliseconds if there is one.
pub fn has_lasting_writer(path: &Path) -> bool {
    let is_written = || ask_kernel(path) == KernelAnswer::Written;
    is_written()
        && CLOSING_DELAYS.into_iter().all(|delay| {
            std::thread::sleep(delay);
            is_written()
        })
}

pub(crate) fn is_written_by_this_process(path: &PathBuf) -> bool {
    !search([path], [std::process::id()]).is_empty()
}

/// One writer for each of these files that has any. It may lack its name. May block.
pub fn find_writers<'p>(paths: impl IntoIterator<Item = &'p PathBuf>, ignored: IgnoredWriters) -> Vec<FileWriter> {
    let ask = |path: &'p PathBuf| Some((path, ask_kernel(path))).filter(|(_, it)| *it != KernelAnswer::NoWriter);
    let mut answers: Vec<_> =
        paths.into_iter().filter(|path| regular_file_id(path).is_some()).filter_map(ask).collect();
    for delay in CLOSING_DELAYS {
        if answers.iter().any(|(_, answer)| *answer == KernelAnswer::Written) {
            std::thread::sleep(delay);
            answers = answers.into_iter().filter_map(|(path, _)| ask(path)).collect();
        }
    }
    if answers.is_empty() {
        return Vec::new();
    }
    let ignored = match ignored {
        IgnoredWriters::ThisProcess => vec![std::process::id()],
        IgnoredWriters::AncestorsToo => this_process_and_ancestors().collect(),
    };
    // The kernel does not tell whether there is a second writer beside an ignored one.
    let held = search(answers.iter().map(|(path, _)| *path), ignored.iter().copied());
    let (unclear, written): (Vec<_>, Vec<_>) = answers
        .into_iter()
        .partition(|(path, answer)| *answer == KernelAnswer::Unknown || held.iter().any(|it| it.path == **path));
    let unnamed =
        written.into_iter().map(|(path, _)| FileWriter { path: path.clone(), holder: None, is_searched: false });
    unnamed.chain(search(unclear.into_iter().map(|(path, _)| path), all_processes_but(&ignored))).collect()
}

/// The writers of files that a command has read at its start, with their names. May block.
pub fn writers_at_start<'p>(paths: impl IntoIterator<Item = &'p PathBuf>) -> Vec<FileWriter> {
    let mut writers = find_writers(paths, IgnoredWriters::AncestorsToo);
    find_names(&mut writers);
    writers.retain(|writer| writer.holder.is_some() || recent_write(&writer.path).is_some());
    writers
}

fn find_names(writers: &mut [FileWriter]) {
    let unnamed = writers.iter().filter(|writer| !writer.is_searched).map(|writer| &writer.path);
    let named = search(unnamed, all_processes_but(&[std::process::id()]));
    for writer in writers.iter_mut().filter(|writer| !writer.is_searched) {
        writer.holder = named.iter().find(|it| it.path == writer.path).and_then(|it| it.holder.clone());
        writer.is_searched = true;
    }
}

/// A process may end at any time, and those of other users cannot be read.
fn readable_entries(directory: String) -> impl Iterator<Item = std::fs::DirEntry> {
    std::fs::read_dir(directory).into_iter().flatten().flatten()
}

fn all_processes_but(ignored: &[u32]) -> impl Iterator<Item = u32> {
    let pids = readable_entries("/proc".to_owned()).filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| !ignored.contains(pid))
}

/// The permissions of a link in `/proc` are those of its descriptor.
fn is_for_writing(descriptor: &Path) -> bool {
    rustix::fs::lstat(descriptor).is_ok_and(|link| Mode::from_raw_mode(link.st_mode).contains(Mode::WUSR))
}

/// The first writer of each file among these processes. Each of their descriptors takes a few microseconds.
fn search<'p>(paths: impl IntoIterator<Item = &'p PathBuf>, pids: impl IntoIterator<Item = u32>) -> Vec<FileWriter> {
    let mut files: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (id, path) in paths.into_iter().filter_map(|path| Some((regular_file_id(path)?, path))) {
        files.entry(id).or_default().push(path.clone());
    }
    let descriptors_of = |pid| readable_entries(format!("/proc/{pid}/fd")).map(move |entry| (pid, entry.path()));
    let (mut descriptors, mut writers) = (pids.into_iter().flat_map(descriptors_of), Vec::new());
    while !files.is_empty()
        && let Some((pid, descriptor)) = descriptors.next()
    {
        let id = regular_file_id(&descriptor).filter(|id| files.contains_key(id) && is_for_writing(&descriptor));
        for path in id.and_then(|id| files.remove(&id)).unwrap_or_default() {
            let holder = Some((OtherProcess::with_pid(pid), descriptor.clone()));
            writers.push(FileWriter { path, holder, is_searched: true });
        }
    }
    writers
}
