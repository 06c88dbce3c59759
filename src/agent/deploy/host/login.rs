//! Decides what the operator's new login means for a trial. Pure.
//!
//! The command logs in before the change, and talks to the agent through that session. So it needs no signature, and
//! no other host. A command that ends closes the session, whereas a firewall makes it fall silent.

use std::time::Duration;

use crate::change::notes::LoginVerdict;
use crate::deploy::messages::LoginSignal;
use crate::deploy::records::LoginState;

/// A command that was heard this recently is there.
const PRESENT_WITHIN: Duration = Duration::from_secs(10);
/// The time for a command that has lost its session: to log in again, or else to take the version back.
const SILENCE_MAX: Duration = Duration::from_secs(45);

/// The reason for going back from a version that closes the operator's way in.
pub fn lockout_reason(why: &str) -> String {
    format!("{why:.220}. If that is intended, deploy with --accept-lockout")
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum SessionState {
    Open,
    /// Also what an agent assumes at its start.
    #[default]
    Closed,
    Left,
}

/// What a host has heard from the command that deploys one version. All times are by one clock.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LoginSession {
    /// The account that the command logs in to.
    pub account: Option<String>,
    state: SessionState,
    heard_at: Duration,
    /// That of the last new login, and whether no other one follows.
    result: Option<(Result<(), String>, bool)>,
}

impl LoginSession {
    /// Records a signal of the command.
    pub fn record(&mut self, signal: LoginSignal, now: Duration) {
        match signal {
            // sshd also closes a session that has been cut off for a while.
            LoginSignal::Closed if !self.is_present(now) => {}
            LoginSignal::Closed => self.state = SessionState::Closed,
            LoginSignal::Leaves => self.state = SessionState::Left,
            LoginSignal::Waits => (self.state, self.heard_at) = (SessionState::Open, now),
            LoginSignal::Tried { result, is_final } => {
                self.record(LoginSignal::Waits, now);
                self.result = Some((result, is_final));
            }
        }
    }

    /// Whether a trial that begins now can count on the command.
    pub fn is_present(&self, now: Duration) -> bool {
        self.state == SessionState::Open && now <= self.heard_at + PRESENT_WITHIN
    }

    /// For a trial at whose start the command was present.
    pub fn verdict(&self, now: Duration) -> LoginVerdict {
        let is_over = self.state == SessionState::Left || now > self.heard_at + SILENCE_MAX;
        let lost = |why: String| LoginVerdict::Lost(lockout_reason(&why));
        match &self.result {
            Some((Ok(()), is_final)) if *is_final || is_over => LoginVerdict::Released(LoginState::Works),
            Some((Err(why), is_final)) if *is_final || is_over => lost(format!("the SSH login test failed: {why}")),
            None if is_over && self.state == SessionState::Open => {
                lost("the operator's SSH session was disconnected, and no new login followed".to_owned())
            }
            None if is_over => LoginVerdict::Released(LoginState::Untested),
            _ if self.is_present(now) => LoginVerdict::Pending,
            _ => LoginVerdict::Absent,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first second with a result, if the command was there at second 0.
    fn end(signals: &[(u64, LoginSignal)]) -> (u64, LoginState) {
        let mut session = LoginSession::default();
        session.record(LoginSignal::Waits, Duration::ZERO);
        let result_at = |second| {
            let now = Duration::from_secs(second);
            signals.iter().filter(|(at, _)| *at == second).for_each(|(_, it)| session.record(it.clone(), now));
            match session.verdict(now) {
                LoginVerdict::Pending | LoginVerdict::Absent => None,
                LoginVerdict::Released(state) => Some((second, state)),
                LoginVerdict::Lost(_) => Some((second, LoginState::Lost)),
            }
        };
        (0..200).find_map(result_at).unwrap()
    }

    #[test]
    fn a_command_that_has_gone_differs_from_one_that_is_locked_out() {
        use LoginSignal::{Closed, Leaves, Tried};
        let works = |is_final| Tried { result: Ok(()), is_final };
        let fails = |is_final| Tried { result: Err("refused".to_owned()), is_final };
        for (name, signals, expected) in [
            ("refused", vec![(1, fails(true))], (1, LoginState::Lost)),
            ("rate limit", vec![(1, fails(false)), (32, works(true))], (32, LoginState::Works)),
            ("late effect", vec![(1, works(false)), (40, fails(true))], (40, LoginState::Lost)),
            ("stopped", vec![(1, Leaves), (1, Closed)], (1, LoginState::Untested)),
            ("stopped after a refusal", vec![(1, fails(false)), (2, Leaves)], (2, LoginState::Lost)),
            ("killed", vec![(1, Closed)], (46, LoginState::Untested)),
            ("cut off", vec![], (46, LoginState::Lost)),
            ("cut off, and sshd notices", vec![(30, Closed)], (46, LoginState::Lost)),
            ("the laptop sleeps in the soak", vec![(1, works(false))], (47, LoginState::Works)),
            ("only the session ends", vec![(1, Closed), (20, works(true))], (20, LoginState::Works)),
        ] {
            assert_eq!(end(&signals), expected, "{name}");
        }
    }
}
