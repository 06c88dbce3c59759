//! The leader's part of the store. It attests the sender and the time of commands, receives lease renewals, and ends
//! leases that were not renewed. Every member runs this service, which is idle while the member does not lead.

pub mod lease_tracker;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_consensus::replica::request_handler::{LeaderTime, Rejected};
use mgmt_consensus::{PeerId, Platform, RaftMember, Replica, StateMachine};
use parking_lot::{Mutex, MutexGuard};

use crate::command::{Command, CommandBody, Origin, StoreRequest};
use crate::leader::lease_tracker::LeaseTracker;
use crate::model::event::LeaseId;
use crate::model::host::HostName;
use crate::model::outcome::{Clash, CommandError, CommandOutcome, Denied, Large, PeerRole};
use crate::state::feature_level::{FeatureLevelTracker, LEVEL_STABLE_MS};
use crate::state::keyspace::Keyspace;
use crate::state::machine::StoreHandle;

/// Time between two checks of the leases.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The feature level is checked once in this many checks, because that reads the registry, which may be long.
const CHECKS_PER_LEVEL_CHECK: u64 = 4;
/// Time limit for a proposal, and for the barrier when this member begins to lead.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// A leader that no quorum has answered for this long stops ending leases. It is shorter than any lease.
const QUORUM_SILENCE_MAX: Duration = Duration::from_secs(2);

/// Reads the role in a member's certificate.
pub type RoleFn = Box<dyn Fn(&RaftMember) -> PeerRole + Send + Sync>;

/// The leader's part of the store.
pub struct LeaderService {
    role: RoleFn,
    shared: Arc<StoreHandle>,
    lease_tracker: Mutex<LeaseTracker>,
    command_clock: Mutex<CommandClock>,
    /// The peer id of this member, once the service runs.
    own_peer: OnceLock<PeerId>,
    level_stable_ms: u64,
}

/// The last time that was given to a command, and the moment when that happened.
#[derive(Debug, Default)]
struct CommandClock {
    at_ms: u64,
    now_ms: u64,
}

impl CommandClock {
    /// The time for the next command. The store's time never goes back, but it must not stand still either. Otherwise
    /// it would stop after a leader whose clock was years ahead, and the rate limits of hosts would never refill.
    fn next(&mut self, LeaderTime { now_ms, unix_ms }: LeaderTime, store_ms: u64) -> u64 {
        let on = self.at_ms.saturating_add(now_ms.saturating_sub(self.now_ms));
        let at_ms = unix_ms.max(store_ms).max(on);
        *self = Self { at_ms, now_ms };
        at_ms
    }
}

impl LeaderService {
    /// Creates the service for the member whose replica has this state.
    #[must_use]
    pub fn new(role: RoleFn, shared: Arc<StoreHandle>) -> Self {
        Self {
            role,
            shared,
            lease_tracker: Mutex::default(),
            command_clock: Mutex::default(),
            own_peer: OnceLock::new(),
            level_stable_ms: LEVEL_STABLE_MS,
        }
    }

    /// The same service for tests, with another time than [`LEVEL_STABLE_MS`].
    #[must_use]
    pub fn with_level_stable_ms(self, level_stable_ms: u64) -> Self {
        Self { level_stable_ms, ..self }
    }

    /// The time for the next command.
    fn at_ms(&self, time: LeaderTime) -> u64 {
        let store_ms = self.shared.read(Keyspace::now_ms);
        self.command_clock.lock().next(time, store_ms)
    }

