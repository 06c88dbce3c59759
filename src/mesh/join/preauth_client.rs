//! The transport of join requests: the network, or in tests a direct call.

use std::future::Future;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;

use mgmt_consensus::quic::{Endpoint, PreauthError, PreauthProtocol, ServerPin};

impl PreauthClient for Endpoint {
    async fn request(
        &self,
        address: SocketAddr,
        ca_hash: [u8; 32],
        make_request: impl FnOnce(&[u8; 32]) -> Bytes + Send,
        limit: Duration,
    ) -> Result<Bytes, PreauthError> {
        let response = self
            .send_preauth_request(address, PreauthProtocol::Join, ServerPin::Authority(ca_hash), make_request, limit)
            .await;
        response.map(|response| response.answer)
    }
}

/// Sends requests to hosts without a member certificate.
pub trait PreauthClient: Send + Sync {
    /// Sends one request to an address and returns the answer, or the reason why there is none. The host at that
    /// address must prove that it belongs to the CA with this key hash. `make_request` makes it from the connection's
    /// keying material.
    fn request(
        &self,
        address: SocketAddr,
        ca_hash: [u8; 32],
        make_request: impl FnOnce(&[u8; 32]) -> Bytes + Send,
        limit: Duration,
    ) -> impl Future<Output = Result<Bytes, PreauthError>> + Send;
}
