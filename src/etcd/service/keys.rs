//! The calls for keys. Each is a transaction of the store; one that cannot write stays out of the log.

use std::collections::BTreeSet;
use std::sync::Arc;

use mgmt_consensus::mutant::{self, Mutant};
use mgmt_host::shell::quoted;
use mgmt_store::client::DeletedRange;
use mgmt_store::command::range_txn::{PutLease, RangeOp, RangePut, RangeRead, RangeTxn};
use mgmt_store::model::limits::{LevelLimits, USER_PREFIXES_MAX};
use mgmt_store::model::outcome::{Denied, Large, Quota};
use mgmt_store::model::range::{KeyRange, OpAnswer, TxnAnswer};
use mgmt_store::state::range_reads::read_ranges;
use mgmt_store::{CommandBody, CommandEffect, CommandError, Proposer, Revision, StoreCallError};

use crate::access::{Access, Caller, enclosing_prefix};
use crate::messages::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, HeaderOnly, PutRequest, PutResponse, RangeRequest,
    RangeResponse, TxnRequest, TxnResponse,
};
use crate::service::responses::txn_response;
use crate::service::shown::{name_of, unsigned};
use crate::service::{CALL_TIMEOUT, Service, requests};
use crate::status::{Code, Status};

impl<P: Proposer> Service<P> {
    /// Reads keys.
    pub async fn range(&self, caller: &Caller, request: RangeRequest) -> Result<RangeResponse, Status> {
        let TxnResponse { header, mut responses, .. } =
            self.run(caller, requests::read(&request)?.into(), request.serializable).await?;
        let response = responses.pop().and_then(|op| op.response_range).ok_or(StoreCallError::UnknownAnswer)?;
        Ok(RangeResponse { header, ..response })
    }

    /// Writes a key.
    pub async fn put(&self, caller: &Caller, request: PutRequest) -> Result<PutResponse, Status> {
        let result = self.run(caller, requests::put(&request, self.lease_ids)?.into(), false).await;
        // Outside of a transaction, etcd names the lease if both are missing.
        if request.lease != 0 && result == Err(Status::KEY_NOT_FOUND) {
            self.catch_up(CALL_TIMEOUT).await?;
            self.lease_ttl(self.lease_ids.stored(request.lease))?.ok_or(Status::LEASE_NOT_FOUND)?;
        }
        let TxnResponse { header, mut responses, .. } = result?;
        let response = responses.pop().and_then(|op| op.response_put).ok_or(StoreCallError::UnknownAnswer)?;
        Ok(PutResponse { header, ..response })
    }

