//! The interface between the engine and the kinds of resources.
//!
//! The engine first calls `watch` to arm the watch, then `check`, which changes nothing, then `apply`, which repairs
//! what `check` found. It calls `refresh` when a notify edge asks for it.
//!
//! Each future is first polled on a worker thread of the engine, inside the tokio runtime. Work of microseconds (a few
//! system calls) may block there and finish in that first poll. Longer work must become `Pending`: await a child, a
//! timer or `spawn_blocking`. It then continues as a tokio task.

mod fault;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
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

/// A boxed future, as the engine stores it.
pub type BoxedFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// One piece of desired state on this host. Derive equality: a resource that equals one of the new graph continues.
pub trait Resource: PartialEq + Debug + Send + Sync + 'static {
    /// What `check` found wrong; prints as a short fragment: `content differs`, `mode is 0600, wanted 0644`.
    type Drift: Drift;

    /// Starts to watch for changes, and returns once the watch is armed: later events are not lost.
    ///
    /// Called on a worker thread, before the first check and again after the watch failed. A raised signal only leads
    /// to a check, and several may be merged into one. Dropping the returned value ends the watch.
    ///
    /// # Errors
    /// If the watch cannot be armed. The engine retries as often as `meta.retry` allows.
    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let _unused = signal;
        Ok(ResourceWatch::Nothing)
    }

    /// Compares the host with the desired state, and changes nothing. The future may be dropped at any await.
    fn check(&self, context: &CheckContext) -> impl Future<Output = Result<CheckResult<Self::Drift>, Fault>> + Send;

    /// Repairs the drift that `check` just found. The engine never drops this future, so it must end at a
    /// safe point when `context.stop` is raised.
    fn apply(&self, drift: Self::Drift, context: &ApplyContext) -> impl Future<Output = Result<Applied, Fault>> + Send;

    /// What the engine and the gates have to know about it. The answer never changes.
    fn traits(&self) -> ResourceTraits {
        ResourceTraits::DEFAULT
    }

    /// Runs its `check` command, if it has one, on a version of its file that was made by hand.
    fn validate_draft(&self, draft: &Path) -> Option<BoxedFuture<Result<(), Fault>>> {
        let _unused = draft;
        None
    }

    /// Does what a notify edge asks for, unless `apply` already did it. The default does nothing.
    fn refresh(&self, context: &ApplyContext) -> impl Future<Output = Result<Applied, Fault>> + Send {
        let _unused = context;
        async { Ok(Applied::Unchanged) }
    }
}

/// The properties of one resource. A resource that wraps another one passes them on as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResourceTraits {
    /// What a check that no event has asked for would do.
    pub check_effect: CheckEffect,
    /// Whether the check sees all that the repair does, so that "right" is true also after a failed repair.
    pub check_is_proof: bool,
    /// Whether the check runs programs, which may cause events for it.
    pub check_starts_processes: bool,
    /// What [`Resource::refresh`] would do, for a plan, such as `would be sent again`. `None`: it changes nothing.
    pub planned_refresh: Option<&'static str>,
    /// Whether a refresh reaches its own notify edges, although it changes nothing.
    pub passes_refresh: bool,
    /// Whether it gets no refresh from a repair that only restores what was right before, nor from the refreshes that
    /// such a repair causes.
    pub ignores_restorations: bool,
    /// Whether only later installations need it, so that its failure holds no reboot back.
    pub only_supplies_packages: bool,
    /// While it installs a package, other resources wait for what they lack instead of failing.
    pub installs_package: bool,
    /// Whether it changes something that packages ship, such as a unit or a file to edit. Then it does not start during
    /// an installation, when these are incomplete.
    pub uses_shipped_objects: bool,
    /// Set if its creation takes an ID from a sequence that it shares with other resources. A drift counts as a creation
    /// if its overlap is [`PackageOverlap::None`] or [`PackageOverlap::Creates`].
    pub id_allocation: Option<IdAllocation>,
    pub disturbed_by: Disturbance,
    /// Whether its repair waits until no other vertex is at work.
    pub runs_last: bool,
    /// Why it takes the place of a resource that is not built or not run. That reason comes before those of the gates,
    /// and its check ends no failure of that resource.
    pub stands_in_for: Option<Reason>,
}

