//! The interface between the engine and the kinds of resources.
//!
//! A kind, such as `file` or `svc`, implements [`Resource`]. The engine keeps each resource in a *vertex* of the graph,
//! and drives it through this cycle:
//!
//! 1. `watch` subscribes to changes on the host, so that no change after the first check is missed.
//! 2. `check` compares the host with the declaration, and changes nothing. It returns "OK" or a [`Drift`].
//! 3. If there is drift, the engine asks the resource's *gates*: shared safeguards such as pauses, maintenance windows
//!    and the limit on removals. A gate can postpone the repair, with a [`Reason`].
//! 4. `apply` repairs that drift. If something changed, the resource's notify edges request a refresh from their
//!    targets.
//! 5. `refresh` runs if this resource was notified, for example to reload a service.
//!
//! Each event from the watch restarts the cycle at step 2. A plan runs only `check`.
//!
//! Each future is first polled on one of the engine's worker threads, inside the tokio runtime. Work that takes
//! microseconds, such as a few system calls, may block there and finish in that first poll. Longer work must yield, by
//! awaiting a child process, a timer or `spawn_blocking`. The future then continues as a tokio task.

mod fault;
mod planned_effects;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt::{self, Debug, Display};
use std::future::Future;
use std::hash::{BuildHasher as _, Hash};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch as latest;

use crate::reason::{Deferral, Reason};

pub use fault::{DIRECTORY_REMEDY, Fault, FaultEffect, Forecast, PathProblem};
pub use planned_effects::{PlannedEffect, PlannedEffects, PlannedPackage};

/// A boxed future, as the engine stores it.
pub type BoxedFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// See [`Resource::prefetch`].
pub type Prefetch = BoxedFuture<Box<dyn Send>>;

/// One piece of desired state on this host, such as a file or a service.
///
/// Derive `PartialEq` from the resource's parameters. When a new graph has an equal resource, the engine keeps the
/// running one, with its watch and its state.
pub trait Resource: PartialEq + Debug + Send + Sync + 'static {
    /// The difference that `check` finds and `apply` repairs. It prints as a short fragment, such as `content differs`
    /// or `mode is 0600, wanted 0644`.
    type Drift: Drift;

    /// Starts watching the host, and returns once no later change can be missed.
    ///
    /// The engine calls this on a worker thread, before the first check and again after the watch fails. Raise `signal`
    /// whenever the resource may have changed. A signal only causes a check, and several signals may cause a single
    /// check. Dropping the returned value ends the watch. The default watches nothing.
    ///
    /// # Errors
    /// The watch cannot be started. The engine retries as often as `meta.retry` allows.
    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let _unused = signal;
        Ok(ResourceWatch::Nothing)
    }

    /// Compares the host with the desired state.
    ///
    /// A check must not change the host, because plans and paused resources run it too. The engine may drop the future
    /// at any await point.
    fn check(&self, context: &CheckContext) -> impl Future<Output = Result<CheckResult<Self::Drift>, Fault>> + Send;

    /// Repairs the drift that `check` just returned.
    ///
    /// The engine never drops this future, so that a repair is not cut off halfway. To stop a repair, the engine raises
    /// `context.stop`, and the future must then end at its next safe point.
    fn apply(&self, drift: Self::Drift, context: &ApplyContext) -> impl Future<Output = Result<Applied, Fault>> + Send;

    /// The properties that the engine and the gates need to schedule this resource. They must never change.
    fn traits(&self) -> ResourceTraits {
        ResourceTraits::DEFAULT
    }

    /// For `mgmt edit`: runs the resource's `check` parameter, a validation command, on a file that an operator edited.
    /// Returns `None` if the resource has no such command.
    fn validate_draft(&self, draft: &Path) -> Option<BoxedFuture<Result<(), Fault>>> {
        let _unused = draft;
        None
    }

    /// Requests the download of what a later repair will install. Returns `None` if there is nothing to download.
    ///
    /// The engine calls this during an installation, for all resources of a later transaction, and then awaits their
    /// futures. A future may change nothing but a cache, and may be dropped at any await point. Dropping its result
    /// deletes what was not used.
    fn prefetch(&self) -> Option<Prefetch> {
        None
    }

    /// Reacts to a notification from a changed predecessor, for example by reloading a service.
    ///
    /// The engine calls this after the check, and after the repair if there was drift. It skips the call if `apply`
    /// returned [`Applied::Changed`] with `refreshed` set, as after starting a stopped service. Like `apply`, this
    /// future is never dropped, and must obey `context.stop`. The default does nothing.
    fn refresh(&self, context: &ApplyContext) -> impl Future<Output = Result<Applied, Fault>> + Send {
        let _unused = context;
        async { Ok(Applied::Unchanged) }
    }
}

