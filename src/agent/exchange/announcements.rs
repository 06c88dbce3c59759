//! Withdraws the announcements that the graph no longer has. The store lists the maps of each host, so this also works
//! for an edit that was made while no agent ran.

use std::collections::BTreeSet;
use std::time::Duration;

use mgmt_store::client::ReadConsistency;
use mgmt_store::{HostExports, Key, Proposer, ReplicatedStoreClient, StoreCallError, StoreHandle};

use super::state::Announcements;

/// Longest time for one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Publishes the exports and the list of announcements.
pub(super) async fn publish<P: Proposer>(
    client: &ReplicatedStoreClient<P>,
    store: &StoreHandle,
    exports: &HostExports,
    announcements: Option<&Announcements>,
) -> Result<(), StoreCallError> {
    let Some(Announcements { maps, is_partial }) = announcements else {
        return client.publish(exports).await.map(drop);
    };
    let key = Key::announcements_of(exports.host());
    let stored = client.get(&key, ReadConsistency::Linearizable(CALL_TIMEOUT)).await?.value;
    let listed: BTreeSet<_> = stored
        .iter()
        .flat_map(|entry| std::str::from_utf8(&entry.value))
        .flat_map(str::lines)
        .map(str::to_owned)
        .collect();
    let wanted = if *is_partial { maps | &listed } else { maps.clone() };
    for entry in listed.difference(&wanted).flat_map(|map| client.map_entry(map)) {
        tracing::info!("withdrawing {entry}: its resource was removed from the graph");
        client.delete(entry, CALL_TIMEOUT).await?;
    }
    if wanted.is_empty() && stored.is_some() {
        client.delete(key, CALL_TIMEOUT).await?;
    } else if wanted != listed {
        client.put(key, Vec::from_iter(wanted).join("\n").into_bytes(), None, CALL_TIMEOUT).await?;
    }
    let all = is_partial.then(|| with_published(exports, store));
    client.publish(all.as_ref().unwrap_or(exports)).await.map(drop)
}

/// The exports, and the published ones that they lack.
fn with_published(exports: &HostExports, store: &StoreHandle) -> HostExports {
    let (mut all, prefix) = (exports.clone(), format!("{}/", Key::manifest_of(exports.host())));
    store.read(|keyspace| {
        for (key, entry) in keyspace.prefix(&prefix).filter(|(key, _)| !exports.items().contains_key(*key)) {
            if let Some(Err(error)) = key.export().map(|(kind, name)| all.add(kind, name, &entry.value)) {
                tracing::warn!("cannot keep the export {key}: {error}");
            }
        }
    });
    all
}
