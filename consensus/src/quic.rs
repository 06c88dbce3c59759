//! The transport of the program: QUIC with TLS 1.3 and certificates on both sides. Within this crate, only this module
//! uses quinn and rustls.
//!
//! One [`Endpoint`] is one UDP socket. It serves two kinds of connections:
//!
//! * Members authenticate each other by certificates of the cluster's authority. [`QuicTransport`] is their
//!   [`Transport`](crate::transport::Transport).
//! * Hosts without a certificate, which want to join or to bootstrap a cluster, may send one pre-auth request
//!   ([`PreauthRequest`]).
//!
//! How it works:
//!
//! * A certificate identifies a peer, never its address. The TLS server name is the id of the peer that is called, so
//!   no other peer can answer. The [`PeerAuthorizer`] decides at each handshake, and at each later recheck, whether a
//!   peer is accepted.
//! * A peer opens one connection to each peer that it calls, with one permanent stream for each lane. Calls in the
//!   other direction use the other peer's connection.
//! * Everything has a limit ([`crate::limits`]): handshakes, pre-auth requests, streams, windows, frames and queues.
//!   Above a limit a connection is closed, not read, or loses messages. Each kind of rejection is logged once a minute.
//!
//! This module knows nothing of Raft, of tokens, or of the contents of messages.

mod handshake_limit;
mod inbound;
pub mod inbound_connections;
pub mod members;
mod preauth;
mod runtime;
mod self_signed;
mod throttled_log;
mod transport;

use std::net::SocketAddr;
use std::time::Duration;

use crate::identity::PeerId;
use crate::limits::RECHECK_INTERVAL;
use crate::pki;

pub use answers::QuicReply;
pub use configs::PROVIDER;
pub use endpoint::Endpoint;
pub use preauth::{PreauthError, PreauthRequest, PreauthRequests, PreauthResponse};
pub use throttled_log::LogThrottle;
pub use transport::QuicTransport;

mod answers;
mod backoff;
mod calls;
mod configs;
mod dial;
mod endpoint;
mod foreign_calls;
mod frame;
mod inbox;
mod peer;
mod verify;

/// Settings of an endpoint.
#[derive(Clone)]
pub struct QuicOptions {
    /// UDP address to listen at. Port 0 selects any free port.
    pub listen: SocketAddr,
    /// Time without received data after which a connection is lost.
    pub idle: Duration,
    /// Interval of keep-alive packets on a connection without other traffic.
    pub keep_alive: Duration,
    /// Assumed round-trip time until it is measured. A first packet loss costs three of these.
    pub initial_rtt: Duration,
    /// Whether the kernel may split large buffers into packets. Some virtual network cards do it wrong.
    pub segmentation_offload: bool,
    /// Secret for stateless reset tokens, by which peers notice at once that this endpoint was restarted at the same
    /// address. It must stay the same across restarts and be known to no other host. With `None`, peers notice the
    /// restart when the endpoint contacts them, or after [`Self::idle`].
    pub reset_secret: Option<[u8; 32]>,
    /// Interval at which all connections are checked again, as by [`QuicTransport::recheck`]. A connection can outlive
    /// its certificate by this time.
    pub recheck: Duration,
}

impl QuicOptions {
    /// Settings for hosts that are near each other.
    #[must_use]
    pub fn lan(listen: SocketAddr) -> Self {
        Self {
            listen,
            idle: Duration::from_secs(2),
            // Longer than the delay between two health reports, which then keep their connection alive alone.
            keep_alive: Duration::from_millis(1200),
            initial_rtt: Duration::from_millis(30),
            segmentation_offload: true,
            reset_secret: None,
            recheck: RECHECK_INTERVAL,
        }
    }
}

impl std::fmt::Debug for QuicOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options").field("listen", &self.listen).field("idle", &self.idle).finish_non_exhaustive()
    }
}

/// The certificate and key of a peer, and the authorities that it trusts. All in DER.
#[derive(Clone)]
pub struct TlsCredentials {
    /// The certificate of the peer.
    pub certificate: Vec<u8>,
    /// Its private key, in PKCS#8.
    pub key: Vec<u8>,
    /// Certificates of the trusted authorities. There are several during a rotation.
    pub authorities: Vec<Vec<u8>>,
}

impl std::fmt::Debug for TlsCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").field("authorities", &self.authorities.len()).finish_non_exhaustive()
    }
}

/// The peer that a certificate belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuthenticatedPeer {
    /// Id of the peer.
    pub peer: PeerId,
    /// Whether the peer may be a master, and so may send messages as a leader or a candidate.
    pub may_lead: bool,
}

/// Decides which certificates are accepted, and knows the addresses of peers. Its methods run on the threads that carry
/// messages and must not block.
pub trait PeerAuthorizer: Send + Sync + 'static {
    /// Returns the peer of a certificate if it is accepted. The caller has verified that a trusted authority signed the
    /// certificate and that it has not expired. Called at each handshake on both sides, and again by
    /// [`QuicTransport::recheck`].
    ///
    /// # Errors
    /// The reason for the rejection. It is logged here and sent to the peer.
    fn authorize(&self, certificate: &[u8]) -> Result<AuthenticatedPeer, String>;

    /// The addresses of a peer, the best first. Called before each connection attempt.
    fn addresses(&self, peer: PeerId) -> Vec<SocketAddr>;

    /// Reports that a peer was reached at this address.
    fn report_reached(&self, peer: PeerId, at: SocketAddr) {
        let _ = (peer, at);
    }
}

/// The purpose of a pre-auth request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PreauthProtocol {
    /// To join a cluster.
    Join,
    /// To bootstrap a cluster together.
    Bootstrap,
}

impl PreauthProtocol {
    /// Name of the protocol in the TLS handshake (ALPN).
    const fn alpn(self) -> &'static [u8] {
        match self {
            Self::Join => b"mgmt-join/1",
            Self::Bootstrap => b"mgmt-found/1",
        }
    }
}

/// Name of the protocol between members in the TLS handshake (ALPN).
const MEMBER_ALPN: &[u8] = b"mgmt/1";

/// Which servers a pre-auth client trusts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerPin {
    /// Only a server whose certificate is signed by the authority with this SHA-256 of its public key
    /// (`SubjectPublicKeyInfo`).
    Authority([u8; 32]),
    /// Any server. The messages then need a proof of their own, which includes the exporter.
    AnyServer,
}

/// Why a connection is closed, as an error code for the other end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CloseReason {
    /// The endpoint or its transport stops.
    Stopping = 0,
    /// The exchange is complete.
    Done = 1,
    /// The peer is not accepted.
    Refused = 2,
    /// The peer violated the protocol.
    ProtocolViolation = 3,
    /// There are too many connections or requests.
    Busy = 4,
    /// A newer connection of the peer replaces this one.
    Replaced = 5,
    /// The connection was unused, or the peer was too slow.
    Idle = 6,
}

impl CloseReason {
    fn close(self, connection: &quinn::Connection, why: &str) {
        let why = &why.as_bytes()[..why.len().min(crate::limits::REASON_BYTES_MAX / 4)];
        connection.close((self as u32).into(), why);
    }
}

/// Keying material that TLS exports. Only the two ends of a connection know it.
type TlsExporter = [u8; 32];

fn tls_exporter(connection: &quinn::Connection) -> TlsExporter {
    let mut secret = [0; 32];
    let exported = connection.export_keying_material(&mut secret, b"mgmt visit", b"");
    exported.expect("TLS can export 32 bytes");
    secret
}

fn random_bytes<const BYTES: usize>() -> [u8; BYTES] {
    pki::random_bytes().expect("the system provides random bytes")
}