/// The scheduling properties of one resource. A resource that wraps another one must pass all of them on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResourceTraits {
    /// Whether the check compares state, or decides if `apply` runs a command. This determines whether the check may be
    /// repeated without an event.
    pub check_effect: CheckEffect,
    /// Whether the check covers everything that the repair does. If so, a check that passes after a failed repair
    /// proves that the resource is OK. If not, the resource stays [unfinished](Reason::Unfinished).
    pub check_is_proof: bool,
    /// Whether a change counts only when the next check has confirmed it, as the start of a service does. That check may
    /// be [not ready](CheckResult::not_ready_for) for a while. If it fails, the change has failed.
    pub confirms_changes: bool,
    /// Whether the check runs other programs, which may trigger the resource's own watch.
    pub check_starts_processes: bool,
    /// How a plan describes [`Resource::refresh`], such as `would be restarted`. `None` if a refresh changes nothing.
    pub planned_refresh: Option<&'static str>,
    /// Whether the resource forwards a notification along its own notify edges, although its refresh changes nothing.
    pub passes_refresh: bool,
    /// Whether the resource ignores notifications that result, directly or not, from correcting drift. For example,
    /// reverting a manual edit must not cause a reboot.
    pub ignores_restorations: bool,
    /// Whether the resource's drift is found only by polling, or by a watch that first runs a query. The resource is
    /// checked again after an apply that may have disturbed it.
    pub notices_drift_late: bool,
    /// Whether the repair does nothing but write files, which cannot disturb a resource that
    /// [notices drift late](Self::notices_drift_late).
    pub only_writes_files: bool,
    /// Whether only later package installations need the resource. Its failure then does not postpone a reboot.
    pub only_supplies_packages: bool,
    /// Whether the resource changes the package manager's sources, keys or settings. Packages that are ordered after it
    /// are not downloaded before it has finished.
    pub configures_packages: bool,
    /// Whether the resource installs a package. Meanwhile, resources that lack a file, unit or account wait instead of
    /// failing, because the package may provide it.
    pub installs_package: bool,
    /// Whether the resource changes something that packages provide, such as a unit or a configuration file. The
    /// resource then does not start during an installation, when those are incomplete.
    pub uses_shipped_objects: bool,
    /// Set if creating the resource takes an ID from a shared sequence, as users and groups do. The engine orders such
    /// creations, so that they get the same IDs on every host. A drift counts as a creation if its overlap is
    /// [`PackageOverlap::None`] or [`PackageOverlap::Creates`].
    pub id_allocation: Option<IdAllocation>,
    /// The system activity during which the resource's drift is temporary, so that its repair waits.
    pub disturbed_by: Disturbance,
    /// Whether the repair waits until no other resource is being checked or repaired.
    pub runs_last: bool,
    /// Set on a placeholder for a resource that cannot be built or must not run, for example because a secret is
    /// missing. This reason takes precedence over those of the gates. The placeholder's check does not clear an earlier
    /// failure of the real resource.
    pub placeholder_reason: Option<Reason>,
}

