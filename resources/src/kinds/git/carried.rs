//! Carries the files of other resources across a checkout. Such a resource may be paused, blocked or only audited, so
//! nothing relies on it to repeat its change.
//!
//! Git never writes contents that have to stay: the index gets the entries of the target first, with a flag that hides
//! their files. So an interruption loses none of them.

use std::fs::{Metadata, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use mgmt_engine::resource::Fault;
use mgmt_host::system::files::ignore_missing;
use mgmt_host::system::paths::resolver::ResolvedEntry;
use rustix::fs::{AtFlags, OFlags, unlinkat};

use super::handle::DirectoryHandle;
use super::managed::read;
use super::program::GitProgram;

/// Even the longest paths then fit into one list of arguments.
pub(super) const PATHS_PER_CALL: usize = 400;
/// The mode that git shows for a missing entry.
pub(super) const NO_ENTRY: &str = "000000";

/// The entry that has to go for a file at this path: anything there, or what is in the place of one of its directories.
pub(super) fn obstacle<'p>(top: &DirectoryHandle, path: &'p str) -> Option<&'p str> {
    for (end, _) in path.match_indices('/') {
        if !top.metadata(&path[..end]).ok()?.is_dir() {
            return Some(&path[..end]);
        }
    }
    top.contains(path).then_some(path)
}

/// What happens to local work that is in the way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LocalWork {
    Keep,
    Discard,
}

#[derive(Default)]
pub(super) struct CarriedFiles {
    /// Git leaves these files of the target alone.
    hidden: Vec<String>,
    /// The target lacks these, and they stay.
    dropped: Vec<String>,
    /// These get the contents of the target, and keep their owner, mode and managed parts.
    renewed: Vec<RenewedFile>,
    /// These cannot be carried.
    pub(super) conflicts: Vec<String>,
}

struct RenewedFile {
    name: String,
    earlier: Metadata,
    mode: u32,
    /// `None` if git writes them, or they stay.
    contents: Option<Vec<u8>>,
}

impl RenewedFile {
    fn write(&self, top: &DirectoryHandle) -> io::Result<()> {
        let mut file = top.open(&self.name, if self.contents.is_some() { OFlags::WRONLY } else { OFlags::RDONLY })?;
        if let Some(contents) = &self.contents {
            file.write_all(contents)?;
            file.set_len(contents.len() as u64)?;
        }
        fchown(&file, Some(self.earlier.uid()), Some(self.earlier.gid()))?;
        file.set_permissions(Permissions::from_mode(self.mode))
    }
}

/// The contents of a file of a commit. Bytes that are not UTF-8 are replaced.
pub(super) async fn committed_text(git: &GitProgram<'_>, commit: &str, name: &str) -> Result<String, Fault> {
    let output = git.tool(&["cat-file", "--filters", &format!("{commit}:{name}")]).run().await?;
    if output.status.success() { Ok(output.stdout) } else { Err(git.failure("cat-file", &output)) }
}

fn remove_file(path: &Path) -> io::Result<()> {
    let entry = ResolvedEntry::of(path)?;
    Ok(unlinkat(entry.directory(), entry.name(), AtFlags::empty())?)
}

async fn edit_index(git: &GitProgram<'_>, command: &[&str], names: &[String]) -> Result<(), Fault> {
    for names in names.chunks(PATHS_PER_CALL) {
        git.run_tool(command[0], git.tool(command).arg("--").args(names).uninterrupted()).await?;
    }
    Ok(())
}

