//! One UDP socket: it accepts connections, and passes each to the transport or to the pre-auth requests.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quinn::crypto::rustls::HandshakeData;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::limits::{HANDSHAKE_DEADLINE, HANDSHAKES_MAX, HANDSHAKES_WITHOUT_RETRY_MAX, SOCKET_BUFFER_BYTES};
use crate::pki::server_name;
use crate::quic::configs::{self, TlsIdentity};
use crate::quic::foreign_calls::ForeignCalls;
use crate::quic::handshake_limit::{HandshakeLimiter, HandshakeOverLimit, HandshakeSlot};
use crate::quic::members;
use crate::quic::preauth::{self, PreauthError, PreauthRequests, PreauthResponse, PreauthServer};
use crate::quic::throttled_log::{ThrottledKind, ThrottledLog};
use crate::quic::{
    CloseReason, MEMBER_ALPN, PreauthProtocol, QuicOptions, ServerPin, TlsExporter, inbound, self_signed,
};

/// Longest time that closing waits for the other ends to confirm it.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// One UDP socket for inbound and outbound connections. It closes when its last handle and the last `QuicTransport` on
/// it are dropped.
#[derive(Clone)]
pub struct Endpoint(pub(crate) Arc<EndpointInner>);

pub(crate) struct EndpointInner {
    pub(crate) quinn: quinn::Endpoint,
    pub(crate) options: QuicOptions,
    address: SocketAddr,
    /// The transport between members, once there is one. It holds the credentials that this endpoint uses.
    transport: Mutex<Weak<members::QuicTransportInner>>,
    preauth_requests: Mutex<Option<PreauthRequests>>,
    preauth_server: PreauthServer,
    pub(crate) throttled_log: Arc<ThrottledLog>,
    handshakes: Arc<Semaphore>,
    sources: Arc<HandshakeLimiter>,
    foreign_calls: Mutex<ForeignCalls>,
}

impl EndpointInner {
    /// The transport that this endpoint serves. The credentials change only while this is locked.
    pub(crate) fn transport(&self) -> MutexGuard<'_, Weak<members::QuicTransportInner>> {
        self.transport.lock()
    }

    /// Whether a handshake has failed because the caller wants another member, and does not know the CA of this one.
    /// Either alone happens within a mesh: after a change of addresses, and after a change of the CA.
    fn is_foreign_call(&self, hello: &HandshakeData, error: &quinn::ConnectionError) -> bool {
        let unknown_ca = quinn::TransportErrorCode::crypto(rustls::AlertDescription::UnknownCA.into());
        let transport = self.transport().upgrade();
        matches!(error, quinn::ConnectionError::ConnectionClosed(close) if close.error_code == unknown_ca)
            && hello.protocol.as_deref() == Some(MEMBER_ALPN)
            && transport.is_some_and(|transport| hello.server_name != Some(server_name(transport.me)))
    }

    /// Shows this certificate to members and pre-auth clients from now on, unless TLS cannot use it.
    pub(crate) fn show_certificate(&self, identity: &TlsIdentity) -> io::Result<()> {
        self.quinn.set_server_config(Some(configs::server_config(&self.options, identity, true)?));
        Ok(())
    }
}

impl Drop for EndpointInner {
    fn drop(&mut self) {
        self.quinn.close((CloseReason::Stopping as u32).into(), b"stopping");
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Endpoint").field(&self.0.address).finish()
    }
}

/// Binds the socket, with large buffers as far as the system allows them.
fn bind_socket(listen: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(listen)?;
    let granted = rustix::net::sockopt::set_socket_recv_buffer_size(&socket, SOCKET_BUFFER_BYTES)
        .and_then(|()| rustix::net::sockopt::set_socket_send_buffer_size(&socket, SOCKET_BUFFER_BYTES));
    if let Err(error) = granted {
        tracing::debug!(%error, "cannot enlarge the buffers of the socket");
    }
    Ok(socket)
}

