//! `file`: a regular file, a directory or a symbolic link at one path, or nothing at all.
//!
//! Changes are atomic: at any moment, and after any crash, either the old or the new version is there. A symbolic link
//! in the last part of a path is followed only if it leads to a directory that is managed. A check writes nothing. This module must not know other resources,
//! except for the paths that a purge has to leave alone.

mod attributes;
mod compared;
pub(crate) mod contents;
mod desired;
mod drift;
pub(crate) mod edited;
mod entry_ref;
mod exposure;
mod fields;
mod forecast;
mod last_access;
mod losses;
mod modes;
mod other_resources;
mod remove;
mod repair;
mod security;

mod check;
pub mod parent_dir;
mod protected;
mod stale_temp;
#[cfg(test)]
mod tests;
mod tree;
mod write;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use mgmt_engine::resource::{
    Applied, ApplyContext, BoxedFuture, Cause, CheckContext, CheckResult, Fault, FaultEffect, PlannedEffect,
    PlannedEffects, Purpose, Resource, ResourceTraits, ResourceWatch, Signal, StopSignal,
};
use mgmt_host::safety::removals::RemovalOwner;
use mgmt_host::system::accounts::editing;
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::files::privacy::OTHERS_READ;
use mgmt_host::system::packages::is_package_configuration;
use mgmt_host::system::paths::resolver::{self, ResolveError, ResolvedEntry};
use mgmt_host::system::watches::FileWatchGuard;
use mgmt_host::{HostRef, HostServices};
use parking_lot::Mutex;
use rustix::io::Errno;

use crate::kind::{
    BuildContext, BuiltResource, KindInfo, ParamProblem, ParamValue, Params, ResourceRelations, WholeContents,
    WrittenContents,
};
use crate::kinds::file::attributes::OwnerIds;
use crate::kinds::file::check::{CheckMemory, FileCheck, FileCheckError, PathForecast};
use crate::kinds::file::compared::ComparedContents;
use crate::kinds::file::contents::{DesiredContents, SourceVersion};
use crate::kinds::file::desired::{DesiredType, FileSpec};
use crate::kinds::file::entry_ref::EntryRef;
use crate::kinds::file::parent_dir::ParentDir;
use crate::kinds::file::protected::ProtectedPaths;
use crate::kinds::file::security::WantedSecurity;
use crate::kinds::file::tree::watched::WatchedTree;
use crate::privacy::FilePrivacy;
use crate::traits::{CreatedPaths, Identity, KindTraits, Subject};
use crate::uncompared::Uncompared;

pub(crate) use contents::ContentProducer;
pub(crate) use drift::FileDrift;
pub(crate) use fields::UNSAFE_WRITES;
pub(crate) use last_access::{closed_access, record_if_closed};
pub(crate) use remove::{TreeError, entry_names, open_subdirectory, remove as remove_tree};
pub use security::examine;
pub use stale_temp::DRAFT_PREFIX;
pub(crate) use stale_temp::UNPACK_PREFIX;
pub(crate) use tree::removals::visit_files;

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "file",
    traits: KindTraits {
        identity: Identity::Path,
        paths: CreatedPaths::At(&["path", "dirname", "name"]),
        subject: Subject::File,
        template_field: Some("content"),
        is_merged: true,
        content_fields: &["content"],
        foreign_fields: &["content"],
        private_fields: &["source", "fragments"],
        ..KindTraits::RESTORED
    },
    summary: "manages a file, directory or symbolic link: contents, mode and owner",
    notes: "\
Manages the file, directory or symlink at `path`. mgmt manages only what you specify: without `mode`, for example, an
existing file keeps its mode.

A missing file is created if you set `state: exists`, or provide contents with `content`, `template`, `source` or
`fragments`. In the legacy format (`graph: NAME`), mgmt by default creates a missing file only with `state: exists`.

## Atomic writes

mgmt writes a temporary file in the same directory, sets its owner and mode, and renames it over the old file. Readers
never see a partial file. The old file's ACL, SELinux label and user extended attributes are preserved. Unless
`durable` is false, mgmt syncs a new file to disk before it gets its name, and any change before reporting success.

A container that bind-mounts a single file keeps seeing the old file after a rename. Set `unsafe_writes: true` to
overwrite the file in place instead. `mgmt undo` and rollbacks then keep its inode too. A reader may see a partly written
file, and so may the next boot after a crash.

