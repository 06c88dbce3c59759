//! The host as resources see it: its files, processes, accounts, packages and units, and the safeguards of repairs.
//!
//! It lies between the engine and the kinds, and knows no kind.

pub mod gates;
mod machine;
pub mod safety;
mod services;
pub mod shell;
pub mod system;

pub use machine::Machine;
pub use services::{Extensions, HostRef, HostServices};
