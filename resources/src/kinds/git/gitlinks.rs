//! Reads gitlinks, the entries by which a commit names its submodules, and finds those that a checkout would delete.

use std::collections::BTreeSet;
use std::path::Path;

use mgmt_engine::resource::Fault;

use super::carried::NO_ENTRY;
use super::program::GitProgram;
use super::remote::Target;
use super::repository::find_git_directory;

/// The mode that git shows for a submodule.
const SUBMODULE_MODE: &str = "160000";

/// The submodules of HEAD: each path with its commit.
pub(super) async fn list(git: &GitProgram<'_>) -> Result<Vec<(String, Target)>, Fault> {
    let settings = git.find(&["config", "--blob=HEAD:.gitmodules", "-z", "--get-regexp", r"^submodule\..*\.path$"]);
    let Some(settings) = settings.await? else { return Ok(Vec::new()) };
    let paths = settings.split('\0').filter_map(|setting| Some(setting.split_once('\n')?.1));
    let tool = git.tool(&["ls-tree", "-z", "HEAD", "--"]).args(paths);
    let entries = git.run_tool("ls-tree", tool).await?;
    let links = entries.split('\0').filter_map(|entry| entry.strip_prefix("160000 commit ")?.split_once('\t'));
    Ok(links.map(|(commit, path)| (path.to_owned(), Target { commit: commit.to_owned(), name: None })).collect())
}

/// The submodules with local files whose place a file or link takes in this commit. Git deletes such a directory
/// without looking into it.
pub(super) async fn replaced_with_data(git: &GitProgram<'_>, commit: &str) -> Result<Vec<String>, Fault> {
    let listing = git.run(&["diff-index", "--cached", "-z", "--ignore-submodules=none", commit, "--"]).await?;
    let (mut new_files, mut submodules) = (BTreeSet::new(), Vec::new());
    let mut fields = listing.split_terminator('\0');
    while let Some((modes, name)) = fields.next().zip(fields.next()) {
        let mut modes = modes.trim_start_matches(':').split(' ');
        if !matches!(modes.next(), Some(NO_ENTRY | SUBMODULE_MODE)) {
            new_files.insert(Path::new(name));
        }
        submodules.extend((modes.next() == Some(SUBMODULE_MODE)).then_some(name));
    }
    let mut replaced = Vec::new();
    for path in submodules {
        if Path::new(path).ancestors().any(|place| new_files.contains(place)) && has_local_files(git, path).await? {
            replaced.push(path.to_owned());
        }
    }
    Ok(replaced)
}

/// Whether the directory of a submodule, or of one inside it, has anything that the parent's repository cannot restore.
async fn has_local_files(parent: &GitProgram<'_>, path: &str) -> Result<bool, Fault> {
    let Ok(directory) = parent.handle.subdirectory(path) else { return Ok(false) };
    // Where `.git` is a directory, the commits are in it too.
    if !directory.metadata(".git").is_ok_and(|entry| entry.is_file()) {
        let names = directory.names().map_err(|error| Fault::path("read", &parent.directory.join(path), error))?;
        return Ok(!names.is_empty());
    }
    let git = parent.in_new_subdirectory(path)?;
    find_git_directory(&git).await?;
    if !git.run(&["status", "-z", "--ignored", "--untracked-files=normal", "--ignore-submodules=all"]).await?.is_empty()
    {
        return Ok(true);
    }
    for (inner, _) in list(&git).await? {
        if Box::pin(has_local_files(&git, &inner)).await? {
            return Ok(true);
        }
    }
    Ok(false)
}
