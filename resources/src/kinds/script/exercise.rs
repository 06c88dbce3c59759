//! `mgmt kind test`: takes one thing through its life on this host, and holds its script to the laws of kinds.
//!
//! The judges are the script's own `get`, and the lines of the files in `writes`. A law that cannot be tried is named,
//! and never counts as held.

use std::any::Any;
use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use mgmt_engine::dyn_resource::AnyResource;
use mgmt_engine::resource::{
    ApplyContext, Cause, CheckContext, Fault, Resource as _, Signal, SignalReceiver, StopSignal, Urgency, VertexTicket,
};
use mgmt_host::system::files::if_present;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::answer::{Answer, Argument};
use super::manifest::{ABSENT, Comparison};
use super::program::{Reply, ScriptCall};
use super::resource::ScriptResource;
use super::shared::WATCHER_START_TIME;

/// The events of a call arrive within this time after its end.
const EVENT_LAG: Duration = Duration::from_millis(300);
/// The wait for an event that has to come, which allows for a busy host.
const EVENT_WAIT_MAX: Duration = Duration::from_secs(5);
/// A larger file is no list of settings, and its lines are not compared.
const TEXT_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug)]
pub enum StepResult {
    Held,
    Failed(Fault),
    /// The name of the step is the reason.
    Unverified,
}

/// Receives the law and name of each step, and its result.
pub type StepReport<'r> = &'r mut dyn FnMut(&str, StepResult);

/// What a test tries besides the declared state. Each resource comes with the words that asked for it.
#[derive(Debug)]
pub struct TestVariants {
    /// The same state in other words.
    pub spellings: Vec<(String, AnyResource)>,
    /// Other states of the same thing.
    pub states: Vec<(String, AnyResource)>,
    /// Whether `set` may be stopped halfway, although it writes what others use too.
    pub may_interrupt: bool,
}

fn script_of(resource: &AnyResource) -> Result<&ScriptResource, Fault> {
    (&**resource as &dyn Any).downcast_ref().ok_or_else(|| Fault::new("this kind is built in, and has no script"))
}

fn calls_of(variants: &[(String, AnyResource)]) -> Result<Vec<(&str, ScriptCall<'_>)>, Fault> {
    variants.iter().map(|(words, resource)| Ok((&**words, script_of(resource)?.call()))).collect()
}

fn require(holds: bool, otherwise: impl Into<String>) -> Result<(), Fault> {
    if holds { Ok(()) } else { Err(Fault::new(otherwise)) }
}

fn context() -> ApplyContext {
    ApplyContext::for_cause(Cause::First)
}

/// The arguments that remove the thing, if its kind can.
fn removal(call: ScriptCall<'_>) -> Option<Vec<Argument>> {
    let mut arguments = call.arguments.to_vec();
    arguments.iter_mut().find(|argument| argument.tells_absence())?.value = Some(ABSENT.to_owned());
    Some(arguments)
}

async fn expect_ok(call: ScriptCall<'_>, advice: &str) -> Result<(), Fault> {
    let (_, differences) = call.get_when_ready().await?;
    require(differences.has_wanted_values, format!("{differences}. {advice}"))
}

async fn converge(call: ScriptCall<'_>) -> Result<(), Fault> {
    match call.get_when_ready().await?.1 {
        rest if rest.is_empty() || rest.reported_only.is_some() => rest.require_wanted_values(),
        differences => Box::pin(call.set(&differences.names, &context())).await?.require_wanted_values(),
    }
}

/// The paths of the manifest, with what tells of a change of each.
fn stamps(resource: &ScriptResource) -> Vec<(PathBuf, Option<impl PartialEq + use<>>)> {
    let paths = [resource.changed_paths(), resource.paths(&resource.kind.manifest.watch.paths)].concat();
    let stamp = |path: &PathBuf| path.metadata().ok().map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()));
    paths.iter().map(|path| (path.clone(), stamp(path))).collect()
}

/// A text file in `writes`, as it was before the test.
struct SharedFile {
    path: PathBuf,
    contents: Vec<u8>,
    /// The lines that name no key of the tested thing.
    foreign: BTreeSet<String>,
}

