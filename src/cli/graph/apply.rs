//! `mgmt apply`: applies a graph once, prints what changed, exits.

pub(in crate::cli) mod agent;

use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::Arc;

use mgmt_agent::run::{SentApply, SentRun};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;

use mgmt_agent::progress::ProgressLine;
use mgmt_agent::prune::{PruneOptions, RemnantRecord};
use mgmt_agent::run::RunOutcome;
use mgmt_agent::run_result::{ResourceResult, RunEnding, RunResult};
use mgmt_agent::settings::EventListener;
use mgmt_agent::settings::RunSettings;
use mgmt_base::control::connect_to_agent;
use mgmt_base::control::status::AgentStatus;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::event_log::EventRecord;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDirArgs;
use mgmt_base::journal::{Priority, is_journal};
use mgmt_base::verdict::Grade;
use mgmt_base::wording::EventKind;
use mgmt_base::wording::RecordedDrift;
use mgmt_engine::reason::Reason;
use mgmt_engine::report::VertexState;
use mgmt_fleet::caller::local_operator;
use mgmt_fleet::ssh::protocol::ApplySummary;
use mgmt_site::assemble::PartSummary;

use crate::cli::args;
use crate::cli::graph::run as batch;
use crate::cli::graph::source::{self, ExportsAgeRecord, KnownExportsAge};
use crate::cli::graph::source_code;
use crate::cli::operate::accept::confirmation_prompt;
use crate::cli::print::{Colour, ResultStyle, versioned};

/// Runs `mgmt apply`.
///
/// # Errors
/// The run could not start, or its output cannot be written.
pub fn run(args: args::ApplyArgs, progress: ProgressLine, style: ResultStyle, start: Instant) -> Result<Exit, Failure> {
    let attendance = if args.output.is_data() { Attendance::Program } else { Attendance::Person(style) };
    let prune = PruneOptions { operator: local_operator(), ..PruneOptions::default() };
    apply(&args, attendance, prune, progress, start, |report, outcome| {
        Failure::unless_closed(match args.output.is_data() {
            true => args.output.write(&versioned(report.record()), &mut std::io::stdout()),
            false => report.print(style),
        })?;
        Ok(batch::exit_code(outcome, true, args.common.detailed_exitcode))
    })
}

/// Who follows a run.
enum Attendance {
    /// Sees each event, and may be asked for consent.
    Person(ResultStyle),
    /// Gets all events at the end.
    Program,
    /// The same on another machine. The history names this operator, and the run verifies the change.
    Remote { operator: String, change: SentApply },
}

/// Applies a graph in the name of an operator on another machine.
pub(in crate::cli) fn run_unattended(
    args: &args::ApplyArgs,
    operator: String,
    change: SentApply,
    prune: PruneOptions,
    progress: ProgressLine,
    start: Instant,
) -> Result<ApplySummary, Failure> {
    apply(args, Attendance::Remote { operator, change }, prune, progress, start, |report, outcome| {
        Ok(report.summary(outcome))
    })
}