impl ResourceTraits {
    pub const DEFAULT: Self = Self {
        check_effect: CheckEffect::Compares,
        check_is_proof: false,
        check_starts_processes: false,
        planned_refresh: None,
        passes_refresh: false,
        ignores_restorations: false,
        only_supplies_packages: false,
        installs_package: false,
        uses_shipped_objects: false,
        id_allocation: None,
        disturbed_by: Disturbance::Nothing,
        runs_last: false,
        stands_in_for: None,
    };
    /// The defaults, for a check that is proof.
    pub const PROVABLE: Self = Self { check_is_proof: true, ..Self::DEFAULT };
}

/// How a new thing, such as an account, gets its ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum IdAllocation {
    Declared,
    NextFree,
}

impl IdAllocation {
    pub const fn of(declared_id: Option<u32>) -> Self {
        if declared_id.is_some() { Self::Declared } else { Self::NextFree }
    }
}

/// The work of the system that makes a resource look wrong for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Disturbance {
    /// Only the unpacking of its own paths.
    Nothing,
    PackageTools,
    Shutdown,
    /// Both stop units, and take programs away.
    Both,
    /// Both, but only if it was right before.
    BothAfterConvergence,
}

/// What the check of a resource does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckEffect {
    /// It compares the host with the desired state, so it may be repeated at any time.
    Compares,
    /// It tests the result of other resources, and no repair follows. It is repeated when one of them has changed.
    Observes,
    /// It runs a command unless a guard says that there is nothing to do. A plan asks the guard and runs nothing.
    AsksGuard,
    /// It always runs a command.
    Runs,
}

/// What a check found wrong. Users read its `Display` form.
pub trait Drift: Display + Debug + Send + 'static {
    /// The drift that this one wraps. It gives all answers that this one does not give itself.
    fn inner(&self) -> Option<&dyn Drift> {
        None
    }

    /// What a sensitive resource shows in place of its text. That something is deleted is no secret.
    fn sensitive_text(&self) -> String {
        match (&self.planned_effects()[..], self.removals().map_or(0, |removals| removals.items.len())) {
            ([(_, PlannedEffect::Absent)], _) => "exists, wanted absent (sensitive)".to_owned(),
            (_, 0) => "differs (sensitive)".to_owned(),
            (_, count) => format!("differs (sensitive); {count} will be deleted"),
        }
    }

    /// Contents before and after, for a diff; `None` if there are none to show.
    fn content_change(&self) -> Option<ContentChange> {
        self.inner()?.content_change()
    }

    /// Whether the contents list the SSH keys that may log in. A plan lists those keys even if it hides the contents.
    fn lists_ssh_keys(&self) -> bool {
        self.inner().is_some_and(Drift::lists_ssh_keys)
    }

    /// In a plan: why the old version would not be kept. A fixed text, so a sensitive resource shows it too.
    fn undo_refusal(&self) -> Option<&'static str> {
        self.inner()?.undo_refusal()
    }

    /// How the repair may get in the way of a package, which decides whether it waits for installations.
    fn package_overlap(&self) -> PackageOverlap {
        self.inner().map_or(PackageOverlap::None, Drift::package_overlap)
    }

    fn target(&self) -> RepairTarget {
        self.inner().map_or(RepairTarget::Moving, Drift::target)
    }

    /// What the repair would do to paths, so that a plan can judge the resources that come after it.
    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        self.inner().map_or_else(|| vec![(PathBuf::from("/"), PlannedEffect::Anything)], Drift::planned_effects)
    }

    /// The entries that the repair changes; `None`: those that the resource has declared.
    fn changed_paths(&self) -> Option<Vec<PathBuf>> {
        self.inner()?.changed_paths()
    }

    /// For a resource with many parts, such as the files of a tree: the parts that differ. Only repeated repairs of the
    /// same part make it contested.
    fn parts(&self) -> DriftParts {
        self.inner().map(Drift::parts).unwrap_or_default()
    }

    /// The file whose other contents the repair has to keep.
    fn edited_file(&self) -> Option<&Path> {
        self.inner()?.edited_file()
    }

    /// Whether the thing does not exist at all. Only a kind whose things nothing but its check can see has to answer.
    fn is_of_missing_object(&self) -> bool {
        self.inner().is_some_and(Drift::is_of_missing_object)
    }

    fn removals(&self) -> Option<&Removals> {
        self.inner()?.removals()
    }

    /// The first release that repairs this drift, if earlier ones ignored or refused each of its differences. After an
    /// upgrade from one of those, the repair is held. With any other difference beside them, the answer is `None`.
    fn fixed_in(&self) -> Option<FixedIn> {
        self.inner()?.fixed_in()
    }
}

