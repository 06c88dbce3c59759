//! Records the runs of a service, and judges them. Pure.
//!
//! A service is *watched* after mgmt has touched it, and after a crash. It is up once a run has lasted the window, has
//! failed when enough runs have crashed meanwhile, and is pending otherwise. Earlier crashes are never blamed on a touch.
//!
//! The record follows systemd's events, because a read can miss a crash: by default, systemd restarts a service after
//! 100 ms, and then resets its `Result`.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use tokio::time::Instant;

use crate::system::systemd::unit::{ActiveState, UnitStateDigest};

/// The shortest window.
const START_WINDOW: Duration = Duration::from_secs(1);
/// The shortest window for a service that has crashed.
const RECOVERY_WINDOW: Duration = Duration::from_secs(5);
/// This many runs that end within [`LOOP_TIME`] are a restart loop, however long each one lasts.
pub(super) const LOOP_RUNS: usize = 3;
const LOOP_TIME: Duration = Duration::from_secs(60);
/// The longest `RestartSec=` that mgmt waits for.
const RESTART_DELAY_MAX: Duration = Duration::from_secs(30);
const RUNS_MAX: usize = 16;

/// What the site declares about a service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ServiceRole {
    /// Whether mgmt starts it again when it is down.
    pub is_kept_running: bool,
    /// Whether it exits on purpose.
    pub is_worker: bool,
}

/// The numbers by which runs are judged.
#[derive(Debug, Clone, Copy)]
pub struct RunRules {
    /// When the change began that is being verified. Without one, a start by anybody but systemd forgets earlier runs.
    pub since: Option<Instant>,
    /// How long a watched service must run.
    pub window: Duration,
    /// A watched service fails when it has crashed this often.
    pub crashes_max: u32,
}

impl RunRules {
    /// The rules of a resource's own check.
    pub const OF_CHECK: Self = Self { since: None, window: START_WINDOW, crashes_max: 1 };
}

/// What mgmt does to a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Touch {
    /// A start or restart. It concerns the next run.
    Start,
    /// Anything else. It concerns the present run.
    Refresh,
    /// The same, but if the run ends right away, mgmt restarts the service and judges that run instead.
    TentativeReload,
}

/// How a run ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunEnd {
    /// With this `Result`.
    Crash(String),
    /// Without an error, and without being asked to.
    Exit,
    /// By a job, or as a one-shot that has done its work.
    Stop,
    /// By a [`Touch::TentativeReload`].
    Reload,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunVerdict {
    Up,
    /// It has to run for this much longer.
    Watched(Duration),
    /// It waits for systemd. The text follows "waits for".
    Awaits(&'static str),
    /// A [`Touch::TentativeReload`] has ended it.
    NeedsRestart,
    /// It exits cleanly and does not stay up, although mgmt has not touched it. It may be a worker that is not declared.
    KeepsExiting,
    Failed(RunFailure),
}

/// `Display` gives the words that follow the name of the unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunFailure {
    /// A run ended this long after its start or reload.
    Early(RunEnd, Duration),
    Loop(RunEnd),
    /// It is down. systemd restarts it after this time, if at all.
    Down(RunEnd, Option<Duration>),
    NotStarted,
}

impl fmt::Display for RunFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Early(end, _) | Self::Loop(end) | Self::Down(end, _)) = self else {
            return f.write_str("did not start again");
        };
        let verb = if *end == RunEnd::Exit { "exited" } else { "crashed" };
        match self {
            Self::Early(_, after) => write!(f, "{verb} after {:.1} s", after.as_secs_f64())?,
            Self::Down(_, None) => write!(f, "has {verb}, and nothing restarts it")?,
            Self::Down(_, Some(delay)) => {
                write!(f, "has {verb}, and systemd waits {} s before it restarts it", delay.as_secs())?;
            }
            Self::Loop(_) | Self::NotStarted => f.write_str("keeps failing")?,
        }
        match end {
            RunEnd::Crash(result) => write!(f, " (Result={result})"),
            _ => f.write_str(" (a daemon that forks needs Type=forking; if it exits on purpose, set `worker: true`)"),
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Down,
    /// It is starting or reloading.
    Preparing,
    Running,
    /// It is active, but has no process.
    Remaining,
    Stopping,
    AwaitsRestart,
}

