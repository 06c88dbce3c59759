//! One work tree, of a clone or a submodule: its state, the local work in it, and the move to another commit.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_engine::Clock;
use mgmt_engine::resource::Fault;
use mgmt_host::system::files::if_present;

use super::program::GitProgram;
use super::remote::{self, Target, abbreviate, commit_of};
use super::url::GitUrl;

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

/// What happens to local work that is in the way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LocalWork {
    Keep,
    Discard,
}

pub(super) struct WorkTree<'a> {
    pub(super) git: GitProgram<'a>,
    git_directory: PathBuf,
    /// `None` before the first checkout.
    pub(super) head: Option<String>,
    /// The tracked files that differ from `head`, in words.
    pub(super) edits: Option<String>,
}

/// Whether another git is changing the clone at this path.
pub(super) fn is_in_use(path: &Path) -> bool {
    let age = |name| Clock::wall().duration_since(path.join(name).metadata().ok()?.modified().ok()?).ok();
    [".git/index.lock", ".git/HEAD.lock"].into_iter().filter_map(age).any(|age| age < LOCK_AGE_MAX)
}

/// The configuration of a repository can name programs, so only the user that git runs as, or root, may own it.
fn require_owner(git: &GitProgram<'_>, git_directory: &Path) -> Result<(), Fault> {
    let (user, config) = (git.identity.ids().0, git_directory.is_dir().then(|| git_directory.join("config")));
    for path in [&*git.directory, git_directory].into_iter().chain(config.as_deref()) {
        let metadata = if_present(path.metadata()).map_err(|error| Fault::path("read", path, error))?;
        if let Some(other) = metadata.map(|metadata| metadata.uid()).filter(|owner| ![0, user].contains(owner)) {
            let why =
                format!("it belongs to user {other}, and the clone to user {user}. Give all of it to one: chown -R");
            return Err(Fault::path("use", path, why));
        }
    }
    Ok(())
}

impl<'a> WorkTree<'a> {
    /// Reads the state, and changes nothing.
    pub(super) async fn open(git: GitProgram<'a>) -> Result<Self, Fault> {
        require_owner(&git, &git.directory.join(".git"))?;
        let places = git.run(&["rev-parse", "--show-prefix", "--absolute-git-dir"]).await?;
        // With a prefix, git has found a repository above this directory.
        let Some(git_directory) = places.strip_prefix('\n').map(PathBuf::from) else {
            return Err(Fault::path("use", &git.directory, "its .git is damaged. Move the directory away"));
        };
        require_owner(&git, &git_directory)?;
        let head = commit_of(&git, "HEAD").await?;
        if !git_directory.join("index").exists() {
            return Ok(Self { git, git_directory, head: None, edits: None });
        }
        let status = git.run(&["status", "--porcelain", "--untracked-files=no", "--ignore-submodules=all"]).await?;
        let mut files = status.lines().filter_map(|line| line.get("XY ".len()..));
        let edits = files.next().map(|first| match files.count() {
            0 => format!("local changes in {first}"),
            more => format!("local changes in {first} and {more} more"),
        });
        Ok(Self { git, git_directory, head, edits })
    }

