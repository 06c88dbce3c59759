//! Requests for keys.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::control::ControlConnection;
use mgmt_base::control::keys::{
    KeyHistory, KeyPage, KeyReading, KeyRecord, KeyWritten, KeysDeleted, ReadPosition, WatchLine,
};
use mgmt_base::control::mesh::{ConditionalPut, JsonBytes};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use mgmt_store::client::ReadConsistency;
use mgmt_store::client::watch::WatchError;
use mgmt_store::command::{Compare, Prefix, Relation, Test, Txn, TxnOp};
use mgmt_store::model::event::{KeyChange, KeyEntry, KeyEvent};
use mgmt_store::model::limits::LevelLimits;
use mgmt_store::{Key, Keyspace, Revision, StoreCallError, StoreHandle};

use crate::control::api::errors::{self, RequestCaller};
use crate::control::api::members::state_age_ms;
use crate::control::key_watch::{KeyWatches, WatchItem};
use crate::control::pipe::{PIPE_REQUEST_TIMEOUT, USER_KEY_PREFIX, user_prefix};
use crate::node::Node;
use crate::replica::StoreProposer;
use crate::state::Mesh;

/// Keys in one line of a list: with their values, a few megabytes at most.
const PAGE_KEYS: usize = 512;
/// Limit for the values in one line of a list. The last one may exceed it.
const PAGE_BYTES: usize = 4 << 20;

/// The caller and its key, for error messages.
pub(super) fn request_caller<'a>(node: &'a Node, key: Option<&'a str>) -> RequestCaller<'a> {
    RequestCaller { host: node.host.name.as_str(), role: node.role, key }
}

/// The store key for a name that people use.
fn parse_user_key(name: &str) -> Result<Key, Failure> {
    let invalid_key = |error| {
        Failure::new(Exit::Usage, format!("'{}' cannot be a key: {error}", mgmt_base::diagnostic::Printable(name)))
    };
    Key::parse(&format!("{USER_KEY_PREFIX}{name}")).map_err(invalid_key)
}

fn find_user_key(store: &StoreHandle, name: &str) -> Result<Key, Failure> {
    let binary = store.read(|keyspace| keyspace.binary_key_shown_as(&format!("{USER_KEY_PREFIX}{name}")));
    binary.map_or_else(|| parse_user_key(name), Ok)
}

pub(super) fn check_text_prefix(store: &StoreHandle, start: &str) -> Result<(), Failure> {
    user_prefix(store, start).map(drop).map_err(|why| Failure::new(Exit::Usage, why))
}

fn binary_user_key(name: &str) -> Option<Key> {
    Key::binary_shown_as(&format!("{USER_KEY_PREFIX}{name}"))
}

/// The name that people use for a store key.
fn user_key_name(key: &Key) -> &str {
    key.as_str().strip_prefix(USER_KEY_PREFIX).unwrap_or(key.as_str())
}

fn name_record(key: &Key) -> KeyRecord {
    KeyRecord { key: user_key_name(key).to_owned(), binary: key.is_binary(), ..KeyRecord::default() }
}

fn entry_record(key: &Key, entry: Option<&KeyEntry>) -> KeyRecord {
    let Some(entry) = entry else { return KeyRecord { value: Some(None), ..name_record(key) } };
    let history = Some(KeyHistory {
        create_revision: entry.create_revision.0,
        modify_revision: entry.mod_revision.0,
        version: entry.version,
        lease: entry.lease.map(|lease| lease.0),
    });
    KeyRecord { history, binary: key.is_binary(), ..KeyRecord::with_value(user_key_name(key), &entry.value) }
}

/// With `--latest`, waits for a linearizable read.
async fn wait_for_latest(node: Option<&Node>, latest_ms: Option<u64>) -> Result<(), Failure> {
    let Some(ms) = latest_ms else { return Ok(()) };
    let node = node.ok_or_else(|| {
        Failure::new(Exit::TryAgain, "this host is not in the mesh now: omit --latest to read its local state")
    })?;
    let result = node.client.read(ReadConsistency::Linearizable(Duration::from_millis(ms)), |_| ()).await;
    result.map(|_| ()).map_err(|error| match error {
        StoreCallError::Unavailable => Failure::new(
            Exit::TryAgain,
            format!(
                "no quorum within {:.1} s for a linearizable read: omit --latest to read the local state",
                Duration::from_millis(ms).as_secs_f64()
            ),
        ),
        error => errors::store_failure(error, request_caller(node, None)),
    })
}

