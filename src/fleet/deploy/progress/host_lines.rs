//! The lines about hosts during a deploy: permanent ones for outcomes and notable waits, live ones for the rest. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use mgmt_agent::deploy::messages::{SiteHost, SiteSnapshot};
use mgmt_agent::deploy::records::{
    DeployWave, HostStage, OfferReport, RollbackReason, Rollout, RolloutState, VerificationWait,
};
use mgmt_base::plural::{counted, some_of};

use crate::console::{StatusLine, Tone};
use crate::deploy::findings::{closed_port_text, is_off};

use super::state::{NO_QUORUM, headline, runs, verified_hosts};

/// A step of every deploy gets a permanent line only when it takes this long.
const ROUTINE_DELAY: Duration = Duration::from_secs(30);
/// The same for a step that usually ends within a moment.
const UNUSUAL_DELAY: Duration = Duration::from_secs(5);
/// One long host name must not push all lines to the right.
const NAME_COLUMNS_MAX: usize = 20;

/// What follows a host's name: the tone, the coloured words, and the rest.
type HostEvent = (Tone, &'static str, String);

/// What has been printed. Times count from when the command began to follow the deploy.
#[derive(Default)]
pub(super) struct ShownProgress {
    is_halted: bool,
    is_unconfirmed: bool,
    /// Each host's report when it entered its stage, and when that was.
    stages: BTreeMap<String, (OfferReport, Duration)>,
    /// The waits and warnings of each host, and since when. `None` once printed.
    notes: BTreeMap<(String, HostEvent), Option<Duration>>,
}

impl ShownProgress {
    /// The new permanent lines. Hosts with the same news share one.
    pub(super) fn update(&mut self, snapshot: &SiteSnapshot, now: Duration, is_live: bool) -> Vec<StatusLine> {
        let (rollout, mut events) = (&snapshot.rollout, BTreeMap::<_, Vec<_>>::new());
        let (mut earlier_notes, share) = (std::mem::take(&mut self.notes), verified_hosts(snapshot));
        for (name, host) in &snapshot.hosts {
            let (offer, mut new) = (host.report.offer_of(rollout.number), Vec::new());
            if let Some(offer) = offer.filter(|it| self.stages.get(name).is_none_or(|(old, _)| old.stage != it.stage)) {
                let before = self.stages.insert(name.clone(), (offer.clone(), now)).map(|(before, _)| before);
                new = outcome(host, offer, before.as_ref(), rollout, share);
            }
            let closed = offer.and_then(|offer| offer.notes.closed_mesh_port).map(closed_port_text);
            let closed = closed.map(|text| ((Tone::Warning, "warning", format!(": {text}")), Duration::ZERO));
            for (event, delay) in activity(host, rollout).filter(|_| !is_live).into_iter().chain(closed) {
                let key = (name.clone(), event.clone());
                let mut since = earlier_notes.remove(&key).unwrap_or(Some(now));
                new.extend(since.take_if(|since| now >= *since + delay).map(|_| event));
                self.notes.insert(key, since);
            }
            new.into_iter().for_each(|event| events.entry(event).or_default().push(name));
        }
        let width = name_columns(snapshot);
        let mut lines: Vec<_> = events.into_iter().map(|(it, names)| host_line(&some_of(names), width, it)).collect();
        if !std::mem::replace(&mut self.is_unconfirmed, snapshot.is_unconfirmed) && self.is_unconfirmed {
            lines.insert(0, StatusLine::new(Tone::Warning, "warning", format!(": {NO_QUORUM}")));
        }
        if !std::mem::replace(&mut self.is_halted, rollout.state == RolloutState::Halted) && self.is_halted {
            let skip = ". To skip the canary instead, run `mgmt deploy continue`";
            let advice = if rollout.wave == DeployWave::Canary { skip } else { "" };
            let text = format!(": {}. The deploy resumes automatically once you fix this{advice}", headline(snapshot));
            lines.push(StatusLine::new(Tone::Warning, "warning", text));
        }
        lines
    }

    /// One line for each active host. Those that are still fetching come last, since a terminal shows only the first.
    pub(super) fn live(&self, snapshot: &SiteSnapshot, now: Duration) -> Vec<StatusLine> {
        let (mut hosts, width) = (Vec::from_iter(&snapshot.hosts), name_columns(snapshot));
        hosts.sort_by_key(|(name, _)| !self.stages.contains_key(*name));
        let line = |(name, host): (&String, _)| {
            let ((tone, mark, text), _) = activity(host, &snapshot.rollout)?;
            let elapsed = self.stages.get(name).map_or(now, |(_, since)| now.saturating_sub(*since));
            Some(host_line(name, width, (tone, mark, format!("{text} ({} s)", elapsed.as_secs()))))
        };
        hosts.into_iter().filter_map(line).collect()
    }
}

fn name_columns(snapshot: &SiteSnapshot) -> usize {
    snapshot.hosts.keys().map(String::len).max().unwrap_or(0).min(NAME_COLUMNS_MAX)
}

fn host_line(names: &str, width: usize, (tone, mark, text): HostEvent) -> StatusLine {
    StatusLine { prefix: format!("  {names:width$}  "), ..StatusLine::new(tone, mark, text) }
}

/// What to print when a host enters a stage.
fn outcome(
    host: &SiteHost,
    offer: &OfferReport,
    before: Option<&OfferReport>,
    rollout: &Rollout,
    (good, hosts): (usize, usize),
) -> Vec<HostEvent> {
    let RollbackReason { seconds, cause } = RollbackReason::decode(&offer.why);
    let time = if seconds == 0 { String::new() } else { format!(" after {seconds} s") };
    let failed = || (Tone::Failure, "FAILED", format!("  {cause}"));
    let rolled_back = |remarks: &str| {
        let target = runs(host).map_or_else(|| "its local graph".to_owned(), |number| format!("version {number}"));
        (Tone::Warning, "rolled back", format!(" to {target}{time}{remarks}"))
    };
    // The rollback appends to the cause what it could not restore.
    let remarks = before.filter(|it| it.stage == HostStage::RollingBack).and_then(|it| offer.why.strip_prefix(&it.why));
    match offer.stage {
        HostStage::Verified => {
            vec![(Tone::Success, "updated", format!(" ({good} of {})", counted(hosts as u64, "host")))]
        }
        HostStage::Waiting => vec![(Tone::Warning, "waiting", format!(": {}", offer.why))],
        HostStage::RollingBack if rollout.abort.is_none() => vec![failed()],
        HostStage::RolledBack if rollout.abort.is_some() => vec![rolled_back(&format!(": {cause}"))],
        HostStage::RolledBack if let Some(remarks) = remarks => vec![rolled_back(remarks)],
        HostStage::RolledBack => vec![failed(), rolled_back("")],
        HostStage::Planned | HostStage::Applying | HostStage::Verifying | HostStage::RollingBack => Vec::new(),
    }
}

/// What a host is doing, and after what time that is worth a permanent line.
fn activity(host: &SiteHost, rollout: &Rollout) -> Option<(HostEvent, Duration)> {
    let offer = host.report.offer_of(rollout.number);
    let has_permit = host.permit.as_ref().is_some_and(|permit| permit.number == rollout.number && permit.is_open);
    let (mark, text, delay) = match offer.map(|offer| offer.stage) {
        Some(HostStage::Applying | HostStage::Verifying) if is_off(host) => {
            ("not responding", "; rolls back automatically if cut off from the mesh", UNUSUAL_DELAY)
        }
        Some(HostStage::RollingBack) => ("rolling back", "", ROUTINE_DELAY),
        _ if let Some(awaited) = offer.and_then(|offer| offer.notes.awaits.as_ref()) => {
            return Some(match awaited {
                VerificationWait::Soak(length) => {
                    ((Tone::Active, "verifying", format!(": soak{length}")), ROUTINE_DELAY)
                }
                VerificationWait::Other(_) => ((Tone::Active, "waiting", format!(" for {awaited}")), Duration::ZERO),
            });
        }
        Some(HostStage::Applying) => ("applying", "", ROUTINE_DELAY),
        Some(HostStage::Verifying) => ("verifying", "", ROUTINE_DELAY),
        _ if is_off(host) || rollout.state != RolloutState::InProgress => return None,
        Some(HostStage::Planned) if has_permit => {
            ("starting", " once its checks pass and it has waited for one soak", ROUTINE_DELAY)
        }
        None => ("no report", " yet: fetching and planning the version, or offline", UNUSUAL_DELAY),
        Some(_) => return None,
    };
    Some(((Tone::Active, mark, text.to_owned()), delay))
}
