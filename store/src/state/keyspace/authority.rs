//! Permissions: which sender may use which command.

use mgmt_consensus::mutant::{self, Mutant};

use crate::command::{CommandBody, Origin, TxnOp};
use crate::model::host::pattern_matches;
use crate::model::key::{Key, Space};
use crate::model::limits::LEVEL_SHARES;
use crate::model::outcome::{Clash, CommandError, Denied, PeerRole};
use crate::state::keyspace::CommandContext;
use crate::state::keyspace::tables::Tables;

/// Whether leaders send this command on behalf of the mesh. It then does not count against the rate limit of their
/// host.
pub(super) fn is_mesh_maintenance(body: &CommandBody) -> bool {
    matches!(
        body,
        CommandBody::LeaseExpire { .. }
            | CommandBody::PeerAdmit { .. }
            | CommandBody::TokenConsume { .. }
            | CommandBody::FeatureLevel { .. }
    )
}

/// Checks that a role may use this command at all. Who owns an object is checked where the object is known.
pub(super) fn check_role(level: u32, role: PeerRole, origin: &Origin, body: &CommandBody) -> Result<(), CommandError> {
    if body.level() > level {
        return Err(CommandError::Conflict(Clash::FeatureLevel));
    }
    let needs_proof = level >= LEVEL_SHARES && !mutant::is(Mutant::MasterGrantsAdmin);
    let (minimum_role, denied) = match body {
        CommandBody::Put { .. }
        | CommandBody::Delete { .. }
        | CommandBody::DeletePrefix { .. }
        | CommandBody::Txn(_)
        | CommandBody::LeaseGrant { .. }
        | CommandBody::LeaseRevoke { .. }
        | CommandBody::Acquire { .. }
        | CommandBody::Release { .. }
        | CommandBody::ExportStage { .. }
        | CommandBody::ExportPublish { .. }
        | CommandBody::SessionOpen
        | CommandBody::SessionClose { .. } => (PeerRole::Agent, Denied::Role),
        CommandBody::PeerUpdate { host, .. } | CommandBody::PeerRemove { host } if *host == origin.host => {
            (PeerRole::Agent, Denied::Role)
        }
        CommandBody::PeerUpdate { .. } | CommandBody::PeerRemove { .. } => (PeerRole::Admin, Denied::Owner),
        CommandBody::PeerAdmit { .. } | CommandBody::TokenConsume { .. } if needs_proof => {
            (PeerRole::Admin, Denied::Role)
        }
        CommandBody::PeerAbsent { .. } | CommandBody::PeerJoin { .. } | CommandBody::TokenGrant { .. } => {
            (PeerRole::Master, Denied::Role)
        }
        body if is_mesh_maintenance(body) => (PeerRole::Master, Denied::Role),
        _ => (PeerRole::Admin, Denied::Role),
    };
    if role >= minimum_role { Ok(()) } else { Err(CommandError::NotAllowed(denied)) }
}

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
