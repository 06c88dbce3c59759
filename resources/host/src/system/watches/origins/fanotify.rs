//! The calls to fanotify, and the format of its events (`fanotify(7)`).
//!
//! It asks only for notifications, never for permission events, so no other program waits for this one.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::fanotify::{EventFFlags, Fanotify, InitFlags, MarkFlags, MaskFlags};
use parking_lot::Mutex;
use rustix::fs::{CWD, Mode, OFlags};

use crate::system::files::writers::fanotify_may_kill;
use crate::system::hex::unhex;

/// `FAN_REPORT_DFID_NAME`, which nix lacks: an event has the handle of a directory, and a name in it.
const REPORT_NAMES: InitFlags = InitFlags::from_bits_retain(0xc00);
/// The same events as for inotify, so that this group wakes the agent no more often.
const EVENTS: MaskFlags = MaskFlags::FAN_CREATE
    .union(MaskFlags::FAN_DELETE)
    .union(MaskFlags::FAN_MOVE)
    .union(MaskFlags::FAN_ATTRIB)
    .union(MaskFlags::FAN_CLOSE_WRITE)
    .union(MaskFlags::FAN_ONDIR)
    .union(MaskFlags::FAN_EVENT_ON_CHILD);
/// The size of `struct fanotify_event_metadata`.
const METADATA_BYTES: usize = 24;
/// An event with the longest handle and name.
const EVENT_BYTES_MAX: usize = 440;
/// `FAN_EVENT_INFO_TYPE_DFID_NAME`.
const DIRECTORY_AND_NAME: u8 = 2;

/// Identifies a directory as events do: the ID of its file system, followed by a `struct file_handle`.
pub(super) type DirectoryHandle = Box<[u8]>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FanotifyEvent<'a> {
    /// `pid` is 0 for a process of another PID namespace. The name `.` stands for the directory itself.
    Changed { pid: u32, directory: &'a [u8], name: &'a OsStr },
    /// The kernel's queue was full, or the event cannot be understood.
    Lost,
}

#[derive(Debug)]
pub(super) struct NotificationGroup {
    group: Fanotify,
    /// Has one mark at a time, whose handle `/proc` then shows. `name_to_handle_at` has no safe wrapper.
    probe: Mutex<Fanotify>,
}

impl NotificationGroup {
    /// # Errors
    /// Why this process cannot learn who changes files, as a fragment for users.
    pub(super) fn open() -> Result<Self, String> {
        if fanotify_may_kill() {
            return Err("the agent runs under a system call filter (seccomp), as in most containers".to_owned());
        }
        // Unlimited marks need the same capability as the PIDs of other processes. Without it, all PIDs would be 0.
        let flags = InitFlags::FAN_CLOEXEC | InitFlags::FAN_NONBLOCK | InitFlags::FAN_UNLIMITED_MARKS | REPORT_NAMES;
        let open = || {
            Fanotify::init(flags, EventFFlags::O_RDONLY).map_err(|error| match error {
                Errno::EPERM => "that needs root with CAP_SYS_ADMIN, outside of a user namespace".to_owned(),
                Errno::EINVAL | Errno::ENOSYS => "that needs Linux 5.9 or later, with fanotify".to_owned(),
                other => format!("fanotify is not available: {}", io::Error::from(other)),
            })
        };
        Ok(Self { group: open()?, probe: Mutex::new(open()?) })
    }

    /// Reports the changes in a directory from now on.
    pub(super) fn mark(&self, path: &Path) -> io::Result<DirectoryHandle> {
        let directory = open_directory(path)?;
        let handle = self.handle_of_open(&directory)?;
        self.group.mark(MarkFlags::FAN_MARK_ADD, EVENTS, &directory, Some("."))?;
        Ok(handle)
    }

    /// Fails if `path` no longer leads to that directory. Its mark then stays until the directory is deleted.
    pub(super) fn unmark(&self, path: &Path, handle: &[u8]) -> io::Result<()> {
        let directory = open_directory(path)?;
        if *self.handle_of_open(&directory)? != *handle {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(self.group.mark(MarkFlags::FAN_MARK_REMOVE, EVENTS, &directory, Some("."))?)
    }

    pub(super) fn unmark_all(&self) {
        flush(&self.group);
    }

    pub(super) fn handle_of(&self, path: &Path) -> io::Result<DirectoryHandle> {
        self.handle_of_open(&open_directory(path)?)
    }

    fn handle_of_open(&self, directory: &OwnedFd) -> io::Result<DirectoryHandle> {
        let file_system = rustix::fs::fstatvfs(directory)?.f_fsid;
        let probe = self.probe.lock();
        probe.mark(MarkFlags::FAN_MARK_ADD, MaskFlags::FAN_DELETE_SELF, directory, Some("."))?;
        let description = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", probe.as_fd().as_raw_fd()));
        flush(&probe);
        parse_handle(file_system, &description?).ok_or_else(|| io::ErrorKind::Unsupported.into())
    }

    /// At most this many reads get all events that are pending now.
    pub(super) fn reads_needed(&self, buffer_bytes: usize) -> u64 {
        // The kernel counts only the fixed part of each event.
        let events = rustix::io::ioctl_fionread(&self.group).unwrap_or(0) / METADATA_BYTES as u64;
        events.div_ceil((buffer_bytes / EVENT_BYTES_MAX) as u64)
    }

    pub(super) fn read<'b>(&self, buffer: &'b mut [u8]) -> Vec<FanotifyEvent<'b>> {
        match rustix::io::read(&self.group, &mut *buffer) {
            Ok(length) => parse_events(&buffer[..length]),
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => Vec::new(),
            Err(_) => vec![FanotifyEvent::Lost],
        }
    }
}

