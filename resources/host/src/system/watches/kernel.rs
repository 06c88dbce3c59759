//! The only module that uses the `inotify` crate and asks the kernel about directories.
//!
//! It reduces the kernel's answers to a few cases. It knows neither subscriptions nor the trie.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use inotify::{EventMask, Inotify, WatchMask};
use rustix::io::Errno;

pub(super) use inotify::WatchDescriptor;

/// The events for every directory on the way to a path: names that appear, disappear or move, and the end of the
/// directory.
const PATH_EVENTS: WatchMask = WatchMask::CREATE
    .union(WatchMask::DELETE)
    .union(WatchMask::MOVED_FROM)
    .union(WatchMask::MOVED_TO)
    .union(WatchMask::DELETE_SELF)
    .union(WatchMask::MOVE_SELF);

/// The events for a directory with subscribed entries. OPEN, ACCESS, MODIFY and CLOSE_NOWRITE are left out: a check
/// must not trigger itself, and a file is examined only after its writer has closed it.
const ENTRY_EVENTS: WatchMask = PATH_EVENTS.union(WatchMask::ATTRIB).union(WatchMask::CLOSE_WRITE);

/// File systems that other hosts or processes can change without an event from this kernel (`statfs(2)`,
/// `linux/magic.h`).
const REMOTE_FILE_SYSTEMS: [(u32, &str); 9] = [
    (0x6969, "nfs"),
    (0xff53_4d42, "cifs"),
    (0xfe53_4d42, "smb"),
    (0x517b, "smb"),
    (0x0102_1997, "9p"),
    (0x6573_5546, "fuse"),
    (0x00c3_6400, "ceph"),
    (0x5346_414f, "afs"),
    (0x6b41_4653, "afs"),
];

/// How to watch a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WatchMode {
    /// Whether the events for its entries are needed. Otherwise it is only on the way to other paths.
    pub(super) with_entries: bool,
    /// Whether to follow the path if it is a symbolic link.
    pub(super) follow: bool,
}

#[derive(Debug)]
pub(super) enum AddWatchResult {
    /// The directory is watched. Paths that lead to the same inode get the same descriptor.
    Watched(WatchDescriptor),
    /// There is no entry, or no directory, at this path.
    Absent,
    /// The entry is not a directory. It may be a symbolic link.
    NotDirectory,
    /// The directory exists, but may not be read.
    Denied,
    /// The limit for watches is reached.
    Limit,
    /// The directory exists, but the kernel gives this process no inotify instance.
    NoInstance,
}

/// What has happened to a name in a directory, or to the directory itself if the name is empty.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct NameEvent {
    /// The name may refer to another inode now, or to none.
    pub(super) replaced: bool,
    /// A writer has closed the file.
    pub(super) written: bool,
    /// The name may refer to a new directory.
    pub(super) directory: bool,
    /// The kernel has removed the watch, so there will be no more events from it.
    pub(super) watch_ended: bool,
    /// The kernel's queue was full, so events from any watch may be lost.
    pub(super) overflow: bool,
}

impl NameEvent {
    fn of(mask: EventMask) -> Self {
        let replacements = EventMask::CREATE
            | EventMask::DELETE
            | EventMask::MOVED_FROM
            | EventMask::MOVED_TO
            | EventMask::DELETE_SELF
            | EventMask::MOVE_SELF
            | EventMask::UNMOUNT
            | EventMask::IGNORED;
        Self {
            replaced: mask.intersects(replacements),
            written: mask.contains(EventMask::CLOSE_WRITE),
            directory: mask.contains(EventMask::ISDIR) && mask.intersects(EventMask::CREATE | EventMask::MOVED_TO),
            watch_ended: mask.contains(EventMask::IGNORED),
            overflow: mask.contains(EventMask::Q_OVERFLOW),
        }
    }
}

/// Adds and removes the watches of one inotify instance.
#[derive(Debug)]
pub(super) struct KernelWatches {
    /// `None` as long as the kernel gives no instance.
    watches: Option<inotify::Watches>,
    #[cfg(test)]
    pub(super) fake: FakeAnswers,
}

/// Answers that replace those of the kernel in tests, because they are hard to provoke.
#[cfg(test)]
#[derive(Debug)]
pub(super) struct FakeAnswers {
    /// The number of watches, and its limit.
    pub(super) watch_count: usize,
    pub(super) limit: usize,
    /// A directory that may not be read, and a directory on a network file system.
    pub(super) denied: Option<std::path::PathBuf>,
    pub(super) remote: Option<std::path::PathBuf>,
    /// If true, adding the next watch panics.
    pub(super) panic_on_add: bool,
    /// The descriptor of the instance, to read the kernel's information about it.
    pub(super) fd: std::os::fd::RawFd,
}

impl KernelWatches {
    pub(super) fn new(inotify: Option<&Inotify>) -> Self {
        Self {
            watches: inotify.map(Inotify::watches),
            #[cfg(test)]
            fake: FakeAnswers {
                watch_count: 0,
                limit: usize::MAX,
                denied: None,
                remote: None,
                panic_on_add: false,
                fd: inotify.map_or(-1, std::os::fd::AsRawFd::as_raw_fd),
            },
        }
    }

