//! One case on a freshly restored host, with the steps that the laws are made of.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use mgmt_testkit::wait::{WAIT_MAX, delay_for};
use serde::Deserialize;
use serde_json::{Value, json};

use super::case::{Case, CaseFile, DeclaredState, Law, Probe, merged};
use super::host::{LawHost, quoted};
use super::layout::Layout;
use super::roots::Root;

const NOTE_REFRESH: &str = "echo >/run/laws/notified";
/// A run that takes longer does not end.
const RUN_SECONDS_MAX: u32 = 400;
/// Where a plan and a second run must write nothing. Servers and mgmt itself write elsewhere below /var.
const QUIET_PATHS: &str = "/etc /srv /mnt /var/spool /var/www /var/lib/dpkg/status /var/cache/debconf";
/// These too, except on a copy of this machine, where they are large.
const MORE_QUIET_PATHS: &str = "/home /root /opt /usr/local";

/// Repeats a step until it succeeds. The pauses grow, because judges start clients of databases and firewalls.
#[track_caller]
pub(super) fn retry_within(most: Duration, mut step: impl FnMut() -> Result<(), String>) {
    let start = Instant::now();
    while let Err(failure) = step() {
        assert!(start.elapsed() < most, "{failure}");
        delay_for((start.elapsed() / 2).clamp(Duration::from_millis(200), Duration::from_secs(5)));
    }
}

fn words(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
pub(super) fn expect_words(output: &str, part: &str) {
    assert!(words(output).contains(&words(part)), "the output lacks {part:?}: {output}");
}

#[derive(Deserialize)]
struct RunJson {
    resources: Vec<ResourceJson>,
    #[serde(default)]
    events: Vec<EventJson>,
    #[serde(default)]
    remnants: Vec<ResourceJson>,
}

#[derive(Deserialize)]
struct EventJson {
    event: String,
}

#[derive(Deserialize)]
struct ResourceJson {
    resource: String,
    #[serde(alias = "standing")]
    answer: String,
    /// With the prefix of its module, which `resource` loses.
    #[serde(skip)]
    full_id: String,
}

/// The result of `plan` or `apply`.
pub(super) struct Run {
    pub(super) is_green: bool,
    /// Also one from which the resource has recovered.
    pub(super) has_failure: bool,
    /// All texts of its JSON, and its log.
    pub(super) output: String,
    resources: Vec<ResourceJson>,
    remnants: Vec<ResourceJson>,
}

impl Run {
    pub(super) fn ids(&self) -> BTreeSet<String> {
        self.resources.iter().map(|it| it.resource.clone()).collect()
    }

    /// The resources of which something is still in force after the run.
    pub(super) fn remnants(&self) -> BTreeSet<String> {
        self.remnants.iter().filter(|it| it.answer != "pruning").map(|it| it.resource.clone()).collect()
    }

    /// These remnants, as commands accept them.
    pub(super) fn full_ids_of<'r>(&'r self, remnants: &'r BTreeSet<String>) -> impl Iterator<Item = &'r str> {
        self.remnants.iter().filter(|it| remnants.contains(&it.resource)).map(|it| &*it.full_id)
    }

    /// The failed resources, as commands accept them.
    pub(super) fn failed_full_ids(&self) -> impl Iterator<Item = &str> {
        self.resources.iter().filter(|it| it.answer == "failed").map(|it| &*it.full_id)
    }

    pub(super) fn with_answer(&self, answer: &str) -> BTreeSet<String> {
        self.resources.iter().filter(|it| it.answer == answer).map(|it| it.resource.clone()).collect()
    }
}

fn texts_of(value: &Value) -> String {
    match value {
        Value::String(text) => format!("{text} | "),
        Value::Array(values) => values.iter().map(texts_of).collect(),
        Value::Object(map) => map.values().map(texts_of).chain(["\n".into()]).collect(),
        _ => String::new(),
    }
}

pub(super) struct Trial<'a> {
    pub(super) host: &'a LawHost,
    pub(super) case: &'a Case,
    file: &'a CaseFile,
    layout: Layout,
    kept: String,
}

impl<'a> Trial<'a> {
    pub(super) fn start(host: &'a LawHost, file: &'a CaseFile, case: &'a Case, layout: Layout) -> Self {
        host.restore();
        host.sh(&case.before);
        let kept = case.kept.as_ref().map_or(String::new(), |command| host.sh(command));
        assert!(case.kept.is_none() || !kept.trim().is_empty(), "`kept` prints nothing to compare");
        Self { host, case, file, layout, kept }
    }

