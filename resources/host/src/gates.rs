//! The gates that look at this host. The site chooses them for each resource, and gives them their order.

pub mod links;
mod mount;
mod open_writer;
mod program;
mod removals;
pub mod rights;
mod system_work;

pub use mount::{MountExemption, MountGate, mentions_mounting, runs_mount};
pub use open_writer::OpenWriterGate;
pub use program::ProgramGate;
pub use removals::RemovalGate;
pub use system_work::{AgentRestartGate, PackageToolGate, ShutdownGate, system_work};
