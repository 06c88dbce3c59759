//! Confirms a deploy by a new login on the canary of each group, and on the host through which the command came.

pub(super) mod choice;
mod tester;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use mgmt_agent::change::verification::RATE_LIMIT_WINDOW;
use mgmt_agent::deploy::host::login::lockout_reason;
use mgmt_agent::deploy::messages::SiteSnapshot;
use mgmt_agent::deploy::records::{HostStage, LoginState, RolloutState};
use mgmt_agent::deploy::signed::command::DeployDecision;
use mgmt_agent::deploy::signed::manifest::DeployManifest;
use mgmt_agent::deploy::signed::text::Signed;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use tokio::time::Instant;

use crate::login::check::LoginCheck;
use crate::parallel::in_parallel;

use super::session::SiteSession;

use choice::{GROUPS_MAX, KnownLogins};
use tester::{LoginOutcome, LoginTester};

/// How long a command that ends waits until the hosts know that.
const LEAVE_WAIT: Duration = Duration::from_secs(1);

struct RunningTest {
    host: String,
    check: LoginCheck,
    leaves: Arc<AtomicBool>,
    ending: mpsc::Receiver<LoginOutcome>,
    outcome: Option<LoginOutcome>,
}

/// The tests of one deploy, by group. When this is dropped, the hosts continue without them.
#[derive(Default)]
pub(super) struct LoginTests(BTreeMap<String, RunningTest>);

impl LoginTests {
    /// Logs in before the change, on the first candidate of each group where that works.
    pub(super) fn begin(
        candidates: &BTreeMap<String, Vec<String>>,
        logins: &KnownLogins,
        manifest: &Signed<DeployManifest>,
    ) -> Self {
        let begin = |host: &String, check: LoginCheck, pause| {
            let (tester, (sender, ending)) =
                (LoginTester::begin(host, check.clone(), manifest, pause)?, mpsc::channel());
            let leaves = tester.leave_flag();
            // It is not joined: the command must be able to end while ssh waits.
            let thread = std::thread::Builder::new().spawn(move || sender.send(tester.run()));
            thread.map_err(|error| Failure::new(Exit::Unavailable, error))?;
            Ok(RunningTest { host: host.clone(), check, leaves, ending, outcome: None })
        };
        let tests = in_parallel(candidates, |(group, hosts)| {
            let mut pause = Some(RATE_LIMIT_WINDOW);
            let test = hosts.iter().find_map(|host| {
                let warn = |failure: Failure| {
                    tracing::warn!(
                        "SSH login will not be tested on {}, because it already fails before the deploy: {failure}",
                        Escaped(host)
                    );
                };
                begin(host, logins.check(host)?, pause.take()).map_err(warn).ok()
            });
            Some((group.clone(), test?))
        });
        Self(tests.into_iter().flatten().collect())
    }

    /// For a deploy that continues: the tests of the hosts that have not had their turn. Where a chosen host has had its
    /// turn without a login, the leader knows no other one to wait for, so all the rest are tested.
    pub(super) fn resume(session: &SiteSession, logins: &KnownLogins) -> Result<Self, Failure> {
        let (rollout, hosts) = (&session.snapshot.rollout, &session.snapshot.hosts);
        let offer = |name: &String| hosts.get(name)?.report.offer_of(rollout.number);
        if let Some(host) =
            hosts.keys().find(|name| offer(name).is_some_and(|it| it.notes.login == Some(LoginState::Lost)))
        {
            let why = format!("cannot continue: version {} broke SSH login on {}", rollout.number, Escaped(host));
            return Err(Failure::new(Exit::DeployStopped, lockout_reason(&why)));
        }
        let has_begun =
            |name: &&String| offer(name).is_some_and(|it| !matches!(it.stage, HostStage::Planned | HostStage::Waiting));
        let (begun, open): (Vec<_>, Vec<_>) = rollout.logins.hosts.values().partition(has_begun);
        let is_unproven = begun.into_iter().filter_map(offer).any(|it| it.notes.login != Some(LoginState::Works));
        // While a deploy is stopped, the hosts that lack its version do not report their group.
        let rest = hosts.keys().filter(|name| is_unproven && !has_begun(name));
        let entry = logins.entry_host().filter(|name| hosts.contains_key(*name) && !has_begun(name));
        let candidates = open
            .into_iter()
            .chain(entry)
            .chain(rest.take(GROUPS_MAX))
            .map(|host| (host.clone(), vec![host.clone()]))
            .collect();
        Ok(Self::begin(&candidates, logins, &session.version(rollout.number)?.0))
    }