pub(super) async fn get(
    mesh: &Mesh,
    node: Option<Arc<Node>>,
    name: &str,
    latest_ms: Option<u64>,
) -> Result<KeyReading, Failure> {
    wait_for_latest(node.as_deref(), latest_ms).await?;
    let key = find_user_key(mesh.store(), name)?;
    let (revision, entry) = mesh.store().read(|keyspace| (keyspace.revision(), keyspace.get(&key).cloned()));
    let position = ReadPosition { revision: revision.0, age_ms: node.as_deref().and_then(state_age_ms) };
    Ok(KeyReading { record: entry_record(&key, entry.as_ref()), position })
}

pub(super) async fn list(
    mesh: Result<Mesh, Failure>,
    node: Option<Arc<Node>>,
    start: &str,
    latest_ms: Option<u64>,
    values: bool,
    mut connection: ControlConnection,
) -> io::Result<()> {
    let mesh = match mesh {
        Ok(mesh) => mesh,
        Err(failure) => return connection.reply(Err(failure)).await,
    };
    let latest = wait_for_latest(node.as_deref(), latest_ms).await;
    if let Err(failure) = latest.and_then(|()| check_text_prefix(mesh.store(), start)) {
        return connection.reply(Err(failure)).await;
    }
    let start = format!("{USER_KEY_PREFIX}{start}");
    // A snapshot of the requested entries. Their values are shared with the store.
    let (revision, mut entries) = mesh.store().read(|keyspace| {
        let entries: Vec<_> = keyspace.prefix(&start).map(|(key, entry)| (key.clone(), entry.clone())).collect();
        (keyspace.revision(), entries.into_iter())
    });
    let position = ReadPosition { revision: revision.0, age_ms: node.as_deref().and_then(state_age_ms) };
    loop {
        let (mut page, mut bytes) = (Vec::new(), 0);
        while page.len() < PAGE_KEYS && bytes < PAGE_BYTES {
            let Some((key, entry)) = entries.next() else { break };
            bytes += entry.value.len();
            page.push(if values { entry_record(&key, Some(&entry)) } else { name_record(&key) });
        }
        let is_last = page.is_empty() || entries.len() == 0;
        connection.reply(Ok(to_json(KeyPage { position: Some(position.clone()), keys: page }))).await?;
        if is_last {
            return Ok(());
        }
    }
}

pub(super) async fn put(
    node: &Node,
    name: &str,
    value: JsonBytes,
    lease_s: Option<u32>,
    limit: Duration,
) -> Result<KeyWritten, Failure> {
    let key = find_user_key(&node.store, name)?;
    let value = decode_value(node, value)?;
    let failure = |error| errors::store_failure(error, request_caller(node, Some(name)));
    let lease = match lease_s {
        Some(ttl_s) => Some(node.client.grant(ttl_s, limit).await.map_err(failure)?),
        None => None,
    };
    let result = node.client.put(key, value, lease.map(|(lease, _)| lease), limit).await;
    if let (Err(error), Some((lease, _))) = (&result, lease)
        && *error != StoreCallError::Unknown
        && let Err(error) = node.client.revoke(lease, limit).await
    {
        tracing::debug!(%error, "cannot revoke a lease; it will expire");
    }
    let revision = result.map_err(failure)?;
    let (lease, ttl_s) = lease.map(|(id, ttl_s)| (id.0, ttl_s)).unzip();
    Ok(KeyWritten { key: name.to_owned(), revision: revision.0, lease, ttl_s })
}

fn decode_value(node: &Node, value: JsonBytes) -> Result<Vec<u8>, Failure> {
    let value = value.decode().ok_or_else(|| Failure::new(Exit::Usage, "the value has invalid hexadecimal digits"))?;
    let limits = node.store.read(Keyspace::limits);
    if value.len() <= limits.value_bytes {
        return Ok(value);
    }
    let until = if limits == LevelLimits::LATEST { "" } else { " until mgmt is upgraded on all hosts" };
    Err(Failure::new(
        Exit::Usage,
        format!("the value is too large: the limit is {} KiB{until}", limits.value_bytes >> 10),
    ))
}

