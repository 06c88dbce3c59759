//! Requests for join tokens.

use std::collections::BTreeMap;

use mgmt_base::control::admin::{AdminApproval, ListedToken, NewToken, TokenList, TokenRevoked};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use mgmt_base::time::{rfc3339_of_ms, unix_ms};
use mgmt_consensus::pki::token::JoinToken;
use mgmt_store::model::record;
use mgmt_store::{CommandBody, Key, Keyspace, PeerRole, Space, StoreHandle};

use crate::control::api::cluster::{parse_host, submit};
use crate::control::api::errors::{self, ADMIN_TIMEOUT};
use crate::control::api::keys::request_caller;
use crate::credentials::ca_keys::request_ca;
use crate::credentials::member_credentials::MemberCredentials;
use crate::members::address_book::reachable_addresses;
use crate::messages::HexBytes;
use crate::messages::ca::{CaRequest, CaResponse};
use crate::node::Node;

/// How many seeds are named with a new token.
const SEEDS_SHOWN_MAX: usize = 3;

/// Creates a token. Only the answer contains its secret.
pub async fn create(
    node: &Node,
    role: &str,
    ttl_s: u64,
    uses: u32,
    only_host: Option<&str>,
    replace: bool,
) -> Result<NewToken, Failure> {
    let role = PeerRole::from_name(role)
        .ok_or_else(|| Failure::new(Exit::Usage, format!("'{role}' is not a role: use agent, master or admin")))?;
    let only_host = only_host.map(parse_host).transpose()?;
    let token = draw_token(node)?;
    let now_ms = unix_ms().max(node.store.read(Keyspace::now_ms));
    let expires_ms = now_ms.saturating_add(ttl_s.saturating_mul(1000));
    let record = record::TokenRecord {
        public_key: token.public_key(),
        role,
        host: only_host.clone(),
        replace,
        expires_ms,
        uses: Some(uses),
        used: 0,
    };
    let id = token.id.clone();
    let body = CommandBody::TokenCreate { id: id.as_str().into(), token: record };
    submit(node, body).await?;
    Ok(NewToken {
        id,
        token: token.to_string(),
        role: role.name().to_owned(),
        host: only_host.map(|host| host.as_str().to_owned()),
        replace,
        uses,
        expires: rfc3339_of_ms(expires_ms),
        seeds: seeds(node),
        labels: None,
    })
}

/// Stores the labels that a new token gives. Without them, the token is not shown, and so cannot be used.
pub(super) async fn add_labels(
    node: &Node,
    token: NewToken,
    mut labels: BTreeMap<String, String>,
) -> Result<NewToken, Failure> {
    if let Some(host) = token.host.as_ref().filter(|_| labels.is_empty()) {
        labels = node.store.read(|keyspace| inherited_labels(keyspace, host)).unwrap_or_default();
    }
    if !labels.is_empty() {
        let key = Key::parse(&format!("{}{}", Key::TOKEN_LABELS, token.id));
        let key = key.expect("the id of a token is a name");
        let result = node.client.put(key, to_json(&labels).to_string().into_bytes(), None, ADMIN_TIMEOUT).await;
        result.map_err(|error| errors::store_failure(error, request_caller(node, None)))?;
    }
    Ok(NewToken { labels: Some(labels), ..token })
}

/// The labels of a host's last token. One that obeys a site has a report, from which its successor takes newer ones.
fn inherited_labels(keyspace: &Keyspace, host: &str) -> Option<BTreeMap<String, String>> {
    let report = format!("/h/{host}");
    let has_report = keyspace.prefix(Space::Deploys.prefix()).any(|(key, _)| key.as_str().ends_with(&report));
    let entry = keyspace.get(&format!("{}{host}", Key::HOST_LABELS)).filter(|_| !has_report)?;
    serde_json::from_slice(&entry.value).ok()
}

