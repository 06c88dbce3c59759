//! Which role may use which command at all.

use mgmt_consensus::mutant::{self, Mutant};

use crate::command::{CommandBody, Origin};
use crate::model::limits::LEVEL_SHARES;
use crate::model::outcome::{Clash, CommandError, Denied, PeerRole};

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
        | CommandBody::RangeTxn(_)
        | CommandBody::SmallUserTxn { .. }
        | CommandBody::SharedLeaseGrant { .. }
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
        CommandBody::DeployBatch(_) => (PeerRole::Master, Denied::Role),
        body if is_mesh_maintenance(body) => (PeerRole::Master, Denied::Role),
        _ => (PeerRole::Admin, Denied::Role),
    };
    if role >= minimum_role { Ok(()) } else { Err(CommandError::NotAllowed(denied)) }
}
