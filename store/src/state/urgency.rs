//! Which commands attached hosts are not woken for: those that every batch run causes, whatever its graph is.
//!
//! The answer changes only when an entry arrives, never the state. So it may differ between versions.

use crate::command::{Command, CommandBody};
use crate::model::key::Key;
use crate::model::outcome::PeerRole;
use crate::state::keyspace::Keyspace;

/// Longer commands are not decoded for this question.
const DECODED_BYTES_MAX: usize = 1 << 10;

/// Whether a command only concerns sessions, or that an agent comes or goes. `keyspace` is the state before it.
///
/// Whatever ends the rights of another host is urgent, and so is whatever changes feeders or announced values.
pub(super) fn may_wait(keyspace: &Keyspace, command: &[u8]) -> bool {
    let decoded = (command.len() <= DECODED_BYTES_MAX).then(|| Command::decode(command));
    let Some(Ok(Command { origin, request, .. })) = decoded else { return false };
    let is_own = |host| origin.host == host && origin.role == PeerRole::Agent;
    match request.body {
        CommandBody::SessionOpen | CommandBody::SessionClose { .. } | CommandBody::PeerAbsent { .. } => true,
        CommandBody::PeerJoin { host, peer, .. } => peer.role == PeerRole::Agent && keyspace.peer(&host).is_none(),
        CommandBody::PeerUpdate { host, .. } => is_own(host),
        CommandBody::PeerRemove { host } => {
            keyspace.get(Key::announcements_of(&host).as_str()).is_none() && is_own(host)
        }
        _ => false,
    }
}
