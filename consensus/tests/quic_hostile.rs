//! Peers that violate the protocol: they are rejected or limited while others are still served.
//!
//! The cases run one at a time, because each measures the memory of the process. Both sides run in this process, so the
//! figures include both.

#![allow(clippy::disallowed_methods, clippy::print_stdout, clippy::unwrap_used, reason = "a test that measures")]

use std::assert_matches;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mgmt_consensus::PeerId;
use mgmt_consensus::limits::{ANSWERS_BYTES_MAX, FRAME_BYTES_MAX, HANDSHAKES_PER_HOST_MAX};
use mgmt_consensus::quic::{Endpoint, PreauthProtocol, QuicTransport, ServerPin, TlsCredentials};
use mgmt_consensus::transport::{Lane, ReplyHandle, Transport, TransportError};
use mgmt_testkit::random::Random;
use mgmt_testkit::wait::WAIT_MAX;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{Connection, ConnectionError, TransportErrorCode, VarInt};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use tokio::sync::Mutex;

#[path = "quic_support/any_certificate.rs"]
mod any_certificate;
mod quic_support;

use any_certificate::AcceptAnyCertificate;
use quic_support::{Authority, CLUSTER, Cuts, Mesh, echo, loopback, name, patient, start_relay, until_reached};

/// Limit for the resident memory of this process after any case, both sides together. Most of it is messages that wait
/// to be accepted: four lanes of 32 MiB, and the buffers of four senders and of the system.
const RESIDENT_MIB_MAX: f64 = 256.0;

const VICTIM: PeerId = PeerId(1);
const HONEST: PeerId = PeerId(2);
const ROGUE: PeerId = PeerId(3);

static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// Resident memory of this process in MiB.
fn memory_mib() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<f64>().unwrap() / 1024.0
}

fn bounded(what: &str, before: f64) {
    let now = memory_mib();
    println!("{what}: {now:.1} MiB resident, {:+.1} MiB", now - before);
    assert!(now < RESIDENT_MIB_MAX, "{what}: {now} MiB resident");
}

/// A client that follows QUIC but not the protocol of the mesh.
struct Rogue {
    endpoint: quinn::Endpoint,
    config: quinn::ClientConfig,
}

impl Rogue {
    fn new(credentials: Option<&TlsCredentials>, protocol: &[u8], window: u32) -> Self {
        let provider = mgmt_consensus::quic::PROVIDER.clone();
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate));
        let mut tls = match credentials {
            Some(TlsCredentials { certificate, key, .. }) => builder
                .with_client_auth_cert(
                    vec![certificate.clone().into()],
                    PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.clone())),
                )
                .unwrap(),
            None => builder.with_no_client_auth(),
        };
        tls.alpn_protocols = vec![protocol.to_vec()];
        let mut config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
        let mut transport = quinn::TransportConfig::default();
        transport.keep_alive_interval(Some(Duration::from_millis(200)));
        transport.stream_receive_window(VarInt::from_u32(window)).receive_window(VarInt::from_u32(window));
        config.transport_config(Arc::new(transport));
        Self { endpoint: quinn::Endpoint::client(loopback()).unwrap(), config }
    }

    fn connect(&self, at: SocketAddr) -> quinn::Connecting {
        self.endpoint.connect_with(self.config.clone(), at, "whoever.mgmt").unwrap()
    }

    async fn connected(&self, at: SocketAddr) -> Connection {
        self.connect(at).await.unwrap()
    }
}

/// Waits until a connection is closed, and returns the reason.
async fn end(connection: &Connection) -> ConnectionError {
    tokio::time::timeout(WAIT_MAX, connection.closed()).await.expect("the connection is closed")
}

/// The header of a stream.
fn hello(lane: u8) -> Vec<u8> {
    [&[lane][..], &7u64.to_le_bytes()].concat()
}

fn frame(call: u64, body: &[u8]) -> Vec<u8> {
    [&u32::try_from(body.len()).unwrap().to_le_bytes()[..], &call.to_le_bytes(), body].concat()
}

