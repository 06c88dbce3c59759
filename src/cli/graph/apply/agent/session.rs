//! The command's end of a handover. It outlasts restarts of the agent, which new settings cause.

use std::io::Read as _;
use std::net::Shutdown;
use std::time::Duration;

use mgmt_agent::change::machine::FailureDecision;
use mgmt_agent::handover::history::ApplyHistory;
use mgmt_agent::handover::terms::ApplyTerms;
use mgmt_agent::handover::version::ApplyOutcome;
use mgmt_agent::handover::{CopyDestination, HandoverReply, HandoverRequest, ResultWait, SiteOffer};
use mgmt_base::attempts::attempts;
use mgmt_base::control::{ControlClient, ControlRequest, ControlStream, connect_to_agent};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDirArgs;
use tokio::time::Instant;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// An agent that does not answer may be in the middle of a restart for this long.
const ABSENCE_TIME: Duration = Duration::from_secs(2);
/// The wait for an agent that is known to restart.
const RESTART_TIME: Duration = Duration::from_secs(30);
/// The wait for an agent that went away during an apply. The rescue timer brings it back within this time.
const RESCUE_TIME: Duration = Duration::from_secs(90);
/// The longest wait for the rest of a verification, or for a rollback.
const OUTCOME_TIME: Duration = Duration::from_secs(3600);

pub(super) struct HandoverSession {
    agent: HostDirArgs,
    wait: ResultWait,
    stream: ControlStream,
    /// When the site was handed over.
    handed_over: Option<Instant>,
    has_rescue: bool,
}

/// Sends a request until the agent gives its first answer, for `patience`, or longer if the agent announces a restart.
fn request(
    agent: &HostDirArgs,
    request: &HandoverRequest,
    patience: Duration,
) -> Result<(ControlStream, HandoverReply), Failure> {
    let question = serde_json::to_value(request).map_err(|error| Failure::new(Exit::Usage, error))?;
    let mut deadline = Some(Instant::now() + patience);
    let message = "the agent has to restart with new settings first: `mgmt status` shows what delays that";
    let mut failure = Failure::new(Exit::TryAgain, message);
    for () in attempts(RESTART_TIME.max(patience), RETRY_INTERVAL) {
        let answer = connect_to_agent(agent).and_then(|client| {
            let mut stream = client.open_stream(&ControlRequest::Site { question: question.clone() })?;
            Ok(stream.next()?.map(|reply| (stream, reply)))
        });
        failure = match answer {
            Ok(Some((_, HandoverReply::Restarting))) => {
                deadline = None;
                Failure::new(Exit::TryAgain, message)
            }
            Ok(Some(answer)) => return Ok(answer),
            Ok(None) => {
                let message = "the agent did not answer. If it runs an older mgmt, run `systemctl reload mgmt`";
                Failure::new(Exit::Unavailable, message)
            }
            Err(failure) if failure.exit == Exit::Unavailable => failure,
            Err(failure) => return Err(failure),
        };
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            break;
        }
    }
    Err(failure)
}

/// Sends a request that has one answer.
pub(in crate::cli) fn ask_agent(agent: &HostDirArgs, question: &HandoverRequest) -> Result<HandoverReply, Failure> {
    request(agent, question, Duration::ZERO).map(|(_, reply)| reply)
}

/// The versions of the agent's site.
pub(in crate::cli) fn history(agent: &HostDirArgs) -> Result<ApplyHistory, Failure> {
    connect_to_agent(agent)?;
    match ask_agent(agent, &HandoverRequest::History) {
        Ok(HandoverReply::History(history)) => Ok(*history),
        Ok(_) => Err(unexpected_reply()),
        Err(failure) => Err(explain_failure(agent, failure)),
    }
}

/// The same, but empty if no agent runs.
pub(in crate::cli) fn history_if_running(agent: &HostDirArgs) -> Result<ApplyHistory, Failure> {
    match history(agent) {
        Err(failure) if failure.exit == Exit::Unavailable => Ok(ApplyHistory::default()),
        result => result,
    }
}

fn unexpected_reply() -> Failure {
    Failure::new(Exit::Unavailable, "the agent runs another mgmt release: restart it")
}

