//! Admin commands for the mesh.

use std::path::PathBuf;
use std::sync::Arc;

use mgmt_base::control::admin::{BackupSummary, MasterTarget, RuleList, StoreChanged, WriteRule};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_name::normalize_hostname;
use mgmt_base::plural::counted;
use mgmt_base::time::unix_ms;
use mgmt_host::shell::quoted_if_needed;
use mgmt_store::{CommandBody, HostName, Key, Keyspace, PeerRole, StoreHandle};

use crate::admin::backup;
use crate::control::api::errors::{self, ADMIN_TIMEOUT};
use crate::control::api::keys::request_caller;
use crate::credentials::ca_keys::request_ca_rotation;
use crate::members::release::ReleaseClient;
use crate::messages::leader::LeaderRequest;
use crate::node::{LeaveError, Node};

pub(super) fn parse_host(name: &str) -> Result<HostName, Failure> {
    HostName::parse(&normalize_hostname(name)).map_err(|error| Failure::new(Exit::Usage, error))
}

pub(super) async fn submit(node: &Node, body: CommandBody) -> Result<StoreChanged, Failure> {
    let (revision, _) = node
        .client
        .call(body, ADMIN_TIMEOUT)
        .await
        .map_err(|e| errors::store_failure(e, request_caller(node, None)))?;
    Ok(StoreChanged { revision: revision.0, advice: None })
}

pub(super) async fn leave(node: &Node, even_last: bool) -> Result<(), Failure> {
    let result = node.leave(even_last).await;
    result.map_err(|why| {
        let exit = match why {
            LeaveError::LastHost(_) => Exit::Usage,
            LeaveError::OnlyAdmin(_) => Exit::NotAllowed,
            LeaveError::Refused(_) => Exit::TryAgain,
        };
        Failure::new(exit, format!("cannot leave the mesh: {why}"))
    })
}

/// Checks that this host is an admin.
pub(super) fn check_admin(node: &Node) -> Result<(), Failure> {
    if node.role >= PeerRole::Admin {
        return Ok(());
    }
    let refusal = mgmt_store::CommandError::NotAllowed(mgmt_store::model::outcome::Denied::Role);
    Err(errors::store_failure(refusal.into(), request_caller(node, None)))
}

pub(super) async fn remove(node: &Node, name: &str) -> Result<StoreChanged, Failure> {
    let host = parse_host(name)?;
    let (revision, mut advice) = remove_member(node, host.clone()).await?;
    let exports = node.store.read(|keyspace| keyspace.prefix(&format!("{}/", Key::manifest_of(&host))).count());
    if exports > 0 {
        let exports = counted(exports as u64, "export");
        advice.insert(0, format!("still active: {exports}; withdraw with `mgmt exports --forget {host}`"));
    }
    Ok(StoreChanged { revision, advice: (!advice.is_empty()).then(|| advice.join("\n")) })
}

/// Releases a host, and takes it out of the registry. Returns the revision, and what the operator has left to do.
pub(super) async fn remove_member(node: &Node, host: HostName) -> Result<(u64, Vec<String>), Failure> {
    let registered = node.store.read(|keyspace| keyspace.peer(&host));
    if registered.is_none() {
        return Err(Failure::new(Exit::Failed, format!("there is no host '{host}' in the mesh: see `mgmt members`")));
    }
    if host == node.host.name {
        return Err(Failure::new(Exit::Usage, "cannot remove the local host: use `mgmt cluster leave`"));
    }
    check_admin(node)?;
    let cannot = |why: &dyn std::fmt::Display| Failure::new(Exit::TryAgain, format!("cannot remove '{host}': {why}"));
    ReleaseClient(&node.replica).before_removal(host.as_str()).await.map_err(|why| cannot(&why))?;
    let peer_now = node.store.read(|keyspace| keyspace.peer(&host)).map(|record| record.peer);
    if peer_now != registered.as_ref().map(|record| record.peer) {
        return Err(cannot(&"it was removed or replaced meanwhile. See `mgmt members`"));
    }
    let mut advice = node.store.read(|keyspace| remains_of(keyspace, &host));
    if registered.is_some_and(|peer| peer.role >= PeerRole::Master) {
        advice.push(format!(
            "{host} may have the CA key: if another person can read its disk, run `mgmt cluster rotate-ca`"
        ));
    }
    Ok((submit(node, CommandBody::PeerRemove { host }).await?.revision, advice))
}

