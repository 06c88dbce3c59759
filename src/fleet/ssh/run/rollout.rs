//! Applies a site on hosts that have planned it, and fetches each result, also over a new connection.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use mgmt_agent::change::verification::RATE_LIMIT_WINDOW;
use mgmt_agent::deploy::messages::PlannedOutcome;
use mgmt_agent::run::signals::ProcessSignals;
use mgmt_base::attempts::attempts;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::time::unix_ms;
use tokio::time::Instant;

use crate::console::Console;
use crate::login::Sharing;
use crate::login::check::{LoginCheck, LoginGoal};
use crate::parallel::in_parallel;
use crate::ssh::connection::WorkerConnection;
use crate::ssh::protocol::{ApplyJob, ApplySummary, JobState, SitePlan, SiteSender, WorkerRequest};
use crate::ssh::{Access, Setback, SetbackKind, Setbacks, SurveyedHost, operator_address};

/// How long a host that was lost during its apply is tried again.
const RECONNECT_TIME: Duration = Duration::from_secs(60);
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// A run that a lost worker was just starting appears within this time.
const START_TIME: Duration = Duration::from_secs(5);
/// After this time, a slow host is named.
const NAMED_AFTER: Duration = Duration::from_secs(10);
/// The hosts that go alone, each for another set of changes. A fleet of unlike hosts must not be done one by one.
const ALONE_MAX: usize = 5;
/// As on the host: let resources finish, cancel them, kill them. The next signal ends the wait.
const STOPS_MAX: usize = 3;

/// The signals so far.
static STOPS: AtomicUsize = AtomicUsize::new(0);

/// A host with its plan, and later with the result of its apply.
pub(super) struct PlannedHost {
    pub(super) host: SurveyedHost,
    pub(super) sender: SiteSender,
    pub(super) plan: SitePlan,
    pub(super) applied: Option<ApplySummary>,
}

/// The labels of the list come first, so that `--label` counts more.
pub(super) fn host_options(host: &SurveyedHost, options: &[String]) -> Vec<String> {
    host.labels.iter().map(|(name, value)| format!("--label={name}={value}")).chain(options.iter().cloned()).collect()
}

/// The host with the most changes among those whose changes no host has tried.
pub(super) fn next_alone(hosts: &[PlannedHost], tried: &BTreeSet<String>) -> Option<usize> {
    let is_open = |host: &PlannedHost| {
        host.applied.is_none() && host.plan.summary.changes > 0 && !tried.contains(&host.plan.summary.group)
    };
    let open = hosts.iter().enumerate().filter(|(_, host)| is_open(host) && tried.len() < ALONE_MAX);
    let best = open.min_by_key(|(_, PlannedHost { plan, .. })| {
        (plan.summary.resources(PlannedOutcome::Fails).next().is_some(), std::cmp::Reverse(plan.summary.changes))
    });
    best.map(|(number, _)| number)
}

pub(super) fn apply_all(
    hosts: &mut [PlannedHost],
    access: &Access,
    options: &[String],
    setbacks: &mut Setbacks,
    console: &dyn Console,
) -> Result<(), Failure> {
    count_signals().map_err(|error| Failure::new(Exit::Unavailable, format!("cannot handle signals: {error}")))?;
    let (mut tried, mut stopped_at) = (BTreeSet::new(), None);
    while let Some(number) = next_alone(hosts, &tried).filter(|_| stopped_at.is_none()) {
        let host = &mut hosts[number];
        let name = host.host.survey.name.clone();
        if let Err(setback) = apply_host(host, access, options, console).and_then(|()| check_login(&host.host, access))
        {
            setbacks.add(&name, setback);
            stopped_at = Some((number, name));
        } else if host.applied.as_ref().is_some_and(|applied| applied.paused == 0) {
            // A host with a pause proves nothing: the paused change may be the harmful one.
            tried.insert(host.plan.summary.group.clone());
        }
    }
    let rest = hosts.iter_mut().enumerate();
    let rest =
        rest.filter(|(number, host)| host.applied.is_none() && stopped_at.as_ref().is_none_or(|(at, _)| at != number));
    let results = in_parallel(rest, |(_, host)| {
        let result = match &stopped_at {
            Some((_, first)) if STOPS.load(Ordering::Relaxed) == 0 => Err(SetbackKind::NotStarted
                .because(format!("the rollout stopped at the canary {first}. To exclude that host, use --on"))),
            _ => apply_host(host, access, options, console),
        };
        (host.host.survey.name.clone(), result)
    });
    for (name, result) in results {
        result.unwrap_or_else(|setback| setbacks.add(&name, setback));
    }
    Ok(())
}

