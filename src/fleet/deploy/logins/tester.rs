//! The test of the login on one host. The session from before the change stays open, and carries the result to the agent.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use mgmt_agent::change::verification::RATE_LIMIT_WINDOW;
use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::messages::{LoginSignal, OperatorRequest, VerificationPhase};
use mgmt_agent::deploy::records::LoginState;
use mgmt_agent::deploy::signed::manifest::DeployManifest;
use mgmt_agent::deploy::signed::text::Signed;
use mgmt_base::control::ControlRequest;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use tokio::time::Instant;

use crate::login::check::{LoginCheck, LoginGoal};
use crate::login::{Login, MARKER, SshSettings};
use crate::reach::decode_reply;

const SIGNAL_INTERVAL: Duration = Duration::from_millis(200);
/// ssh asks for a password when the key is refused. So a login that takes this long has failed if the operator gives up.
const DOUBTFUL_AFTER: Duration = Duration::from_secs(2);
/// It has failed in any case after this time, which covers both attempts.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(180);
/// The logins after the first one. Two are the rule; the others replace lost sessions.
const LOGINS_MAX: u32 = 5;

pub(super) enum LoginOutcome {
    /// Nothing is left to do.
    Ended(Option<LoginState>),
    /// The login fails for this reason, and the host does not know that.
    Untold(String),
}

enum AttemptNews {
    Pauses(String),
    Ended(Result<Login, Failure>),
}

/// A login on a thread of its own, so that the signals continue.
struct Attempt {
    start: Instant,
    phase: VerificationPhase,
    news: mpsc::Receiver<AttemptNews>,
}

pub(super) struct LoginTester {
    host: String,
    account: Option<String>,
    version: (u64, ContentHash),
    soak: Duration,
    check: LoginCheck,
    /// Set when the command ends.
    leaves: Arc<AtomicBool>,
    session: Option<Login>,
    signal: LoginSignal,
    /// Whether a login has worked after the change.
    has_worked: bool,
}

impl LoginTester {
    /// Logs in, and announces the test to the agent.
    pub(super) fn begin(
        host: &str,
        check: LoginCheck,
        manifest: &Signed<DeployManifest>,
        pause: Option<Duration>,
    ) -> Result<Self, Failure> {
        let login = check.run(pause, |_| ())?;
        let mut tester = Self {
            host: host.to_owned(),
            account: SshSettings::of(&check.target).user(),
            version: (manifest.number, manifest.hash()),
            soak: manifest.policy.soak(),
            check,
            leaves: Arc::default(),
            session: None,
            signal: LoginSignal::Waits,
            has_worked: false,
        };
        tester.open_session(login)?;
        tester.send(LoginSignal::Waits)?;
        Ok(tester)
    }

    /// The flag with which the command ends the test.
    pub(super) fn leave_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.leaves)
    }

    fn request(&self, signal: LoginSignal) -> String {
        let question = to_json(OperatorRequest::Login {
            host: self.host.clone(),
            version: self.version,
            signal,
            account: self.account.clone(),
        });
        to_json(ControlRequest::Fleet { question }).to_string()
    }

    /// The relay tells the agent of a command that was killed.
    fn open_session(&mut self, mut login: Login) -> Result<(), Failure> {
        if self.check.goal == LoginGoal::RootShell {
            login.run(&format!("PATH=$PATH:/usr/local/bin; echo {MARKER}; mgmt deploy relay; exit"))?;
        }
        self.session = Some(login);
        Ok(())
    }

    /// A session that is broken is dropped. One whose agent does not answer stays.
    fn send(&mut self, signal: LoginSignal) -> Result<VerificationPhase, Failure> {
        let mut session =
            self.session.take().ok_or_else(|| Failure::new(Exit::Unavailable, "the SSH session was lost"))?;
        let reply = session.send(&self.request(signal)).and_then(|()| session.line())?;
        self.session = Some(session);
        serde_json::from_value(decode_reply(reply.as_bytes())?).map_err(|error| Failure::new(Exit::Outdated, error))
    }

    /// Returns false if the command ends.
    fn rest(&self) -> bool {
        std::thread::sleep(SIGNAL_INTERVAL);
        !self.leaves.load(Ordering::Relaxed)
    }

    pub(super) fn run(mut self) -> LoginOutcome {
        let (mut phase, mut attempt, mut logins) = (VerificationPhase::Unsettled, None, 0);
        while self.rest() {
            attempt = attempt.filter(|attempt| self.follow(attempt));
            let is_wanted = match (&self.signal, &self.session) {
                (LoginSignal::Tried { result: Err(why), is_final: true }, None) => {
                    // After a login that has worked, the laptop has more likely lost its network.
                    return if self.has_worked { LoginOutcome::Ended(None) } else { LoginOutcome::Untold(why.clone()) };
                }
                (_, None) => true,
                (LoginSignal::Tried { is_final: true, .. }, _) => false,
                // A lock-out must not last for a long soak.
                _ if phase == VerificationPhase::Soaking => !self.has_worked && self.soak >= RATE_LIMIT_WINDOW,
                _ => phase == VerificationPhase::Soaked,
            };
            if is_wanted && attempt.is_none() {
                if logins == LOGINS_MAX {
                    break;
                }
                (attempt, logins) = (Some(self.log_in(phase)), logins + 1);
            }
            match self.send(self.signal.clone()) {
                Ok(VerificationPhase::Ended(state)) => return LoginOutcome::Ended(state),
                Ok(now) => phase = now,
                Err(failure) => tracing::debug!("{}: {failure}", Escaped(&self.host)),
            }
        }
        // Without this signal, the host notices the end of the session.
        self.send(LoginSignal::Leaves).ok();
        LoginOutcome::Ended(None)
    }

    fn log_in(&self, phase: VerificationPhase) -> Attempt {
        let (check, (sender, news)) = (self.check.clone(), mpsc::channel());
        std::thread::spawn(move || {
            // The trial may have ended meanwhile.
            let report = |news| drop(sender.send(news));
            report(AttemptNews::Ended(
                check.run(Some(RATE_LIMIT_WINDOW), |why| report(AttemptNews::Pauses(why.to_owned()))),
            ));
        });
        Attempt { start: Instant::now(), phase, news }
    }

    /// Brings the signal up to date. Returns whether the attempt continues.
    fn follow(&mut self, attempt: &Attempt) -> bool {
        let (age, is_failing) =
            (attempt.start.elapsed(), matches!(self.signal, LoginSignal::Tried { result: Err(_), .. }));
        let (why, is_final) = match attempt.news.try_recv() {
            Ok(AttemptNews::Ended(Ok(login))) => {
                self.has_worked = attempt.phase != VerificationPhase::Unsettled;
                let works = LoginSignal::Tried { result: Ok(()), is_final: attempt.phase == VerificationPhase::Soaked };
                self.signal = if self.has_worked { works } else { LoginSignal::Waits };
                match self.session.is_none().then(|| self.open_session(login)) {
                    Some(Err(failure)) => (failure.to_string(), true),
                    _ => return false,
                }
            }
            Ok(AttemptNews::Ended(Err(failure))) => (failure.to_string(), true),
            Ok(AttemptNews::Pauses(why)) => (why, false),
            Err(_) if age > LOGIN_TIME_MAX => {
                (format!("the login timed out after {} s", LOGIN_TIME_MAX.as_secs()), true)
            }
            Err(_) if age > DOUBTFUL_AFTER && !is_failing => ("the login did not complete".to_owned(), false),
            Err(_) => return true,
        };
        self.signal = LoginSignal::Tried { result: Err(why), is_final };
        !is_final
    }
}