/// What stays in the store after the removal of a host besides its exports, each with the command that removes it.
fn remains_of(keyspace: &Keyspace, host: &HostName) -> Vec<String> {
    let mut remains = Vec::new();
    for (_, prefix) in keyspace.rules().filter(|(hosts, _)| *hosts == host.as_str()) {
        remains.push(format!(
            "still active: a write rule; remove with `mgmt cluster disallow {host} {}`",
            quoted_if_needed(prefix)
        ));
    }
    for (id, token) in keyspace.tokens() {
        let has_uses = token.uses.is_some_and(|uses| token.used < uses) && token.expires_ms > unix_ms();
        if has_uses && token.host.map_or(token.used > 0, |only_host| only_host == *host) {
            remains.push(format!("still valid: a token that {host} may know; revoke with `mgmt token revoke {id}`"));
        }
    }
    if let Some(share) = keyspace.shares().get(host).filter(|share| share.bytes > 0) {
        remains.push(format!("still stored: {} of keys written by {host}", counted(share.bytes, "byte")));
    }
    remains
}

pub(super) async fn transfer(node: &Node, to: Option<String>) -> Result<(), Failure> {
    let to = to.map(|name| parse_host(&name).map(|host| host.as_str().to_owned())).transpose()?;
    let result = node.ask_leader(LeaderRequest::Transfer { to }).await;
    result.map_err(|why| Failure::new(Exit::TryAgain, format!("cannot transfer leadership: {why}")))
}

pub(super) async fn rotate_ca(node: &Node) -> Result<(), Failure> {
    check_admin(node)?;
    let result = request_ca_rotation(&node.replica).await;
    result.map_err(|why| Failure::new(Exit::TryAgain, format!("cannot rotate the CA: {why}")))
}

pub(super) async fn set_master_count(node: &Node, masters: u8) -> Result<MasterTarget, Failure> {
    let revision = submit(node, CommandBody::IdealSize { masters }).await?.revision;
    Ok(MasterTarget { ideal: masters, revision: Some(revision) })
}

pub(super) async fn change_rule(
    node: &Node,
    pattern: &str,
    prefix: &str,
    allow: bool,
) -> Result<StoreChanged, Failure> {
    let (hosts, prefix) = (normalize_hostname(pattern).into(), prefix.into());
    let body = if allow { CommandBody::Allow { hosts, prefix } } else { CommandBody::Disallow { hosts, prefix } };
    submit(node, body).await
}

/// Saves the local state of the store, on a blocking thread.
pub(super) async fn save(node: Arc<Node>, file: PathBuf) -> Result<BackupSummary, Failure> {
    // Do not overwrite an earlier backup by mistake.
    if file.exists() {
        return Err(Failure::new(Exit::Usage, format!("{} already exists: choose another name", file.display())));
    }
    let saved = tokio::task::spawn_blocking(move || {
        let cluster = node.host.cluster.to_string();
        backup::save(&node.store, &cluster, node.host.name.as_str(), unix_ms(), &file)
    });
    let saved = saved.await.map_err(|e| Failure::new(Exit::Bug, format!("the backup task failed: {e}")))?;
    Ok(backup::header_output(saved.map_err(|e| backup::backup_failure(&e))?))
}

pub(super) fn rules(store: &StoreHandle) -> RuleList {
    let rule = |(hosts, prefix): (&str, &str)| WriteRule { hosts: hosts.to_owned(), prefix: prefix.to_owned() };
    RuleList { rules: store.read(|keyspace| keyspace.rules().map(rule).collect()) }
}
