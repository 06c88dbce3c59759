//! The calls for leases. Only shared leases are visible: those of mgmt's own locks are not.

use std::time::Duration;

use mgmt_consensus::mutant::{self, Mutant};
use mgmt_store::model::limits::{LevelLimits, RESERVED_LEASES};
use mgmt_store::model::range::KeyRange;
use mgmt_store::{CommandBody, CommandEffect, LeaseId, Proposer, StoreCallError};

use crate::access::{Access, Caller};
use crate::messages::{
    HeaderOnly, Lease, LeaseGrantRequest, LeaseLeasesResponse, LeaseResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use crate::service::shown::{name_bytes, name_of, signed};
use crate::service::{CALL_TIMEOUT, Service};
use crate::status::{Code, Status};

/// The longest lease that etcd grants. The store shortens it to 136 years.
const TTL_S_MAX: i64 = 9_000_000_000;
/// Of the last leases that the mesh or this host can give to clients …
const SCARCE_LEASES: usize = 1_000;
/// … each user gets this many, so that others get some too.
const USER_SCARCE_LEASES_MAX: usize = 100;
/// The time limit of one question to the leader, so that the next leader is asked within the shortest lease.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before the next one.
const ATTEMPT_DELAY: Duration = Duration::from_millis(50);

impl<P: Proposer> Service<P> {
    /// Opens a lease.
    pub async fn lease_grant(&self, caller: &Caller, request: LeaseGrantRequest) -> Result<LeaseResponse, Status> {
        caller.check_writer()?;
        if request.id != 0 {
            return Err(Status::new(
                Code::Unimplemented,
                "choosing a lease ID is not supported: send 0, and use the ID in the response",
            ));
        }
        if request.ttl > TTL_S_MAX {
            return Err(Status::TTL_TOO_LARGE);
        }
        let ttl_s = u32::try_from(request.ttl.max(0)).unwrap_or(LevelLimits::LATEST.lease_ttl_s);
        let (limits, left) =
            self.view(|view| (view.keyspace.limits(), view.keyspace.leases_left(&self.member.host)))?;
        if ttl_s > limits.lease_ttl_s {
            return Err(Status::TTL_TOO_LARGE);
        }
        let mut scarce = None;
        if left <= RESERVED_LEASES as usize + SCARCE_LEASES {
            let own = scarce.insert(caller.scarce_leases.lock().await);
            self.view(|view| own.retain(|lease| view.keyspace.lease(*lease).is_some()))?;
            if own.len() >= USER_SCARCE_LEASES_MAX {
                return Err(Status::TOO_MANY_REQUESTS.because("the remaining leases are reserved for other users"));
            }
        }
        match self.write(caller, CommandBody::SharedLeaseGrant { ttl_s }).await? {
            (revision, CommandEffect::Leased { lease, ttl_s }) => {
                scarce.iter_mut().for_each(|own| own.push(lease));
                Ok(LeaseResponse { header: self.header(revision), id: self.lease_ids.shown(lease), ttl: ttl_s.into() })
            }
            _ => Err(StoreCallError::UnknownAnswer.into()),
        }
    }

    /// Ends a lease, and deletes its keys.
    pub async fn lease_revoke(&self, caller: &Caller, request: Lease) -> Result<HeaderOnly, Status> {
        caller.check_writer()?;
        let lease = self.lease_ids.stored(request.id);
        self.catch_up(CALL_TIMEOUT).await?;
        self.lease_ttl(lease)?.ok_or(Status::LEASE_NOT_FOUND)?;
        self.check_lease_keys(caller, lease)?;
        let (revision, _) = self.write(caller, CommandBody::LeaseRevoke { lease }).await?;
        Ok(HeaderOnly { header: self.header(revision) })
    }

    /// Renews a lease. The answer has no TTL only if the lease has ended for certain.
    pub async fn lease_keep_alive(&self, caller: &Caller, request: Lease) -> Result<LeaseResponse, Status> {
        caller.check_writer()?;
        let lease = self.lease_ids.stored(request.id);
        let renewal = self.ask_leader(lease, || async {
            self.check_lease_keys(caller, lease)?;
            let is_foreign = self.view(|view| {
                view.keyspace.lease(lease).is_some()
                    && !view.keyspace.may_renew(&self.member.host, self.member.role, lease)
            })?;
            if is_foreign {
                let why = "this host may not write all keys of the lease: see `mgmt cluster rules`";
                return Err(Status::PERMISSION_DENIED.because(why));
            }
            // The leader refuses a lease that has expired. The next attempt finds that it has ended.
            Ok((self.client.renew(lease, ATTEMPT_TIMEOUT).await == Ok(true)).then_some(()))
        });
        let ttl = match renewal.await {
            Err(_) if mutant::is(Mutant::SilenceEndsLease) => 0,
            result => result?.map_or(0, |(ttl, ())| ttl),
        };
        Ok(LeaseResponse { header: self.header_only()?.header, id: request.id, ttl })
    }

    /// Tells how long a lease lasts.
    pub async fn lease_time_to_live(
        &self,
        caller: &Caller,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Status> {
        let lease = self.lease_ids.stored(request.id);
        let found =
            self.ask_leader(lease, || async { Ok(self.raft.lease_time_left(lease, ATTEMPT_TIMEOUT).await) }).await?;
        let (granted_ttl, ttl) = found.map_or((0, -1), |(granted, left)| (granted, signed(left.as_secs())));
        let mut keys = Vec::new();
        if request.keys && found.is_some() {
            keys = self.view(|view| view.keyspace.lease_keys(lease).map(name_bytes).collect())?;
            keys.iter().try_for_each(|key| caller.check(Access::Read, &KeyRange::single(key)))?;
        }
        Ok(LeaseTimeToLiveResponse { header: self.header_only()?.header, id: request.id, ttl, granted_ttl, keys })
    }

    /// Lists the leases.
    pub async fn lease_leases(&self) -> Result<LeaseLeasesResponse, Status> {
        self.catch_up(CALL_TIMEOUT).await?;
        let leases = self.view(|view| {
            let shared = view.keyspace.leases().filter(|(_, record)| record.is_shared);
            shared.map(|(lease, _)| Lease { id: self.lease_ids.shown(lease) }).collect()
        })?;
        Ok(LeaseLeasesResponse { header: self.header_only()?.header, leases })
    }

    /// Repeats a question about a lease until it has an answer, and returns that with the TTL. `None`: the lease has ended.
    ///
    /// A majority confirms each attempt. So a leader that was replaced without knowing it cannot call a new lease
    /// unknown, or promise time that the next leader does not give.
    async fn ask_leader<T, F>(&self, lease: LeaseId, ask: impl Fn() -> F) -> Result<Option<(i64, T)>, Status>
    where
        F: Future<Output = Result<Option<T>, Status>>,
    {
        let start_ms = self.client.now_ms();
        while let Some(left) = CALL_TIMEOUT.checked_sub(Duration::from_millis(self.client.now_ms() - start_ms)) {
            self.catch_up(left).await?;
            let Some(ttl) = self.lease_ttl(lease)? else { return Ok(None) };
            if let Some(answer) = ask().await? {
                return Ok(Some((ttl, answer)));
            }
            self.client.sleep(ATTEMPT_DELAY).await;
        }
        Err(Status::TIMED_OUT)
    }

    /// The granted seconds of a shared lease, by the local state.
    pub(super) fn lease_ttl(&self, lease: LeaseId) -> Result<Option<i64>, Status> {
        self.view(|view| view.keyspace.lease(lease).filter(|record| record.is_shared).map(|record| record.ttl_s.into()))
    }

    /// Checks that the caller may write all keys of a lease.
    pub(super) fn check_lease_keys(&self, caller: &Caller, lease: LeaseId) -> Result<(), Status> {
        if caller.may(Access::Write, b"") || self.lease_ttl(lease)?.is_none() {
            return Ok(());
        }
        let foreign = self.view(|view| {
            view.keyspace.lease_keys(lease).find(|key| !caller.may(Access::Write, name_of(key))).cloned()
        })?;
        foreign.map_or(Ok(()), |key| caller.check(Access::Write, &KeyRange::single(name_of(&key))))
    }
}
