//! Follows a deploy, and carries out the decisions of a person about it: `stop`, `continue` and `abort`.

mod host_lines;
mod state;
mod summary;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mgmt_agent::deploy::messages::{SiteHost, SiteSnapshot};
use mgmt_agent::deploy::records::{DeployWave, HostStage, OfferReport, Rollout, RolloutState, Unverified};
use mgmt_agent::deploy::signed::command::DeployDecision;
use mgmt_agent::deploy::signed::manifest::DeployPolicy;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_agent::restored_access::rollback_warning;
use mgmt_agent::run::signals::ProcessSignals;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use mgmt_base::plural::{counted, some_of};
use mgmt_site::host_choice::HostLabels;
use serde::Serialize;
use tokio::time::Instant;

use crate::console::{Console, StatusLine, Tone};
use crate::options::OperatorArgs;

use super::findings::{
    AccessFindings, already_failing_line, excused_line, is_off, pending_revocation_line, unverified_line,
};
use super::logins::LoginTests;
use super::logins::choice::KnownLogins;
use super::members::check_members;
use super::session::SiteSession;

use host_lines::ShownProgress;
use state::is_ahead;
pub use state::{NO_QUORUM, describe_offer, headline, is_in_headline, is_verified, remark, runs, verified_hosts};

/// The delay between two questions: the first, and more for each host.
const POLL_INTERVAL: Duration = Duration::from_millis(150);
const POLL_INTERVAL_PER_HOST: Duration = Duration::from_millis(2);
/// After a failure, each question is a new login. Quicker ones would keep a limit on their rate in force.
const RECONNECT_DELAYS: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(8), Duration::from_secs(16)];
/// How long watching continues without an agent. A host that has cut the command off is back by then.
const SILENCE_MAX: Duration = Duration::from_secs(90);
/// How long it waits for hosts that go back.
const PATIENCE: Duration = Duration::from_secs(60);
/// A host that was off can report its rollback a moment before the leader counts it as up again.
const RETURN_DELAY_MAX: Duration = Duration::from_secs(10);

fn unverified(snapshot: &SiteSnapshot) -> impl Iterator<Item = (&String, &Unverified)> {
    snapshot
        .hosts
        .iter()
        .filter_map(|(name, host)| Some((name, &host.report.offer_of(snapshot.rollout.number)?.unverified)))
}

/// The last line of a status: how many hosts do not run the newest version, and what was not tried.
pub fn show_missing(snapshot: &SiteSnapshot, console: &dyn Console) -> Result<(), Failure> {
    let ((good, hosts), number) = (verified_hosts(snapshot), snapshot.rollout.number);
    let taken = snapshot.hosts.values().filter(|host| runs(host) == Some(number)).count();
    let (missing, hosts) = (hosts - taken, counted(hosts as u64, "host"));
    let verb = if missing == 1 { "does" } else { "do" };
    // The headline already says that no host has it.
    let missing = (taken > 0 && missing > 0).then(|| format!("{missing} of {hosts} {verb} not run version {number}"));
    let waiting = match taken - good {
        0 => None,
        1 => Some(format!("1 of {hosts} applied version {number}, but is waiting")),
        count => Some(format!("{count} of {hosts} applied version {number}, but are waiting")),
    };
    let parts: Vec<_> = missing.into_iter().chain(waiting).chain(unverified_line(unverified(snapshot))).collect();
    console.marked_lines(result_warnings(snapshot))?;
    if parts.is_empty() { Ok(()) } else { console.line(&parts.join("; ")) }
}

fn result_warnings(snapshot: &SiteSnapshot) -> Vec<String> {
    let failures = [excused_line(unverified(snapshot)), already_failing_line(unverified(snapshot))];
    failures.into_iter().flatten().chain(pending_revocation_line(snapshot)).collect()
}

/// The exit code of `--require-all`.
pub fn exit_for_all(snapshot: &SiteSnapshot) -> Exit {
    let ((good, hosts), is_done) = (verified_hosts(snapshot), snapshot.rollout.state == RolloutState::Done);
    if is_done && good > 0 && good == hosts && !snapshot.is_unconfirmed { Exit::Done } else { Exit::DeployStopped }
}

