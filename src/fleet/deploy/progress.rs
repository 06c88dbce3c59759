//! Follows a deploy, and carries out the decisions of a person about it: `stop`, `continue` and `back`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mgmt_agent::deploy::messages::{SiteHost, SiteSnapshot};
use mgmt_agent::deploy::records::{
    DeployTurn, DeployWave, HostStage, LoginState, OfferReport, TrialNotes, TurnState, Untried,
};
use mgmt_agent::deploy::signed::command::DeployDecision;
use mgmt_agent::deploy::signed::manifest::DeployPolicy;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_agent::run::signals::ProcessSignals;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use mgmt_base::plural::{counted, some_of};
use mgmt_base::time::rough_duration;
use mgmt_site::host_choice::HostLabels;
use serde::Serialize;
use tokio::time::Instant;

use crate::console::Console;
use crate::options::OperatorArgs;

use super::findings::{AccessFindings, closed_port_text, is_off, untried_line};
use super::logins::LoginTests;
use super::logins::choice::KnownLogins;
use super::session::SiteSession;

/// The delay between two questions: the first, and more for each host.
const POLL_INTERVAL: Duration = Duration::from_millis(150);
const POLL_INTERVAL_PER_HOST: Duration = Duration::from_millis(2);
/// After a failure, each question is a new login. Quicker ones would keep a limit on their rate in force.
const RECONNECT_DELAYS: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(8), Duration::from_secs(16)];
/// How long watching continues without an agent. A host that has cut the command off is back by then.
const SILENCE_MAX: Duration = Duration::from_secs(90);
/// How long it waits for hosts that go back.
const PATIENCE: Duration = Duration::from_secs(60);
pub const NO_MAJORITY: &str =
    "no majority of the masters answers: this is the last known state, and no further host begins. See `mgmt doctor`";

pub fn runs(host: &SiteHost) -> Option<u64> {
    host.report.runs.map(|(number, _)| number)
}

/// A host that waits for a secret has taken the version, and is not right with it.
pub fn is_good(host: &SiteHost, number: u64) -> bool {
    runs(host) == Some(number) && host.report.offer_of(number).is_none_or(|offer| offer.stage != HostStage::Waits)
}

/// The hosts that run the newest version, and all hosts.
pub fn good_hosts(snapshot: &SiteSnapshot) -> (usize, usize) {
    (snapshot.hosts.values().filter(|host| is_good(host, snapshot.turn.number)).count(), snapshot.hosts.len())
}

fn untried(snapshot: &SiteSnapshot) -> impl Iterator<Item = (&String, &Untried)> {
    snapshot.hosts.iter().filter_map(|(name, host)| Some((name, &host.report.offer_of(snapshot.turn.number)?.untried)))
}

/// The last line of a deploy or a status: how many hosts do not run the newest version, and what was not tried.
pub fn show_missing(snapshot: &SiteSnapshot, console: &dyn Console) -> Result<(), Failure> {
    let ((good, hosts), number) = (good_hosts(snapshot), snapshot.turn.number);
    let taken = snapshot.hosts.values().filter(|host| runs(host) == Some(number)).count();
    let (missing, hosts) = (hosts - taken, counted(hosts as u64, "host"));
    let verb = if missing == 1 { "does" } else { "do" };
    let missing = (number > 0 && missing > 0).then(|| format!("{missing} of {hosts} {verb} not run {number}"));
    let waiting = match taken - good {
        0 => None,
        1 => Some(format!("1 of {hosts} has taken {number}, and waits")),
        count => Some(format!("{count} of {hosts} have taken {number}, and wait")),
    };
    let parts: Vec<_> = missing.into_iter().chain(waiting).chain(untried_line(untried(snapshot))).collect();
    if parts.is_empty() { Ok(()) } else { console.line(&parts.join("; ")) }
}

/// The exit code of `--require-all`.
pub fn exit_for_all(snapshot: &SiteSnapshot) -> Exit {
    let ((good, hosts), is_done) = (good_hosts(snapshot), snapshot.turn.state == TurnState::Done);
    if is_done && good > 0 && good == hosts && !snapshot.is_unconfirmed { Exit::Done } else { Exit::DeployStopped }
}

