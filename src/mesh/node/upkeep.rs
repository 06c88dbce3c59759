//! The periodic work of every node: it watches its own membership, reports its health, and looks for lost members.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mgmt_base::hex::hex;
use mgmt_consensus::PeerId;
use mgmt_consensus::log_store::DiskSpace;
use mgmt_consensus::participant::FeedRefusal;
use mgmt_consensus::platform::random_u64;
use mgmt_store::PeerRole;

use crate::join::member_search::{MemberSearch, SEARCH_DELAY};
use crate::members::address_book;
use crate::messages::leader::{HealthReport, LeaderRequest, LeaderResponse};
use crate::node::{HEALTH_INTERVAL, Node, NodeEnd};
use crate::replica::check_delay;

/// How long a member hears no leader before it asks others whether it is still a member.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(5);
/// An attached host reports its health this often, unless the leader or its certificate has changed.
const ATTACHED_HEALTH_MS: u64 = 55_000;
/// The longest delay between two searches of an attached host. Many of them may search at once.
const SEARCH_DELAY_MAX: Duration = Duration::from_secs(12);
/// Its delay grows by up to this time for each host, by chance. A search takes a handshake with each master, and all
/// hosts lose a quorum together. Thus they search about twenty times a second, however many they are.
const SEARCH_SPREAD_PER_HOST_MS: u64 = 100;

impl Node {
    /// Whether this host has been without a leader, or as the leader without a quorum, for longer than an election.
    fn is_cut_off(&self) -> bool {
        self.no_quorum_ms().is_some() || self.replica.time_without_leader() > SEARCH_DELAY / 2
    }

    /// Why this host is no member any more, according to another member or to its own copy of the registry.
    #[must_use]
    pub fn removal(&self) -> Option<String> {
        let is_copy = self.replica.feed().is_some_and(|feed| matches!(feed.refusal, Some(FeedRefusal::Duplicate)));
        let has_seen_it = self.address_book.is_removed(self.host.peer) && self.is_cut_off() && !self.has_left();
        self.rejection().filter(|_| !is_copy).or_else(|| has_seen_it.then(|| self.removal_message()))
    }

    pub(super) fn removal_message(&self) -> String {
        format!("{} was removed from the mesh: join again with a token", self.host.name)
    }

    pub(super) async fn watch_replica(&self) -> NodeEnd {
        loop {
            if self.has_left() {
                return NodeEnd::Left;
            }
            if let Some(fault) = self.replica.fault() {
                return NodeEnd::Failed(fault);
            }
            // An attached host has no log to give up, and continues to ask.
            if self.replica.group().is_some() && self.replica.status().removed {
                return NodeEnd::Removed;
            }
            if address_book::is_address_gone(self.setup.endpoint.local_address()) {
                return NodeEnd::AddressGone;
            }
            if let Some(group) = self.replica.group().filter(|group| group.time_without_leader() > LEADER_SILENCE_MAX) {
                group.check_membership(&self.possible_leaders()).await;
            }
            tokio::select! {
                biased;
                // The delay lets the answer to `cluster leave` go out first.
                () = self.has_left.notified() => tokio::time::sleep(HEALTH_INTERVAL / 5).await,
                () = check_delay(&self.replica, HEALTH_INTERVAL) => {}
            }
        }
    }

    /// Members that may answer whether this host is still a member: those that may lead.
    fn possible_leaders(&self) -> Vec<PeerId> {
        let may_lead =
            |peer: &PeerId| self.member_health.record(*peer).is_some_and(|record| record.role >= PeerRole::Master);
        self.address_book.peers().into_keys().filter(|peer| *peer != self.host.peer && may_lead(peer)).collect()
    }