/// The headline after the site's name, coloured by the state of the deploy.
pub fn site_headline(session: &SiteSession) -> StatusLine {
    let tone = match session.snapshot.rollout.state {
        RolloutState::Done => Tone::Success,
        RolloutState::InProgress => Tone::Active,
        RolloutState::Halted => Tone::Warning,
        RolloutState::Stopped => Tone::Failure,
    };
    let prefix = format!("{}: ", session.known.site.name);
    StatusLine { prefix, ..StatusLine::new(tone, &headline(&session.snapshot), String::new()) }
}

/// What `--json` prints: the newest deploy, and each host.
#[derive(Serialize)]
struct DeployRecord<'a> {
    site: ObeyedSite,
    number: u64,
    state: RolloutState,
    wave: DeployWave,
    why: &'a str,
    /// Whether the deploy is in progress, but waits for `mgmt deploy continue`.
    waiting: bool,
    done: Option<u64>,
    /// The number of hosts that do not run it.
    missing: usize,
    /// The resources that a host has not tried. Its `offer` has its own.
    #[serde(rename = "untried")]
    unverified: BTreeSet<&'a String>,
    /// Whether a majority of the masters has confirmed this state.
    confirmed: bool,
    #[serde(flatten)]
    findings: AccessFindings<'a>,
    hosts: BTreeMap<&'a str, HostRecord<'a>>,
}

#[derive(Serialize)]
struct HostRecord<'a> {
    runs: Option<u64>,
    offer: Option<&'a OfferReport>,
    keys: u32,
    labels: &'a HostLabels,
    off: bool,
}

pub fn deploy_record(session: &SiteSession) -> serde_json::Value {
    let rollout = &session.snapshot.rollout;
    let hosts = session.snapshot.hosts.iter().map(|(name, host)| {
        let (offer, keys) = (host.report.offer.as_ref(), host.report.keys);
        (name.as_str(), HostRecord { runs: runs(host), offer, keys, labels: &host.labels, off: is_off(host) })
    });
    let status = DeployRecord {
        site: session.obeyed(),
        number: rollout.number,
        state: rollout.state,
        wave: rollout.wave,
        why: &rollout.why,
        waiting: rollout.awaits_operator(),
        done: rollout.done,
        missing: session.snapshot.hosts.len() - verified_hosts(&session.snapshot).0,
        unverified: unverified(&session.snapshot).flat_map(|(_, unverified)| &unverified.names).collect(),
        confirmed: !session.snapshot.is_unconfirmed,
        findings: AccessFindings::of(&session.snapshot),
        hosts: hosts.collect(),
    };
    to_json(status)
}

/// Whether a host is still changing its version, this long after the deploy has ended.
fn is_moving(host: &SiteHost, rollout: &Rollout, ended_for: Duration, requires_all: bool) -> bool {
    let (stage, is_recent) = (host.report.offer.as_ref().map(|offer| offer.stage), ended_for < PATIENCE);
    let is_verifying = matches!(stage, Some(HostStage::Applying | HostStage::Verifying));
    let catches_up = match host.report.offer_of(rollout.number).map(|offer| offer.stage) {
        Some(HostStage::Waiting | HostStage::Verified | HostStage::RolledBack) => false,
        _ if is_verifying => ended_for < DeployPolicy::default().limit(),
        _ => is_recent && runs(host) != Some(rollout.number),
    };
    let is_rolling_back = stage == Some(HostStage::RollingBack)
        || (rollout.abort.is_some() && (is_verifying || runs(host) > rollout.done));
    if is_off(host) {
        let reports_rollback =
            host.report.offer_of(rollout.number).is_some_and(|offer| offer.stage == HostStage::RollingBack);
        return reports_rollback && ended_for < RETURN_DELAY_MAX;
    }
    (is_rolling_back && is_recent) || (requires_all && rollout.state == RolloutState::Done && catches_up)
}

