//! Changes of all keys with a prefix: deleting them, and putting them back from a backup.

use std::collections::BTreeMap;

use mgmt_base::control::keys::{KeyPage, KeyRecord, KeysDeleted};
use mgmt_base::control::mesh::{ConditionalPut, JsonBytes, MeshControlRequest};
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure, print_message};
use mgmt_base::json::Verbatim;
use mgmt_base::plural::counted;
use mgmt_mesh::admin::backup;
use mgmt_store::model::limits::{KEY_BYTES_MAX, TXN_OPS_MAX, VALUE_BYTES_MAX};
use mgmt_store::{Key, ValueBytes};
use serde::Serialize;

use crate::cli::args::keys::{KvDeleteArgs, KvRestoreArgs};
use crate::cli::operate::dialog::{Loss, asks, confirm_current, print_list};
use mgmt_fleet::reach::AgentReach;

/// Each key is a comparison and a write of one transaction.
const BATCH_KEYS_MAX: usize = TXN_OPS_MAX / 2;
/// Twice as much, as in hexadecimal, fits into a request and a transaction of any version. A larger key goes alone.
const BATCH_BYTES_MAX: usize = KEY_BYTES_MAX + VALUE_BYTES_MAX;

fn check_prefix(prefix: &str, yes: bool) -> Result<(), Failure> {
    if prefix.is_empty() && !yes {
        let message =
            "nothing was changed: the prefix is empty (is a shell variable unset?). If you mean all keys, add --yes";
        return Err(Failure::new(Exit::Usage, message));
    }
    Ok(())
}

/// Records by the name of the key, and by whether that stands for a binary one.
type KeyRecords = BTreeMap<(String, bool), KeyRecord>;

/// The answer to a linearizable list.
fn read_keys(agent: &AgentReach, list: MeshControlRequest) -> Result<KeyRecords, Failure> {
    // The agent's advice is about the options of `kv list`.
    let reworded = |failure: Failure| match failure.exit {
        Exit::TryAgain => Failure::new(failure.exit, "nothing was changed: there is no quorum. See `mgmt members`"),
        _ => failure,
    };
    let (mut stream, mut keys) = (agent.connect()?.open_mesh_stream(list)?, BTreeMap::new());
    let mut page = stream.next::<KeyPage<KeyRecord>>().map_err(reworded)?;
    if page.is_none() {
        return Err(Failure::new(Exit::Unavailable, "nothing was changed: the agent did not answer. Try again"));
    }
    while let Some(KeyPage { keys: records, .. }) = page {
        keys.extend(records.into_iter().map(|record| ((record.key.clone(), record.binary), record)));
        page = stream.next()?;
    }
    Ok(keys)
}

pub(super) fn delete(args: &KvDeleteArgs, limit_ms: u64) -> Result<Verbatim<KeysDeleted>, Failure> {
    let prefix = args.starting_with.clone().unwrap_or_default();
    check_prefix(&prefix, args.yes)?;
    let agent = args.agent.reach()?;
    // For a script, a deletion stays one request.
    if asks(args.yes) {
        confirm_current(args.yes, || {
            let list = MeshControlRequest::List { start: prefix.clone(), latest_ms: Some(limit_ms), values: false };
            let items = Vec::from_iter(read_keys(&agent, list)?.into_values().map(|record| record.key));
            let question = format!("Delete {}?", counted(items.len() as u64, "key"));
            let headline = format!("keys that start with '{prefix}'");
            Ok((!items.is_empty()).then_some(Loss { headline, items, question }))
        })?;
    }
    let request = MeshControlRequest::Delete { key: prefix, all: true, limit_ms };
    let answer: Verbatim<KeysDeleted> = agent.connect()?.request_mesh(request)?;
    print_message(format_args!("{} deleted\n", counted(answer.deleted.into(), "key")));
    Ok(answer)
}

/// What a restore does with the keys of a backup. `--json` prints it.
#[derive(Default, Serialize)]
pub(super) struct KeyRestore {
    restored: u64,
    /// The number of keys that have the saved value already.
    unchanged: u64,
    /// The keys that keep another value, or a lease.
    kept: Vec<String>,
    #[serde(skip)]
    batches: Vec<Vec<ConditionalPut>>,
}

