//! Permissions: which sender may change which keys.

use crate::command::{Origin, TxnOp};
use crate::model::host::pattern_matches;
use crate::model::key::{Key, Space};
use crate::model::outcome::{CommandError, Denied, PeerRole};
use crate::state::keyspace::CommandContext;
use crate::state::keyspace::tables::Tables;

impl CommandContext<'_> {
    /// Checks that the sender may make this change.
    pub(super) fn check_permission(&self, op: &TxnOp) -> Result<(), CommandError> {
        let reason = match op {
            TxnOp::Put { key, .. } | TxnOp::Delete { key } => self.denial_reason(key),
            TxnOp::DeletePrefix { prefix } => match Space::of(prefix.as_str()) {
                Some(Space::Keys | Space::Maps) if self.role == PeerRole::Admin => None,
                Some(Space::Keys) => (!self.tables.allows(self.origin, prefix.as_str())).then_some(Denied::Prefix),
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
            Space::Keys => (!self.tables.allows(self.origin, key.as_str())).then_some(Denied::Prefix),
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
                self.tables.keys.get(format!("d/{site}/keys/1").as_str()).is_none().then_some(Denied::Space)
            }
            _ => (self.role < PeerRole::Master).then_some(Denied::Role),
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
    fn allows(&self, origin: &Origin, key: &str) -> bool {
        let rules = Key::RULES;
        let mut rules =
            self.keys.iter_from(rules).map_while(|(key, _)| key.as_str().strip_prefix(rules)?.split_once('/'));
        rules.any(|(hosts, prefix)| {
            pattern_matches(hosts, origin.host.as_str()) && key[Space::Keys.prefix().len()..].starts_with(prefix)
        })
    }
}
