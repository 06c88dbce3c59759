//! Asks git what a folder holds, and refuses a working tree that lacks a part of its commit. What is missing there
//! would be purged on the hosts.

use std::path::Path;
use std::process::Stdio;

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
    #[cfg(not(test))]
    let mut git = std::process::Command::new("git");
    #[cfg(test)]
    let mut git = mgmt_testkit::process::clean_command(["git"]);
    let output = git.arg("-C").arg(directory).args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("it is in a git working tree, but git could not be run: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).split_terminator('\0').map(str::to_owned).collect()),
        false => Err(format!("git failed: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}

/// The tracked files in `top` and `below`, also those of submodules. `below` is empty, or ends with a slash.
fn tracked_files(top: &Path, below: &str) -> Result<Vec<String>, String> {
    let mut files = Vec::new();
    for entry in git(&top.join(below), &["ls-files", "-z", "--stage", "-v"])? {
        let Some((fields, name)) = entry.split_once('\t') else { continue };
        // In the folder of a submodule that is not checked out, git lists that submodule itself.
        let (name, mut fields) = (format!("{below}{}", name.trim_end_matches('/')), fields.split(' '));
        let (path, tag) = (top.join(&name), fields.next().unwrap_or_default());
        // `git status` does not look at a file whose tag is in lower case.
        let (is_missing, shown) = (path.symlink_metadata().is_err(), Printable(&name));
        if tag.eq_ignore_ascii_case("M") {
            return Err(format!("{shown} has a merge conflict: resolve it, and run `git add` for it"));
        } else if is_missing && tag.eq_ignore_ascii_case("S") {
            let remedy = "run `git sparse-checkout disable`";
            return Err(format!("{shown} is in the commit, but not in this sparse checkout: {remedy}"));
        } else if is_missing && tag == "h" {
            let remedy = "run `git update-index --no-assume-unchanged` and `git restore` for it";
            return Err(format!("{shown} is in the commit, but missing here, and git does not check it: {remedy}"));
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
        let is_unwatched = |entry: &String| entry.starts_with(['h', 's', 'S']);
        let dirty = !git(directory, &["status", "-z", "--untracked-files=no", "."])?.is_empty()
            || git(directory, &["ls-files", "-z", "-v"])?.iter().any(is_unwatched);
        // A new repository has no commit.
        let commit = git(directory, &["rev-parse", "--short=12", "HEAD"]).unwrap_or_default();
        Ok(Some(Self { tracked, untracked, commit: commit.concat().trim().to_owned(), dirty }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The state of a repository with the files `a` and `b`, after a script.
    fn state_after(script: &str) -> Result<GitState, String> {
        let directory = tempfile::tempdir().unwrap();
        let start = "git init -qb main; git config user.name a; git config user.email a@example.com
            echo 1 >a; echo 1 >b; git add .; git commit -qm one";
        let mut shell = mgmt_testkit::process::clean_command(["sh"]);
        shell.args(["-ec", &format!("{start}; {script}")]).current_dir(&directory);
        assert!(shell.output().unwrap().status.success(), "{script}");
        GitState::read(directory.path()).map(Option::unwrap)
    }

    #[test]
    fn a_tree_that_is_not_its_commit_is_refused_or_marked() {
        let conflict = "git switch -qc other; echo 2 >a; git commit -qam two; git switch -q main; echo 3 >a
            git commit -qam three; ! git merge other";
        for (script, reason) in [
            (conflict, "a has a merge conflict"),
            ("git update-index --assume-unchanged b; rm b", "b is in the commit, but missing here"),
            ("git update-index --skip-worktree b; rm b", "git sparse-checkout disable"),
            ("git update-index --add --cacheinfo 160000,$(git rev-parse HEAD),s; mkdir s", "the submodule s is not"),
        ] {
            assert!(state_after(script).is_err_and(|error| error.contains(reason)), "{script}");
        }
        let scripts = ["true", "rm b", "git update-index --assume-unchanged b; echo 2 >b"];
        assert_eq!(scripts.map(|script| state_after(script).unwrap().dirty), [false, true, true]);
    }
}
