//! A mesh on loopback: a certificate authority, a list of accepted peers with their addresses, and UDP links that can
//! be cut.

#![allow(dead_code, reason = "not every test needs all of it")]
#![allow(clippy::unwrap_used, reason = "a test")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use mgmt_consensus::quic::{AuthenticatedPeer, Endpoint, PeerAuthorizer, QuicOptions, QuicTransport, TlsCredentials};
use mgmt_consensus::transport::{Lane, ReplyHandle as _, Transport as _, TransportError};
use mgmt_consensus::{ClusterId, PeerId};
use mgmt_testkit::random::{Random, first_seed};
use mgmt_testkit::wait::WAIT_MAX;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, PKCS_ED25519};

pub(crate) const CLUSTER: ClusterId = ClusterId(7);

pub(crate) fn loopback() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 0).into()
}

/// Options with an idle timeout that no test reaches. So a busy machine ends no connection, and a peer that notices the
/// end of another has not merely waited for that timeout.
pub(crate) fn patient(listen: SocketAddr) -> QuicOptions {
    QuicOptions { idle: Duration::from_secs(3_600), ..QuicOptions::lan(listen) }
}

/// Answers each message with its own contents.
pub(crate) fn echo(end: &QuicTransport) {
    let end = end.clone();
    tokio::spawn(async move {
        while let Some(incoming) = end.accept().await {
            incoming.reply.send(incoming.message);
        }
    });
}

pub(crate) async fn ask(from: &QuicTransport, to: PeerId) -> Result<Bytes, TransportError> {
    from.call(to, Lane::Control, Bytes::from_static(b"there?"), WAIT_MAX).await
}

/// Repeats a call until it succeeds, as members do.
pub(crate) async fn until_reached(from: &QuicTransport, to: PeerId) {
    let reached = async {
        while ask(from, to).await.is_err() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(WAIT_MAX, reached).await.expect("the peer is reached");
}

/// A certificate authority for tests.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub(crate) certificate: Vec<u8>,
}

impl Authority {
    pub(crate) fn new() -> Self {
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap().der().to_vec();
        Self { issuer: Issuer::new(params, key), certificate }
    }

    pub(crate) fn issue(&self, name: &str) -> TlsCredentials {
        self.issue_with(name, |_| {})
    }

    pub(crate) fn issue_with(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> TlsCredentials {
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        change(&mut params);
        let certificate = params.signed_by(&key, &self.issuer).unwrap().der().to_vec();
        TlsCredentials { certificate, key: key.serialize_der(), authorities: vec![self.certificate.clone()] }
    }
}

pub(crate) fn name(peer: PeerId) -> String {
    format!("{peer}.mgmt")
}

/// The accepted certificates and the addresses of peers.
#[derive(Default)]
pub(crate) struct PeerList {
    pub(crate) callers: Mutex<BTreeMap<Vec<u8>, AuthenticatedPeer>>,
    pub(crate) addresses: Mutex<BTreeMap<PeerId, Vec<SocketAddr>>>,
}

impl PeerList {
    pub(crate) fn admit(&self, credentials: &TlsCredentials, peer: PeerId) {
        self.callers
            .lock()
            .unwrap()
            .insert(credentials.certificate.clone(), AuthenticatedPeer { peer, may_lead: true });
    }

    pub(crate) fn remove(&self, peer: PeerId) {
        self.callers.lock().unwrap().retain(|_, caller| caller.peer != peer);
    }

    pub(crate) fn list(&self, peer: PeerId, addresses: Vec<SocketAddr>) {
        self.addresses.lock().unwrap().insert(peer, addresses);
    }
}

impl PeerAuthorizer for PeerList {
    fn authorize(&self, certificate: &[u8]) -> Result<AuthenticatedPeer, String> {
        self.callers.lock().unwrap().get(certificate).copied().ok_or_else(|| "unknown certificate".to_owned())
    }

    fn addresses(&self, peer: PeerId) -> Vec<SocketAddr> {
        self.addresses.lock().unwrap().get(&peer).cloned().unwrap_or_default()
    }
}

/// A mesh whose members know each other's addresses.
pub(crate) struct Mesh {
    pub(crate) authority: Authority,
    pub(crate) book: Arc<PeerList>,
}

impl Mesh {
    pub(crate) fn new() -> Self {
        Self { authority: Authority::new(), book: Arc::default() }
    }

