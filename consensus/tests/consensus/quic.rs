//! The QUIC transport over real sockets: the common transport suite, and cases that only QUIC has.

use std::assert_matches;
use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use mgmt_consensus::PeerId;
use mgmt_consensus::quic::{
    AuthenticatedPeer, Endpoint, PeerAuthorizer, PreauthError, PreauthProtocol, QuicOptions, QuicTransport, ServerPin,
};
use mgmt_consensus::transport::suite;
use mgmt_consensus::transport::suite::bench::TestNetwork;
use mgmt_consensus::transport::{Lane, ReplyHandle, Transport, TransportError};
use mgmt_testkit::wait::WAIT_MAX;
use openraft_rt_tokio::TokioRuntime;

use crate::quic_support::{
    Authority, CLUSTER, Cuts, KillableMember, Mesh, PeerList, ask, echo, loopback, name, patient, start_jittery_relay,
    start_relay, until_reached,
};

/// Addresses of UDP relays, by the peer that connects, the called peer and its real address.
type Wires = BTreeMap<(PeerId, PeerId, SocketAddr), SocketAddr>;

/// A network with a relay for each pair of peers and each direction of connecting.
struct RelayNetwork {
    mesh: Mesh,
    cuts: Cuts,
    wires: Arc<Mutex<Wires>>,
    endpoints: Mutex<Vec<Endpoint>>,
}

/// The addresses that one peer sees: those of its relays.
struct RelayView {
    me: PeerId,
    book: Arc<PeerList>,
    cuts: Cuts,
    wires: Arc<Mutex<Wires>>,
}

impl PeerAuthorizer for RelayView {
    fn authorize(&self, certificate: &[u8]) -> Result<AuthenticatedPeer, String> {
        self.book.authorize(certificate)
    }

    fn addresses(&self, peer: PeerId) -> Vec<SocketAddr> {
        let mut wires = self.wires.lock().unwrap();
        let through =
            |at| *wires.entry((self.me, peer, at)).or_insert_with(|| start_relay(self.me, peer, at, self.cuts.clone()));
        self.book.addresses(peer).into_iter().map(through).collect()
    }
}

impl TestNetwork<QuicTransport> for RelayNetwork {
    async fn join(&self, me: PeerId) -> QuicTransport {
        let endpoint = Endpoint::bind(patient(loopback())).unwrap();
        let (book, cuts, wires) = (self.mesh.book.clone(), self.cuts.clone(), self.wires.clone());
        let view = RelayView { me, book, cuts, wires };
        let quic = endpoint.start_transport(CLUSTER, me, self.mesh.credentials(me), Arc::new(view)).unwrap();
        self.mesh.book.list(me, vec![endpoint.local_address()]);
        self.endpoints.lock().unwrap().push(endpoint);
        quic
    }

    fn cut(&self, from: PeerId, to: PeerId) {
        self.cuts.lock().unwrap().insert((from, to));
    }

