//! The `git` kind: a clone whose work tree is at a commit, a tag or the tip of a branch.
//!
//! This file decides what has to be done. Git always runs as the owner of the directory, and never removes an untracked
//! file that is not in the way.

mod backup;
mod carried;
pub(crate) mod declaration;
mod directory;
mod gitlinks;
mod handle;
mod managed;
mod program;
mod remote;
mod repository;
mod submodules;
mod url;
mod work_tree;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::fstat;

use mgmt_engine::resource::{
    Applied, ApplyContext, Cause, CheckContext, CheckResult, Drift, Fault, PlannedEffect, PlannedEffects, Purpose,
    Resource, ResourceTraits, ResourceWatch, Signal, StopSignal,
};
use mgmt_host::HostRef;
use mgmt_host::gates::rights;
use mgmt_host::system::accounts::editing::PlannedAccount;
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::paths::resolver;
use mgmt_host::system::tools::is_installed;
use mgmt_host::system::watches::polls::poll;

use crate::kinds::exec::identity::CommandIdentity;
use crate::kinds::file::{closed_access, record_if_closed};

use directory::{Contents, LockedDirectory};
use handle::DirectoryHandle;
use managed::ManagedFiles;
use program::{GitProgram, GitSource};
use remote::Target;
use work_tree::{LocalWork, WorkTree};

/// Where packages install git.
const PACKAGED_PROGRAM: &str = "/usr/bin/git";
/// No event tells when an `rm -r` that has taken `.git` is done with the other files. A check looks this often.
const REMOVAL_LOOKS_MAX: usize = 20;
const REMOVAL_POLL: Duration = Duration::from_millis(250);

#[derive(Debug, PartialEq)]
struct Checkout {
    id: String,
    path: PathBuf,
    source: GitSource,
    reference: String,
    owner: Option<String>,
    mode: Option<u32>,
    managed: Arc<ManagedFiles>,
    local_work: LocalWork,
    submodules: bool,
    interval: Option<Duration>,
    host: HostRef,
}

#[derive(Debug)]
struct CheckoutDrift {
    difference: String,
    /// The directory, or the highest of the parents that are created with it.
    top: PathBuf,
    /// `None` without a clone, because the source was not asked then.
    target: Option<Target>,
}

impl fmt::Display for CheckoutDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.difference)
    }
}

impl Drift for CheckoutDrift {
    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        vec![(self.top.clone(), PlannedEffect::Anything)]
    }
}

impl Checkout {
    /// Opens the directory, and checks the other paths that git gets. `None` if the directory is missing.
    async fn resolve(&self, planned: &PlannedEffects) -> Result<Option<DirectoryHandle>, Fault> {
        let (path, mut inputs) = (self.path.clone(), self.source.local_paths());
        inputs.retain(|input| planned.effect_on(input).is_none());
        run_blocking(move || {
            inputs.iter().try_for_each(|input| resolver::check(input).map_err(|link| link.fault(input)))?;
            DirectoryHandle::resolve(&path)
        })
        .await?
    }

    /// The contents of the directory, and the user that git runs as. Fails if the contents cannot be adopted.
    async fn inspect(&self, directory: Option<&DirectoryHandle>) -> Result<(Contents, CommandIdentity), Fault> {
        let (directory, managed) = (directory.cloned(), Arc::clone(&self.managed));
        let found = run_blocking(move || directory.map(|it| directory::inspect(&it, &managed)).transpose()).await?;
        let (contents, present_owner) = found.map_err(|error| Fault::path("use", &self.path, error))?.unzip();
        let contents = contents.unwrap_or(Contents::Nothing);
        if contents == Contents::OtherFiles && self.local_work == LocalWork::Keep {
            let why = "the directory is not empty and is not a git clone. Move the files away, or set `force` to \
                 overwrite conflicting files";
            return Err(Fault::path("clone into", &self.path, why));
        }
        let other_user = present_owner.filter(|owner| *owner != rustix::process::geteuid().as_raw());
        let user = self.owner.clone().or(other_user.map(|owner| owner.to_string()));
        let identity = CommandIdentity::lookup(user.as_deref(), None, &self.host).await?;
        if let Some(present) = present_owner.filter(|it| !contents.is_unclaimed() && *it != identity.ids().0) {
            let present = self.host.accounts.user_name(present).unwrap_or_else(|| present.to_string());
            let wanted = user.unwrap_or_default();
            let why =
                format!("it belongs to {present}, not {wanted}. Correct `owner`, or run `chown -R {wanted}:` on it");
            return Err(Fault::path("use", &self.path, why));
        }
        Ok((contents, identity))
    }

