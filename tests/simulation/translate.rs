//! Translates commands and outcomes of the program for the checks. No other module knows both.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mgmt_store::command::range_txn::{EntryNumber, Operand, PutLease, RangeCompare, RangeOp, RangePut, RangeTxn};
use mgmt_store::command::{self, Test, Txn, TxnOp};
use mgmt_store::model::outcome::CommandEffect;
use mgmt_store::model::range::KeyRange;
use mgmt_store::{Command, CommandBody, CommandOutcome, Key, KeyEvent, StoreHandle};

use crate::checks::history::{
    Index, SimCompare, SimKeyChange, SimKeyValue, SimLogEntry, SimOperation, SimOperationCall, SimReply,
};
use crate::checks::{RuleResult, model, violated};

/// The applied log as the checks need it. `operations` are those of the clients.
pub(crate) fn entries(
    log: &BTreeMap<Index, (Bytes, Bytes)>,
    operations: &[SimOperation],
) -> RuleResult<Vec<SimLogEntry>> {
    let client_sessions: BTreeSet<u64> = operations.iter().filter_map(|operation| Some(operation.id?.0)).collect();
    let read = |(index, (command, outcome)): (&Index, &(Bytes, Bytes))| {
        let Ok(command) = Command::decode(command) else {
            return violated("the log can be read", format!("the command at {index}"));
        };
        let Some(reply) = reply(outcome) else {
            return violated("the log can be read", format!("the outcome at {index}"));
        };
        // Hosts export in sessions of their own, which are checked elsewhere.
        let is_export = match &command.request.body {
            CommandBody::ExportStage { .. } | CommandBody::ExportPublish { .. } => true,
            CommandBody::Put { key, .. } => key.as_str().starts_with("m/mgmt-republished/"),
            _ => false,
        };
        let id = command.request.idempotency_key.map(|ticket| (ticket.session, ticket.sequence));
        let id = id.filter(|(session, _)| !is_export || client_sessions.contains(session));
        Ok(SimLogEntry { index: *index, id, call: call(&command.request.body), reply })
    };
    log.iter().map(read).collect()
}

/// The operation in a command.
pub(crate) fn call(body: &CommandBody) -> SimOperationCall {
    match body {
        CommandBody::Put { key, value, lease } => {
            let lease = lease.map(|lease| lease.0);
            SimOperationCall::Put { key: key.as_str().to_owned(), value: text(value), lease }
        }
        CommandBody::Delete { key } => SimOperationCall::Delete { key: key.as_str().to_owned() },
        CommandBody::Txn(txn) => SimOperationCall::Transaction {
            compares: txn.compare.iter().filter_map(compare).collect(),
            then: txn.then.iter().filter_map(change).collect(),
            otherwise: txn.otherwise.iter().filter_map(change).collect(),
        },
        CommandBody::RangeTxn(txn) => SimOperationCall::Transaction {
            compares: txn.compare.iter().filter_map(range_compare).collect(),
            then: txn.then.iter().filter_map(range_change).collect(),
            otherwise: txn.otherwise.iter().filter_map(range_change).collect(),
        },
        CommandBody::LeaseGrant { .. } => SimOperationCall::Grant,
        CommandBody::LeaseRevoke { lease } => SimOperationCall::End { leases: vec![lease.0] },
        CommandBody::LeaseExpire { leases } => {
            SimOperationCall::End { leases: leases.iter().map(|lease| lease.0).collect() }
        }
        CommandBody::Acquire { lock, lease, .. } => {
            SimOperationCall::Lock { name: lock.as_str().to_owned(), lease: lease.0 }
        }
        CommandBody::Release { lock, lease } => {
            SimOperationCall::Unlock { name: lock.as_str().to_owned(), lease: lease.0 }
        }
        _ => SimOperationCall::Other,
    }
}

fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).into_owned()
}

fn compare(compare: &command::Compare) -> Option<SimCompare> {
    let command::Compare::Key(key, test) = compare else { return None };
    let key = key.as_str().to_owned();
    match test {
        Test::Value(true, value) => Some(SimCompare::Value { key, is: Some(text(value)) }),
        Test::Present(false) => Some(SimCompare::Value { key, is: None }),
        Test::Modify(command::Relation::Equal, at) => Some(SimCompare::Modified { key, at: at.0 }),
        _ => None,
    }
}

fn change(op: &TxnOp) -> Option<SimKeyChange> {
    match op {
        TxnOp::Put { key, value, .. } => Some(SimKeyChange::Put { key: key.as_str().to_owned(), value: text(value) }),
        TxnOp::Delete { key } => Some(SimKeyChange::Delete { key: key.as_str().to_owned() }),
        TxnOp::DeletePrefix { .. } => None,
    }
}