    /// Deletes keys.
    pub async fn delete_range(
        &self,
        caller: &Caller,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Status> {
        let TxnResponse { header, mut responses, .. } =
            self.run(caller, requests::delete(&request)?.into(), false).await?;
        let response = responses.pop().and_then(|op| op.response_delete_range).ok_or(StoreCallError::UnknownAnswer)?;
        Ok(DeleteRangeResponse { header, ..response })
    }

    /// Runs a transaction. It is serializable if it has operations, and all of them are such reads.
    pub async fn txn(&self, caller: &Caller, request: TxnRequest) -> Result<TxnResponse, Status> {
        let ops = request.success.iter().chain(&request.failure);
        let is_serializable = ops.map(|op| op.request_range.as_ref().is_some_and(|read| read.serializable)).min();
        self.run(caller, requests::txn(&request, self.lease_ids)?, is_serializable == Some(true)).await
    }

    /// Does nothing: the history bounds itself.
    pub(crate) async fn compact(&self, request: CompactionRequest) -> Result<HeaderOnly, Status> {
        self.catch_up(CALL_TIMEOUT).await?;
        if unsigned(request.revision) > self.view(|view| view.revision.0)? {
            Err(Status::FUTURE_REVISION)
        } else {
            self.header_only()
        }
    }

    async fn run(&self, caller: &Caller, txn: RangeTxn, is_serializable: bool) -> Result<TxnResponse, Status> {
        txn.all_compares().try_for_each(|compare| caller.check(Access::Read, &compare.range))?;
        txn.all_ops().filter_map(access_of).try_for_each(|(access, range)| caller.check(access, &range))?;
        let (revision, answer) = if txn.writes() {
            self.run_in_log(caller, &txn).await?
        } else {
            if !is_serializable {
                self.catch_up(CALL_TIMEOUT).await?;
            }
            self.checked(|| Ok(read_ranges(self.client.local_state(), &txn)?))?
        };
        Ok(TxnResponse { header: self.header(revision), ..txn_response(answer, revision, self.lease_ids) })
    }

    async fn run_in_log(&self, caller: &Caller, txn: &RangeTxn) -> Result<(Revision, TxnAnswer), Status> {
        txn.check_size(LevelLimits::LATEST)?;
        let mut leases = BTreeSet::new();
        for op in txn.all_ops() {
            match op {
                RangeOp::Read(RangeRead { at: Some(_), .. }) => {
                    let why = "a transaction that writes cannot read a past revision: read it in a separate request";
                    return Err(Status::new(Code::Unimplemented, why));
                }
                RangeOp::Put(RangePut { lease: PutLease::Shared(lease), .. }) if leases.insert(lease) => {
                    self.check_lease_keys(caller, *lease)?;
                }
                _ => {}
            }
        }
        let result = match self.write(caller, CommandBody::RangeTxn(txn.clone())).await {
            Err(StoreCallError::Refused(refusal)) => Box::pin(self.write_otherwise(caller, txn, refusal)).await,
            result => result,
        };
        match result {
            Ok((revision, CommandEffect::RangeTxn(answer))) => {
                let is_mutant = mutant::is(Mutant::WriteHeaderIsLater);
                Ok((if is_mutant { self.view(|view| view.revision)? } else { revision }, Arc::unwrap_or_clone(answer)))
            }
            Ok(_) => Err(StoreCallError::UnknownAnswer.into()),
            Err(StoreCallError::Refused(CommandError::NotAllowed(Denied::Prefix))) => Err(self.missing_rule(txn)),
            Err(error) => Err(error.into()),
        }
    }

    /// The second way for a transaction that has met a limit, if there is one. Few need it, so it costs the others nothing.
    async fn write_otherwise(
        &self,
        caller: &Caller,
        txn: &RangeTxn,
        refusal: CommandError,
    ) -> Result<(Revision, CommandEffect), StoreCallError> {
        match (refusal, &txn.compare[..], &txn.then[..]) {
            (
                CommandError::TooLarge(Large::Changes | Large::Answer),
                [],
                [RangeOp::Delete { range, wants_previous }],
            ) => {
                let _turn = self.wait_for_turn(caller).await?;
                let DeletedRange { revision, count, previous } =
                    self.client.delete_in_steps(range.clone(), *wants_previous, CALL_TIMEOUT).await?;
                let answer = TxnAnswer { held: true, answers: vec![OpAnswer::Deleted { previous, count }] };
                Ok((revision, CommandEffect::RangeTxn(answer.into())))
            }
            (CommandError::NoSpace | CommandError::QuotaExceeded(Quota::HostBytes), ..) => {
                let prefixes = Vec::from_iter(caller.own_prefixes(txn.written_keys()));
                if !(1..=USER_PREFIXES_MAX).contains(&prefixes.len()) {
                    return Err(refusal.into());
                }
                self.write(caller, CommandBody::SmallUserTxn { prefixes, txn: txn.clone() }).await
            }
            _ => Err(refusal.into()),
        }
    }

    fn missing_rule(&self, txn: &RangeTxn) -> Status {
        let written = txn.all_ops().filter_map(access_of).filter(|(access, _)| *access == Access::Write);
        let all = written
            .map(|(_, range)| range)
            .reduce(|a, b| KeyRange { start: a.start.min(b.start), end: a.end.zip(b.end).map(|(a, b)| a.max(b)) });
        let prefix = all.as_ref().map(enclosing_prefix).unwrap_or_default();
        let command = format!("mgmt cluster allow {} {}", self.member.host, quoted(&prefix));
        Status::PERMISSION_DENIED
            .because(format_args!("this host may not write these keys; on an admin host, run: {command}"))
    }
}

fn access_of(op: &RangeOp) -> Option<(Access, KeyRange)> {
    match op {
        RangeOp::Read(read) => Some((Access::Read, read.range.clone())),
        RangeOp::Put(put) => Some((Access::Write, KeyRange::single(name_of(&put.key)))),
        RangeOp::Delete { range, .. } => Some((Access::Write, range.clone())),
        RangeOp::Txn(_) => None,
    }
}