impl ResourceTraits {
    pub const DEFAULT: Self = Self {
        check_effect: CheckEffect::Compares,
        check_is_proof: false,
        confirms_changes: false,
        check_starts_processes: false,
        planned_refresh: None,
        passes_refresh: false,
        ignores_restorations: false,
        notices_drift_late: false,
        only_writes_files: false,
        only_supplies_packages: false,
        configures_packages: false,
        installs_package: false,
        uses_shipped_objects: false,
        id_allocation: None,
        disturbed_by: Disturbance::OwnPathsOnly,
        runs_last: false,
        placeholder_reason: None,
    };
    /// The defaults, with [`check_is_proof`](Self::check_is_proof) set. Most kinds start from these.
    pub const PROVABLE: Self = Self { check_is_proof: true, ..Self::DEFAULT };
}

/// How a new user or group gets its numeric ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum IdAllocation {
    /// The graph specifies the ID.
    Declared,
    /// The system chooses the next free ID.
    NextFree,
}

impl IdAllocation {
    pub const fn of(declared_id: Option<u32>) -> Self {
        if declared_id.is_some() { Self::Declared } else { Self::NextFree }
    }
}

/// System activity that can make a resource appear to have drifted. mgmt waits for the activity to end instead of
/// interfering with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Disturbance {
    /// The resource waits only while a package tool is unpacking one of the resource's own paths.
    OwnPathsOnly,
    /// The resource waits while any package tool, such as apt or dnf, is running.
    PackageTools,
    /// The resource waits while the host is shutting down.
    Shutdown,
    /// The resource waits for package tools and for a shutdown, because each can stop units and remove programs.
    Both,
    /// Like `Both`, but only if the resource was OK and then drifted. Its first run does not wait.
    BothAfterConvergence,
}

/// What follows from checking a resource. The check itself never changes the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckEffect {
    /// The check compares the host with the desired state, so it may be repeated at any time.
    Compares,
    /// The check tests the result of other resources, as a health check does, and no repair follows. It is repeated
    /// when one of those resources changes.
    Observes,
    /// The check reports drift unless a guard, such as `creates`, finds nothing to do. `apply` then runs a command.
    AsksGuard,
    /// Any check that an event requests reports drift, so that `apply` runs a command.
    Runs,
}

/// A difference between the host and a resource's declaration. Users read its `Display` form.
///
/// Plans and gates use these methods to learn what the repair would do. Each method has a default.
pub trait Drift: Display + Debug + Send + 'static {
    /// The drift that this one wraps. By default, all other methods except `sensitive_text` delegate to it.
    fn inner(&self) -> Option<&dyn Drift> {
        None
    }

    /// What a sensitive resource shows instead of the `Display` form. Deletions are still reported.
    fn sensitive_text(&self) -> String {
        match (&self.planned_effects()[..], self.removals().map_or(0, |removals| removals.items.len())) {
            ([(_, PlannedEffect::Absent)], _) => "exists, wanted absent (sensitive)".to_owned(),
            (_, 0) if self.is_object_missing() => "missing (sensitive)".to_owned(),
            (_, 0) => "differs (sensitive)".to_owned(),
            (_, count) => format!("differs (sensitive); {count} will be deleted"),
        }
    }

    /// The contents before and after the repair, for a diff. `None` if there is nothing to show.
    fn content_change(&self) -> Option<ContentChange> {
        self.inner()?.content_change()
    }

    /// For a plan: the mode and owner of the file that the repair creates, such as `mode 0644, owner root:root`.
    fn created_as(&self) -> Option<String> {
        self.inner()?.created_as()
    }

    /// For a plan: the files that the repair writes, if the resource has several, such as a tree or a job's units.
    fn written_files(&self) -> Vec<WrittenFile> {
        self.inner().map(Drift::written_files).unwrap_or_default()
    }

    /// Whether the contents are a list of authorized SSH keys. A plan lists the keys even if it hides the contents.
    fn lists_ssh_keys(&self) -> bool {
        self.inner().is_some_and(Drift::lists_ssh_keys)
    }

    /// For a plan: why no backup would be kept. The string is fixed, so sensitive resources can show it too.
    fn undo_refusal(&self) -> Option<&'static str> {
        self.inner()?.undo_refusal()
    }

    /// Whether a rollback undoes this repair, even if it does not undo every repair of the kind.
    fn is_restorable(&self) -> bool {
        self.inner().is_some_and(Drift::is_restorable)
    }

    /// For a plan: whether the repair ends with [`Applied::Noted`], and so notifies no resource.
    fn is_only_noted(&self) -> bool {
        self.inner().is_some_and(Drift::is_only_noted)
    }

    /// What an operator should know before the repair. The check has logged it, but a plan for another host has no log.
    fn warnings(&self) -> &[String] {
        self.inner().map_or(&[], Drift::warnings)
    }

    /// How the repair could conflict with a package installation. This decides whether the repair waits for one.
    fn package_overlap(&self) -> PackageOverlap {
        self.inner().map_or(PackageOverlap::None, Drift::package_overlap)
    }

    /// Whether the repair can lead to a new state, or can only restore an earlier one.
    fn target(&self) -> RepairTarget {
        self.inner().map_or(RepairTarget::Moving, Drift::target)
    }

    /// What the repair would do to paths, so that a plan can predict the resources that run later. The default,
    /// "anything", makes those resources `unknown`.
    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        self.inner().map_or_else(|| vec![(PathBuf::from("/"), PlannedEffect::Anything)], Drift::planned_effects)
    }

    /// The paths that the repair changes. `None` means the paths that the resource declared.
    fn changed_paths(&self) -> Option<Vec<PathBuf>> {
        self.inner()?.changed_paths()
    }

    /// For a resource with many parts, such as a directory tree: the parts that differ. The resource becomes contested
    /// (flapping) only if the same part is repaired repeatedly.
    fn parts(&self) -> DriftParts {
        self.inner().map(Drift::parts).unwrap_or_default()
    }

    /// The file that the repair edits in part, keeping the rest of its contents.
    fn edited_file(&self) -> Option<&Path> {
        self.inner()?.edited_file()
    }

    /// Whether the managed object does not exist at all. The ledger uses this to tell objects that mgmt created from
    /// pre-existing ones. Implement it only if nothing but the kind's check can find the object.
    fn is_object_missing(&self) -> bool {
        self.inner().is_some_and(Drift::is_object_missing)
    }

    /// What the repair would delete beyond what the graph lists. The limit on removals applies to these.
    fn removals(&self) -> Option<&Removals> {
        self.inner()?.removals()
    }
}