    fn git(&self, directory: &DirectoryHandle, identity: CommandIdentity, stop: &StopSignal) -> GitProgram<'_> {
        GitProgram {
            source: &self.source,
            managed: &self.managed,
            identity,
            directory: self.path.clone(),
            handle: directory.clone(),
            stop: stop.clone(),
            repair: None,
        }
    }

    async fn compare(&self, context: &CheckContext) -> Result<CheckResult<CheckoutDrift>, Fault> {
        let planned = &context.planned_effects;
        if let Some((_, _, resource)) = planned.effect_on(&self.path).filter(|_| self.path.exists()) {
            return Ok(CheckResult::Unknown(format!("{resource} would change first")));
        }
        let is_owner_planned = self.owner.as_deref().is_some_and(|name| PlannedAccount::User(name).is_created(context));
        let directory = self.resolve(planned).await?;
        let has_clone = || directory.as_ref().is_some_and(|directory| directory.contains(".git"));
        let contents = match (self.inspect(directory.as_ref()).await, &directory) {
            (Ok((Contents::Clone, identity)), Some(directory)) => {
                return self.compare_clone(self.git(directory, identity, &StopSignal::never()), context).await;
            }
            (Ok((contents, _)), _) => contents,
            (Err(fault), _) if fault.is_missing() && !has_clone() && is_owner_planned => Contents::Nothing,
            (Err(fault), _) => return Err(fault),
        };
        if directory.is_none() {
            rights::require_writable(&self.path)?;
        }
        let condition = match planned.package() {
            _ if is_installed("git") => String::new(),
            Some(package) => format!(" (it needs git from {package})"),
            None => return Err(Fault::missing("the program 'git' is not installed")),
        };
        let state = match contents {
            Contents::OtherFiles => "has files that `force` may overwrite",
            Contents::Moving => "its clone was interrupted",
            Contents::Nothing | Contents::ManagedFiles | Contents::Clone => "not cloned",
        };
        let is_created = |path: &&Path| !path.exists() && planned.effect_on(path).is_none();
        Ok(CheckResult::Drifted(CheckoutDrift {
            difference: format!("{state}, wanted {} of {}{condition}", self.reference, self.source.url),
            top: self.path.ancestors().take_while(is_created).last().unwrap_or(&self.path).to_owned(),
            target: None,
        }))
    }

    async fn compare_clone(
        &self,
        git: GitProgram<'_>,
        context: &CheckContext,
    ) -> Result<CheckResult<CheckoutDrift>, Fault> {
        if work_tree::is_in_use(&self.path) {
            let what = format!("another git process in {}", self.path.display());
            return Ok(CheckResult::not_ready_for(directory::LOCK_POLL, what));
        }
        let tree = WorkTree::open(git).await?;
        let origin = self.origin_difference(&tree).await?;
        let earlier_change = context.planned_effects.effect_below(Path::new("/"));
        let target = match tree.known_tag(&self.reference).await?.filter(|_| origin.is_none()) {
            Some(target) => target,
            None if !context.purpose.allows_guards() && !remote::is_commit(&self.reference) => {
                return Ok(CheckResult::Unknown(format!("the remote was not queried for {}", self.reference)));
            }
            None => match (remote::resolve(&tree.git, &self.reference).await, earlier_change) {
                // It may bring the key, or the source itself.
                (Err(fault), Some((_, _, resource))) => {
                    return Ok(CheckResult::Unknown(format!(
                        "{resource} would change first; the check currently fails: {fault}"
                    )));
                }
                (target, _) => target?,
            },
        };
        let mode = self
            .mode_difference(&tree.git.handle)?
            .map(|(present, wanted)| format!("mode is {present:04o}, wanted {wanted:04o}"));
        let checkout = self.difference(&tree, &target).await?;
        let mut differences: Vec<_> = [origin, mode, checkout].into_iter().flatten().collect();
        if differences.is_empty() && context.is_unfinished && self.is_clean(&tree).await? {
            // Its repair finds nothing to do, and so ends the failure.
            differences.push("the previously failed checkout is now complete".to_owned());
        }
        if differences.is_empty() {
            if let (Some(edits), Cause::First | Cause::Reload) = (&tree.edits, context.cause) {
                tracing::warn!("{}: the {edits} are kept, but will block the next update", self.id);
            }
            return Ok(CheckResult::Converged);
        }
        let (difference, top) = (differences.join("; "), self.path.clone());
        Ok(CheckResult::Drifted(CheckoutDrift { difference, top, target: Some(target) }))
    }

    /// The present and the wanted mode of the directory, if they differ.
    fn mode_difference(&self, directory: &DirectoryHandle) -> Result<Option<(u32, u32)>, Fault> {
        let Some(wanted) = self.mode else { return Ok(None) };
        let present = fstat(directory).map_err(|error| Fault::path("look at", &self.path, error))?.st_mode & 0o7777;
        Ok((present != wanted).then_some((present, wanted)))
    }

    async fn origin_difference(&self, tree: &WorkTree<'_>) -> Result<Option<String>, Fault> {
        let Some(origin) = tree.other_origin().await? else { return Ok(None) };
        let difference = format!("its origin is {origin}, wanted {}", self.source.url);
        if self.local_work == LocalWork::Discard {
            return Ok(Some(difference));
        }
        let remedy = "If the repository has moved, run `git config remote.origin.url URL` there, or set `force`";
        Err(Fault::path("use", &self.path, format!("{difference}. {remedy}")))
    }

    async fn difference(&self, tree: &WorkTree<'_>, target: &Target) -> Result<Option<String>, Fault> {
        match Box::pin(tree.difference(target, self.local_work)).await? {
            None if self.submodules => submodules::difference(&tree.git, self.local_work).await,
            difference => Ok(difference),
        }
    }

    /// Whether no tracked file has changes, which might be half a checkout.
    async fn is_clean(&self, tree: &WorkTree<'_>) -> Result<bool, Fault> {
        Ok(tree.edits.is_none()
            && (!self.submodules || submodules::difference(&tree.git, LocalWork::Discard).await?.is_none()))
    }

    /// Brings a clone to the target, and verifies the result. Returns whether it had to change.
    async fn update(&self, git: GitProgram<'_>, target: &Target) -> Result<bool, Fault> {
        let (tree, url) = (WorkTree::open(git).await.map_err(Fault::untouched)?, &self.source.url.text);
        let has_other_origin = self.origin_difference(&tree).await.map_err(Fault::untouched)?.is_some();
        if !has_other_origin && self.difference(&tree, target).await.map_err(Fault::untouched)?.is_none() {
            return Ok(false);
        }
        tree.update(url, target, self.local_work).await?;
        if has_other_origin {
            tree.git.run(&["config", "--replace-all", "remote.origin.url", url]).await?;
        }
        if self.submodules {
            let has_changed = has_other_origin || tree.edits.is_some() || tree.head.as_ref() != Some(&target.commit);
            submodules::update(&tree.git, self.local_work).await.map_err(|fault| fault.after_change(has_changed))?;
        }
        match self.difference(&WorkTree::open(tree.git).await?, target).await? {
            None => Ok(true),
            Some(difference) => Err(Fault::path("update", &self.path, format!("after the checkout: {difference}"))),
        }
    }

    async fn create_clone(
        &self,
        directory: &Arc<LockedDirectory>,
        contents: Contents,
        git: &GitProgram<'_>,
        target: &Target,
    ) -> Result<(), Fault> {
        let on_disk = async |step: fn(&LockedDirectory) -> io::Result<()>| {
            let directory = Arc::clone(directory);
            run_blocking(move || step(&directory)).await?.map_err(|error| Fault::path("clone into", &self.path, error))
        };
        if contents != Contents::Moving {
            on_disk(LockedDirectory::remove_partial_clones).await?;
            let name = directory::partial_name();
            let mut result = remote::clone(git, target, &name).await;
            // Among other files, the checkout has to be made in place.
            if result.is_ok() && contents == Contents::Nothing {
                let check_out = async { self.update(git.in_new_subdirectory(&name)?, target).await };
                result = Box::pin(check_out).await.map(drop);
            }
            if result.is_err() {
                return result.and(on_disk(LockedDirectory::remove_partial_clones).await).map_err(Fault::untouched);
            }
            on_disk(LockedDirectory::complete_clone).await?;
        }
        on_disk(LockedDirectory::move_clone_up).await
    }
}