/// A member under load, which answers all calls, and a well-behaved member that calls it.
struct HostileScene {
    mesh: Mesh,
    victim: (Endpoint, QuicTransport),
    honest: (Endpoint, QuicTransport),
    at: SocketAddr,
    before: f64,
}

impl HostileScene {
    async fn new() -> Self {
        let mesh = Mesh::new();
        let (victim, honest) = (mesh.join(VICTIM.0), mesh.join(HONEST.0));
        echo(&victim.1);
        let at = victim.0.local_address();
        let scene = Self { mesh, victim, honest, at, before: 0.0 };
        scene.served().await;
        Self { before: memory_mib(), ..scene }
    }

    fn rogue(&self) -> Rogue {
        Rogue::new(Some(&self.mesh.credentials(ROGUE)), b"mgmt/1", 1 << 20)
    }

    /// Checks that the well-behaved member gets answers on each lane.
    async fn served(&self) {
        for lane in Lane::ALL {
            let began = Instant::now();
            let call = self.honest.1.call(VICTIM, lane, Bytes::from_static(b"there?"), WAIT_MAX);
            call.await.unwrap_or_else(|error| panic!("{lane:?} after {:?}: {error}", began.elapsed()));
        }
    }

    async fn over(self, what: &str) {
        self.served().await;
        bounded(what, self.before);
        self.honest.0.close().await;
        self.victim.0.close().await;
    }
}

fn is_refused(error: &ConnectionError) -> bool {
    matches!(error, ConnectionError::ApplicationClosed(close) if close.error_code == VarInt::from_u32(2))
}

fn found_no_place(error: &ConnectionError) -> bool {
    matches!(error, ConnectionError::ConnectionClosed(close) if close.error_code == TransportErrorCode::CONNECTION_REFUSED)
}