pub(super) async fn put_unchanged(node: &Node, puts: Vec<ConditionalPut>, limit: Duration) -> Result<(), Failure> {
    let mut txn = Txn::default();
    for ConditionalPut { key, binary, value, modify_revision } in puts {
        let key = binary_user_key(&key).filter(|_| binary).map_or_else(|| parse_user_key(&key), Ok)?;
        txn.compare.push(Compare::Key(key.clone(), Test::Modify(Relation::Equal, Revision(modify_revision))));
        txn.then.push(TxnOp::Put { key, value: decode_value(node, value)?.into(), lease: None });
    }
    match node.client.txn(txn, limit).await {
        Ok((_, true)) => Ok(()),
        Ok((_, false)) => Err(Failure::new(Exit::TryAgain, "another writer changed one of the keys in the meantime")),
        Err(error) => Err(errors::store_failure(error, request_caller(node, None))),
    }
}

pub(super) async fn delete(node: &Node, name: &str, all: bool, limit: Duration) -> Result<KeysDeleted, Failure> {
    let failure = |error| errors::store_failure(error, request_caller(node, Some(name)));
    let (revision, count) = if all {
        check_text_prefix(&node.store, name)?;
        let prefix = Prefix::parse(&format!("{USER_KEY_PREFIX}{name}"));
        let prefix = prefix.ok_or_else(|| Failure::new(Exit::Usage, "invalid key prefix"))?;
        node.client.delete_prefix(prefix, limit).await.map_err(failure)?
    } else {
        let (revision, existed) =
            node.client.delete(find_user_key(&node.store, name)?, limit).await.map_err(failure)?;
        (revision, u32::from(existed))
    };
    Ok(KeysDeleted { revision: revision.0, deleted: count })
}

pub(super) async fn watch(
    watches: &KeyWatches<StoreProposer>,
    start: &str,
    after: Option<u64>,
    mut connection: ControlConnection,
) -> io::Result<()> {
    if after.is_none() {
        let confirmed = tokio::select! {
            biased;
            () = connection.disconnected() => return Ok(()),
            confirmed = watches.confirm(PIPE_REQUEST_TIMEOUT) => confirmed,
        };
        if confirmed.is_err() {
            let why = "cannot determine the current revision: this host has not reached quorum since it started. \
                Try again later, or specify a revision with --from";
            return connection.reply(Err(Failure::new(Exit::TryAgain, why))).await;
        }
    }
    let mut watch = match watches.open(format!("{USER_KEY_PREFIX}{start}"), after.map(Revision)) {
        Ok(watch) => watch,
        Err(error) => return connection.reply(Err(Failure::new(Exit::TryAgain, error))).await,
    };
    // The first line has the start revision, so that a client that also reads the keys knows that it misses nothing.
    let mut item = Ok(WatchItem::Contact { revision: watch.revision(), is_cut_off: false });
    loop {
        let mark = |revision: Revision, cut_off| vec![WatchLine::Mark { revision: revision.0, cut_off }];
        let lines = match item {
            Ok(WatchItem::Contact { revision, is_cut_off }) => mark(revision, is_cut_off),
            Ok(WatchItem::Changes(batch)) if batch.events.is_empty() => mark(watch.revision(), watch.is_cut_off()),
            Ok(WatchItem::Changes(batch)) => batch.events.iter().map(change_line).collect(),
            Err(error @ (WatchError::Compacted { .. } | WatchError::Future { .. })) => {
                let why = format!("{error}: list the keys, then watch from the next revision");
                return connection.reply(Err(Failure::new(Exit::TryAgain, why))).await;
            }
            Err(error) => return connection.reply(Err(Failure::new(Exit::TryAgain, error))).await,
        };
        for line in lines {
            connection.reply(Ok(to_json(line))).await?;
        }
        item = tokio::select! {
            biased;
            () = connection.disconnected() => return Ok(()),
            item = watch.next() => item,
        };
    }
}

fn change_line(event: &KeyEvent) -> WatchLine {
    let revision = event.revision.0;
    match &event.change {
        KeyChange::Put(entry) => WatchLine::Put { revision, record: entry_record(&event.key, Some(entry)) },
        KeyChange::Delete => WatchLine::Delete { revision, key: user_key_name(&event.key).to_owned() },
    }
}
