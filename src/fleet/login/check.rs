//! The test that a change has not locked the operator out, for deploys and for `apply --ssh`.
//!
//! A connection that was open before the change would outlast a firewall or a setting of sshd. So would the credentials
//! that sudo has cached.

use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};

use super::{Greeting, Login, Sharing, SshTarget, SudoCache, SudoPassword};

/// Where a login has to lead.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum LoginGoal {
    RootShell,
    /// A relay that answers. This line starts it, unless it is the forced command of the key.
    Relay(String),
}

/// A way into a host.
#[derive(Clone)]
pub(crate) struct LoginCheck {
    pub(crate) target: SshTarget,
    pub(crate) password: SudoPassword,
    pub(crate) goal: LoginGoal,
}

impl LoginCheck {
    /// Logs in over a new connection, up to the goal. If ssh fails, there is one more attempt after `pause`: sshd may be
    /// restarting, or a firewall may limit the rate of connections. sudo is asked once, or it could lock the account.
    pub(crate) fn run(&self, pause: Option<Duration>, on_pause: impl FnOnce(&str)) -> Result<Login, Failure> {
        let open = || Login::open(&self.target, &self.password, Sharing::NewConnection);
        let (mut login, greeting) = match (open(), pause) {
            (Err(failure), Some(pause)) => {
                let (target, seconds) = (self.target.to_string(), pause.as_secs());
                tracing::warn!("cannot log in to {}: {failure}. Trying once more in {seconds} s", Escaped(&target));
                on_pause(&failure.to_string());
                std::thread::sleep(pause);
                open()
            }
            (result, _) => result,
        }?;
        let cache = if self.password.is_at_hand() { SudoCache::Ignored } else { SudoCache::Used };
        match (&self.goal, greeting) {
            (LoginGoal::RootShell, Greeting::Relay) => {
                Err(Failure::new(Exit::NotAllowed, "the SSH key is restricted to `mgmt deploy relay`"))
            }
            (LoginGoal::RootShell, Greeting::Shell { is_root: false, .. }) => login.become_root(cache).map(|()| login),
            (LoginGoal::Relay(start), Greeting::Shell { .. }) => login.start_relay(start).map(|()| login),
            (LoginGoal::RootShell, Greeting::Shell { .. }) | (LoginGoal::Relay(_), Greeting::Relay) => Ok(login),
        }
    }
}
