//! Finds the repository of a work tree, and checks that git may safely run in it.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Fault;
use mgmt_host::system::paths::{normalize_path, resolver};
use rustix::fs::{AtFlags, statat};

use super::program::GitProgram;

/// The directory with the repository's index and configuration. No other git command may run before this has passed.
pub(super) async fn find_git_directory(git: &GitProgram<'_>) -> Result<PathBuf, Fault> {
    for name in [".", ".git", ".git/config"] {
        let owner = statat(&git.handle, name, AtFlags::empty()).map(|entry| entry.st_uid);
        require_owner(git, &normalize_path(&git.directory.join(name)), owner.map_err(Into::into))?;
    }
    let places = git.run(&["rev-parse", "--show-prefix", "--absolute-git-dir"]).await?;
    // With a prefix, git has found a repository above this directory.
    let Some(git_directory) = places.strip_prefix('\n').map(PathBuf::from) else {
        return Err(Fault::path("use", &git.directory, "its .git is damaged. Move the directory away"));
    };
    for path in [&git_directory, &git_directory.join("config")] {
        require_owner(git, path, resolver::metadata(path).map(|entry| entry.uid()))?;
    }
    Ok(git_directory)
}

/// The configuration of a repository can name programs, so only the user that git runs as, or root, may own it.
fn require_owner(git: &GitProgram<'_>, path: &Path, owner: io::Result<u32>) -> Result<(), Fault> {
    let user = git.identity.ids().0;
    match owner {
        Ok(other) if ![0, user].contains(&other) => {
            let why = format!(
                "it belongs to user {other}, but the clone belongs to user {user}. Run `chown -R` so that one user owns \
                 the whole clone"
            );
            Err(Fault::path("use", path, why))
        }
        // In a submodule, `.git` is a file.
        Err(error) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Err(Fault::path("read", path, error))
        }
        _ => Ok(()),
    }
}
