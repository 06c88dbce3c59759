//! A resource of a script kind: when its program is asked, and what a plan may conclude from the answer.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::{
    Applied, ApplyContext, Cause, CheckContext, CheckResult, ContentChange, Disturbance, Drift, Fault, PackageOverlap,
    PlannedEffect, PlannedEffects, Purpose, Removals, ReportedOnly, Resource, ResourceTraits, ResourceWatch, Signal,
    Urgency,
};
use mgmt_host::HostRef;
use mgmt_host::gates::rights::is_unreadable;
use mgmt_host::system::paths::normalize_path;
use mgmt_host::system::systemd::SubscriberId;
use mgmt_host::system::tools::is_installed;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::answer::{Answer, Argument, Differences};
use super::data_loss::{COMES_BACK_EMPTY, DataHistory, DataOwner};
use super::manifest::{Comparison, Manifest, VARIABLE_PREFIX, ValueType, fill_in};
use super::program::{READY_INTERVAL, Reply, ScriptCall, ScriptFolder};
use super::shared::{Member, SharedWork, run_watcher};
use super::undo;

/// One version of a kind. Equal folders share it.
#[derive(Debug)]
pub(super) struct ScriptKind {
    pub(super) manifest: Manifest,
    pub(super) folder: ScriptFolder,
    pub(super) turns: Arc<Semaphore>,
    pub(super) shared: SharedWork,
    /// Whether these bytes are part of this program, or of a graph that it has put in force.
    pub(super) is_trusted: AtomicBool,
}

#[derive(Debug, Clone)]
pub(super) struct ScriptResource {
    pub(super) kind: &'static ScriptKind,
    pub(super) member: Arc<Member>,
    pub(super) id: String,
    pub(super) host: HostRef,
    pub(super) memory: Arc<CheckMemory>,
}

impl PartialEq for ScriptResource {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self.kind, other.kind)
            && self.member.arguments == other.member.arguments
            && self.member.seen == other.member.seen
    }
}

/// What the checks and the watch of a resource tell each other.
#[derive(Debug, Default)]
pub(super) struct CheckMemory {
    not_ready_since: Mutex<Option<Instant>>,
    /// A plan asks again after a failure, without guards, whether another resource might prevent it.
    planned_failure: Mutex<Option<Fault>>,
    units: Mutex<Vec<(String, SubscriberId)>>,
    /// Raised by each check that finds all needs.
    has_needs: Notify,
    /// Those of the last answer, which are in the log.
    notes: Mutex<Vec<String>>,
}

#[derive(Debug)]
pub(super) struct ScriptDrift {
    answer: Answer,
    differences: Differences,
    paths: Vec<PathBuf>,
    overlap: PackageOverlap,
    /// Whether the missing object held data before.
    has_lost_data: bool,
}

impl fmt::Display for ScriptDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.differences.fmt(f)?;
        if self.has_lost_data {
            write!(f, "; {COMES_BACK_EMPTY}")?;
        }
        Ok(())
    }
}

impl Drift for ScriptDrift {
    fn content_change(&self) -> Option<ContentChange> {
        self.answer.details()
    }

    fn undo_refusal(&self) -> Option<&'static str> {
        (!self.differences.losses.is_empty()).then_some("mgmt keeps no copy of what it replaces or removes")
    }

    fn warnings(&self) -> &[String] {
        &self.differences.notes
    }

    fn removals(&self) -> Option<&Removals> {
        self.differences.removals.as_deref()
    }

    fn is_object_missing(&self) -> bool {
        self.differences.is_missing
    }

    fn package_overlap(&self) -> PackageOverlap {
        self.overlap
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        self.paths.iter().map(|path| (path.clone(), PlannedEffect::Anything)).collect()
    }
}