    pub(super) fn declare(&self, declare: &Value) {
        if let Value::String(manifest) = declare {
            let witness = format!("exec {{ 'laws-witness': command => '/bin/{NOTE_REFRESH}', refreshonly => true }}");
            let text = format!("class tested {{\n{manifest}\n}}\ninclude tested\nClass[tested] ~> {witness}");
            self.host.sh(&format!("echo {} >/srv/site/site.pp", quoted(&text)));
        } else if self.case.example.is_none() {
            self.declare_with_witness(declare, &json!({"cmd": NOTE_REFRESH, "refreshonly": true}));
        }
    }

    pub(super) fn declare_with_witness(&self, declare: &Value, witness: &Value) {
        let mut declared = match declare {
            Value::Array(list) => list.clone(),
            Value::Null => vec![json!({"name": "it"})],
            parameters => vec![merged(&json!({"name": "it"}), parameters)],
        };
        for resource in &mut declared {
            let given = resource["notify"].take();
            let targets = given.as_array().cloned().unwrap_or_else(|| vec![given]);
            resource["notify"] =
                targets.into_iter().filter(|it| !it.is_null()).chain([self.layout.witness().into()]).collect();
        }
        let mut resources = self.case.beside.clone();
        resources.entry(self.file.name.clone()).or_default().extend(declared);
        self.write_graph(resources, witness);
    }

    /// Takes the declared resources out of the graph, with the edges that those beside them have to their kind.
    pub(super) fn withdraw(&self) {
        if self.case.declare.is_string() {
            return self.declare(&json!(""));
        }
        let stays = |it: &Value| !it.as_str().is_some_and(|id| id.starts_with(&format!("{}[", self.file.name)));
        let mut resources = self.case.beside.clone();
        for parameters in resources.values_mut().flatten().filter_map(Value::as_object_mut) {
            parameters.values_mut().filter_map(Value::as_array_mut).for_each(|list| list.retain(stays));
            parameters.retain(|_, value| stays(value));
        }
        self.write_graph(resources, &json!({"cmd": NOTE_REFRESH, "refreshonly": true}));
    }

    fn write_graph(&self, resources: BTreeMap<String, Vec<Value>>, witness: &Value) {
        let witness = merged(&json!({"name": "laws-witness", "shell": "/bin/sh"}), witness);
        let write = |(name, graph): (String, Value)| format!("echo {} >/srv/site/{name}", quoted(&graph.to_string()));
        self.host.sh(&self.layout.files(resources, witness).into_iter().map(write).collect::<Vec<_>>().join("\n"));
    }