/// What a host does with a version, after its name.
pub fn describe_offer(offer: &OfferReport) -> String {
    let OfferReport { number, why, .. } = offer;
    let awaits = offer.notes.awaits.as_ref().map(|it| format!("; it waits for {it}")).unwrap_or_default();
    match offer.stage {
        HostStage::Waits => format!("waits with {number}: {why}"),
        HostStage::Has => format!("has {number}, and waits for its turn"),
        HostStage::Takes => format!("takes {number}{awaits}"),
        HostStage::Watched => format!("has taken {number}, and is being watched{awaits}"),
        HostStage::Good => format!("is good with {number}"),
        HostStage::Returns => format!("goes back from {number} {why}"),
        HostStage::Back => format!("went back from {number} {why}"),
    }
}

/// Why a host does not run the newest version, if there is more to say than that its turn has not come.
pub fn remark(host: &SiteHost) -> Option<String> {
    match &host.report.offer {
        _ if is_off(host) => Some(format!("has been off for {}", rough_duration(host.silent_ms.unwrap_or(0)))),
        Some(offer) if ![HostStage::Good, HostStage::Has].contains(&offer.stage) => Some(describe_offer(offer)),
        _ => None,
    }
}

pub fn headline(snapshot: &SiteSnapshot) -> String {
    let (turn, (good, hosts)) = (&snapshot.turn, good_hosts(snapshot));
    let (number, why, share) = (turn.number, &turn.why, format!("{good} of {}", counted(hosts as u64, "host")));
    match turn.state {
        TurnState::Done if number == 0 => "no version yet".to_owned(),
        TurnState::Done => format!("{number} is done: {share}"),
        TurnState::Open => format!("{number} is under way: {share}"),
        TurnState::Halted => format!("{number} is halted at {share}: {why}"),
        TurnState::Stopped => format!("{number} stopped at {share}: {why}"),
    }
}

/// What `--json` prints: the newest deploy, and each host.
#[derive(Serialize)]
struct DeployRecord<'a> {
    site: ObeyedSite,
    number: u64,
    state: TurnState,
    wave: DeployWave,
    why: &'a str,
    done: Option<u64>,
    /// The number of hosts that do not run it.
    missing: usize,
    /// The resources that a host has not tried. Its `offer` has its own.
    untried: BTreeSet<&'a String>,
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
    let turn = &session.snapshot.turn;
    let hosts = session.snapshot.hosts.iter().map(|(name, host)| {
        let (offer, keys) = (host.report.offer.as_ref(), host.report.keys);
        (name.as_str(), HostRecord { runs: runs(host), offer, keys, labels: &host.labels, off: is_off(host) })
    });
    let status = DeployRecord {
        site: session.obeyed(),
        number: turn.number,
        state: turn.state,
        wave: turn.wave,
        why: &turn.why,
        done: turn.done,
        missing: session.snapshot.hosts.len() - good_hosts(&session.snapshot).0,
        untried: untried(&session.snapshot).flat_map(|(_, untried)| &untried.names).collect(),
        confirmed: !session.snapshot.is_unconfirmed,
        findings: AccessFindings::of(&session.snapshot),
        hosts: hosts.collect(),
    };
    to_json(status)
}

/// The last printed state of the deploy and of each host.
#[derive(Default)]
struct ShownProgress {
    turn: Option<(TurnState, DeployWave)>,
    hosts: BTreeMap<String, HostStage>,
    is_unconfirmed: bool,
    /// The notes on each host, and since when. `None` once a note is printed.
    notes: BTreeMap<(String, String), Option<Instant>>,
}

