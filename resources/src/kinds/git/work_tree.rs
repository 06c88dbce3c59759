//! One work tree, of a clone or a submodule: its state, the local work in it, and the move to another commit.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_engine::Clock;
use mgmt_engine::resource::{Fault, StopSignal};
use mgmt_host::system::paths::resolver;
use mgmt_host::system::tools::ToolOutput;

pub(super) use super::carried::LocalWork;
use super::carried::{CarriedFiles, PATHS_PER_CALL, committed_text, obstacle};
use super::managed::read;
use super::program::GitProgram;
use super::remote::{self, Target, abbreviate, commit_of};
use super::repository::find_git_directory;
use super::url::GitUrl;
use super::{backup, gitlinks};
use crate::kinds::common::file_names::{NAMES_SHOWN_MAX, list_names};

/// The commit that mgmt has checked out last. It is no local work, even if no branch of the source has it.
const APPLIED: &str = "refs/mgmt/applied";
/// The entries in `.git` that show an unfinished command, with that command.
const UNFINISHED: [(&str, &str); 6] = [
    ("rebase-merge", "rebase"),
    ("rebase-apply", "rebase"),
    ("MERGE_HEAD", "merge"),
    ("CHERRY_PICK_HEAD", "cherry-pick"),
    ("REVERT_HEAD", "revert"),
    ("BISECT_LOG", "bisect"),
];
/// An older lock is probably left from a crash. Git then explains how to remove it.
const LOCK_AGE_MAX: Duration = Duration::from_secs(30);

pub(super) struct WorkTree<'a> {
    pub(super) git: GitProgram<'a>,
    git_directory: PathBuf,
    /// `None` before the first checkout.
    pub(super) head: Option<String>,
    /// The tracked files that differ from `head`, in words, without those that the graph has changed.
    pub(super) edits: Option<String>,
    /// Their names.
    edited: Vec<String>,
    /// The tracked files, if all of them are gone. Nobody means that as local work.
    missing: Vec<String>,
}

/// Whether another git is changing the clone at this path.
pub(super) fn is_in_use(path: &Path) -> bool {
    let age = |name| Clock::wall().duration_since(resolver::metadata(&path.join(name)).ok()?.modified().ok()?).ok();
    [".git/index.lock", ".git/HEAD.lock"].into_iter().filter_map(age).any(|age| age < LOCK_AGE_MAX)
}

/// Whether other resources account for a line of `git status`.
async fn is_managed_change(git: &GitProgram<'_>, state: &str, name: &str) -> Result<bool, Fault> {
    let path = git.directory.join(name);
    if git.managed.is_written(&path) {
        return Ok(state.starts_with(' '));
    } else if state != " M " || !git.managed.contains(&path) {
        return Ok(false);
    }
    let committed = committed_text(git, "HEAD", name).await?;
    let present = read(&git.handle, name).map_err(|error| Fault::path("read", &path, error))?;
    Ok(git.managed.explains(&path, committed.into_bytes(), present))
}

/// Whether these deleted files are all that `rm -r *` takes, apart from those that other resources bring back.
async fn is_emptied(git: &GitProgram<'_>, deleted: &[String]) -> Result<bool, Fault> {
    let is_gone = |name: &str| obstacle(&git.handle, name).is_none();
    if deleted.iter().all(|name| name.starts_with('.')) || !deleted.iter().all(|name| is_gone(name)) {
        return Ok(false);
    }
    let may_stay = |name: &str| name.starts_with('.') || git.managed.contains(&git.directory.join(name));
    Ok(git.run(&["ls-files", "-z"]).await?.split_terminator('\0').all(|name| may_stay(name) || is_gone(name)))
}