impl KeyRestore {
    fn plan(saved: BTreeMap<Key, ValueBytes>, present: &KeyRecords, overwrite: bool) -> Self {
        let (mut plan, mut batch_bytes) = (Self::default(), 0);
        for (key, value) in saved {
            let (key, binary) = (key.name().unwrap_or_default().to_owned(), key.is_binary());
            // No saved key has a lease, so one that has got a lease since would vanish after the restore.
            let is_lasting = |record: &KeyRecord| record.history.is_none_or(|history| history.lease.is_none());
            match present.get(&(key.clone(), binary)) {
                Some(record) if is_lasting(record) && record.bytes().as_deref() == Some(&*value) => plan.unchanged += 1,
                Some(_) if !overwrite => plan.kept.push(key),
                record => {
                    let modify_revision = record.and_then(|it| it.history).map_or(0, |it| it.modify_revision);
                    let bytes = key.len() + value.len();
                    let put = ConditionalPut { key, binary, value: JsonBytes::encode(&value), modify_revision };
                    plan.restored += 1;
                    batch_bytes += bytes;
                    match plan.batches.last_mut() {
                        Some(batch) if batch.len() < BATCH_KEYS_MAX && batch_bytes <= BATCH_BYTES_MAX => {
                            batch.push(put)
                        }
                        _ => {
                            plan.batches.push(vec![put]);
                            batch_bytes = bytes;
                        }
                    }
                }
            }
        }
        plan
    }

    /// The values that it replaces come first, so that a long list does not hide them.
    fn loss(&self, headline: String) -> Loss {
        let (new, replaced): (Vec<_>, Vec<_>) = self.batches.iter().flatten().partition(|put| put.modify_revision == 0);
        let items = replaced.iter().map(|put| format!("~ {}", put.key));
        let items = items.chain(new.iter().map(|put| format!("+ {}", put.key))).collect();
        let replacing = match replaced.len() {
            0 => String::new(),
            count => format!(", overwriting {count} of them"),
        };
        Loss { headline, items, question: format!("Restore {}{replacing}?", counted(self.restored, "key")) }
    }

    fn write(&mut self, agent: &AgentReach, limit_ms: u64) -> Result<(), Failure> {
        let (mut written, all) = (0, counted(self.restored, "key"));
        for keys in std::mem::take(&mut self.batches) {
            let (count, request) = (keys.len(), MeshControlRequest::PutUnchanged { keys, limit_ms });
            agent.connect().and_then(|agent| agent.request_mesh::<()>(request)).map_err(|failure| {
                let remedy = "Run the command again to restore the rest";
                failure.with_context(format!("the restore stopped after {written} of {all}")).with_hint(remedy)
            })?;
            written += count;
        }
        Ok(())
    }
}

pub(super) fn restore(args: &KvRestoreArgs, limit_ms: u64) -> Result<KeyRestore, Failure> {
    let prefix = &args.starting_with;
    check_prefix(prefix, args.yes)?;
    let (header, saved) = backup::read_keys(&args.file, prefix).map_err(|error| backup::backup_failure(&error))?;
    if saved.is_empty() {
        let remedy = "`mgmt snapshot inspect FILE --keys` lists the keys";
        let message = format!("nothing was restored: no key in the backup starts with '{}'. {remedy}", Escaped(prefix));
        return Err(Failure::new(Exit::Failed, message));
    }
    let (agent, backup) = (args.agent.reach()?, backup::header_output(header));
    let list = MeshControlRequest::List { start: prefix.clone(), latest_ms: Some(limit_ms), values: true };
    let mut plan = KeyRestore::plan(saved, &read_keys(&agent, list)?, args.overwrite);
    if !plan.kept.is_empty() {
        print_list(
            "Skipping keys that now have a different value or a lease (use --overwrite to replace them)",
            &plan.kept,
        );
    }
    if plan.restored > 0 {
        let node = agent.connect()?.local_status()?.mesh.and_then(|mesh| mesh.node);
        let mesh = if node.is_some_and(|node| node.cluster == backup.cluster) { "" } else { " in ANOTHER mesh" };
        plan.loss(format!("Keys from the backup saved by {}{mesh} at {}", backup.host, backup.at)).confirm(args.yes)?;
        plan.write(&agent, limit_ms)?;
    }
    let KeyRestore { restored, unchanged, kept, .. } = &plan;
    print_message(format_args!("{} restored, {unchanged} unchanged, {} kept\n", counted(*restored, "key"), kept.len()));
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use mgmt_base::control::keys::KeyHistory;

    use super::*;

    #[test]
    fn an_equal_value_on_a_lease_is_not_the_saved_key() {
        let plan = |lease, overwrite| {
            let history = Some(KeyHistory { create_revision: 1, modify_revision: 2, version: 2, lease });
            let present = [(("a".to_owned(), false), KeyRecord { history, ..KeyRecord::with_value("a", b"one") })];
            let saved = [(Key::parse("k/a").unwrap(), ValueBytes::from(b"one".to_vec()))];
            let plan = KeyRestore::plan(saved.into(), &present.into(), overwrite);
            (plan.restored, plan.unchanged, plan.kept.len())
        };
        assert_eq!([plan(Some(7), true), plan(None, true), plan(Some(7), false)], [(1, 0, 0), (0, 1, 0), (0, 0, 1)]);
    }
}
