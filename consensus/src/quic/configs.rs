//! The configuration of quinn and rustls. Every default that matters is set explicitly.

use std::io;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use quinn::congestion::CubicConfig;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{
    AckFrequencyConfig, ClientConfig, ConnectionId, ConnectionIdGenerator, EndpointConfig, IdleTimeout, ServerConfig,
    TransportConfig, VarInt,
};
use ring::hmac;
use rustls::RootCertStore;
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, UnixTime};
use rustls::server::{ClientHello, NoClientAuth, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;

use crate::limits::{
    CONNECTION_WINDOW_BYTES, HANDSHAKES_MAX, INITIAL_WINDOW_BYTES, PREAUTH_WINDOW_BYTES, SEND_WINDOW_BYTES,
    STREAM_WINDOW_BYTES, UNACKNOWLEDGED_PACKETS_MAX,
};
use crate::quic::verify::PinnedServerVerifier;
use crate::quic::{MEMBER_ALPN, PreauthProtocol, QuicOptions, ServerPin, TlsCredentials};

/// The crypto provider is always ring, and never the process-wide default, which another library might have set.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but it is the provider that we build with")]
pub static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::ring::default_provider()));

const TLS: &[&rustls::SupportedProtocolVersion] = &[&rustls::version::TLS13];
const TLS13_SUPPORTED: &str = "ring supports TLS 1.3";

/// Time without received data after which the connection of a quiet transport is lost: two polls of an attached host.
const QUIET_IDLE: Duration = Duration::from_secs(12);

/// How many packets may overtake one that is not yet considered lost. With the default of 3, a little jitter on a long
/// path looks like constant loss, and the congestion window never opens. Real loss is still detected by time.
const REORDERED_PACKETS_MAX: u32 = 1024;

/// Verified credentials in the form that rustls needs.
#[derive(Debug, Clone)]
pub(crate) struct TlsIdentity {
    /// Certificate chain for members. It has no authorities except during a rotation, because members know them.
    member_chain: Arc<CertifiedKey>,
    /// Certificate chain with the authorities, for pre-auth clients.
    full_chain: Arc<CertifiedKey>,
    roots: Arc<RootCertStore>,
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl TlsIdentity {
    /// Fails if the key does not match the certificate, or if one of them cannot be parsed.
    pub(super) fn new(credentials: &TlsCredentials) -> io::Result<Self> {
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(credentials.key.clone()));
        let key = PROVIDER.key_provider.load_private_key(key).map_err(invalid)?;
        let own = CertificateDer::from(credentials.certificate.clone());
        let authorities: Vec<_> = credentials.authorities.iter().cloned().map(CertificateDer::from).collect();
        let mut roots = RootCertStore::empty();
        for authority in &authorities {
            roots.add(authority.clone()).map_err(invalid)?;
        }
        let alone = CertifiedKey::new(vec![own.clone()], key.clone());
        alone.keys_match().map_err(invalid)?;
        let changing = authorities.len() > 1;
        let whole = Arc::new(CertifiedKey::new(std::iter::once(own).chain(authorities).collect(), key));
        // During a rotation, a member may know only the old authority. The chain then has the cross-signed certificate
        // of the new one.
        let own = if changing { whole.clone() } else { Arc::new(alone) };
        Ok(Self { member_chain: own, full_chain: whole, roots: Arc::new(roots) })
    }

    /// Whether it was made from these credentials.
    pub(super) fn is_from(&self, credentials: &TlsCredentials) -> bool {
        let expected = std::iter::once(&credentials.certificate).chain(&credentials.authorities);
        self.full_chain.cert.iter().map(|certificate| &**certificate).eq(expected.map(Vec::as_slice))
    }

