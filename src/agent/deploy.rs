//! Deploys: signed versions of a site, and how they reach the hosts that obey (trust) its keys.
//!
//! Start with [`records`], which describes the stages of a deploy. [`leader`] decides which hosts may apply a version,
//! and [`host`] decides what one host does next. Both are functions on plain values. `run/deploys` executes their
//! decisions, so this module must not depend on `run` or on the command line.
//!
//! A host trusts keys, not the mesh: nothing in the store can make a host run a version that no operator signed.

pub(crate) mod agent_state;
pub mod files;
pub mod host;
pub mod leader;
pub mod messages;
pub mod peers;
pub mod records;
pub mod signed;