impl ShownProgress {
    fn update(&mut self, snapshot: &SiteSnapshot, console: &dyn Console) -> Result<(), Failure> {
        if !std::mem::replace(&mut self.is_unconfirmed, snapshot.is_unconfirmed) && snapshot.is_unconfirmed {
            console.line(NO_MAJORITY)?;
        }
        let (turn, mut changed) = (&snapshot.turn, BTreeMap::<_, Vec<_>>::new());
        for (name, offer) in
            snapshot.hosts.iter().filter_map(|(name, host)| Some((name, host.report.offer_of(turn.number)?)))
        {
            let stage = if offer.stage == HostStage::Watched { HostStage::Takes } else { offer.stage };
            if self.hosts.insert(name.clone(), stage) != Some(stage)
                && ![HostStage::Has, HostStage::Returns].contains(&stage)
            {
                changed
                    .entry((
                        stage == HostStage::Takes,
                        describe_offer(&OfferReport { stage, notes: TrialNotes::default(), ..offer.clone() }),
                        stage == HostStage::Good,
                    ))
                    .or_default()
                    .push(name);
            }
        }
        let ((good, hosts), is_new) =
            (good_hosts(snapshot), self.turn.replace((turn.state, turn.wave)) != Some((turn.state, turn.wave)));
        let wave = match (turn.state, turn.wave) {
            (TurnState::Halted, _) => {
                Some(format!("{}. `mgmt deploy continue` starts without a first host", headline(snapshot)))
            }
            (TurnState::Open, DeployWave::Tenth) => Some("now a tenth, with one host of each group".to_owned()),
            (TurnState::Open, DeployWave::Rest) => Some("now the rest, a quarter at a time".to_owned()),
            _ => None,
        };
        let (beginning, ended): (Vec<_>, Vec<_>) = changed.into_iter().partition(|((begins, ..), _)| *begins);
        let ended = ended.into_iter().map(|((_, text, is_good), names)| match is_good {
            true => format!("  {}: good ({good} of {hosts})", some_of(names)),
            false => format!("  {}: {text}", some_of(names)),
        });
        let beginning = beginning.into_iter().map(|((_, text, _), names)| format!("  {}: {text}", some_of(names)));
        ended.chain(wave.filter(|_| is_new)).chain(beginning).try_for_each(|line| console.line(&line))?;
        console.lines(self.new_notes(snapshot))
    }

    /// What hosts wait for, and what they have found.
    fn new_notes(&mut self, snapshot: &SiteSnapshot) -> Vec<String> {
        let (turn, mut before, mut new) =
            (&snapshot.turn, std::mem::take(&mut self.notes), BTreeMap::<_, Vec<_>>::new());
        for (name, host) in &snapshot.hosts {
            let closed = host.report.offer_of(turn.number).and_then(|offer| offer.notes.closed_mesh_port);
            for (text, delay) in
                awaited(host, turn).into_iter().chain(closed.map(|port| (closed_port_text(port), Duration::ZERO)))
            {
                let key = (name.clone(), text.clone());
                let mut since = before.remove(&key).unwrap_or_else(|| Some(Instant::now()));
                if since.take_if(|since| since.elapsed() >= delay).is_some() {
                    new.entry(text).or_default().push(name);
                }
                self.notes.insert(key, since);
            }
        }
        new.into_iter().map(|(text, names)| format!("  {}: {text}", some_of(names))).collect()
    }
}

/// Why a deploy waits for a host, and after what time that is worth a line. Older hosts do not say it themselves.
fn awaited(host: &SiteHost, turn: &DeployTurn) -> Option<(String, Duration)> {
    const USUAL_STEP: Duration = Duration::from_secs(5);
    let offer = host.report.offer_of(turn.number);
    let has_permit = host.permit.as_ref().is_some_and(|permit| permit.number == turn.number && permit.is_open);
    let text = match offer.map(|offer| offer.stage) {
        Some(HostStage::Takes | HostStage::Watched) if is_off(host) => "does not answer; it goes back if it is cut off",
        _ if let Some(own) = offer.and_then(|offer| offer.notes.awaits.as_ref()) => {
            return Some((format!("waits for {own}"), Duration::ZERO));
        }
        Some(HostStage::Takes) => "waits for its resources",
        Some(HostStage::Watched) => "waits for the end of its soak",
        Some(HostStage::Returns) => "goes back",
        _ if is_off(host) || turn.state != TurnState::Open => return None,
        Some(HostStage::Has) if has_permit => "begins when its checks pass, and the version is as old as one soak",
        None => "has not fetched and planned the version yet",
        Some(_) => return None,
    };
    Some((text.to_owned(), USUAL_STEP))
}