/// A release that fixed how kinds detect drift. The number is the revision of those rules, and is stored on hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FixedIn {
    V0_2 = 1,
    V0_3 = 2,
}

impl FixedIn {
    pub const LATEST: Self = Self::V0_3;
}

/// Hashes of the parts that a repair changes, in order. Without any, it changes the resource as a whole.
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

/// The files or other things that a repair would remove, although the graph does not name them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Removals {
    pub items: BTreeSet<String>,
    /// The number of files that it adds. A file with a new name is no loss.
    pub added: usize,
    /// The number of items that could not be brought back.
    pub without_backup: usize,
    /// Why even a few of them need consent.
    pub confirmation_reason: Option<String>,
    /// For things other than files: how many the host has.
    pub among: Option<usize>,
}

/// What decides the state that a repair leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairTarget {
    /// The parameters alone. If the resource was right before, the repair only restores that state.
    Fixed,
    /// Perhaps something else too, such as a source file or a repository.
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

/// What a planned repair does to a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlannedEffect {
    /// Creates a directory where there is none now. It will be empty.
    Directory,
    /// Creates a file or symbolic link, or changes its contents or attributes.
    File,
    /// Removes whatever is there.
    Absent,
    /// May change this path and everything below it in any way. A resource that depends on it cannot be planned.
    Anything,
}

/// What earlier repairs of the same plan do to paths. Empty outside of plans.
#[derive(Debug, Clone, Default)]
pub struct PlannedEffects {
    ordered: EffectMap,
    /// Effects of resources without a known order. The path may or may not be changed, so each counts as "anything".
    unordered: EffectMap,
    package: Option<Arc<PlannedPackage>>,
}

/// A package that a plan would install before a resource that lacks something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedPackage {
    /// Its resource, such as `pkg[nginx]`.
    pub resource: String,
    /// Whether edges lead from it to the resource. Otherwise it is only the first of the packages.
    pub is_predecessor: bool,
    /// Whether a single edge does. Only then is it likely to be the package that provides the missing thing.
    pub is_direct_predecessor: bool,
}

impl Display for PlannedPackage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_direct_predecessor { &self.resource } else { "a package" })
    }
}

type EffectMap = Option<Arc<BTreeMap<PathBuf, (PlannedEffect, String)>>>;

impl PlannedEffects {
    /// No effects.
    pub const fn none() -> Self {
        Self { ordered: None, unordered: None, package: None }
    }

    /// Creates the set from the effect on each path and the resource that causes it.
    pub fn new(effects: BTreeMap<PathBuf, (PlannedEffect, String)>) -> Self {
        Self { ordered: (!effects.is_empty()).then(|| Arc::new(effects)), ..Self::none() }
    }

    /// Adds the effects of resources that may run before or after this one. Their paths count as
    /// [`PlannedEffect::Anything`], unless an earlier resource has an effect there.
    #[must_use]
    pub fn with_unordered(self, effects: Arc<BTreeMap<PathBuf, (PlannedEffect, String)>>) -> Self {
        Self { unordered: Some(effects), ..self }
    }

