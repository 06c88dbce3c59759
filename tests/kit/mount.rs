//! A mount for the time of a test.

use std::path::PathBuf;

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

/// A file system of 64 KiB in memory, mounted until this is dropped. Only root can mount.
pub struct TestMount(pub PathBuf);

impl TestMount {
    pub fn at(path: PathBuf) -> Self {
        std::fs::create_dir_all(&path).unwrap();
        mount("none", &path, "tmpfs", MountFlags::empty(), Some(c"size=64k")).expect("this user may mount");
        Self(path)
    }
}

impl Drop for TestMount {
    fn drop(&mut self) {
        unmount(&self.0, UnmountFlags::DETACH).unwrap();
    }
}
