//! The submodules of a work tree, and theirs.
//!
//! `git submodule update` overwrites ignored files and abandons local commits, so it only makes new submodules. One that
//! exists moves like any other work tree.

use mgmt_engine::resource::Fault;

use super::gitlinks::list;
use super::program::GitProgram;
use super::work_tree::{LocalWork, WorkTree};

/// Git in the submodule at this path, if that submodule is checked out.
fn checked_out<'a>(parent: &GitProgram<'a>, path: &str) -> Result<Option<GitProgram<'a>>, Fault> {
    Ok(parent.in_subdirectory(path)?.filter(|git| git.handle.contains(".git")))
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