    pub(super) fn hosts(&self) -> BTreeMap<String, String> {
        self.0.iter().map(|(group, test)| (group.clone(), test.host.clone())).collect()
    }

    pub(super) fn unfinished(&self) -> impl Iterator<Item = &String> {
        self.0.values().filter(|test| test.outcome.is_none()).map(|test| &test.host)
    }

    /// Logs in to the hosts that have gone back. That restores files and services, but not, say, the shell of an account.
    pub(super) fn check_returns(&self, SiteSnapshot { rollout, hosts, .. }: &SiteSnapshot) {
        let is_back = |test: &&RunningTest| {
            let offer = hosts.get(&test.host).and_then(|host| host.report.offer_of(rollout.number));
            offer.is_some_and(|offer| offer.stage == HostStage::RolledBack)
        };
        in_parallel(self.0.values().filter(is_back).map(|test| (&test.host, &test.check)), |(host, check)| {
            if let Err(failure) = check.run(None, |_| ()) {
                let remedy =
                    "Through another host, deploy a version that reverses what the plan listed as `cannot be undone`";
                tracing::error!("{} rolled back, but you are still locked out: {failure}. {remedy}", Escaped(host));
            }
        });
    }

    /// Enters the results into a new snapshot. Takes the version back if a host cannot be told of a loss.
    /// Returns the hosts that have the version, and whose result is missing.
    pub(super) fn review(&mut self, session: &mut SiteSession) -> BTreeSet<String> {
        let (mut open, mut must_abort, number) = (BTreeSet::new(), false, session.snapshot.rollout.number);
        for test in self.0.values_mut() {
            let is_new = test.outcome.is_none();
            test.outcome = test.outcome.take().or_else(|| test.ending.try_recv().ok());
            let offer = session.snapshot.hosts.get_mut(&test.host).and_then(|host| host.report.offer.as_mut());
            let Some(offer) = offer.filter(|offer| offer.number == number) else { continue };
            let has_version = matches!(offer.stage, HostStage::Applying | HostStage::Verifying | HostStage::Verified);
            match &test.outcome {
                None => open.extend(has_version.then(|| test.host.clone())),
                Some(LoginOutcome::Ended(state)) => offer.notes.login = state.or(offer.notes.login),
                // A session that was lost before the trial says nothing about the version.
                Some(LoginOutcome::Untold(_)) if !has_version || offer.notes.login.is_none() => {
                    test.outcome = Some(LoginOutcome::Ended(None));
                }
                Some(LoginOutcome::Untold(why)) => {
                    if is_new {
                        tracing::error!(
                            "the SSH login test failed on {}: {}",
                            Escaped(&test.host),
                            lockout_reason(why)
                        );
                    }
                    (offer.notes.login, must_abort) = (Some(LoginState::Lost), must_abort || is_new);
                }
            }
        }
        if must_abort
            && session.snapshot.rollout.state != RolloutState::Done
            && let Err(failure) = session.decide(DeployDecision::RollBack)
        {
            tracing::error!("cannot roll back the version: {failure}");
        }
        open
    }
}

impl Drop for LoginTests {
    fn drop(&mut self) {
        self.0.values().for_each(|test| test.leaves.store(true, Ordering::Relaxed));
        let deadline = Instant::now() + LEAVE_WAIT;
        for test in self.0.values() {
            // A host that is not told notices the end of the session.
            test.ending.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok();
        }
    }
}