## Unit files, sshd and sudo

After mgmt changes or removes a system unit file or drop-in, it performs a daemon-reload. To restart the service too,
notify its `svc`. Changes to the configuration of sshd and sudo are tested first, and mgmt warns about settings that
have no effect: see `mgmt explain line`.

## Symlinks

To create a symlink, set `symlink: true` and put the target in `source`.

If `path` is already a symlink to a directory, mgmt treats it as that directory. mgmt does not follow any other symlink
at `path`. If the resource declares a file's contents, mgmt replaces the symlink with that file. Replacing the symlink
with a directory requires `force`. If the resource sets only attributes, such as `mode`, and `path` is a symlink to a
file, the resource fails.

A symlink at or above `path`, `source` or `fragments` is followed only if it belongs to root, to the agent's user, or to
the owner of its target. Any other symlink fails the resource, even with `force`. For the same reason, `owner: root`
never takes over another user's symlink, unless the resource declares that symlink's target.

## Permissions

Without `mode`, an existing file keeps its permissions, but becomes executable if its source is. A new file gets 0644,
and a new directory 0755. A new copy gets its source's permissions, minus write access for the group and others, except
in a sticky directory. If someone deletes a managed path, it comes back with the mode, owner and group that mgmt last saw.

With `recurse`, an existing copy that has its world-writable source's permissions loses that write access too.

## Secrets and private sources

A `source` or `template` is private if fewer users can read it than the graph file. Its parent directories count. A new
file with a secret or a private source is never world-readable: it gets 0600, or 0640 with `group`.

mgmt refuses to write such contents into an existing world-readable file. Declare its `mode`, in this resource or in
another one for the same path. If the file already has them, mgmt still repairs it, and the host is WARNING.

A plan shows a file's contents only if all users can read both the file and its source.

## ACLs, capabilities and SELinux

`acl`, `default_acl`, `capabilities` and `selinux` apply only to the path itself, even with `recurse`. mgmt sets all
four before it renames a new file into place.

With `acl`, the group bits of `mode` still set the owning group's permissions. mgmt calculates an ACL mask that
restricts no ACL entry. `ls -l` shows the mask in place of the group bits, so `mode: '0640'` with `user:anna:rw` appears
as `-rw-rw----+`.

The kernel clears capabilities whenever a file's contents, owner or group change, but mgmt sets them again. When you
use `capabilities`, either manage the contents too, or make the file and its directory writable only by root. Otherwise,
a user could substitute another program, which would get the capabilities.

## Copying directories recursively

With `recurse`, mgmt copies the files, directories and symlinks in `source`, up to 200 levels deep. `owner`, `group`
and `mode` apply to the copies, and to the directories that mgmt created. Other files keep their mode and owner. So does
a directory that already existed, including the destination, except that it gets `directory_mode`. With `purge` or
`all_entries`, or without `source`, all three apply to the whole destination.

A symbolic mode works like `chmod -R`: `u=rwX,go=rX` lets everyone read without making files executable. An octal mode
such as `0775` is meant for directories, so files may get fewer permissions. A file gets the execute bits only if it is
already executable, and never gains write access for the group or others. If the group or others have no access to a
file or subdirectory, mgmt grants them none: with `mode: '0755'`, a 0600 file stays 0600. If you set `directory_mode`,
directories get exactly `directory_mode` and files get exactly `mode`.

`recurse` skips paths that have their own `file` resource, and the home directories of `user` resources. It does not set
the owner or mode inside a subdirectory where another resource does.

Several resources can copy into one directory. To set that directory's own owner and mode, declare it once more, without
`source`. Otherwise, shared directories follow the resource with `purge`, or else one that declares such attributes.

If two sources have the same file, the one with the deeper destination wins; with the same destination, the files must
be equal. Nothing is copied from above into a directory that has its own `source` and `purge`. A resource without a
`name` that shares its directory is named `PATH from SOURCE`, and an edge to `file[PATH]` reaches all of them.

mgmt copies a missing directory again at once, so replacing it with two `mv` commands fails. Run `mgmt pause PATH`
first, or swap it in one step with `mv --exchange` (coreutils 9.5 or later).