impl ScriptResource {
    pub(super) fn call(&self) -> ScriptCall<'_> {
        let Self { kind, member, id, host, .. } = self;
        ScriptCall {
            folder: &kind.folder,
            rules: kind.manifest.calls,
            arguments: &member.arguments,
            seen: &member.seen,
            id,
            is_sensitive: member.is_sensitive,
            host,
        }
    }

    /// The entries of a list of the manifest, without those whose parameter is not given.
    pub(super) fn texts(&self, templates: &[String]) -> Vec<String> {
        let value_of = |name: &str| {
            self.member
                .arguments
                .iter()
                .find(|argument| argument.name == name)?
                .value
                .as_deref()
                .filter(|it| !it.is_empty())
        };
        let is_set =
            |name: &str| self.member.arguments.iter().any(|it| it.name == name && it.value_type == ValueType::Set);
        let mut texts = Vec::new();
        for template in templates {
            // An entry that names a set stands for one entry for each member.
            match fill_in(template, |name| (!is_set(name)).then_some(""))
                .err()
                .and_then(|it| it.strip_prefix(VARIABLE_PREFIX))
            {
                Some(set) => texts.extend(value_of(set).unwrap_or_default().lines().filter_map(|member| {
                    fill_in(template, |name| if name == set { Some(member) } else { value_of(name) }).ok()
                })),
                None => texts.extend(fill_in(template, value_of).ok()),
            }
        }
        texts
    }

    pub(super) fn paths(&self, templates: &[String]) -> Vec<PathBuf> {
        self.texts(templates).iter().map(|text| normalize_path(Path::new(text))).collect()
    }

    pub(super) fn units(&self, templates: &[String]) -> Vec<String> {
        let with_suffix = |name: String| if name.contains('.') { name } else { name + ".service" };
        self.texts(templates).into_iter().map(with_suffix).collect()
    }

    /// The paths that the manifest says `set` may change.
    pub(super) fn changed_paths(&self) -> Vec<PathBuf> {
        let Manifest { owns, writes, .. } = &self.kind.manifest;
        [self.paths(owns), self.paths(writes.as_deref().unwrap_or_default())].concat()
    }

    /// The paths that the script is known to open.
    pub(super) fn tool_paths(&self) -> Vec<PathBuf> {
        let given = self.member.arguments.iter().flat_map(Argument::paths);
        let paths = given.chain(self.changed_paths()).chain(self.paths(&self.kind.manifest.needs.paths));
        paths.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The name of its object in the ledger.
    pub(super) fn object_name(&self) -> String {
        let keys = self.member.arguments.iter().filter(|argument| argument.comparison == Comparison::Key);
        let values: Vec<_> = keys.map(|key| key.value.as_deref().unwrap_or_default()).collect();
        object_name(&self.kind.folder.name, &values.join(" "))
    }

    /// `None` if the kind holds no data, or there is no state directory.
    fn data_history(&self) -> Result<Option<DataHistory<'_>>, Fault> {
        let records = self.host.safety.data_records.as_ref().filter(|_| self.kind.manifest.holds_data);
        let Some(records) = records else { return Ok(None) };
        let owner = DataOwner {
            id: &self.id,
            object: self.object_name(),
            arguments: &self.member.arguments,
            is_sensitive: self.member.is_sensitive,
        };
        DataHistory::load(records, owner).map(Some)
    }

    pub(super) fn wants_absence(&self) -> bool {
        self.member.arguments.iter().any(Argument::wants_absence)
    }

    /// The events of a unit that it needs tell of that daemon, and not of the things in it.
    pub(super) fn is_only_polled(&self) -> bool {
        let Manifest { needs, owns, watch, .. } = &self.kind.manifest;
        self.texts(owns).is_empty()
            && watch.command.is_none()
            && self.texts(&watch.paths).is_empty()
            && watch.units.iter().all(|unit| needs.units.contains(unit))
    }

    fn log_new_notes(&self, notes: &[String]) {
        let logged = std::mem::replace(&mut *self.memory.notes.lock(), notes.to_vec());
        for note in notes.iter().filter(|note| !logged.contains(note)) {
            let note = if self.member.is_sensitive { "its warning is hidden: sensitive resource" } else { note };
            tracing::warn!(id = self.id, "{note}");
        }
    }

    pub(super) fn require_needs(&self) -> Result<(), Fault> {
        let needs = &self.kind.manifest.needs;
        if let Some(name) = self.texts(&needs.programs).iter().find(|name| !is_installed(name)) {
            let advice = needs.advice.as_deref().map_or("add its package to the graph", str::trim);
            return Err(Fault::missing(format!("the program '{name}' is not installed: {advice}")));
        }
        // What a thing was made from is usually removed with it.
        let paths = if self.wants_absence() { Vec::new() } else { self.paths(&needs.paths) };
        paths.iter().try_for_each(|path| path.metadata().map(drop).map_err(|error| Fault::path("use", path, error)))
    }

    async fn turn(&self) -> SemaphorePermit<'_> {
        self.kind.turns.acquire().await.expect("the semaphore is never closed")
    }

    fn result(
        &self,
        answer: Answer,
        differences: Differences,
        purpose: Purpose,
    ) -> Result<CheckResult<ScriptDrift>, Fault> {
        self.log_new_notes(&differences.notes);
        let mut history = self.data_history()?;
        if let Some(history) = history.as_mut().filter(|_| purpose == Purpose::Converge && !self.host.noop) {
            history.note_check(&answer);
        }
        if differences.is_empty() {
            return Ok(match history.and_then(|history| history.warning()) {
                Some(warning) => CheckResult::reported_only(ReportedOnly::Warning, warning),
                None => CheckResult::Converged,
            });
        } else if let Some(severity) = differences.reported_only {
            return Ok(CheckResult::reported_only(severity, differences.to_string()));
        } else if differences.removals.is_some() && self.member.seen.is_partial {
            let kinds = self.kind.manifest.sees.join(", ");
            let why = format!("nothing is removed until all resources of {kinds} are known; {differences}");
            return Ok(CheckResult::reported_only(ReportedOnly::Warning, why));
        }
        let paths = if self.kind.manifest.writes.is_some() { self.changed_paths() } else { vec!["/".into()] };
        let overlap =
            if self.traits().uses_shipped_objects { PackageOverlap::ChangesRequired } else { PackageOverlap::None };
        let has_lost_data = differences.is_missing && history.is_some_and(|history| history.has_existed());
        Ok(CheckResult::Drifted(ScriptDrift { answer, differences, paths, overlap, has_lost_data }))
    }

    /// The resource that would first change what `get` needs.
    fn planned_need<'p>(&self, planned: &'p PlannedEffects) -> Option<&'p str> {
        let needs = &self.kind.manifest.needs;
        let programs = self.texts(&needs.programs);
        let paths = programs.iter().flat_map(|name| program_paths(name)).chain(self.paths(&needs.paths));
        let changed = paths.into_iter().find_map(|path| planned.effect_on(&path)).map(|(_, _, resource)| resource);
        changed.or_else(|| planned.package().filter(|_| self.require_needs().is_err()).map(|it| &*it.resource))
    }

    /// The resource that would first change what `get` reads. Things of related kinds share files, and not their states.
    fn planned_change<'p>(&self, planned: &'p PlannedEffects) -> Option<&'p str> {
        let Manifest { watch, needs, .. } = &self.kind.manifest;
        let is_related = |resource: &str| {
            let mut kinds = needs.resources.iter().chain([&self.kind.folder.name]);
            kinds.any(|kind| kind.split('[').next() == resource.split('[').next())
        };
        let paths = [self.paths(&watch.paths), self.changed_paths()].concat();
        let effects = paths.iter().flat_map(|path| {
            // A new directory above a path leaves that as missing as it is.
            let above =
                planned.effect_on(path).filter(|(at, effect, _)| at == path || *effect != PlannedEffect::Directory);
            [above, planned.effect_below(path)]
        });
        effects.flatten().map(|(_, _, resource)| resource).find(|resource| !is_related(resource))
    }

    async fn plan(&self, context: &CheckContext) -> Result<CheckResult<ScriptDrift>, Fault> {
        let (planned, root) = (&context.planned_effects, Path::new("/"));
        let comes_first = |resource: &str| CheckResult::Unknown(format!("{resource} would change first"));
        if let Some((_, _, resource)) = planned.effect_on(root) {
            return Ok(comes_first(resource));
        }
        let need = self.planned_need(planned);
        if need.is_none() {
            self.require_needs()?;
        }
        if let Some(path) = self.changed_paths().iter().find(|path| is_unreadable(path)) {
            return Ok(CheckResult::Unknown(format!("reading {} may need root", path.display())));
        }
        let failure = self.memory.planned_failure.lock().take();
        if let Some(fault) = failure.filter(|_| context.purpose == Purpose::PlanWithoutGuards) {
            return need.or_else(|| self.planned_change(planned)).map(comes_first).ok_or(fault);
        }
        let may_get = match context.purpose {
            Purpose::Converge | Purpose::Plan => true,
            Purpose::PlanWithoutGuards => self.kind.is_trusted.load(Ordering::Relaxed),
            Purpose::PlanAhead => self.kind.folder.is_shipped,
        };
        if !may_get {
            return Ok(CheckResult::Unknown("its `run get` was not run, because it counts as a guard".to_owned()));
        }
        let _turn = self.turn().await;
        if let Some(resource) = need {
            let state = if self.kind.manifest.predict { self.call().predict().await? } else { None };
            return match state {
                Some((answer, differences)) => self.result(answer, differences, context.purpose),
                None => Ok(comes_first(resource)),
            };
        } else if let Some(resource) = self.planned_change(planned) {
            return Ok(comes_first(resource));
        }
        match (self.call().get().await, planned.effect_below(root)) {
            (Ok(Reply::State(answer, differences)), _) => self.result(answer, differences, context.purpose),
            (Ok(Reply::NotReady(what)), _) => Ok(CheckResult::not_ready(what)),
            (Err(fault), Some((_, _, resource))) => {
                Ok(CheckResult::Unknown(format!("{resource} would change first; the check currently fails: {fault}")))
            }
            (Err(fault), None) => Err(self.memory.planned_failure.lock().insert(fault).clone()),
        }
    }

    /// Asks `get`, unless a call since the last event has found the resource right.
    async fn ask(&self, context: &CheckContext) -> Result<Reply, Fault> {
        let ScriptKind { manifest, shared, turns, .. } = self.kind;
        let asked_at = context.event_age.and_then(|age| Instant::now().checked_sub(age));
        let has_bursts = manifest.calls.batch || manifest.watch.command.is_some();
        if has_bursts && context.cause == Cause::Drift && !self.host.single_run {
            shared.wait_for_quiet().await;
        }
        if let Some(reply) = asked_at.and_then(|time| shared.recent_reply(&self.member, time)) {
            return Ok(reply);
        } else if manifest.calls.batch
            && let Some(reply) = shared.ask(&self.member, self.call(), turns).await
        {
            return Ok(reply);
        }
        let _turn = self.turn().await;
        let start = Instant::now();
        let reply = self.call().get().await;
        self.member.record(start, reply.as_ref().ok());
        reply
    }

    async fn compare(&self, context: &CheckContext) -> Result<CheckResult<ScriptDrift>, Fault> {
        *self.memory.planned_failure.lock() = None;
        let since = self.memory.not_ready_since.lock().take();
        self.require_needs()?;
        match self.ask(context).await? {
            Reply::State(answer, differences) => self.result(answer, differences, context.purpose),
            Reply::NotReady(what) if since.is_some_and(|since| since.elapsed() >= self.kind.manifest.calls.get) => {
                Err(self.call().never_ready(&what))
            }
            Reply::NotReady(what) => {
                *self.memory.not_ready_since.lock() = Some(since.unwrap_or_else(Instant::now));
                Ok(CheckResult::not_ready_for(READY_INTERVAL, what))
            }
        }
    }

    /// The events of a unit count from the time at which it is read.
    async fn read_units(&self) {
        let (manager, units) = (self.host.systemd.system(), self.memory.units.lock().clone());
        for (name, subscriber) in units {
            match manager.read_unit(&name).await {
                Ok(unit) => manager.record_seen(subscriber, &unit),
                Err(fault) => {
                    tracing::warn!(
                        id = self.id,
                        "cannot watch {name}, so changes are only detected by polling: {fault}"
                    )
                }
            }
        }
    }
}