    /// Describes the origin, if it is not the source.
    pub(super) async fn other_origin(&self) -> Result<Option<String>, Fault> {
        let origin = self.git.find(&["config", "--local", "--get", "remote.origin.url"]).await?;
        Ok(match origin.as_deref().map(GitUrl::parse) {
            Some(Ok(url)) if url.is_same_repository(&self.git.source.url) => None,
            Some(Ok(url)) => Some(url.text),
            Some(Err(_)) => Some("an address of an unknown form".to_owned()),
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
        if self.head.as_ref() == Some(&target.commit) {
            return Ok(self.edits.clone().filter(|_| local_work == LocalWork::Discard));
        }
        let difference = format!("is at {}, wanted {target}", self.head.as_deref().map_or("no commit", abbreviate));
        if let Some(file) = self.hidden_edit(target).await? {
            let remedy = "Run `git update-index --no-skip-worktree` and `--no-assume-unchanged` for it";
            return Err(Fault::path("update", &self.git.directory, format!("{file} has hidden changes. {remedy}")));
        }
        match (self.work_in_the_way(target).await?, local_work) {
            (None, _) => Ok(Some(difference)),
            (Some((work, _)), LocalWork::Discard) => Ok(Some(format!("{difference}; `force` discards {work}"))),
            (Some((work, remedy)), LocalWork::Keep) => {
                let path = self.git.directory.display();
                Err(Fault::new(format!(
                    "{path} {difference}, but has {work}. {remedy}, or set `force` to lose that work"
                )))
            }
        }
    }

    /// The work that a move would lose, and how to keep it.
    async fn work_in_the_way(&self, target: &Target) -> Result<Option<(String, &'static str)>, Fault> {
        if let Some((_, command)) = UNFINISHED.iter().find(|(entry, _)| self.git_directory.join(entry).exists()) {
            return Ok(Some((format!("an unfinished {command}"), "Finish it")));
        } else if let Some(edits) = &self.edits {
            return Ok(Some((edits.clone(), "Run `git stash` there")));
        } else if let Some(file) = self.untracked_in_the_way(target).await? {
            return Ok(Some((format!("the untracked file {file} in the way"), "Move it away")));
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
        Ok((!commit.is_empty()).then_some((work, "Push it, keep it with `git branch NAME COMMIT`")))
    }

    /// An edited file that the target changes, and that a flag in the index hides. It does not yield to `force`.
    async fn hidden_edit(&self, target: &Target) -> Result<Option<String>, Fault> {
        if self.head.is_none() || !remote::has_commit(&self.git, &target.commit).await? {
            return Ok(None);
        }
        let listing = self.git.tool(&["ls-files", "-vz"]);
        let listing = self.git.run_tool("ls-files", listing).await?;
        for entry in listing.split('\0') {
            let Some(("S" | "s" | "h", path)) = entry.split_once(' ') else { continue };
            // A sparse checkout marks the files that it leaves out.
            if !self.git.directory.join(path).symlink_metadata().is_ok_and(|file| file.is_file()) {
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

    /// An untracked or ignored file at a path that the target adds. This lets a plan foresee the usual cases, if the
    /// clone has the commit. The checkout itself refuses all of them.
    async fn untracked_in_the_way(&self, target: &Target) -> Result<Option<String>, Fault> {
        if self.head.is_none() || !remote::has_commit(&self.git, &target.commit).await? {
            return Ok(None);
        }
        let added = self
            .git
            .run(&["diff-tree", "-r", "-z", "--name-only", "--diff-filter=A", "HEAD", &target.commit, "--"])
            .await?;
        let is_file = |path: &&str| self.git.directory.join(path).symlink_metadata().is_ok_and(|it| !it.is_dir());
        let Some(path) = added.split_terminator('\0').find(is_file) else { return Ok(None) };
        Ok(self.git.run(&["ls-files", "--others", "--", path]).await?.lines().next().map(str::to_owned))
    }

    /// Fetches the target and checks it out, if it differs.
    pub(super) async fn update(&self, remote: &str, target: &Target, local_work: LocalWork) -> Result<(), Fault> {
        let fetch = async {
            remote::fetch(&self.git, remote, target).await?;
            // A user may have worked here during the fetch.
            let tree = Self::open(self.git.clone()).await?;
            Ok(tree.difference(target, local_work).await?.map(|_| tree))
        };
        match fetch.await.map_err(Fault::untouched)? {
            Some(tree) => Box::pin(tree.check_out(target, local_work)).await,
            None => Ok(()),
        }
    }

    /// After half a checkout, HEAD is at the target, and all that is missing shows as local changes.
    async fn check_out(&self, target: &Target, local_work: LocalWork) -> Result<(), Fault> {
        let listing = ["diff-index", "--cached", "-z", "--name-only", "--diff-filter=A", &target.commit, "--"];
        let dropped = self.git.run(&listing).await.map_err(Fault::untouched)?;
        let overwrite = if local_work == LocalWork::Discard { "--force" } else { "--no-overwrite-ignore" };
        let tool = match target.branch() {
            Some(branch) => self.git.tool(&["checkout", "--quiet", overwrite, "-B", branch, &target.commit, "--"]),
            None => self.git.tool(&["checkout", "--quiet", overwrite, "--detach", &target.commit, "--"]),
        };
        // Half of a checkout would look like local changes.
        let output = if self.head.is_some() { tool.uninterrupted() } else { tool }.run().await?;
        let fault = self.git.failure("checkout", &output);
        let is_half = if output.status.success() {
            // Git only complains of a file that it cannot replace or remove. Changes without a complaint are no damage:
            // `.gitattributes` can make a file look changed for ever.
            !output.stderr.is_empty() && self.has_remains(&dropped).await?
        } else if self.head.is_none() {
            return Err(fault);
        } else if Self::open(self.git.clone()).await?.edits.is_none() {
            return Err(fault.untouched_if(self.edits.is_none() && self.untracked_in_the_way(target).await?.is_none()));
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
        let top = &self.git.directory;
        let remains = |path: &&str| {
            let mut parents = Path::new(path).ancestors().skip(1);
            top.join(path).symlink_metadata().is_ok_and(|entry| !entry.is_dir())
                && !parents.any(|parent| top.join(parent).is_symlink())
        };
        let paths: String = dropped.split_terminator('\0').filter(remains).flat_map(|path| [path, "\0"]).collect();
        let tool = self.git.tool(&["update-index", "--add", "--replace", "-z", "--stdin"]).input(paths);
        self.git.run_tool("update-index", tool).await?;
        Ok(Self::open(self.git.clone()).await?.edits.is_some())
    }

    pub(super) async fn record_applied(&self, target: &Target) -> Result<(), Fault> {
        self.git.run(&["update-ref", APPLIED, &target.commit]).await.map(drop)
    }
}
