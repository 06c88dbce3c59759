//! Commands as they are stored and sent, version 1. These types are never edited after a release. See
//! `store/testdata/golden`, and the test `golden` for how to add another version.
//!
//! A new command is a new variant at the end of [`BodyV1`]. Older programs do not know its number, and stop at it
//! instead of skipping it. The feature level keeps the command out of the log until every member supports it.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use mgmt_consensus::PeerId;

use crate::command::codec::{
    BorrowedBytes, BoundedList, DecodeError, MALFORMED, StoreFrameKind, decode_bare, encode_bare, encode_frame,
    open_frame,
};
use crate::command::deploy_batch::DeployBatchV1;
use crate::command::entry_v1::{key_to_v1, to_key, to_lease};
use crate::command::range_v1::RangeTxnV1;
use crate::command::record_v1::{AbsenceV1, PeerV1, TokenV1, texts, to_host, to_texts};
use crate::command::{
    Command, CommandBody, Compare, ExportChange, IdempotencyKey, Origin, Prefix, Relation, StoreRequest, Test, Txn,
    TxnOp,
};
use crate::model::event::LeaseId;
use crate::model::key::Key;
use crate::model::limits::{
    ADDRESSES_MAX, LEASES_EXPIRED_MAX, REQUEST_BYTES_MAX, STAGED_MAX, TXN_OPS_MAX, USER_PREFIXES_MAX, ZONE_PARTS_MAX,
};
use crate::model::outcome::{CommandError, Large, PeerRole};
use crate::model::record::FeatureLevels;
use crate::model::revision::Revision;

impl Command {
    /// Encodes the command for the log.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode_command(&self.origin, self.at_ms, &self.request.encode())
    }

    /// Decodes a command from the log.
    ///
    /// # Errors
    /// [`DecodeError::Unknown`] stops a replica. [`DecodeError::Refused`] is the outcome of the command.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        decode_command(bytes)
    }

    /// Turns a request into the command that the leader proposes. The bytes are checked, and the sender is attested.
    ///
    /// # Errors
    /// If the request would be refused, or has a version that this program does not know. It must not get into the log.
    pub fn attest(request: &[u8], origin: &Origin, at_ms: u64) -> Result<Bytes, CommandError> {
        Ok(Self::attest_and_decode(request, origin, at_ms)?.0)
    }

    /// The same, with the decoded request.
    pub(crate) fn attest_and_decode(
        request: &[u8],
        origin: &Origin,
        at_ms: u64,
    ) -> Result<(Bytes, StoreRequest), CommandError> {
        match StoreRequest::decode(request) {
            Ok(decoded) => Ok((encode_command(origin, at_ms, request), decoded)),
            Err(DecodeError::Refused(refusal)) => Err(refusal),
            Err(DecodeError::Unknown(_)) => Err(CommandError::Malformed),
        }
    }
}

impl StoreRequest {
    /// Encodes the request for sending.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode_request(self)
    }

    /// Decodes a received request.
    ///
    /// # Errors
    /// As [`Command::decode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        decode_request(bytes)
    }
}

/// The version of all formats in this file.
const VERSION: u8 = 1;
/// Number of variants of [`BodyV1`].
const BODIES: u32 = 31;

#[derive(Serialize, Deserialize)]
struct CommandV1<'a> {
    #[serde(borrow)]
    host: &'a str,
    peer: u128,
    role: u8,
    at_ms: u64,
    request: BorrowedBytes<'a>,
}

#[derive(Serialize, Deserialize)]
struct RequestV1<'a> {
    ticket: Option<(u64, u64)>,
    /// A [`BodyV1`]. It has its own bytes, so that an unknown variant of a newer program differs from malformed data.
    #[serde(borrow)]
    body: BorrowedBytes<'a>,
}