fn apply<T>(
    args: &args::ApplyArgs,
    attendance: Attendance,
    prune: PruneOptions,
    progress: ProgressLine,
    start: Instant,
    conclude: impl FnOnce(&ApplyReport<'_>, &RunOutcome) -> Result<T, Failure>,
) -> Result<T, Failure> {
    // Uses a state directory of its own, because an agent may be running for the same host name.
    let (mut source, host_dir, mut options, state) =
        source::prepare_run(&args.source, &args.host_dir, &args.common, Some("apply"))?;
    if !args.common.tmp_prefix {
        host_dir.follow_renames(&args.host_dir);
    }
    options.site.front_end.chooses_once = args.source.puppet.chooses();
    let (known_exports, age) = source::load_known_exports(&host_dir, &args.host_dir)?;
    let mut host = source::local_host(&host_dir, &source, args.common.noop)?;
    Arc::get_mut(&mut host).expect("nothing else uses the host yet").single_run = true;
    batch::prepare_process()?;
    let place = (state.directory(), args.host_dir.hostname.as_deref());
    if let Some(compiler) = source_code::prepare(&mut source, &mut options, args.source.puppet.puppet.is_some(), place)?
    {
        source_code::compile(compiler, &known_exports, &host, false)?;
    }
    let agent_args = HostDirArgs { hostname: Some(host_dir.hostname.clone()), prefix: args.host_dir.prefix.clone() };
    let events = Arc::new(Mutex::new(Vec::new()));
    let mut settings = RunSettings {
        known_exports: Arc::new(known_exports),

        exit_when_converged: true,
        max_runtime: args.common.max_runtime,
        watch_file: false,
        serve_control: false,

        listener: Some(record_events(&events)),
        prune,
        timer_divisor: mgmt_base::timer_divisor::TimerDivisor::from_environment()?,
        ..RunSettings::new(&host_dir, state, source, options, progress.clone())
    };
    let mut sent_apply = None;
    match attendance {
        Attendance::Person(style) => {
            settings.listener = Some(print_events(progress, style));
            settings.confirmation = confirmation_prompt(&host_dir);
        }
        Attendance::Program => {}
        Attendance::Remote { operator, change } => {
            settings.operator = Some(operator);
            settings.max_runtime = settings.max_runtime.into_iter().chain(change.time_limit()).min();
            sent_apply = Some(change);
        }
    }
    let outcome = mgmt_agent::run::run_and_verify(settings, sent_apply, &host, start)?;
    batch::write_drawing(&outcome, args.common.graphviz.as_deref())?;
    let events = std::mem::take(&mut *events.lock());
    let age = KnownExportsAge::describe(age, &outcome.exchange);
    let agent = if outcome.counters.changes() > 0 { other_agent(&agent_args, &outcome) } else { None };
    conclude(
        &ApplyReport { result: &outcome.result(), part: outcome.part.as_ref(), events: &events, age, agent },
        &outcome,
    )
}

fn record_events(events: &Arc<Mutex<Vec<EventRecord>>>) -> EventListener {
    let events = Arc::clone(events);
    Box::new(move |event| events.lock().push(event.clone()))
}

/// Prints one line an event: `+` changed, `-` pruned, `>` refreshed, `~` would change, `!` failed.
fn print_events(progress: ProgressLine, style: ResultStyle) -> EventListener {
    let to_journal = is_journal(std::io::stdout());
    Box::new(move |event| {
        let is_pruned = matches!(event.drift, Some(RecordedDrift::Undeclared { .. }));
        let (sign, colour, priority) = match event.event {
            EventKind::Changed if is_pruned => ('-', Colour::Green, Priority::Info),
            EventKind::Changed => ('+', Colour::Green, Priority::Info),
            EventKind::Refreshed => ('>', Colour::Green, Priority::Info),
            EventKind::WouldChange | EventKind::Deferred => ('~', Colour::Yellow, Priority::Info),
            EventKind::Failed | EventKind::Held => ('!', Colour::Red, Priority::Error),
            EventKind::Retrying | EventKind::Contested => ('!', Colour::Red, Priority::Warning),
            _ => (' ', Colour::Green, Priority::Info),
        };
        let priority = if to_journal { priority.prefix() } else { "" };
        // A closed pipe is noticed and reported when the summary is printed.
        let text = Escaped(&event.in_single_run().to_string()).to_string();
        let resource = Escaped(&event.resource).to_string();
        let rest = text.strip_prefix(&resource).unwrap_or(&text);
        let line = style.line(colour, &format!("{sign} {resource}"), rest);
        progress.suspend(|| drop(write!(std::io::stdout().lock(), "{priority}{line}")));
    })
}

/// What `apply` prints at the end.
struct ApplyReport<'a> {
    result: &'a RunResult,
    part: Option<&'a PartSummary>,
    events: &'a [EventRecord],
    /// The age of what is known of other hosts' exports, as text and as JSON.
    age: Option<(String, ExportsAgeRecord)>,
    agent: Option<OtherAgent>,
}

