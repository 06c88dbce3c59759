//! Permissions: which sender may change which keys.

use std::collections::BTreeSet;

use crate::command::{Origin, TxnOp};
use crate::model::event::LeaseId;
use crate::model::host::pattern_matches;
use crate::model::key::{Key, Space};
use crate::model::outcome::{CommandError, Denied, Missing, PeerRole};
use crate::state::keyspace::tables::Tables;
use crate::state::keyspace::{CommandContext, Keyspace};

impl CommandContext<'_> {
    /// Checks that the sender may make this change.
    pub(super) fn check_permission(&self, op: &TxnOp) -> Result<(), CommandError> {
        let reason = match op {
            TxnOp::Put { key, .. } | TxnOp::Delete { key } => self.denial_reason(key),
            TxnOp::DeletePrefix { prefix } => match Space::of(prefix.as_str()) {
                Some(Space::Keys | Space::Maps) if self.role == PeerRole::Admin => None,
                Some(Space::Keys) => {
                    (!self.tables.allows(self.origin, prefix.as_str().as_bytes())).then_some(Denied::Prefix)
                }
                Some(Space::Maps) => Some(Denied::Role),
                _ => Some(Denied::Space),
            },
        };
        reason.map_or(Ok(()), |reason| Err(CommandError::NotAllowed(reason)))
    }

    fn denial_reason(&self, key: &Key) -> Option<Denied> {
        match key.space() {
            Space::Exports | Space::Locks | Space::Mesh => Some(Denied::Space),
            Space::Deploys => self.deploy_denial_reason(key),
            _ if self.role == PeerRole::Admin => None,
            Space::Keys => (!self.tables.allows(self.origin, key.as_bytes())).then_some(Denied::Prefix),
            Space::Maps => (key.host() != Some(self.origin.host.as_str())).then_some(Denied::Owner),
        }
    }

    /// A host writes its own report, for a site that exists. Labels come from a token alone. Masters write the rest.
    fn deploy_denial_reason(&self, key: &Key) -> Option<Denied> {
        match key.deploy_host() {
            _ if key.as_str().starts_with(Key::HOST_LABELS) => Some(Denied::Space),
            _ if key.as_str().starts_with(Key::TOKEN_LABELS) => (self.role < PeerRole::Admin).then_some(Denied::Role),
            Some((_, "h", host)) if host != self.origin.host.as_str() => Some(Denied::Owner),
            Some((site, "h", _)) => {
                self.tables.keys.get(format!("d/{site}/keys/1").as_bytes()).is_none().then_some(Denied::Space)
            }
            _ => (self.role < PeerRole::Master).then_some(Denied::Role),
        }
    }

    /// Checks that a lease exists, and that the sender owns it or may share it.
    pub(super) fn check_lease_user(&self, lease: LeaseId) -> Result<(), CommandError> {
        let record = self.tables.leases.get(&lease.0).ok_or(CommandError::NotFound(Missing::Lease))?;
        let keys = self.derived.lease_keys.get(&lease);
        match self.check_owner(record.host.as_str()) {
            Err(_) if record.is_shared && self.tables.allows_all(self.origin.host.as_str(), keys) => Ok(()),
            result => result,
        }
    }

    /// Checks that the sender may change an object of this host.
    pub(super) fn check_owner(&self, host: &str) -> Result<(), CommandError> {
        if self.role == PeerRole::Admin || host == self.origin.host.as_str() {
            Ok(())
        } else {
            Err(CommandError::NotAllowed(Denied::Owner))
        }
    }
}

impl Tables {
    /// Whether a rule allows the host to write this key, or all keys with this prefix.
    fn allows(&self, origin: &Origin, key: &[u8]) -> bool {
        let name = &key[Space::Keys.prefix().len()..];
        self.allowed_prefixes(origin.host.as_str()).any(|prefix| name.starts_with(prefix.as_bytes()))
    }

    /// The prefixes of the rules for a host.
    pub(super) fn allowed_prefixes<'a>(&'a self, host: &'a str) -> impl Iterator<Item = &'a str> {
        let rules = self
            .keys
            .iter_from(Key::RULES.as_bytes())
            .map_while(|(key, _)| key.as_str().strip_prefix(Key::RULES)?.split_once('/'));
        rules.filter(move |(hosts, _)| pattern_matches(hosts, host)).map(|(_, prefix)| prefix)
    }

    /// Whether the rules allow a host to write at all, and to write each of these keys.
    fn allows_all(&self, host: &str, keys: Option<&BTreeSet<Key>>) -> bool {
        let prefixes: Vec<_> = self.allowed_prefixes(host).collect();
        !prefixes.is_empty() && keys.into_iter().flatten().all(|key| is_below_any(key, &prefixes))
    }
}

/// Whether this is a key of `k/` whose name has one of the prefixes.
pub(super) fn is_below_any(key: &Key, prefixes: &[&str]) -> bool {
    key.name_bytes().is_some_and(|name| prefixes.iter().any(|prefix| name.starts_with(prefix.as_bytes())))
}

impl Keyspace {
    /// Whether a lease exists, and a host may renew it.
    #[must_use]
    pub fn may_renew(&self, host: &str, role: PeerRole, lease: LeaseId) -> bool {
        let may_share = || role == PeerRole::Admin || self.tables.allows_all(host, self.derived.lease_keys.get(&lease));
        self.lease(lease).is_some_and(|record| record.host.as_str() == host || (record.is_shared && may_share()))
    }
}
