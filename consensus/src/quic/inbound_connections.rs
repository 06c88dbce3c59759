//! Bookkeeping of the connections that members opened to this host.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};

use crate::identity::PeerId;
use crate::limits::INBOUND_CONNECTIONS_MAX;
use crate::quic::{AuthenticatedPeer, CloseReason};

/// An inbound connection of a member.
pub(crate) struct InboundConnection {
    pub(crate) peer: PeerId,
    pub(crate) may_lead: AtomicBool,
    pub(crate) certificate: Vec<u8>,
    pub(crate) connection: quinn::Connection,
    pub(crate) address: SocketAddr,
}

impl InboundConnection {
    /// Closes the connection if the peer would not be accepted any more.
    pub(super) fn recheck(&self, admits: impl Fn(&[u8]) -> Result<AuthenticatedPeer, String>) {
        match admits(&self.certificate) {
            Ok(AuthenticatedPeer { peer, may_lead }) if peer == self.peer => {
                self.may_lead.store(may_lead, Ordering::Relaxed);
            }
            Ok(_) => CloseReason::Refused.close(&self.connection, "the certificate belongs to another peer"),
            Err(why) => CloseReason::Refused.close(&self.connection, &why),
        }
    }
}

/// All inbound connections, one for each peer.
#[derive(Default)]
pub(super) struct InboundConnections(Mutex<BTreeMap<PeerId, Arc<InboundConnection>>>);

impl InboundConnections {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<PeerId, Arc<InboundConnection>>> {
        self.0.lock()
    }

    /// Adds a connection and closes an earlier one of the same peer. Returns `false` if there are too many.
    pub(crate) fn insert(&self, inbound: &Arc<InboundConnection>) -> bool {
        let mut connections = self.lock();
        if connections.len() >= INBOUND_CONNECTIONS_MAX && !connections.contains_key(&inbound.peer) {
            return false;
        }
        if let Some(former) = connections.insert(inbound.peer, inbound.clone()) {
            CloseReason::Replaced.close(&former.connection, "a newer connection of this peer replaces it");
        }
        true
    }

    pub(crate) fn remove(&self, connection: &Arc<InboundConnection>) {
        let mut connections = self.lock();
        if connections.get(&connection.peer).is_some_and(|present| Arc::ptr_eq(present, connection)) {
            connections.remove(&connection.peer);
        }
    }

    pub(super) fn all(&self) -> Vec<Arc<InboundConnection>> {
        self.lock().values().cloned().collect()
    }

    pub(super) fn close(&self) {
        for (_, connection) in std::mem::take(&mut *self.lock()) {
            CloseReason::Stopping.close(&connection.connection, "stopping");
        }
    }
}
