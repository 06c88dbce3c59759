//! Small real file systems that can lose power, be filled, or become read-only. They are removed after their test.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use mgmt_testkit::wait::wait_until;
use rustix::fs::FallocateFlags;

use crate::tools::directory::LabDirectory;

/// Other programs may take that much while a disk is being filled.
const WRITTEN_FILLER_BYTES: u64 = 64 << 20;

/// The types of file systems, each with the smallest image that mkfs accepts or a test needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileSystemKind {
    Ext4,
    Xfs,
}

impl FileSystemKind {
    const fn mebibytes(self) -> u32 {
        match self {
            Self::Ext4 => 64,
            Self::Xfs => 320,
        }
    }
}

/// Runs a program that must succeed.
#[track_caller]
fn run(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output().unwrap();
    assert!(output.status.success(), "{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// A mounted file system, unmounted when dropped.
pub(crate) struct LabMount(PathBuf);

impl LabMount {
    /// Mounts with these arguments of mount(8) at `point`, which is created if it is missing.
    pub(crate) fn new(arguments: &[&str], point: &Path) -> Self {
        if !point.exists() {
            fs::create_dir(point).unwrap();
        }
        run("mount", &[arguments, &[point.to_str().unwrap()]].concat());
        Self(point.to_owned())
    }

    /// A file system in memory of this size.
    pub(crate) fn memory(point: &Path, mebibytes: u32) -> Self {
        Self::new(&["-t", "tmpfs", "-o", &format!("mode=755,size={mebibytes}m"), "mgmt-lab"], point)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    pub(crate) fn read_only(&self, yes: bool) {
        let how = if yes { "remount,ro" } else { "remount,rw" };
        // A remount fails while any process has a file open for writing there. A child that another test is starting
        // holds our files until it executes its program. Agents must be idle before they are suspended.
        wait_until("the file system can be remounted", || {
            let output = Command::new("mount").args(["-o", how]).arg(&self.0).output().unwrap();
            let busy = String::from_utf8_lossy(&output.stderr).contains("busy");
            assert!(output.status.success() || busy, "{output:?}");
            output.status.success()
        });
    }
}

impl Drop for LabMount {
    fn drop(&mut self) {
        let unmount = |lazily: &[&str]| Command::new("umount").args(lazily).arg(&self.0).output().unwrap();
        if std::thread::panicking() {
            // If the test has failed, a process may still use it.
            unmount(&["-l"]);
            return;
        }
        // As with a remount. A disk that is only unmounted lazily would stay without power.
        wait_until("the file system can be unmounted", || unmount(&[]).status.success());
    }
}

/// A real file system on a loop device, with its image in memory.
pub(crate) struct LabDisk {
    // Unmounted in this order.
    mounted: Option<LabMount>,
    image: PathBuf,
    _store: LabMount,
    point: PathBuf,
}

impl Drop for LabDisk {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.unmount();
        }
    }
}

impl LabDisk {
    /// Creates a file system in a scratch directory and mounts it.
    pub(crate) fn new(scratch: &LabDirectory, kind: FileSystemKind) -> Self {
        Self::with_size(scratch, kind, kind.mebibytes())
    }

    /// The same with this size. It takes memory only for written data.
    pub(crate) fn with_size(scratch: &LabDirectory, kind: FileSystemKind, mebibytes: u32) -> Self {
        let store = LabMount::memory(&scratch.path("store"), mebibytes + 8);
        let image = store.path().join("image");
        fs::File::create(&image).unwrap().set_len(u64::from(mebibytes) << 20).unwrap();
        let name = image.to_str().unwrap();
        match kind {
            FileSystemKind::Ext4 => {
                run("mkfs.ext4", &["-q", "-m", "0", "-E", "lazy_itable_init=0,lazy_journal_init=0", name])
            }
            FileSystemKind::Xfs => run("mkfs.xfs", &["-q", name]),
        }
        let mut disk = Self { mounted: None, image, _store: store, point: scratch.path("disk") };
        disk.mount();
        disk
    }

    fn mount(&mut self) {
        self.mounted = Some(LabMount::new(&["-o", "loop", self.image.to_str().unwrap()], &self.point));
    }

    pub(crate) fn path(&self) -> &Path {
        &self.point
    }

    pub(crate) fn read_only(&self, yes: bool) {
        self.mounted.as_ref().unwrap().read_only(yes);
    }

    /// Cuts the power: unsynced data is lost, and every access fails from now on.
    pub(crate) fn cut_power(&self) {
        run("xfs_io", &["-x", "-c", "shutdown", self.point.to_str().unwrap()]);
    }

    fn unmount(&mut self) {
        self.mounted = None;
        // The mount namespace of another test may have a copy of the mount, which keeps the file system alive and without
        // power. Removing the mount point ends such copies.
        fs::remove_dir(&self.point).unwrap();
        wait_until("the loop device is free", || {
            Command::new("losetup").arg("-j").arg(&self.image).output().unwrap().stdout.is_empty()
        });
    }

    /// Restores the power. No process may have files open there.
    pub(crate) fn restore_power(&mut self) {
        self.unmount();
        self.mount();
    }

    fn filler(&self) -> PathBuf {
        self.point.join("filler")
    }

    /// Fills the file system to the last block.
    pub(crate) fn fill(&self) {
        let mut filler = fs::OpenOptions::new().create(true).append(true).open(self.filler()).unwrap();
        // Blocks that are only reserved take no time, and no memory in the image.
        let space = rustix::fs::fstatvfs(&filler).unwrap();
        if let Some(bytes @ 1..) = (space.f_bavail * space.f_frsize).checked_sub(WRITTEN_FILLER_BYTES) {
            rustix::fs::fallocate(&filler, FallocateFlags::empty(), filler.metadata().unwrap().len(), bytes).unwrap();
        }
        for piece in [1 << 20, 4096, 512] {
            // Some write errors for lack of space show only at the sync.
            while filler.write_all(&vec![b'x'; piece]).is_ok() {}
            let _full = filler.sync_all();
        }
    }

    /// Frees the space again.
    pub(crate) fn free_space(&self) {
        fs::remove_file(self.filler()).unwrap();
        run("sync", &["-f", self.point.to_str().unwrap()]);
    }
}
