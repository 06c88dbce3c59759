//! The Lock service. A lock is the queue of keys `NAME/LEASE`, in the order of their creation, and the oldest key holds
//! it. `etcdctl lock` uses the same keys, so both kinds of client exclude each other.

use std::time::Duration;

use bytes::Bytes;
use mgmt_store::model::range::KeyRange;
use mgmt_store::{Key, Keyspace, Proposer, Revision, Space, StoreCallError};

use crate::access::{Access, Caller};
use crate::messages::{
    Compare, DeleteRangeRequest, HeaderOnly, LeaseGrantRequest, LockRequest, LockResponse, PutRequest, RequestOp,
    TxnRequest, UnlockRequest,
};
use crate::service::shown::{key_range, signed, unsigned};
use crate::service::{CALL_TIMEOUT, Service};
use crate::status::Status;

/// As in etcd, a request without a lease gets a lease of this length, which nobody renews.
const DEFAULT_TTL_S: i64 = 60;
/// The delay before a step is retried that found no quorum: about one election.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The API's numbers for the result and the targets of a comparison.
const GREATER: i32 = 1;
const CREATE_REVISION: i32 = 1;
const MOD_REVISION: i32 = 2;

/// One call's place in the queue of a lock. Calls with the same lease share a key.
pub(crate) struct LockTicket {
    /// The start and the end of the queue's range.
    bounds: [Bytes; 2],
    key: Bytes,
    created: Revision,
    /// When this call wrote the key.
    written: Revision,
}

impl LockTicket {
    /// A key that is ahead in the queue; `None` if the ticket holds the lock. The queue is searched only when the
    /// `known` key is gone, so other changes of the store cost a waiter two lookups.
    fn predecessor(&self, keyspace: &Keyspace, known: Option<Key>) -> Result<Option<Key>, Status> {
        let own = keyspace.get(&[Space::Keys.prefix().as_bytes(), &self.key].concat());
        if own.is_none_or(|entry| entry.create_revision != self.created) {
            return Err(Status::SESSION_EXPIRED);
        }
        if known.as_ref().and_then(|key| keyspace.get(key)).is_some_and(|entry| entry.create_revision < self.created) {
            return Ok(known);
        }
        let queue = queue_range(&self.bounds);
        let older = keyspace.in_range(&queue).filter(|(_, entry)| entry.create_revision < self.created);
        Ok(older.max_by_key(|(_, entry)| entry.create_revision).map(|(key, _)| key.clone()))
    }

    /// Deletes the key, unless another call with the same lease may hold the lock through it.
    fn withdrawal(&self) -> TxnRequest {
        let deletion = DeleteRangeRequest { key: self.key.clone(), ..DeleteRangeRequest::default() };
        let mut op = RequestOp { request_delete_range: Some(deletion), ..RequestOp::default() };
        if self.created != self.written {
            // An earlier call created the key, and holds the lock once the key is the oldest.
            let ([key, range_end], create_revision) = (self.bounds.clone(), signed(self.created.0) - 1);
            let is_oldest = Compare {
                key,
                range_end,
                target: CREATE_REVISION,
                result: GREATER,
                create_revision,
                ..Compare::default()
            };
            let unless_oldest = TxnRequest { compare: vec![is_oldest], success: Vec::new(), failure: vec![op] };
            op = RequestOp { request_txn: Some(unless_oldest), ..RequestOp::default() };
        }
        let (key, mod_revision) = (self.key.clone(), signed(self.written.0));
        let is_latest_call = Compare { key, target: MOD_REVISION, mod_revision, ..Compare::default() };
        TxnRequest { compare: vec![is_latest_call], success: vec![op], failure: Vec::new() }
    }
}

impl<P: Proposer> Service<P> {
    /// Enters the queue of a lock. If the future is dropped, the key may stay until its lease ends.
    pub(crate) async fn enqueue_lock(&self, caller: &Caller, request: LockRequest) -> Result<LockTicket, Status> {
        // '0' follows '/'.
        let bounds = [b"/", b"0"].map(|end| Bytes::from([&request.name[..], end].concat()));
        caller.check(Access::Write, &queue_range(&bounds))?;
        let lease = match request.lease {
            0 => self.lease_grant(caller, LeaseGrantRequest { ttl: DEFAULT_TTL_S, id: 0 }).await?.id,
            lease => lease,
        };
        let key = Bytes::from([&bounds[0][..], format!("{lease:x}").as_bytes()].concat());
        // An existing key is written too, so that the withdrawal of a cancelled call cannot delete the key of its
        // retry.
        let put =
            self.put(caller, PutRequest { key: key.clone(), lease, prev_kv: true, ..PutRequest::default() }).await?;
        let written = Revision(unsigned(put.header.ok_or(StoreCallError::UnknownAnswer)?.revision));
        let created = put.prev_kv.map_or(written, |previous| Revision(unsigned(previous.create_revision)));
        Ok(LockTicket { bounds, key, created, written })
    }

    /// Waits until the ticket holds its lock, without a time limit. Cancel safe.
    pub(crate) async fn wait_for_lock(&self, ticket: &LockTicket) -> Result<LockResponse, Status> {
        let (mut known, mut is_current) = (None, true);
        loop {
            let (revision, found) = self.view(|view| (view.revision, ticket.predecessor(view.keyspace, known)))?;
            known = found?;
            if known.is_some() {
                is_current = false;
                self.client.local_state().changed_since(revision).await;
            } else if is_current {
                return Ok(LockResponse { header: self.header(revision), key: ticket.key.clone() });
            } else {
                // A host that lags behind may not have seen the end of the ticket's own lease.
                self.retry_until_quorum(|| self.catch_up(CALL_TIMEOUT)).await?;
                is_current = true;
            }
        }
    }

    /// Leaves the queue after a cancelled or failed wait. The client may keep renewing its lease, so a key that stayed
    /// could block the lock forever.
    pub(crate) async fn withdraw_lock(&self, caller: &Caller, ticket: &LockTicket) -> Result<(), Status> {
        self.retry_until_quorum(|| self.txn(caller, ticket.withdrawal())).await.map(drop)
    }

    /// Releases a lock. As in etcd, a missing key is not an error.
    pub(crate) async fn unlock(&self, caller: &Caller, request: UnlockRequest) -> Result<HeaderOnly, Status> {
        let deletion = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
        Ok(HeaderOnly { header: self.delete_range(caller, deletion).await?.header })
    }

    async fn retry_until_quorum<T, F>(&self, step: impl Fn() -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let temporary = [Status::NO_LEADER, Status::TIMED_OUT, Status::TOO_MANY_REQUESTS];
        loop {
            match step().await {
                Err(status) if temporary.iter().any(|known| known.message == status.message) => {}
                result => return result,
            }
            self.client.sleep(RETRY_DELAY).await;
        }
    }
}

fn queue_range([start, end]: &[Bytes; 2]) -> KeyRange {
    key_range(start, end)
}
