//! The last lines of a deploy: the counts of hosts, and the commands that would change something. Pure.

use std::collections::BTreeSet;

use mgmt_agent::deploy::messages::{SiteHost, SiteSnapshot};
use mgmt_agent::deploy::records::{HostStage, LoginState, RolloutState};
use mgmt_base::plural::{counted, some_of};

use crate::console::{StatusLine, Tone};
use crate::deploy::findings::is_off;

use super::state::{is_ahead, is_verified, remark, runs, verified_hosts};

#[derive(Clone, Copy, PartialEq, Eq)]
enum HostResult {
    Updated,
    Waiting,
    InProgress,
    RollingBack,
    RolledBack,
    NotStarted,
}

const RESULT_LABELS: [(HostResult, &str); 6] = [
    (HostResult::Updated, "updated"),
    (HostResult::Waiting, "applied but waiting"),
    (HostResult::InProgress, "in progress"),
    (HostResult::RollingBack, "rolling back"),
    (HostResult::RolledBack, "rolled back"),
    (HostResult::NotStarted, "not started"),
];

fn result_of(host: &SiteHost, number: u64) -> HostResult {
    match host.report.offer_of(number).map(|offer| offer.stage) {
        Some(HostStage::RollingBack) => HostResult::RollingBack,
        _ if is_verified(host, number) => HostResult::Updated,
        _ if runs(host) == Some(number) => HostResult::Waiting,
        Some(HostStage::Applying | HostStage::Verifying) => HostResult::InProgress,
        Some(HostStage::RolledBack) => HostResult::RolledBack,
        _ => HostResult::NotStarted,
    }
}

fn hosts_with<'s>(snapshot: &'s SiteSnapshot, results: &[HostResult]) -> Vec<&'s str> {
    let hosts = snapshot.hosts.iter().filter(|(_, host)| results.contains(&result_of(host, snapshot.rollout.number)));
    hosts.map(|(name, _)| name.as_str()).collect()
}

pub(super) fn totals(snapshot: &SiteSnapshot) -> StatusLine {
    let (number, (good, hosts)) = (snapshot.rollout.number, verified_hosts(snapshot));
    let counts = RESULT_LABELS.into_iter().filter_map(|(result, label)| {
        let count = hosts_with(snapshot, &[result]).len();
        (count > 0 || result == HostResult::Updated).then(|| format!("{count} {label}"))
    });
    let versions = Vec::from_iter(snapshot.hosts.values().map(runs).collect::<BTreeSet<_>>());
    let unsettled = hosts_with(snapshot, &[HostResult::Waiting, HostResult::InProgress, HostResult::RollingBack]);
    let state = match versions[..] {
        [Some(version)] if unsettled.is_empty() => format!("All hosts run version {version}"),
        _ => format!("Version {number} is on {good} of {}", counted(hosts as u64, "host")),
    };
    let (tone, mark) = match snapshot.rollout.state {
        RolloutState::Done => (if good == hosts { Tone::Success } else { Tone::Warning }, "Deploy complete"),
        _ if snapshot.rollout.awaits_operator() => (Tone::Active, "Deploy waiting"),
        _ => (Tone::Failure, "Deploy stopped"),
    };
    StatusLine::new(tone, mark, format!(": {}. {state}.", counts.collect::<Vec<_>>().join(", ")))
}

fn is_held_up(host: &SiteHost) -> bool {
    host.report.offer.as_ref().is_some_and(|offer| offer.stage == HostStage::Waiting)
}

/// Why hosts were not updated, unless a `FAILED` line has said so.
pub(super) fn reasons(snapshot: &SiteSnapshot) -> Vec<String> {
    let rollout = &snapshot.rollout;
    if rollout.state == RolloutState::Done {
        let late = snapshot.hosts.iter().filter(|(_, host)| !is_verified(host, rollout.number));
        let text = |host| remark(host).unwrap_or_else(|| "is catching up now".to_owned());
        let mut lines: Vec<_> =
            late.clone().map(|(name, host)| format!("Not updated: {name} {}", text(host))).collect();
        if late.clone().any(|(_, host)| is_off(host)) {
            lines.push("Offline hosts catch up automatically when they return.".to_owned());
        }
        if late.into_iter().any(|(_, host)| !is_off(host) && is_held_up(host)) {
            lines.push("Waiting hosts catch up only after you fix the cause.".to_owned());
        }
        return lines;
    } else if rollout.awaits_operator() {
        return Vec::new();
    }
    let failed = hosts_with(snapshot, &[HostResult::RollingBack, HostResult::RolledBack]);
    let is_shown = rollout.why.split_once(' ').is_some_and(|(subject, _)| failed.contains(&subject));
    Vec::from_iter((!is_shown).then(|| format!("Reason: {}", rollout.why)))
}

/// What to do about a stopped or waiting deploy. Only a version that is signed with the current keys can continue.
pub(super) fn advice(snapshot: &SiteSnapshot, has_current_keys: bool) -> Vec<String> {
    let SiteSnapshot { rollout, hosts, .. } = snapshot;
    if rollout.state == RolloutState::Done || rollout.abort.is_some() {
        return Vec::new();
    }
    let mut offers = hosts.values().filter_map(|host| host.report.offer_of(rollout.number));
    let has_lockout = offers.any(|offer| offer.notes.login == Some(LoginState::Lost));
    let can_succeed = |host: &SiteHost| match result_of(host, rollout.number) {
        HostResult::Updated | HostResult::InProgress => true,
        HostResult::NotStarted => host.permit.as_ref().is_none_or(|it| it.number != rollout.number || it.is_open),
        HostResult::Waiting | HostResult::RollingBack | HostResult::RolledBack => false,
    };
    let can_continue = has_current_keys && !has_lockout && hosts.values().any(can_succeed);
    let has_passed = !hosts_with(snapshot, &[HostResult::Updated]).is_empty();
    let is_spared =
        |name: &String| hosts.get(name).is_some_and(|it| result_of(it, rollout.number) == HostResult::NotStarted);
    let onward = match &*some_of(hosts_with(snapshot, &[HostResult::RollingBack, HostResult::RolledBack])) {
        _ if rollout.awaits_operator() => "To update the remaining hosts, run `mgmt deploy continue`.".to_owned(),
        _ if can_continue && rollout.last_serving.iter().any(is_spared) => {
            "Bring another host back into service, and then run `mgmt deploy continue`. Continuing now causes the outage.".to_owned()
        }
        "" if can_continue => "Deploy a new version, or resume with `mgmt deploy continue`.".to_owned(),
        // If the version failed on every host that tried it, continuing would only spread the mistake.
        _ if !can_continue || !has_passed => "Fix the error and deploy again.".to_owned(),
        failed => format!(
            "Fix the error and deploy again, or run `mgmt deploy continue` to finish deploying version {} without \
             {failed}.",
            rollout.number
        ),
    };
    let ahead = some_of(hosts.iter().filter(|(_, host)| is_ahead(host, rollout)).map(|(name, _)| name));
    let back = (!ahead.is_empty()).then(|| format!("To roll back {ahead}, run `mgmt deploy abort`."));
    [onward].into_iter().chain(back).collect()
}
