//! Hands each request to the part of this member that answers it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use mgmt_consensus::PeerId;
use mgmt_consensus::replica::request_handler::HostRegistration;
use mgmt_store::model::limits::LEVEL_ATTACHED;
use mgmt_store::{PeerRole, StoreHandle};
use parking_lot::Mutex;

use mgmt_consensus::autopilot::{ClusterView, MasterProfile, MembershipChange};
use mgmt_consensus::identity::RaftId;
use mgmt_consensus::replica::MembershipError;
use mgmt_consensus::replica::autopilot::{AutopilotHooks, PreparationFuture};
use mgmt_consensus::replica::request_handler::{AnswerFuture, LeaderTime, Rejected, RequestHandler};
use mgmt_consensus::types::RaftMember;
use mgmt_store::LeaseId;
use mgmt_store::leader::LeaderService;

use crate::credentials::ca_keys::CaKeySender;
use crate::members::address_book::AddressBook;
use crate::members::links::answer_links_request;
use crate::members::member_health::MemberHealthTable;
use crate::members::release::answer_votes_request;
use crate::messages::join::RejectionKind;
use crate::messages::member_request::{MemberRequest, MemberResponse};
use crate::queries::server::PeerQueryServer;
use crate::replica::StoreGroupReplica;

/// The parts of this member that answer requests: those of other members, and those of its own autopilot.
pub struct MemberRequestRouter {
    /// Checks commands for the store, and renews leases.
    pub leader_service: Arc<LeaderService>,
    /// Answers requests to the leader about the members.
    pub member_health: Arc<MemberHealthTable>,
    /// Answers CA requests, and sends the CA key to new masters.
    pub ca_keys: CaKeySender,
    /// Knows the hosts that may feed this one.
    pub address_book: Arc<AddressBook>,
    /// Has the registry.
    pub store: Arc<StoreHandle>,
    /// Answers queries.
    pub query_server: Arc<PeerQueryServer>,
    /// Answers requests about the votes. Weak, because the replica holds this router.
    pub group: Mutex<Weak<StoreGroupReplica>>,
}

impl MemberRequestRouter {
    async fn answer_request(&self, from: &RaftMember, request: MemberRequest, time: LeaderTime) -> MemberResponse {
        match request {
            MemberRequest::Leader(request) => MemberResponse::Leader(self.member_health.answer_request(from, request)),
            MemberRequest::Votes(request) => {
                let Some(group) = self.group.lock().upgrade() else { return not_in_group() };
                let sender = (from, self.member_health.role(from.peer));
                MemberResponse::Votes(Box::pin(answer_votes_request(&group, &self.store, sender, request)).await)
            }
            MemberRequest::Links(request) => {
                let Some(group) = self.group.lock().upgrade() else { return not_in_group() };
                MemberResponse::Links(Box::pin(answer_links_request(&group, &self.address_book, request)).await)
            }
            MemberRequest::RenewLease { lease } => {
                let renewed = self.leader_service.renew(from, LeaseId(lease), time);
                renewed.map_or_else(leases_unknown, |renewed| MemberResponse::Lease { renewed })
            }
            MemberRequest::LeaseTimeLeft { lease } => {
                let time_left = self.leader_service.time_left_ms(LeaseId(lease), time);
                time_left.map_or_else(leases_unknown, |ms| MemberResponse::LeaseTimeLeft { ms })
            }
            MemberRequest::Ca(_) | MemberRequest::Query(_) if from.is_relayed() => {
                MemberResponse::Refused { why: "this request cannot be relayed".to_owned(), kind: RejectionKind::Other }
            }
            // Queries have a queue of their own, so that they never delay the distribution of the CA key.
            MemberRequest::Ca(request) => MemberResponse::Ca(self.ca_keys.request(from, request).await),
            MemberRequest::Query(query) => MemberResponse::Query(self.query_server.answer(from, query).await),
        }
    }
}

fn not_in_group() -> MemberResponse {
    MemberResponse::Refused { why: "this member is starting".to_owned(), kind: RejectionKind::TryAgain }
}

fn leases_unknown() -> MemberResponse {
    MemberResponse::Refused {
        why: "this leader does not know the leases yet".to_owned(),
        kind: RejectionKind::TryAgain,
    }
}

impl RequestHandler for MemberRequestRouter {
    fn authorize(&self, from: &RaftMember, request: Bytes, time: LeaderTime) -> Result<Bytes, Rejected> {
        self.leader_service.authorize(from, &request, time)
    }

    fn check_admission(&self, newcomer: &RaftMember) -> Result<(), String> {
        self.leader_service.check_admission(newcomer)
    }

    fn owns_host_name(&self, newcomer: &RaftMember) -> bool {
        self.check_admission(newcomer).is_ok()
    }

    fn group_size_max(&self) -> Option<usize> {
        self.store.read(|keyspace| {
            (keyspace.feature_level() >= LEVEL_ATTACHED).then(|| 2 * usize::from(keyspace.ideal_size()))
        })
    }

    fn registration(&self, peer: PeerId) -> Option<HostRegistration> {
        self.store.read(|keyspace| {
            keyspace
                .host_of(peer)
                .map(|(host, role)| HostRegistration { host: host.to_string(), may_lead: role >= PeerRole::Master })
        })
    }

    fn zone(&self, peer: PeerId) -> Vec<String> {
        self.member_health.record(peer).iter().flat_map(|record| &record.zone).map(ToString::to_string).collect()
    }

    fn may_feed(&self, peer: PeerId) -> bool {
        self.member_health.role(peer) >= PeerRole::Master
    }

    fn possible_feeders(&self) -> Vec<PeerId> {
        self.address_book.possible_feeders()
    }

