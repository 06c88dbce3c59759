//! The QUIC transport of this peer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::identity::{ClusterId, PeerId};
use crate::limits::{DEADLINE_MAX, FRAME_BYTES_MAX};
use crate::quic::answers::QuicReply;
use crate::quic::backoff::Backoff;
use crate::quic::calls::CallFailure;
use crate::quic::configs::{self, TlsIdentity};
use crate::quic::endpoint::Endpoint;
use crate::quic::inbound_connections::InboundConnections;
use crate::quic::inbox::QuicInbox;
use crate::quic::members::{QuicTransportInner, TransportTls, recheck_periodically};
use crate::quic::peer::{OpenConnection, PeerConnection, RECONNECT_INTERVAL, run_lane};
use crate::quic::throttled_log::{ThrottledKind, ThrottledLog};
use crate::quic::{AuthenticatedPeer, CloseReason, PeerAuthorizer, TlsCredentials, dial, random_bytes};
use crate::transport::{InboundMessage, Lane, Transport, TransportError};

impl Endpoint {
    /// Starts the transport between members. An earlier one is closed. Pre-auth clients get the same certificate.
    ///
    /// # Errors
    /// Fails if the credentials cannot be used. Everything then stays as it was.
    pub fn start_transport(
        &self,
        cluster: ClusterId,
        me: PeerId,
        credentials: TlsCredentials,
        authorizer: Arc<dyn PeerAuthorizer>,
    ) -> io::Result<QuicTransport> {
        let identity = TlsIdentity::new(&credentials)?;
        let client = configs::member_config(&self.0.options, &identity)?;
        let (quinn, throttled_log) = (self.0.quinn.clone(), self.0.throttled_log.clone());
        let tls = TransportTls { identity: identity.clone(), client };
        let quic = QuicTransport::new(self.clone(), quinn, throttled_log, tls, (cluster, me), authorizer);
        let mut transport = self.0.transport();
        self.0.show_certificate(&identity)?;
        let former = std::mem::replace(&mut *transport, Arc::downgrade(&quic.shared));
        drop(transport);
        if let Some(former) = former.upgrade() {
            former.close();
        }
        Ok(quic)
    }

    fn renew_transport(&self, quic: &QuicTransport, credentials: &TlsCredentials) -> io::Result<bool> {
        let transport = self.0.transport();
        if !std::ptr::eq(transport.as_ptr(), Arc::as_ptr(&quic.shared)) {
            return Err(io::Error::new(io::ErrorKind::NotConnected, "a newer transport has replaced this one"));
        }
        if quic.shared.tls().identity.is_from(credentials) {
            return Ok(false);
        }
        let identity = TlsIdentity::new(credentials)?;
        let client = configs::member_config(&self.0.options, &identity)?;
        self.0.show_certificate(&identity)?;
        quic.shared.set_tls(TransportTls { identity, client });
        Ok(true)
    }
}

impl QuicTransportInner {
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    pub(super) fn tls(&self) -> TransportTls {
        self.tls.lock().clone()
    }

    fn set_tls(&self, tls: TransportTls) {
        *self.tls.lock() = tls;
    }

    /// Whether a peer with this certificate would be accepted now.
    pub(super) fn authorize(&self, certificate: &[u8], identity: &TlsIdentity) -> Result<AuthenticatedPeer, String> {
        identity.verify(certificate)?;
        self.authorizer.authorize(certificate)
    }

    pub(super) fn close_for_violation(&self, connection: &quinn::Connection, why: &str) {
        self.log.report(ThrottledKind::ProtocolViolation, connection.remote_address(), &why);
        CloseReason::ProtocolViolation.close(connection, why);
    }

    fn peers(&self) -> Vec<Arc<PeerConnection>> {
        self.peers.lock().values().cloned().collect()
    }

    /// Reports that a peer has connected to this one, with the id of its transport instance.
    pub(super) fn peer_connected(&self, peer: PeerId, instance: u64) {
        let known = self.peers.lock().get(&peer).cloned();
        if let Some(known) = known {
            known.peer_connected(instance);
        }
    }

    /// Checks all connected peers again. Other tasks run in between, because each check verifies a signature, and a
    /// feeder has thousands of connections.
    pub(crate) async fn recheck(&self) {
        let admits = |certificate: &[u8]| self.authorize(certificate, &self.tls().identity);
        for connection in self.inbound.all() {
            connection.recheck(admits);
            tokio::task::yield_now().await;
        }
        for peer in self.peers() {
            peer.recheck(admits);
            tokio::task::yield_now().await;
        }
    }

    pub(super) fn close(&self) {
        let peers = self.peers.lock();
        self.is_closed.store(true, Ordering::SeqCst);
        drop(peers);
        self.peers().iter().for_each(|peer| peer.close());
        self.inbound.close();
        self.inbox.close();
        self.closed.notify_waiters();
    }
}

/// The QUIC transport of this peer: a [`Transport`] between members.
#[derive(Clone)]
pub struct QuicTransport {
    pub(super) shared: Arc<QuicTransportInner>,
    endpoint: Endpoint,
}

impl fmt::Debug for QuicTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let QuicTransportInner { me, cluster, .. } = &*self.shared;
        f.debug_struct("Quic").field("me", me).field("cluster", cluster).finish_non_exhaustive()
    }
}