## Purging unmanaged files

`purge` deletes entries that are not in `source`. It also deletes files installed by packages, so you can remove a
default configuration.

A purge keeps any path that another resource manages or uses, even through a symlink. This covers files edited by
`line`, a `user`'s home, mount points, `archive` directories, an `exec`'s `creates` path, and `source` and `fragments`
files. A purge also keeps the unit files, drop-ins and symlinks of `svc` and `cron` resources.

A directory with its own resource, such as `uploads/` in a purged document root, keeps its contents, with their modes and owners. To purge it too,
give that resource `recurse` and `purge`. Likewise, `purge` on a user's home, or on a directory inside it, deletes
everything there that no resource declares, uses or copies.

mgmt backs up what it purges. A purge of more than 20 files waits for `mgmt confirm` (see `meta.removals`), and so does
one that cannot back up a file.

mgmt never copies, purges or changes paths that match `ignore` or lie deeper than `depth`. If a directory contains such
a path, a purge keeps the directory and deletes the rest of its contents.

Removal, `purge` and `force` never touch mount points, other file systems, the root directory, or mgmt's graph file
and state directory.

## Special cases

Use `replace: false` to write initial contents that users or programs may change later. With `any_type`, contents are
managed only if the path is a regular file. With `replace: false` or `any_type`, mgmt keeps whatever exists at `path`,
even a directory where you declared a file, and sets its `owner`, `group` and `mode`. If it is a symlink, mgmt sets only
the link's own owner and group.

When you `collect` files that other hosts export, `pattern` sets the destination directory, and mgmt never writes
outside it. mgmt does not follow symlinks there. If the directory is missing, the resource fails.",
    watches: "\
Watches `path`, `source` and `fragments`. With `recurse`, a change in the directory makes mgmt check only the changed
entries. A poll, `mgmt recheck` or a notification checks the whole tree. A notification has no other effect.",
    undo: "\
`mgmt undo PATH` restores a file that mgmt replaced or removed, unless the resource is `sensitive`, or mgmt wrote the
file itself and it is large (by default, over 1 MiB). A rollback restores files, directories and symlinks with their
owners and modes, and removes any that the deploy added.",
    example: "\
resources:
  file:
  - name: motd
    path: /etc/motd
    content: |                   # or, from a Jinja file: template: motd.j2
      welcome
    mode: '0644'
    owner: root
    state: exists
  - name: site
    path: /srv/site/             # the slash at the end means a directory
    source: site/
    state: exists
    recurse: true
    purge: true                  # remove files that are not in the source
",
    task_examples: include_str!("examples/file.yaml"),
    fields: fields::FIELDS,
    rare_fields: &[
        "dirname",
        "basename",
        "create",
        "encoding",
        "fragments",
        "replace",
        "any_type",
        "directory_mode",
        "acl",
        "default_acl",
        "capabilities",
        "selinux",
        "depth",
        "ignore",
        "skip_managed",
        "all_entries",
        "source_modes",
        "keep_directories",
        "durable",
        "unsafe_writes",
    ],
    build,
};

/// A path and its desired state.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct FileResource {
    desired: Arc<FileSpec>,
    host: HostRef,
    flags: Uncompared<Arc<FileFlags>>,
    /// Only for a purge.
    removal_owner: Option<Arc<RemovalOwner>>,
    /// The resource, as `kind[name]`, if it writes a secret into a part of the file.
    secret_writer: Option<Arc<str>>,
    configures_packages: bool,
}

/// What a resource remembers between checks.
#[derive(Debug, Default)]
struct FileFlags {
    /// Set while a repair is visible to readers but not known to be on stable storage. The path looks right then, but
    /// must not count as converged.
    sync_pending: AtomicBool,
    /// Set once the log has a warning about a directory that stays in spite of `state: absent`.
    kept_directory_logged: AtomicBool,
    /// It belongs to the armed watch, and ends with it.
    tree: Mutex<Weak<WatchedTree>>,
    compared: OnceLock<Arc<ComparedContents>>,
    /// The version of `source` with which the file was last OK.
    copied_source: Mutex<Option<SourceVersion>>,
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let (desired, warnings) = desired::parse_spec(params, context)?;
    let resource = FileResource::new(desired, context);
    let has_contents = matches!(&resource.desired.entry_type, DesiredType::File(contents) if contents.is_managed());
    // Other resources may edit a file that only gets its first version here.
    let writes = (has_contents && resource.desired.options.replace)
        .then(|| WrittenContents(Arc::<FileSpec>::clone(&resource.desired)));
    let relations = ResourceRelations {
        writes,
        has_check: resource.desired.check.is_some(),
        writes_in_place: resource.desired.options.in_place,
        ..resource.desired.relations()
    };
    Ok(BuiltResource { resource: Arc::new(resource), relations, warnings })
}