impl<'a> WorkTree<'a> {
    /// Reads the state, and changes nothing.
    pub(super) async fn open(git: GitProgram<'a>) -> Result<Self, Fault> {
        let git_directory = find_git_directory(&git).await?;
        let head = commit_of(&git, "HEAD").await?;
        if !git_directory.join("index").exists() {
            return Ok(Self { git, git_directory, head: None, edits: None, edited: Vec::new(), missing: Vec::new() });
        }
        let status =
            git.run(&["status", "-z", "--no-renames", "--untracked-files=no", "--ignore-submodules=all"]).await?;
        let (mut files, mut are_deleted) = (Vec::new(), true);
        for line in status.split_terminator('\0') {
            let Some((state, name)) = line.split_at_checked("XY ".len()) else { continue };
            if !Box::pin(is_managed_change(&git, state, name)).await? {
                files.push(name.to_owned());
                are_deleted &= state == " D ";
            }
        }
        let edits = list_names(&files).map(|names| format!("local changes in {names}"));
        let is_empty = are_deleted && git.directory == git.managed.top && Box::pin(is_emptied(&git, &files)).await?;
        Ok(Self {
            git,
            git_directory,
            head,
            edits,
            missing: if is_empty { files.clone() } else { Vec::new() },
            edited: files,
        })
    }

    /// Describes the origin, if it is not the source.
    pub(super) async fn other_origin(&self) -> Result<Option<String>, Fault> {
        let origin = self.git.find(&["config", "--local", "--get", "remote.origin.url"]).await?;
        Ok(match origin.as_deref().map(GitUrl::parse) {
            Some(Ok(url)) if url.is_same_repository(&self.git.source.url) => None,
            Some(Ok(url)) => Some(url.text),
            Some(Err(_)) => Some("a URL in an unknown format".to_owned()),
            None => Some("not set".to_owned()),
        })
    }

    /// The target, if the reference is a tag that the clone has.
    pub(super) async fn known_tag(&self, reference: &str) -> Result<Option<Target>, Fault> {
        let name = format!("refs/tags/{}", reference.strip_prefix("refs/tags/").unwrap_or(reference));
        let Some(commit) = commit_of(&self.git, &name).await? else { return Ok(None) };
        // A local tag must not hide a branch of the source.
        let branch = commit_of(&self.git, &format!("refs/remotes/origin/{reference}")).await?;
        Ok(branch.is_none().then_some(Target { commit, name: Some(name) }))
    }

    /// How it differs from the target. Fails if local work that has to be kept is in the way.
    pub(super) async fn difference(&self, target: &Target, local_work: LocalWork) -> Result<Option<String>, Fault> {
        let Some(difference) = self.head_difference(target).await? else {
            return Ok(match (&self.edits, target.tag()) {
                _ if !self.missing.is_empty() => Some("its files are missing".to_owned()),
                (Some(edits), _) if local_work == LocalWork::Discard => Some(format!("`force` discards {edits}")),
                (_, Some(tag)) if commit_of(&self.git, &format!("refs/tags/{tag}")).await? != self.head => {
                    Some(format!("lacks the tag {tag}"))
                }
                _ => None,
            });
        };
        if let Some(file) = self.hidden_edit(target).await? {
            let remedy = "Run `git update-index --no-skip-worktree` and `--no-assume-unchanged` for it";
            return Err(Fault::path("update", &self.git.directory, format!("{file} has hidden changes. {remedy}")));
        }
        let all = self.work_in_the_way(target, local_work).await?;
        if let (Some((work, remedy)), LocalWork::Keep) = (all.first(), local_work) {
            let path = self.git.directory.display();
            return Err(Fault::new(format!(
                "{path} {difference}, but has {work}. {remedy}, or set `force` to lose that work"
            )));
        }
        Ok(Some(all.iter().fold(difference, |text, (work, _)| text + "; `force` discards " + work)))
    }

    async fn head_difference(&self, target: &Target) -> Result<Option<String>, Fault> {
        if self.head.as_ref() != Some(&target.commit) {
            return Ok(Some(format!(
                "is at {}, wanted {target}",
                self.head.as_deref().map_or("no commit", abbreviate)
            )));
        }
        let Some(branch) = target.branch() else { return Ok(None) };
        let present = self.git.find(&["symbolic-ref", "--quiet", "HEAD"]).await?;
        Ok((present != target.name).then(|| format!("is not on the branch {branch}")))
    }

