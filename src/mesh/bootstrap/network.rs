//! The network of the founder election: requests to seeds, and answers to them.

use std::net::SocketAddr;
use std::time::Duration;

use mgmt_consensus::quic::{Endpoint, PreauthProtocol, PreauthRequests, ServerPin};

use crate::bootstrap::{
    BootstrapExchangeResult, BootstrapListener, BootstrapNetwork, BootstrapRequestMaker, IncomingBootstrapRequest,
};
use crate::messages::join::{JoinServerReply, RejectionKind};

impl BootstrapNetwork for Endpoint {
    async fn request(
        &self,
        address: SocketAddr,
        make_request: BootstrapRequestMaker,
        limit: Duration,
    ) -> BootstrapExchangeResult {
        let response = Endpoint::send_preauth_request(
            self,
            address,
            PreauthProtocol::Bootstrap,
            ServerPin::AnyServer,
            make_request,
            limit,
        )
        .await;
        response.map(|response| (response.answer, response.exporter)).map_err(|error| error.to_string())
    }
}

/// Requests to a host that is not a member yet.
impl BootstrapListener for PreauthRequests {
    async fn next(&mut self) -> Option<IncomingBootstrapRequest> {
        loop {
            let request = PreauthRequests::next(self).await?;
            if request.protocol == PreauthProtocol::Bootstrap {
                let (from, keying_material, message) = (request.from, request.exporter, request.message.clone());
                return Some(IncomingBootstrapRequest {
                    from,
                    keying_material,
                    message,
                    answer: Box::new(|answer| request.answer(answer)),
                });
            }
            let refusal = JoinServerReply::refused(
                RejectionKind::TryAgain,
                "this host is still bootstrapping a mesh: try again".to_owned(),
            );
            match refusal.write() {
                Ok(answer) => request.answer(answer),
                Err(error) => tracing::error!(%error, "mesh: cannot encode the answer to a join request"),
            }
        }
    }
}