impl QuicTransport {
    pub(super) fn new(
        endpoint: Endpoint,
        quinn: quinn::Endpoint,
        throttled_log: Arc<ThrottledLog>,
        tls: TransportTls,
        (cluster, me): (ClusterId, PeerId),
        authorizer: Arc<dyn PeerAuthorizer>,
    ) -> Self {
        let shared = QuicTransportInner {
            quinn,
            cluster,
            me,
            instance_id: u64::from_le_bytes(random_bytes()).max(1),
            authorizer,
            inbox: QuicInbox::default(),
            inbound: InboundConnections::default(),
            log: throttled_log,
            tls: Mutex::new(tls),
            peers: Mutex::default(),
            quiet: Mutex::default(),
            is_closed: AtomicBool::new(false),
            closed: Notify::new(),
            runtime: tokio::runtime::Handle::current(),
        };
        let shared = Arc::new(shared);
        tokio::spawn(recheck_periodically(Arc::downgrade(&shared), endpoint.recheck()));
        Self { shared, endpoint }
    }

    /// Uses this certificate and these trusted authorities from now on. Open connections stay. Returns whether they are
    /// new.
    ///
    /// # Errors
    /// Fails if the credentials cannot be used. The old ones then stay in use.
    pub fn set_credentials(&self, credentials: &TlsCredentials) -> io::Result<bool> {
        self.endpoint.renew_transport(self, credentials)
    }

    /// Checks all connected peers again and closes connections that would not be accepted any more: the peer was
    /// removed, its certificate has expired, or its authority is no longer trusted.
    pub async fn recheck(&self) {
        self.shared.recheck().await;
    }
}

impl Transport for QuicTransport {
    type Reply = QuicReply;

    fn local_peer(&self) -> PeerId {
        self.shared.me
    }

    async fn call(&self, to: PeerId, lane: Lane, message: Bytes, deadline: Duration) -> Result<Bytes, TransportError> {
        if message.len() > FRAME_BYTES_MAX {
            return Err(TransportError::TooLarge(message.len()));
        }
        let peer = self.shared.connection_to(to).ok_or(TransportError::Closed)?;
        let (call, answer) = peer.begin(lane, message).ok_or(TransportError::Closed)?;
        let _forget = QuicCallGuard { peer: &peer, lane, call };
        match tokio::time::timeout(deadline.min(DEADLINE_MAX), answer).await {
            Ok(Ok(Ok(answer))) => Ok(answer),
            Ok(Ok(Err(CallFailure::Unreachable))) => Err(TransportError::Unreachable(to)),
            Ok(Ok(Err(CallFailure::Closed)) | Err(_)) => Err(TransportError::Closed),
            Err(_elapsed) => Err(TransportError::Timeout(to, deadline)),
        }
    }

    async fn accept(&self) -> Option<InboundMessage<Self::Reply>> {
        self.shared.inbox.accept().await
    }

    fn received_bytes(&self, from: PeerId) -> u64 {
        let peer = self.shared.connection_to(from);
        peer.and_then(|peer| Some(peer.open().as_ref()?.connection.stats().udp_rx.bytes)).unwrap_or(0)
    }

    fn set_quiet(&self, is_quiet: bool) {
        let config = is_quiet.then(|| Arc::new(configs::client_transport_config(&self.endpoint.0.options)));
        let before = std::mem::replace(&mut *self.shared.quiet.lock(), config);
        if before.is_some() != is_quiet {
            for open in self.shared.peers().iter().filter_map(|peer| peer.open().clone()) {
                CloseReason::Replaced.close(&open.connection, "the next connection has other settings");
            }
        }
    }

    fn close(&self) {
        self.shared.close();
    }
}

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
        let mut peers = self.peers.lock();
        if let Some(known) = peers.get(&peer) {
            return Some(known.clone());
        }
        // Closing takes the same lock, so no connection is created after the last one was closed.
        if self.is_closed() {
            return None;
        }
        let made = Arc::new(PeerConnection::new(peer));
        peers.insert(peer, made.clone());
        self.runtime.spawn(made.clone().maintain(self.clone()));
        Some(made)
    }
}

/// Connections that this host opens to members.
impl PeerConnection {
    /// Keeps the peer connected while there are calls, until the transport is closed.
    async fn maintain(self: Arc<Self>, shared: Arc<QuicTransportInner>) {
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
                        // Calls that were not sent use the next connection. The delay limits how fast connections
                        // follow each other.
                        backoff.reset();
                        tokio::time::sleep_until(opened + RECONNECT_INTERVAL).await;
                        continue;
                    }
                }
                Err(error) => tracing::debug!(peer = %self.peer, %error, "not reached"),
            }
            self.fail_all();
            let until = Instant::now() + backoff.next_delay(u32::from_le_bytes(random_bytes()));
            if self.wait_before_retry(until).await {
                backoff.reset();
            }
        }
    }

    /// Connects to the peer. If the peer connects to this one meanwhile, it has just started, so the attempt begins
    /// again.
    async fn dial(&self, shared: &QuicTransportInner) -> Result<quinn::Connection, dial::DialError> {
        let mut config = shared.tls().client;
        if let Some(quiet) = shared.quiet.lock().clone() {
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
