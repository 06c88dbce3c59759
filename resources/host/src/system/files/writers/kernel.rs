//! Asks the kernel whether a file is open for writing, in a way that no other program notices.
//!
//! fanotify silently adds no ignore mark to such a file, so the removal of that mark tells. A read lease would tell too,
//! but makes an `open` with `O_NONBLOCK` fail (docs/internals/decisions/0027).

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use nix::errno::Errno;
use nix::sys::fanotify::{EventFFlags, Fanotify, InitFlags, MarkFlags, MaskFlags};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, MemfdFlags, Mode, OFlags, StatxFlags, memfd_create, open, statx};
use rustix::thread::{SecureComputingMode, secure_computing_mode};

/// `FAN_REPORT_FID`, which nix lacks. Such a group needs no privilege, but some file systems refuse its marks.
const UNPRIVILEGED: InitFlags = InitFlags::from_bits_retain(0x200);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KernelAnswer {
    NoWriter,
    /// Some process has a descriptor or a mapping for writing. It may be this one.
    Written,
    Unknown,
}

/// Takes a few microseconds on a local file system.
pub(super) fn ask_kernel(path: &Path) -> KernelAnswer {
    // It stays open, because closing a group may wait for 20 ms.
    static PROBE: OnceLock<Option<WriterProbe>> = OnceLock::new();
    let log = |error: &io::Error| tracing::debug!("cannot ask fanotify for writers of {}: {error}", path.display());
    let probe = PROBE.get_or_init(|| WriterProbe::open().inspect_err(log).ok());
    probe.as_ref().and_then(|probe| probe.ask(path).inspect_err(log).ok()).unwrap_or(KernelAnswer::Unknown)
}

type Device = (u32, u32);

struct WriterProbe {
    group: Fanotify,
    /// Two questions about one file would share a mark. A file system that hangs must not hold up the others.
    turns: Mutex<BTreeMap<Device, Arc<Mutex<()>>>>,
}

pub(crate) fn link_to(file: &impl AsRawFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// Whether this process has a system call filter. Under `SystemCallFilter=@system-service`, using fanotify is fatal.
pub(crate) fn fanotify_may_kill() -> bool {
    secure_computing_mode() == Ok(SecureComputingMode::Filter)
}

impl WriterProbe {
    fn open() -> io::Result<Self> {
        if fanotify_may_kill() {
            return Err(io::Error::other("a system call filter might kill this process for using fanotify"));
        }
        let init = |flags| Fanotify::init(InitFlags::FAN_CLOEXEC | flags, EventFFlags::O_RDONLY);
        let probe = Self { group: init(InitFlags::empty()).or_else(|_| init(UNPRIVILEGED))?, turns: Mutex::default() };
        // No manual promises this behaviour, so the kernel has to show it once.
        let sample = memfd_create("sample", MemfdFlags::CLOEXEC)?;
        let writer = open(link_to(&sample), OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
        match probe.try_mark(&writer)? {
            KernelAnswer::Written => Ok(probe),
            _ => Err(io::Error::other("fanotify missed a writer in a self-test")),
        }
    }

    fn ask(&self, path: &Path) -> io::Result<KernelAnswer> {
        // Both calls then mean the same file, also if it is renamed. This breaks no lease, and ends no lock.
        let file = open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let stat = statx(&file, "", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::empty())?;
        let device = (stat.stx_dev_major, stat.stx_dev_minor);
        let turn = Arc::clone(self.turns.lock().entry(device).or_default());
        let _turn = turn.lock();
        self.try_mark(&file)
    }

    fn try_mark(&self, file: &OwnedFd) -> io::Result<KernelAnswer> {
        let link = link_to(file);
        let mark = |flags| self.group.mark(flags, MaskFlags::FAN_OPEN, CWD, Some(link.as_str()));
        mark(MarkFlags::FAN_MARK_ADD | MarkFlags::FAN_MARK_IGNORED_MASK)?;
        match mark(MarkFlags::FAN_MARK_REMOVE | MarkFlags::FAN_MARK_IGNORED_MASK) {
            Ok(()) => Ok(KernelAnswer::NoWriter),
            Err(Errno::ENOENT) => Ok(KernelAnswer::Written),
            Err(error) => {
                // A mark that stayed would hide the next writer.
                mark(MarkFlags::FAN_MARK_FLUSH)?;
                Err(error.into())
            }
        }
    }
}