/// Shows a deploy until it has ended, and until the hosts that go back are back.
pub fn follow(
    session: &mut SiteSession,
    number: u64,
    requires_all: bool,
    console: &dyn Console,
) -> Result<Exit, Failure> {
    follow_with_logins(session, number, LoginTests::default(), requires_all, console)
}

/// The same, and until the hosts that have the version have had their logins.
pub(super) fn follow_with_logins(
    session: &mut SiteSession,
    number: u64,
    mut tests: LoginTests,
    requires_all: bool,
    console: &dyn Console,
) -> Result<Exit, Failure> {
    let runtime = mgmt_agent::run::runtime()?;
    let mut signals =
        runtime.block_on(async { ProcessSignals::listen() }).map_err(|error| Failure::new(Exit::Unavailable, error))?;
    let (mut shown, mut answered_at, mut under_way_at) = (ShownProgress::default(), Instant::now(), Instant::now());
    let (mut failures, start) = (0_usize, Instant::now());
    loop {
        let result = session.refresh();
        // Anything below may print or log.
        console.live(&[])?;
        let is_current = result.is_ok() && session.snapshot.rollout.number == number;
        let testing = if is_current { tests.review(session) } else { BTreeSet::new() };
        failures = if result.is_err() && session.link.is_remote() { failures + 1 } else { 0 };
        let (snapshot, rollout) = (&session.snapshot, &session.snapshot.rollout);
        match result {
            Err(failure) if answered_at.elapsed() > SILENCE_MAX => {
                return Err(Failure::new(failure.exit, format!("{failure}; {}", continues(number, &tests))));
            }
            // The first one may be from a ^C, which ends ssh too.
            Err(failure) if failures == 2 => tracing::warn!("{failure}; trying again"),
            Err(_) => {}
            Ok(()) if rollout.number > number => {
                return Err(Failure::new(
                    Exit::TryAgain,
                    format!("version {number} was replaced by version {}: see `mgmt deploy show`", rollout.number),
                ));
            }
            // This member may be a moment behind the leader.
            Ok(()) if rollout.number < number && answered_at.elapsed() < PATIENCE => {}
            Ok(()) => {
                answered_at = Instant::now();
                shown
                    .update(snapshot, start.elapsed(), console.is_live())
                    .iter()
                    .try_for_each(|it| console.status(it))?;
                let is_running = rollout.state.is_under_way() && !rollout.awaits_operator();
                under_way_at = if is_running { answered_at } else { under_way_at };
                let waits = |host| number > 0 && is_moving(host, rollout, under_way_at.elapsed(), requires_all);
                let is_testing = testing.iter().any(|name| !is_off(&snapshot.hosts[name]));
                if !is_running && !is_testing && !snapshot.hosts.values().any(waits) {
                    return conclude(session, requires_all, console).inspect(|_| tests.check_returns(snapshot));
                }
                console.live(&shown.live(snapshot, start.elapsed()))?;
            }
        }
        let delay =
            POLL_INTERVAL + POLL_INTERVAL_PER_HOST * u32::try_from(snapshot.hosts.len()).unwrap_or(1000).min(1000);
        let delay = RECONNECT_DELAYS.into_iter().take(failures).next_back().unwrap_or(delay);
        if runtime.block_on(async { tokio::time::timeout(delay, signals.next()).await }).is_ok() {
            console.live(&[])?;
            return Err(Failure::new(Exit::TryAgain, format!("stopped watching; {}", continues(number, &tests))));
        }
    }
}

fn continues(number: u64, tests: &LoginTests) -> String {
    let open = Some(some_of(tests.unfinished())).filter(|hosts| !hosts.is_empty());
    let open = open.map(|hosts| format!(". SSH login will no longer be tested on {hosts}")).unwrap_or_default();
    format!(
        "the deploy of version {number} continues. Watch it with `mgmt deploy status --follow`, or stop it with \
         `mgmt deploy stop`{open}"
    )
}

