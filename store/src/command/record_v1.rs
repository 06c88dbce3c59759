//! Records as they are stored under their keys, version 1. Never edited, as in `v1`.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use mgmt_consensus::PeerId;

use crate::command::codec::{
    BoundedList, DecodeError, MALFORMED, StoreFrameKind, decode_bare, encode_frame, open_frame,
};
use crate::model::event::{LeaseId, ValueBytes};
use crate::model::host::HostName;
use crate::model::limits::{ADDRESSES_MAX, LOCK_HOLDERS_MAX, LOCK_WAITERS_MAX, ZONE_PARTS_MAX};
use crate::model::outcome::PeerRole;
use crate::model::record::{
    ExportManifest, FeatureLevels, LockClaim, LockRecord, PeerAbsence, PeerRecord, TokenRecord,
};
use crate::model::revision::Revision;

pub(crate) fn to_host(text: &str) -> Result<HostName, DecodeError> {
    HostName::parse(text).map_err(|_| MALFORMED)
}

const VERSION: u8 = 1;

impl PeerRecord {
    /// Decodes the value of a key of the registry.
    #[must_use]
    pub fn from_stored(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }

    /// The value of its key in the registry.
    #[must_use]
    pub fn to_stored(&self) -> ValueBytes {
        self.encode()
    }
}

/// A value that has a stored format.
pub(crate) trait StoredRecord: Sized {
    /// Encodes the value.
    fn encode(&self) -> ValueBytes;
    /// Decodes the value.
    fn decode(bytes: &[u8]) -> Result<Self, DecodeError>;
}

#[derive(Serialize, Deserialize)]
pub(super) struct PeerV1<'a> {
    peer: u128,
    role: u8,
    #[serde(borrow)]
    addresses: BoundedList<&'a str, ADDRESSES_MAX>,
    zone: BoundedList<&'a str, ZONE_PARTS_MAX>,
    versions: (u32, u32),
    key_hash: [u8; 32],
    admitted: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct TokenV1<'a> {
    public_key: [u8; 32],
    role: u8,
    host: Option<&'a str>,
    replace: bool,
    expires_ms: u64,
    uses: Option<u32>,
    used: u32,
}

#[derive(Serialize, Deserialize)]
struct LockV1<'a> {
    count: u32,
    #[serde(borrow)]
    holders: BoundedList<ClaimV1<'a>, { LOCK_HOLDERS_MAX as usize }>,
    waiters: BoundedList<ClaimV1<'a>, LOCK_WAITERS_MAX>,
}

#[derive(Serialize, Deserialize)]
struct ClaimV1<'a> {
    lease: u64,
    host: &'a str,
    asked: u64,
    fence: u64,
}

#[derive(Serialize, Deserialize)]
struct ManifestV1 {
    generation: u64,
    count: u32,
    bytes: u64,
}

impl<'a> PeerV1<'a> {
    pub(super) fn of(peer: &'a PeerRecord) -> Self {
        let PeerRecord { peer, role, addresses, zone, versions, key_hash, admitted } = peer;
        Self {
            peer: peer.0,
            role: role.number(),
            addresses: texts(addresses),
            zone: texts(zone),
            versions: (versions.min, versions.max),
            key_hash: *key_hash,
            admitted: admitted.0,
        }
    }

    pub(super) fn into_peer(self) -> Result<PeerRecord, DecodeError> {
        Ok(PeerRecord {
            peer: PeerId(self.peer),
            role: PeerRole::from_number(self.role).ok_or(MALFORMED)?,
            addresses: to_texts(self.addresses),
            zone: to_texts(self.zone),
            versions: FeatureLevels { min: self.versions.0, max: self.versions.1 },
            key_hash: self.key_hash,
            admitted: Revision(self.admitted),
        })
    }
}

impl<'a> TokenV1<'a> {
    pub(super) fn of(token: &'a TokenRecord) -> Self {
        Self {
            public_key: token.public_key,
            role: token.role.number(),
            host: token.host.as_ref().map(|host| host.as_str()),
            replace: token.replace,
            expires_ms: token.expires_ms,
            uses: token.uses,
            used: token.used,
        }
    }