    /// Runs until the replica stops. While this member leads, the service ends leases that were not renewed, and raises
    /// the feature level when every member supports it.
    pub async fn run<G: Platform, M: StateMachine>(self: Arc<Self>, replica: Replica<G, M>) {
        self.own_peer.get_or_init(|| replica.identity().peer);
        // An earlier replica of this host had another clock.
        self.lease_tracker.lock().demote();
        *self.command_clock.lock() = CommandClock::default();
        let (mut term, mut rising, mut looks) = (None, FeatureLevelTracker::default(), 0_u64);
        while !replica.has_stopped() {
            // No host can renew a lease without a quorum, so that time must not count: all leases start again after it.
            let has_quorum =
                replica.time_without_leader() <= QUORUM_SILENCE_MAX || mutant::is(Mutant::LeasesEndWithoutQuorum);
            let leads = replica.leading_term().filter(|_| has_quorum);
            if leads != term {
                term = self.handle_leader_change(&replica, leads).await;
                rising = FeatureLevelTracker::default();
            }
            if term.is_some() {
                self.end_leases(&replica).await;
                looks += 1;
                if looks % CHECKS_PER_LEVEL_CHECK == 0 {
                    self.raise_level(&replica, &mut rising).await;
                }
            }
            replica.sleep_until_beat(CHECK_INTERVAL).await;
            if term.is_none() {
                replica.wait_for_leadership().await;
            }
        }
    }

    /// Handles a change of leaders. Returns the term if this member leads now.
    async fn handle_leader_change<G: Platform, M: StateMachine>(
        &self,
        replica: &Replica<G, M>,
        leads: Option<u64>,
    ) -> Option<u64> {
        self.lease_tracker.lock().demote();
        let term = leads?;
        // The commands of earlier leaders must be applied first. They may end a lease, which must not be renewed here
        // before.
        replica.read_barrier(PROPOSE_TIMEOUT).await.ok()?;
        let leases = lease_ttls(&self.shared);
        self.lease_tracker.lock().promote(replica.now_ms(), leases);
        Some(term)
    }

    async fn end_leases<G: Platform, M: StateMachine>(&self, replica: &Replica<G, M>) {
        let leases = lease_ttls(&self.shared);
        let expired = {
            let mut presence = self.lease_tracker.lock();
            let now_ms = replica.now_ms();
            presence.set_leases(now_ms, leases);
            presence.expired(now_ms)
        };
        if expired.is_empty() {
            return;
        }
        let request = StoreRequest::unnumbered(LeaseTracker::expire_command(expired)).encode();
        if let Err(error) = replica.propose(request, PROPOSE_TIMEOUT).await {
            // The tracker reports these leases as expired again after a while.
            tracing::info!(%error, "cannot end expired leases, will retry");
        }
    }

    async fn raise_level<G: Platform, M: StateMachine>(
        &self,
        replica: &Replica<G, M>,
        rising: &mut FeatureLevelTracker,
    ) {
        let now_ms = replica.now_ms();
        let level = self.shared.read(|keyspace| rising.level_to_raise(now_ms, self.level_stable_ms, keyspace));
        let Some(level) = level else { return };
        match replica
            .propose(StoreRequest::unnumbered(CommandBody::FeatureLevel { level }).encode(), PROPOSE_TIMEOUT)
            .await
        {
            Ok(_) => tracing::info!(level, "raised the feature level, because every member supports it"),
            Err(error) => tracing::info!(%error, level, "cannot raise the feature level, will retry"),
        }
        // Start the observation again, whatever the result was.
        *rising = FeatureLevelTracker::default();
    }
}

fn lease_ttls(shared: &StoreHandle) -> Vec<(LeaseId, u64)> {
    shared.read(|keyspace| keyspace.leases().map(|(id, lease)| (id, u64::from(lease.ttl_s) * 1000)).collect())
}

impl LeaderService {
    /// Turns a member's request into the command for the log; see
    /// [`RequestHandler`](mgmt_consensus::replica::request_handler::RequestHandler).
    ///
    /// # Errors
    /// The request does not enter the log.
    pub fn authorize(&self, from: &RaftMember, request: &[u8], time: LeaderTime) -> Result<Bytes, Rejected> {
        let host = HostName::parse(&from.host).map_err(|error| Rejected::Refused(error.to_string()))?;
        let origin = Origin { host, peer: from.peer, role: self.role_of(from) };
        let at_ms = self.at_ms(time);
        // Members of an older version could not store a larger one.
        if request.len() > self.shared.read(Keyspace::limits).request_bytes {
            return Err(Rejected::Refused(CommandError::TooLarge(Large::Command).to_string()));
        }
        let attested = Command::attest_and_decode(request, &origin, at_ms);
        let (command, request) = attested.map_err(|refusal| Rejected::Refused(refusal.to_string()))?;
        self.early_refusal(&origin, at_ms, &request).map_or(Ok(command), Err)
    }