    /// All work that a checkout would lose, each with the way to keep it.
    async fn work_in_the_way(
        &self,
        target: &Target,
        local_work: LocalWork,
    ) -> Result<Vec<(String, &'static str)>, Fault> {
        let unfinished = UNFINISHED.iter().find(|(entry, _)| self.git_directory.join(entry).exists());
        let mut all = Vec::from_iter(unfinished.map(|(_, command)| (format!("an unfinished {command}"), "Finish it")));
        if self.missing.is_empty() && (local_work == LocalWork::Discard || self.head.as_ref() != Some(&target.commit)) {
            all.extend(self.edits.clone().map(|edits| (edits, "Run `git stash` there")));
        }
        let has_commit = remote::has_commit(&self.git, &target.commit).await?;
        let untracked = match local_work {
            _ if has_commit => self.untracked_in_the_way(target).await?,
            LocalWork::Discard => self.untracked_at_risk().await?,
            LocalWork::Keep => None,
        };
        all.extend(untracked.map(|files| (files, "Move the untracked files away")));
        if has_commit && self.head.as_ref() != Some(&target.commit) {
            let replaced = Box::pin(gitlinks::replaced_with_data(&self.git, &target.commit)).await?;
            let work = list_names(&replaced).map(|names| format!("local files in {names}, which that commit replaces"));
            all.extend(work.map(|work| (work, "Move the submodule's directory away")));
            let conflicts = Box::pin(CarriedFiles::find(&self.git, &target.commit, local_work)).await?.conflicts;
            let work = list_names(&conflicts).map(|names| format!("changes in {names} that conflict with that commit"));
            all.extend(work.map(|work| (work, "Run `git stash --all -- PATH` there")));
        }
        // HEAD and the branch of the target move. All other references keep their commits.
        let tool = self
            .git
            .tool(&["rev-list", "--max-count=1", "--ignore-missing", "HEAD"])
            .args(target.branch().and(target.name.as_ref()))
            .args(["--not", &target.commit, "--remotes", "--tags", "--glob=refs/mgmt"])
            .args(target.branch().map(|branch| format!("--exclude={branch}")))
            .args(["--branches", "--"]);
        let commit = self.git.run_tool("rev-list", tool).await?;
        let work = format!("the local commit {}", abbreviate(&commit));
        all.extend((!commit.is_empty()).then_some((work, "Push it, keep it with `git branch NAME COMMIT`")));
        Ok(all)
    }

    /// An edited file that the target changes, and that a flag in the index hides. It does not yield to `force`.
    async fn hidden_edit(&self, target: &Target) -> Result<Option<String>, Fault> {
        if self.head.is_none() || !remote::has_commit(&self.git, &target.commit).await? {
            return Ok(None);
        }
        let listing = self.git.run(&["ls-files", "-vz"]).await?;
        for entry in listing.split('\0') {
            let Some(("S" | "s" | "h", path)) = entry.split_once(' ') else { continue };
            // A sparse checkout marks the files that it leaves out.
            if !self.git.handle.metadata(path).is_ok_and(|file| file.is_file()) {
                continue;
            }
            let change = self.git.run(&["diff-tree", "-r", "HEAD", &target.commit, "--", path]).await?;
            if let Some(committed) = change.split(' ').nth(2)
                && self.git.run(&["hash-object", "--", path]).await? != committed
            {
                return Ok(Some(path.to_owned()));
            }
        }
        Ok(None)
    }

    /// The untracked and ignored files that the files of the target displace. The clone must have its commit.
    async fn displaced_files(&self, target: &Target) -> Result<Vec<String>, Fault> {
        // The index lacks what the target adds.
        let listing = [
            "diff-index",
            "--cached",
            "-z",
            "--name-only",
            "--diff-filter=D",
            "--ignore-submodules",
            &target.commit,
            "--",
        ];
        let added = self.git.run(&listing).await?;
        let obstacles: BTreeSet<_> =
            added.split_terminator('\0').filter_map(|path| obstacle(&self.git.handle, path)).collect();
        let mut files = Vec::new();
        for paths in Vec::from_iter(obstacles).chunks(PATHS_PER_CALL) {
            files.extend(self.untracked(&[&["--"], paths].concat()).await?);
        }
        Ok(files)
    }

    /// The same in words.
    async fn untracked_in_the_way(&self, target: &Target) -> Result<Option<String>, Fault> {
        let files = self.displaced_files(target).await?;
        let plural = if files.len() == 1 { "" } else { "s" };
        Ok(list_names(&files).map(|names| format!("the untracked file{plural} {names} in the way")))
    }

