//! The members that an endpoint talks to, and their permission to do so.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::identity::{ClusterId, PeerId};
use crate::quic::PeerAuthorizer;
use crate::quic::configs::TlsIdentity;
use crate::quic::inbound_connections::InboundConnections;
use crate::quic::inbox::QuicInbox;
use crate::quic::peer::PeerConnection;
use crate::quic::throttled_log::ThrottledLog;

/// State that all tasks of one transport share.
pub(crate) struct QuicTransportInner {
    /// Runs the connections, also those that a call from another runtime has opened. That one may be busy, or end.
    pub(super) runtime: tokio::runtime::Handle,
    pub(super) quinn: quinn::Endpoint,
    pub(crate) cluster: ClusterId,
    pub(crate) me: PeerId,
    /// Random id of this transport instance, never 0. Other peers recognize by it that this peer was restarted.
    pub(super) instance_id: u64,
    pub(super) authorizer: Arc<dyn PeerAuthorizer>,
    pub(super) inbox: QuicInbox,
    pub(super) inbound: InboundConnections,
    pub(super) log: Arc<ThrottledLog>,
    /// The only place that holds the credentials of this peer for TLS.
    pub(crate) tls: Mutex<TransportTls>,
    pub(crate) peers: Mutex<BTreeMap<PeerId, Arc<PeerConnection>>>,
    /// The settings for new connections, while the transport is quiet.
    pub(super) quiet: Mutex<Option<Arc<quinn::TransportConfig>>>,
    pub(crate) is_closed: AtomicBool,
    /// Wakes all tasks that wait for the end of the transport.
    pub(super) closed: Notify,
}

/// This peer's certificate, the trusted authorities, and the client configuration that is made of them.
#[derive(Clone)]
pub(crate) struct TransportTls {
    pub(super) identity: TlsIdentity,
    pub(super) client: quinn::ClientConfig,
}

/// Checks all connections periodically until the transport is closed or dropped. This covers certificates that expire,
/// which causes no event, and missed events.
pub(crate) async fn recheck_periodically(shared: Weak<QuicTransportInner>, period: Duration) {
    loop {
        tokio::time::sleep(period).await;
        match shared.upgrade() {
            Some(shared) if !shared.is_closed() => shared.recheck().await,
            _ => return,
        }
    }
}
