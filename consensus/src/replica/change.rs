//! Membership changes. Each one is guarded by the membership that it was decided on.
//!
//! A host joins in two steps. First the leader *reserves* an id by writing a blank entry, whose index is the id. The
//! host stores the id durably, and only then asks to *enter*. No other membership change may come in between; if one
//! does, the id is void and the host must reserve another one. So any membership after an id in the log shows for
//! certain whether that id belongs to a member (see [`crate::replica::sender_check`]).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::Precondition;
use openraft::{AsyncRuntime, ChangeMembers, ServerState};

use crate::identity::{Incarnation, RaftId};
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::platform::Platform;
use crate::replica::{Replica, Runtime};
use crate::types::{LogId, RaftMember, RaftTypes};
use crate::wire::WireAnswer;
use crate::wire::feed::FeedAnswer;

/// How long to wait for a change before reporting it as unknown. The change continues, because it cannot be revoked.
const CHANGE_DEADLINE: Duration = Duration::from_secs(20);

/// How long a host with a reserved id has to store it and to enter, before the next one gets an id.
const RESERVATION_TURN_MS: u64 = 500;
/// How long a host waits at most for its turn. Less than it waits for the answer.
const RESERVATION_WAIT_MS_MAX: u64 = 3_000;
/// The delay between two checks whether it is a host's turn.
const RESERVATION_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why the membership was not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// This replica is not the leader, or no quorum has confirmed that it is.
    #[error("this replica is not the leader")]
    NotLeader,
    /// Another change has not finished.
    #[error("another membership change is in progress")]
    Busy,
    /// The change was decided on an outdated membership.
    #[error("the membership has changed meanwhile: {0}")]
    Outdated(String),
    /// It may have been changed or not.
    #[error("the result of the membership change is unknown: {0}")]
    Unknown(String),
}

impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// The preconditions of a change, if this replica is the leader: the membership must still be the current one.
    fn change_preconditions(&self) -> Option<Vec<Precondition<RaftTypes<G>>>> {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Leader {
            return None;
        }
        let last_membership_log_id = *metrics.membership_config.log_id();
        Some(self.preconditions_for(last_membership_log_id))
    }

    fn preconditions_for(&self, last_membership_log_id: Option<LogId>) -> Vec<Precondition<RaftTypes<G>>> {
        if mutant::is(Mutant::TwoStepsInFlight) {
            return Vec::new();
        }
        vec![Precondition::LastMembershipLogId { last_membership_log_id }]
    }

    /// Makes these members the voters, in one joint change. Former voters stay as learners. `decided_on` is the log
    /// index of the membership that the decision was based on.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn set_voters(&self, voters: BTreeSet<RaftId>, decided_on: u64) -> Result<(), MembershipError> {
        self.change_membership(ChangeMembers::ReplaceAllVoters(voters), Some(decided_on)).await
    }

    /// Completes a change that an earlier leader has not finished.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn complete_change(&self, decided_on: u64) -> Result<(), MembershipError> {
        self.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), Some(decided_on)).await
    }

    /// Removes learners.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn remove_learners(&self, learners: BTreeSet<RaftId>, decided_on: u64) -> Result<(), MembershipError> {
        self.change_membership(ChangeMembers::RemoveNodes(learners), Some(decided_on)).await
    }

    /// Asks another voter to become the leader. The result shows in who is the leader later.
    ///
    /// # Errors
    /// [`MembershipError::Unknown`] if this replica has stopped.
    pub async fn transfer_leadership(&self, to: RaftId) -> Result<(), MembershipError> {
        // openraft stops leading at once, and relies on other voters to elect a leader. A leader that transfers to
        // itself, or is the only voter, would leave the group without one.
        if to == self.id() {
            return Ok(());
        }
        if !self.status().voters().iter().any(|set| set.contains(&to)) {
            return Err(MembershipError::Outdated(format!("member {to} is not a voter")));
        }
        let transfer = self.0.raft.trigger().transfer_leader(to).await;
        transfer.map_err(|fatal| MembershipError::Unknown(fatal.to_string()))
    }

    async fn change_membership(
        &self,
        change: ChangeMembers<RaftId, RaftMember>,
        decided_on: Option<u64>,
    ) -> Result<(), MembershipError> {
        let alone = self.0.change_lock.try_lock();
        if alone.is_err() && !mutant::is(Mutant::TwoStepsInFlight) {
            return Err(MembershipError::Busy);
        }
        let now = {
            let metrics = self.0.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.log_id().as_ref().map_or(0, |id| id.index)
        };
        if decided_on.is_some_and(|index| index != now) && !mutant::is(Mutant::TwoStepsInFlight) {
            return Err(MembershipError::Outdated(format!("the current one is from index {now}")));
        }
        let guards = self.change_preconditions().ok_or(MembershipError::NotLeader)?;
        let changed = self.0.raft.change_membership_if(change, true, guards);
        match Runtime::<G>::timeout(CHANGE_DEADLINE, changed).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => Err(MembershipError::NotLeader),
            Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error)))) => {
                Err(MembershipError::Outdated(error.to_string()))
            }
            Ok(Err(RaftError::APIError(ClientWriteError::PreconditionFailed(error)))) => {
                Err(MembershipError::Outdated(error.to_string()))
            }
            Ok(Err(error)) => Err(MembershipError::Unknown(error.to_string())),
            Err(_) => Err(MembershipError::Unknown(format!("not committed within {CHANGE_DEADLINE:?}"))),
        }
    }

    /// The earlier member of a host that returns: one with the same name or the same peer id.
    fn find_former_member(members: &BTreeMap<RaftId, RaftMember>, member: &RaftMember) -> Option<RaftId> {
        members.iter().find(|(_, other)| other.host == member.host || other.peer == member.peer).map(|(id, _)| *id)
    }

    /// On the leader: reserves an id for a host that wants to join. That does not make it a member yet.
    pub(super) async fn reserve_id(&self, member: &RaftMember, replaces: Option<RaftId>) -> WireAnswer {
        if let Err(why) = self.0.request_handler.check_admission(member) {
            return WireAnswer::refused(why);
        }
        let members = self.members();
        if let Some((id, _)) = members.iter().find(|(_, other)| other.incarnation == member.incarnation) {
            return self.reserved_answer(*id);
        }
        if let Some(id) = Self::find_former_member(&members, member) {
            if members[&id].peer != member.peer
                && replaces != Some(id)
                && !self.0.request_handler.owns_host_name(member)
            {
                let why = format!("{} is already a member, with id {id}", member.host);
                return WireAnswer::refused(why);
            }
            if mutant::is(Mutant::IdReused) {
                return self.reserved_answer(id);
            }
        }
        if self.belongs_outside(member) {
            return WireAnswer::Feed(FeedAnswer::Attach);
        }
        if let Err(why) = self.make_room(member) {
            return WireAnswer::unavailable(why);
        }
        self.wait_for_turn(member.incarnation).await;
        let written = Runtime::<G>::timeout(CHANGE_DEADLINE, self.0.raft.write_blank()).await;
        match written {
            Ok(Ok(response)) => self.reserved_answer(response.log_id.index),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
                super::not_leader_answer(&forward)
            }
            Ok(Err(error)) => WireAnswer::unavailable(error.to_string()),
            Err(_) => WireAnswer::unavailable("the reservation was not committed in time"),
        }
    }

    /// Whether a host is to be attached: it cannot become a master, or the group has enough spares.
    fn belongs_outside(&self, member: &RaftMember) -> bool {
        let handler = &self.0.request_handler;
        let Some(size_max) = handler.group_size_max() else { return false };
        let others = self.members().values().filter(|other| other.host != member.host).count();
        others >= size_max || handler.registration(member.peer).is_none_or(|host| !host.may_lead)
    }

    /// Checks that a host may take a place now, and returns its former places, which it gives up. One that still votes
    /// stays until it is replaced.
    fn make_room(&self, member: &RaftMember) -> Result<BTreeSet<RaftId>, String> {
        if !self.0.shares.allow_join(member.peer, self.now_ms()) {
            return Err("this host sent too many join requests".to_owned());
        }
        let members = self.members();
        let own: BTreeSet<RaftId> = members
            .iter()
            .filter(|(_, other)| other.peer == member.peer || other.host == member.host)
            .map(|(id, _)| *id)
            .collect();
        if members.len() - own.len() >= self.0.settings.members_max {
            return Err("there is no room for more hosts until all hosts are upgraded".to_owned());
        }
        let is_given_up = |id: &RaftId| !self.0.shared.voters.contains(*id) && !mutant::is(Mutant::FormerPlaceKept);
        Ok(own.into_iter().filter(is_given_up).collect())
    }

    /// Waits until no other host has a reservation that it may still use. Without this, hosts that join at the same
    /// time would make each other's reservations void, again and again.
    async fn wait_for_turn(&self, newcomer: Incarnation) {
        let until = self.now_ms() + RESERVATION_WAIT_MS_MAX;
        loop {
            let now_ms = self.now_ms();
            {
                let mut turn = self.0.current_reservation.lock();
                match *turn {
                    Some((other, ends_ms)) if other != newcomer && now_ms < ends_ms && now_ms < until => {}
                    _ => {
                        *turn = Some((newcomer, now_ms + RESERVATION_TURN_MS));
                        return;
                    }
                }
            }
            Runtime::<G>::sleep(RESERVATION_POLL_INTERVAL).await;
        }
    }

    fn reserved_answer(&self, raft_id: RaftId) -> WireAnswer {
        WireAnswer::IdReserved { cluster: self.0.identity.cluster, raft_id }
    }

    fn members(&self) -> BTreeMap<RaftId, RaftMember> {
        let metrics = self.0.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().nodes().map(|(id, member)| (*id, member.clone())).collect()
    }

    /// On the leader: makes a host with a reserved id a learner. May be repeated.
    pub(super) async fn admit_member(&self, raft_id: RaftId, member: &RaftMember) -> WireAnswer {
        if let Err(why) = self.0.request_handler.check_admission(member) {
            return WireAnswer::refused(why);
        }
        let members = self.members();
        match members.get(&raft_id) {
            Some(same) if same == member => return self.admitted_answer(raft_id),
            Some(_) if !mutant::is(Mutant::IdReused) => {
                return WireAnswer::refused(format!("the id {raft_id} belongs to another member"));
            }
            _ => {}
        }
        let standing = self.status();
        let behind = standing.membership.log_id().as_ref().is_some_and(|id| id.index > raft_id);
        if !mutant::is(Mutant::IdReused) && (behind || standing.last.is_none_or(|last| last < raft_id)) {
            return WireAnswer::refused(format!(
                "the reservation of id {raft_id} is no longer valid; reserve another one"
            ));
        }
        if self.belongs_outside(member) {
            return WireAnswer::refused("the group has filled up meanwhile");
        }
        let former = match self.make_room(member) {
            Ok(former) => former,
            Err(why) => return WireAnswer::unavailable(why),
        };
        let decided_on = standing.membership.log_id().as_ref().map(|id| id.index);
        let nodes = BTreeMap::from([(raft_id, member.clone())]);
        let change = if members.contains_key(&raft_id) {
            ChangeMembers::SetNodes(nodes)
        } else {
            ChangeMembers::Batch(vec![ChangeMembers::RemoveNodes(former), ChangeMembers::AddNodes(nodes)])
        };
        let changed = self.change_membership(change, decided_on).await;
        self.0.current_reservation.lock().take_if(|(who, _)| *who == member.incarnation);
        match changed {
            Ok(()) => self.admitted_answer(raft_id),
            Err(MembershipError::NotLeader) => WireAnswer::NotLeader { leader: None },
            Err(error) => WireAnswer::unavailable(error.to_string()),
        }
    }

    fn admitted_answer(&self, raft_id: RaftId) -> WireAnswer {
        WireAnswer::Admitted { cluster: self.0.identity.cluster, raft_id, members: self.members() }
    }
}
