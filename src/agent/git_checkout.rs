//! Asks git what a folder holds, and refuses a working tree that lacks a part of its commit. What is missing there
//! would be purged on the hosts. Also tells whether a checkout contains an earlier commit.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use mgmt_base::diagnostic::Printable;

/// The directories of version control systems.
pub(crate) const VERSION_CONTROL_NAMES: [&str; 4] = [".git", ".hg", ".svn", ".jj"];

/// The mode of a submodule in the index.
const SUBMODULE_MODE: &str = "160000";
const LFS_POINTER_BYTES_MAX: usize = 1024;
/// git uses more digits where these would be ambiguous.
pub(super) const COMMIT_DIGITS: usize = 12;

/// A working tree that has a commit.
#[derive(Debug)]
pub struct GitCheckout {
    directory: PathBuf,
    /// The abbreviated hash of `HEAD`.
    pub(super) commit: String,
}

/// Whether a commit is `HEAD` or one of its ancestors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ancestry {
    /// It is.
    Contained,
    /// It is not, or the clone has the full history and lacks the commit.
    Missing,
    /// The clone lacks the history that would tell.
    Shallow,
}

#[derive(Default)]
pub(super) struct GitState {
    pub(super) tracked: Vec<String>,
    pub(super) untracked: Vec<String>,
    pub(super) checkout: Option<GitCheckout>,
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
        Ok(Some(Self { tracked, untracked, checkout: GitCheckout::at(directory), dirty }))
    }

    /// For a graph file that is sent alone. `None` unless git tracks it. Such a file is complete, so it needs no git.
    pub(super) fn of_file(file: &Path) -> Option<Self> {
        let directory = file.parent()?;
        let name = format!(":(literal){}", file.file_name()?.to_str()?);
        git(directory, &["ls-files", "--error-unmatch", "--", &name]).ok()?;
        let dirty = !git(directory, &["status", "-z", "--", &name]).ok()?.is_empty();
        Some(Self { checkout: GitCheckout::at(directory), dirty, ..Self::default() })
    }
}

impl GitCheckout {
    /// `None` in a new repository, which has no commit.
    fn at(directory: &Path) -> Option<Self> {
        let commit = git(directory, &["rev-parse", &format!("--short={COMMIT_DIGITS}"), "HEAD"]).ok()?;
        Some(Self { directory: directory.to_owned(), commit: commit.concat().trim().to_owned() })
    }

    /// The checkout that contains a directory or file, and whether anything at that path differs from its commit.
    /// `None` outside of git, without a commit, or if git cannot be used.
    pub fn containing(path: &Path) -> Option<(Self, bool)> {
        let directory = if path.is_dir() { path } else { path.parent()? };
        directory.ancestors().find(|above| above.join(".git").exists())?;
        let pathspec = format!(":(literal){}", path.to_str()?);
        // Without the first option, git would rewrite the operator's index as root.
        let arguments = ["--no-optional-locks", "status", "--porcelain=v2", "--branch", "-z", "--", &pathspec];
        let lines = git(directory, &arguments).inspect_err(|why| tracing::debug!("{why}")).ok()?;
        let commit = lines.iter().find_map(|line| line.strip_prefix("# branch.oid "))?.get(..COMMIT_DIGITS)?;
        let is_dirty = lines.iter().any(|line| !line.starts_with('#'));
        Some((Self { directory: directory.to_owned(), commit: commit.to_owned() }, is_dirty))
    }

    pub fn commit(&self) -> &str {
        &self.commit
    }

    /// `commit` consists of hexadecimal digits.
    ///
    /// # Errors
    /// git fails.
    pub fn ancestry(&self, commit: &str) -> Result<Ancestry, String> {
        let output = |arguments: &[&str]| git(&self.directory, arguments).map(|lines| lines.concat());
        let is_ancestor = |older: &str, newer: &str| {
            output(&["rev-list", "-1", older, "--not", newer, "--"]).map(|missing| missing.is_empty())
        };
        let is_present = !output(&["rev-parse", &format!("--disambiguate={commit}")])?.is_empty();
        if is_present && is_ancestor(commit, "HEAD")? {
            return Ok(Ancestry::Contained);
        }
        let is_behind = is_present && is_ancestor("HEAD", commit)?;
        let is_shallow = output(&["rev-parse", "--is-shallow-repository"])?.trim() == "true";
        Ok(if is_shallow && !is_behind { Ancestry::Shallow } else { Ancestry::Missing })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A repository with the files `a` and `b`, after a script.
    fn repository_after(script: &str) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        let start = "git init -qb main; git config user.name a; git config user.email a@example.com
            echo 1 >a; echo 1 >b; git add .; git commit -qm one";
        let mut shell = mgmt_testkit::process::clean_command(["sh"]);
        shell.args(["-ec", &format!("{start}; {script}")]).current_dir(&directory);
        assert!(shell.output().unwrap().status.success(), "{script}");
        directory
    }

    fn state_after(script: &str) -> Result<GitState, String> {
        GitState::read(repository_after(script).path()).map(Option::unwrap)
    }

    #[test]
    fn a_clone_contains_a_commit_lacks_it_or_cannot_tell() {
        let commit = "git commit -q --allow-empty -m";
        let deployed = format!("{commit} two; git rev-parse --short=12 HEAD >deployed");
        let clone = "git clone -q file://$PWD clone";
        for (script, expected) in [
            (format!("{deployed}; {clone}"), Ancestry::Contained),
            (format!("{deployed}; {commit} three; {clone}"), Ancestry::Contained),
            (format!("{deployed}; {commit} three; {clone} --depth 2"), Ancestry::Contained),
            (format!("{deployed}; {commit} three; {clone} --depth 1"), Ancestry::Shallow),
            (format!("{clone}; {deployed}"), Ancestry::Missing),
            (format!("{clone}; {deployed}; git -C clone fetch -q"), Ancestry::Missing),
            (format!("{clone} --depth 1; {deployed}; git -C clone fetch -q"), Ancestry::Missing),
            (
                format!("git switch -qc side; {deployed}; git switch -q main; {commit} other; {clone}"),
                Ancestry::Missing,
            ),
        ] {
            let directory = repository_after(&script);
            let commit = std::fs::read_to_string(directory.path().join("deployed")).unwrap();
            let checkout = GitCheckout::at(&directory.path().join("clone")).unwrap();
            assert_eq!(checkout.ancestry(commit.trim()), Ok(expected), "{script}");
        }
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