/// Whether this value of `mode` lets all users read a file.
pub fn lets_all_read(mode: &str) -> bool {
    modes::FileMode::parse(mode).is_ok_and(|mode| mode.bits(0, false) & OTHERS_READ != 0)
}

/// The file or directory that a resource manages, if its mode keeps other users out.
pub fn closed_path(resource: &mgmt_engine::dyn_resource::AnyResource) -> Option<&Path> {
    let desired = &(&**super::common::file_readers::unwrapped(resource) as &dyn std::any::Any)
        .downcast_ref::<FileResource>()?
        .desired;
    desired.is_closed().then_some(&desired.path)
}

impl FileResource {
    /// A file that always exists and whose contents come from `producer`. For other kinds. Reads the parameters `path`,
    /// `mode`, `owner` and `group`.
    pub(crate) fn with_producer(
        params: &mut Params,
        context: &BuildContext<'_>,
        producer: Arc<dyn ContentProducer>,
    ) -> Result<(Self, ResourceRelations), Vec<ParamProblem>> {
        let (mut desired, _) = desired::parse_spec(params, context)?;
        if !matches!(desired.entry_type, DesiredType::File(_)) {
            return Err(vec![ParamProblem::new("path", "ends with a slash, but must name a file")]);
        }
        (desired.entry_type, desired.create) =
            (DesiredType::File(DesiredContents::Produced(Uncompared(producer))), true);
        let resource = Self::new(desired, context);
        let relations = resource.desired.relations();
        Ok((resource, relations))
    }

    /// A file with these contents, or no file at this path if there are none. For kinds that keep something in files.
    pub(crate) fn with_contents(
        path: &Path,
        contents: Option<Vec<u8>>,
        mode: &str,
        context: &BuildContext<'_>,
    ) -> Result<Self, Vec<ParamProblem>> {
        let mut params = Params::default();
        params.set("path", ParamValue::Text(path.to_string_lossy().into_owned()));
        let state = if contents.is_some() { "exists" } else { "absent" };
        params.set("state", ParamValue::Text(state.to_owned()));
        if let Some(contents) = contents {
            params.set("content", ParamValue::Bytes(contents));
            params.set("mode", ParamValue::Text(mode.to_owned()));
        }
        let context = &BuildContext { privacy: &FilePrivacy::NONE, ..*context };
        desired::parse_spec(&mut params, context).map(|(desired, _)| Self::new(desired, context))
    }

    fn new(desired: FileSpec, context: &BuildContext<'_>) -> Self {
        let host = HostRef(Arc::clone(context.host));
        let removal_owner = desired.purge.then(|| Arc::new(context.removal_owner("file")));
        let configures_packages = is_package_configuration(&desired.path);
        let secret_writer = (desired.is_edit && desired.privacy.secrets.is_some())
            .then(|| format!("{}[{}]", context.kind.map_or("", |kind| kind.name), context.name).into());
        let flags = Uncompared::default();
        Self { removal_owner, secret_writer, configures_packages, desired: Arc::new(desired), host, flags }
    }
}

impl WholeContents for FileSpec {
    fn read(&self) -> Option<Vec<u8>> {
        match &self.entry_type {
            DesiredType::File(contents) if !self.slow => contents.stream().ok()??.bytes(),
            _ => None,
        }
    }
}

