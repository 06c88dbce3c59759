//! How a membership ends for good: a host leaves, or a transient run ends.

use std::sync::atomic::Ordering;
use std::time::Duration;

use mgmt_base::failure::{Exit, Failure};
use mgmt_base::time::unix_ms;
use mgmt_consensus::RaftMember;
use mgmt_consensus::autopilot::MastersPolicy;
use mgmt_consensus::pki::token::JoinToken;
use mgmt_store::model::limits::LEVEL_ANNOUNCEMENTS;
use mgmt_store::model::record::PeerAbsence;
use mgmt_store::{CommandBody, Key, PeerRole, Space};

use crate::members::release::{ReleaseClient, ReleaseError};
use crate::messages::peer_query::PeerQuery;
use crate::node::{LEADER_TRANSFER_TIMEOUT, LEAVE_TIMEOUT, Node, TRANSFER_POLL};
use crate::queries::server::{MemberQueryResult, query_all_members, query_members};
use crate::replica::attached_hosts;
use crate::state_dir::StateFile;

/// Time limit for telling other members that this run ends: one round trip and some reserve.
const ANNOUNCE_END_TIMEOUT: Duration = Duration::from_millis(300);

/// Time limit for the promotion of the hosts that have bootstrapped a mesh in batch runs. It takes about 3 s.
const FIRST_MASTERS_TIMEOUT: Duration = Duration::from_secs(8);

/// Time limit for the answers that show which other hosts run.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a released host declines a vote: longer than the stop of its service takes.
const DRAINING_MS: u64 = 120_000;

/// The advice for a batch run that joins anew each time.
const STAY_MEMBER_ADVICE: &str =
    "To keep this host a member between runs, run `mgmt join --seeds ADDRESS TOKEN` on it once";

/// Why a host has not left the mesh.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaveError {
    /// The mesh would end with this host.
    #[error(
        "{0} is the last host of this mesh: leaving deletes the mesh and all its data. Save the data with `mgmt \
         snapshot save`, then leave with --yes"
    )]
    LastHost(String),
    /// No admin would remain.
    #[error(
        "{0} is the only admin of this mesh, and other hosts remain. Make one of them an admin first: rejoin that \
         host with a token from `mgmt token create --role admin --host NAME`"
    )]
    OnlyAdmin(String),
    /// The leader does not permit it, or it has failed; in words.
    #[error("{0}")]
    Refused(String),
}