    /// Verifies that a trusted authority signed this certificate and that it has not expired.
    pub(super) fn verify(&self, certificate: &[u8]) -> Result<(), String> {
        let certificate = CertificateDer::from(certificate);
        let words = |error: rustls::Error| error.to_string();
        let parsed = ParsedCertificate::try_from(&certificate).map_err(words)?;
        let algorithms = PROVIDER.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, &[], UnixTime::now(), algorithms).map_err(words)
    }
}

/// Selects the certificate by the protocol that the client asks for.
#[derive(Debug)]
struct CertificateResolver {
    preauth: Arc<CertifiedKey>,
    members: Option<Arc<CertifiedKey>>,
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let of_mesh = hello.alpn().is_some_and(|mut protocols| protocols.any(|protocol| protocol == MEMBER_ALPN));
        if of_mesh { self.members.clone() } else { Some(self.preauth.clone()) }
    }
}

/// Server configuration for pre-auth clients, and for members once this peer is one.
pub(super) fn server_config(
    options: &QuicOptions,
    identity: &TlsIdentity,
    is_member: bool,
) -> io::Result<ServerConfig> {
    // Client certificates are optional, because pre-auth clients have none. Members without one are rejected after the
    // handshake.
    let clients = if is_member {
        WebPkiClientVerifier::builder_with_provider(identity.roots.clone(), PROVIDER.clone())
            .allow_unauthenticated()
            .clear_root_hint_subjects()
            .build()
            .map_err(invalid)?
    } else {
        Arc::new(NoClientAuth)
    };
    let resolver = CertificateResolver {
        preauth: identity.full_chain.clone(),
        members: is_member.then(|| identity.member_chain.clone()),
    };
    let builder = rustls::ServerConfig::builder_with_provider(PROVIDER.clone()).with_protocol_versions(TLS);
    let mut tls =
        builder.expect(TLS13_SUPPORTED).with_client_cert_verifier(clients).with_cert_resolver(Arc::new(resolver));
    let errands = [PreauthProtocol::Join, PreauthProtocol::Bootstrap].map(PreauthProtocol::alpn);
    tls.alpn_protocols = is_member.then_some(MEMBER_ALPN).into_iter().chain(errands).map(<[u8]>::to_vec).collect();
    // No session resumption: every handshake verifies the certificate again, and no early data can be replayed.
    tls.send_tls13_tickets = 0;
    tls.max_early_data_size = 0;
    let tls = QuicServerConfig::try_from(tls).map_err(invalid)?;
    let mut config = ServerConfig::with_crypto(Arc::new(tls));
    let mut transport = quinn_transport_config(options);
    // Limits for pre-auth clients. They are raised for members once these are accepted.
    transport.max_concurrent_bidi_streams(VarInt::from_u32(1));
    transport.receive_window(VarInt::from_u32(PREAUTH_WINDOW_BYTES));
    config.transport_config(Arc::new(transport));
    config.max_incoming(HANDSHAKES_MAX);
    config.incoming_buffer_size(64 << 10);
    config.incoming_buffer_size_total(4 << 20);
    Ok(config)
}

/// Client configuration for calls to members. The server must prove the identity of the called peer.
pub(super) fn member_config(options: &QuicOptions, mesh: &TlsIdentity) -> io::Result<ClientConfig> {
    let servers = WebPkiServerVerifier::builder_with_provider(mesh.roots.clone(), PROVIDER.clone());
    let servers = servers.build().map_err(invalid)?;
    let builder = rustls::ClientConfig::builder_with_provider(PROVIDER.clone()).with_protocol_versions(TLS);
    let own = Arc::new(rustls::sign::SingleCertAndKey::from(mesh.member_chain.clone()));
    let tls = builder.expect(TLS13_SUPPORTED).with_webpki_verifier(servers).with_client_cert_resolver(own);
    client_config(options, tls, MEMBER_ALPN)
}

