//! Turns the answer of a transaction of the store into the messages of the API.

use mgmt_store::model::range::{OpAnswer, TxnAnswer};
use mgmt_store::{Key, KeyEntry, Revision};

use crate::messages::{
    DeleteRangeResponse, KeyValue, PutResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse,
};
use crate::service::shown::{LeaseIds, signed};

/// The answer, with an empty header.
pub(super) fn txn_response(answer: TxnAnswer, revision: Revision, lease_ids: LeaseIds) -> TxnResponse {
    let revision = signed(revision.0);
    let seen = revision - i64::from(answer.answers.iter().any(OpAnswer::has_changed));
    Converter { lease_ids, revision, seen }.txn(answer)
}

struct Converter {
    lease_ids: LeaseIds,
    revision: i64,
    /// The revision that an operation has seen: before the first change, the one before that of the transaction.
    seen: i64,
}

impl Converter {
    fn txn(&mut self, answer: TxnAnswer) -> TxnResponse {
        let responses = answer.answers.into_iter().map(|answer| self.op(answer)).collect();
        TxnResponse { header: Some(ResponseHeader::default()), succeeded: answer.held, responses }
    }

    fn op(&mut self, answer: OpAnswer) -> ResponseOp {
        if !matches!(answer, OpAnswer::Txn(_)) && answer.has_changed() {
            self.seen = self.revision;
        }
        let header = Some(ResponseHeader { revision: self.seen, ..ResponseHeader::default() });
        let mut op = ResponseOp::default();
        match answer {
            OpAnswer::Read { entries, count, has_more: more } => {
                op.response_range =
                    Some(RangeResponse { header, kvs: self.entries(entries), more, count: signed(count) });
            }
            OpAnswer::Put(previous) => {
                op.response_put = Some(PutResponse { header, prev_kv: self.entries(previous).pop() })
            }
            OpAnswer::Deleted { previous, count } => {
                let prev_kvs = self.entries(previous);
                op.response_delete_range = Some(DeleteRangeResponse { header, deleted: signed(count), prev_kvs });
            }
            OpAnswer::Txn(inner) => op.response_txn = Some(self.txn(inner)),
        }
        op
    }

    fn entries(&self, entries: impl IntoIterator<Item = (Key, KeyEntry)>) -> Vec<KeyValue> {
        entries.into_iter().map(|(key, entry)| self.lease_ids.key_value(&key, entry)).collect()
    }
}