/// Sorted hashes of the parts that a repair changes. An empty list stands for the whole resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DriftParts(Box<[u64]>);

impl DriftParts {
    pub fn of<T: Hash>(parts: impl IntoIterator<Item = T>) -> Self {
        let hash = |part| foldhash::quality::FixedState::default().hash_one(part);
        Self(parts.into_iter().map(hash).collect::<BTreeSet<_>>().into_iter().collect())
    }

    pub(crate) fn hashes(&self) -> &[u64] {
        if self.0.is_empty() { &[0] } else { &self.0 }
    }
}

/// The files or other items that a repair would remove, although the graph does not list them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Removals {
    pub items: BTreeSet<String>,
    /// How many items do not count toward the limit. Each added file offsets a removal, so that a rename is no loss.
    pub uncounted: usize,
    /// Whether each item only gets another version.
    pub are_replaced: bool,
    /// The number of items that could not be restored afterwards.
    pub without_backup: usize,
    /// Why the removal needs confirmation even below the limit.
    pub confirmation_reason: Option<String>,
    /// For items other than files: how many the host has in total.
    pub among: Option<usize>,
}

/// What determines the state that a repair produces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairTarget {
    /// Only the parameters. If the resource was OK before, the repair restores that same state.
    Fixed,
    /// Like `Fixed`, for the contents or attributes of a file. Only a program that read the file noticed the drift.
    FixedFile,
    /// Also something that can change independently, such as a source file or a Git repository.
    Moving,
}

/// Contents before and after a repair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContentChange {
    /// Present contents; `None` if there is nothing at the path.
    pub before: Option<Vec<u8>>,
    /// Contents after the repair; `None` if there will be nothing at the path.
    pub after: Option<Vec<u8>>,
    /// Only some users may read the file, so its contents must not be shown.
    pub hidden: bool,
}