/// Whether a host is still changing its version, this long after the deploy has ended.
fn is_moving(host: &SiteHost, turn: &DeployTurn, ended_for: Duration, requires_all: bool) -> bool {
    let (stage, is_recent) = (host.report.offer.as_ref().map(|offer| offer.stage), ended_for < PATIENCE);
    let is_on_trial = matches!(stage, Some(HostStage::Takes | HostStage::Watched));
    let catches_up = match host.report.offer_of(turn.number).map(|offer| offer.stage) {
        Some(HostStage::Waits | HostStage::Good | HostStage::Back) => false,
        _ if is_on_trial => ended_for < DeployPolicy::default().limit(),
        _ => is_recent && runs(host) != Some(turn.number),
    };
    let goes_back =
        stage == Some(HostStage::Returns) || (turn.back.is_some() && (is_on_trial || runs(host) > turn.done));
    !is_off(host) && ((goes_back && is_recent) || (requires_all && turn.state == TurnState::Done && catches_up))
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
    let mut failures = 0_usize;
    loop {
        let result = session.refresh();
        let is_current = result.is_ok() && session.snapshot.turn.number == number;
        let testing = if is_current { tests.review(session) } else { BTreeSet::new() };
        failures = if result.is_err() && session.link.is_remote() { failures + 1 } else { 0 };
        let (snapshot, turn) = (&session.snapshot, &session.snapshot.turn);
        match result {
            Err(failure) if answered_at.elapsed() > SILENCE_MAX => {
                return Err(Failure::new(failure.exit, format!("{}; {}", failure.message, continues(number, &tests))));
            }
            // The first one may be from a ^C, which ends ssh too.
            Err(failure) if failures == 2 => tracing::warn!("{}; trying again", failure.message),
            Err(_) => {}
            Ok(()) if turn.number > number => {
                return Err(Failure::new(
                    Exit::TryAgain,
                    format!("{number} was replaced by {}: see `mgmt deploy show`", turn.number),
                ));
            }
            // This member may be a moment behind the leader.
            Ok(()) if turn.number < number && answered_at.elapsed() < PATIENCE => {}
            Ok(()) => {
                answered_at = Instant::now();
                shown.update(snapshot, console)?;
                under_way_at = if turn.state.is_under_way() { answered_at } else { under_way_at };
                let waits = |host| number > 0 && is_moving(host, turn, under_way_at.elapsed(), requires_all);
                let is_testing = testing.iter().any(|name| !is_off(&snapshot.hosts[name]));
                if !turn.state.is_under_way() && !is_testing && !snapshot.hosts.values().any(waits) {
                    return conclude(session, requires_all, console).inspect(|_| tests.check_returns(snapshot));
                }
            }
        }
        let delay =
            POLL_INTERVAL + POLL_INTERVAL_PER_HOST * u32::try_from(snapshot.hosts.len()).unwrap_or(1000).min(1000);
        let delay = RECONNECT_DELAYS.into_iter().take(failures).next_back().unwrap_or(delay);
        if runtime.block_on(async { tokio::time::timeout(delay, signals.next()).await }).is_ok() {
            return Err(Failure::new(
                Exit::TryAgain,
                format!("only the watching has ended; {}", continues(number, &tests)),
            ));
        }
    }
}

fn continues(number: u64, tests: &LoginTests) -> String {
    let open = Some(some_of(tests.unfinished())).filter(|hosts| !hosts.is_empty());
    let open = open.map(|hosts| format!(". From now on, the login is not tested on {hosts}")).unwrap_or_default();
    format!(
        "the deploy of {number} continues: `mgmt deploy status --follow` shows it, `mgmt deploy stop` stops it{open}"
    )
}