fn has_misbehaved(error: &ConnectionError) -> bool {
    matches!(error, ConnectionError::ApplicationClosed(close) if close.error_code == VarInt::from_u32(3))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let scene = HostileScene::new().await;
    let socket = UdpSocket::bind(loopback()).unwrap();
    let mut random = Random::new(1);
    let mut packet = vec![0; 1500];
    for round in 0..20 {
        for _ in 0..500 {
            random.fill(&mut packet);
            // Half of the packets look like the beginning of a handshake.
            if random.chance(50) {
                packet[..5].copy_from_slice(&[0xc3, 0, 0, 0, 1]);
            }
            let bytes = 1 + random.below(packet.len());
            let _dropped = socket.send_to(&packet[..bytes], scene.at);
        }
        if round % 5 == 0 {
            scene.served().await;
        }
    }
    scene.over("10,000 packets of garbage").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_certificates() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let scene = HostileScene::new().await;
    let other = Authority::new();
    let expired = scene.mesh.authority.issue_with(&name(ROGUE), |params| {
        params.not_before = rcgen::date_time_ymd(2001, 1, 1);
        params.not_after = rcgen::date_time_ymd(2002, 1, 1);
    });
    let foreign = other.issue(&name(ROGUE));
    // The list of peers contains both certificates, so TLS must reject them.
    scene.mesh.book.admit(&expired, ROGUE);
    scene.mesh.book.admit(&foreign, ROGUE);
    for credentials in [&expired, &foreign] {
        let rogue = Rogue::new(Some(credentials), b"mgmt/1", 1 << 20);
        let error = match rogue.connect(scene.at).await {
            Ok(connection) => end(&connection).await,
            Err(error) => error,
        };
        assert_matches!(error, ConnectionError::ConnectionClosed(_));
    }
    let stranger = scene.mesh.authority.issue(&name(ROGUE));
    for credentials in [None, Some(&stranger)] {
        let rogue = Rogue::new(credentials, b"mgmt/1", 1 << 20);
        let connection = rogue.connected(scene.at).await;
        // Messages that are sent at once must be discarded.
        if let Ok((mut sender, _)) = connection.open_bi().await {
            let _lost = sender.write_all(&[hello(0), frame(1, b"hear me")].concat()).await;
        }
        let error = end(&connection).await;
        assert!(is_refused(&error), "{error}");
    }
    let rogue = Rogue::new(Some(&scene.mesh.credentials(ROGUE)), b"something else", 1 << 20);
    let error = rogue.connect(scene.at).await.unwrap_err();
    assert_matches!(error, ConnectionError::ConnectionClosed(_));
    // The other direction: the called peer has the wrong certificate.
    for credentials in [expired, foreign, scene.mesh.credentials(PeerId(77))] {
        let endpoint = Endpoint::bind(patient(loopback())).unwrap();
        let false_one = endpoint.start_transport(CLUSTER, ROGUE, credentials, scene.mesh.book.clone()).unwrap();
        scene.mesh.book.list(ROGUE, vec![endpoint.local_address()]);
        let call = scene.honest.1.call(ROGUE, Lane::Client, Bytes::from_static(b"a secret"), WAIT_MAX);
        assert_eq!(call.await, Err(TransportError::Unreachable(ROGUE)));
        let heard = tokio::time::timeout(Duration::from_millis(50), false_one.accept()).await;
        assert!(heard.is_err(), "it received the message");
        endpoint.close().await;
    }
    scene.over("wrong certificates").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_frames_and_streams() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let scene = HostileScene::new().await;
    let too_long = u32::try_from(FRAME_BYTES_MAX + 1).unwrap();
    let largest = u32::MAX;
    let says: [(&str, Vec<u8>); 3] = [
        ("a frame one byte too long", [&hello(0)[..], &too_long.to_le_bytes(), &[0; 8]].concat()),
        ("a frame of the largest length", [&hello(0)[..], &largest.to_le_bytes(), &[0; 8]].concat()),
        ("an unknown lane", hello(9)),
    ];
    for (what, bytes) in says {
        let rogue = scene.rogue();
        let connection = rogue.connected(scene.at).await;
        let (mut sender, _receiver) = connection.open_bi().await.unwrap();
        sender.write_all(&bytes).await.unwrap();
        let error = end(&connection).await;
        assert!(has_misbehaved(&error), "{what}: {error}");
    }
    // Two streams for one lane, and a lane that is closed.
    let rogue = scene.rogue();
    let connection = rogue.connected(scene.at).await;
    let mut streams = Vec::new();
    for _ in 0..2 {
        let mut stream = connection.open_bi().await.unwrap();
        stream.0.write_all(&hello(2)).await.unwrap();
        streams.push(stream);
    }
    assert!(has_misbehaved(&end(&connection).await));
    let connection = rogue.connected(scene.at).await;
    let (mut sender, _receiver) = connection.open_bi().await.unwrap();
    sender.write_all(&[hello(2), frame(1, b"x")].concat()).await.unwrap();
    sender.finish().unwrap();
    assert!(has_misbehaved(&end(&connection).await));
    // There can be no more streams than lanes.
    let connection = rogue.connected(scene.at).await;
    let mut streams = Vec::new();
    for lane in Lane::ALL {
        let mut stream = connection.open_bi().await.unwrap();
        stream.0.write_all(&hello(lane as u8)).await.unwrap();
        streams.push(stream);
    }
    let none = tokio::time::timeout(Duration::from_millis(300), connection.open_bi()).await;
    assert!(none.is_err(), "more streams than lanes");
    let none = tokio::time::timeout(Duration::from_millis(100), connection.open_uni()).await;
    assert!(none.is_err(), "a unidirectional stream was accepted");
    scene.over("invalid frames and streams").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn byte_by_byte() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let scene = HostileScene::new().await;
    let rogue = scene.rogue();
    let connection = rogue.connected(scene.at).await;
    let (mut sender, mut receiver) = connection.open_bi().await.unwrap();
    for byte in [hello(2), frame(5, b"slowly")].concat() {
        sender.write_all(&[byte]).await.unwrap();
        scene.honest.1.call(VICTIM, Lane::Client, Bytes::new(), WAIT_MAX).await.unwrap();
    }
    let mut answer = [0; 8 + 12 + 6];
    receiver.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer[8..], frame(5, b"slowly"));
    // Four of the largest messages, each without its last byte.
    let mut streams = vec![(sender, receiver)];
    for lane in [0, 1, 3] {
        let mut stream = connection.open_bi().await.unwrap();
        stream.0.write_all(&hello(lane)).await.unwrap();
        streams.push(stream);
    }
    let large = frame(6, &vec![1; FRAME_BYTES_MAX]);
    for (sender, _) in &mut streams {
        sender.write_all(&large[..large.len() - 1]).await.unwrap();
    }
    scene.over("a message sent byte by byte, and four incomplete messages").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_answers() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let scene = HostileScene::new().await;
    let rogue = Rogue::new(Some(&scene.mesh.credentials(ROGUE)), b"mgmt/1", 16 << 10);
    let connection = rogue.connected(scene.at).await;
    let (mut sender, _unread) = connection.open_bi().await.unwrap();
    sender.write_all(&hello(2)).await.unwrap();
    let message = frame(1, &vec![7; 256 << 10]);
    // Send much more than the queue of answers can hold.
    for n in 0..3 * ANSWERS_BYTES_MAX / message.len() {
        sender.write_all(&message).await.unwrap();
        if n % 50 == 0 {
            scene.served().await;
        }
    }
    scene.over("answers that the client does not read").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_calls_than_are_accepted() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mesh = Mesh::new();
    let ((endpoint, victim), (_other, honest)) = (mesh.join(VICTIM.0), mesh.join(HONEST.0));
    let before = memory_mib();
    let (mut tasks, sent) = (Vec::new(), Arc::new(AtomicUsize::new(0)));
    for peer in 10..14 {
        let rogue = Rogue::new(Some(&mesh.credentials(PeerId(peer))), b"mgmt/1", 1 << 20);
        let connection = rogue.connected(endpoint.local_address()).await;
        for lane in 0..4 {
            let (mut sender, receiver) = connection.open_bi().await.unwrap();
            let sent = sent.clone();
            tasks.push(tokio::spawn(async move {
                let _unread = receiver;
                sender.write_all(&hello(lane)).await.unwrap();
                let message = frame(1, &vec![7; 32 << 10]);
                // Write until the connection is closed or no longer read.
                while sender.write_all(&message).await.is_ok() {
                    sent.fetch_add(1, Ordering::Relaxed);
                }
            }));
        }
    }
    // Accept nothing until all senders are stuck.
    let mut before_that = usize::MAX;
    while std::mem::replace(&mut before_that, sent.load(Ordering::Relaxed)) != sent.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    bounded("messages that are not accepted, from four members on four lanes each", before);
    let served = tokio::spawn(async move {
        let end = victim.clone();
        while let Some(incoming) = end.accept().await {
            incoming.reply.send(Bytes::new());
        }
    });
    // A call that finds the inbox full is lost, and only its deadline ends it.
    let mut deadline = Duration::from_secs(1);
    loop {
        let call = honest.call(VICTIM, Lane::Client, Bytes::new(), deadline);
        if call.await.is_ok() {
            break;
        }
        deadline += Duration::from_millis(100);
        assert!(deadline < Duration::from_secs(10), "no call succeeds");
    }
    for task in tasks {
        task.abort();
    }
    served.abort();
    endpoint.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_handshakes() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let scene = HostileScene::new().await;
    // The client never receives an answer, as if its source address were forged.
    let cuts = Cuts::default();
    let (rogue_id, at) = (ROGUE, scene.at);
    cuts.lock().unwrap().insert((VICTIM, rogue_id));
    let way = start_relay(rogue_id, VICTIM, at, cuts);
    let rogue = scene.rogue();
    let attempts: Vec<_> = (0..800).map(|_| rogue.connect(way)).collect();
    let (_late, late) = scene.mesh.join(5);
    until_reached(&late, VICTIM).await;
    scene.served().await;
    scene.over("800 unfinished handshakes").await;
    drop(attempts);
}