impl Endpoint {
    /// Binds the socket. Must be called within a tokio runtime, which then runs the endpoint.
    ///
    /// # Errors
    /// Fails if the address cannot be bound or no key can be generated.
    pub fn bind(options: QuicOptions) -> io::Result<Self> {
        // Until there is a transport, pre-auth clients get a self-signed certificate that proves nothing.
        let self_signed = TlsIdentity::new(&self_signed::self_signed_credentials()?)?;
        let server = configs::server_config(&options, &self_signed, false)?;
        let (socket, runtime) = (bind_socket(options.listen)?, Arc::new(crate::quic::runtime::QuinnRuntime));
        let quinn = quinn::Endpoint::new(configs::endpoint_config(&options), Some(server), socket, runtime)?;
        let address = quinn.local_addr()?;
        let throttled_log = Arc::<ThrottledLog>::default();
        let (preauth_server, preauth_requests) = PreauthServer::new(throttled_log.clone());
        let shared = Arc::new(EndpointInner {
            quinn,
            options,
            address,
            transport: Mutex::default(),
            preauth_requests: Mutex::new(Some(preauth_requests)),
            preauth_server,
            throttled_log,
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            sources: Arc::default(),
            foreign_calls: Mutex::default(),
        });
        tokio::spawn(accept_connections(shared.quinn.clone(), Arc::downgrade(&shared)));
        Ok(Self(shared))
    }

    /// The bound address.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.0.address
    }

    /// A member of another mesh that keeps calling one of its own at this address. It has proved nothing.
    #[must_use]
    pub fn foreign_caller(&self) -> Option<IpAddr> {
        self.0.foreign_calls.lock().steady_caller(Instant::now())
    }

    /// Takes the stream of pre-auth requests.
    ///
    /// # Panics
    /// Panics if it was taken before and not returned by [`Self::return_preauth_requests`].
    #[must_use]
    pub fn take_preauth_requests(&self) -> PreauthRequests {
        let preauth_requests = self.0.preauth_requests.lock().take();
        preauth_requests.expect("the pre-auth requests are taken once at a time")
    }

    /// Returns the stream of pre-auth requests, so that another task can take it. Requests that came meanwhile are
    /// kept.
    pub fn return_preauth_requests(&self, preauth_requests: PreauthRequests) {
        *self.0.preauth_requests.lock() = Some(preauth_requests);
    }

    /// Sends a pre-auth request and waits for the response. `say` creates the request from the keying material of this
    /// connection.
    ///
    /// # Errors
    /// [`PreauthError`] says why there is no response.
    pub async fn send_preauth_request(
        &self,
        to: SocketAddr,
        protocol: PreauthProtocol,
        pin: ServerPin,
        say: impl FnOnce(&TlsExporter) -> Bytes,
        deadline: Duration,
    ) -> Result<PreauthResponse, PreauthError> {
        let impossible = |error: &dyn fmt::Display| PreauthError::CannotSend(to, error.to_string());
        let (config, why) =
            configs::preauth_config(&self.0.options, protocol, pin).map_err(|error| impossible(&error))?;
        let connecting = self.0.quinn.connect_with(config, to, "visit.mgmt").map_err(|error| impossible(&error))?;
        preauth::send_preauth(connecting, to, &why, say, deadline).await
    }

    pub(super) fn recheck(&self) -> Duration {
        self.0.options.recheck
    }

    /// Closes the endpoint and its transport, tells the other ends, and frees its port.
    pub async fn close(&self) {
        let transport = self.0.transport().upgrade();
        if let Some(transport) = transport {
            transport.close();
        }
        self.0.quinn.close((CloseReason::Stopping as u32).into(), b"stopping");
        // A peer that misses this notices the end by its idle timeout.
        let _in_time = tokio::time::timeout(CLOSE_TIMEOUT, self.0.quinn.wait_idle()).await;
        // quinn keeps its socket as long as any handle exists, and also the one before it.
        let unused = SocketAddr::from((std::net::Ipv4Addr::LOCALHOST, 0));
        if let Err(error) = (0..2).try_for_each(|_| self.0.quinn.rebind(UdpSocket::bind(unused)?)) {
            tracing::debug!(%error, "cannot free the port yet");
        }
    }
}

