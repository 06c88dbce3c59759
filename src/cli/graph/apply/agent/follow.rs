//! Makes the agent switch to a copy, shows what it does, and relays the operator's answer to "Roll back?".

use std::collections::BTreeSet;
use std::io::Write as _;

use mgmt_agent::handover::HandoverReply;
use mgmt_agent::handover::open_apply::{ApplyProgress, time_left_text};
use mgmt_agent::handover::terms::ApplyTerms;
use mgmt_agent::handover::version::ApplyOutcome;
use mgmt_agent::run_result::{ResourceResult, RunResult};
use mgmt_agent::settings::EventListener;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::event_log::EventRecord;
use mgmt_base::failure::{Exit, Failure, print_message};
use mgmt_base::plural::counted;
use mgmt_base::wording::EventKind;
use mgmt_engine::report::VertexState;
use tokio::time::Instant;

use super::outcome::{failure_line, print_kept_site};
use super::request::with_old_site;
use super::session::HandoverSession;
use crate::cli::operate::dialog::ask_to_roll_back;
use crate::cli::print::ResultStyle;

/// What the agent has done with a site.
pub(super) struct AgentWork {
    pub(super) result: RunResult,
    /// Without those of a rollback.
    pub(super) events: Vec<EventRecord>,
    /// See [`HandoverReply::Finished`].
    pub(super) obstacles: Vec<String>,
    pub(super) outcome: Option<ApplyOutcome>,
    /// Whether the operator has already seen why verification failed.
    pub(super) is_reason_shown: bool,
}

pub(super) struct Follower {
    /// `None` if standard output is for data.
    pub(super) print_event: Option<EventListener>,
    /// The agent's copy.
    pub(super) site: String,
    /// The operator's directory.
    pub(super) source: String,
    pub(super) style: ResultStyle,
}

impl Follower {
    /// Returns when the change is kept or rolled back.
    pub(super) fn follow(&self, session: &mut HandoverSession, terms: &ApplyTerms) -> Result<AgentWork, Failure> {
        let start = Instant::now();
        session.hand_over(terms).map_err(|failure| match failure.exit {
            Exit::Unavailable => failure,
            _ => with_old_site(failure),
        })?;
        let mut events = Vec::new();
        let mut outcome = None;
        let mut is_reason_shown = false;
        let mut is_rolling_back = false;
        // The switch checks a file more than once, and each check reports what it does not repair.
        let mut reported = BTreeSet::new();
        let mut is_new = |event: &EventRecord| {
            !matches!(event.event, EventKind::WouldChange | EventKind::Failed | EventKind::Deferred)
                || reported.insert((event.resource.clone(), event.drift.clone(), event.text.clone()))
        };
        loop {
            match session.next_report()? {
                HandoverReply::Finished { mut result, obstacles } => {
                    result.duration = start.elapsed();
                    count_only_these_changes(&mut result.resources, &events);
                    let obstacles = obstacles.iter().map(|text| self.at_source(text)).collect();
                    return Ok(AgentWork { result, events, obstacles, outcome, is_reason_shown });
                }
                HandoverReply::Event(mut event) if is_new(&event) => {
                    if matches!(event.event, EventKind::Failed | EventKind::Retrying) {
                        event.text = event.text.map(|text| self.at_source(&text));
                    }
                    self.print_event.iter().for_each(|print| print(&event));
                    events.extend((!is_rolling_back).then_some(event));
                }
                HandoverReply::Working(text) if !text.is_empty() => {
                    print_message(format_args!("still running: {}\n", Escaped(&text)));
                }
                HandoverReply::Progress(progress) => {
                    is_rolling_back = matches!(progress, ApplyProgress::RollingBack { .. });
                    self.show(&progress, &mut is_reason_shown, session);
                }
                HandoverReply::Outcome(mut ended) => {
                    ended.reason = ended.reason.map(|reason| self.at_source(&reason));
                    ended.kept.iter().for_each(|path| print_kept_site(path));
                    outcome = Some(*ended);
                }
                _ => {}
            }
        }
    }

    /// Makes a path within the agent's copy point to the file that the operator edits.
    fn at_source(&self, text: &str) -> String {
        text.replace(&format!("{}/", self.site), &format!("{}/", self.source))
    }

    /// A closed pipe is noticed and reported when the result is printed.
    fn print(&self, text: &str) {
        if self.print_event.is_some() {
            drop(std::io::stdout().write_all(text.as_bytes()));
        }
    }

    fn show(&self, progress: &ApplyProgress, is_reason_shown: &mut bool, session: &HandoverSession) {
        match progress {
            ApplyProgress::Applying => {}
            ApplyProgress::Verifying { soak, checks } => {
                let checks = (*checks > 0).then(|| format!("running {}", counted(*checks as u64, "health check")));
                let soak = (!soak.is_zero()).then(|| format!("watching the services for {}", time_left_text(*soak)));
                let steps: Vec<_> = soak.into_iter().chain(checks).collect();
                if !steps.is_empty() {
                    self.print(&self.style.fold(&format!("verifying: {}", steps.join(", and "))));
                }
            }
            ApplyProgress::AwaitsLogin { left } => print_message(self.style.fold(&format!(
                "Log in over a NEW SSH connection, and run `sudo mgmt confirm` within {}. Otherwise the change is \
                 rolled back.",
                time_left_text(*left)
            ))),
            ApplyProgress::AwaitsDecision { reason, left } => {
                print_message(failure_line(&self.at_source(reason), self.style));
                *is_reason_shown = true;
                // Without an answer, the agent rolls back automatically.
                if let Some(Err(failure)) =
                    ask_to_roll_back("Roll back?", *left).map(|decision| session.decide(decision))
                {
                    tracing::warn!("{failure}");
                }
            }
            ApplyProgress::RollingBack { reason } => {
                if !std::mem::replace(is_reason_shown, true) {
                    self.print(&failure_line(&self.at_source(reason), self.style));
                }
                self.print("rolling back\n");
            }
        }
    }
}

/// To the agent, a resource counts as changed since its first repair, and a finished removal is no resource.
fn count_only_these_changes(resources: &mut Vec<ResourceResult>, events: &[EventRecord]) {
    let repairs = events.iter().filter(|event| matches!(event.event, EventKind::Changed | EventKind::Refreshed));
    let mut changed: BTreeSet<_> = repairs.map(|event| &event.resource).collect();
    let [clean_word, changed_word] = [VertexState::Clean, VertexState::Changed].map(VertexState::word);
    for resource in resources.iter_mut() {
        let has_changed = changed.remove(&resource.resource);
        if [clean_word, changed_word].contains(&&*resource.standing) {
            resource.standing = if has_changed { changed_word } else { clean_word }.to_owned();
        }
    }
    resources.extend(changed.into_iter().map(|resource| ResourceResult {
        resource: resource.clone(),
        standing: changed_word.to_owned(),
        reason: None,
        fault: None,
    }));
}
