//! What the reports of hosts say besides their stage: who is off, what is untried, and which ways in are closed. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mgmt_agent::deploy::leader::rollout::OFF_AFTER;
use mgmt_agent::deploy::messages::{SiteHost, SiteSnapshot};
use mgmt_agent::deploy::records::{LoginState, RolloutState, Unverified};
use mgmt_base::plural::some_of;
use serde::Serialize;

pub fn is_off(host: &SiteHost) -> bool {
    host.silent_ms.is_some_and(|silent_ms| Duration::from_millis(silent_ms) >= OFF_AFTER)
}

/// Names what will run later without a way back.
pub fn unverified_line<'u>(hosts: impl Iterator<Item = (&'u String, &'u Unverified)>) -> Option<String> {
    let hosts: BTreeMap<_, _> = hosts.filter(|(_, unverified)| !unverified.names.is_empty()).collect();
    let names = some_of(hosts.values().flat_map(|unverified| &unverified.names).collect::<BTreeSet<_>>());
    let more = if hosts.values().any(|unverified| unverified.more.is_some()) { ", and others" } else { "" };
    (!hosts.is_empty()).then(|| {
        format!("unverified on {} (applied later, without automatic rollback): {names}{more}", some_of(hosts.keys()))
    })
}

/// Warns of the failures that a version passed over, because it only revokes access.
pub(super) fn excused_line<'u>(hosts: impl Iterator<Item = (&'u String, &'u Unverified)>) -> Option<String> {
    let hosts: BTreeMap<_, _> = hosts.filter(|(_, unverified)| !unverified.excused.is_empty()).collect();
    let failures = some_of(hosts.values().flat_map(|unverified| &unverified.excused).collect::<BTreeSet<_>>());
    (!hosts.is_empty()).then(|| {
        format!(
            "! verification failed on {}, but a version that only revokes access stays: {failures}",
            some_of(hosts.keys())
        )
    })
}

/// Warns of the failures that are older than the version, and that it did not fix.
pub(super) fn already_failing_line<'u>(hosts: impl Iterator<Item = (&'u String, &'u Unverified)>) -> Option<String> {
    let hosts: BTreeMap<_, _> = hosts.filter(|(_, unverified)| !unverified.already_failing.is_empty()).collect();
    let names = some_of(hosts.values().flat_map(|unverified| &unverified.already_failing).collect::<BTreeSet<_>>());
    (!hosts.is_empty())
        .then(|| format!("! not verified on {} (already failing before the deploy): {names}", some_of(hosts.keys())))
}

/// Warns that the access which the version revoked elsewhere may still be open on the hosts that it has not reached.
/// Offline and waiting hosts have no plan, so the reports of the updated hosts stand in for theirs.
pub(super) fn pending_revocation_line(snapshot: &SiteSnapshot) -> Option<String> {
    let rollout = &snapshot.rollout;
    if rollout.state == RolloutState::InProgress && !rollout.awaits_operator() {
        return None;
    }
    let mut revoked = BTreeSet::new();
    let mut outdated = Vec::new();
    for (name, host) in &snapshot.hosts {
        match host.report.runs {
            Some((number, _)) if number == rollout.number => {
                revoked.extend(host.report.offer_of(number).into_iter().flat_map(|offer| &offer.notes.revokes));
            }
            Some(_) => outdated.push(name),
            None => {}
        }
    }
    (!revoked.is_empty() && !outdated.is_empty()).then(|| {
        format!(
            "! access that version {} revokes may still be open on {}, until the version is applied there: {}",
            rollout.number,
            some_of(outdated),
            some_of(revoked)
        )
    })
}

/// Only hosts that run the version count.
#[derive(Default, Serialize)]
pub struct AccessFindings<'s> {
    login: LoginFindings<'s>,
    /// The hosts by port.
    closed_mesh_ports: BTreeMap<u16, Vec<&'s String>>,
}

#[derive(Default, Serialize)]
struct LoginFindings<'s> {
    tested: Vec<&'s String>,
    /// They have changed, and no host with their group and labels was tested.
    untested: Vec<&'s String>,
    lost: Vec<&'s String>,
    /// Those of the untested hosts whose sshd has not loaded its new configuration, by the resource that changed it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    unloaded_sshd_config: BTreeMap<&'s String, Vec<&'s String>>,
}

pub(super) fn closed_port_text(port: u16) -> String {
    format!("the version blocks the mesh's UDP port {port}")
}

/// Why a login proves nothing about a resource's change.
pub(super) fn unloaded_config_text(resource: &str) -> String {
    format!(
        "{resource} changes sshd's configuration but notifies nothing, so a lockout would show only when sshd restarts. \
         Add `notify` for the SSH service, such as `notify: svc[ssh]`"
    )
}

impl<'s> AccessFindings<'s> {
    pub fn of(snapshot: &'s SiteSnapshot) -> Self {
        let (number, mut found) = (snapshot.rollout.number, Self::default());
        let running =
            snapshot.hosts.iter().filter(|(_, host)| host.report.runs.is_some_and(|(runs, _)| runs == number));
        let offers = running.filter_map(|(name, host)| Some((name, host.report.offer_of(number)?)));
        let tested = offers.clone().filter(|(_, offer)| offer.notes.login == Some(LoginState::Works));
        let labels = |name: &String| &snapshot.hosts[name].report.labels;
        let tested_groups: BTreeSet<_> = tested.map(|(name, offer)| (&offer.group, labels(name))).collect();
        for (name, offer) in offers {
            match offer.notes.login {
                Some(LoginState::Lost) => found.login.lost.push(name),
                _ if let Some(resource) = &offer.notes.unloaded_sshd_config => {
                    found.login.untested.push(name);
                    found.login.unloaded_sshd_config.entry(resource).or_default().push(name);
                }
                Some(LoginState::Works) => found.login.tested.push(name),
                _ if offer.changes > 0 && !tested_groups.contains(&(&offer.group, labels(name))) => {
                    found.login.untested.push(name)
                }
                _ => {}
            }
            if let Some(port) = offer.notes.closed_mesh_port {
                found.closed_mesh_ports.entry(port).or_default().push(name);
            }
        }
        found
    }

    pub(super) const fn has_lockout(&self) -> bool {
        !self.login.lost.is_empty()
    }

    pub fn lines(&self) -> Vec<String> {
        let LoginFindings { tested, untested, lost, unloaded_sshd_config } = &self.login;
        let explained: BTreeSet<_> = unloaded_sshd_config.values().flatten().collect();
        let unexplained = untested.iter().filter(|host| !explained.contains(host)).copied().collect();
        let unloaded = unloaded_sshd_config.iter().map(|(resource, hosts)| {
            let now = "Adding `notify` now does not test this change: keep a session open, reload sshd, and check that \
                you can still log in";
            format!("SSH login was not tested on {}: {}. {now}", some_of(hosts), unloaded_config_text(resource))
        });
        let logins = [
            ("SSH login test passed on", tested, ""),
            ("SSH login was not tested on", &unexplained, " after the update: check that you can still log in"),
            ("! the version locked you out, and is still active on", lost, ""),
        ];
        let logins = logins.into_iter().filter(|(_, hosts, _)| !hosts.is_empty());
        let ports = self.closed_mesh_ports.iter().map(|(port, hosts)| {
            let remedy = "other hosts cannot join or reconnect there. Allow that port, and deploy again";
            format!("! {} on {}: {remedy}", closed_port_text(*port), some_of(hosts))
        });
        logins
            .map(|(text, hosts, advice)| format!("{text} {}{advice}", some_of(hosts)))
            .chain(unloaded)
            .chain(ports)
            .collect()
    }
}