    fn answer<'a>(&'a self, from: &'a RaftMember, message: &'a [u8], time: LeaderTime) -> AnswerFuture<'a> {
        Box::pin(async move {
            let response = match MemberRequest::decode(message) {
                Ok(request) => self.answer_request(from, request, time).await,
                Err(error) => MemberResponse::unsupported(&error),
            };
            response.encode()
        })
    }
}

impl AutopilotHooks for MemberRequestRouter {
    fn profiles(&self, members: &BTreeMap<RaftId, RaftMember>) -> BTreeMap<RaftId, MasterProfile> {
        self.member_health.profiles(members)
    }

    fn target_masters(&self) -> usize {
        self.member_health.target_masters()
    }

    fn prepare(&self, newcomers: Vec<(RaftId, RaftMember)>) -> PreparationFuture<'_> {
        Box::pin(self.ca_keys.prepare(newcomers))
    }

    fn on_observation(&self, view: &ClusterView, change: Option<&MembershipChange>) {
        self.member_health.record_observation(view, change);
    }

    fn on_result(&self, _: &MembershipChange, result: &Result<(), MembershipError>) {
        self.member_health.record_change_result(result);
    }
}

#[cfg(test)]
mod tests {
    use mgmt_consensus::pki::PeerRole;
    use mgmt_consensus::{Incarnation, PeerId};

    use super::*;
    use crate::credentials::ca_keys::CaKeyReceiver;
    use crate::messages::ca::CaRequest;
    use crate::messages::peer_query::{PeerQuery, PeerQueryAnswer};

    const TIME: LeaderTime = LeaderTime { now_ms: 0, unix_ms: 0 };

    /// A router without a task that receives CA requests, and the receiver.
    fn router() -> (MemberRequestRouter, CaKeyReceiver) {
        let (transfers, _) = tokio::sync::mpsc::channel(1);
        let (ca_keys, receiver) = CaKeySender::new();
        let own = (PeerId(1), PeerRole::Agent);
        let member_health = Arc::new(MemberHealthTable::new(Arc::default(), own, transfers));
        let router = MemberRequestRouter {
            leader_service: Arc::new(LeaderService::new(Box::new(|_| PeerRole::Agent), Arc::default())),
            address_book: Arc::new(AddressBook::new(
                mgmt_consensus::ClusterId(1),
                BTreeMap::new(),
                Default::default(),
                member_health.clone(),
            )),
            store: Arc::default(),
            member_health,
            ca_keys,
            group: Mutex::default(),
            query_server: Arc::new(PeerQueryServer::new(Arc::default())),
        };
        (router, receiver)
    }

    fn member() -> RaftMember {
        RaftMember { peer: PeerId(2), incarnation: Incarnation(1), host: "b".to_owned() }
    }

    #[tokio::test]
    async fn queries_are_answered_while_the_queue_of_ca_requests_is_full() {
        let ((router, _receiver), from) = (router(), member());
        let ca_request = MemberRequest::Ca(CaRequest::Fetch).encode().unwrap();
        let mut waiting = Vec::new();
        for _ in 0..1000 {
            let mut answer = router.answer(&from, &ca_request, TIME);
            if futures_util::poll!(&mut answer).is_pending() {
                waiting.push(answer);
            }
        }
        assert!((1..1000).contains(&waiting.len()), "{}", waiting.len());
        let query = MemberRequest::Query(PeerQuery::Farewell {}).encode().unwrap();
        let answer = router.answer(&from, &query, TIME).await;
        assert_eq!(MemberResponse::decode(&answer), Ok(MemberResponse::Query(PeerQueryAnswer::Noted {})));
    }

    #[tokio::test]
    async fn unknown_requests_are_refused() {
        let ((router, _receiver), from) = (router(), member());
        let mut answers = Vec::new();
        for message in [
            &br#"{"v":2,"request":{"leader":{"look":{}}}}"#[..],
            br#"{"v":2,"request":{"renew-lease":{"lease":7}}}"#,
            br#"{"v":2,"request":{"query":{"farewell":{}}}}"#,
            br#"{"v":2,"request":{"query":{"horoscope":{}}}}"#,
            br#"{"v":2,"request":{"horoscope":{}}}"#,
            br#"{"v":3,"request":{"leader":{"look":{}}}}"#,
            b"",
        ] {
            answers.push(String::from_utf8(router.answer(&from, message, TIME).await.to_vec()).unwrap());
        }
        expect_test::expect![[r#"
            {"v":2,"response":{"leader":{"no":"member health has not been checked yet"}}}
            {"v":2,"response":{"refused":{"why":"this leader does not know the leases yet","kind":"try-again"}}}
            {"v":2,"response":{"query":{"noted":{}}}}
            {"v":2,"response":{"refused":{"why":"a message that this version of mgmt does not support: unknown variant `horoscope`, expected one of `status`, `standing`, `events`, `collected`, `farewell`, `digests`, `facts`, `fleet`, `changes` at line 1 column 38","kind":"malformed"}}}
            {"v":2,"response":{"refused":{"why":"a message that this version of mgmt does not support: unknown variant `horoscope`, expected one of `leader`, `renew-lease`, `ca`, `query`, `lease-time-left`, `votes`, `links` at line 1 column 29","kind":"malformed"}}}
            {"v":2,"response":{"refused":{"why":"a message that this version of mgmt does not support: its version is 3, not 2 at line 1 column 6","kind":"malformed"}}}
            {"v":2,"response":{"refused":{"why":"a message that this version of mgmt does not support: EOF while parsing a value at line 1 column 0","kind":"malformed"}}}"#]].assert_eq(&answers.join("\n"));
    }
}
