//! A QUIC client that ignores the rules of the mesh's protocols.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use any_certificate::AcceptAnyCertificate;
use mgmt_consensus::quic::TlsCredentials;
use mgmt_testkit::random::Random;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{Connection, ConnectionError, VarInt};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

#[path = "../../../consensus/tests/quic_support/any_certificate.rs"]
mod any_certificate;

/// The ALPN protocol between members.
pub(crate) const MEMBER_ALPN: &[u8] = b"mgmt/1";
/// The ALPN protocol for pre-auth requests.
pub(crate) const PREAUTH_ALPN: &[u8] = b"mgmt-join/1";
/// The longest wait for an answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);
/// The longest wait for a close. Less than the minute after which a server closes every unused connection.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(45);

/// A client for attacks.
pub(crate) struct MaliciousPeer {
    endpoint: quinn::Endpoint,
    config: quinn::ClientConfig,
}

impl MaliciousPeer {
    /// A client at a local address, with these credentials and this ALPN protocol.
    pub(crate) fn new(from: IpAddr, credentials: Option<&TlsCredentials>, protocol: &[u8]) -> Self {
        Self::with_window(from, credentials, protocol, 1 << 20)
    }

    /// The same, with this receive window in bytes.
    pub(crate) fn with_window(
        from: IpAddr,
        credentials: Option<&TlsCredentials>,
        protocol: &[u8],
        window: u32,
    ) -> Self {
        let provider = mgmt_consensus::quic::PROVIDER.clone();
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate));
        let mut tls = match credentials {
            Some(TlsCredentials { certificate, key, .. }) => {
                let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.clone()));
                builder.with_client_auth_cert(vec![certificate.clone().into()], key).unwrap()
            }
            None => builder.with_no_client_auth(),
        };
        tls.alpn_protocols = vec![protocol.to_vec()];
        let mut config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
        let mut transport = quinn::TransportConfig::default();
        transport.keep_alive_interval(Some(Duration::from_millis(200)));
        transport.stream_receive_window(VarInt::from_u32(window)).receive_window(VarInt::from_u32(window));
        config.transport_config(Arc::new(transport));
        Self { endpoint: quinn::Endpoint::client((from, 0).into()).unwrap(), config }
    }

    pub(crate) fn connect(&self, at: SocketAddr) -> quinn::Connecting {
        self.endpoint.connect_with(self.config.clone(), at, "whoever.mgmt").unwrap()
    }

    pub(crate) async fn connected(&self, at: SocketAddr) -> Connection {
        self.connect(at).await.unwrap()
    }

    /// Connects, and returns the error that ends the connection, during or after the handshake.
    pub(crate) async fn connection_error(&self, at: SocketAddr) -> ConnectionError {
        match self.connect(at).await {
            Ok(connection) => wait_until_closed(&connection).await,
            Err(error) => error,
        }
    }

    /// The first packets of this many handshakes, none of which is completed.
    pub(crate) async fn first_packets(&self, count: usize) -> Vec<Vec<u8>> {
        let sink = tokio::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let at = sink.local_addr().unwrap();
        let mut packets = Vec::new();
        let mut packet = vec![0; 2048];
        while packets.len() < count {
            let attempt = self.connect(at);
            let bytes = sink.recv(&mut packet).await.unwrap();
            packets.push(packet[..bytes].to_vec());
            drop(attempt);
        }
        packets
    }
}

/// Waits until a connection is closed, and returns the reason.
pub(crate) async fn wait_until_closed(connection: &Connection) -> ConnectionError {
    tokio::time::timeout(CLOSE_TIME_MAX, connection.closed()).await.expect("it is closed")
}

/// Whether the other program has closed the connection with this code.
pub(crate) fn closed_with(error: &ConnectionError, code: u32) -> bool {
    matches!(error, ConnectionError::ApplicationClosed(close) if close.error_code == VarInt::from_u32(code))
}

/// The first bytes of a member's stream: the lane and a number.
pub(crate) fn hello(lane: u8) -> Vec<u8> {
    [&[lane][..], &7_u64.to_le_bytes()].concat()
}

/// A frame of a member: length, number of the call, body.
pub(crate) fn frame(call: u64, body: &[u8]) -> Vec<u8> {
    [&u32::try_from(body.len()).unwrap().to_le_bytes()[..], &call.to_le_bytes(), body].concat()
}

/// A stream of one lane between members.
pub(crate) struct MaliciousStream {
    sender: quinn::SendStream,
    receiver: quinn::RecvStream,
    calls: u64,
}

impl MaliciousStream {
    pub(crate) async fn open(connection: &Connection, lane: u8) -> Self {
        let (mut sender, mut receiver) = connection.open_bi().await.unwrap();
        sender.write_all(&hello(lane)).await.unwrap();
        let mut life = [0; 8];
        receiver.read_exact(&mut life).await.unwrap();
        Self { sender, receiver, calls: 0 }
    }

    /// Sends a message. Returns whether the stream accepted it.
    pub(crate) async fn send(&mut self, body: &[u8]) -> bool {
        self.calls += 1;
        self.sender.write_all(&frame(self.calls, body)).await.is_ok()
    }

    /// The next answer to any message, or `None` after [`ANSWER`].
    pub(crate) async fn receive(&mut self) -> Option<Vec<u8>> {
        let read = async {
            let mut head = [0; 12];
            self.receiver.read_exact(&mut head).await.ok()?;
            let bytes = u32::from_le_bytes([head[0], head[1], head[2], head[3]]);
            let mut body = vec![0; bytes as usize];
            self.receiver.read_exact(&mut body).await.ok()?;
            Some(body)
        };
        tokio::time::timeout(ANSWER_TIME_MAX, read).await.ok()?
    }

    pub(crate) async fn request(&mut self, body: &[u8]) -> Option<Vec<u8>> {
        if !self.send(body).await {
            return None;
        }
        self.receive().await
    }
}

/// Sends packets of random bytes. Half of them look like the start of a handshake.
pub(crate) fn send_garbage(at: SocketAddr, packets: usize) {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let mut noise = Random::new(1);
    let mut packet = vec![0; 1500];
    for number in 0..packets {
        noise.fill(&mut packet);
        if number % 2 == 0 {
            packet[..5].copy_from_slice(&[0xc3, 0, 0, 0, 1]);
        }
        let bytes = 1 + noise.below(packet.len());
        let _dropped = socket.send_to(&packet[..bytes], at);
    }
}
