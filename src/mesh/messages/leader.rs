//! Requests to the leader about the members, and its answers.

use mgmt_consensus::autopilot::{ReleaseProgress, VoteCount};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LeaderRequest {
    /// The health report that each member sends every second.
    Health(HealthReport),
    /// An admin asks for a transfer of leadership.
    Transfer {
        /// The new leader; the best candidate if there is no name.
        to: Option<String>,
    },
    /// Asks for the state of all members as the leader sees it.
    Look {},
    /// Asks the leader to store this report of the sender, together with those of other hosts.
    Report(DeployReport),
}

/// What a host says about itself in a deploy, and on which conditions that is to be stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployReport {
    /// The id of the site.
    pub site: String,
    /// The new value of its report.
    pub text: String,
    /// The revision that its stored report must have; 0 if there must be none.
    pub replaces: u64,
    /// If the host claims its permit: the revisions that the turn and the permit must have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claims: Option<(u64, u64)>,
}

/// The state of a member as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderMemberView {
    /// Its host name.
    pub host: String,
    /// How long the leader has not heard from it.
    pub silent_ms: u64,
    /// The store revision that it has reached.
    pub revision: Option<u64>,
    /// It is still receiving the store, or a backlog of changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub catching_up: bool,
    /// It reported that its disk is full.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_full: bool,
    /// Its role allows it to be a master, but its free disk space does not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_low: bool,
}

impl LeaderMemberView {
    /// Keeps the view of each host that was heard last. A host has several Raft ids after it joined again, and the
    /// newest id may be that of a clone that is gone.
    pub(crate) fn latest_per_host(mut views: Vec<Self>) -> Vec<Self> {
        views.sort_by(|a, b| a.host.cmp(&b.host).then(a.silent_ms.cmp(&b.silent_ms)).then(b.revision.cmp(&a.revision)));
        views.dedup_by(|later, first| later.host == first.host);
        views
    }
}

/// The health of a member as it reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthReport {
    /// Its disk is nearly full.
    pub disk_low: bool,
    /// Its disk has no room for another segment of the log.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disk_full: bool,
    /// The 99th percentile of its disk sync times.
    pub sync_p99_ms: u64,
    /// How long it has been running.
    pub uptime_ms: u64,
    /// A transient run: its vote would be missing when it ends.
    pub transient: bool,
    /// A transient run of one of the hosts that bootstrap the mesh. It may be a master while such a run leads, because
    /// then the mesh exists only during the runs anyway.
    #[serde(rename = "batch_founder", skip_serializing_if = "std::ops::Not::not")]
    pub batch_bootstrap_host: bool,
    /// It is about to leave for good.
    pub draining: bool,
    /// It stops now and releases its member id.
    pub gone: bool,
    /// An admin prefers it as a master.
    pub prefer: bool,
    /// The CA that signed its certificate: the key hash in hexadecimal digits.
    pub signer: String,
    /// Its clock, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unix_ms: Option<u64>,
}

/// The answer of the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LeaderResponse {
    /// The request is accepted.
    Yes,
    /// The request is accepted, but the leader has no quorum.
    Alone,
    /// The request is rejected; with the reason.
    No(String),
    /// The state of all members.
    Seen(Vec<LeaderMemberView>),
}

/// A request to the leader about the votes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VotesRequest {
    /// Asks which voters answer now.
    Count {},
    /// Asks that a host has no vote. It is repeated until that is so.
    Release {
        /// The name of the host.
        host: String,
    },
}

/// The answer to a [`VotesRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VotesResponse {
    /// `None` if the member no longer leads.
    Count(Option<VoteCount>),
    /// How far the release is.
    Release(ReleaseProgress),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_clone_does_not_hide_its_original() {
        let view = |host: &str, silent_ms, revision| LeaderMemberView {
            host: host.to_owned(),
            silent_ms,
            revision,
            catching_up: false,
            disk_full: false,
            disk_low: false,
        };
        let (original, offline) = (view("a", 40, Some(7)), view("b", 60_000, Some(3)));
        // A new leader counts silence only from its election.
        for clone in [view("a", 300_000, Some(5)), view("a", 40, None)] {
            for views in [[&original, &offline, &clone], [&clone, &offline, &original]] {
                let latest = LeaderMemberView::latest_per_host(views.into_iter().cloned().collect());
                assert_eq!(latest, [original.clone(), offline.clone()]);
            }
        }
    }
}