/// What `--json` prints.
#[derive(Serialize)]
struct ApplyRecord<'a> {
    graph: &'a str,
    converged: bool,
    took_ms: f64,
    counts: ApplyCounts,
    events: &'a [EventRecord],
    resources: &'a [ResourceResult],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    remnants: &'a [RemnantRecord],
    #[serde(skip_serializing_if = "Option::is_none")]
    partial: Option<&'a PartSummary>,
    #[serde(skip_serializing_if = "Option::is_none")]
    collected_as_of: Option<&'a ExportsAgeRecord>,
    #[serde(skip_serializing_if = "Option::is_none")]
    agent: Option<&'a OtherAgent>,
}

#[derive(Serialize)]
struct ApplyCounts {
    changed: usize,
    ok: usize,
    would_change: usize,
    /// With the resources that need consent.
    failed: usize,
    held_back: usize,
    contested: usize,
    unfinished: usize,
    /// Absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    paused: Option<usize>,
}

/// An agent of this host that applies another graph file.
#[derive(Serialize)]
struct OtherAgent {
    pid: u32,
    file: String,
    /// Resources that both graphs contain.
    #[serde(rename = "resources")]
    common_resources: Vec<String>,
}

/// Finds an agent of this host that applies another graph file, and may undo what this run has changed.
fn other_agent(args: &HostDirArgs, outcome: &RunOutcome) -> Option<OtherAgent> {
    let status = connect_to_agent(args).and_then(|agent| agent.status::<AgentStatus>(true, true));
    let status = status.inspect_err(|failure| tracing::debug!("{failure}")).ok()?;
    let resources: BTreeSet<_> = status.resources.iter().map(|resource| resource.resource.as_str()).collect();
    let ids = outcome.graph.vertices().iter().map(|vertex| vertex.id.to_string());
    let common_resources = ids.filter(|id| resources.contains(id.as_str())).collect();
    (!resources.is_empty()).then_some(OtherAgent { pid: status.pid, file: status.graph.file, common_resources })
}

impl OtherAgent {
    fn describe(&self) -> String {
        let agent = format!("an agent (process {}) also manages this host with {}", self.pid, self.file);
        match self.common_resources.as_slice() {
            [] => format!("{agent}: the agent will revert changes that conflict with that file"),
            [first, rest @ ..] => {
                let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
                format!(
                    "{agent}, which also declares {first}{more}: the agent will revert any differences. To change what it \
                     enforces, use `mgmt apply --agent` or `mgmt deploy`"
                )
            }
        }
    }
}