/// One of several files that a repair writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WrittenFile {
    pub path: PathBuf,
    /// `None` if the contents are too large to show, or cannot be read.
    pub change: Option<ContentChange>,
    /// See [`Drift::created_as`].
    pub created_as: Option<String>,
    /// Whether the repair creates a directory above it that not all users may enter.
    pub is_in_private_directory: bool,
}

/// Why the engine checks or repairs a vertex. Printed with every change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Cause {
    /// The first check after mgmt started.
    First,
    /// The first check after a new graph added or replaced this vertex.
    Reload,
    /// The resource was OK, and then its watch reported a change.
    Drift,
    /// A predecessor changed and notified the resource.
    Refresh,
    /// A timer that precedes the resource ticked.
    Tick,
    /// The interval of `meta.poll`, or the resource's own polling interval, elapsed.
    Poll,
}

impl Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::First => "first",
            Self::Reload => "reload",
            Self::Drift => "drift",
            Self::Refresh => "refresh",
            Self::Tick => "tick",
            Self::Poll => "poll",
        })
    }
}

/// The purpose of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A repair follows if the check finds drift.
    Converge,
    /// Nothing will be repaired. Guards, such as an `ifcmd`, may run.
    Plan,
    /// Nothing will be repaired and no guard may run. A result that depends on a guard is [`CheckResult::Unknown`].
    PlanWithoutGuards,
    /// Like [`PlanWithoutGuards`](Self::PlanWithoutGuards), for a resource whose predecessors may not have finished.
    /// None of the site's own code may run, not even a script or module that ran before.
    PlanAhead,
}

impl Purpose {
    pub const fn allows_guards(self) -> bool {
        matches!(self, Self::Converge | Self::Plan)
    }
}

/// What a check knows about its circumstances.
#[derive(Debug, Clone)]
pub struct CheckContext {
    /// Why the check runs. The cause stays `First` or `Reload` until the resource has been OK once.
    pub cause: Cause,
    /// Whether a changed predecessor has notified the resource, and the refresh has not run yet.
    pub refresh_pending: bool,
    /// Whether a failed repair left work that the check cannot detect. If the repair is safe to repeat, the check
    /// should report drift.
    pub is_unfinished: bool,
    /// In a plan: whether a deploy's restore point would save files that are too large for the undo store.
    pub has_restore_point: bool,
    /// Whether the last repair of this declaration failed, even in an earlier graph or run. False in a plan.
    pub has_failed: bool,
    /// What the check is for.
    pub purpose: Purpose,
    /// In a plan: the effects of earlier resources.
    pub planned_effects: PlannedEffects,
    /// In a plan: when the plan began. A plan changes nothing, so its checks may share anything read since then.
    pub plan_start: Option<tokio::time::Instant>,
    /// If the watch was already running: a lower bound on the time since this check was last requested. Data read
    /// within that time is still valid, because the watch reports every later change.
    pub event_age: Option<Duration>,
    /// Stays the same for as long as only the watch requests checks. Within one epoch, a check may skip the parts for
    /// which the watch reported nothing. A poll, a refresh or `mgmt recheck` starts a new epoch. `None` means that
    /// nothing may be skipped.
    pub watch_epoch: Option<u64>,
}