fn draw_token(node: &Node) -> Result<JoinToken, Failure> {
    let cannot = |why: &dyn std::fmt::Display| Failure::new(Exit::Disk, format!("cannot create a token: {why}"));
    let credentials = MemberCredentials::load(&node.setup.mesh_dir).map_err(|e| cannot(&e))?;
    let credentials = credentials.ok_or_else(|| cannot(&"this host has no certificate"))?;
    let authority = credentials.ca_certificates.first().ok_or_else(|| cannot(&"this host has no CA certificate"))?;
    JoinToken::generate(node.host.cluster, authority.key_hash()).map_err(|e| cannot(&e))
}

/// Addresses through which a host can join: this member's first, then those of masters. Loopback addresses are named
/// only if there are no others.
fn seeds(node: &Node) -> Vec<String> {
    let peers = node.address_book.peers();
    let known: Vec<_> = peers.values().flat_map(|entry| entry.addresses.iter().copied()).collect();
    let own = reachable_addresses(node.setup.endpoint.local_address(), &known);
    let masters = super::members::masters(&node.replica.status());
    let others = peers.values().filter(|entry| masters.contains(&entry.host) && entry.host != node.host.name.as_str());
    let hosts = std::iter::once(&own).chain(others.map(|entry| &entry.addresses));
    let remote = hosts.filter_map(|addresses| addresses.iter().copied().find(|address| !address.ip().is_loopback()));
    let remote: Vec<_> = remote.take(SEEDS_SHOWN_MAX).collect();
    let seeds = if remote.is_empty() { own } else { remote };
    seeds.iter().map(ToString::to_string).collect()
}

/// Approves a host as an admin. The answer has the token if this approval has made the majority.
pub(super) async fn grant_admin(node: &Node, name: &str) -> Result<AdminApproval, Failure> {
    let host = parse_host(name)?.to_string();
    let status = node.replica.status();
    if !node.is_master() {
        let masters = super::members::masters(&status).join(", ");
        return Err(Failure::new(
            Exit::NotAllowed,
            format!("only masters can approve an admin: run this command on more than half of {masters}"),
        ));
    }
    let failure = |why: &str| Failure::new(Exit::TryAgain, format!("cannot approve {host}: {why}"));
    let leader = status.leader.ok_or_else(|| failure("there is no leader now"))?;
    let token = draw_token(node)?;
    let request =
        CaRequest::GrantAdmin { host: host.clone(), token: token.id.clone(), public_key: HexBytes(token.public_key()) };
    match request_ca(&node.replica, leader, request, ADMIN_TIMEOUT).await.map_err(|why| failure(&why))? {
        CaResponse::Approved { missing: 0, .. } => {
            Ok(AdminApproval::Complete { token: token.to_string(), seeds: seeds(node) })
        }
        CaResponse::Approved { missing, others } => Ok(AdminApproval::Partial { missing, others: others.join(", ") }),
        _ => Err(failure("unexpected response type from the leader")),
    }
}

/// All tokens. The store has no secrets of them.
pub(super) fn list(store: &StoreHandle) -> TokenList {
    let now_ms = unix_ms();
    let tokens: Vec<_> = store.read(|keyspace| {
        let output = |(id, token): (&str, record::TokenRecord)| ListedToken {
            id: id.to_owned(),
            role: token.role.name().to_owned(),
            host: token.host.as_ref().map(|host| host.as_str().to_owned()),
            replace: token.replace,
            uses: token.uses,
            used: token.used,
            expires: rfc3339_of_ms(token.expires_ms),
            state: token_state(&token, now_ms.max(keyspace.now_ms())).to_owned(),
        };
        keyspace.tokens().map(output).collect()
    });
    TokenList { tokens }
}

fn token_state(token: &record::TokenRecord, now_ms: u64) -> &'static str {
    if token.expires_ms <= now_ms {
        "expired"
    } else if token.uses.is_some_and(|uses| token.used >= uses) {
        "used up"
    } else {
        "good"
    }
}

/// Revokes a token, given by its id or its full text.
pub(super) async fn revoke(node: &Node, id_or_token: &str) -> Result<TokenRevoked, Failure> {
    let id = id_or_token.parse::<JoinToken>().map_or_else(|_| id_or_token.to_owned(), |token| token.id);
    submit(node, CommandBody::TokenRevoke { id: id.as_str().into() }).await?;
    Ok(TokenRevoked { id })
}
