//! The first commands of a founder: they add it to the registry, and create the first tokens.

use mgmt_base::time::unix_ms;
use mgmt_consensus::pki::token::JoinToken;
use mgmt_consensus::replica::startup::BOOTSTRAP_HOST_ID;
use mgmt_store::model::record::{PeerRecord, TokenRecord};
use mgmt_store::{CommandBody, PeerRole, Revision, StoreCallError};

use crate::members::address_book::reachable_addresses;
use crate::node::{Node, local_token};
use crate::settings::BOOTSTRAP_HOST_COMMAND_TIMEOUT;
use crate::state_dir::StateFile;

/// More than any mesh needs. A token without a limit would be accepted only from this machine, like the local token.
const AGENT_TOKEN_USES: u32 = 1_000_000;

/// Why the founder's first commands failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RegisterBootstrapHostError {
    #[error(transparent)]
    Call(#[from] StoreCallError),
    #[error("cannot create a token: {0}")]
    Token(String),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// Adds the founder to the registry and creates the first tokens.
pub(super) async fn register_bootstrap_host(node: &Node) -> Result<(), RegisterBootstrapHostError> {
    let credentials = node.keyring.credentials();
    let addresses = reachable_addresses(node.setup.endpoint.local_address(), &[]);
    let peer = PeerRecord {
        peer: node.host.peer,
        role: PeerRole::Admin,
        addresses: addresses.iter().map(|address| address.to_string().into()).collect(),
        zone: node.host.zone.clone(),
        versions: node.host.versions,
        key_hash: credentials.certificate.key_hash(),
        admitted: Revision(0),
    };
    let admit = CommandBody::PeerAdmit { host: node.host.name.clone(), peer, replace: false };
    node.client.call(admit, BOOTSTRAP_HOST_COMMAND_TIMEOUT).await?;
    // No other member could lack this level.
    node.client
        .call(CommandBody::FeatureLevel { level: node.host.versions.max }, BOOTSTRAP_HOST_COMMAND_TIMEOUT)
        .await?;
    let record = |role, uses| TokenRecord { role, uses, ..local_token::local_token_record([0; 32], unix_ms()) };
    // A recovered or restored mesh begins with another id. Its secret was used up by the first hosts.
    let is_new = node.replica.id() == BOOTSTRAP_HOST_ID;
    let config = node.setup.bootstrap_config.as_ref();
    // This token comes first, because a host that is invited without it gives up.
    match config.and_then(|config| config.admit_for) {
        Some(duration) if is_new => {
            let expires_ms = unix_ms().saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX));
            let record = TokenRecord { expires_ms, ..record(PeerRole::Agent, Some(AGENT_TOKEN_USES)) };
            create_first_token(node, StateFile::AgentToken, record).await?;
        }
        _ => node.setup.mesh_dir.remove(StateFile::AgentToken)?,
    }
    if let Some(config) = config {
        let uses = if is_new { u32::from(config.expect) - 1 } else { 0 };
        create_first_token(node, StateFile::BootstrapToken, record(PeerRole::Admin, Some(uses))).await?;
    }
    create_first_token(node, StateFile::LocalToken, record(PeerRole::Master, None)).await
}

/// Generates a token with the limits of `record`, registers it and saves it.
async fn create_first_token(
    node: &Node,
    file: StateFile,
    record: TokenRecord,
) -> Result<(), RegisterBootstrapHostError> {
    let ca_hash = node.keyring.credentials().ca_certificates.first().map(|ca| ca.key_hash()).unwrap_or_default();
    let token = JoinToken::generate(node.host.cluster, ca_hash);
    let token = token.map_err(|e| RegisterBootstrapHostError::Token(e.to_string()))?;
    // A token without uses is only saved, so that a late host is refused and does not wait for one.
    if record.uses != Some(0) {
        let record = TokenRecord { public_key: token.public_key(), ..record };
        let create = CommandBody::TokenCreate { id: token.id.as_str().into(), token: record };
        node.client.call(create, BOOTSTRAP_HOST_COMMAND_TIMEOUT).await?;
    }
    Ok(node.setup.mesh_dir.save(file, &token.to_string())?)
}
