//! The runner of child processes, for the commands of a graph and the tools of the host alike.
//!
//! A program has ended when its first process has, even if others hold its pipes. A time limit, a stop signal and a
//! dropped future all end its whole process group. This module must not know what any program does.

pub mod getent;
pub mod tree;

mod child;
mod group;
mod limits;
mod scope;

pub use child::{BackgroundProcesses, ChildProcess, OutputStream, ProcessRole, STOP_GRACE};
pub use limits::{Interruption, RunError, RunLimits, push_tail};
pub use scope::SystemdScope;

/// Raises the soft limit of open files to the hard limit: a thousand parallel commands need three thousand descriptors.
pub fn raise_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let new_limit = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = setrlimit(Resource::Nofile, new_limit) {
        tracing::debug!("cannot raise the limit of open files: {error}");
    }
}