    /// Sets the package that may bring what the resource lacks.
    #[must_use]
    pub fn with_package(self, package: Option<PlannedPackage>) -> Self {
        Self { package: package.map(Arc::new), ..self }
    }

    /// The package that may bring what the resource lacks.
    pub fn package(&self) -> Option<&PlannedPackage> {
        self.package.as_deref()
    }

    /// Adds a directory that this resource creates.
    #[must_use]
    pub fn with_directory(self, path: &Path, resource: &str) -> Self {
        let mut ordered = self.ordered.as_deref().cloned().unwrap_or_default();
        ordered.insert(path.to_path_buf(), (PlannedEffect::Directory, resource.to_owned()));
        Self { ordered: Some(Arc::new(ordered)), ..self }
    }

    /// The effect that determines what is at `path`, with its path and the resource that causes it. That is the effect
    /// on the path itself, or else on its nearest ancestor with an effect other than a changed file.
    pub fn effect_on(&self, path: &Path) -> Option<(&Path, PlannedEffect, &str)> {
        let unordered = || {
            governing_effect(&self.unordered, path)
                .map(|(effect_path, _, resource)| (effect_path, PlannedEffect::Anything, resource))
        };
        governing_effect(&self.ordered, path).or_else(unordered)
    }

    /// The first effect on anything below `path`.
    pub fn effect_below(&self, path: &Path) -> Option<(&Path, PlannedEffect, &str)> {
        let unordered = || {
            first_effect_below(&self.unordered, path)
                .map(|(effect_path, _, resource)| (effect_path, PlannedEffect::Anything, resource))
        };
        first_effect_below(&self.ordered, path).or_else(unordered)
    }
}

fn governing_effect<'m>(effects: &'m EffectMap, path: &Path) -> Option<(&'m Path, PlannedEffect, &'m str)> {
    let effects = effects.as_ref()?;
    path.ancestors().enumerate().find_map(|(depth, ancestor)| {
        let (effect_path, (effect, resource)) = effects.get_key_value(ancestor)?;
        (depth == 0 || *effect != PlannedEffect::File).then_some((effect_path.as_path(), *effect, resource.as_str()))
    })
}

fn first_effect_below<'m>(effects: &'m EffectMap, path: &Path) -> Option<(&'m Path, PlannedEffect, &'m str)> {
    effects
        .as_ref()?
        .range(path.to_path_buf()..)
        .take_while(|(effect_path, _)| effect_path.starts_with(path))
        .find(|(effect_path, _)| effect_path.as_path() != path)
        .map(|(effect_path, (effect, resource))| (effect_path.as_path(), *effect, resource.as_str()))
}

/// Why the engine checks or repairs a vertex. Printed with every change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Cause {
    /// The first check after the program started.
    First,
    /// The first check after a new graph added or replaced this vertex.
    Reload,
    /// Something outside changed it after it had been clean.
    Drift,
    /// A predecessor changed, over a notify edge.
    Refresh,
    /// A timer that precedes it has ticked.
    Tick,
    /// The interval of `meta.poll`, or that of the resource, is over.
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
    /// A repair follows if there is a drift.
    Converge,
    /// Nothing will be repaired. Guards (commands that decide) may run.
    Plan,
    /// Nothing will be repaired and no guard may run. A result that depends on a guard is [`CheckResult::Unknown`].
    PlanWithoutGuards,
    /// As [`PlanWithoutGuards`](Self::PlanWithoutGuards), for a resource whose predecessors may have work left. None of
    /// the site's own code may run, not even a script or module that has run before.
    PlanAhead,
}

impl Purpose {
    pub const fn allows_guards(self) -> bool {
        matches!(self, Self::Converge | Self::Plan)
    }
}