    /// Returns whether the leader has the report.
    pub(super) async fn report_health(&self, releases_id: bool) -> bool {
        let disk = self.replica.group().map(|group| group.disk_health());
        let space = disk.and_then(|disk| disk.disk_space);
        let health = HealthReport {
            disk_low: space.is_some_and(|space| space < DiskSpace::Plenty),
            disk_full: space == Some(DiskSpace::None),
            sync_p99_ms: disk.map_or(0, |disk| disk.sync_p99_ms),
            uptime_ms: self.replica.now_ms(),
            transient: self.setup.transient,
            batch_bootstrap_host: self.setup.is_batch_bootstrap_host(),
            draining: self.review_draining(),
            gone: releases_id,
            signer: self.keyring.issuer_hash().map(|hash| hex(&hash)).unwrap_or_default(),
            unix_ms: Some(mgmt_base::time::unix_ms()),
            ..HealthReport::default()
        };
        match self.request_leader(LeaderRequest::Health(health)).await {
            LeaderResponse::No(why) => {
                tracing::trace!(why, "the leader did not accept the health report of this host");
                return false;
            }
            LeaderResponse::Alone => _ = self.no_quorum_since_ms.fetch_min(self.replica.now_ms(), Ordering::Relaxed),
            LeaderResponse::Yes | LeaderResponse::Seen(_) => self.no_quorum_since_ms.store(u64::MAX, Ordering::Relaxed),
        }
        true
    }

    /// Reports the health of this host to the leader until dropped.
    pub(super) async fn run_health_reports(self: Arc<Self>) {
        let (mut reported, mut due_ms) = (None, 0);
        loop {
            let (status, now_ms) = (self.replica.status(), self.replica.now_ms());
            let news = Some((status.leader, status.term, self.keyring.issuer_hash()));
            if self.replica.feed().is_none_or(|feed| feed.is_current && (news != reported || now_ms >= due_ms)) {
                (reported, due_ms) =
                    (if self.report_health(false).await { news } else { None }, now_ms + ATTACHED_HEALTH_MS);
            }
            if self.replica.leading_term().is_none() {
                self.member_health.clear_cluster_view();
            }
            tokio::select! {
                biased;
                () = self.renewed.notified() => {}
                () = tokio::time::sleep(HEALTH_INTERVAL), if reported.is_none() => {}
                () = check_delay(&self.replica, HEALTH_INTERVAL) => {}
            }
        }
    }

    fn search_spread(&self) -> Duration {
        let hosts = self.replica.feed().map_or(0, |_| self.store.read(|keyspace| keyspace.hosts().count()));
        Duration::from_millis(random_u64() % (1 + hosts as u64 * SEARCH_SPREAD_PER_HOST_MS))
    }

    /// Looks for the other members whenever this host is cut off from them, until dropped.
    pub(super) async fn run_member_search(self: Arc<Self>, search: MemberSearch) {
        let (mut delay, mut logged) = (SEARCH_DELAY, None);
        loop {
            if self.replica.feed().is_some_and(|feed| feed.is_current) {
                check_delay(&self.replica, SEARCH_DELAY).await;
            }
            if let Some(group) = self.replica.group().filter(|_| !self.is_cut_off()) {
                group.sleep_until_beat(SEARCH_DELAY).await;
            } else if self.replica.feed().is_none_or(|feed| !feed.is_current) {
                tokio::time::sleep(delay + self.search_spread()).await;
            }
            // A host that a feeder serves has found the mesh, even if it lags.
            if !self.is_cut_off() || self.replica.feed().is_some_and(|feed| feed.is_current) {
                delay = SEARCH_DELAY;
                *self.rejection.lock() = None;
            } else if self.rejection().is_none() {
                let rejection = search.search().await;
                if rejection.is_none() && self.replica.feed().is_some() {
                    delay = (delay * 2).min(SEARCH_DELAY_MAX);
                }
                *self.rejection.lock() = rejection;
            }
            if std::mem::replace(&mut logged, self.rejection()).is_none()
                && let Some(why) = &logged
            {
                tracing::error!("mesh: {why}");
            }
        }
    }
}
