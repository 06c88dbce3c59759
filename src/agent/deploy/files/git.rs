//! Asks git what a folder holds, and refuses a working tree that lacks a part of its commit. What is missing there
//! would be purged on the hosts.

use std::path::Path;
use std::process::{Command, Stdio};

use mgmt_base::diagnostic::Printable;

/// The mode of a submodule in the index.
const SUBMODULE_MODE: &str = "160000";
const LFS_POINTER_BYTES_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct GitState {
    pub(super) tracked: Vec<String>,
    pub(super) untracked: Vec<String>,
    pub(super) commit: String,
    pub(super) dirty: bool,
}

pub(super) fn is_lfs_pointer(bytes: &[u8]) -> bool {
    bytes.len() < LFS_POINTER_BYTES_MAX && bytes.starts_with(b"version https://git-lfs.github.com/spec/")
}

fn git(directory: &Path, arguments: &[&str]) -> Result<Vec<String>, String> {
    let output = Command::new("git").arg("-C").arg(directory).args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("it is in a git working tree, and git does not run: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).split_terminator('\0').map(str::to_owned).collect()),
        false => Err(format!("git fails there: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}

/// The tracked files in `top` and `below`, also those of submodules. `below` is empty, or ends with a slash.
fn tracked_files(top: &Path, below: &str) -> Result<Vec<String>, String> {
    let mut files = Vec::new();
    for entry in git(&top.join(below), &["ls-files", "-z", "--stage", "-t"])? {
        let Some((fields, name)) = entry.split_once('\t') else { continue };
        // In the folder of a submodule that is not checked out, git lists that submodule itself.
        let (name, mut fields) = (format!("{below}{}", name.trim_end_matches('/')), fields.split(' '));
        let (path, is_left_out) = (top.join(&name), fields.next() == Some("S"));
        if is_left_out && path.symlink_metadata().is_err() {
            let remedy = "run `git sparse-checkout disable`";
            return Err(format!("{} is in the commit, but not in this sparse checkout: {remedy}", Printable(&name)));
        } else if fields.next() != Some(SUBMODULE_MODE) {
            files.push(name);
            continue;
        }
        let members = if path.join(".git").exists() { tracked_files(top, &format!("{name}/"))? } else { Vec::new() };
        if members.is_empty() {
            let remedy = "run `git submodule update --init --recursive`";
            return Err(format!("the submodule {} is not checked out: {remedy}", Printable(&name)));
        }
        files.extend(members);
    }
    Ok(files)
}

impl GitState {
    /// `None` outside of a working tree, and in a directory of which git tracks nothing and that it ignores.
    pub(super) fn read(directory: &Path) -> Result<Option<Self>, String> {
        if !directory.ancestors().any(|above| above.join(".git").exists()) {
            return Ok(None);
        }
        let tracked = tracked_files(directory, "")?;
        let untracked = git(directory, &["ls-files", "-z", "--others", "--exclude-standard", "--directory"])?;
        if tracked.is_empty() && untracked.is_empty() {
            return Ok(None);
        }
        let dirty = !git(directory, &["status", "-z", "--untracked-files=no", "."])?.is_empty();
        // A new repository has no commit.
        let commit = git(directory, &["rev-parse", "--short=12", "HEAD"]).unwrap_or_default();
        Ok(Some(Self { tracked, untracked, commit: commit.concat().trim().to_owned(), dirty }))
    }
}