    /// A check fetches nothing, so any untracked file may be in the way of a commit that the clone lacks.
    async fn untracked_at_risk(&self) -> Result<Option<String>, Fault> {
        let mut files = self.untracked(&["--directory", "--no-empty-directory"]).await?;
        if files.len() > NAMES_SHOWN_MAX {
            files = files.iter().filter_map(|name| name.split_inclusive('/').next()).map(str::to_owned).collect();
            files.dedup();
        }
        Ok(list_names(&files).map(|names| format!("untracked files if they conflict with that commit: {names}")))
    }

    async fn untracked(&self, arguments: &[&str]) -> Result<Vec<String>, Fault> {
        let listing = self.git.run(&[&["ls-files", "-z", "--others"], arguments].concat()).await?;
        let is_local = |name: &&str| !self.git.managed.is_written(&self.git.directory.join(name));
        Ok(listing.split_terminator('\0').filter(is_local).map(str::to_owned).collect())
    }

    /// Whether the target changes files of other resources, and a forced checkout would overwrite nothing else.
    async fn displaces_only_managed(&self, target: &Target) -> Result<bool, Fault> {
        let GitProgram { managed, directory, .. } = &self.git;
        let changed = self.git.run(&["diff-index", "--cached", "-z", "--name-only", &target.commit, "--"]).await?;
        let is_managed =
            |name: &str| managed.contains(&directory.join(name)) || managed.is_written(&directory.join(name));
        if (self.edits.is_some() && self.missing.is_empty()) || !changed.split_terminator('\0').any(is_managed) {
            return Ok(false);
        }
        // A sparse checkout would take the flags off the carried files.
        if self.git.find(&["config", "--bool", "core.sparseCheckout"]).await?.as_deref() == Some("true") {
            return Ok(false);
        }
        // `--assume-unchanged` may hide an edit.
        Ok(!self.git.run(&["ls-files", "-vz"]).await?.split('\0').any(|entry| entry.starts_with("h ")))
    }

    /// Fetches the target and checks it out, if it differs.
    pub(super) async fn update(&self, remote: &str, target: &Target, local_work: LocalWork) -> Result<(), Fault> {
        let fetch = async {
            remote::fetch(&self.git, remote, target).await?;
            // A user may have worked here during the fetch.
            let tree = Self::open(self.git.clone()).await?;
            Ok(tree.difference(target, local_work).await?.map(|_| tree))
        };
        // For a new tag on the present commit, the fetch is the whole change.
        let is_preparation = target.tag().is_none() || self.head.as_ref() != Some(&target.commit);
        let Some(tree) = Box::pin(fetch).await.map_err(|fault: Fault| fault.untouched_if(is_preparation))? else {
            return Ok(());
        };
        if local_work == LocalWork::Discard {
            for (work, _) in tree.work_in_the_way(target, local_work).await.map_err(Fault::untouched)? {
                tracing::warn!("{}: `force` discards {work}", tree.git.directory.display());
            }
            Box::pin(tree.back_up_local_work(target)).await.map_err(Fault::untouched)?;
        }
        if !tree.missing.is_empty() {
            let tool = tree.git.tool(&["checkout-index", "--index", "-z", "--stdin"]).input(tree.missing.join("\0"));
            tree.git.run_tool("checkout-index", tool.uninterrupted()).await?;
        }
        Box::pin(tree.check_out(target, local_work)).await
    }

    /// Keeps the files that a forced checkout overwrites or removes. Local commits stay in the reflog.
    async fn back_up_local_work(&self, target: &Target) -> Result<(), Fault> {
        let Some((host, context)) = self.git.repair else { return Ok(()) };
        let mut names = [self.edited.clone(), self.displaced_files(target).await?].concat();
        if self.head.as_ref() != Some(&target.commit) {
            names.extend(gitlinks::replaced_with_data(&self.git, &target.commit).await?);
            names.extend(CarriedFiles::find(&self.git, &target.commit, LocalWork::Discard).await?.conflicts);
        }
        backup::back_up(host, context, names.iter().map(|name| self.git.directory.join(name)).collect()).await
    }