impl Resource for FileResource {
    type Drift = FileDrift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits {
            only_writes_files: true,
            configures_packages: self.configures_packages,
            ..ResourceTraits::PROVABLE
        }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let desired = &*self.desired;
        // Leftover temporary files are removed here and not in `check`, which writes nothing.
        if !desired.slow && !self.host.noop {
            stale_temp::clean_directory(desired.parent(), || Ok(ParentDir::try_open(desired)?.directory()?));
        }
        // Watched by name. Another user's symbolic link on the way could lead to events from elsewhere, but an
        // event only triggers a check, and the check does not follow that link. A missed event does no harm
        // either: every directory on the way is watched, so the change that caused it raises an event itself.
        let watches = &self.host.watches;
        if desired.is_tree() {
            let roots = std::iter::once(&*desired.path).chain(desired.entry_type.sources());
            let tree = Arc::new(WatchedTree::new(watches.record_trees(roots, signal)?));
            *self.flags.tree.lock() = Arc::downgrade(&tree);
            return Ok(ResourceWatch::Guard(Box::new(tree)));
        }
        let own_guard = match desired.follows_directory_link {
            true => watches.watch_target(&desired.path, signal)?,
            false => watches.watch_path(&desired.path, signal)?,
        };
        if desired.entry_type.sources().next().is_none() {
            return Ok(ResourceWatch::Guard(Box::new(own_guard)));
        }
        let mut guards: Vec<FileWatchGuard> = vec![own_guard];
        for source in desired.entry_type.sources() {
            guards.push(match &desired.entry_type {
                DesiredType::Directory(_) => watches.watch_tree(source, signal)?,
                DesiredType::File(DesiredContents::Fragments(_)) => watches.watch_parts(source, signal)?,
                _ => watches.watch_target(source, signal)?,
            });
        }
        Ok(ResourceWatch::Guard(Box::new(guards)))
    }

    fn validate_draft(&self, draft: &Path) -> Option<BoxedFuture<Result<(), Fault>>> {
        let (check, draft, path) = (self.desired.check.clone()?, draft.to_owned(), self.desired.path.clone());
        Some(Box::pin(async move { check.run(Some((&draft, &path)), &StopSignal::never()).await }))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<FileDrift>, Fault> {
        let forecast = match self.path_forecast(&context.planned_effects) {
            Ok(forecast) => forecast,
            Err(why) => return Ok(CheckResult::Unknown(why)),
        };
        let source = self.source_version();
        let mut result = self.with_losses(self.check_until_steady(context, forecast).await?, context).await?;
        match &mut result {
            CheckResult::Converged => *self.flags.copied_source.lock() = source,
            CheckResult::Drifted(drift) => {
                drift.has_same_source = source.is_some() && source == *self.flags.copied_source.lock();
            }
            CheckResult::Unknown(_) | CheckResult::Deferred(_) => {}
        }
        if matches!(result, CheckResult::Converged)
            && context.purpose == Purpose::Converge
            && self.flags.sync_pending.load(Ordering::Relaxed)
        {
            return Ok(CheckResult::Drifted(FileDrift::sync_pending(self)));
        }
        let result = self.guard_exposure(result, self.keeps_records(context)).await?;
        forecast::after_package(&self.desired, &self.host, result, context)
    }

    async fn apply(&self, drift: FileDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let source = self.source_version();
        if drift.has_same_source && source != *self.flags.copied_source.lock() {
            return Err(Fault::new("its source changed after the check").with_effect(FaultEffect::Outdated));
        }
        // Set before the repair and cleared after it. If the repair fails in between, the next check makes up for the
        // sync.
        let was_pending = self.flags.sync_pending.swap(self.desired.durable, Ordering::Relaxed);
        let has_empty_source = drift.has_empty_source;
        let exposed_members = drift.exposed_members.clone();
        let drift = FileDrift { compared: self.flags.compared.get().cloned(), ..drift };
        let applied = self.repair(drift, context).await.inspect_err(|fault| {
            if fault.effect() == FaultEffect::Untouched {
                self.flags.sync_pending.store(was_pending, Ordering::Relaxed);
            }
        })?;
        self.flags.sync_pending.store(false, Ordering::Relaxed);
        *self.flags.copied_source.lock() = source;
        if let Some(guard) = self.host.safety.removals.as_ref().filter(|_| has_empty_source) {
            guard.set_had_files(&self.desired.path, false);
        }
        if self.desired.is_edit { Ok(applied) } else { self.warn_after_repair(applied, exposed_members).await }
    }
}

impl FileResource {
    /// Whether a check may update what mgmt remembers about the path.
    fn keeps_records(&self, context: &CheckContext) -> bool {
        context.purpose == Purpose::Converge && !self.host.noop
    }