impl AsFd for NotificationGroup {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.group.as_fd()
    }
}

fn flush(group: &Fanotify) {
    if let Err(error) = group.mark(MarkFlags::FAN_MARK_FLUSH, MaskFlags::empty(), CWD, None::<&str>) {
        tracing::debug!("cannot remove the fanotify marks: {error}");
    }
}

fn open_directory(path: &Path) -> io::Result<OwnedFd> {
    Ok(rustix::fs::open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)
}

/// Builds the handle of the only mark in a group's `fdinfo`.
pub(super) fn parse_handle(file_system: u64, description: &str) -> Option<DirectoryHandle> {
    let field = |name: &str| description.split_whitespace().find_map(|word| word.strip_prefix(name));
    let (digits, handle_type) = (field("f_handle:")?, u32::from_str_radix(field("fhandle-type:")?, 16).ok()?);
    let bytes = unhex(digits)?;
    let header = [file_system as u32, (file_system >> u32::BITS) as u32, u32::try_from(bytes.len()).ok()?, handle_type];
    Some(header.into_iter().flat_map(u32::to_ne_bytes).chain(bytes).collect())
}

fn number_at(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?))
}

pub(super) fn parse_events(mut bytes: &[u8]) -> Vec<FanotifyEvent<'_>> {
    let mut events = Vec::new();
    while !bytes.is_empty() {
        let length = number_at(bytes, 0).map(|length| length as usize).filter(|length| *length >= METADATA_BYTES);
        let Some((event, rest)) = length.and_then(|length| bytes.split_at_checked(length)) else {
            events.push(FanotifyEvent::Lost);
            break;
        };
        // The event of an overflow has no name.
        events.push(parse_change(event).unwrap_or(FanotifyEvent::Lost));
        bytes = rest;
    }
    events
}

fn parse_change(event: &[u8]) -> Option<FanotifyEvent<'_>> {
    let pid = number_at(event, 20)?;
    // With these flags, an event has one record: four bytes of type and length, the handle, and the name.
    let [DIRECTORY_AND_NAME, _, _, _, record @ ..] = event.get(METADATA_BYTES..)? else { return None };
    let (directory, padded_name) = record.split_at_checked((number_at(record, 8)? as usize).checked_add(16)?)?;
    let name = OsStr::from_bytes(padded_name.split(|byte| *byte == 0).next()?);
    Some(FanotifyEvent::Changed { pid, directory, name })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const DESCRIPTION: &str = "fanotify flags:c23 event-flags:8000\n\
        fanotify ino:2 sdev:800001 mflags:0 mask:400 ignored_mask:0 fhandle-bytes:8 fhandle-type:1 f_handle:020000000a0000ff\n";

    fn event(pid: u32, directory: &[u8], name: &str) -> Vec<u8> {
        let mut bytes = [&[0; 20][..], &pid.to_ne_bytes(), &[DIRECTORY_AND_NAME, 0, 0, 0], directory].concat();
        bytes.extend(name.bytes().chain([0; 3]));
        let length = u32::try_from(bytes.len()).unwrap();
        bytes[..4].copy_from_slice(&length.to_ne_bytes());
        bytes
    }

    #[test]
    fn events_have_the_handle_that_the_description_of_their_mark_gives() {
        let directory = &*parse_handle(7 << 32 | 9, DESCRIPTION).unwrap();
        let mut overflow = vec![0; METADATA_BYTES];
        overflow[..4].copy_from_slice(&24_u32.to_ne_bytes());
        let bytes = [event(41, directory, "motd"), overflow, event(0, directory, ".")].concat();
        let changed = |pid, name| FanotifyEvent::Changed { pid, directory, name: OsStr::new(name) };
        assert_eq!(parse_events(&bytes), [changed(41, "motd"), FanotifyEvent::Lost, changed(0, ".")]);
        assert_eq!(parse_events(&bytes[..30]), [FanotifyEvent::Lost]);
        assert_eq!(parse_handle(1, "fanotify ino:2 sdev:1 mflags:0 mask:400"), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(mgmt_testkit::random::first_seed()),
            ..ProptestConfig::default()
        })]

        #[test]
        fn damaged_bytes_never_vanish_without_an_event(changes: Vec<(prop::sample::Index, u8)>, cut: prop::sample::Index) {
            let mut bytes = event(41, &parse_handle(1, DESCRIPTION).unwrap(), "motd").repeat(3);
            for (at, byte) in changes.into_iter().take(4) {
                *at.get_mut(&mut bytes) = byte;
            }
            prop_assert!(!parse_events(&bytes[..=cut.index(bytes.len())]).is_empty());
        }
    }
}