fn conclude(session: &SiteSession, requires_all: bool, console: &dyn Console) -> Result<Exit, Failure> {
    let (snapshot, turn) = (&session.snapshot, &session.snapshot.turn);
    let exit = if turn.state == TurnState::Done && !requires_all { Exit::Done } else { exit_for_all(snapshot) };
    let findings = AccessFindings::of(snapshot);
    let exit = if findings.has_lockout() { Exit::DeployStopped } else { exit };
    console.record(deploy_record(session))?;
    console.lines(findings.lines())?;
    console.line(&headline(snapshot))?;
    let others = || snapshot.hosts.iter().filter(|(_, host)| !is_good(host, turn.number));
    if turn.state == TurnState::Done {
        return others()
            .filter(|_| turn.number > 0)
            .try_for_each(|(name, host)| {
                console.line(&format!("late: {name} {}", remark(host).unwrap_or_else(|| "takes it now".to_owned())))
            })
            .and_then(|()| show_missing(snapshot, console))
            .map(|()| exit);
    }
    let untouched = others().filter(|(_, host)| {
        runs(host) != Some(turn.number)
            && host
                .report
                .offer_of(turn.number)
                .is_none_or(|offer| [HostStage::Has, HostStage::Waits].contains(&offer.stage))
    });
    if let count @ 1.. = untouched.count() {
        console.line(&format!("{} never had it", counted(count as u64, "host")))?;
    }
    let rollback = turn.done.map_or(String::new(), |done| format!(", or run `mgmt deploy rollback {done}`"));
    console.line(&format!("Next: deploy a corrected version{rollback}"))?;
    if turn.back.is_none() {
        let mut offers = snapshot.hosts.values().filter_map(|host| host.report.offer_of(turn.number));
        let has_lockout = offers.any(|it| it.notes.login == Some(LoginState::Lost));
        let onward = if has_lockout { "" } else { "; `mgmt deploy continue` gives it to the rest anyway" };
        console.line(&format!("`mgmt deploy back` takes this one from the hosts that have it{onward}"))?;
    }
    show_missing(snapshot, console).map(|()| exit)
}

/// The leader refuses the decision if another deploy has begun while the operator was asked.
pub fn back(operator: &OperatorArgs, yes: bool, console: &dyn Console) -> Result<Exit, Failure> {
    let session = SiteSession::open(operator, None)?;
    let SiteSnapshot { turn, hosts, .. } = &session.snapshot;
    // Otherwise there is nothing to take back, and the refusal says why.
    if turn.number > 0 && turn.state != TurnState::Done && turn.back.is_none() {
        let is_on_trial = |offer: &OfferReport| matches!(offer.stage, HostStage::Takes | HostStage::Watched);
        let ahead =
            hosts.iter().filter(|(_, host)| runs(host) > turn.done || host.report.offer.iter().any(is_on_trial));
        let target = turn.done.map_or_else(|| "no version".to_owned(), |done| format!("version {done}"));
        console.note(&match &*some_of(ahead.map(|(name, _)| name)) {
            "" => format!("no host runs version {} now, and none will take it", turn.number),
            names => format!("back to {target}, without the files that later ones have added: {names}"),
        });
        console.confirm(&format!("Take version {} of {} back?", turn.number, session.known.site.name), yes)?;
    }
    decide(session, DeployDecision::Back, console)
}

pub fn decide(mut session: SiteSession, decision: DeployDecision, console: &dyn Console) -> Result<Exit, Failure> {
    let (number, resumes) = (session.snapshot.turn.number, decision == DeployDecision::Continue);
    let tests =
        if resumes { LoginTests::resume(&session, &KnownLogins::find(&session)?)? } else { LoginTests::default() };
    session.decide(decision)?;
    match decision {
        DeployDecision::Continue => follow_with_logins(&mut session, number, tests, false, console),
        DeployDecision::Back => {
            follow(&mut session, number, false, console)?;
            let remaining: Vec<_> = session
                .snapshot
                .hosts
                .iter()
                .filter(|(_, host)| runs(host) > session.snapshot.turn.done)
                .map(|(name, _)| name)
                .collect();
            let failure = Failure::new(
                Exit::DeployStopped,
                format!(
                    "a version that is not done still runs on {}: a host goes back when the signed command arrives there",
                    some_of(&remaining)
                ),
            );
            if remaining.is_empty() { Ok(Exit::Done) } else { Err(failure) }
        }
        DeployDecision::Stop => {
            session.refresh()?;
            console.line(&headline(&session.snapshot))?;
            console.line("Hosts that have begun finish their trial. Next: `mgmt deploy continue`, `mgmt deploy back`, or a new version").map(|()| Exit::Done)
        }
    }
}