/// The same transaction on ranges of one key each. It asks for previous entries, so that sessions keep answers.
pub(crate) fn on_ranges(txn: Txn) -> RangeTxn {
    let single = |key: &Key| KeyRange::single(key.name().expect("clients use k/").as_bytes());
    let compare = |compare| {
        let (key, operand) = match compare {
            command::Compare::Key(key, Test::Value(true, value)) => (key, Operand::Value(value)),
            command::Compare::Key(key, Test::Present(false)) => (key, Operand::Number(EntryNumber::Version, 0)),
            command::Compare::Key(key, Test::Modify(command::Relation::Equal, at)) => {
                (key, Operand::Number(EntryNumber::Modify, at.0.cast_signed()))
            }
            other => unreachable!("no client sends {other:?}"),
        };
        RangeCompare { range: single(&key), relation: command::Relation::Equal, operand }
    };
    let op = |op| match op {
        TxnOp::Put { key, value, lease: None } => {
            RangeOp::Put(RangePut { key, value: Some(value), lease: PutLease::Without, wants_previous: true })
        }
        TxnOp::Delete { key } => RangeOp::Delete { range: single(&key), wants_previous: true },
        other => unreachable!("no client sends {other:?}"),
    };
    let [then, otherwise] = [txn.then, txn.otherwise].map(|ops| ops.into_iter().map(op).collect());
    RangeTxn { compare: txn.compare.into_iter().map(compare).collect(), then, otherwise }
}

fn only_key(range: &KeyRange) -> String {
    format!("k/{}", text(&range.start))
}

fn range_compare(compare: &RangeCompare) -> Option<SimCompare> {
    let key = only_key(&compare.range);
    match &compare.operand {
        Operand::Value(value) => Some(SimCompare::Value { key, is: Some(text(value)) }),
        Operand::Number(EntryNumber::Version, 0) => Some(SimCompare::Value { key, is: None }),
        Operand::Number(EntryNumber::Modify, at) => Some(SimCompare::Modified { key, at: at.cast_unsigned() }),
        Operand::Number(..) => None,
    }
}

fn range_change(op: &RangeOp) -> Option<SimKeyChange> {
    match op {
        RangeOp::Put(put) => Some(SimKeyChange::Put { key: put.key.to_string(), value: text(put.value.as_ref()?) }),
        RangeOp::Delete { range, .. } => Some(SimKeyChange::Delete { key: only_key(range) }),
        RangeOp::Read(_) | RangeOp::Txn(_) => None,
    }
}

/// The answer in an outcome, or `None` if the outcome cannot be decoded.
pub(crate) fn reply(outcome: &[u8]) -> Option<SimReply> {
    let outcome = CommandOutcome::decode(outcome).ok()?;
    Some(match outcome.result {
        Err(refusal) => SimReply::Refused(refusal.to_string()),
        Ok(CommandEffect::Deleted { count }) => SimReply::Deleted(count.into()),
        Ok(CommandEffect::Txn { held, .. }) => SimReply::Held(held),
        Ok(CommandEffect::RangeTxn(answer)) => SimReply::Held(answer.held),
        Ok(CommandEffect::Leased { lease, .. }) => SimReply::Leased(lease.0),
        Ok(CommandEffect::Held { fence }) => SimReply::Locked(Some(fence.0)),
        Ok(CommandEffect::Waiting { .. }) => SimReply::Locked(None),
        Ok(CommandEffect::Session { session }) => SimReply::Opened(session),
        Ok(_) => SimReply::Done,
    })
}

/// An event that a watcher received.
pub(crate) fn event(event: &KeyEvent) -> model::ModelEvent {
    let now = match &event.change {
        mgmt_store::KeyChange::Put(entry) => Some((text(&entry.value), entry.version)),
        mgmt_store::KeyChange::Delete => None,
    };
    model::ModelEvent { revision: event.revision.0, key: event.key.as_str().to_owned(), now }
}

/// All keys with a prefix in a host's replica, and the revision of that replica.
pub(crate) fn read(shared: &StoreHandle, prefix: &str) -> (Index, BTreeMap<String, SimKeyValue>) {
    shared.read(|keyspace| {
        let found = |(key, entry): (&Key, &mgmt_store::KeyEntry)| {
            let found =
                SimKeyValue { value: text(&entry.value), modified: entry.mod_revision.0, version: entry.version };
            (key.as_str().to_owned(), found)
        };
        (keyspace.revision().0, keyspace.prefix(prefix).map(found).collect())
    })
}