impl ApplyReport<'_> {
    fn count(&self, states: &[VertexState]) -> usize {
        self.result.count(states)
    }

    fn unfinished(&self) -> usize {
        self.count(&[VertexState::Waiting, VertexState::Busy, VertexState::Retrying])
    }

    fn millis(&self) -> f64 {
        self.result.duration.as_secs_f64() * 1e3
    }

    fn record(&self) -> ApplyRecord<'_> {
        let failed = self.count(&[VertexState::Failed, VertexState::Held]);
        ApplyRecord {
            graph: &self.result.graph,
            converged: self.result.is_success(),
            took_ms: self.millis(),
            counts: ApplyCounts {
                changed: self.count(&[VertexState::Changed]),
                ok: self.count(&[VertexState::Clean]),
                would_change: self.count(&[VertexState::WouldChange]),
                failed,
                held_back: self.count(&[VertexState::Blocked]),
                contested: self.count(&[VertexState::Contested]),
                unfinished: self.unfinished(),
                paused: Some(self.count(&[VertexState::Paused])).filter(|paused| *paused > 0),
            },
            events: self.events,
            resources: &self.result.resources,
            remnants: &self.result.remnants.records,
            partial: self.part,
            collected_as_of: self.age.as_ref().map(|(_, record)| record),
            agent: self.agent.as_ref(),
        }
    }

    fn summary(&self, outcome: &RunOutcome) -> ApplySummary {
        let verdict = outcome.verdict();
        let of_host = verdict.conditions_with(Grade::Critical).map(ToString::to_string);
        let wrong = verdict.resources_with(Grade::Critical).chain(verdict.resources_with(Grade::Unmet));
        let wrong = wrong.filter(|resource| resource.reason != Some(Reason::Unreadable));
        let mut problems: Vec<_> = of_host.chain(wrong.map(ToString::to_string)).collect();
        let changed = self.count(&[VertexState::Changed]);
        if self.unfinished() > 0 || (problems.is_empty() && batch::exit_code(outcome, true, false) != Exit::Done) {
            let ending = if outcome.timed_out { "timed out" } else { "stopped" };
            problems.push(format!("{ending} with {changed} changed, {} not finished", self.unfinished()));
        }
        let repairs = self.events.iter().filter(|event| event.event == EventKind::Changed);
        let repairs = repairs.map(|event| (event.resource.clone(), event.to_string())).collect();
        let with_event = |kinds: &[EventKind]| {
            self.events.iter().filter(|it| kinds.contains(&it.event)).map(|it| it.resource.clone()).collect()
        };
        let resources = SentRun {
            changed: with_event(&[EventKind::Changed, EventKind::Refreshed]),
            failed: with_event(&[EventKind::Failed, EventKind::Retrying]),
        };
        ApplySummary {
            resources,
            changed,
            repairs,
            paused: self.count(&[VertexState::Paused]),
            problems,
            remnants: self.result.remnants.clone(),
            record: versioned(self.record()),
        }
    }

    fn print(&self, style: ResultStyle) -> std::io::Result<()> {
        let mut out = std::io::stdout().lock();
        if let Some((text, _)) = &self.age {
            write!(out, "{}", style.fold(&format!("({text})")))?;
        }
        if let Some(part) = self.part {
            write!(out, "{}", style.line(Colour::Yellow, "partial: ", &part.to_string()))?;
        }
        if let Some(agent) = &self.agent {
            let text = Escaped(&agent.describe()).to_string();
            write!(out, "{}", style.line(Colour::Yellow, "warning: ", &text))?;
        }
        write!(out, "{}", style.remnants(&self.result.remnants))?;
        let (failed, blocked) = (self.count(&[VertexState::Failed]), self.count(&[VertexState::Blocked]));
        let contested = self.count(&[VertexState::Contested]);
        let RunResult { reported_only, postponed, .. } = self.result;
        for (title, resources) in [("reported only: ", reported_only), ("waiting for a window: ", postponed)] {
            if !resources.is_empty() {
                let names = mgmt_base::plural::some_of(resources.iter().map(|resource| Escaped(resource)));
                write!(out, "{}", style.line(Colour::Yellow, title, &names))?;
            }
        }
        let would_change = self.count(&[VertexState::WouldChange]).saturating_sub(reported_only.len());
        let (ending, colour) = match self.result.ending {
            RunEnding::TimedOut => ("timed out after", Colour::Red),
            RunEnding::Stopped => ("interrupted after", Colour::Red),
            _ if self.result.is_stuck => ("not converged after", Colour::Red),
            // Under `noop`, the host is as wrong as it was before.
            _ if would_change > 0 && self.count(&[VertexState::Changed]) == 0 => ("checked in", Colour::Yellow),
            _ => ("converged in", Colour::Green),
        };
        let mut parts = Vec::new();
        for (count, label) in [
            (self.count(&[VertexState::Changed]), "changed"),
            (would_change, "would change"),
            (reported_only.len(), "reported only"),
            (failed, "failed"),
            (self.count(&[VertexState::Held]), "held"),
            (self.count(&[VertexState::Paused]), "paused"),
            (blocked, "blocked"),
            (contested, "contested"),
            (self.unfinished(), "not finished"),
        ] {
            if count > 0 {
                parts.push(format!("{count} {label}"));
            }
        }
        parts.push(format!("{} ok", self.count(&[VertexState::Clean])));
        write!(out, "{}", style.line(colour, ending, &format!(" {:.0} ms: {}", self.millis(), parts.join(", "))))
    }
}
