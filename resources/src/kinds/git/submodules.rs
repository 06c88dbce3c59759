//! The submodules of a work tree, and theirs.
//!
//! `git submodule update` overwrites ignored files and abandons local commits, so it only makes new submodules. One that
//! exists moves like any other work tree.

use mgmt_engine::resource::Fault;

use super::program::GitProgram;
use super::remote::Target;
use super::work_tree::{LocalWork, WorkTree};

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

/// The first difference. Fails if local work that has to be kept is in the way.
pub(super) async fn difference(top: &GitProgram<'_>, local_work: LocalWork) -> Result<Option<String>, Fault> {
    let (mut parents, mut first) = (vec![top.clone()], None);
    while let Some(parent) = parents.pop() {
        for (path, target) in list(&parent).await? {
            let git = parent.in_directory(parent.directory.join(&path));
            let difference = match git.directory.join(".git").exists() {
                true => WorkTree::open(git.clone()).await?.difference(&target, local_work).await?,
                false => Some("missing".to_owned()),
            };
            match difference {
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
            let git = parent.in_directory(parent.directory.join(&path));
            let is_new = !git.directory.join(".git").exists();
            if is_new {
                create(&parent, &path, local_work).await?;
                has_changed = true;
            }
            let tree = WorkTree::open(git).await?;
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
    if local_work == LocalWork::Keep && directory.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Fault::path(
            "create the submodule",
            &directory,
            "the directory contains other files. Move them away",
        ));
    }
    parent.run(&["submodule", "--quiet", "update", "--init", "--checkout", "--", path]).await.map(drop)
}