impl CheckContext {
    /// The context of a check in an ordinary run.
    pub const fn for_cause(cause: Cause) -> Self {
        Self {
            cause,
            refresh_pending: false,
            is_unfinished: false,
            has_failed: false,
            has_restore_point: false,
            purpose: Purpose::Converge,
            planned_effects: PlannedEffects::none(),
            plan_start: None,
            event_age: None,
            watch_epoch: None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckResult<D> {
    /// The resource is OK.
    Converged,
    /// The resource needs a repair. The engine passes the drift to [`Resource::apply`].
    Drifted(D),
    /// Only in a plan: the result cannot be predicted, for this reason.
    Unknown(String),
    /// The resource is not repaired now. A kind returns [`not_ready`](Self::not_ready) or
    /// [`reported_only`](Self::reported_only); gates and the engine give the other reasons.
    Deferred(Deferral),
}

/// The severity of a difference that a kind reports but does not repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReportedOnly {
    /// Something else should correct the difference, as a primary database does for its replica.
    Warning,
    /// An operator must correct the difference.
    Error,
}

impl ReportedOnly {
    const fn reason(self) -> Reason {
        match self {
            Self::Warning => Reason::ReportedOnlyWarning,
            Self::Error => Reason::ReportedOnlyError,
        }
    }
}

impl<D> CheckResult<D> {
    /// The check has no result until the watch raises its signal. In messages, `what` follows "waits for".
    pub fn not_ready(what: impl Into<Arc<str>>) -> Self {
        Self::Deferred(Deferral::new(Reason::NotReady, what))
    }

    /// Like [`not_ready`](Self::not_ready), for a wait that no event ends. The engine checks again after `delay`.
    pub fn not_ready_for(delay: Duration, what: impl Into<Arc<str>>) -> Self {
        Self::Deferred(Deferral { ask_again: Some(delay), ..Deferral::new(Reason::NotReady, what) })
    }

    /// The resource differs, but mgmt does not repair it. Its successors still run, and are not notified.
    pub fn reported_only(severity: ReportedOnly, text: impl Into<Arc<str>>) -> Self {
        Self::Deferred(Deferral::new(severity.reason(), text))
    }

    pub fn map<E>(self, wrap: impl FnOnce(D) -> E) -> CheckResult<E> {
        match self {
            Self::Converged => CheckResult::Converged,
            Self::Drifted(drift) => CheckResult::Drifted(wrap(drift)),
            Self::Unknown(why) => CheckResult::Unknown(why),
            Self::Deferred(deferral) => CheckResult::Deferred(deferral),
        }
    }
}

/// The result of a repair or a refresh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Applied {
    /// Nothing had to change after all.
    Unchanged,
    /// The host changed. The resource's notify edges fire.
    Changed {
        /// What was done, as a fragment for users, such as `created, 8 bytes`.
        summary: Cow<'static, str>,
        /// Whether the repair made a pending refresh unnecessary, as starting a service does.
        refreshed: bool,
    },
    /// Nothing changed that matters to other resources. The summary is reported, but no notify edge fires.
    Noted(Cow<'static, str>),
    /// The rest of the repair must wait, for a reason that the check could not know.
    Deferred {
        deferral: Deferral,
        /// A summary of what has already changed.
        done: Option<String>,
    },
}

impl Applied {
    /// A change that leaves a pending refresh pending.
    pub fn changed(summary: impl Into<Cow<'static, str>>) -> Self {
        Self::Changed { summary: summary.into(), refreshed: false }
    }

    /// The change `done` was made, and the remaining difference is [reported only](CheckResult::reported_only).
    pub fn reported_only(severity: ReportedOnly, text: impl Into<Arc<str>>, done: Option<String>) -> Self {
        Self::Deferred { deferral: Deferral::new(severity.reason(), text), done }
    }
}

/// What a repair or a refresh knows about its circumstances.
#[derive(Debug, Clone)]
pub struct ApplyContext {
    /// The vertex that acts. `None` outside a graph, as in a rollback.
    pub id: Option<crate::Id>,
    /// Why the resource was checked. Only [`Cause::Drift`] means that something outside mgmt changed a resource that
    /// was OK.
    pub cause: Cause,
    /// See [`CheckContext::is_unfinished`].
    pub is_unfinished: bool,
    /// The vertex's position in an order that follows the edges, and otherwise the graph file. Each new graph continues
    /// the count.
    pub rank: u64,
    /// Set if only short-lived drift in files caused a refresh, and mgmt reverted it: the time since the drift began.
    pub reverted_drift_age: Option<Duration>,
    /// Whether only changed inputs of the graph caused the action, such as values collected from other hosts.
    pub follows_update: bool,
    /// Tells the action to end early.
    pub stop: StopSignal,
    /// Fencing token, if the vertex holds cluster semaphores: higher than that of every earlier holder on any host.
    pub fence: Option<u64>,
    /// With cluster semaphores: when the action's child processes must have ended, even if mgmt hangs or dies.
    pub lease: Option<LeaseWatch>,
    /// When `meta.timeout` expires, and the action fails.
    pub deadline: Option<tokio::time::Instant>,
}

impl ApplyContext {
    /// A context that is never stopped, for tests and one-off uses.
    pub fn for_cause(cause: Cause) -> Self {
        Self {
            id: None,
            cause,
            is_unfinished: false,
            rank: 0,
            reverted_drift_age: None,
            follows_update: false,
            stop: StopSignal::never(),
            fence: None,
            lease: None,
            deadline: None,
        }
    }
}

/// When the processes that run under a lock must end, unless the lock's lease is renewed. The values are milliseconds
/// of `CLOCK_MONOTONIC`, so that another process on this host can enforce them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseDeadlines {
    /// The time for SIGTERM.
    pub stop_ms: u64,
    /// The time for SIGKILL.
    pub kill_ms: u64,
}

/// The deadlines of a lease. Each renewal extends them.
pub type LeaseWatch = tokio::sync::watch::Receiver<LeaseDeadlines>;

/// How urgently a running action must end. It never decreases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Urgency {
    /// Continue.
    None,
    /// Stop gracefully: child processes get SIGTERM, and SIGKILL after their grace period.
    Cancel,
    /// Stop immediately: child processes get SIGKILL.
    Kill,
}