/// Tools may change the spaces in lines that they keep.
fn lines_of(contents: &[u8]) -> BTreeSet<String> {
    let plain = |line: &str| line.split_whitespace().collect::<String>();
    String::from_utf8_lossy(contents).lines().map(plain).filter(|line| !line.is_empty()).collect()
}

impl SharedFile {
    fn all_of(resource: &ScriptResource) -> Result<Vec<Self>, Fault> {
        fn words(text: &str) -> BTreeSet<&str> {
            text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).collect()
        }
        let keys = resource.member.arguments.iter().filter(|argument| argument.comparison == Comparison::Key);
        let keys: Vec<_> = keys.filter_map(|key| key.value.as_deref().map(words)).filter(|it| !it.is_empty()).collect();
        let (paths, mut all) =
            (resource.paths(resource.kind.manifest.writes.as_deref().unwrap_or_default()), Vec::new());
        for path in
            paths.into_iter().filter(|it| it.metadata().is_ok_and(|it| it.is_file() && it.len() < TEXT_BYTES_MAX))
        {
            let contents = std::fs::read(&path).map_err(|error| Fault::path("read", &path, error))?;
            let text = String::from_utf8_lossy(&contents);
            let others = text.lines().filter(|line| !keys.iter().any(|key| key.is_subset(&words(line))));
            let foreign: BTreeSet<_> = others.flat_map(|line| lines_of(line.as_bytes())).collect();
            if !foreign.is_empty() && !contents.contains(&0) {
                all.push(Self { path, contents, foreign });
            }
        }
        Ok(all)
    }

    /// Fails if more than `lost_max` lines of others are gone, and saves the earlier contents then.
    fn require_kept(&self, lost_max: usize) -> Result<(), Fault> {
        let present = if_present(std::fs::read(&self.path)).map_err(|error| Fault::path("read", &self.path, error))?;
        let lost = self.foreign.difference(&lines_of(&present.unwrap_or_default())).count();
        if lost <= lost_max {
            return Ok(());
        }
        let save = || -> io::Result<String> {
            let (mut file, path) = tempfile::NamedTempFile::with_prefix("mgmt-kind-test-")?.keep()?;
            file.write_all(&self.contents).map(|()| format!("is saved as {}", path.display()))
        };
        let saved = save().unwrap_or_else(|error| format!("cannot be saved: {error}"));
        Err(Fault::new(format!("{} has lost {lost} of its lines. The earlier file {saved}", self.path.display())))
    }
}

#[derive(Default)]
struct Events(Notify);

impl SignalReceiver for Events {
    fn raised(&self, _: &[VertexTicket]) {
        self.0.notify_one();
    }

    fn polled(&self, _: VertexTicket) {}

    fn ticked(&self, _: VertexTicket) {}
}

struct KindTest<'t> {
    resource: &'t ScriptResource,
    call: ScriptCall<'t>,
    before: Answer,
    events: Arc<Events>,
    report: StepReport<'t>,
}

