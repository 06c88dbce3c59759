//! The leader's part for attached hosts: it answers their requests, counts them, and chooses the spares.

use std::collections::BTreeMap;

use crate::autopilot::{ClusterView, MastersPolicy, MembershipChange, spares};
use crate::feeder::census::AttachedHost;
use crate::feeder::locked;
use crate::identity::PeerId;
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::platform::Platform;
use crate::replica::Replica;
use crate::types::RaftMember;
use crate::wire::WireAnswer;
use crate::wire::feed::{FeedAnswer, HostSighting, LeaderCall};

impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// The attached hosts that feeders have reported while this replica has led.
    #[must_use]
    pub fn attached_hosts(&self) -> BTreeMap<PeerId, AttachedHost> {
        locked(&self.0.feeder.census).hosts(self.now_ms())
    }

    pub(super) async fn answer_call(&self, host: &RaftMember, call: LeaderCall) -> WireAnswer {
        match call.is_proposal {
            _ if !self.0.raft.is_leader() => WireAnswer::NotLeader { leader: None },
            true => self.propose_here(host, call.message, call.deadline).await,
            false => self.answer_leader_request(host, &call.message).await,
        }
    }

    pub(in crate::replica) async fn answer_relayed(
        &self,
        feeder: RaftMember,
        host: RaftMember,
        call: LeaderCall,
    ) -> WireAnswer {
        if !self.is_registered(&feeder) || !self.is_registered(&host) || self.voter_peers().contains(&host.peer) {
            return WireAnswer::unavailable("this feeder cannot speak for that host");
        }
        self.answer_call(if mutant::is(Mutant::RelayAsFeeder) { &feeder } else { &host }, call).await
    }

    pub(in crate::replica) fn record_report(&self, hosts: Vec<HostSighting>) -> WireAnswer {
        if !self.0.raft.is_leader() {
            return WireAnswer::NotLeader { leader: None };
        }
        let (now_ms, mut census) = (self.now_ms(), locked(&self.0.feeder.census));
        for host in hosts.into_iter().filter(|host| self.0.request_handler.registration(host.peer).is_some()) {
            census.record(host, now_ms);
        }
        WireAnswer::Feed(FeedAnswer::Orders(census.orders.clone()))
    }

    /// Renews the orders for the feeders. Returns a change if a learner should be attached instead.
    pub(in crate::replica) fn review_attached_hosts(
        &self,
        view: &ClusterView,
        policy: &MastersPolicy,
    ) -> Option<MembershipChange> {
        let handler = &self.0.request_handler;
        let size_max = handler.group_size_max()?;
        let (now_ms, mut census) = (self.now_ms(), locked(&self.0.feeder.census));
        census.review(|peer| handler.registration(peer).is_some(), now_ms);
        let mut hosts = census.hosts(now_ms);
        hosts.retain(|_, host| host.is_up());
        let may_lead = |peer| handler.registration(peer).is_some_and(|host| host.may_lead);
        let candidates = hosts.iter().filter(|(peer, host)| host.is_candidate && may_lead(**peer));
        let candidates: Vec<_> = candidates.map(|(peer, _)| (*peer, handler.zone(*peer))).collect();
        let feeders = view.members.iter().filter(|(id, health)| {
            **id != view.leader && health.alive_ms.is_some() && !health.profile.draining && may_lead(health.member.peer)
        });
        (census.orders.hosts, census.orders.feeders) = (hosts.len() as u64, feeders.count() as u64);
        census.orders.invited = spares::invitations(view, size_max, &candidates);
        locked(&self.0.feeder.hosts).orders = census.orders.clone();
        spares::release_learner(view, policy, size_max, &candidates)
    }
}