impl Node {
    /// Whether this host has left for good.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.left.load(Ordering::Relaxed)
    }

    /// Leaves the mesh for good. The host first gives up its vote, then leaves the registry and with it the Raft group.
    /// The last host needs `even_last`; the mesh ends with it.
    ///
    /// # Errors
    /// The host must not leave, or leaving has failed.
    pub async fn leave(&self, even_last: bool) -> Result<(), LeaveError> {
        let host = self.host.name.to_string();
        if self.is_last_host() {
            if !even_last {
                return Err(LeaveError::LastHost(host));
            }
            tracing::warn!("mesh: {host} is the last host of cluster {}; deleting the mesh", self.host.cluster);
            self.set_left();
            return Ok(());
        }
        if self.is_only_admin() {
            return Err(LeaveError::OnlyAdmin(host));
        }
        self.give_up_vote(ReleaseClient(&self.replica).before_leaving())
            .await
            .map_err(|error| LeaveError::Refused(error.to_string()))?;
        self.unregister(LEAVE_TIMEOUT).await.map_err(LeaveError::Refused).inspect_err(|_| self.end_draining())?;
        self.set_left();
        Ok(())
    }

    /// Gives up the vote of a host that joins anew or loses its service. It stays in the registry.
    ///
    /// # Errors
    /// Other hosts run, and could not write without this one.
    pub async fn hand_over_vote(&self) -> Result<(), Failure> {
        // A host that has just started has not applied the registry yet, and would take itself for the last one.
        let is_current = self.replica.group().is_some() && self.replica.read_barrier(STATUS_TIMEOUT).await.is_ok();
        if !self.is_master() || (is_current && self.is_last_host()) {
            return Ok(());
        }
        match self.give_up_vote(ReleaseClient(&self.replica).before_stopping()).await {
            Err(ReleaseError::Refused(_)) if !self.is_another_host_running().await => Ok(()),
            result => result.map_err(|why| {
                Failure::new(
                    Exit::TryAgain,
                    format!("cannot remove the master {} from its mesh: {why}", self.host.name),
                )
            }),
        }
    }

    async fn is_another_host_running(&self) -> bool {
        let runtime = tokio::runtime::Handle::current();
        let results = query_all_members(&runtime, self.members(), &PeerQuery::Status {}, STATUS_TIMEOUT).await;
        results.iter().any(|result| result.member.peer != self.host.peer && result.answer.is_ok())
    }

    /// Waits for the release, while the hosts that this one feeds move to others.
    async fn give_up_vote(&self, release: impl Future<Output = Result<(), ReleaseError>>) -> Result<(), ReleaseError> {
        if let Some(group) = self.replica.group() {
            group.set_draining(true);
        }
        release.await.map(|()| self.begin_draining()).inspect_err(|_| self.end_draining())
    }

    fn set_left(&self) {
        self.left.store(true, Ordering::Relaxed);
        self.has_left.notify_one();
    }

    fn begin_draining(&self) {
        self.draining_until_ms.store(self.replica.now_ms() + DRAINING_MS, Ordering::Relaxed);
    }

    fn end_draining(&self) {
        self.draining_until_ms.store(0, Ordering::Relaxed);
        if let Some(group) = self.replica.group() {
            group.set_draining(false);
        }
    }

    /// Whether this host wants no vote. That ends if the command that has asked for it did not stop the host.
    pub(super) fn review_draining(&self) -> bool {
        let (until_ms, now_ms) = (self.draining_until_ms.load(Ordering::Relaxed), self.replica.now_ms());
        if (1..=now_ms).contains(&until_ms) {
            self.end_draining();
        }
        now_ms < until_ms
    }

    async fn unregister(&self, limit: Duration) -> Result<(), String> {
        let remove = CommandBody::PeerRemove { host: self.host.name.clone() };
        self.client.call(remove, limit).await.map(drop).map_err(|error| error.to_string())
    }

    /// Whether no other host is left. Hosts that are long gone, or between two batch runs, do not count.
    fn is_last_host(&self) -> bool {
        let is_alone = self.store.read(|keyspace| keyspace.hosts().all(|(_, peer, _)| peer == self.host.peer));
        let is_gone = |absence: PeerAbsence| {
            absence.is_planned || unix_ms().saturating_sub(absence.since_ms) > MastersPolicy::LAN.learner_dead_ms
        };
        let Some(group) = self.replica.group() else { return false };
        let seen = group.attached_hosts();
        let feeds_none =
            attached_hosts(&self.replica, &self.store).iter().all(|(_, peer, absence)| match seen.get(peer) {
                Some(host) if host.is_up() || host.has_ended => host.has_ended,
                _ => absence.is_some_and(is_gone),
            });
        is_alone || (feeds_none && group.status().members().count() == 1)
    }

    fn is_only_admin(&self) -> bool {
        self.store.read(|keyspace| {
            let mut admins =
                keyspace.peers().filter(|(_, peer)| peer.role == PeerRole::Admin).map(|(_, peer)| peer.peer);
            admins.next() == Some(self.host.peer) && admins.next().is_none()
        })
    }

    /// Keeps the first run of a batch founder alive until the mesh has three masters. With one, later runs would depend
    /// on that host.
    pub(super) async fn wait_for_first_masters(&self) {
        let is_first =
            [&self.founded_by_this_run, &self.joined_by_this_run].iter().any(|it| it.load(Ordering::Relaxed));
        if !is_first || self.setup.bootstrap_config.as_ref().is_none_or(|config| config.expect < 3) {
            return;
        }
        let promoted = async {
            while !matches!(&self.replica.status().committed_membership.membership().get_joint_config()[..], [voters] if voters.len() >= 3)
            {
                tokio::time::sleep(TRANSFER_POLL).await;
            }
            // The other hosts learn of the commit with the next heartbeat.
            tokio::time::sleep(ANNOUNCE_END_TIMEOUT).await;
        };
        if tokio::time::timeout(FIRST_MASTERS_TIMEOUT, promoted).await.is_err() {
            tracing::info!("mesh: running with fewer than three masters until three hosts are up at the same time");
        }
    }

    /// Tells other members that this transient run ends. They stop waiting for its convergence, even if no member is
    /// left that could report it as down.
    ///
    /// The leader records the end of an attached run, and the other attached hosts read that. They are only told if the
    /// run may feed them, or if there may be no quorum for that record.
    pub(super) async fn announce_end(&self) {
        self.setup.query_server.set_ending();
        let is_recorded = self.replica.feed().is_some_and(|feed| feed.is_current);
        let is_told = |_, member: &RaftMember| !(is_recorded && member.is_relayed());
        let runtime = tokio::runtime::Handle::current();
        let results =
            query_members(&runtime, self.members(), is_told, &PeerQuery::Farewell {}, ANNOUNCE_END_TIMEOUT).await;
        for MemberQueryResult { member, answer, .. } in
            results.into_iter().filter(|result| result.member.peer != self.host.peer)
        {
            if let Err(error) = answer {
                tracing::debug!(%error, host = member.host, "mesh: this member was not told that the run ends");
            }
        }
    }

    /// Releases what a transient run holds: always its member id, and its registry entry if this run joined and the
    /// next run can join again. A run that created the mesh deletes the mesh if it holds nothing else.
    pub(super) async fn release_membership(&self) {
        if self.is_master() {
            if self.is_disposable_mesh() {
                tracing::info!("mesh: deleting the mesh that this run created, because no other host joined");
                self.set_left();
            }
            return;
        }
        if self.has_used_up_token().await {
            tracing::info!("mesh: this host stays a non-voting member, because its token cannot be used again");
        } else if self.joined_by_this_run.load(Ordering::Relaxed) {
            let announced = self.announced_maps().join(", ");
            match self.unregister(LEADER_TRANSFER_TIMEOUT).await {
                Ok(()) => {
                    if !announced.is_empty() {
                        tracing::warn!(
                            "mesh: this host left the mesh after its run, which withdrew its announcements \
                             ({announced}). {STAY_MEMBER_ADVICE}"
                        );
                    }
                    return self.set_left();
                }
                Err(error) => tracing::info!(%error, "mesh: this host stays registered after the run"),
            }
        }
        if self.replica.group().is_some() {
            self.report_health(true).await;
        }
    }

    /// Whether the next run could not join with this run's token. The store tells, so the masters' version is
    /// irrelevant. If that is unknown, the host stays, because it could not undo leaving.
    async fn has_used_up_token(&self) -> bool {
        let Some(token_id) = self.join_token_id.lock().clone() else { return false };
        // Other hosts may have taken the remaining uses during this run.
        if let Err(error) = self.replica.read_barrier(STATUS_TIMEOUT).await {
            tracing::debug!(?error, "mesh: checking the token in a copy of the store that may be outdated");
        }
        self.store.read(|keyspace| {
            let includes_own_use = keyspace.host_of(self.host.peer).is_some();
            let token = keyspace.tokens().find(|(id, _)| *id == token_id).filter(|_| includes_own_use);
            token.is_none_or(|(_, token)| token.uses.is_some_and(|uses| token.used >= uses))
        })
    }

    /// The maps that lose an entry when this host leaves. Its exports and other keys stay.
    fn announced_maps(&self) -> Vec<String> {
        let host = &self.host.name;
        self.store.read(|keyspace| {
            let list =
                keyspace.get(&Key::announcements_of(host)).filter(|_| keyspace.feature_level() >= LEVEL_ANNOUNCEMENTS);
            let maps = list.into_iter().flat_map(|entry| std::str::from_utf8(&entry.value)).flat_map(str::lines);
            let has_entry = |map: &&str| self.client.map_entry(map).is_ok_and(|key| keyspace.get(&key).is_some());
            maps.filter(has_entry).map(str::to_owned).collect()
        })
    }

    /// Whether this transient run founded a mesh that is useless without it: it has no other members, no tokens except
    /// the local one, and no keys of users.
    fn is_disposable_mesh(&self) -> bool {
        if !self.founded_by_this_run.load(Ordering::Relaxed) {
            return false;
        }
        let local_token = self.setup.mesh_dir.load(StateFile::LocalToken).ok().flatten();
        let local_token_id = local_token.and_then(|text| text.trim().parse::<JoinToken>().ok()).map(|token| token.id);
        let is_used = self.store.read(|keyspace| {
            keyspace.peers().any(|(_, peer)| peer.peer != self.host.peer)
                || keyspace.tokens().any(|(id, _)| local_token_id.as_deref() != Some(id))
                || keyspace.prefix(Space::Keys.prefix()).next().is_some()
        });
        !is_used && self.replica.status().members().count() == 1
    }
}
