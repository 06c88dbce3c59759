//! Publishes the exports of a graph, and withdraws the exports and announcements that it no longer has. The store lists
//! those of each host, so this also works for an edit that was made while no agent ran.

use std::collections::BTreeSet;
use std::time::Duration;

use mgmt_store::client::ReadConsistency;
use mgmt_store::{HostExports, Key, Proposer, ReplicatedStoreClient, StoreCallError, StoreHandle};

use super::owners::Ownership;
use super::state::ExchangeRequests;

/// Longest time for one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Why the exports are not published.
#[derive(Debug, thiserror::Error)]
pub(super) enum PublishError {
    #[error(transparent)]
    Store(#[from] StoreCallError),
    #[error("{0}")]
    Owners(String),
}

/// Publishes `exports`, and the list of announcements in `requests`.
pub(super) async fn publish<P: Proposer>(
    client: &ReplicatedStoreClient<P>,
    store: &StoreHandle,
    exports: &HostExports,
    requests: &ExchangeRequests,
) -> Result<(), PublishError> {
    let list_key = Key::announcements_of(exports.host());
    // After this read, the local store also has the exports that this host published before its last restart.
    let stored = client.get(&list_key, ReadConsistency::Linearizable(CALL_TIMEOUT)).await?.value;
    let listed = stored.iter().flat_map(|entry| std::str::from_utf8(&entry.value)).flat_map(str::lines);
    let listed: BTreeSet<_> = listed.map(str::to_owned).collect();
    let ownership = claim(store, exports, &listed, requests).await?;
    let is_partial = requests.announcements.as_ref().is_some_and(|announcements| announcements.is_partial);
    let is_kept = |key: &str| is_partial || !ownership.may_withdraw(key);
    if let Some(announcements) = &requests.announcements {
        let mut wanted = announcements.maps.clone();
        wanted.extend(listed.iter().filter(|map| is_kept(&map_key(map))).cloned());
        for entry in listed.difference(&wanted).flat_map(|map| client.map_entry(map)) {
            tracing::info!("withdrawing {entry}: its resource was removed from the graph");
            client.delete(entry, CALL_TIMEOUT).await?;
        }
        if wanted.is_empty() && stored.is_some() {
            client.delete(list_key, CALL_TIMEOUT).await?;
        } else if wanted != listed {
            client.put(list_key, Vec::from_iter(wanted).join("\n").into_bytes(), None, CALL_TIMEOUT).await?;
        }
    }
    // While an export fails, the others keep their published contents, so that related files never mismatch.
    let mut all = if requests.failures.is_empty() { exports.clone() } else { HostExports::new(exports.host().clone()) };
    add_published(&mut all, store, |key| exports.items().contains_key(key) || is_kept(key.as_str()));
    client.publish(&all).await?;
    if requests.failures.is_empty() && store.read(|keyspace| keyspace.has_restored_exports(exports.host())) {
        client.put(Key::republished_by(exports.host()), Vec::new(), None, CALL_TIMEOUT).await?;
    }
    Ok(())
}

/// How the record of owners names an announcement.
fn map_key(map: &str) -> String {
    format!("m/{map}")
}

fn export_prefix(exports: &HostExports) -> String {
    format!("{}/", Key::manifest_of(exports.host()))
}

/// Records what the graph declares, and returns what it may withdraw.
async fn claim(
    store: &StoreHandle,
    exports: &HostExports,
    listed: &BTreeSet<String>,
    requests: &ExchangeRequests,
) -> Result<Ownership, PublishError> {
    let Some(owner) = requests.owner.clone() else { return Ok(Ownership::default()) };
    let maps = requests.announcements.iter().flat_map(|announcements| &announcements.maps);
    let declared = exports.items().keys().map(Key::to_string).chain(maps.map(|map| map_key(map))).collect();
    let mut published: BTreeSet<_> = listed.iter().map(|map| map_key(map)).collect();
    store.read(|keyspace| published.extend(keyspace.prefix(&export_prefix(exports)).map(|(key, _)| key.to_string())));
    let claimed =
        tokio::task::spawn_blocking(move || owner.claim(&declared, &published).map_err(|error| error.to_string()));
    claimed.await.unwrap_or_else(|panic| Err(panic.to_string())).map_err(PublishError::Owners)
}

/// Adds the selected published exports that `exports` lacks.
fn add_published(exports: &mut HostExports, store: &StoreHandle, is_selected: impl Fn(&Key) -> bool) {
    let prefix = export_prefix(exports);
    store.read(|keyspace| {
        for (key, entry) in keyspace.prefix(&prefix) {
            if is_selected(key)
                && !exports.items().contains_key(key)
                && let Some(Err(error)) = key.export().map(|(kind, name)| exports.add(kind, name, &entry.value))
            {
                tracing::warn!("cannot keep the export {key}: {error}");
            }
        }
    });
}