    /// Returns the output of git, and the files that it had to remove.
    async fn run_checkout(&self, target: &Target, local_work: LocalWork) -> Result<(ToolOutput, String), Fault> {
        let carried = CarriedFiles::find(&self.git, &target.commit, local_work).await.map_err(Fault::untouched)?;
        let is_forced =
            local_work == LocalWork::Discard || self.displaces_only_managed(target).await.map_err(Fault::untouched)?;
        let overwrite = if is_forced { "--force" } else { "--no-overwrite-ignore" };
        let tool = match target.branch() {
            Some(branch) => self.git.tool(&["checkout", "--quiet", overwrite, "-B", branch, &target.commit, "--"]),
            None => self.git.tool(&["checkout", "--quiet", overwrite, "--detach", &target.commit, "--"]),
        };
        // Half of a checkout would look like local changes.
        let tool = if self.head.is_some() || carried.changes_index() { tool.uninterrupted() } else { tool };
        let git = &GitProgram { stop: StopSignal::never(), ..self.git.clone() };
        carried.hide(git, &target.commit).await.map_err(Fault::untouched)?;
        let listing = ["diff-index", "--cached", "-z", "--name-only", "--diff-filter=A", &target.commit, "--"];
        let result = match git.run(&listing).await {
            Ok(dropped) => tool.run().await.map(|output| (output, dropped)),
            Err(fault) => Err(fault.untouched()),
        };
        if result.as_ref().is_ok_and(|(output, _)| output.status.success())
            || (self.head.is_some() && commit_of(git, "HEAD").await? != self.head)
        {
            carried.finish(git).await?;
        } else {
            carried.abandon(git, self.head.as_deref(), &self.git_directory.join("index")).await?;
        }
        result
    }

    /// After half a checkout, HEAD is at the target, and all that is missing shows as local changes.
    async fn check_out(&self, target: &Target, local_work: LocalWork) -> Result<(), Fault> {
        let (output, dropped) = Box::pin(self.run_checkout(target, local_work)).await?;
        let fault = self.git.failure("checkout", &output);
        let is_half = if output.status.success() {
            // Git only complains of a file that it cannot replace or remove. Changes without a complaint are no damage:
            // `.gitattributes` can make a file look changed for ever.
            !output.stderr.is_empty() && self.has_remains(&dropped).await?
        } else if self.head.is_none() {
            return Err(fault);
        } else if commit_of(&self.git, "HEAD").await? != self.head && self.has_remains(&dropped).await? {
            true
        } else if Self::open(self.git.clone()).await?.edits.is_none() {
            let has_moved =
                commit_of(&self.git, "HEAD").await? != self.head || self.head_difference(target).await?.is_none();
            return Err(fault.untouched_if(
                !has_moved && self.edits.is_none() && self.untracked_in_the_way(target).await?.is_none(),
            ));
        } else if self.edits.is_some() {
            return Err(fault);
        } else {
            // Otherwise the mixed files would count as right for the old commit.
            if self.git.run(&["update-ref", "--no-deref", "HEAD", &target.commit]).await.is_err() {
                return Err(fault);
            }
            true
        };
        if let Some(branch) = target.branch() {
            self.git.run(&["update-ref", &format!("refs/remotes/origin/{branch}"), &target.commit]).await?;
            let upstream = format!("branch.{branch}.merge");
            if self.git.find(&["config", "--get", &upstream]).await?.is_none() {
                self.git.run(&["config", &format!("branch.{branch}.remote"), "origin"]).await?;
                self.git.run(&["config", &upstream, &format!("refs/heads/{branch}")]).await?;
            }
        }
        self.record_applied(target).await?;
        if is_half {
            return Err(Fault::new(format!(
                "{fault}. Only a part of {target} is checked out. Remove the cause, such as a directory of another \
                 user, and run `git reset --hard` there as the owner of the clone"
            )));
        }
        Ok(())
    }

    /// Whether files of the earlier commit remain. Those among `dropped` return to the index, or they would pass as
    /// untracked files.
    async fn has_remains(&self, dropped: &str) -> Result<bool, Fault> {
        let remains = |path: &&str| self.git.handle.metadata(path).is_ok_and(|entry| !entry.is_dir());
        let paths: String = dropped.split_terminator('\0').filter(remains).flat_map(|path| [path, "\0"]).collect();
        let tool = self.git.tool(&["update-index", "--add", "--replace", "-z", "--stdin"]).input(paths);
        self.git.run_tool("update-index", tool).await?;
        Ok(Self::open(self.git.clone()).await?.edits.is_some())
    }

    pub(super) async fn record_applied(&self, target: &Target) -> Result<(), Fault> {
        self.git.run(&["update-ref", APPLIED, &target.commit]).await.map(drop)
    }
}