/// The failure of a first request, or its cause if the agent runs an unsupported release.
fn explain_failure(agent: &HostDirArgs, failure: Failure) -> Failure {
    match connect_to_agent(agent).map(ControlClient::check_release) {
        Ok(Err(outdated)) => outdated.with_hint("If a newer mgmt is installed, run `systemctl reload mgmt`"),
        Ok(Ok(())) | Err(_) => failure,
    }
}

/// Waits for the end of an apply that another command began.
pub(in crate::cli) fn wait_for_outcome(agent: &HostDirArgs, serial: u64) -> Result<ApplyOutcome, Failure> {
    for () in attempts(OUTCOME_TIME, RETRY_INTERVAL) {
        let HandoverReply::History(history) = request(agent, &HandoverRequest::History, RESCUE_TIME)?.1 else { break };
        match history.last {
            Some(outcome) if outcome.serial == serial => return Ok(outcome),
            _ if history.serial != serial || history.open.is_none() => break,
            _ => {}
        }
    }
    Err(Failure::new(Exit::Failed, "the result of the apply is unknown: see `mgmt status`"))
}

impl HandoverSession {
    /// Offers a site. Until the session ends, no other command can do so.
    pub(super) fn open(
        agent: &HostDirArgs,
        offer: &SiteOffer,
        wait: ResultWait,
    ) -> Result<(Self, CopyDestination), Failure> {
        let answer = request(agent, &HandoverRequest::Offer(offer.clone(), wait.clone()), ABSENCE_TIME);
        match answer.map_err(|failure| explain_failure(agent, failure))? {
            (stream, HandoverReply::Ready(destination)) => {
                Ok((Self { agent: agent.clone(), wait, stream, handed_over: None, has_rescue: false }, destination))
            }
            _ => Err(unexpected_reply()),
        }
    }

    /// Makes the agent switch to the copy.
    pub(super) fn hand_over(&mut self, terms: &ApplyTerms) -> Result<(), Failure> {
        self.handed_over = Some(Instant::now());
        self.has_rescue = terms.can_roll_back();
        match self.stream.send_line(terms).and_then(|()| self.stream.next()) {
            Ok(Some(HandoverReply::Installed { serial })) => {
                self.wait.serial = Some(serial);
                Ok(())
            }
            Err(failure) if failure.exit != Exit::Unavailable => Err(failure),
            _ => {
                let message = "the agent stopped before it confirmed the new site: run the command again";
                Err(Failure::new(Exit::Unavailable, message))
            }
        }
    }

    pub(super) fn decide(&self, decision: FailureDecision) -> Result<(), Failure> {
        let serial = self.wait.serial.unwrap_or_default();
        let question = HandoverRequest::Decide { serial, decision, by: self.wait.by.clone() };
        request(&self.agent, &question, ABSENCE_TIME).map(drop)
    }

    pub(super) fn next_report(&mut self) -> Result<HandoverReply, Failure> {
        match self.stream.next() {
            Ok(Some(reply)) => return Ok(reply),
            Err(failure) if failure.exit != Exit::Unavailable => return Err(failure),
            // The site may have changed the agent's settings, or upgraded it.
            Ok(None) | Err(_) => {}
        }
        let waited = self.handed_over.map_or(Duration::ZERO, |moment| moment.elapsed());
        let wait = ResultWait { limit: self.wait.limit.map(|limit| limit.saturating_sub(waited)), ..self.wait.clone() };
        let patience = if self.has_rescue { RESCUE_TIME } else { RESTART_TIME };
        let (stream, reply) = request(&self.agent, &HandoverRequest::Follow(wait), patience).map_err(|failure| {
            let message = format!("the new site is installed, but its result is unknown: {failure}");
            Failure::new(failure.exit, message)
        })?;
        self.stream = stream;
        Ok(reply)
    }
}

impl Drop for HandoverSession {
    /// Waits until the agent has removed a copy that was not handed over.
    fn drop(&mut self) {
        let mut socket = self.stream.socket();
        // After an error, the agent is gone, and its next handover removes the copy.
        if self.handed_over.is_none() && socket.shutdown(Shutdown::Write).is_ok() {
            socket.set_read_timeout(Some(RESTART_TIME)).and_then(|()| socket.read_to_end(&mut Vec::new())).ok();
        }
    }
}
