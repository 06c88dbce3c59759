//! The errors of calls. Clients compare etcd's texts letter by letter, so a refusal that etcd knows has its text, and
//! the reason goes to the log.

use std::borrow::Cow;

use mgmt_store::model::limits::{CHANGES_MAX, LevelLimits, READ_ANSWER_BYTES_MAX, TXN_READS_MAX};
use mgmt_store::model::outcome::{Clash, Large, Missing, Quota};
use mgmt_store::state::range_reads::RangeReadError;
use mgmt_store::{CommandError, StoreCallError};

/// The codes of gRPC that this API uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
}

/// The error of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// For programs.
    pub code: Code,
    /// For the client.
    pub message: Cow<'static, str>,
    /// For the log: what the message cannot say, with the remedy.
    pub reason: Option<String>,
}

impl Status {
    pub(crate) const EMPTY_KEY: Self = Self::fixed(Code::InvalidArgument, "etcdserver: key is not provided");
    pub(crate) const KEY_NOT_FOUND: Self = Self::fixed(Code::InvalidArgument, "etcdserver: key not found");
    pub(crate) const VALUE_PROVIDED: Self = Self::fixed(Code::InvalidArgument, "etcdserver: value is provided");
    pub(crate) const LEASE_PROVIDED: Self = Self::fixed(Code::InvalidArgument, "etcdserver: lease is provided");
    pub(crate) const TOO_MANY_OPS: Self =
        Self::fixed(Code::InvalidArgument, "etcdserver: too many operations in txn request");
    pub(crate) const DUPLICATE_KEY: Self =
        Self::fixed(Code::InvalidArgument, "etcdserver: duplicate key given in txn request");
    pub(crate) const INVALID_SORT: Self = Self::fixed(Code::InvalidArgument, "etcdserver: invalid sort option");
    pub(crate) const TOO_LARGE: Self = Self::fixed(Code::InvalidArgument, "etcdserver: request is too large");
    pub(crate) const COMPACTED: Self =
        Self::fixed(Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted");
    pub(crate) const FUTURE_REVISION: Self =
        Self::fixed(Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision");
    pub(crate) const TTL_TOO_LARGE: Self = Self::fixed(Code::OutOfRange, "etcdserver: too large lease TTL");
    pub(crate) const NO_SPACE: Self = Self::fixed(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
    pub(crate) const NO_SPACE_ALARM: Self = Self::fixed(Code::ResourceExhausted, "ALARM NOSPACE");
    pub(crate) const TOO_MANY_REQUESTS: Self = Self::fixed(Code::ResourceExhausted, "etcdserver: too many requests");
    pub(crate) const LEASE_NOT_FOUND: Self = Self::fixed(Code::NotFound, "etcdserver: requested lease not found");
    pub(crate) const PERMISSION_DENIED: Self = Self::fixed(Code::PermissionDenied, "etcdserver: permission denied");
    pub(crate) const AUTH_NOT_ENABLED: Self =
        Self::fixed(Code::FailedPrecondition, "etcdserver: authentication is not enabled");
    pub(crate) const SESSION_EXPIRED: Self = Self::fixed(Code::Unknown, "mutex: session is expired");
    pub(crate) const NO_LEADER: Self = Self::fixed(Code::Unavailable, "etcdserver: no leader");
    pub(crate) const TIMED_OUT: Self = Self::fixed(Code::Unavailable, "etcdserver: request timed out");
    pub(crate) const STOPPED: Self = Self::fixed(Code::Unavailable, "etcdserver: server stopped");

    const fn fixed(code: Code, message: &'static str) -> Self {
        Self { code, message: Cow::Borrowed(message), reason: None }
    }

    /// An error that etcd does not have.
    pub(crate) fn new(code: Code, message: impl std::fmt::Display) -> Self {
        Self { code, message: format!("mgmt: {message}").into(), reason: None }
    }

    pub(crate) fn invalid(message: impl std::fmt::Display) -> Self {
        Self::new(Code::InvalidArgument, message)
    }

    pub(crate) fn because(self, reason: impl std::fmt::Display) -> Self {
        Self { reason: Some(reason.to_string()), ..self }
    }
}

impl From<CommandError> for Status {
    fn from(error: CommandError) -> Self {
        match error {
            CommandError::NotFound(Missing::Lease) => Self::LEASE_NOT_FOUND,
            CommandError::NotFound(Missing::Key) => Self::KEY_NOT_FOUND,
            CommandError::TooLarge(Large::Ops) => Self::TOO_MANY_OPS,
            CommandError::TooLarge(Large::Answer) => Self::TOO_LARGE.because(format_args!(
                "a response is limited to {} MiB, or {} MiB if the request can write: request fewer keys",
                READ_ANSWER_BYTES_MAX >> 20,
                LevelLimits::LATEST.answer_bytes >> 20
            )),
            CommandError::TooLarge(Large::Changes) => Self::TOO_LARGE.because(format_args!(
                "a transaction can change at most {CHANGES_MAX} keys and read at most {TXN_READS_MAX} keys to do so \
                 (each KiB of compared or sorted values counts as a key): use smaller ranges"
            )),
            CommandError::TooLarge(_) => Self::TOO_LARGE.because(error),
            CommandError::NoSpace | CommandError::QuotaExceeded(Quota::HostBytes) => {
                Self::NO_SPACE.because(format_args!("{error}: see `mgmt status`"))
            }
            CommandError::QuotaExceeded(_) | CommandError::Busy { .. } => Self::TOO_MANY_REQUESTS.because(error),
            CommandError::NotAllowed(_) => Self::PERMISSION_DENIED.because(error),
            CommandError::Conflict(Clash::FeatureLevel) => Self::new(Code::Unavailable, error),
            CommandError::Malformed | CommandError::NotFound(_) | CommandError::Conflict(_) => {
                Self::new(Code::Internal, error)
            }
        }
    }
}

impl From<StoreCallError> for Status {
    fn from(error: StoreCallError) -> Self {
        match error {
            StoreCallError::Refused(refusal) => refusal.into(),
            StoreCallError::Unavailable => Self::NO_LEADER,
            StoreCallError::Unknown => Self::TIMED_OUT,
            StoreCallError::Stopped => Self::STOPPED,
            StoreCallError::UnknownAnswer => Self::new(Code::Internal, error),
        }
    }
}

impl From<RangeReadError> for Status {
    fn from(error: RangeReadError) -> Self {
        match error {
            RangeReadError::Refused(refusal) => refusal.into(),
            RangeReadError::Future => Self::FUTURE_REVISION,
            RangeReadError::Compacted => Self::COMPACTED,
        }
    }
}