/// Tells a running action to end.
#[derive(Debug, Clone)]
pub struct StopSignal(latest::Receiver<Urgency>);

impl StopSignal {
    /// Creates a stop signal, and the handle that raises its urgency.
    pub fn new() -> (latest::Sender<Urgency>, Self) {
        let (sender, receiver) = latest::channel(Urgency::None);
        (sender, Self(receiver))
    }

    /// A stop signal that is never raised.
    pub fn never() -> Self {
        Self::new().1
    }

    /// The present urgency.
    pub fn urgency(&self) -> Urgency {
        *self.0.borrow()
    }

    /// Waits until the urgency is at least `minimum`, or forever if the sender was dropped before. Cancel safe.
    pub async fn wait_for(&self, minimum: Urgency) {
        let mut receiver = self.0.clone();
        if receiver.wait_for(|urgency| *urgency >= minimum).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// A running watch. Dropping it ends the watch.
pub enum ResourceWatch {
    /// This resource has nothing to watch.
    Nothing,
    /// Another thread or task raises the signal while this value exists.
    Guard(Box<dyn Send>),
    /// The engine runs this future while the vertex is in the graph, and may drop it at any await. `Ok` means that no
    /// more events will come; an error is a failed watch.
    Task(WatchTask),
    /// Both a value to hold and a future to run.
    Both(Box<dyn Send>, WatchTask),
}

/// The future of a watch.
pub type WatchTask = BoxedFuture<Result<(), Fault>>;

impl ResourceWatch {
    /// The value to hold and the future to run, for a resource that wraps another one.
    pub fn into_parts(self) -> (Box<dyn Send>, Option<WatchTask>) {
        match self {
            Self::Nothing => (Box::new(()), None),
            Self::Guard(guard) => (guard, None),
            Self::Task(task) => (Box::new(()), Some(task)),
            Self::Both(guard, task) => (guard, Some(task)),
        }
    }
}

impl Debug for ResourceWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nothing => "Nothing",
            Self::Guard(_) => "Guard",
            Self::Task(_) => "Task",
            Self::Both(..) => "Both",
        })
    }
}

/// Identifies a vertex. The engine ignores late events of a removed vertex, even if another vertex has reused its slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VertexTicket {
    pub(crate) slot: u32,
    /// Distinguishes the vertices that have used the slot.
    pub(crate) generation: u32,
}

