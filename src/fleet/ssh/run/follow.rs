//! Follows the job on one host until it ends, also over new connections. It tests the login and relays the operator's
//! answers, but the host owns every deadline.

use std::time::Duration;

use mgmt_agent::change::machine::FailureDecision;
use mgmt_agent::change::verification::RATE_LIMIT_WINDOW;
use mgmt_agent::handover::answers::OperatorAnswer;
use mgmt_agent::handover::open_apply::{ApplyProgress, LOGIN_TIME};
use mgmt_agent::handover::terms::{ApplyTerms, LoginTerms};
use mgmt_base::attempts::attempts;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::Failure;
use tokio::time::Instant;

use super::stops;
use crate::console::Console;
use crate::login::check::{LoginCheck, LoginGoal};
use crate::login::{Login, Sharing};
use crate::ssh::connection::WorkerConnection;
use crate::ssh::protocol::{JobResult, JobState, WorkerRequest};
use crate::ssh::{Access, Setback, SetbackKind, SurveyedHost};

/// How long a host that was lost during its apply is tried again, beyond the time that it may need to roll back.
const RECONNECT_TIME: Duration = Duration::from_secs(60);
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// A run that a lost worker was just starting appears within this time.
const START_TIME: Duration = Duration::from_secs(5);
/// After this time, a slow host is reported.
const REPORTED_AFTER: Duration = Duration::from_secs(10);

pub(super) struct JobFollower<'a> {
    pub(super) host: &'a mut SurveyedHost,
    pub(super) access: &'a Access,
    pub(super) run: &'a str,
    pub(super) terms: &'a ApplyTerms,
    pub(super) console: &'a dyn Console,
}

/// Opens a root shell over a new connection.
pub(super) fn test_login(host: &SurveyedHost, access: &Access) -> Result<Login, Failure> {
    let check =
        LoginCheck { target: host.target.clone(), password: access.password.clone(), goal: LoginGoal::RootShell };
    check.run(Some(RATE_LIMIT_WINDOW), |_| ())
}

impl JobFollower<'_> {
    pub(super) fn await_result(mut self) -> Result<JobResult, Setback> {
        let start = Instant::now();
        let mut heard_at = start;
        let mut running_at = start;
        let mut is_reported = false;
        let mut answered = None;
        loop {
            if stops::ends_the_wait() {
                return Err(self.unknown("interrupted while waiting"));
            }
            let state = self.host.worker.ask(&WorkerRequest::Await { run: self.run.to_owned(), stops: stops::count() });
            match state {
                Ok(JobState::Ended(result)) => return Ok(*result),
                Ok(JobState::Running(progress)) => {
                    if let Some(progress) = progress.filter(|progress| answered != Some(progress.word())) {
                        // An answer that was lost with the connection is given again.
                        answered = self.answer(&progress).is_ok().then(|| progress.word());
                    }
                    heard_at = Instant::now();
                    running_at = heard_at;
                }
                Ok(JobState::Absent) if running_at.elapsed() > START_TIME => {
                    return Err(self.unknown("the apply left no result: the process was killed, or the host rebooted"));
                }
                Ok(JobState::Absent) => {}
                Err(lost) if lost.kind != SetbackKind::NotReached => return Err(self.unknown(&lost.why)),
                Err(lost) => {
                    self.connect_again(heard_at.elapsed(), lost)?;
                    running_at = Instant::now();
                }
            }
            if start.elapsed() > REPORTED_AFTER && !is_reported {
                is_reported = true;
                self.console.note(&format!("waiting for {}", self.host.survey.name));
            }
        }
    }

    fn unknown(&self, why: &str) -> Setback {
        let rollback =
            if self.terms.awaits_operator() { ". The host rolls back unless it has verified the change" } else { "" };
        SetbackKind::Unknown.because(format!("{why}{rollback}. `mgmt plan --ssh` shows what is left to do"))
    }

    fn connect_again(&mut self, silence: Duration, mut lost: Setback) -> Result<(), Setback> {
        let rolls_back = self.terms.awaits_operator();
        // ^C on a terminal ends ssh too.
        if stops::count() == 0 {
            let rollback = if rolls_back { ". If that fails, the host rolls back automatically" } else { "" };
            tracing::warn!("{}: connection lost; reconnecting{rollback}", self.host.survey.name);
        }
        let rollback_time = if rolls_back { self.terms.soak.saturating_add(LOGIN_TIME) } else { Duration::ZERO };
        let time = RECONNECT_TIME.saturating_add(rollback_time).checked_sub(silence);
        for () in time.into_iter().flat_map(|time| attempts(time, RECONNECT_INTERVAL)) {
            if stops::ends_the_wait() {
                break;
            }
            match WorkerConnection::open(&self.host.target, self.access, Sharing::NewConnection) {
                Ok(worker) => {
                    self.host.worker = worker;
                    return Ok(());
                }
                Err(setback) => lost = setback,
            }
        }
        Err(self.unknown(&format!("the connection was lost after the apply started: {}", lost.why)))
    }

    fn answer(&mut self, progress: &ApplyProgress) -> Result<(), Setback> {
        let name = self.host.survey.name.clone();
        match progress {
            ApplyProgress::AwaitsLogin { .. } if self.terms.login == LoginTerms::Test => self.prove_login(),
            ApplyProgress::AwaitsLogin { .. } => self.send(OperatorAnswer::Login(Ok(()))),
            ApplyProgress::AwaitsDecision { reason, left } => {
                self.console.note(&format!("Verification failed on {name}: {reason}"));
                let decision = self.console.ask_to_roll_back(&format!("Roll back {name}?"), *left);
                self.send(OperatorAnswer::Decision(decision.unwrap_or(FailureDecision::RollBack)))
            }
            ApplyProgress::Applying | ApplyProgress::Verifying { .. } | ApplyProgress::RollingBack { .. } => Ok(()),
        }
    }

    /// The new session replaces the old one, and so carries its own confirmation.
    fn prove_login(&mut self) -> Result<(), Setback> {
        let WorkerConnection { program, address, .. } = &self.host.worker;
        let login = test_login(self.host, self.access).map_err(|failure| failure.to_string());
        let worker =
            login.and_then(|it| WorkerConnection::in_root_shell(it, program.clone(), *address).map_err(|it| it.why));
        let result = worker.map(|worker| self.host.worker = worker);
        self.send(OperatorAnswer::Login(result))
    }

    fn send(&mut self, answer: OperatorAnswer) -> Result<(), Setback> {
        match self.host.worker.ask(&WorkerRequest::Decide { run: self.run.to_owned(), answer }) {
            // Repeating it would not help, and the host rolls back without it.
            Err(setback) if setback.kind != SetbackKind::NotReached => {
                tracing::warn!("{}: {}", self.host.survey.name, Escaped(&setback.why));
                Ok(())
            }
            result => result,
        }
    }
}