fn conclude(session: &SiteSession, requires_all: bool, console: &dyn Console) -> Result<Exit, Failure> {
    let (snapshot, rollout) = (&session.snapshot, &session.snapshot.rollout);
    let is_as_planned = rollout.state == RolloutState::Done || rollout.awaits_operator();
    let exit = if is_as_planned && !requires_all { Exit::Done } else { exit_for_all(snapshot) };
    let findings = AccessFindings::of(snapshot);
    let exit = if findings.has_lockout() { Exit::DeployStopped } else { exit };
    console.record(deploy_record(session))?;
    if rollout.number == 0 {
        return console.line(&headline(snapshot)).map(|()| exit);
    }
    console.line("")?;
    console.marked_lines(findings.lines())?;
    console.marked_lines(result_warnings(snapshot))?;
    console.lines(Vec::from_iter(unverified_line(unverified(snapshot))))?;
    console.status(&summary::totals(snapshot))?;
    console.lines([summary::reasons(snapshot), advice(session)].concat()).map(|()| exit)
}

fn advice(session: &SiteSession) -> Vec<String> {
    let manifest = session.snapshot.manifests.iter().find(|it| it.number == session.snapshot.rollout.number);
    summary::advice(&session.snapshot, manifest.is_none_or(|it| it.keys == session.trust.list().version))
}

/// The leader refuses the decision if another deploy has begun while the operator was asked.
pub fn abort(operator: &OperatorArgs, yes: bool, console: &dyn Console) -> Result<Exit, Failure> {
    let session = SiteSession::open(operator, None)?;
    let SiteSnapshot { rollout, hosts, .. } = &session.snapshot;
    // Otherwise there is nothing to take back, and the refusal says why.
    if rollout.number > 0 && rollout.state != RolloutState::Done && rollout.abort.is_none() {
        let ahead = hosts.iter().filter(|(_, host)| is_ahead(host, rollout));
        let target = rollout.done.map_or_else(|| "the local graph".to_owned(), |done| format!("version {done}"));
        console.note(&match &*some_of(ahead.clone().map(|(name, _)| name)) {
            "" => format!("no host runs version {} now, and none will apply it", rollout.number),
            names => format!("{names} will roll back to {target}; files added by later versions will be removed"),
        });
        let offers = ahead.filter_map(|(_, host)| host.report.offer_of(rollout.number));
        let revoked: BTreeSet<_> = offers.flat_map(|offer| offer.notes.revokes.clone()).collect();
        if let Some(warning) = rollback_warning(&Vec::from_iter(revoked)) {
            console.note(&format!("warning: {warning}"));
        }
        console.confirm(&format!("Roll back version {} of {}?", rollout.number, session.known.site.name), yes)?;
    }
    decide(session, DeployDecision::RollBack, console)
}

pub fn decide(mut session: SiteSession, decision: DeployDecision, console: &dyn Console) -> Result<Exit, Failure> {
    let (number, resumes) = (session.snapshot.rollout.number, decision == DeployDecision::Continue);
    if resumes {
        check_members(&session)?;
    }
    let tests =
        if resumes { LoginTests::resume(&session, &KnownLogins::find(&session)?)? } else { LoginTests::default() };
    session.decide(decision)?;
    match decision {
        DeployDecision::Continue => follow_with_logins(&mut session, number, tests, false, console),
        DeployDecision::RollBack => {
            follow(&mut session, number, false, console)?;
            let remaining: Vec<_> = session
                .snapshot
                .hosts
                .iter()
                .filter(|(_, host)| runs(host) > session.snapshot.rollout.done)
                .map(|(name, _)| name)
                .collect();
            let failure = Failure::new(
                Exit::DeployStopped,
                format!(
                    "the rollback is still pending on {}: each host rolls back when it receives the command",
                    some_of(&remaining)
                ),
            );
            if remaining.is_empty() { Ok(Exit::Done) } else { Err(failure) }
        }
        DeployDecision::Stop => {
            session.refresh()?;
            console.line(&headline(&session.snapshot))?;
            console.line("Hosts that already started will finish applying and verifying the version.")?;
            console.lines(advice(&session)).map(|()| Exit::Done)
        }
    }
}