    /// `None` unless the file is a copy of a local source, and the agent may revert drift in it.
    fn source_version(&self) -> Option<SourceVersion> {
        match &self.desired.entry_type {
            DesiredType::File(DesiredContents::CopyOf(source)) if !self.desired.slow && !self.host.single_run => {
                SourceVersion::of(source)
            }
            _ => None,
        }
    }

    async fn check_path(
        &self,
        context: &CheckContext,
        forecast: PathForecast,
    ) -> Result<CheckResult<FileDrift>, Fault> {
        let ids = match self.owner_ids().await {
            Ok(ids) => ids,
            // In a plan, an earlier resource may create the missing user or group.
            Err(fault) if fault.is_missing() && forecast::has_planned_owner(&self.desired, &self.host, context) => {
                OwnerIds::default()
            }
            Err(fault) => return editing::fail_or_unknown(context, fault),
        };
        let security = match self.wanted_security().await {
            Ok(security) => security,
            Err(fault) => return editing::fail_or_unknown(context, fault),
        };
        let warn = matches!(context.cause, Cause::First | Cause::Reload);
        // A remote file changes without events, and each edit wants other contents.
        let may_remember = context.purpose == Purpose::Converge && !self.desired.slow && !self.desired.is_edit;
        let epoch = context.watch_epoch.filter(|_| may_remember);
        let keeps_records = self.keeps_records(context);
        if !self.desired.slow {
            let memory = CheckMemory { epoch, keeps_records, ..CheckMemory::default() };
            match self.file_check(ids, security.clone(), forecast, memory, warn, false)?.run() {
                Ok(result) => return Ok(result),
                Err(FileCheckError::Fault(fault)) => return Err(fault),
                Err(FileCheckError::TooSlow) => {}
            }
        }
        let (this, plan_start) = (self.clone(), context.plan_start);
        let check = move || {
            let tree = this.flags.tree.lock().upgrade();
            let memory = epoch.map(|epoch| this.check_memory(epoch, tree.as_deref())).unwrap_or_default();
            this.file_check(ids, security, forecast, CheckMemory { plan_start, keeps_records, ..memory }, warn, true)?
                .run()
        };
        run_blocking(check).await?.map_err(|error| match error {
            FileCheckError::Fault(fault) => fault,
            FileCheckError::TooSlow => unreachable!("a check that may block is never too slow"),
        })
    }

    async fn repair(&self, drift: FileDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        if !repair::may_block(&drift) && !self.host.safety.is_being_verified() {
            return repair::apply_repair(&self.host, &drift, context).await;
        }
        let (this, context) = (self.clone(), context.clone());
        let runtime = tokio::runtime::Handle::current();
        run_blocking(move || runtime.block_on(repair::apply_repair(&this.host, &drift, &context))).await?
    }
}

/// Whether the directory at `path` could be created or replaced. For other kinds that do this.
pub(crate) fn check_replaceable(host: &HostServices, path: &Path) -> Result<(), Fault> {
    let parent = path.parent().unwrap_or(path);
    let entry = ResolvedEntry::of(path).map_err(|error| match error {
        ResolveError::Untrusted(link) => link.fault(path),
        ResolveError::Os(Errno::NOTDIR) => {
            Fault::path("create", path, format!("{} is not a directory", parent.display()))
        }
        ResolveError::Os(_) => Fault::missing_directory(path, parent),
    })?;
    ProtectedPaths::new(&host.protected_paths)
        .check_removable(EntryRef::resolved(&entry, path), &protected::resolve_parent(path))
}

/// Fails if something is mounted at `path` or below it.
pub(crate) fn check_no_mounts(path: &Path) -> Result<(), Fault> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
    let directory = resolver::open_directory(parent).map_err(|error| Fault::path("open", parent, error))?;
    match remove::contains_mount(&directory, name, 0) {
        Ok(false) => Ok(()),
        Ok(true) => Err(Fault::path("replace", path, "it is or contains a mount point")),
        Err(error) => Err(Fault::path("scan", path, error)),
    }
}

