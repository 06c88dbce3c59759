//! The data types of the store: keys, hosts, records, outcomes and limits. They import no other part of the store.

pub mod event;
pub mod host;
pub mod key;
pub mod limits;
pub mod outcome;
pub mod range;
pub mod record;
pub mod revision;
