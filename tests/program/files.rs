//! Under default settings, no file is lost and nobody gains access to one.

mod access;
mod backups;
mod properties;
mod trees;

use std::os::unix::fs::MetadataExt as _;

use crate::site::SiteDirectory;

/// The permission bits of these paths in octal, with spaces between them.
fn modes(host: &SiteDirectory, paths: &str) -> String {
    let mode = |path| format!("{:o}", host.path(path).symlink_metadata().unwrap().mode() & 0o7777);
    paths.split(' ').map(mode).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_converged(host: &SiteDirectory) {
    let plan = host.ok("plan .");
    assert!(!plan.contains("would"), "{plan}");
}