impl Resource for Checkout {
    type Drift = CheckoutDrift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits { uses_shipped_objects: true, check_starts_processes: true, ..ResourceTraits::DEFAULT }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let (watches, inside) = (&self.host.watches, |name| self.path.join(".git").join(name));
        let own = self.mode.map(|_| watches.watch_target(&self.path, signal)).transpose()?;
        let guards = Box::new((
            own,
            watches.watch_path(&inside("HEAD"), signal)?,
            watches.watch_path(&inside("index"), signal)?,
            watches.watch_tree(&inside("refs/heads"), signal)?,
        ));
        Ok(match self.interval {
            Some(interval) => ResourceWatch::Both(guards, poll(interval, signal)),
            None => ResourceWatch::Guard(guards),
        })
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<CheckoutDrift>, Fault> {
        for _ in 0..REMOVAL_LOOKS_MAX {
            let is_going = context.cause == Cause::Drift && !self.path.join(".git/HEAD").exists();
            if !is_going {
                break;
            }
            let directory = self.resolve(&context.planned_effects).await?;
            if self.inspect(directory.as_ref()).await.is_ok_and(|(contents, _)| contents.is_unclaimed()) {
                break;
            }
            tokio::time::sleep(REMOVAL_POLL).await;
        }
        if context.purpose == Purpose::Converge && !self.host.noop {
            record_if_closed(&self.host.safety.file_records, &self.path);
        }
        Box::pin(self.compare(context)).await
    }

