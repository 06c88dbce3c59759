//! The front end for Puppet. The installed Puppet or OpenVox compiles code, and applies what none of our kinds is known to
//! apply in the same way.
//!
//! The Ruby files in `puppet/ruby` are part of the binary.

mod batches;
pub(crate) mod catalog;
pub(crate) mod code_files;
pub(crate) mod compile;
mod equivalence;
pub(crate) mod fallback;
pub mod import;
pub(crate) mod kind;
mod known;
pub(crate) mod opened_catalog;
pub(crate) mod program;
pub(crate) mod resident;
mod values;

/// Whether a file is meant as a catalog.
pub fn is_catalog(bytes: &[u8]) -> bool {
    catalog::Catalog::parse(bytes).is_some()
}
