//! The submodules of a work tree, and theirs.
//!
//! `git submodule update` overwrites ignored files and abandons local commits, so it only makes new submodules. One that
//! exists moves like any other work tree.

use std::collections::BTreeSet;
use std::path::Path;

use mgmt_engine::resource::Fault;

use super::carried::NO_ENTRY;
use super::program::GitProgram;
use super::remote::Target;
use super::work_tree::{LocalWork, WorkTree};

/// The mode that git shows for a submodule.
const SUBMODULE_MODE: &str = "160000";

/// The submodules of HEAD: each path with its commit.
async fn list(git: &GitProgram<'_>) -> Result<Vec<(String, Target)>, Fault> {
    let settings = git.find(&["config", "--blob=HEAD:.gitmodules", "-z", "--get-regexp", r"^submodule\..*\.path$"]);
    let Some(settings) = settings.await? else { return Ok(Vec::new()) };
    let paths = settings.split('\0').filter_map(|setting| Some(setting.split_once('\n')?.1));
    let tool = git.tool(&["ls-tree", "-z", "HEAD", "--"]).args(paths);
    let entries = git.run_tool("ls-tree", tool).await?;
    let links = entries.split('\0').filter_map(|entry| entry.strip_prefix("160000 commit ")?.split_once('\t'));
    Ok(links.map(|(commit, path)| (path.to_owned(), Target { commit: commit.to_owned(), name: None })).collect())
}

/// Git in the submodule at this path, if that submodule is checked out.
fn checked_out<'a>(parent: &GitProgram<'a>, path: &str) -> Result<Option<GitProgram<'a>>, Fault> {
    Ok(parent.in_subdirectory(path)?.filter(|git| git.handle.contains(".git")))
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
    let git = WorkTree::open(parent.in_new_subdirectory(path)?).await?.git;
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

/// The first difference. Fails if local work that has to be kept is in the way.
pub(super) async fn difference(top: &GitProgram<'_>, local_work: LocalWork) -> Result<Option<String>, Fault> {
    let (mut parents, mut first) = (vec![top.clone()], None);
    while let Some(parent) = parents.pop() {
        for (path, target) in list(&parent).await? {
            let Some(git) = checked_out(&parent, &path)? else {
                first = first.or(Some(format!("submodule {path}: missing")));
                continue;
            };
            match WorkTree::open(git.clone()).await?.difference(&target, local_work).await? {
                Some(difference) => first = first.or(Some(format!("submodule {path}: {difference}"))),
                None => parents.push(git),
            }
        }
    }
    Ok(first)
}

pub(super) async fn update(top: &GitProgram<'_>, local_work: LocalWork) -> Result<(), Fault> {
    let (mut parents, mut has_changed) = (vec![top.clone()], false);
    while let Some(parent) = parents.pop() {
        for (path, target) in list(&parent).await? {
            let is_new = checked_out(&parent, &path)?.is_none();
            if is_new {
                create(&parent, &path, local_work).await?;
                has_changed = true;
            }
            let tree = WorkTree::open(parent.in_new_subdirectory(&path)?).await?;
            if tree.difference(&target, local_work).await?.is_some() {
                parent.run(&["submodule", "--quiet", "sync", "--", &path]).await?;
                tree.update("origin", &target, local_work).await.map_err(|fault| fault.after_change(has_changed))?;
                has_changed = true;
            } else if is_new {
                tree.record_applied(&target).await?;
            }
            parents.push(tree.git);
        }
    }
    Ok(())
}

async fn create(parent: &GitProgram<'_>, path: &str, local_work: LocalWork) -> Result<(), Fault> {
    let directory = parent.directory.join(path);
    let names = parent.handle.subdirectory(path).and_then(|directory| directory.names());
    if local_work == LocalWork::Keep && names.is_ok_and(|names| !names.is_empty()) {
        return Err(Fault::path(
            "create the submodule",
            &directory,
            "the directory contains other files. Move them away",
        ));
    }
    parent.run(&["submodule", "--quiet", "update", "--init", "--checkout", "--", path]).await.map(drop)
}
