//! Connects to a peer. Its addresses are tried one after the other, each a quarter of a second after the previous one,
//! and the first connection wins.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quinn::ClientConfig;
use rustls::pki_types::CertificateDer;

use crate::identity::PeerId;
use crate::limits::ADDRESSES_MAX;
use crate::pki::server_name;
use crate::quic::{CloseReason, PeerAuthorizer};

/// Delay before the next address is tried as well.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(250);
/// Time limit for all addresses together.
const DIAL_DEADLINE: Duration = Duration::from_secs(3);

/// Why a peer was not reached.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("no address is known")]
    NoAddress,
    #[error("no answer at {0}")]
    NoAnswer(SocketAddr),
    #[error("{0}: {1}")]
    Failed(SocketAddr, quinn::ConnectionError),
    #[error("{0}: {1}")]
    CannotConnect(SocketAddr, quinn::ConnectError),
    #[error("{0} is rejected: {1}")]
    Rejected(SocketAddr, String),
}

/// The certificate of the other end.
pub(super) fn peer_certificate(connection: &quinn::Connection) -> Option<CertificateDer<'static>> {
    let chain = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    chain.into_iter().next()
}

/// Connects to a peer. If the future is dropped, all attempts end.
pub(super) async fn dial(
    endpoint: &quinn::Endpoint,
    config: &ClientConfig,
    peer: PeerId,
    authorizer: &dyn PeerAuthorizer,
) -> Result<quinn::Connection, DialError> {
    let mut addresses = Vec::new();
    for address in authorizer.addresses(peer) {
        if addresses.len() < ADDRESSES_MAX && !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    let Some(last) = addresses.last().copied() else { return Err(DialError::NoAddress) };
    let mut addresses = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure = DialError::NoAnswer(last);
    let deadline = tokio::time::sleep(DIAL_DEADLINE);
    tokio::pin!(deadline);
    loop {
        if let Some(address) = addresses.next() {
            attempts.push(attempt(endpoint, config.clone(), peer, address));
        }
        let apart = async {
            if addresses.len() == 0 {
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(ATTEMPT_INTERVAL).await;
        };
        tokio::select! {
            biased;
            () = &mut deadline => return Err(failure),
            Some(result) = attempts.next() => match result {
                Ok(connection) => {
                    check_peer(&connection, peer, authorizer)?;
                    authorizer.report_reached(peer, connection.remote_address());
                    return Ok(connection);
                }
                Err(_) if attempts.is_empty() && addresses.len() == 0 => return result,
                Err(error) => failure = error,
            },
            () = apart => {}
        }
    }
}

async fn attempt(
    endpoint: &quinn::Endpoint,
    config: ClientConfig,
    peer: PeerId,
    address: SocketAddr,
) -> Result<quinn::Connection, DialError> {
    let connecting = endpoint.connect_with(config, address, &server_name(peer));
    let connecting = connecting.map_err(|error| DialError::CannotConnect(address, error))?;
    connecting.await.map_err(|error| match error {
        quinn::ConnectionError::TimedOut => DialError::NoAnswer(address),
        error => DialError::Failed(address, error),
    })
}

/// Checks that the right peer answered. TLS has verified its name; the authorizer decides whether it is still accepted.
fn check_peer(connection: &quinn::Connection, peer: PeerId, authorizer: &dyn PeerAuthorizer) -> Result<(), DialError> {
    let certificate = peer_certificate(connection);
    let why = match certificate.map(|certificate| authorizer.authorize(&certificate)) {
        Some(Ok(caller)) if caller.peer == peer => return Ok(()),
        Some(Ok(caller)) => format!("it is peer {}", caller.peer),
        Some(Err(why)) => why,
        None => "it has no certificate".to_owned(),
    };
    CloseReason::Refused.close(connection, &why);
    Err(DialError::Rejected(connection.remote_address(), why))
}
