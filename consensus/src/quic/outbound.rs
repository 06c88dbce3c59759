//! Connections that this host opens to members.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};

use futures_util::FutureExt;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::identity::PeerId;
use crate::quic::backoff::Backoff;
use crate::quic::calls::CallFailure;
use crate::quic::members::QuicTransportInner;
use crate::quic::peer::{OpenConnection, PeerConnection, RECONNECT_INTERVAL, run_lane};
use crate::quic::{CloseReason, dial, random_bytes};
use crate::transport::Lane;

/// Drops a call when its caller stops waiting.
pub(crate) struct QuicCallGuard<'a> {
    pub(crate) peer: &'a PeerConnection,
    pub(crate) lane: Lane,
    pub(crate) call: u64,
}

impl Drop for QuicCallGuard<'_> {
    fn drop(&mut self) {
        self.peer.cancel(self.lane, self.call);
    }
}

impl QuicTransportInner {
    /// Returns the outbound connection to a peer and creates it at the first use. `None` once the transport is closed.
    pub(crate) fn connection_to(self: &Arc<Self>, peer: PeerId) -> Option<Arc<PeerConnection>> {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = peers.get(&peer) {
            return Some(known.clone());
        }
        // Closing takes the same lock, so no connection is created after the last one was closed.
        if self.is_closed() {
            return None;
        }
        let made = Arc::new(PeerConnection::new(peer));
        peers.insert(peer, made.clone());
        tokio::spawn(made.clone().maintain(self.clone()));
        Some(made)
    }
}

impl PeerConnection {
    /// Keeps the peer connected while there are calls, until the transport is closed.
    pub(super) async fn maintain(self: Arc<Self>, shared: Arc<QuicTransportInner>) {
        let closed = shared.closed.notified();
        tokio::pin!(closed);
        if shared.is_closed() {
            return;
        }
        tokio::select! {
            biased;
            () = &mut closed => {}
            () = self.reconnect_loop(&shared) => {}
        }
    }

    async fn reconnect_loop(self: &Arc<Self>, shared: &Arc<QuicTransportInner>) {
        let mut backoff = Backoff::default();
        loop {
            while !self.has_calls() {
                self.call_waiting.notified().await;
            }
            match self.dial(shared).await {
                Ok(connection) => {
                    let opened = Instant::now();
                    if self.clone().run_connection(shared, &connection).await {
                        // Calls that were not sent use the next connection. The pause limits how fast connections
                        // follow each other.
                        backoff.reset();
                        tokio::time::sleep_until(opened + RECONNECT_INTERVAL).await;
                        continue;
                    }
                }
                Err(error) => tracing::debug!(peer = %self.peer, %error, "not reached"),
            }
            self.fail_all();
            let until = Instant::now() + backoff.next_pause(u32::from_le_bytes(random_bytes()));
            if self.wait_before_retry(until).await {
                backoff.reset();
            }
        }
    }

    /// Connects to the peer. If the peer connects to this one meanwhile, it has just started, so the attempt begins
    /// again.
    async fn dial(&self, shared: &QuicTransportInner) -> Result<quinn::Connection, dial::DialError> {
        let mut config = shared.tls().client;
        if let Some(quiet) = shared.quiet.lock().unwrap_or_else(PoisonError::into_inner).clone() {
            config.transport_config(quiet);
        }
        let authorizer = &*shared.authorizer;
        let _heard_before = self.peer_contact.notified().now_or_never();
        let began_to_listen = async {
            // Two peers that start at the same time reach each other within this time.
            tokio::time::sleep(RECONNECT_INTERVAL).await;
            self.peer_contact.notified().await;
        };
        tokio::select! {
            biased;
            result = dial::dial(&shared.quinn, &config, self.peer, authorizer) => return result,
            () = began_to_listen => {}
        }
        dial::dial(&shared.quinn, &config, self.peer, authorizer).await
    }

    /// Carries calls over a connection until it ends. Returns whether the peer sent anything on a lane.
    async fn run_connection(self: Arc<Self>, shared: &Arc<QuicTransportInner>, connection: &quinn::Connection) -> bool {
        let instance = Arc::new(AtomicU64::new(0));
        *self.open() = Some(OpenConnection { connection: connection.clone(), instance_id: instance.clone() });
        self.connected.store(true, Ordering::SeqCst);
        let mut lanes = JoinSet::new();
        for lane in Lane::ALL {
            lanes.spawn(run_lane(self.clone(), lane, connection.clone(), shared.instance_id, instance.clone()));
        }
        let reason = tokio::select! {
            biased;
            reason = connection.closed() => reason.to_string(),
            Some(_) = lanes.join_next() => connection.close_reason().map_or_else(String::new, |reason| reason.to_string()),
            () = self.wait_until_unused() => "unused".to_owned(),
        };
        tracing::debug!(peer = %self.peer, reason, "connection ended");
        CloseReason::Idle.close(connection, "");
        lanes.shutdown().await;
        self.open().take();
        self.connected.store(false, Ordering::SeqCst);
        self.lanes.iter().for_each(|lane| lane.lock().fail_sent(CallFailure::Unreachable));
        instance.load(Ordering::SeqCst) != 0
    }
}