impl FileResource {
    fn file_check<'a>(
        &'a self,
        ids: OwnerIds,
        security: Option<Arc<WantedSecurity>>,
        forecast: PathForecast,
        memory: CheckMemory<'a>,
        warn: bool,
        may_block: bool,
    ) -> Result<FileCheck<'a>, Fault> {
        let parent_dir = match forecast {
            PathForecast::Present => ParentDir::open(&self.desired)?,
            PathForecast::NewParent | PathForecast::NewAncestor(_) => ParentDir::PLANNED,
        };
        Ok(FileCheck {
            desired: Arc::clone(&self.desired),
            declared: &self.desired,
            declared_ids: ids,
            parent_dir,
            host: &self.host,
            ids,
            security,
            forecast,
            may_block,
            warn,
            kept_directory_logged: &self.flags.kept_directory_logged,
            memory,
        })
    }

    fn check_memory<'a>(&'a self, epoch: u64, tree: Option<&'a WatchedTree>) -> CheckMemory<'a> {
        let tree = tree.map(WatchedTree::begin_check);
        let contents = self.flags.compared.get_or_init(Arc::default).begin_check(epoch, &self.host.watches);
        CheckMemory { epoch: Some(epoch), tree, contents: Some(contents), ..CheckMemory::default() }
    }

    async fn wanted_security(&self) -> Result<Option<Arc<WantedSecurity>>, Fault> {
        let is_absent = matches!(self.desired.entry_type, DesiredType::Absent { .. });
        let Some(spec) = self.desired.options.security.clone().filter(|_| !is_absent) else { return Ok(None) };
        let host = self.host.clone();
        Ok(Some(Arc::new(run_blocking(move || spec.resolve(&host.accounts)).await??)))
    }

    /// The owner and group as numbers. Only a name that is missing in the account files takes a slow lookup.
    async fn owner_ids(&self) -> Result<OwnerIds, Fault> {
        let desired = &*self.desired;
        if desired.owner.is_none() && desired.group.is_none() {
            return Ok(OwnerIds::default());
        }
        let accounts = &self.host.accounts;
        let user = desired.owner.as_deref().map(|name| accounts.cached_uid(name)).transpose()?;
        let group = desired.group.as_deref().map(|name| accounts.cached_gid(name)).transpose()?;
        if user != Some(None) && group != Some(None) {
            return Ok(OwnerIds { user: user.flatten(), group: group.flatten() });
        }
        let this = self.clone();
        run_blocking(move || {
            let accounts = &this.host.accounts;
            Ok(OwnerIds {
                user: this.desired.owner.as_deref().map(|name| accounts.uid(name)).transpose()?,
                group: this.desired.group.as_deref().map(|name| accounts.gid(name)).transpose()?,
            })
        })
        .await?
    }

    /// What earlier repairs in a plan will do to this path, or why that is unknown.
    fn path_forecast(&self, planned: &PlannedEffects) -> Result<PathForecast, String> {
        let (desired, unknown) = (&*self.desired, |resource: &str| Err(format!("{resource} would change first")));
        for source in desired.entry_type.sources() {
            let below = if desired.is_tree() { planned.effect_below(source) } else { None };
            if let Some((_, _, resource)) = planned.effect_on(source).or(below) {
                return unknown(resource);
            }
        }
        let below = match desired.entry_type {
            DesiredType::Absent { .. } => planned.effect_below(&desired.path),
            _ => planned.effect_below(&desired.path).filter(|(_, effect, _)| *effect == PlannedEffect::Anything),
        };
        if let Some((_, _, resource)) = below {
            return unknown(resource);
        }
        match planned.effect_on(&desired.path) {
            None => Ok(PathForecast::Present),
            // The other resources of its directory leave its members alone.
            Some((changed_path, ..)) if changed_path == desired.path && desired.shares_directory() => {
                Ok(if desired.path.is_dir() { PathForecast::Present } else { PathForecast::NewParent })
            }
            Some((changed_path, PlannedEffect::Directory, _)) if changed_path == desired.parent() => {
                Ok(PathForecast::NewParent)
            }
            Some((changed_path, PlannedEffect::Directory, _)) if changed_path != desired.path => {
                Ok(PathForecast::NewAncestor(
                    desired.parent().ancestors().take_while(|above| *above != changed_path).count(),
                ))
            }
            Some((_, _, resource)) => unknown(resource),
        }
    }
}