    /// Uses this instance from now on. There was none before.
    pub(super) fn connect(&mut self, inotify: &Inotify) {
        self.watches = Some(inotify.watches());
    }

    /// Watches the directory at `path`. Adds events for an inode but never removes any, because another path may need
    /// them.
    pub(super) fn add(&mut self, path: &Path, mode: WatchMode) -> AddWatchResult {
        self.call(path, mode, WatchMask::MASK_ADD)
    }

    /// Watches the directory at `path` only as part of the way to other paths.
    pub(super) fn reduce(&mut self, path: &Path) -> AddWatchResult {
        self.call(path, WatchMode { with_entries: false, follow: true }, WatchMask::empty())
    }

    fn call(&mut self, path: &Path, mode: WatchMode, flags: WatchMask) -> AddWatchResult {
        #[cfg(test)]
        assert!(!std::mem::take(&mut self.fake.panic_on_add), "a test requested this panic");
        #[cfg(test)]
        match &self.fake {
            fake if fake.watch_count >= fake.limit => return AddWatchResult::Limit,
            fake if fake.denied.as_deref() == Some(path) => return AddWatchResult::Denied,
            _ => {}
        }
        let follow = if mode.follow { WatchMask::empty() } else { WatchMask::DONT_FOLLOW };
        let mask = if mode.with_entries { ENTRY_EVENTS } else { PATH_EVENTS };
        let Some(watches) = &mut self.watches else { return look_at(path, mode.follow) };
        match watches.add(path, mask | flags | follow | WatchMask::ONLYDIR | WatchMask::EXCL_UNLINK) {
            Ok(descriptor) => AddWatchResult::Watched(descriptor),
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::NOTDIR) => AddWatchResult::NotDirectory,
                // Without an errno, the path contained a zero byte.
                None | Some(Errno::NOENT | Errno::LOOP | Errno::NAMETOOLONG) => AddWatchResult::Absent,
                Some(Errno::NOSPC | Errno::NOMEM) => AddWatchResult::Limit,
                Some(_) => AddWatchResult::Denied,
            },
        }
    }

    /// Removes a watch. The kernel may already have removed it.
    pub(super) fn remove(&mut self, descriptor: WatchDescriptor) {
        drop(self.watches.as_mut().map(|watches| watches.remove(descriptor)));
    }

    /// The type of the file system at `path`, if others can change it without an event.
    #[cfg_attr(not(test), expect(clippy::unused_self, reason = "tests replace the answer"))]
    pub(super) fn remote(&self, path: &Path) -> Option<&'static str> {
        #[cfg(test)]
        if self.fake.remote.as_deref() == Some(path) {
            return Some("nfs");
        }
        let status = rustix::fs::statfs(path).ok()?;
        // The field's width and sign differ between architectures; magic numbers have 32 bits.
        let magic = status.f_type as u32;
        REMOTE_FILE_SYSTEMS.iter().find(|(known, _)| *known == magic).map(|(_, name)| *name)
    }
}

/// What adding a watch would find at `path`, if there were an inotify instance.
fn look_at(path: &Path, follow: bool) -> AddWatchResult {
    let metadata = if follow { std::fs::metadata(path) } else { std::fs::symlink_metadata(path) };
    match metadata {
        Ok(metadata) if metadata.is_dir() => AddWatchResult::NoInstance,
        Ok(_) => AddWatchResult::NotDirectory,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => AddWatchResult::Denied,
        Err(_) => AddWatchResult::Absent,
    }
}

/// The target of the symbolic link at `path`; `None` if there is no link.
pub(super) fn read_link(path: &Path) -> Option<PathBuf> {
    std::fs::read_link(path).ok()
}

/// How many reads into a buffer of this size get all events that are pending now.
pub(super) fn reads_needed(inotify: &Inotify, buffer_bytes: usize) -> io::Result<u64> {
    /// An event with the longest name. A read may leave that much of the buffer unused.
    const EVENT_BYTES_MAX: usize = 16 + 4096;
    Ok(rustix::io::ioctl_fionread(inotify)?.div_ceil((buffer_bytes - EVENT_BYTES_MAX) as u64))
}

/// Reads pending events once and passes each on: the watch's number, what has happened, and the name.
pub(super) fn read_events(
    inotify: &mut Inotify,
    buffer: &mut [u8],
    mut handle: impl FnMut(i32, NameEvent, &OsStr),
) -> io::Result<()> {
    match inotify.read_events(buffer) {
        Ok(events) => {
            for event in events {
                let name = event.name.unwrap_or_else(|| OsStr::new(""));
                handle(event.wd.get_watch_descriptor_id(), NameEvent::of(event.mask), name);
            }
            Ok(())
        }
        Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Ok(()),
        Err(error) => Err(error),
    }
}
