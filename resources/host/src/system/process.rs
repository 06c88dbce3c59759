//! The runner of child processes, for the commands of a graph and the tools of the host alike.
//!
//! A program has ended when its first process has, even if others hold its pipes. A time limit, a stop signal and a
//! dropped future all end its whole process group. This module must not know what any program does.

mod child;
mod group;
mod limits;
mod scope;

pub use child::{BackgroundProcesses, ChildProcess, OutputStream, ProcessRole, STOP_GRACE};
pub use limits::{Interruption, RunError, RunLimits, push_tail};
pub use scope::SystemdScope;