impl KindTest<'_> {
    fn step(&mut self, name: &str, result: Result<(), Fault>) -> bool {
        let has_held = result.is_ok();
        (self.report)(name, result.map_or_else(StepResult::Failed, |()| StepResult::Held));
        has_held
    }

    fn skip(&mut self, reason: &str) {
        (self.report)(reason, StepResult::Unverified);
    }

    /// Checks as an agent does, which also starts the watches of units and the watch command.
    async fn check(&self) -> Result<(), Fault> {
        self.resource.check(&CheckContext::for_cause(Cause::First)).await.map(drop)
    }

    /// Whether there was an event since the last question.
    async fn had_event(&self) -> bool {
        sleep(EVENT_LAG).await;
        self.events.0.notified().now_or_never().is_some()
    }

    fn undoes_by_data(&self) -> bool {
        self.resource.kind.manifest.undo && self.before.has_undo_data()
    }

    fn can_reset(&self) -> bool {
        let (earlier, _) = self.before.as_wanted(self.call.arguments);
        let differs =
            earlier.iter().zip(self.call.arguments).any(|(old, new)| new.is_compared() && old.value != new.value);
        differs || self.undoes_by_data()
    }

    /// Brings back the state from before the test: as a deploy does, if the kind has `undo`.
    async fn reset(&self) -> Result<(), Fault> {
        if self.undoes_by_data() {
            return Box::pin(self.call.undo(&self.before, &context())).await;
        }
        let removal = removal(self.call).filter(|_| !self.resource.kind.manifest.undo);
        let arguments = &removal.unwrap_or_else(|| self.before.as_wanted(self.call.arguments).0);
        converge(ScriptCall { arguments, ..self.call }).await
    }

    async fn try_success(&mut self, differs: &[String]) -> bool {
        let call = self.call;
        let first = call.set(differs, &context()).await;
        let may_repeat = first.as_ref().is_ok_and(|rest| rest.reported_only.is_none());
        if !self.step("success: set, and get", first.and_then(|rest| rest.require_wanted_values())) || !may_repeat {
            return false;
        }
        self.step("success: a second run", expect_ok(call, "Each run would call `set`").await);
        let again = call.set(differs, &context()).await;
        self.step("success: set again, and get", again.and_then(|rest| rest.require_wanted_values()));
        if self.resource.kind.manifest.refresh {
            self.step("success: refresh, and get", call.refresh(&context()).await);
        }
        true
    }

    async fn try_spellings(&mut self, spellings: &[(&str, ScriptCall<'_>)]) {
        let (call, advice) = (self.call, "The script must normalize its keys to the form that the host uses");
        if spellings.is_empty() {
            self.skip("others: give another spelling with --spelling");
        }
        for &(words, other) in spellings {
            if self.step(&format!("others: get with {words}"), expect_ok(other, advice).await)
                && let Some((own_removal, other_removal)) = removal(call).zip(removal(other))
            {
                let steps = async {
                    converge(ScriptCall { arguments: &other_removal, ..other }).await?;
                    expect_ok(ScriptCall { arguments: &own_removal, ..call }, advice).await?;
                    converge(other).await?;
                    expect_ok(call, advice).await
                };
                self.step(&format!("others: remove and set with {words}"), Box::pin(steps).await);
            }
        }
    }

    /// A thing with a slightly different key, for which `get` has another answer. It is only read.
    async fn neighbour(&self, own: &Answer) -> Option<(Vec<Argument>, Answer)> {
        let parameters = self.resource.kind.manifest.parameters.iter().enumerate();
        for (position, key) in parameters.filter(|(_, it)| it.comparison == Comparison::Key) {
            let Some(value) = &self.call.arguments[position].value else { continue };
            let stem = value.strip_suffix(|_: char| true).unwrap_or_default();
            for other in
                ["1", "2", "x"].map(|end| format!("{stem}{end}")).into_iter().filter(|it| key.check(it).is_ok())
            {
                let mut arguments = self.call.arguments.to_vec();
                arguments[position].value = Some(other);
                let reply = ScriptCall { arguments: &arguments, ..self.call }.get().await;
                if let Ok(Reply::State(answer, _)) = reply
                    && !answer.has_values_of(own)
                {
                    return Some((arguments, answer));
                }
            }
        }
        None
    }

    /// Asks for two things at once. Returns whether that was possible.
    async fn ask_for_two(&self) -> Result<bool, Fault> {
        let (own, _) = self.call.get_when_ready().await?;
        let Some((arguments, other)) = self.neighbour(&own).await else { return Ok(false) };
        let (own, other) = ((self.call.arguments, &own), (&arguments[..], &other));
        for pair in [[own, other], [other, own]] {
            for (reply, (_, alone)) in self.call.get_many(&pair.map(|it| it.0)).await.into_iter().zip(pair) {
                let is_same = matches!(reply, Some(Reply::State(answer, _)) if answer.has_values_of(alone));
                require(
                    is_same,
                    "`get` reports a different state in a batch than for the resource alone. Read the \
                     state within `each_resource`",
                )?;
            }
        }
        Ok(true)
    }

    async fn try_transitions(&mut self, states: &[(&str, ScriptCall<'_>)]) {
        if states.is_empty() {
            self.skip("transitions: give another state with --state");
        }
        let first = ("the first state", self.call);
        for (number, &(words, to)) in states.iter().enumerate() {
            for &(start, from) in [&first].into_iter().chain(&states[..number]) {
                let steps = async {
                    converge(from).await?;
                    let mut differs = !to.get_when_ready().await?.1.is_empty();
                    converge(to).await?;
                    differs |= !from.get_when_ready().await?.1.is_empty();
                    converge(from).await?;
                    require(
                        differs,
                        "`get` reports both states as ok at the same time. It must read the values from the host",
                    )
                };
                self.step(&format!("transitions: from {start} to {words}, and back"), Box::pin(steps).await);
            }
        }
    }

    async fn try_rest(&self) -> Result<(), Fault> {
        converge(self.call).await?;
        self.check().await?;
        if self.resource.kind.manifest.watch.command.is_some() {
            sleep(WATCHER_START_TIME).await;
        }
        self.had_event().await;
        // A single event may be a late one of `set`, or that of another program.
        for _ in 0..3 {
            self.check().await?;
            sleep(EVENT_LAG).await;
            if !self.had_event().await {
                return Ok(());
            }
        }
        Err(Fault::new("each `get` triggers a watch event. Open watched files only for reading, or watch less"))
    }

    async fn try_damage(&self) -> Result<(), Fault> {
        self.reset().await?;
        let is_noticed =
            self.resource.is_only_polled() || timeout(EVENT_WAIT_MAX, self.events.0.notified()).await.is_ok();
        require(!self.call.get_when_ready().await?.1.is_empty(), "`get` does not detect the change")?;
        converge(self.call).await?;
        require(is_noticed, "no watch detected the change. Add what `set` changes to `watch` in kind.yaml")
    }

    /// Stops `set` at its first event. Returns whether it was still running then.
    async fn interrupt(&self) -> Result<bool, Fault> {
        self.reset().await?;
        self.check().await?;
        let (_, differences) = self.call.get_when_ready().await?;
        self.had_event().await;
        let (urgency, stop) = StopSignal::new();
        let context = ApplyContext { stop, ..context() };
        let mut set = Box::pin(self.call.change("set", &differences.names, &context));
        let was_stopped = tokio::select! {
            biased;
            () = self.events.0.notified() => {
                urgency.send_replace(Urgency::Cancel);
                set.await.is_err()
            }
            result = &mut set => result.map(|_| false)?,
        };
        converge(self.call).await.map(|()| was_stopped)
    }

    async fn try_mishaps(&mut self, may_interrupt: bool) {
        let manifest = &self.resource.kind.manifest;
        if !self.can_reset() {
            return self.skip("damage, interruption: `get` does not report the earlier state");
        } else if self.resource.is_only_polled() {
            let name =
                format!("damage: detected by polling within {} s, and repaired", manifest.watch.poll.as_secs_f64());
            self.step(&name, Box::pin(self.try_damage()).await);
            return self.skip("interruption: no watch detects when `set` starts to write");
        }
        self.step("damage: detected by a watch, and repaired", Box::pin(self.try_damage()).await);
        let writes_only_own = !manifest.owns.is_empty() && manifest.writes.as_ref().is_some_and(Vec::is_empty);
        if !(may_interrupt || (writes_only_own && removal(self.call).is_some())) {
            return self
                .skip("interruption: this test may damage existing data on the host; allow it with --interrupt");
        }
        match Box::pin(self.interrupt()).await {
            Ok(false) => self.skip("interruption: `set` finished before it could be stopped"),
            result => _ = self.step("interruption: stop set, and run again", result.map(drop)),
        }
    }

    async fn try_absence(&mut self) {
        let Some(arguments) = &removal(self.call) else {
            return self.skip("absent: no parameter accepts the value `absent`");
        };
        let call = self.call;
        let steps = async {
            converge(ScriptCall { arguments, ..call }).await?;
            require(!call.get_when_ready().await?.1.is_empty(), "`get` still reports the resource as present")?;
            // Going back needs something to take back.
            converge(call).await
        };
        self.step("absent: remove, and get", Box::pin(steps).await);
    }

    async fn try_rollback(&mut self) {
        let has_undo = self.resource.kind.manifest.undo;
        if !has_undo || !self.can_reset() {
            self.skip("rollback: a failed deploy reports the change, but does not undo it");
        }
        if self.can_reset() {
            let name = if has_undo { "rollback: restore the earlier state, and get" } else { "clean up" };
            self.step(name, self.reset().await);
        }
        for name in self.before.as_wanted(self.call.arguments).1.iter().filter(|_| !self.undoes_by_data()) {
            tracing::warn!("{name} keeps the value set by the test, because `get` does not report its value");
        }
    }
}

/// Refuses a test that would remove a thing of the host, or leave one behind.
async fn require_harmless(call: ScriptCall<'_>, variants: &TestVariants) -> Result<(), Fault> {
    for (words, other) in calls_of(&variants.states)? {
        let mut pairs = call.arguments.iter().zip(other.arguments);
        let is_same = pairs.all(|(own, other)| own.comparison != Comparison::Key || own == other);
        require(is_same, format!("--state {words} changes a key, so it refers to a different resource"))?;
    }
    for call in calls_of(&variants.spellings)?.into_iter().map(|(_, other)| other).chain([call]) {
        if let Some(arguments) = &removal(call) {
            let (_, differences) = ScriptCall { arguments, ..call }.get_when_ready().await?;
            let why =
                format!("{} exists, and the test would remove it: choose a resource that does not exist yet", call.id);
            require(differences.has_wanted_values, why)?;
        }
    }
    Ok(())
}

/// Runs the steps, and ends with the state that the host had.
///
/// # Errors
/// The test cannot begin. Nothing has changed then.
pub async fn exercise(resource: &AnyResource, variants: &TestVariants, report: StepReport<'_>) -> Result<(), Fault> {
    let resource = script_of(resource)?;
    resource.require_needs()?;
    let (call, first_stamps) = (resource.call(), stamps(resource));
    let (spellings, states) = (calls_of(&variants.spellings)?, calls_of(&variants.states)?);
    let (before, found) = call.get_when_ready().await?;
    require(
        found.reported_only.is_none(),
        format!("`get` does not allow a repair ({found}): choose a resource that `set` may change"),
    )?;
    require_harmless(call, variants).await?;
    require(
        !found.is_empty(),
        "`get` reports that the host is already in this state: choose values that `set` has to change",
    )?;
    let is_harmless = found.losses.is_empty() && found.removals.is_none();
    require(is_harmless, format!("`set` would destroy something ({found}): choose another resource"))?;
    let (_, again) = call.get_when_ready().await?;
    let purity = match stamps(resource).into_iter().find(|stamp| !first_stamps.contains(stamp)) {
        Some((path, _)) => Err(Fault::new(format!("it changed {}", path.display()))),
        None => require(again.names == found.names, "the second `get` reports different drift from the first"),
    };
    let shared = SharedFile::all_of(resource)?;
    let events = Arc::new(Events::default());
    let (_guard, task) = resource.watch(&Signal::without_vertex(Arc::clone(&events) as _, 0))?.into_parts();
    let mut tasks = tokio::task::JoinSet::from_iter(task);
    let mut test = KindTest { resource, call, before, events, report };
    test.step(&format!("plan: get changes nothing, and says: {found}"), purity);
    let is_set = Box::pin(test.try_success(&found.names)).await;
    // Until the earlier state is back, each parameter that is set may have replaced a line.
    let set_count = call.arguments.iter().filter(|it| it.is_compared()).count();
    let mut kept = shared.iter().try_for_each(|file| file.require_kept(set_count.max(file.foreign.len() / 2)));
    if is_set {
        if call.rules.batch {
            match Box::pin(test.ask_for_two()).await {
                Ok(false) => test.skip("others: no second resource was found for a batch"),
                result => _ = test.step("others: get for a batch of two", result.map(drop)),
            }
        }
        Box::pin(test.try_spellings(&spellings)).await;
        Box::pin(test.try_transitions(&states)).await;
        test.step("rest: get triggers no watch", Box::pin(test.try_rest()).await);
        Box::pin(test.try_mishaps(variants.may_interrupt)).await;
        Box::pin(test.try_absence()).await;
    } else {
        test.skip("others, transitions, rest, damage, interruption, absent: `set` did not reach the desired state");
    }
    Box::pin(test.try_rollback()).await;
    if test.can_reset() {
        kept = kept.and_then(|()| shared.iter().try_for_each(|file| file.require_kept(0)));
    }
    if kept.is_err() || (test.can_reset() && !shared.is_empty()) {
        test.step("others: the files in `writes` keep their lines", kept);
    } else if resource.kind.manifest.writes.as_ref().is_some_and(|paths| !paths.is_empty()) {
        test.skip("others: the files in `writes` have no unrelated lines to compare");
    }
    tasks.shutdown().await;
    Ok(())
}