impl CarriedFiles {
    /// Finds the managed files that a checkout of the commit would touch, and changes nothing.
    pub(super) async fn find(git: &GitProgram<'_>, commit: &str, local_work: LocalWork) -> Result<Self, Fault> {
        let (GitProgram { managed, directory, .. }, mut all) = (git, Self::default());
        if managed.is_empty() {
            return Ok(all);
        }
        let listing = git.run(&["diff-index", "-z", "--ignore-submodules", commit, "--"]).await?;
        let mut fields = listing.split_terminator('\0');
        while let Some((modes, name)) = fields.next().zip(fields.next()) {
            let [_, wanted, present, ..] = modes.split([':', ' ']).collect::<Vec<_>>()[..] else { continue };
            let (path, are_files) = (directory.join(name), wanted.starts_with("100") && present.starts_with("100"));
            if wanted == NO_ENTRY {
                all.dropped.extend((managed.is_written(&path) || managed.is_edited(&path)).then(|| name.to_owned()));
            } else if managed.is_written(&path) {
                all.hidden.push(name.to_owned());
            } else if are_files && managed.contains(&path) {
                Box::pin(all.renew(git, commit, (name, wanted), local_work)).await?;
            } else if let Some(entry) = obstacle(&git.handle, name).filter(|_| wanted != present) {
                all.conflicts.extend(managed.has_contents_in(&directory.join(entry)).then(|| entry.to_owned()));
            }
        }
        all.conflicts.dedup();
        Ok(all)
    }

    async fn renew(
        &mut self,
        git: &GitProgram<'_>,
        commit: &str,
        (name, wanted_mode): (&str, &str),
        local_work: LocalWork,
    ) -> Result<(), Fault> {
        let path = git.directory.join(name);
        let unreadable = |error| Fault::path("read", &path, error);
        let earlier = git.handle.metadata(name).map_err(unreadable)?;
        let entry = git.run(&["ls-tree", "HEAD", "--", name]).await?;
        // A mode that git has chosen follows the commit.
        let mode = match (earlier.mode() & 0o7777, entry.split(' ').next(), wanted_mode) {
            (0o644, Some("100644"), "100755") => 0o755,
            (0o755, Some("100755"), "100644") => 0o644,
            (mode, ..) => mode,
        };
        let mut contents = None;
        if git.managed.is_edited(&path) && !entry.is_empty() {
            let (old, new) = (committed_text(git, "HEAD", name).await?, committed_text(git, commit, name).await?);
            let is_text = !new.contains(char::REPLACEMENT_CHARACTER);
            if is_text && old == new && local_work == LocalWork::Keep {
                self.hidden.push(name.to_owned());
            } else {
                let merged = git.managed.merge(&path, &read(&git.handle, name).map_err(unreadable)?, &old, &new);
                self.conflicts.extend((merged.had_edits && !(is_text && merged.is_complete)).then(|| name.to_owned()));
                self.hidden.extend(is_text.then(|| name.to_owned()));
                contents = is_text.then_some(merged.contents);
            }
        }
        self.renewed.push(RenewedFile { name: name.to_owned(), earlier, mode, contents });
        Ok(())
    }

    pub(super) fn changes_index(&self) -> bool {
        !self.hidden.is_empty() || !self.dropped.is_empty()
    }

    async fn reset_entries(&self, git: &GitProgram<'_>, commit: &str) -> Result<(), Fault> {
        edit_index(git, &["reset", "--quiet", commit], &[&self.hidden[..], &self.dropped].concat()).await
    }

    /// Comes before the checkout.
    pub(super) async fn hide(&self, git: &GitProgram<'_>, commit: &str) -> Result<(), Fault> {
        self.reset_entries(git, commit).await?;
        edit_index(git, &["update-index", "--skip-worktree"], &self.hidden).await
    }

    /// Comes after a checkout that has reached its commit.
    pub(super) async fn finish(&self, git: &GitProgram<'_>) -> Result<(), Fault> {
        edit_index(git, &["update-index", "--no-skip-worktree"], &self.hidden).await?;
        self.renewed.iter().try_for_each(|file| {
            file.write(&git.handle).map_err(|error| Fault::path("update", &git.directory.join(&file.name), error))
        })
    }

    /// Comes after any other checkout. A clone without a `head` has had no `index`.
    pub(super) async fn abandon(&self, git: &GitProgram<'_>, head: Option<&str>, index: &Path) -> Result<(), Fault> {
        edit_index(git, &["update-index", "--no-skip-worktree"], &self.hidden).await?;
        match head {
            Some(head) => self.reset_entries(git, head).await,
            None if !self.changes_index() => Ok(()),
            None => ignore_missing(remove_file(index)).map_err(|error| Fault::path("remove", index, error)),
        }
    }
}