/// A member with an address of its own opens as many connections as it can and sends nothing on them.
///
/// An endpoint refuses a handshake only when all its places are taken, so the test counts refusals. It does not limit
/// the time of a newcomer: its packets wait behind those of the flood, and on a busy machine one attempt can run out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handshakes_of_one_host() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let scene = HostileScene::new().await;
    // The 700 clients have their own runtime, as on another host. They would delay every task of the victim.
    let other_host = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let rogue = {
        let _inside = other_host.enter();
        let endpoint = quinn::Endpoint::client((Ipv4Addr::new(127, 0, 0, 2), 0).into()).unwrap();
        Arc::new(Rogue { endpoint, ..scene.rogue() })
    };
    let begun = Arc::new(AtomicUsize::new(0));
    let refused = Arc::new(AtomicUsize::new(0));
    for _ in 0..700 {
        let (rogue, begun, refused, at) = (rogue.clone(), begun.clone(), refused.clone(), scene.at);
        other_host.spawn(async move {
            loop {
                match rogue.connect(at).await {
                    Ok(connection) => {
                        begun.fetch_add(1, Ordering::Relaxed);
                        connection.closed().await;
                    }
                    Err(error) => {
                        refused.fetch_add(found_no_place(&error).into(), Ordering::Relaxed);
                    }
                }
            }
        });
    }
    // The host has one share before it has proven its address, and one after.
    let began = Instant::now();
    while begun.load(Ordering::Relaxed) < 2 * HANDSHAKES_PER_HOST_MAX {
        assert!(began.elapsed() < WAIT_MAX, "fewer handshakes than one host may have");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    for newcomer in 5..10 {
        let (endpoint, late) = scene.mesh.join(newcomer);
        until_reached(&late, VICTIM).await;
        endpoint.close().await;
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    other_host.shutdown_background();
    assert_eq!(refused.load(Ordering::Relaxed), 0, "one host has taken all places");
    scene.over("700 connections that one host opens again and again").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_preauth_requests() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let scene = HostileScene::new().await;
    let mut visits = scene.victim.0.take_preauth_requests();
    tokio::spawn(async move {
        while let Some(visit) = visits.next().await {
            visit.answer(Bytes::from_static(b"welcome"));
        }
    });
    let rogue = Rogue::new(None, b"mgmt-join/1", 1 << 20);
    let mut held = Vec::new();
    for _ in 0..100 {
        let connection = rogue.connected(scene.at).await;
        // All but the first ones are closed, before or after this.
        let Ok(mut stream) = connection.open_bi().await else { continue };
        let _sent_away = stream.0.write_all(b"half of it").await;
        held.push((connection, stream));
    }
    // A client at another address is still served.
    let guest = Endpoint::bind(patient((Ipv4Addr::new(127, 0, 0, 2), 0).into())).unwrap();
    let say = |_: &[u8; 32]| Bytes::from_static(b"hello");
    let visited =
        guest.send_preauth_request(scene.at, PreauthProtocol::Join, ServerPin::AnyServer, say, WAIT_MAX).await.unwrap();
    assert_eq!(&visited.answer[..], b"welcome");
    // A request that is too large is rejected.
    let (connection, mut stream) = {
        let other =
            Rogue { endpoint: quinn::Endpoint::client((Ipv4Addr::new(127, 0, 0, 3), 0).into()).unwrap(), ..rogue };
        let connection = other.connected(scene.at).await;
        let stream = connection.open_bi().await.unwrap();
        (connection, stream)
    };
    let _sent_away = stream.0.write_all(&vec![0; 1 << 20]).await;
    assert!(is_refused(&end(&connection).await));
    drop(held);
    scene.over("100 unfinished pre-auth requests").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_with_many_connections() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let scene = HostileScene::new().await;
    let rogue = scene.rogue();
    let mut connections = Vec::new();
    for _ in 0..100 {
        let connection = rogue.connected(scene.at).await;
        let (mut sender, mut receiver) = connection.open_bi().await.unwrap();
        sender.write_all(&[hello(2), frame(1, b"x")].concat()).await.unwrap();
        let mut answer = [0; 8 + 13];
        receiver.read_exact(&mut answer).await.unwrap();
        connections.push((connection, sender, receiver));
    }
    let (last, _sender, _receiver) = connections.pop().unwrap();
    for (connection, _, _) in &connections {
        end(connection).await;
    }
    assert!(last.close_reason().is_none(), "the newest connection stays open");
    scene.over("one member with 100 connections").await;
}