/// Accepts connections until the endpoint is closed.
async fn accept_connections(quinn: quinn::Endpoint, shared: Weak<EndpointInner>) {
    while let Some(incoming) = quinn.accept().await {
        let Some(shared) = shared.upgrade() else { return };
        let from = incoming.remote_address();
        let is_proved = incoming.remote_address_validated() || !incoming.may_retry();
        let busy = HANDSHAKES_MAX - shared.handshakes.available_permits();
        let place = match shared.sources.acquire(from.ip(), is_proved, Instant::now()) {
            _ if !is_proved && busy >= HANDSHAKES_WITHOUT_RETRY_MAX => Err(HandshakeOverLimit::RequireRetry),
            place => place,
        };
        let place = match place {
            Ok(place) => place,
            Err(HandshakeOverLimit::RequireRetry) => {
                // Answer with a QUIC Retry packet. Only a client at this address can read its token and come again.
                let _he_may_come_again = incoming.retry();
                continue;
            }
            Err(HandshakeOverLimit::Ignore) => {
                shared.throttled_log.report(ThrottledKind::TooManyFromSource, from, &"not answered");
                incoming.ignore();
                continue;
            }
        };
        let Ok(permit) = shared.handshakes.clone().try_acquire_owned() else {
            shared.throttled_log.report(ThrottledKind::TooManyHandshakes, from, &"refused");
            incoming.refuse();
            continue;
        };
        tokio::spawn(complete_handshake(shared, incoming, (permit, place)));
        // The hosts of a dead feeder all come at once. They must wait here, and not in the socket before Raft's packets.
        tokio::task::yield_now().await;
    }
}

/// What a handshake holds: one place in the total limit, and one in the limit of its source address.
type HandshakePermit = (OwnedSemaphorePermit, HandshakeSlot);

/// Completes a handshake and passes the connection on by its protocol. The permit is held until the client is known as
/// a member or as a pre-auth client.
async fn complete_handshake(shared: Arc<EndpointInner>, incoming: quinn::Incoming, permit: HandshakePermit) {
    let from = incoming.remote_address();
    let mut hello = None;
    let handshake = async {
        let mut connecting = incoming.accept()?;
        hello = connecting.handshake_data().await?.downcast::<HandshakeData>().ok();
        connecting.await
    };
    let connection = match tokio::time::timeout(HANDSHAKE_DEADLINE, handshake).await {
        Ok(Ok(connection)) => connection,
        // One of the two hosts is stopping, or no longer needs the connection.
        Ok(Err(quinn::ConnectionError::LocallyClosed | quinn::ConnectionError::ApplicationClosed(_))) => return,
        Ok(Err(quinn::ConnectionError::ConnectionClosed(close)))
            if close.error_code == quinn::TransportErrorCode::APPLICATION_ERROR =>
        {
            return;
        }
        Ok(Err(error)) => {
            if hello.is_some_and(|hello| shared.is_foreign_call(&hello, &error)) {
                let mut calls = shared.foreign_calls.lock();
                calls.record(from.ip().to_canonical(), Instant::now());
            }
            return shared.throttled_log.report(ThrottledKind::Handshake, from, &error);
        }
        Err(_elapsed) => return shared.throttled_log.report(ThrottledKind::Handshake, from, &"timed out"),
    };
    // The early handshake data may lack the protocol.
    let negotiated = connection.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
    let protocol = negotiated.and_then(|data| data.protocol).unwrap_or_default();
    let preauth =
        [PreauthProtocol::Join, PreauthProtocol::Bootstrap].into_iter().find(|preauth| preauth.alpn() == protocol);
    if let Some(preauth) = preauth {
        drop(permit);
        shared.preauth_server.serve(preauth, connection).await;
        return;
    }
    let transport = shared.transport().upgrade().filter(|_| protocol == MEMBER_ALPN);
    // A connection of a member must not keep the endpoint open after its owner has dropped it.
    drop(shared);
    match transport {
        Some(transport) => inbound::serve_member(transport, connection, permit).await,
        None => CloseReason::Refused.close(&connection, "this host is not a member of a mesh"),
    }
}
