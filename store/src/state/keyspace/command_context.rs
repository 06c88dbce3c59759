//! The state, and the context in which one command changes it.

use mgmt_consensus::pki::PeerRole;

use crate::command::Origin;
use crate::model::event::KeyEvent;
use crate::state::keyspace::derived::Derived;
use crate::state::keyspace::tables::Tables;

/// The complete state.
#[derive(Debug, Default)]
pub struct Keyspace {
    pub(crate) tables: Tables,
    pub(crate) derived: Derived,
}

/// One command while it is applied.
pub(crate) struct CommandContext<'a> {
    pub(crate) tables: &'a mut Tables,
    pub(crate) derived: &'a mut Derived,
    pub(crate) events: &'a mut Vec<KeyEvent>,
    pub(crate) origin: &'a Origin,
    /// The role of the sender, by its certificate and the registry.
    pub(crate) role: PeerRole,
    /// The feature level before this command.
    pub(crate) level: u32,
}