    pub(super) fn into_token(self) -> Result<TokenRecord, DecodeError> {
        Ok(TokenRecord {
            public_key: self.public_key,
            role: PeerRole::from_number(self.role).ok_or(MALFORMED)?,
            host: self.host.map(to_host).transpose()?,
            replace: self.replace,
            expires_ms: self.expires_ms,
            uses: self.uses,
            used: self.used,
        })
    }
}

impl StoredRecord for PeerRecord {
    fn encode(&self) -> ValueBytes {
        encode_frame(StoreFrameKind::Peer, VERSION, &PeerV1::of(self)).into()
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        decode_bare::<PeerV1<'_>>(open_frame(StoreFrameKind::Peer, VERSION, bytes)?)?.into_peer()
    }
}

impl StoredRecord for TokenRecord {
    fn encode(&self) -> ValueBytes {
        encode_frame(StoreFrameKind::Token, VERSION, &TokenV1::of(self)).into()
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        decode_bare::<TokenV1<'_>>(open_frame(StoreFrameKind::Token, VERSION, bytes)?)?.into_token()
    }
}

impl StoredRecord for LockRecord {
    fn encode(&self) -> ValueBytes {
        let lock = LockV1 {
            count: self.count,
            holders: BoundedList(self.holders.iter().map(claim_to_v1).collect()),
            waiters: BoundedList(self.waiters.iter().map(claim_to_v1).collect()),
        };
        encode_frame(StoreFrameKind::Lock, VERSION, &lock).into()
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let LockV1 { count, holders, waiters } = decode_bare(open_frame(StoreFrameKind::Lock, VERSION, bytes)?)?;
        Ok(Self {
            count,
            holders: holders.0.into_iter().map(claim_from_v1).collect::<Result<_, _>>()?,
            waiters: waiters.0.into_iter().map(claim_from_v1).collect::<Result<_, _>>()?,
        })
    }
}

fn claim_to_v1(claim: &LockClaim) -> ClaimV1<'_> {
    let LockClaim { lease, host, requested_at: asked, fence } = claim;
    ClaimV1 { lease: lease.0, host: host.as_str(), asked: asked.0, fence: fence.0 }
}

fn claim_from_v1(claim: ClaimV1<'_>) -> Result<LockClaim, DecodeError> {
    let ClaimV1 { lease, host, asked, fence } = claim;
    Ok(LockClaim { lease: LeaseId(lease), host: to_host(host)?, requested_at: Revision(asked), fence: Revision(fence) })
}

impl StoredRecord for ExportManifest {
    fn encode(&self) -> ValueBytes {
        let Self { generation, count, bytes } = *self;
        encode_frame(StoreFrameKind::Manifest, VERSION, &ManifestV1 { generation, count, bytes }).into()
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let ManifestV1 { generation, count, bytes } =
            decode_bare(open_frame(StoreFrameKind::Manifest, VERSION, bytes)?)?;
        Ok(Self { generation, count, bytes })
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct AbsenceV1(u64, bool, bool);

impl AbsenceV1 {
    pub(super) const fn of(absence: PeerAbsence) -> Self {
        Self(absence.since_ms, absence.is_planned, absence.is_away)
    }

    pub(super) const fn into_absence(self) -> PeerAbsence {
        PeerAbsence { since_ms: self.0, is_planned: self.1, is_away: self.2 }
    }
}

impl StoredRecord for PeerAbsence {
    fn encode(&self) -> ValueBytes {
        encode_frame(StoreFrameKind::Absence, VERSION, &AbsenceV1::of(*self)).into()
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        decode_bare(open_frame(StoreFrameKind::Absence, VERSION, bytes)?).map(AbsenceV1::into_absence)
    }
}

/// The wanted number of masters, and the feature level.
impl StoredRecord for u32 {
    fn encode(&self) -> ValueBytes {
        encode_frame(StoreFrameKind::Number, VERSION, self).into()
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        decode_bare(open_frame(StoreFrameKind::Number, VERSION, bytes)?)
    }
}

pub(super) fn texts<const MAX: usize>(texts: &[Arc<str>]) -> BoundedList<&str, MAX> {
    BoundedList(texts.iter().map(|text| &**text).collect())
}

pub(super) fn to_texts<const MAX: usize>(texts: BoundedList<&str, MAX>) -> Vec<Arc<str>> {
    texts.0.into_iter().map(Arc::from).collect()
}