/// From now on, signals are passed on to the hosts. Without that, a host would continue after ^C.
fn count_signals() -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut signals = runtime.block_on(async { ProcessSignals::listen() })?;
    let count = move || {
        loop {
            runtime.block_on(signals.next());
            let effect = match STOPS.fetch_add(1, Ordering::Relaxed) {
                0 => "waiting for running resources to finish; no others will start. Press ^C again to cancel them",
                1 => "cancelling running resources. Press ^C again to kill them",
                _ => "killing running resources. Press ^C again to stop waiting for the hosts",
            };
            tracing::warn!("{effect}");
        }
    };
    std::thread::Builder::new().spawn::<_, ()>(count).map(drop)
}

fn connect_again(host: &SurveyedHost, access: &Access, time: Duration) -> Result<WorkerConnection, Setback> {
    let mut result = Err(SetbackKind::NotReached.because("interrupted while waiting"));
    for () in attempts(time, RECONNECT_INTERVAL).take_while(|()| STOPS.load(Ordering::Relaxed) <= STOPS_MAX) {
        result = WorkerConnection::open(&host.target, access, Sharing::NewConnection);
        if result.is_ok() {
            break;
        }
    }
    result
}

fn check_login(host: &SurveyedHost, access: &Access) -> Result<(), Setback> {
    let check =
        LoginCheck { target: host.target.clone(), password: access.password.clone(), goal: LoginGoal::RootShell };
    check.run(Some(RATE_LIMIT_WINDOW), |_| ()).map(drop).map_err(|failure| {
        SetbackKind::Failed.because(format!("the changes were applied, but a new SSH login failed: {failure}"))
    })
}

fn apply_host(
    planned: &mut PlannedHost,
    access: &Access,
    options: &[String],
    console: &dyn Console,
) -> Result<(), Setback> {
    if STOPS.load(Ordering::Relaxed) > 0 {
        return Err(SetbackKind::NotStarted.because("interrupted"));
    }
    let (host, run) = (&mut planned.host, format!("{}-{}", unix_ms(), std::process::id()));
    let job =
        ApplyJob { options: host_options(host, options), operator: operator_address(), sender: planned.sender.clone() };
    match host.worker.ask::<()>(&WorkerRequest::Start { run: run.clone(), job }) {
        Err(setback) if setback.kind != SetbackKind::NotReached => return Err(setback),
        _ => {}
    }
    let applied = planned.applied.insert(await_result(host, access, &run, console)?);
    if applied.problems.is_empty() { Ok(()) } else { Err(SetbackKind::Failed.because(applied.problems.join("\n"))) }
}

fn await_result(
    host: &mut SurveyedHost,
    access: &Access,
    run: &str,
    console: &dyn Console,
) -> Result<ApplySummary, Setback> {
    let (start, mut heard_at, mut running_at, mut is_named) = (Instant::now(), Instant::now(), Instant::now(), false);
    let unknown =
        |why: &str| SetbackKind::Unknown.because(format!("{why}. `mgmt plan --ssh` shows what is left to do"));
    loop {
        let stops = STOPS.load(Ordering::Relaxed);
        if stops > STOPS_MAX {
            return Err(unknown("interrupted while waiting"));
        }
        match host.worker.ask(&WorkerRequest::Await { run: run.to_owned(), stops }) {
            Ok(JobState::Ended(result)) => return result.map_err(|why| SetbackKind::Failed.because(why)),
            Ok(JobState::Running) => (heard_at, running_at) = (Instant::now(), Instant::now()),
            Ok(JobState::Absent) if running_at.elapsed() > START_TIME => {
                return Err(unknown("the apply left no result: the process was killed, or the host rebooted"));
            }
            Ok(JobState::Absent) => {}
            Err(lost) if lost.kind != SetbackKind::NotReached => return Err(unknown(&lost.why)),
            Err(lost) => {
                // ^C on a terminal ends ssh too.
                if STOPS.load(Ordering::Relaxed) == 0 {
                    tracing::warn!("{}: connection lost; reconnecting", host.survey.name);
                }
                let time = RECONNECT_TIME.checked_sub(heard_at.elapsed()).ok_or(lost);
                host.worker = time.and_then(|time| connect_again(host, access, time)).map_err(|lost| {
                    unknown(&format!("the connection was lost after the apply started: {}", lost.why))
                })?;
                running_at = Instant::now();
            }
        }
        if start.elapsed() > NAMED_AFTER && !std::mem::replace(&mut is_named, true) {
            console.note(&format!("waiting for {}", host.survey.name));
        }
    }
}
