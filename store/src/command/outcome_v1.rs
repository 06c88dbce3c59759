//! Outcomes as they are sent, and stored for repeated commands, version 1. Never edited, as in `v1`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::codec::{DecodeError, MALFORMED, StoreFrameKind, decode_bare, encode_frame, open_frame};
use crate::command::range_v1::TxnAnswerV1;
use crate::model::event::LeaseId;
use crate::model::outcome::{
    Clash, CommandEffect, CommandError, CommandOutcome, Denied, Large, Missing, PeerRole, Quota,
};
use crate::model::revision::Revision;

const VERSION: u8 = 1;

#[derive(Serialize, Deserialize)]
pub(crate) struct OutcomeV1<'a> {
    revision: u64,
    #[serde(borrow)]
    result: ResultV1<'a>,
}

#[derive(Serialize, Deserialize)]
enum ResultV1<'a> {
    Applied,
    Unchanged,
    Put(u64),
    Deleted(u32),
    Txn(bool, u32),
    Leased(u64, u32),
    Expired(u32),
    Held(u64),
    Waiting(u32),
    Staged(u32),
    TokenUsed(u8, bool),
    Session(u64),
    Refused(RefusalV1),
    RangeTxn(#[serde(borrow)] TxnAnswerV1<'a>),
}

/// The numbers are those of the enumerations in `outcome`.
#[derive(Serialize, Deserialize)]
enum RefusalV1 {
    Malformed,
    NotAllowed(u8),
    TooLarge(u8),
    QuotaExceeded(u8),
    NotFound(u8),
    Conflict(u8),
    Busy(u32),
    NoSpace,
}

pub(super) fn encode(outcome: &CommandOutcome) -> Bytes {
    encode_frame(StoreFrameKind::Outcome, VERSION, &OutcomeV1::of(outcome)).into()
}

pub(super) fn decode(bytes: &[u8]) -> Result<CommandOutcome, DecodeError> {
    decode_bare::<OutcomeV1<'_>>(open_frame(StoreFrameKind::Outcome, VERSION, bytes)?)?.to_outcome()
}

impl<'a> OutcomeV1<'a> {
    pub(crate) fn of(outcome: &'a CommandOutcome) -> Self {
        let result = match &outcome.result {
            Ok(CommandEffect::Applied) => ResultV1::Applied,
            Ok(CommandEffect::Unchanged) => ResultV1::Unchanged,
            Ok(CommandEffect::Put { version }) => ResultV1::Put(*version),
            Ok(CommandEffect::Deleted { count }) => ResultV1::Deleted(*count),
            Ok(CommandEffect::Txn { held, deleted }) => ResultV1::Txn(*held, *deleted),
            Ok(CommandEffect::Leased { lease, ttl_s }) => ResultV1::Leased(lease.0, *ttl_s),
            Ok(CommandEffect::Expired { through }) => ResultV1::Expired(*through),
            Ok(CommandEffect::Held { fence }) => ResultV1::Held(fence.0),
            Ok(CommandEffect::Waiting { before }) => ResultV1::Waiting(*before),
            Ok(CommandEffect::Staged { count }) => ResultV1::Staged(*count),
            Ok(CommandEffect::TokenUsed { role, replace }) => ResultV1::TokenUsed(role.number(), *replace),
            Ok(CommandEffect::Session { session }) => ResultV1::Session(*session),
            Ok(CommandEffect::RangeTxn(answer)) => ResultV1::RangeTxn(TxnAnswerV1::of(answer)),
            Err(refusal) => ResultV1::Refused(RefusalV1::of(*refusal)),
        };
        Self { revision: outcome.revision.0, result }
    }

    pub(crate) fn to_outcome(&self) -> Result<CommandOutcome, DecodeError> {
        let effect = match &self.result {
            ResultV1::Applied => CommandEffect::Applied,
            ResultV1::Unchanged => CommandEffect::Unchanged,
            ResultV1::Put(version) => CommandEffect::Put { version: *version },
            ResultV1::Deleted(count) => CommandEffect::Deleted { count: *count },
            ResultV1::Txn(held, deleted) => CommandEffect::Txn { held: *held, deleted: *deleted },
            ResultV1::Leased(lease, ttl_s) => CommandEffect::Leased { lease: LeaseId(*lease), ttl_s: *ttl_s },
            ResultV1::Expired(through) => CommandEffect::Expired { through: *through },
            ResultV1::Held(fence) => CommandEffect::Held { fence: Revision(*fence) },
            ResultV1::Waiting(before) => CommandEffect::Waiting { before: *before },
            ResultV1::Staged(count) => CommandEffect::Staged { count: *count },
            ResultV1::TokenUsed(role, replace) => {
                CommandEffect::TokenUsed { role: PeerRole::from_number(*role).ok_or(MALFORMED)?, replace: *replace }
            }
            ResultV1::Session(session) => CommandEffect::Session { session: *session },
            ResultV1::RangeTxn(answer) => CommandEffect::RangeTxn(answer.to_answer()?.into()),
            ResultV1::Refused(refusal) => {
                let refusal = refusal.to_refusal().ok_or(MALFORMED)?;
                return Ok(CommandOutcome { revision: Revision(self.revision), result: Err(refusal) });
            }
        };
        Ok(CommandOutcome { revision: Revision(self.revision), result: Ok(effect) })
    }
}

impl RefusalV1 {
    fn of(refusal: CommandError) -> Self {
        match refusal {
            CommandError::Malformed => Self::Malformed,
            CommandError::NotAllowed(denied) => Self::NotAllowed(denied.number()),
            CommandError::TooLarge(large) => Self::TooLarge(large.number()),
            CommandError::QuotaExceeded(quota) => Self::QuotaExceeded(quota.number()),
            CommandError::NotFound(missing) => Self::NotFound(missing.number()),
            CommandError::Conflict(clash) => Self::Conflict(clash.number()),
            CommandError::Busy { wait_ms } => Self::Busy(wait_ms),
            CommandError::NoSpace => Self::NoSpace,
        }
    }

    fn to_refusal(&self) -> Option<CommandError> {
        Some(match *self {
            Self::Malformed => CommandError::Malformed,
            Self::NotAllowed(number) => CommandError::NotAllowed(Denied::from_number(number)?),
            Self::TooLarge(number) => CommandError::TooLarge(Large::from_number(number)?),
            Self::QuotaExceeded(number) => CommandError::QuotaExceeded(Quota::from_number(number)?),
            Self::NotFound(number) => CommandError::NotFound(Missing::from_number(number)?),
            Self::Conflict(number) => CommandError::Conflict(Clash::from_number(number)?),
            Self::Busy(wait_ms) => CommandError::Busy { wait_ms },
            Self::NoSpace => CommandError::NoSpace,
        })
    }
}