/// Context of a check.
#[derive(Debug, Clone)]
pub struct CheckContext {
    /// Why it checks. `First` and `Reload` last until the vertex has been clean once.
    pub cause: Cause,
    /// Whether a refresh is pending, because the source of a notify edge has changed.
    pub refresh_pending: bool,
    /// Whether a failed repair has left work that the check cannot see. A kind whose repair is safe to repeat then
    /// reports a drift.
    pub is_unfinished: bool,
    /// In a plan: whether a restore point would keep what is too large for the undo store.
    pub has_restore_point: bool,
    /// Whether the last repair of this declaration has failed, also in an earlier graph or run. False in a plan.
    pub has_failed: bool,
    /// What the check is for.
    pub purpose: Purpose,
    /// In a plan: the effects of earlier resources.
    pub planned_effects: PlannedEffects,
    /// In a plan: when it began. A plan changes nothing, so its checks may share what was read since then.
    pub plan_start: Option<tokio::time::Instant>,
    /// If the watch was armed before: the least time since anything last asked for this check. What was read in that
    /// time may be used, because the watch reports each later change.
    pub event_age: Option<Duration>,
    /// Stays the same while only the watch asks for checks, so that a check may skip what the watch has not reported
    /// since an earlier one. A poll, a refresh or `recheck` changes it. `None`: nothing may be skipped.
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

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckResult<D> {
    /// As wanted.
    Converged,
    /// Not as wanted.
    Drifted(D),
    /// Only in a plan: the result cannot be known, for this reason.
    Unknown(String),
    /// It is not repaired now. A kind answers [`not_ready`](Self::not_ready) or [`reported_only`](Self::reported_only); the
    /// other reasons come from gates.
    Deferred(Deferral),
}

/// How bad a difference is that a kind will not repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReportedOnly {
    /// Something else is expected to mend it, as a primary does for its replica.
    Warning,
    /// A person has to mend it.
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
    /// The check cannot answer until its watch raises the signal. `what` follows "waits for".
    pub fn not_ready(what: impl Into<Arc<str>>) -> Self {
        Self::Deferred(Deferral::new(Reason::NotReady, what))
    }

    /// The same, for a wait that no event ends.
    pub fn not_ready_for(delay: Duration, what: impl Into<Arc<str>>) -> Self {
        Self::Deferred(Deferral { ask_again: Some(delay), ..Deferral::new(Reason::NotReady, what) })
    }

    /// It is wrong, and is not repaired. That blocks and notifies no successor.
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
    /// Something changed.
    Changed {
        /// What was done, as a fragment for users, such as `created, 8 bytes`.
        summary: Cow<'static, str>,
        /// Whether the repair also did what a pending refresh would do. The refresh is then done.
        refreshed: bool,
    },
    /// The rest has to wait, for a reason that no check could know.
    Deferred {
        deferral: Deferral,
        /// The summary of what has changed until then.
        done: Option<String>,
    },
}

impl Applied {
    /// A change that leaves a pending refresh pending.
    pub fn changed(summary: impl Into<Cow<'static, str>>) -> Self {
        Self::Changed { summary: summary.into(), refreshed: false }
    }

    /// The change `done` was made, and the remaining difference is [left alone](CheckResult::reported_only).
    pub fn reported_only(severity: ReportedOnly, text: impl Into<Arc<str>>, done: Option<String>) -> Self {
        Self::Deferred { deferral: Deferral::new(severity.reason(), text), done }
    }
}

/// Context of a repair or a refresh.
#[derive(Debug, Clone)]
pub struct ApplyContext {
    /// Why the vertex was checked. Only [`Cause::Drift`] means that it was clean before.
    pub cause: Cause,
    /// See [`CheckContext::is_unfinished`].
    pub is_unfinished: bool,
    /// Tells the action to end early.
    pub stop: StopSignal,
    /// Fencing token, if the vertex holds cluster semaphores: higher than that of every earlier holder on any host.
    pub fence: Option<u64>,
    /// With cluster semaphores: when the processes of the action have to be gone, also if this process hangs or dies.
    pub lease: Option<LeaseWatch>,
    /// When the action fails because of `meta.timeout`.
    pub deadline: Option<tokio::time::Instant>,
}

impl ApplyContext {
    /// A context that is never stopped, for tests and one-off uses.
    pub fn for_cause(cause: Cause) -> Self {
        Self { cause, is_unfinished: false, stop: StopSignal::never(), fence: None, lease: None, deadline: None }
    }
}