    /// The arguments that name the graph.
    pub(super) fn graph(&self) -> &'static str {
        match (&self.case.example, &self.case.declare) {
            (Some(_), _) => "/srv/site",
            (None, Value::String(_)) => "--puppet /srv/site/site.pp",
            (None, _) => "/srv/site/graph.yaml",
        }
    }

    fn run(&self, verb: &str) -> Run {
        let command =
            format!("laws_log_in; timeout {RUN_SECONDS_MAX} mgmt {verb} --json {} 2>/run/laws/log", self.graph());
        let (code, output) = self.host.run(&format!("trap 'printf \"\\1%s\" \"$(</run/laws/log)\"' EXIT; {command}"));
        assert!(![101, 124].contains(&code), "`mgmt {verb}` panicked, or did not end: {output}");
        let (json, log) = output.split_once('\u{1}').unwrap();
        // A graph that is refused has only a log.
        let json = if json.is_empty() && code != 0 { r#"{"resources": []}"# } else { json };
        let RunJson { mut resources, events, mut remnants } = serde_json::from_str(json).unwrap();
        let has_failure = events.iter().any(|it| it.event == "failed");
        resources.retain(|it| !self.layout.is_from_harness(&it.resource));
        for it in resources.iter_mut().chain(&mut remnants) {
            it.full_id = std::mem::take(&mut it.resource);
            it.resource = self.layout.flattened(&it.full_id);
        }
        Run {
            is_green: code == 0,
            has_failure,
            output: self.layout.flattened(&(texts_of(&serde_json::from_str(json).unwrap()) + log)),
            resources,
            remnants,
        }
    }

    pub(super) fn apply(&self) -> Run {
        self.run(&format!("apply {}", self.case.options))
    }

    /// A command that prints what all judges say.
    pub(super) fn judges(&self) -> String {
        let commands = self.case.judge.iter().chain(self.case.probes.iter().map(|probe| &probe.run));
        commands.fold("set +e\n".to_owned(), |all, command| all + "( " + command + "\n)\n") + "true"
    }

    pub(super) fn ask(&self, probes: &[Probe]) -> Result<(), String> {
        for Probe { run, prints } in probes {
            let (_, output) = self.host.run(&format!("set +e\n{run}"));
            if words(&output) != words(prints) {
                return Err(format!("`{}` prints {:?}, and not {:?}", run.trim(), words(&output), words(prints)));
            }
        }
        Ok(())
    }

    /// A server may need a moment after its start.
    #[track_caller]
    pub(super) fn expect_agreement(&self, probes: &[Probe], after: &str) {
        retry_within(WAIT_MAX / 2, || self.ask(probes).map_err(|failure| format!("{failure} after: {after}")));
    }

    #[track_caller]
    pub(super) fn expect_kept(&self) {
        if let Some(command) = self.case.kept.as_ref().filter(|_| self.case.is_held_to(Law::Others)) {
            assert_eq!(self.host.run(command).1, self.kept, "what belongs to others has changed");
        }
    }

    /// Whether the witness has been notified since the last question.
    pub(super) fn was_notified(&self) -> bool {
        self.host.run("test -s /run/laws/notified; : >/run/laws/notified").0 == 0
    }

    fn list_files(&self) -> BTreeSet<String> {
        let more = if self.file.root == Root::Machine { "" } else { MORE_QUIET_PATHS };
        let skipped: Vec<_> = self.case.scratch.iter().map(|it| format!("-path {} -prune -o", quoted(it))).collect();
        let format = r"-type d -printf '%p %m %U %G\n' -o -printf '%p %i %C@\n'";
        // Some of the paths do not exist.
        let (_, list) = self.host.run(&format!("find {QUIET_PATHS} {more} {} {format}", skipped.join(" ")));
        assert!(list.contains("/etc/passwd "), "{list}");
        list.lines().map(str::to_owned).collect()
    }

    #[track_caller]
    fn expect_no_write(&self, what: &str, run: impl FnOnce() -> Run) -> Run {
        let before = self.list_files();
        let run = run();
        let after = self.list_files();
        let written: Vec<_> = before.symmetric_difference(&after).take(8).collect();
        assert!(written.is_empty(), "{what} has written {written:?}: {}", run.output);
        run
    }

    /// `None` if the case is not held to the law of plans.
    pub(super) fn plan(&self, says: &str) -> Option<Run> {
        if !self.case.is_held_to(Law::Plan) {
            return None;
        }
        let before = self.host.sh(&self.judges());
        let plan = self.expect_no_write("the plan", || self.run("plan"));
        assert_eq!(self.host.sh(&self.judges()), before, "the plan has changed the thing");
        let unknown = plan.with_answer("unknown");
        assert!(self.case.unknown_max.is_none_or(|most| unknown.len() <= most), "the plan does not know {unknown:?}");
        if !says.is_empty() {
            expect_words(&self.layout.flattened(&self.host.run(&format!("mgmt plan {}", self.graph())).1), says);
        }
        Some(plan)
    }

    #[track_caller]
    pub(super) fn expect_no_change(&self, what: &str) -> Run {
        let run = self.expect_no_write(what, || self.apply());
        assert!(run.is_green && run.with_answer("changed").is_empty(), "{what} was not idle: {}", run.output);
        assert!(!self.was_notified(), "{what} has notified");
        run
    }

    /// Brings the host to a state under the first three laws.
    pub(super) fn converge(&self, state: &DeclaredState) -> Run {
        self.declare(&state.declare);
        let plan = self.plan(&state.plan_says);
        let run = self.apply();
        assert!(run.is_green, "the run of {} failed: {}", state.declare, run.output);
        let changed = run.with_answer("changed");
        if let Some(plan) = plan {
            let is_true = plan.is_green && plan.with_answer("would change") == &changed - &plan.with_answer("unknown");
            assert!(is_true, "the plan of {} was false: {}\nThe run: {}", state.declare, plan.output, run.output);
        }
        self.expect_agreement(&state.probes, &format!("{}: {}", state.declare, run.output));
        let was_notified = self.was_notified();
        if self.case.example.is_none() && self.case.beside.is_empty() {
            assert_eq!(was_notified, !changed.is_empty(), "a change notifies, and nothing else: {}", run.output);
        }
        if self.case.is_held_to(Law::Success) {
            self.expect_no_change("the second run");
        }
        self.expect_kept();
        run
    }
}
