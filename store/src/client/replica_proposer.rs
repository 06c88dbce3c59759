//! Connects the client of the store to the Raft replica, which finds the leader.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use mgmt_consensus::Participant;

use mgmt_consensus::{Platform, StateMachine, replica};

use crate::client::session::{AttemptError, Proposer};
use crate::model::event::LeaseId;
use crate::model::revision::Revision;

/// A future result of a renewal, as of [`Proposer::renew`].
pub type RenewalFuture<'a> = Pin<Box<dyn Future<Output = Result<bool, AttemptError>> + Send + 'a>>;

/// Sends a renewal to the leader. The user of this crate implements it, because it defines the messages between
/// members.
pub type RenewalFn<R> = for<'a> fn(&'a R, LeaseId, Duration) -> RenewalFuture<'a>;

/// Sends the requests of the client through a replica.
pub struct ReplicaProposer<G: Platform, M: StateMachine> {
    replica: Participant<G, M>,
    renew: RenewalFn<Participant<G, M>>,
}

impl<G: Platform, M: StateMachine> ReplicaProposer<G, M> {
    /// For a client on the host of this replica.
    pub fn new(replica: Participant<G, M>, renew: RenewalFn<Participant<G, M>>) -> Self {
        Self { replica, renew }
    }
}

impl<G: Platform, M: StateMachine> Clone for ReplicaProposer<G, M> {
    fn clone(&self) -> Self {
        Self { replica: self.replica.clone(), renew: self.renew }
    }
}

impl<G: Platform, M: StateMachine> Proposer for ReplicaProposer<G, M> {
    async fn propose(&self, request: Bytes, limit: Duration) -> Result<(Revision, Bytes), AttemptError> {
        let proposed = self.replica.propose(request, limit).await?;
        Ok((Revision(proposed.index), proposed.outcome))
    }

    async fn barrier(&self, limit: Duration) -> Result<Revision, AttemptError> {
        Ok(Revision(self.replica.read_barrier(limit).await?))
    }

    async fn renew(&self, lease: LeaseId, limit: Duration) -> Result<bool, AttemptError> {
        (self.renew)(&self.replica, lease, limit).await
    }

    fn now_ms(&self) -> u64 {
        self.replica.now_ms()
    }

    async fn sleep(&self, time: Duration) {
        self.replica.sleep(time).await;
    }
}

impl From<replica::ProposeError> for AttemptError {
    fn from(error: replica::ProposeError) -> Self {
        match error {
            // The leader rejects only requests that it cannot decode, and the client has checked that by the same
            // rules.
            replica::ProposeError::NoLeader | replica::ProposeError::Refused(_) => Self::NoLeader,
            replica::ProposeError::Unknown(_) => Self::Unknown,
            replica::ProposeError::Stopped(_) => Self::Stopped,
        }
    }
}