/// When the processes under a lock have to end, unless its lease is renewed. In milliseconds of `CLOCK_MONOTONIC`, so
/// that other processes of this machine can keep them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseDeadlines {
    /// The time for SIGTERM.
    pub stop_ms: u64,
    /// The time for SIGKILL.
    pub kill_ms: u64,
}

/// The deadlines of a lease, which each renewal moves.
pub type LeaseWatch = tokio::sync::watch::Receiver<LeaseDeadlines>;

/// How urgently a running action must end. It never decreases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Urgency {
    /// Continue.
    None,
    /// End soon and in order: children get SIGTERM, and SIGKILL after their grace period.
    Cancel,
    /// End now: children get SIGKILL.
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

/// An armed watch. Dropping it ends the watch.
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

/// Identifies a vertex. Late events of a removed vertex are ignored, although another vertex may have its slot now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VertexTicket {
    pub(crate) slot: u32,
    /// Differs for each vertex that has the slot.
    pub(crate) generation: u32,
}

/// Receives raised signals. The engine implements it, and so do tests.
pub trait SignalReceiver: Send + Sync {
    /// The vertices must be checked, because something that they watch may have changed.
    fn raised(&self, tickets: &[VertexTicket]);
    /// A timer has ticked: its direct successors must be checked.
    fn ticked(&self, ticket: VertexTicket);
    /// The vertex must be checked, although nothing suggests a change.
    fn polled(&self, ticket: VertexTicket) {
        self.raised(&[ticket]);
    }
    /// A gate has opened. Only a vertex that still waits must be checked.
    fn reopened(&self, ticket: VertexTicket) {
        self.raised(&[ticket]);
    }
    /// Like [`raised`](Self::raised), but may run some checks and repairs on the calling thread, which saves waking
    /// another one. The caller must hold no lock.
    fn raised_by_helper(self: Arc<Self>, tickets: &[VertexTicket]) {
        self.raised(tickets);
    }
    /// For a receiver that only passes events on: the signals that [`Signal::raise_all`] raises in its place. They reach
    /// the engine together with the others, so that no vertex is checked before its predecessor has got the same event.
    fn relay(&self) -> Option<Vec<Signal>> {
        None
    }
}

/// Tells the engine to check a vertex. It is cheap to clone and never blocks for long. Several signals may lead to one
/// check.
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

    /// Asks for a check because an interval is over.
    pub fn poll(&self) {
        self.receiver.polled(self.ticket);
    }

    /// Reports that a gate has opened.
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

    /// Raises many signals at once, which takes the engine's lock once instead of once each.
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
        // Next to those of the same receiver, so that they share its call.
        let shares_call =
            |signal: &&Self| relayed.first().is_some_and(|it| Arc::ptr_eq(&it.receiver, &signal.receiver));
        let place = direct.iter().rposition(shares_call).map_or(direct.len(), |last| last + 1);
        direct.splice(place..place, &relayed);
        let mut rest = &direct[..];
        while let Some(first) = rest.first() {
            let count = rest.iter().take_while(|signal| Arc::ptr_eq(&signal.receiver, &first.receiver)).count();
            let tickets: Vec<VertexTicket> = rest[..count].iter().map(|signal| signal.ticket).collect();
            Arc::clone(&first.receiver).raised_by_helper(&tickets);
            rest = &rest[count..];
        }
    }
}

impl Debug for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Signal({}.{})", self.ticket.slot, self.ticket.generation)
    }
}

/// What a repair has to do with the files, units and accounts that packages bring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PackageOverlap {
    /// Nothing: the repair never waits for packages.
    None,
    /// It creates something of which a package may bring a fuller version. It waits until all packages are settled.
    Creates,
    /// It changes something that has to exist. It waits for a running installation, unless the resource was right before:
    /// then the thing is older than the installation.
    ChangesRequired,
    /// It changes or removes something that need not exist, and so may have just appeared. It waits for a running
    /// installation.
    ChangesOptional,
}
