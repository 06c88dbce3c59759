//! Runs the installed Puppet or OpenVox: to compile code, and for types that only a module knows.
//!
//! Must not know what a graph is. The Ruby files in `puppet/ruby` are part of the binary.

pub mod batches;
pub mod code_files;
pub mod compile;
pub mod program;
pub mod resident;
pub mod values;