/// Receives raised signals. The engine implements it, and so do tests.
pub trait SignalReceiver: Send + Sync {
    /// The vertices must be checked, because something that they watch may have changed.
    fn raised(&self, tickets: &[VertexTicket]);
    /// A timer ticked, so its direct successors must be checked.
    fn ticked(&self, ticket: VertexTicket);
    /// The vertex must be checked, although nothing suggests a change.
    fn polled(&self, ticket: VertexTicket) {
        self.raised(&[ticket]);
    }
    /// A gate opened. The vertex must be checked if it is still waiting.
    fn reopened(&self, ticket: VertexTicket) {
        self.raised(&[ticket]);
    }
    /// Like [`raised`](Self::raised), but may run some checks and repairs on the calling thread, which saves waking
    /// another one. The caller must hold no lock.
    fn raise_and_run_inline(self: Arc<Self>, tickets: &[VertexTicket]) {
        self.raised(tickets);
    }
    /// For a receiver that only forwards events: the signals that [`Signal::raise_all`] raises instead. They reach the
    /// engine in the same batch as the others, so that no vertex is checked before its predecessor has received the
    /// same event.
    fn relay(&self) -> Option<Vec<Signal>> {
        None
    }
}

/// Tells the engine to check a vertex. It is cheap to clone, and [`raise`](Self::raise) never blocks for long. Several
/// signals may lead to one check.
#[derive(Clone)]
pub struct Signal {
    receiver: Arc<dyn SignalReceiver>,
    ticket: VertexTicket,
}

impl Signal {
    /// Creates a signal for the vertex that `ticket` identifies.
    pub fn new(receiver: Arc<dyn SignalReceiver>, ticket: VertexTicket) -> Self {
        Self { receiver, ticket }
    }

    /// Creates a signal without a vertex, for watchers outside a graph and for tests. Its ticket contains only
    /// `number`.
    pub fn without_vertex(receiver: Arc<dyn SignalReceiver>, number: u32) -> Self {
        Self { receiver, ticket: VertexTicket { slot: number, generation: 0 } }
    }

    /// Reports that something may have changed, which leads to a check.
    pub fn raise(&self) {
        self.receiver.raised(&[self.ticket]);
    }

    /// Requests a check because a polling interval elapsed.
    pub fn poll(&self) {
        self.receiver.polled(self.ticket);
    }

    /// Reports that a gate opened.
    pub fn reopen(&self) {
        self.receiver.reopened(self.ticket);
    }

    pub const fn ticket(&self) -> VertexTicket {
        self.ticket
    }

    /// Reports the tick of a timer.
    pub fn tick(&self) {
        self.receiver.ticked(self.ticket);
    }

    /// Raises many signals, with one call for each run of signals that share a receiver.
    ///
    /// The engine may use the calling thread for about a millisecond, or for as long as one check or repair blocks. The
    /// thread must hold no lock.
    pub fn raise_all(signals: &[Self]) {
        let (mut direct, mut relayed) = (Vec::new(), Vec::new());
        for signal in signals {
            match signal.receiver.relay() {
                Some(others) => relayed.extend(others),
                None => direct.push(signal),
            }
        }
        // Relayed signals go next to the direct signals of the same receiver, so that one call delivers both.
        let shares_call =
            |signal: &&Self| relayed.first().is_some_and(|it| Arc::ptr_eq(&it.receiver, &signal.receiver));
        let place = direct.iter().rposition(shares_call).map_or(direct.len(), |last| last + 1);
        direct.splice(place..place, &relayed);
        let mut rest = &direct[..];
        while let Some(first) = rest.first() {
            let count = rest.iter().take_while(|signal| Arc::ptr_eq(&signal.receiver, &first.receiver)).count();
            let tickets: Vec<VertexTicket> = rest[..count].iter().map(|signal| signal.ticket).collect();
            Arc::clone(&first.receiver).raise_and_run_inline(&tickets);
            rest = &rest[count..];
        }
    }
}

impl Debug for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Signal({}.{})", self.ticket.slot, self.ticket.generation)
    }
}

/// How a repair relates to the files, units and accounts that packages provide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PackageOverlap {
    /// The repair never waits for packages.
    None,
    /// The repair creates something that a package may provide in a more complete form, such as a system account. The
    /// repair waits until all of the graph's packages are installed or have failed.
    Creates,
    /// The repair changes something that must already exist. The repair waits for a running installation, unless the
    /// resource was OK before, which proves that the object is older than the installation.
    ChangesRequired,
    /// The repair changes or removes something that need not exist, so a package may have just created it. The repair
    /// waits for a running installation.
    ChangesOptional,
}