/// Whether the gates, which have let the `checked` differences pass, might hold the `present` ones.
fn needs_gates_again(checked: &Differences, present: &Differences) -> bool {
    let was_checked = |now: &Removals| checked.removals.as_ref().is_some_and(|then| now.items.is_subset(&then.items));
    !present.removals.as_deref().is_none_or(was_checked)
}

/// The exclusive name of the thing that `KIND[KEYS]` stands for.
pub(super) fn object_name(kind: &str, keys: &str) -> String {
    format!("the {kind} {keys}").trim_end().to_owned()
}

/// The paths at which a resource or a package may bring a program.
pub(super) fn program_paths(name: &str) -> [PathBuf; 4] {
    ["/usr/bin", "/usr/sbin", "/usr/local/bin", "/usr/local/sbin"].map(|directory| Path::new(directory).join(name))
}

/// The result of a repair that leaves no drift. `done` is its summary, if it changed anything.
fn with_warning(history: Option<DataHistory<'_>>, done: Option<String>) -> Applied {
    match history.and_then(|history| history.warning()) {
        Some(warning) => Applied::reported_only(ReportedOnly::Warning, warning, done),
        None => done.map_or(Applied::Unchanged, Applied::changed),
    }
}

fn check_again(done: Option<String>) -> Applied {
    let deferral = Deferral::new(Reason::NotReady, "another check, because the host has changed");
    Applied::Deferred { deferral: Deferral { ask_again: Some(READY_INTERVAL), ..deferral }, done }
}