    async fn apply(&self, drift: CheckoutDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let prepare = async {
            // The paths that git reads may have changed since the check.
            self.resolve(&PlannedEffects::none()).await?;
            let directory = Arc::new(LockedDirectory::open(&self.path, self.source.timeout, &context.stop).await?);
            let (contents, identity) = self.inspect(Some(&directory.directory)).await?;
            let repair = Some((&self.host, context));
            let git = GitProgram { repair, ..self.git(&directory.directory, identity, &context.stop) };
            if contents.is_unclaimed() {
                directory
                    .set_owner(git.identity.ids())
                    .map_err(|error| Fault::path("set the owner of", &self.path, error))?;
            }
            let target = match drift.target {
                Some(target) => target,
                None => remote::resolve(&git, &self.reference).await?,
            };
            Ok((directory, contents, git, target))
        };
        // An empty directory is nothing to notify of.
        let (directory, contents, git, target) = Box::pin(prepare).await.map_err(Fault::untouched)?;
        let mode = self.mode_difference(&git.handle).map_err(Fault::untouched)?;
        let is_recreated = contents == Contents::Nothing && self.mode.is_none();
        let last = if is_recreated { closed_access(&self.host.safety.file_records, &self.path) } else { None };
        if let Some(bits) = mode.map(|(_, bits)| bits).or(last.map(|last| last.mode)) {
            directory.set_mode(bits).map_err(|error| Fault::path("set the mode of", &self.path, error).untouched())?;
        }
        if contents != Contents::Clone {
            Box::pin(self.create_clone(&directory, contents, &git, &target)).await?;
        }
        let updated = Box::pin(self.update(git, &target)).await;
        let updated = updated.map_err(|fault| fault.after_change(contents != Contents::Clone || mode.is_some()))?;
        Ok(match (contents, updated) {
            (Contents::Clone, false) if mode.is_some() => Applied::changed("mode set"),
            (Contents::Clone, false) => Applied::Unchanged,
            (Contents::Clone, true) => Applied::changed(format!("checked out {target}")),
            _ => Applied::changed(format!("cloned at {target}")),
        })
    }
}