#[derive(Serialize, Deserialize)]
enum BodyV1<'a> {
    #[serde(borrow)]
    Put(PutV1<'a>),
    Delete(BorrowedBytes<'a>),
    DeletePrefix(&'a str),
    Txn(TxnV1<'a>),
    LeaseGrant(u32),
    LeaseRevoke(u64),
    LeaseExpire(BoundedList<u64, LEASES_EXPIRED_MAX>),
    Acquire(AcquireV1<'a>),
    Release(BorrowedBytes<'a>, u64),
    ExportStage(u64, BoundedList<ExportV1<'a>, STAGED_MAX>),
    ExportFlip(FlipV1<'a>),
    ExportForget(&'a str),
    PeerAdmit(&'a str, PeerV1<'a>, bool),
    PeerUpdate(UpdateV1<'a>),
    PeerRemove(&'a str),
    TokenCreate(&'a str, TokenV1<'a>),
    TokenConsume(&'a str, &'a str, u32),
    TokenRevoke(&'a str),
    IdealSize(u8),
    Allow(&'a str, &'a str),
    Disallow(&'a str, &'a str),
    FeatureLevel(u32),
    SessionOpen,
    SessionClose(u64),
    PeerJoin(&'a str, &'a str, PeerV1<'a>, BorrowedBytes<'a>),
    TokenGrant(&'a str, TokenV1<'a>),
    PeerAbsent(&'a str, Option<AbsenceV1>),
    RangeTxn(RangeTxnV1<'a>),
    SharedLeaseGrant(u32),
    SmallUserTxn(BoundedList<&'a str, USER_PREFIXES_MAX>, RangeTxnV1<'a>),
    DeployBatch(DeployBatchV1<'a>),
}

#[derive(Serialize, Deserialize)]
struct PutV1<'a> {
    #[serde(borrow)]
    key: BorrowedBytes<'a>,
    value: BorrowedBytes<'a>,
    /// 0: no lease.
    lease: u64,
}

#[derive(Serialize, Deserialize)]
struct TxnV1<'a> {
    #[serde(borrow)]
    compare: BoundedList<CompareV1<'a>, TXN_OPS_MAX>,
    then: BoundedList<OpV1<'a>, TXN_OPS_MAX>,
    otherwise: BoundedList<OpV1<'a>, TXN_OPS_MAX>,
}

#[derive(Serialize, Deserialize)]
enum CompareV1<'a> {
    Value(#[serde(borrow)] BorrowedBytes<'a>, bool, BorrowedBytes<'a>),
    Version(BorrowedBytes<'a>, u8, u64),
    Modify(BorrowedBytes<'a>, u8, u64),
    Create(BorrowedBytes<'a>, u8, u64),
    Lease(BorrowedBytes<'a>, u8, u64),
    Present(BorrowedBytes<'a>, bool),
    Empty(&'a str),
}

#[derive(Serialize, Deserialize)]
enum OpV1<'a> {
    #[serde(borrow)]
    Put(PutV1<'a>),
    Delete(BorrowedBytes<'a>),
    DeletePrefix(&'a str),
}

#[derive(Serialize, Deserialize)]
struct AcquireV1<'a> {
    #[serde(borrow)]
    lock: BorrowedBytes<'a>,
    lease: u64,
    count: u32,
    wait: bool,
}

#[derive(Serialize, Deserialize)]
struct ExportV1<'a> {
    #[serde(borrow)]
    kind: &'a str,
    name: &'a str,
    value: Option<BorrowedBytes<'a>>,
}

#[derive(Serialize, Deserialize)]
struct FlipV1<'a> {
    generation: u64,
    base: u64,
    staged: u32,
    #[serde(borrow)]
    changes: BoundedList<ExportV1<'a>, STAGED_MAX>,
}

#[derive(Serialize, Deserialize)]
struct UpdateV1<'a> {
    #[serde(borrow)]
    host: &'a str,
    addresses: BoundedList<&'a str, ADDRESSES_MAX>,
    zone: BoundedList<&'a str, ZONE_PARTS_MAX>,
    versions: (u32, u32),
    key_hash: [u8; 32],
}

pub(super) fn encode_command(origin: &Origin, at_ms: u64, request: &[u8]) -> Bytes {
    let Origin { host, peer, role } = origin;
    let command =
        CommandV1 { host: host.as_str(), peer: peer.0, role: role.number(), at_ms, request: BorrowedBytes(request) };
    encode_frame(StoreFrameKind::Command, VERSION, &command).into()
}

pub(super) fn decode_command(bytes: &[u8]) -> Result<Command, DecodeError> {
    // The frame is intact, and its leader could read it. So it has a role, relation or key space of a newer version, and
    // refusing it would make this replica differ from those that apply it.
    decode_attested(open_frame(StoreFrameKind::Command, VERSION, bytes)?).map_err(|error| match error {
        DecodeError::Refused(CommandError::Malformed) => {
            DecodeError::Unknown("a value in the command is unknown".to_owned())
        }
        other => other,
    })
}

fn decode_attested(bytes: &[u8]) -> Result<Command, DecodeError> {
    let CommandV1 { host, peer, role, at_ms, request } = decode_bare(bytes)?;
    let role = PeerRole::from_number(role).ok_or(MALFORMED)?;
    let origin = Origin { host: to_host(host)?, peer: PeerId(peer), role };
    Ok(Command { origin, at_ms, request: decode_request(request.0)? })
}

pub(super) fn encode_request(request: &StoreRequest) -> Bytes {
    let body = encode_bare(&body_to_v1(&request.body));
    let ticket = request.idempotency_key.map(|key| (key.session, key.sequence));
    encode_frame(StoreFrameKind::Request, VERSION, &RequestV1 { ticket, body: BorrowedBytes(&body) }).into()
}

pub(super) fn decode_request(bytes: &[u8]) -> Result<StoreRequest, DecodeError> {
    if bytes.len() > REQUEST_BYTES_MAX {
        return Err(CommandError::TooLarge(Large::Command).into());
    }
    let RequestV1 { ticket, body } = decode_bare(open_frame(StoreFrameKind::Request, VERSION, bytes)?)?;
    let variant = body.0.first_chunk().copied().map(u32::from_le_bytes).ok_or(MALFORMED)?;
    if variant >= BODIES {
        return Err(DecodeError::Unknown(format!("command {variant} is unknown")));
    }
    let ticket = ticket.map(|(session, sequence)| IdempotencyKey { session, sequence });
    Ok(StoreRequest { idempotency_key: ticket, body: body_from_v1(decode_bare(body.0)?)? })
}

fn body_to_v1(body: &CommandBody) -> BodyV1<'_> {
    match body {
        CommandBody::Put { key, value, lease } => BodyV1::Put(put_to_v1(key, value, *lease)),
        CommandBody::Delete { key } => BodyV1::Delete(key_to_v1(key)),
        CommandBody::DeletePrefix { prefix } => BodyV1::DeletePrefix(prefix.as_str()),
        CommandBody::Txn(txn) => BodyV1::Txn(TxnV1 {
            compare: BoundedList(txn.compare.iter().map(compare_to_v1).collect()),
            then: BoundedList(txn.then.iter().map(op_to_v1).collect()),
            otherwise: BoundedList(txn.otherwise.iter().map(op_to_v1).collect()),
        }),
        CommandBody::LeaseGrant { ttl_s } => BodyV1::LeaseGrant(*ttl_s),
        CommandBody::LeaseRevoke { lease } => BodyV1::LeaseRevoke(lease.0),
        CommandBody::LeaseExpire { leases } => {
            BodyV1::LeaseExpire(BoundedList(leases.iter().map(|lease| lease.0).collect()))
        }
        CommandBody::Acquire { lock, lease, count, wait } => {
            BodyV1::Acquire(AcquireV1 { lock: key_to_v1(lock), lease: lease.0, count: *count, wait: *wait })
        }
        CommandBody::Release { lock, lease } => BodyV1::Release(key_to_v1(lock), lease.0),
        CommandBody::ExportStage { generation, changes } => BodyV1::ExportStage(*generation, exports_to_v1(changes)),
        CommandBody::ExportPublish { generation, base, staged, changes } => BodyV1::ExportFlip(FlipV1 {
            generation: *generation,
            base: base.0,
            staged: *staged,
            changes: exports_to_v1(changes),
        }),
        CommandBody::ExportForget { host } => BodyV1::ExportForget(host.as_str()),
        CommandBody::PeerAdmit { host, peer, replace } => BodyV1::PeerAdmit(host.as_str(), PeerV1::of(peer), *replace),
        CommandBody::PeerUpdate { host, addresses, zone, versions, key_hash } => BodyV1::PeerUpdate(UpdateV1 {
            host: host.as_str(),
            addresses: texts(addresses),
            zone: texts(zone),
            versions: (versions.min, versions.max),
            key_hash: *key_hash,
        }),
        CommandBody::PeerRemove { host } => BodyV1::PeerRemove(host.as_str()),
        CommandBody::TokenCreate { id, token } => BodyV1::TokenCreate(id, TokenV1::of(token)),
        CommandBody::TokenConsume { id, host, used } => BodyV1::TokenConsume(id, host.as_str(), *used),
        CommandBody::TokenRevoke { id } => BodyV1::TokenRevoke(id),
        CommandBody::IdealSize { masters } => BodyV1::IdealSize(*masters),
        CommandBody::Allow { hosts, prefix } => BodyV1::Allow(hosts, prefix),
        CommandBody::Disallow { hosts, prefix } => BodyV1::Disallow(hosts, prefix),
        CommandBody::FeatureLevel { level } => BodyV1::FeatureLevel(*level),
        CommandBody::RangeTxn(txn) => BodyV1::RangeTxn(RangeTxnV1::of(txn)),
        CommandBody::SharedLeaseGrant { ttl_s } => BodyV1::SharedLeaseGrant(*ttl_s),
        CommandBody::SmallUserTxn { prefixes, txn } => BodyV1::SmallUserTxn(texts(prefixes), RangeTxnV1::of(txn)),
        CommandBody::DeployBatch(batch) => BodyV1::DeployBatch(DeployBatchV1::of(batch)),
        CommandBody::SessionOpen => BodyV1::SessionOpen,
        CommandBody::SessionClose { session } => BodyV1::SessionClose(*session),
        CommandBody::PeerJoin { token, host, peer, proof } => {
            BodyV1::PeerJoin(token, host.as_str(), PeerV1::of(peer), BorrowedBytes(proof))
        }
        CommandBody::PeerAbsent { host, absence } => BodyV1::PeerAbsent(host.as_str(), absence.map(AbsenceV1::of)),
        CommandBody::TokenGrant { id, token } => BodyV1::TokenGrant(id, TokenV1::of(token)),
    }
}

fn body_from_v1(body: BodyV1<'_>) -> Result<CommandBody, DecodeError> {
    Ok(match body {
        BodyV1::Put(PutV1 { key, value, lease }) => {
            CommandBody::Put { key: to_key(key)?, value: value.0.into(), lease: to_lease(lease) }
        }
        BodyV1::Delete(key) => CommandBody::Delete { key: to_key(key)? },
        BodyV1::DeletePrefix(prefix) => CommandBody::DeletePrefix { prefix: to_prefix(prefix)? },
        BodyV1::Txn(txn) => CommandBody::Txn(Txn {
            compare: txn.compare.0.into_iter().map(compare_from_v1).collect::<Result<_, _>>()?,
            then: txn.then.0.into_iter().map(op_from_v1).collect::<Result<_, _>>()?,
            otherwise: txn.otherwise.0.into_iter().map(op_from_v1).collect::<Result<_, _>>()?,
        }),
        BodyV1::LeaseGrant(ttl_s) => CommandBody::LeaseGrant { ttl_s },
        BodyV1::LeaseRevoke(lease) => CommandBody::LeaseRevoke { lease: LeaseId(lease) },
        BodyV1::LeaseExpire(leases) => CommandBody::LeaseExpire { leases: leases.0.into_iter().map(LeaseId).collect() },
        BodyV1::Acquire(AcquireV1 { lock, lease, count, wait }) => {
            CommandBody::Acquire { lock: to_key(lock)?, lease: LeaseId(lease), count, wait }
        }
        BodyV1::Release(lock, lease) => CommandBody::Release { lock: to_key(lock)?, lease: LeaseId(lease) },
        BodyV1::ExportStage(generation, changes) => {
            CommandBody::ExportStage { generation, changes: exports_from_v1(changes) }
        }
        BodyV1::ExportFlip(FlipV1 { generation, base, staged, changes }) => {
            CommandBody::ExportPublish { generation, base: Revision(base), staged, changes: exports_from_v1(changes) }
        }
        BodyV1::ExportForget(host) => CommandBody::ExportForget { host: to_host(host)? },
        BodyV1::PeerAdmit(host, peer, replace) => {
            CommandBody::PeerAdmit { host: to_host(host)?, peer: peer.into_peer()?, replace }
        }
        BodyV1::PeerUpdate(UpdateV1 { host, addresses, zone, versions: (min, max), key_hash }) => {
            CommandBody::PeerUpdate {
                host: to_host(host)?,
                addresses: to_texts(addresses),
                zone: to_texts(zone),
                versions: FeatureLevels { min, max },
                key_hash,
            }
        }
        BodyV1::PeerRemove(host) => CommandBody::PeerRemove { host: to_host(host)? },
        BodyV1::TokenCreate(id, token) => CommandBody::TokenCreate { id: id.into(), token: token.into_token()? },
        BodyV1::TokenConsume(id, host, used) => CommandBody::TokenConsume { id: id.into(), host: to_host(host)?, used },
        BodyV1::TokenRevoke(id) => CommandBody::TokenRevoke { id: id.into() },
        BodyV1::IdealSize(masters) => CommandBody::IdealSize { masters },
        BodyV1::Allow(hosts, prefix) => CommandBody::Allow { hosts: hosts.into(), prefix: prefix.into() },
        BodyV1::Disallow(hosts, prefix) => CommandBody::Disallow { hosts: hosts.into(), prefix: prefix.into() },
        BodyV1::FeatureLevel(level) => CommandBody::FeatureLevel { level },
        BodyV1::RangeTxn(txn) => CommandBody::RangeTxn(txn.into_txn()?),
        BodyV1::SharedLeaseGrant(ttl_s) => CommandBody::SharedLeaseGrant { ttl_s },
        BodyV1::SmallUserTxn(prefixes, txn) => {
            CommandBody::SmallUserTxn { prefixes: to_texts(prefixes), txn: txn.into_txn()? }
        }
        BodyV1::DeployBatch(batch) => CommandBody::DeployBatch(batch.into_batch()?),
        BodyV1::SessionOpen => CommandBody::SessionOpen,
        BodyV1::SessionClose(session) => CommandBody::SessionClose { session },
        BodyV1::PeerJoin(token, host, peer, proof) => {
            let proof = proof.0.try_into().map_err(|_| MALFORMED)?;
            CommandBody::PeerJoin { token: token.into(), host: to_host(host)?, peer: peer.into_peer()?, proof }
        }
        BodyV1::PeerAbsent(host, absence) => {
            CommandBody::PeerAbsent { host: to_host(host)?, absence: absence.map(AbsenceV1::into_absence) }
        }
        BodyV1::TokenGrant(id, token) => CommandBody::TokenGrant { id: id.into(), token: token.into_token()? },
    })
}

fn put_to_v1<'a>(key: &'a Key, value: &'a Arc<[u8]>, lease: Option<LeaseId>) -> PutV1<'a> {
    PutV1 { key: key_to_v1(key), value: BorrowedBytes(value), lease: lease.map_or(0, |lease| lease.0) }
}

fn op_to_v1(op: &TxnOp) -> OpV1<'_> {
    match op {
        TxnOp::Put { key, value, lease } => OpV1::Put(put_to_v1(key, value, *lease)),
        TxnOp::Delete { key } => OpV1::Delete(key_to_v1(key)),
        TxnOp::DeletePrefix { prefix } => OpV1::DeletePrefix(prefix.as_str()),
    }
}

fn op_from_v1(op: OpV1<'_>) -> Result<TxnOp, DecodeError> {
    Ok(match op {
        OpV1::Put(PutV1 { key, value, lease }) => {
            TxnOp::Put { key: to_key(key)?, value: value.0.into(), lease: to_lease(lease) }
        }
        OpV1::Delete(key) => TxnOp::Delete { key: to_key(key)? },
        OpV1::DeletePrefix(prefix) => TxnOp::DeletePrefix { prefix: to_prefix(prefix)? },
    })
}

fn compare_to_v1(compare: &Compare) -> CompareV1<'_> {
    let (key, test) = match compare {
        Compare::Empty(prefix) => return CompareV1::Empty(prefix.as_str()),
        Compare::Key(key, test) => (key_to_v1(key), test),
    };
    match test {
        Test::Value(expected, value) => CompareV1::Value(key, *expected, BorrowedBytes(value)),
        Test::Version(relation, version) => CompareV1::Version(key, relation.number(), *version),
        Test::Modify(relation, revision) => CompareV1::Modify(key, relation.number(), revision.0),
        Test::Create(relation, revision) => CompareV1::Create(key, relation.number(), revision.0),
        Test::Lease(relation, lease) => CompareV1::Lease(key, relation.number(), *lease),
        Test::Present(expected) => CompareV1::Present(key, *expected),
    }
}

fn compare_from_v1(compare: CompareV1<'_>) -> Result<Compare, DecodeError> {
    let relation = |number| Relation::from_number(number).ok_or(MALFORMED);
    let (key, test) = match compare {
        CompareV1::Value(key, expected, value) => (key, Test::Value(expected, value.0.into())),
        CompareV1::Version(key, relation_number, version) => (key, Test::Version(relation(relation_number)?, version)),
        CompareV1::Modify(key, relation_number, revision) => {
            (key, Test::Modify(relation(relation_number)?, Revision(revision)))
        }
        CompareV1::Create(key, relation_number, revision) => {
            (key, Test::Create(relation(relation_number)?, Revision(revision)))
        }
        CompareV1::Lease(key, relation_number, lease) => (key, Test::Lease(relation(relation_number)?, lease)),
        CompareV1::Present(key, expected) => (key, Test::Present(expected)),
        CompareV1::Empty(prefix) => return Ok(Compare::Empty(to_prefix(prefix)?)),
    };
    Ok(Compare::Key(to_key(key)?, test))
}

fn exports_to_v1(changes: &[ExportChange]) -> BoundedList<ExportV1<'_>, STAGED_MAX> {
    BoundedList(changes.iter().map(export_to_v1).collect())
}

fn export_to_v1(change: &ExportChange) -> ExportV1<'_> {
    let ExportChange { kind, name, value } = change;
    ExportV1 { kind, name, value: value.as_ref().map(|value| BorrowedBytes(value)) }
}

fn exports_from_v1(changes: BoundedList<ExportV1<'_>, STAGED_MAX>) -> Vec<ExportChange> {
    let to_change = |change| {
        let ExportV1 { kind, name, value } = change;
        ExportChange { kind: kind.into(), name: name.into(), value: value.map(|value| value.0.into()) }
    };
    changes.0.into_iter().map(to_change).collect()
}

fn to_prefix(text: &str) -> Result<Prefix, DecodeError> {
    Prefix::parse(text).ok_or(MALFORMED)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::command::deploy_batch::DeployBatch;

    #[test]
    fn an_unknown_command_differs_from_a_malformed_one() {
        let (reports, permits) = Default::default();
        let last = DeployBatch { site: "".into(), read_at: Revision::ZERO, rollout: None, reports, permits };
        let last = encode_bare(&BodyV1::DeployBatch(DeployBatchV1::of(&last)));
        assert_eq!(last[..4], (BODIES - 1).to_le_bytes(), "the last variant");
        let frame = |body: &[u8]| {
            encode_frame(StoreFrameKind::Request, VERSION, &RequestV1 { ticket: None, body: BorrowedBytes(body) })
        };
        assert_matches!(decode_request(&frame(&BODIES.to_le_bytes())), Err(DecodeError::Unknown(_)));
        assert_eq!(decode_request(&frame(&(BODIES - 1).to_le_bytes())), Err(MALFORMED));
        assert_eq!(decode_request(&frame(&[0, 0])), Err(MALFORMED));
    }
}