impl Resource for ScriptResource {
    type Drift = ScriptDrift;

    fn traits(&self) -> ResourceTraits {
        let needs = &self.kind.manifest.needs;
        let uses_shipped_objects = !needs.programs.is_empty() || !needs.units.is_empty();
        let disturbed_by = if uses_shipped_objects { Disturbance::Both } else { Disturbance::OwnPathsOnly };
        let planned_refresh = (self.kind.manifest.refresh && !self.wants_absence()).then_some("would be refreshed");
        ResourceTraits {
            planned_refresh,
            uses_shipped_objects,
            disturbed_by,
            check_starts_processes: true,
            notices_drift_late: true,
            ..ResourceTraits::DEFAULT
        }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        self.kind.is_trusted.store(true, Ordering::Relaxed);
        let (Manifest { watch, needs, owns, .. }, watches) = (&self.kind.manifest, &self.host.watches);
        let signal = &self.kind.shared.subscribe(&self.member, signal);
        let mut guards = Vec::new();
        for path in [&watch.paths, &needs.paths, owns].into_iter().flat_map(|list| self.texts(list)) {
            guards.push(match path.ends_with('/') {
                true => watches.watch_parts(Path::new(&path), signal)?,
                false => watches.watch_target(Path::new(&path), signal)?,
            });
        }
        if self.host.single_run {
            return Ok(ResourceWatch::Guard(Box::new(guards)));
        }
        for path in self.texts(&needs.programs).iter().flat_map(|name| program_paths(name)) {
            guards.push(watches.watch_path(&path, signal)?);
        }
        let manager = self.host.systemd.system();
        let mut units = [self.units(&watch.units), self.units(&needs.units)].concat();
        units.retain(|_| manager.missing().is_none());
        let subscriptions: Vec<_> = units.iter().map(|name| manager.subscribe(name, signal)).collect();
        *self.memory.units.lock() = units.into_iter().zip(subscriptions.iter().map(|it| it.subscriber())).collect();
        let (this, signal) = (self.clone(), signal.clone());
        let task = Box::pin(async move {
            let line = watch.command.as_deref();
            let (own, common) = if this.kind.manifest.watch.shared { (None, line) } else { (line, None) };
            tokio::join!(
                this.kind.shared.watch(watch.poll, common, this.call()),
                run_watcher(own, this.call(), &this.memory.has_needs, &signal)
            );
            Ok(())
        });
        Ok(ResourceWatch::Both(Box::new((guards, subscriptions)), task))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<ScriptDrift>, Fault> {
        self.kind.folder.interpreter().map_err(Fault::new)?;
        if self.require_needs().is_ok() {
            self.memory.has_needs.notify_one();
            self.kind.shared.has_needs.notify_one();
        }
        Box::pin(self.read_units()).await;
        if context.purpose != Purpose::Converge {
            return Box::pin(self.plan(context)).await;
        }
        self.kind.is_trusted.store(true, Ordering::Relaxed);
        Box::pin(self.compare(context)).await
    }

    async fn refresh(&self, context: &ApplyContext) -> Result<Applied, Fault> {
        if self.traits().planned_refresh.is_none() {
            return Ok(Applied::Unchanged);
        }
        let _turn = tokio::select! {
            biased;
            () = context.stop.wait_for(Urgency::Cancel) => return Err(Fault::new("cancelled before it started").untouched()),
            turn = self.turn() => turn,
        };
        if self.kind.manifest.undo {
            undo::record(self.call(), None, &[], self.changed_paths()).map_err(Fault::untouched)?;
        }
        let result = Box::pin(self.call().refresh(context)).await;
        self.kind.shared.note_change();
        result.map(|()| Applied::Changed { summary: "done".into(), refreshed: true })
    }

    async fn apply(&self, drift: ScriptDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let call = self.call();
        let present_state = async {
            let turn = self.turn().await;
            // Such resources share their state, which another one may have changed since the check.
            match self.kind.manifest.serial {
                Some(_) => Box::pin(call.get_when_ready()).await.map(|state| (turn, state)),
                None => Ok((turn, (drift.answer, drift.differences.clone()))),
            }
        };
        let (_turn, (answer, differences)) = tokio::select! {
            biased;
            () = context.stop.wait_for(Urgency::Cancel) => return Err(Fault::new("cancelled before it started").untouched()),
            state = present_state => state.map_err(Fault::untouched)?,
        };
        let mut history = self.data_history()?;
        if differences.is_empty() {
            return Ok(with_warning(history, None));
        } else if let Some(severity) = differences.reported_only {
            return Ok(Applied::reported_only(severity, differences.to_string(), None));
        } else if needs_gates_again(&drift.differences, &differences) {
            return Ok(check_again(None));
        }
        if self.kind.manifest.undo {
            undo::record(call, Some(&answer), &differences.losses, self.changed_paths()).map_err(Fault::untouched)?;
        }
        if let Some(history) = history.as_mut().filter(|_| differences.is_missing) {
            history.note_recreation()?;
        }
        let owned = if self.kind.manifest.backup { self.paths(&self.kind.manifest.owns) } else { Vec::new() };
        let set = Box::pin(call.set(&differences.names, context));
        let rest = undo::recording(call, owned, context, self.kind.manifest.undo, set).await;
        self.kind.shared.note_change();
        let rest = rest?;
        self.log_new_notes(&rest.notes);
        if let Some(history) = history.as_mut().filter(|_| rest.has_wanted_values) {
            history.note_repair();
        }
        Ok(match rest.reported_only {
            Some(severity) => Applied::reported_only(severity, rest.to_string(), Some(differences.summary())),
            None if rest.is_empty() => with_warning(history, Some(differences.summary())),
            None => check_again(Some(differences.summary())),
        })
    }
}