    /// Decides whether a host may become a member: it must be in the registry, with this peer id.
    ///
    /// # Errors
    /// The reason for the refusal, for the host.
    pub fn check_admission(&self, newcomer: &RaftMember) -> Result<(), String> {
        let host = HostName::parse(&newcomer.host).map_err(|error| error.to_string())?;
        let known = self.shared.read(|keyspace| keyspace.peer(&host).map(|peer| peer.peer));
        match known {
            Some(peer) if peer == newcomer.peer => Ok(()),
            Some(_) => Err(format!("the host name {host} belongs to another peer: join again with a token")),
            None => Err(format!("{host} was removed from the mesh: join again with a token")),
        }
    }

    /// Renews a lease of a member, and returns whether it still existed. `None`: this member has not taken over the
    /// leases from the last leader yet.
    pub fn renew(&self, from: &RaftMember, lease: LeaseId, time: LeaderTime) -> Option<bool> {
        let role = self.role_of(from);
        let may_renew = self.shared.read(|keyspace| keyspace.may_renew(&from.host, role, lease));
        self.tracker_with(lease, time).map(|mut tracker| may_renew && tracker.renew(time.now_ms, lease))
    }

    /// Milliseconds until a lease ends; 0 if it has. `None` as for [`LeaderService::renew`].
    pub fn time_left_ms(&self, lease: LeaseId, time: LeaderTime) -> Option<u64> {
        Some(self.tracker_with(lease, time)?.time_left_ms(time.now_ms, lease).unwrap_or(0))
    }