    fn heal(&self, from: PeerId, to: PeerId) {
        self.cuts.lock().unwrap().remove(&(from, to));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_transport_suite_passes() {
    let fabric =
        RelayNetwork { mesh: Mesh::new(), cuts: Cuts::default(), wires: Arc::default(), endpoints: Mutex::default() };
    suite::test_all::<TokioRuntime, QuicTransport, _>(&fabric).await;
}

/// If reordering counted as loss, the congestion window would stay at a few packets, and this would take many minutes.
#[tokio::test]
#[ignore = "slow: .ci/run"]
async fn a_large_message_crosses_a_long_path_that_reorders_packets() {
    let mesh = Mesh::new();
    let (_here, caller) = mesh.join(1);
    let (there, server) = mesh.join(2);
    mesh.book.list(PeerId(2), vec![start_jittery_relay(there.local_address(), 95..106).await]);
    echo(&server);
    until_reached(&caller, PeerId(2)).await;
    let message = Bytes::from(vec![7; 2 << 20]);
    let answer = caller.call(PeerId(2), Lane::Append, message.clone(), WAIT_MAX).await;
    assert!(answer.unwrap() == message);
}

/// Repeats a call until the connection is gone.
async fn until_unreachable(from: &QuicTransport, to: PeerId) {
    let began = Instant::now();
    let error = loop {
        match ask(from, to).await {
            Ok(_) => assert!(began.elapsed() < WAIT_MAX, "still accepted"),
            Err(error) => break error,
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    assert_eq!(error, TransportError::Unreachable(to));
}

/// A socket that never answers. While it exists, no other test gets its port.
fn silent() -> UdpSocket {
    UdpSocket::bind(loopback()).unwrap()
}

#[tokio::test]
async fn closing_fails_calls_without_a_timeout() {
    let mesh = Mesh::new();
    let ((_here, a), (there, b)) = (mesh.join(1), mesh.join(2));
    let calling = tokio::spawn({
        let a = a.clone();
        async move { ask(&a, PeerId(2)).await }
    });
    let _held = b.accept().await.unwrap();
    there.close().await;
    assert_eq!(calling.await.unwrap(), Err(TransportError::Unreachable(PeerId(2))));
}

#[test]
fn a_peer_restarted_at_the_same_address_is_reached_without_a_timeout() {
    let mesh = Mesh::new();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (_endpoint, a) = runtime.block_on(async { mesh.join(1) });
    let (b, secret) = (PeerId(2), Some([9; 32]));
    let mut listen = loopback();
    for _ in 0..5 {
        let mortal = KillableMember::new(&mesh, b, QuicOptions { reset_secret: secret, ..patient(listen) });
        listen = mortal.address;
        runtime.block_on(until_reached(&a, b));
        mortal.kill();
    }
}

#[test]
fn a_peer_restarted_at_another_address_is_reached_once_it_calls() {
    let mesh = Mesh::new();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (_endpoint, a) = runtime.block_on(async { mesh.join(1) });
    runtime.block_on(async { echo(&a) });
    let b = PeerId(2);
    for _ in 0..5 {
        let mortal = KillableMember::new(&mesh, b, patient(loopback()));
        let quic = mortal.quic.clone();
        let _called = mortal.runtime.spawn(async move { ask(&quic, PeerId(1)).await });
        runtime.block_on(until_reached(&a, b));
        mortal.kill();
    }
}

#[tokio::test]
async fn addresses_are_tried_in_order_without_waiting_for_timeouts() {
    let mesh = Mesh::new();
    let ((_here, a), (there, b)) = (mesh.join(1), mesh.join(2));
    echo(&b);
    let (first, second) = (silent(), silent());
    mesh.book.list(PeerId(2), vec![first.local_addr().unwrap(), second.local_addr().unwrap(), there.local_address()]);
    let began = Instant::now();
    ask(&a, PeerId(2)).await.unwrap();
    let took = began.elapsed();
    assert!(took >= Duration::from_millis(500), "earlier addresses were not tried: {took:?}");
}

#[tokio::test]
#[ignore = "needs IPv6: .ci/run"]
async fn ipv4_and_ipv6_addresses() {
    let mesh = Mesh::new();
    let six: SocketAddr = "[::1]:0".parse().unwrap();
    let (_one, a) = mesh.join_with(PeerId(1), patient(six));
    let (_two, b) = mesh.join_with(PeerId(2), patient("[::]:0".parse().unwrap()));
    let (_three, c) = mesh.join_with(PeerId(3), patient(loopback()));
    let port = mesh.book.addresses(PeerId(2))[0].port();
    mesh.book.list(PeerId(2), vec![(std::net::Ipv6Addr::LOCALHOST, port).into()]);
    for end in [&a, &b, &c] {
        echo(end);
    }
    ask(&a, PeerId(2)).await.expect("IPv6 to dual-stack");
    ask(&b, PeerId(1)).await.expect("dual-stack to IPv6");
    ask(&b, PeerId(3)).await.expect("dual-stack to IPv4");
    mesh.book.list(PeerId(2), vec![(std::net::Ipv4Addr::LOCALHOST, port).into()]);
    ask(&c, PeerId(2)).await.expect("IPv4 to dual-stack");
}

#[tokio::test]
async fn only_the_called_peer_can_answer() {
    let mesh = Mesh::new();
    let ((_here, a), (_there, _b), (elsewhere, c)) = (mesh.join(1), mesh.join(2), mesh.join(3));
    mesh.book.list(PeerId(2), vec![elsewhere.local_address()]);
    assert_eq!(ask(&a, PeerId(2)).await, Err(TransportError::Unreachable(PeerId(2))));
    let nothing = tokio::time::timeout(Duration::from_millis(100), c.accept()).await;
    assert!(nothing.is_err(), "it received a message for another peer");
}

#[tokio::test]
async fn a_removed_peer_is_disconnected_in_both_directions() {
    let mesh = Mesh::new();
    let ((_here, a), (_there, b)) = (mesh.join(1), mesh.join(2));
    for end in [&a, &b] {
        echo(end);
    }
    ask(&a, PeerId(2)).await.unwrap();
    ask(&b, PeerId(1)).await.unwrap();
    mesh.book.remove(PeerId(2));
    a.recheck().await;
    for (from, to) in [(&a, PeerId(2)), (&b, PeerId(1))] {
        until_unreachable(from, to).await;
    }
}

#[tokio::test]
async fn a_recheck_updates_which_peers_may_lead() {
    let mesh = Mesh::new();
    let ((_here, a), (_there, b)) = (mesh.join(1), mesh.join(2));
    for may_lead in [true, false, true] {
        mesh.book.callers.lock().unwrap().values_mut().for_each(|caller| caller.may_lead = may_lead);
        b.recheck().await;
        let a = a.clone();
        tokio::spawn(async move { ask(&a, PeerId(2)).await });
        let incoming = b.accept().await.unwrap();
        assert_eq!(incoming.may_lead, may_lead);
        incoming.reply.send(Bytes::new());
    }
}

#[tokio::test]
async fn other_tasks_run_between_the_checks_of_two_connections() {
    let mesh = Mesh::new();
    let ((_here, feeder), hosts) = (mesh.join(1), Vec::from_iter((2..22).map(|peer| mesh.join(peer))));
    echo(&feeder);
    for (_, host) in &hosts {
        ask(host, PeerId(1)).await.unwrap();
    }
    let (mut recheck, mut interruptions) = (std::pin::pin!(feeder.recheck()), 0);
    std::future::poll_fn(|context| {
        let progress = recheck.as_mut().poll(context);
        interruptions += usize::from(progress.is_pending());
        progress
    })
    .await;
    assert_eq!(interruptions, hosts.len());
}

/// Options with frequent checks of all connections.
fn watchful() -> QuicOptions {
    QuicOptions { recheck: Duration::from_millis(100), ..patient(loopback()) }
}

#[tokio::test]
async fn a_connection_ends_when_its_certificate_expires() {
    // Both connections must be made before the certificate expires. How long that takes depends on the machine.
    let mut lifetime = Duration::from_secs(2);
    let (mesh, a, b, expires) = loop {
        let mesh = Mesh::new();
        let (_, a) = mesh.join_with(PeerId(1), watchful());
        let expires = SystemTime::now() + lifetime;
        let credentials = mesh.authority.issue_with(&name(PeerId(2)), |params| params.not_after = expires.into());
        mesh.book.admit(&credentials, PeerId(2));
        // The peer with the expiring certificate does not check often.
        let there = Endpoint::bind(patient(loopback())).unwrap();
        let b = there.start_transport(CLUSTER, PeerId(2), credentials, mesh.book.clone()).unwrap();
        mesh.book.list(PeerId(2), vec![there.local_address()]);
        echo(&a);
        echo(&b);
        match ask(&a, PeerId(2)).await.and(ask(&b, PeerId(1)).await) {
            Ok(_) => break (mesh, a, b, expires),
            Err(error) => assert!(SystemTime::now() > expires - Duration::from_secs(1), "{error}"),
        }
        lifetime *= 2;
        assert!(lifetime < WAIT_MAX, "no connection is made");
    };
    for (from, to) in [(&a, PeerId(2)), (&b, PeerId(1))] {
        until_unreachable(from, to).await;
    }
    assert!(SystemTime::now() + Duration::from_secs(1) > expires, "rejected too early");
    // A new certificate is accepted again.
    assert!(b.set_credentials(&mesh.credentials(PeerId(2))).unwrap());
    until_reached(&b, PeerId(1)).await;
    until_reached(&a, PeerId(2)).await;
}

#[tokio::test]
async fn a_removed_peer_is_disconnected_by_the_periodic_recheck() {
    let mesh = Mesh::new();
    let ((_here, a), (_there, b)) = (mesh.join_with(PeerId(1), watchful()), mesh.join(2));
    for end in [&a, &b] {
        echo(end);
    }
    ask(&a, PeerId(2)).await.unwrap();
    ask(&b, PeerId(1)).await.unwrap();
    mesh.book.remove(PeerId(2));
    for (from, to) in [(&a, PeerId(2)), (&b, PeerId(1))] {
        until_unreachable(from, to).await;
    }
}

#[tokio::test]
async fn authorities_rotate_without_an_interruption() {
    let mesh = Mesh::new();
    let ((here, a), (_there, b)) = (mesh.join(1), mesh.join(2));
    for end in [&a, &b] {
        echo(end);
    }
    let next = Authority::new();
    let both = vec![mesh.authority.certificate.clone(), next.certificate.clone()];
    // First all members trust both authorities. Then they use certificates of the new one.
    for (quic, peer) in [(&a, PeerId(1)), (&b, PeerId(2))] {
        let mut credentials = mesh.credentials(peer);
        credentials.authorities = both.clone();
        assert!(quic.set_credentials(&credentials).unwrap());
    }
    let mut credentials = next.issue(&name(PeerId(1)));
    mesh.book.admit(&credentials, PeerId(1));
    credentials.authorities = both;
    assert!(a.set_credentials(&credentials).unwrap());
    assert!(!a.set_credentials(&credentials).unwrap(), "nothing has changed");
    ask(&a, PeerId(2)).await.unwrap();
    ask(&b, PeerId(1)).await.unwrap();
    // Once a member trusts only the new authority, it rejects certificates of the old one.
    let mut credentials = next.issue(&name(PeerId(1)));
    mesh.book.admit(&credentials, PeerId(1));
    credentials.authorities = vec![next.certificate.clone()];
    assert!(a.set_credentials(&credentials).unwrap());
    a.recheck().await;
    until_unreachable(&a, PeerId(2)).await;
    let mut wrong = mesh.credentials(PeerId(1));
    wrong.key = mesh.credentials(PeerId(1)).key;
    assert!(a.set_credentials(&wrong).is_err(), "the key does not match the certificate");
    // A new transport on the same endpoint replaces the old one.
    let again = here.start_transport(CLUSTER, PeerId(1), mesh.credentials(PeerId(1)), mesh.book.clone()).unwrap();
    assert_eq!(ask(&a, PeerId(2)).await, Err(TransportError::Closed));
    assert!(a.set_credentials(&mesh.credentials(PeerId(1))).is_err(), "the transport is closed");
    ask(&again, PeerId(2)).await.unwrap();
}

/// SHA-256 of the public key of an authority, as in a join token.
fn key_hash(certificate: &[u8]) -> [u8; 32] {
    let certificate = rustls::pki_types::CertificateDer::from(certificate.to_vec());
    let key = rustls::server::ParsedCertificate::try_from(&certificate).unwrap().subject_public_key_info();
    ring::digest::digest(&ring::digest::SHA256, &key).as_ref().try_into().unwrap()
}

#[tokio::test]
async fn a_preauth_client_learns_that_the_server_is_busy() {
    let mesh = Mesh::new();
    let (host, _quic) = mesh.join(1);
    let (_unanswered, guest) = (host.take_preauth_requests(), Endpoint::bind(patient(loopback())).unwrap());
    let request = |_| {
        let (at, pin) = (host.local_address(), ServerPin::AnyServer);
        Box::pin(guest.send_preauth_request(at, PreauthProtocol::Join, pin, |_| Bytes::new(), WAIT_MAX))
    };
    let requests = (0..=mgmt_consensus::limits::PREAUTH_PER_HOST_MAX).map(request);
    let first = futures_util::future::select_all(requests).await.0;
    assert_matches!(first, Err(PreauthError::Busy(_)));
}

#[tokio::test]
async fn visits() {
    let mesh = Mesh::new();
    let (host, _quic) = mesh.join(1);
    let mut visits = host.take_preauth_requests();
    tokio::spawn(async move {
        while let Some(visit) = visits.next().await {
            let whole = [&visit.exporter[..], &visit.message].concat();
            match &visit.message[..] {
                b"begone" => drop(visit),
                b"wait" => {
                    tokio::spawn(async move {
                        let _held = visit;
                        std::future::pending::<()>().await;
                    });
                }
                _ => visit.answer(whole.into()),
            }
        }
    });
    let guest = Endpoint::bind(patient(loopback())).unwrap();
    let at = host.local_address();
    let right = ServerPin::Authority(key_hash(&mesh.authority.certificate));
    let visit = |to, pin, message: &'static [u8], deadline| {
        guest.send_preauth_request(to, PreauthProtocol::Join, pin, move |_| Bytes::from_static(message), deadline)
    };
    for (errand, pin) in [(PreauthProtocol::Join, right), (PreauthProtocol::Bootstrap, ServerPin::AnyServer)] {
        let mut exported = [0; 32];
        let say = |exporter: &[u8; 32]| {
            exported = *exporter;
            Bytes::from_static(b"hello")
        };
        let visited = guest.send_preauth_request(at, errand, pin, say, WAIT_MAX).await.unwrap();
        assert_eq!(&visited.answer[..], [&exported[..], b"hello"].concat(), "both ends export the same bytes");
        assert_eq!(visited.exporter, exported);
        assert_eq!(visited.chain.last(), Some(&mesh.authority.certificate));
    }
    let error = visit(at, ServerPin::Authority([1; 32]), b"", WAIT_MAX).await.unwrap_err();
    assert_matches!(error, PreauthError::Untrusted(..));
    let error = visit(at, right, b"begone", WAIT_MAX).await.unwrap_err();
    assert_matches!(error, PreauthError::Refused(..));
    // How long a handshake takes depends on the machine. Before its end, the error is that nobody answers.
    let mut deadline = Duration::from_millis(300);
    let error = loop {
        match visit(at, right, b"wait", deadline).await.unwrap_err() {
            PreauthError::NoAnswer(..) if deadline < WAIT_MAX => deadline *= 2,
            error => break error,
        }
    };
    assert_matches!(error, PreauthError::Timeout(..));
    let nobody = silent();
    let error = visit(nobody.local_addr().unwrap(), right, b"", Duration::from_millis(300)).await.unwrap_err();
    assert_matches!(error, PreauthError::NoAnswer(..));
    let large = |_: &[u8; 32]| Bytes::from(vec![0; (64 << 10) + 1]);
    let error = guest.send_preauth_request(at, PreauthProtocol::Join, right, large, WAIT_MAX).await.unwrap_err();
    assert_matches!(error, PreauthError::TooLarge(_));
    let largest = |_: &[u8; 32]| Bytes::from(vec![0; (64 << 10) - 32]);
    assert_eq!(
        guest.send_preauth_request(at, PreauthProtocol::Join, right, largest, WAIT_MAX).await.unwrap().answer.len(),
        64 << 10
    );
    // An endpoint accepts requests to bootstrap a cluster before it is a member of one.
    let mut visits = guest.take_preauth_requests();
    tokio::spawn(async move {
        while let Some(visit) = visits.next().await {
            visit.answer(Bytes::from_static(b"I found, too"));
        }
    });
    let say = |_: &[u8; 32]| Bytes::from_static(b"?");
    let visited = host
        .send_preauth_request(guest.local_address(), PreauthProtocol::Bootstrap, ServerPin::AnyServer, say, WAIT_MAX)
        .await
        .unwrap();
    assert_eq!(&visited.answer[..], b"I found, too");
    // As a member, it shows the certificate of a member to these clients, too.
    let credentials = mesh.authority.issue(&name(PeerId(9)));
    let own = credentials.certificate.clone();
    let _quic = guest.start_transport(CLUSTER, PeerId(9), credentials, mesh.book.clone()).unwrap();
    let visited = host
        .send_preauth_request(guest.local_address(), PreauthProtocol::Bootstrap, right, say, WAIT_MAX)
        .await
        .unwrap();
    assert_eq!(visited.chain[0], own);
}