/// Client configuration for pre-auth requests. The returned cell gets the reason if the server is not trusted.
pub(super) fn preauth_config(
    options: &QuicOptions,
    protocol: PreauthProtocol,
    pin: ServerPin,
) -> io::Result<(ClientConfig, Arc<OnceLock<String>>)> {
    let (pinned, why) = PinnedServerVerifier::new(pin, &PROVIDER);
    let builder = rustls::ClientConfig::builder_with_provider(PROVIDER.clone()).with_protocol_versions(TLS);
    let builder = builder.expect(TLS13_SUPPORTED).dangerous().with_custom_certificate_verifier(Arc::new(pinned));
    Ok((client_config(options, builder.with_no_client_auth(), protocol.alpn())?, why))
}

fn client_config(options: &QuicOptions, mut tls: rustls::ClientConfig, protocol: &[u8]) -> io::Result<ClientConfig> {
    tls.alpn_protocols = vec![protocol.to_vec()];
    tls.resumption = Resumption::disabled();
    tls.enable_early_data = false;
    let tls = QuicClientConfig::try_from(tls).map_err(invalid)?;
    let mut config = ClientConfig::new(Arc::new(tls));
    let mut transport = client_transport_config(options);
    transport.max_idle_timeout(Some(idle_timeout(options.idle))).keep_alive_interval(Some(options.keep_alive));
    config.transport_config(Arc::new(transport));
    Ok(config)
}

/// The settings of a client that sends no keep-alive packets.
pub(super) fn client_transport_config(options: &QuicOptions) -> TransportConfig {
    let mut transport = quinn_transport_config(options);
    // The server opens no streams.
    transport.max_concurrent_bidi_streams(VarInt::from_u32(0));
    transport.receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES));
    transport
}

fn idle_timeout(time: Duration) -> IdleTimeout {
    IdleTimeout::try_from(time).unwrap_or_else(|_| VarInt::MAX.into())
}

/// A connection has the shorter idle time of its two ends, so the client chooses it, and keeps the connection alive.
fn quinn_transport_config(options: &QuicOptions) -> TransportConfig {
    let mut transport = TransportConfig::default();
    // Calls are answered soon, so an answer or the next call can carry the acknowledgement. Separate packets for every
    // second one would double the packets of sequential calls.
    let mut acknowledgements = AckFrequencyConfig::default();
    acknowledgements.ack_eliciting_threshold(VarInt::from_u32(UNACKNOWLEDGED_PACKETS_MAX));

    let mut congestion = CubicConfig::default();
    congestion.initial_window(INITIAL_WINDOW_BYTES);
    transport
        .max_idle_timeout(Some(idle_timeout(options.idle.max(QUIET_IDLE))))
        .initial_rtt(options.initial_rtt)
        .packet_threshold(REORDERED_PACKETS_MAX)
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .send_window(SEND_WINDOW_BYTES)
        .datagram_receive_buffer_size(None)
        .datagram_send_buffer_size(0)
        .ack_frequency_config(Some(acknowledgements))
        .crypto_buffer_size(64 << 10)
        .enable_segmentation_offload(options.segmentation_offload)
        .congestion_controller_factory(Arc::new(congestion));
    transport
}

/// Configuration of the socket. With a secret, the stateless reset tokens are the same after a restart.
pub(super) fn endpoint_config(options: &QuicOptions) -> EndpointConfig {
    let Some(secret) = options.reset_secret else { return EndpointConfig::default() };
    let derived = |label: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), label);
    let mut config = EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, derived(b"reset").as_ref())));
    // Use random connection ids. With quinn's default ids, an endpoint ignores packets with ids of an earlier instance.
    // It must answer those with a stateless reset.
    config.cid_generator(|| Box::new(RandomConnectionIds));
    config
}

/// Generates purely random connection ids.
struct RandomConnectionIds;

const ID_BYTES: usize = 8;

impl ConnectionIdGenerator for RandomConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        ConnectionId::new(&super::random_bytes::<ID_BYTES>())
    }

    fn cid_len(&self) -> usize {
        ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