    pub(crate) fn credentials(&self, peer: PeerId) -> TlsCredentials {
        let credentials = self.authority.issue(&name(peer));
        self.book.admit(&credentials, peer);
        credentials
    }

    /// Starts a member and lists its address.
    pub(crate) fn join(&self, peer: u128) -> (Endpoint, QuicTransport) {
        self.join_with(PeerId(peer), patient(loopback()))
    }

    pub(crate) fn join_with(&self, peer: PeerId, options: QuicOptions) -> (Endpoint, QuicTransport) {
        let endpoint = Endpoint::bind(options).unwrap();
        let quic = endpoint.start_transport(CLUSTER, peer, self.credentials(peer), self.book.clone()).unwrap();
        self.book.list(peer, vec![endpoint.local_address()]);
        (endpoint, quic)
    }
}

/// A member with a runtime of its own, which can stop without closing its connections, like a killed process.
pub(crate) struct KillableMember {
    pub(crate) runtime: tokio::runtime::Runtime,
    pub(crate) address: SocketAddr,
    pub(crate) quic: QuicTransport,
    _endpoint: Endpoint,
}

impl KillableMember {
    pub(crate) fn new(mesh: &Mesh, peer: PeerId, options: QuicOptions) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let inside = runtime.enter();
        let (endpoint, quic) = mesh.join_with(peer, options);
        echo(&quic);
        drop(inside);
        Self { runtime, address: endpoint.local_address(), quic, _endpoint: endpoint }
    }

    pub(crate) fn kill(self) {
        // Stop the tasks first, so that none is left to send a close packet when the endpoint is dropped.
        self.runtime.shutdown_timeout(WAIT_MAX);
    }
}

/// The cut directions, as sender and receiver.
pub(crate) type Cuts = Arc<Mutex<BTreeSet<(PeerId, PeerId)>>>;

/// Starts a UDP relay from one peer to another and returns its address. It ends with the runtime.
pub(crate) fn start_relay(from: PeerId, to: PeerId, at: SocketAddr, cuts: Cuts) -> SocketAddr {
    let bind = || {
        let socket = std::net::UdpSocket::bind(loopback()).unwrap();
        socket.set_nonblocking(true).unwrap();
        tokio::net::UdpSocket::from_std(socket).unwrap()
    };
    let (near, far) = (bind(), bind());
    let address = near.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut there, mut back) = (vec![0; 1 << 16], vec![0; 1 << 16]);
        let mut dialler = None;
        let is_cut = |from, to| cuts.lock().unwrap().contains(&(from, to));
        loop {
            tokio::select! {
                Ok((bytes, source)) = near.recv_from(&mut there) => {
                    dialler = Some(source);
                    if !is_cut(from, to) {
                        let _lost = far.send_to(&there[..bytes], at).await;
                    }
                }
                Ok((bytes, _)) = far.recv_from(&mut back) => if let Some(dialler) = dialler.filter(|_| !is_cut(to, from)) {
                    let _lost = near.send_to(&back[..bytes], dialler).await;
                },
                else => {}
            }
        }
    });
    address
}

/// Starts a UDP relay that delays each packet by a time of its own, and returns its address.
pub(crate) async fn start_jittery_relay(at: SocketAddr, delay_ms: Range<u64>) -> SocketAddr {
    let socket = Arc::new(tokio::net::UdpSocket::bind(loopback()).await.unwrap());
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut random = Random::new(first_seed());
        let mut buffer = vec![0; 1 << 16];
        let mut dialler = at;
        while let Ok((bytes, source)) = socket.recv_from(&mut buffer).await {
            if source != at {
                dialler = source;
            }
            let target = if source == at { dialler } else { at };
            let delay = Duration::from_millis(random.range(delay_ms.clone()));
            let packet = buffer[..bytes].to_vec();
            let socket = Arc::clone(&socket);
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                let _lost = socket.send_to(&packet, target).await;
            });
        }
    });
    address
}
