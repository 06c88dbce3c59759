//! Deploys: signed versions of a site, and how they reach the hosts that obey its keys.
//!
//! A host obeys keys, not the mesh: nothing in the store can make it run what no operator has signed. The decisions of
//! the leader and of a host are functions on plain values. The run carries them out. This module must not know the run
//! or the command line.

pub(crate) mod agent_state;
pub mod files;
pub mod host;
pub mod leader;
pub mod messages;
pub mod peers;
pub mod records;
pub mod signed;