    /// The tracker while this member leads. It knows the lease even if that was granted after the last check.
    fn tracker_with(&self, lease: LeaseId, time: LeaderTime) -> Option<MutexGuard<'_, LeaseTracker>> {
        let mut tracker = Some(self.lease_tracker.lock()).filter(|tracker| tracker.leads())?;
        if tracker.time_left_ms(time.now_ms, lease).is_none()
            && let Some(ttl_s) = self.shared.read(|keyspace| keyspace.lease(lease).map(|record| record.ttl_s))
        {
            tracker.grant(time.now_ms, lease, u64::from(ttl_s) * 1000);
        }
        Some(tracker)
    }

    /// A feeder could forge the sender of a request that it relays.
    fn role_of(&self, from: &RaftMember) -> PeerRole {
        if from.is_relayed() { PeerRole::Agent } else { (self.role)(from) }
    }

    /// The refusal that the state machine would return, as far as the leader can foresee it.
    fn early_refusal(&self, origin: &Origin, at_ms: u64, request: &StoreRequest) -> Option<Rejected> {
        // Only the leader itself knows which leases were not renewed, which hosts are absent, what the masters have
        // approved, and what hosts have reported.
        let foreign = matches!(
            request.body,
            CommandBody::LeaseExpire { .. }
                | CommandBody::PeerAbsent { .. }
                | CommandBody::TokenGrant { .. }
                | CommandBody::DeployBatch(_)
        ) && self.own_peer.get() != Some(&origin.peer);
        // Before this member has taken over, it may not know everything that earlier leaders have committed.
        let knows = self.lease_tracker.lock().leads();
        self.shared.read(|keyspace| {
            let foreseen = if knows { keyspace.early_refusal(origin, at_ms, request) } else { None };
            // Such a command would stop the members that do not know it.
            let is_too_new = request.body.level() > keyspace.feature_level();
            let foreseen = foreseen.or(is_too_new.then_some(CommandError::Conflict(Clash::FeatureLevel)));
            let refusal = if foreign { Some(CommandError::NotAllowed(Denied::Role)) } else { foreseen }?;
            let outcome = CommandOutcome { revision: keyspace.revision(), result: Err(refusal) };
            Some(Rejected::Outcome(outcome.encode()))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn time_goes_on_behind_a_clock_that_was_ahead() {
        let time = |now_ms, unix_ms| LeaderTime { now_ms, unix_ms };
        let mut clock = CommandClock::default();
        assert_eq!(clock.next(time(50, 1_000), 0), 1_000);
        assert_eq!(clock.next(time(60, 1_010), 1_000), 1_010);
        assert_eq!(clock.next(time(70, 400), 1_010), 1_020, "the clock of this host was set back");
        assert_eq!(clock.next(time(80, 2_000), 1_020), 2_000, "the clock of this host was set forward");
        let mut next_leader = CommandClock::default();
        assert_eq!(next_leader.next(time(7, 500), 2_000), 2_000, "the clock of the earlier leader was ahead");
        assert_eq!(next_leader.next(time(17, 510), 2_000), 2_010);
    }

    const TIME: LeaderTime = LeaderTime { now_ms: 0, unix_ms: 1_000 };

    fn service() -> LeaderService {
        LeaderService::new(Box::new(|_| PeerRole::Master), Arc::default())
    }

    fn member(number: u128) -> RaftMember {
        let incarnation = mgmt_consensus::Incarnation(number);
        RaftMember { peer: PeerId(number), incarnation, host: format!("h{number}") }
    }

    #[test]
    fn only_who_sits_there_says_which_leases_are_over() {
        let desk = service();
        desk.own_peer.set(PeerId(1)).unwrap();
        let expire = StoreRequest::unnumbered(LeaseTracker::expire_command(vec![LeaseId(7)])).encode();
        assert!(desk.authorize(&member(1), &expire, TIME).is_ok());
        let Err(Rejected::Outcome(outcome)) = desk.authorize(&member(2), &expire, TIME) else {
            panic!("it must be rejected")
        };
        assert_eq!(CommandOutcome::decode(&outcome).unwrap().result, Err(CommandError::NotAllowed(Denied::Role)));
    }

    #[test]
    fn only_the_leader_writes_the_reports_of_other_hosts() {
        let (service, (read_at, reports, permits)) = (service(), Default::default());
        service.own_peer.set(PeerId(1)).unwrap();
        let batch =
            crate::command::deploy_batch::DeployBatch { site: "s".into(), read_at, rollout: None, reports, permits };
        let request = StoreRequest::unnumbered(CommandBody::DeployBatch(batch)).encode();
        let Err(Rejected::Outcome(outcome)) = service.authorize(&member(2), &request, TIME) else {
            panic!("it must be rejected")
        };
        assert_eq!(CommandOutcome::decode(&outcome).unwrap().result, Err(CommandError::NotAllowed(Denied::Role)));
    }

    #[test]
    fn what_would_be_refused_stays_out_of_the_log_once_the_desk_is_taken_over() {
        let desk = service();
        let admin = StoreRequest::unnumbered(CommandBody::IdealSize { masters: 3 }).encode();
        assert!(desk.authorize(&member(2), &admin, TIME).is_ok(), "the state may be old, so nothing is rejected early");
        desk.lease_tracker.lock().promote(0, []);
        let Err(Rejected::Outcome(outcome)) = desk.authorize(&member(2), &admin, TIME) else {
            panic!("it must be rejected")
        };
        assert_matches!(CommandOutcome::decode(&outcome).unwrap().result, Err(CommandError::NotAllowed(_)));
    }

    #[test]
    fn a_new_leader_does_not_end_a_lease_that_it_does_not_know_yet() {
        let service = service();
        assert_eq!(service.renew(&member(2), LeaseId(7), TIME), None);
        service.lease_tracker.lock().promote(0, []);
        assert_eq!(service.renew(&member(2), LeaseId(7), TIME), Some(false));
    }
}