impl Phase {
    fn of(state: &UnitStateDigest) -> Self {
        match state.active {
            ActiveState::Inactive | ActiveState::Failed => Self::Down,
            ActiveState::Activating if state.sub_state.starts_with("auto-restart") => Self::AwaitsRestart,
            ActiveState::Activating | ActiveState::Reloading => Self::Preparing,
            ActiveState::Active if state.sub_state == "exited" => Self::Remaining,
            ActiveState::Active => Self::Running,
            ActiveState::Deactivating => Self::Stopping,
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct RecordedTouch {
    touch: Touch,
    at: Instant,
    /// Whether the resource has reported its failure.
    is_reported: bool,
}

#[derive(Debug, Clone)]
struct Run {
    invocation_id: String,
    began: Instant,
    /// When it finished its start or its last reload. `None` if it never got that far.
    active_since: Option<Instant>,
    /// Whether systemd started it automatically, after the previous run had ended.
    is_restart: bool,
    touch: Option<RecordedTouch>,
    end: Option<(RunEnd, Instant)>,
}

impl Run {
    fn lasted(&self, now: Instant) -> Duration {
        let end = self.end.as_ref().map_or(now, |(_, at)| *at);
        self.active_since.map_or(Duration::ZERO, |since| end.saturating_duration_since(since))
    }

    fn crashed_at(&self) -> Option<Instant> {
        self.end.as_ref().filter(|(end, _)| matches!(end, RunEnd::Crash(_))).map(|(_, at)| *at)
    }
}

/// The last runs of one service.
#[derive(Debug, Default)]
pub struct UnitRuns {
    runs: VecDeque<Run>,
    /// A [`Touch::Start`] whose run has not begun.
    awaited_start: Option<RecordedTouch>,
    phase: Phase,
    /// The one before, other than [`Phase::Stopping`].
    previous_phase: Phase,
    has_job: bool,
    /// The last [`SystemdUnit::state_stamp`](super::SystemdUnit::state_stamp).
    pub(super) stamp: Option<u64>,
    /// `Result` and `NRestarts`. systemd reports them just before the unit's new state.
    result: String,
    restarts: u32,
    has_new_restart: bool,
    /// `RestartSec=`.
    pub(super) restart_delay: Duration,
}

impl UnitRuns {
    pub(super) fn record_counters(&mut self, result: &str, restarts: u32) {
        result.clone_into(&mut self.result);
        self.has_new_restart |= restarts > self.restarts;
        self.restarts = restarts;
    }

    /// Records a read of a service whose events are missing. The state began at `since`.
    pub(super) fn record_read(&mut self, state: &UnitStateDigest, stamp: u64, since: Instant, role: ServiceRole) {
        if self.has_new_restart && self.runs.is_empty() && Phase::of(state) != Phase::AwaitsRestart {
            let end = if role.is_worker { RunEnd::Exit } else { RunEnd::Crash("unknown".to_owned()) };
            self.runs.push_back(Run { end: Some((end, since)), ..self.new_run("", since) });
        }
        self.record_state(state, stamp, since);
    }

    /// Returns how a run has ended, if it has just now.
    pub(super) fn record_state(&mut self, state: &UnitStateDigest, stamp: u64, now: Instant) -> Option<RunEnd> {
        let had_job = self.has_job;
        if Some(stamp) >= self.stamp {
            self.has_job = state.job.is_some();
        }
        // A daemon-reload repeats states.
        if Some(stamp) <= self.stamp {
            return None;
        }
        self.stamp = Some(stamp);
        if self.phase != Phase::Stopping {
            self.previous_phase = self.phase;
        }
        self.phase = Phase::of(state);
        let before = self.previous_phase;
        if !state.invocation_id.is_empty() && self.runs.back().is_none_or(|it| it.invocation_id != state.invocation_id)
        {
            self.begin_run(&state.invocation_id, now);
        }
        let run = self.runs.back_mut().filter(|run| run.end.is_none())?;
        let is_reloaded = run.touch.is_some_and(|it| it.touch == Touch::TentativeReload);
        let end = match self.phase {
            Phase::Running | Phase::Remaining => {
                run.active_since = Some(now);
                return None;
            }
            Phase::Preparing | Phase::Stopping => return None,
            Phase::Down if had_job && before != Phase::Preparing && run.active_since.is_some() => RunEnd::Stop,
            _ if is_reloaded && (before == Phase::Preparing || run.lasted(now) < START_WINDOW) => RunEnd::Reload,
            _ if !["", "success"].contains(&&*self.result) => RunEnd::Crash(self.result.clone()),
            Phase::Down if before == Phase::Remaining || run.active_since.is_none() => RunEnd::Stop,
            Phase::Down | Phase::AwaitsRestart => RunEnd::Exit,
        };
        run.end = Some((end.clone(), now));
        Some(end)
    }

    fn new_run(&self, invocation_id: &str, began: Instant) -> Run {
        let is_restart = self.has_new_restart;
        Run { invocation_id: invocation_id.to_owned(), began, active_since: None, is_restart, touch: None, end: None }
    }

    fn begin_run(&mut self, invocation_id: &str, now: Instant) {
        if let Some(previous) = self.runs.back_mut() {
            previous.end.get_or_insert((RunEnd::Stop, now));
        }
        let mut run = self.new_run(invocation_id, now);
        self.has_new_restart = false;
        // systemd's own restart may come between a touch and its job.
        run.touch = self.awaited_start.take_if(|_| !run.is_restart);
        self.runs.push_back(run);
        if self.runs.len() > RUNS_MAX {
            self.runs.pop_front();
        }
    }

    /// Call it before the job or command. After a command that takes long, call it again.
    pub fn record_touch(&mut self, touch: Touch, now: Instant) {
        let recorded = RecordedTouch { touch, at: now, is_reported: false };
        self.awaited_start = (touch == Touch::Start).then_some(recorded);
        if let Some(run) = self.runs.back_mut().filter(|run| touch != Touch::Start && run.end.is_none()) {
            run.touch = Some(recorded);
            run.active_since = run.active_since.map(|_| now);
        }
    }

    /// Records that the resource has reported the failure of its last touch. Only a verification still counts that.
    pub fn record_report(&mut self) {
        self.awaited_start = None;
        self.runs.iter_mut().filter_map(|run| run.touch.as_mut()).for_each(|touch| touch.is_reported = true);
    }

    /// Whether a run has finished its start.
    pub fn has_run(&self) -> bool {
        self.runs.iter().any(|run| run.active_since.is_some())
    }

    /// The invocation ID of the last run that has ended.
    pub fn last_ended_run(&self) -> &str {
        self.runs.iter().rfind(|run| run.end.is_some()).map_or("", |run| &run.invocation_id)
    }

    /// Whether the present process may be about to crash, so that a reload would prove nothing.
    pub fn is_unstable(&self, now: Instant) -> bool {
        self.phase == Phase::AwaitsRestart || self.recent_crashes(now) > 0
    }

    /// The crashes within a minute before a moment. Those that an earlier touch may have cured do not count.
    pub(super) fn recent_crashes(&self, moment: Instant) -> usize {
        let last_touch = self.runs.iter().filter_map(|run| Some(run.touch?.at)).rfind(|at| *at < moment);
        let is_recent = |at: &Instant| Some(*at) > last_touch && *at <= moment && moment - *at < LOOP_TIME;
        self.runs.iter().filter_map(Run::crashed_at).filter(is_recent).count()
    }

    /// Whether mgmt has touched it since this moment.
    pub(super) fn is_touched(&self, since: Instant) -> bool {
        self.runs.iter().filter_map(|run| run.touch).chain(self.awaited_start).any(|touch| touch.at >= since)
    }

    /// Whether anything but systemd's automatic restart has started it since this moment.
    pub(super) fn is_started(&self, since: Instant) -> bool {
        self.runs.iter().any(|run| run.began >= since && !run.is_restart)
    }

    pub(super) fn final_crash(&self) -> Option<RunFailure> {
        if self.phase != Phase::Down || self.has_job {
            return None;
        }
        let (end, _) = self.runs.back()?.end.clone()?;
        matches!(end, RunEnd::Crash(_)).then_some(RunFailure::Down(end, None))
    }

    /// Whether it had crashed shortly before this moment, or was still down after a crash.
    pub(super) fn was_failing(&self, moment: Instant) -> bool {
        let last = self.runs.iter().rfind(|run| run.began <= moment);
        self.recent_crashes(moment) > 0 || last.and_then(Run::crashed_at).is_some_and(|at| at <= moment)
    }

    /// The position of the first run that counts, and the touch of that run if it counts too.
    fn first_judged(&self, rules: &RunRules) -> (usize, Option<RecordedTouch>) {
        let counts = |touch: &RecordedTouch| rules.since.map_or(!touch.is_reported, |since| touch.at >= since);
        for (position, run) in self.runs.iter().enumerate().rev() {
            let is_first = rules.since.map_or(!run.is_restart, |since| run.began < since);
            if is_first || run.touch.is_some_and(|touch| counts(&touch) || rules.since.is_none()) {
                return (position, run.touch.filter(counts));
            }
        }
        (0, None)
    }

    pub fn judge(&self, rules: &RunRules, role: ServiceRole, now: Instant) -> RunVerdict {
        if self.awaited_start.is_some_and(|touch| rules.since.is_none_or(|since| touch.at >= since)) {
            return match self.phase {
                _ if self.has_job => RunVerdict::Awaits("the unit to finish starting"),
                // Only the resource knows that it has already requested the job.
                Phase::Down if rules.since.is_none() => RunVerdict::Failed(RunFailure::NotStarted),
                _ => RunVerdict::Up,
            };
        }
        let (first, touch) = self.first_judged(rules);
        let usual_window = rules.window.max(START_WINDOW);
        let recovery_window = rules.window.max(RECOVERY_WINDOW);
        let mut watch = touch.map(|touch| {
            let has_crashed = self.was_failing(touch.at);
            Watch { window: if has_crashed { recovery_window } else { usual_window }, is_touched: true, crashes: 0 }
        });
        let mut failure = None;
        let mut recent_ends = Vec::new();
        for run in self.runs.range(first..) {
            let is_started_by_change =
                rules.since.is_some_and(|since| run.began >= since && run.active_since.is_some());
            if is_started_by_change && !run.is_restart {
                watch.get_or_insert(Watch { window: usual_window, is_touched: false, crashes: 0 });
            }
            if watch.take_if(|watch| run.lasted(now) >= watch.window).is_some() {
                failure = None;
            }
            // Without `state`, a resource answers only for its own touch.
            if watch.is_none() && !role.is_kept_running && rules.since.is_none() {
                return RunVerdict::Up;
            }
            let Some((end, at)) = run.end.as_ref().filter(|(_, at)| Some(*at) >= rules.since) else { continue };
            let is_touched = watch.is_some_and(|watch| watch.is_touched);
            match end {
                RunEnd::Stop | RunEnd::Reload => continue,
                // A start that mgmt did not ask for, and that failed, is left to the resource's own check.
                _ if rules.since.is_some() && !is_touched && run.active_since.is_none() => continue,
                RunEnd::Exit if role.is_worker || !is_touched => (watch, failure) = (None, None),
                RunEnd::Exit | RunEnd::Crash(_) => {
                    let crashes = watch.map_or(0, |watch| watch.crashes + 1);
                    watch = Some(Watch { window: recovery_window, is_touched, crashes });
                    if crashes >= rules.crashes_max {
                        let early = RunFailure::Early(end.clone(), run.lasted(now));
                        failure = Some(if run.is_restart { RunFailure::Loop(end.clone()) } else { early });
                    }
                }
            }
            if now - *at < LOOP_TIME && !(role.is_worker && *end == RunEnd::Exit) {
                recent_ends.push(end);
            }
        }
        let loop_end = recent_ends.iter().filter(|end| ***end != RunEnd::Exit).nth(LOOP_RUNS - 1);
        match failure.or_else(|| loop_end.map(|end| RunFailure::Loop((*end).clone()))) {
            Some(failure) => RunVerdict::Failed(failure),
            None if watch.is_none() && recent_ends.len() >= LOOP_RUNS => RunVerdict::KeepsExiting,
            None => self.judge_last_run(watch, role, now),
        }
    }

    fn judge_last_run(&self, watch: Option<Watch>, role: ServiceRole, now: Instant) -> RunVerdict {
        let Some(run) = self.runs.back() else { return RunVerdict::Up };
        let end = run.end.as_ref().map(|(end, _)| end.clone());
        let is_delay_long = self.phase == Phase::AwaitsRestart && self.restart_delay > RESTART_DELAY_MAX;
        let Some(watch) = watch else {
            let stays_down = is_delay_long && end == Some(RunEnd::Exit) && !role.is_worker;
            return if stays_down { RunVerdict::KeepsExiting } else { RunVerdict::Up };
        };
        match (self.phase, end) {
            (_, Some(RunEnd::Reload)) if !self.has_job => RunVerdict::NeedsRestart,
            (Phase::Running, _) => RunVerdict::Watched(watch.window.saturating_sub(run.lasted(now))),
            (Phase::Preparing | Phase::Stopping, _) => RunVerdict::Awaits("the unit's job to finish"),
            (Phase::AwaitsRestart, Some(end)) if is_delay_long => {
                RunVerdict::Failed(RunFailure::Down(end, Some(self.restart_delay)))
            }
            (Phase::AwaitsRestart, _) => RunVerdict::Awaits("systemd to restart it"),
            (Phase::Down, _) if self.has_job => RunVerdict::Awaits("the unit's job to finish"),
            // Before it restarts a service, systemd reports it as down for a moment.
            (Phase::Down, Some(end)) if !role.is_kept_running && end != RunEnd::Stop => {
                match run.end.as_ref().and_then(|(_, at)| (*at + START_WINDOW).checked_duration_since(now)) {
                    Some(left) => RunVerdict::Watched(left),
                    None => RunVerdict::Failed(RunFailure::Down(end, None)),
                }
            }
            (Phase::Down | Phase::Remaining, _) => RunVerdict::Up,
        }
    }
}

/// A service that has to prove itself.
#[derive(Debug, Clone, Copy)]
struct Watch {
    window: Duration,
    /// Whether mgmt's touch began the watch. A clean exit then counts as a crash.
    is_touched: bool,
    crashes: u32,
}
