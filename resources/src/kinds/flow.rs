//! The kinds that change nothing on the host: they join, start, delay or report the work of other resources.

pub mod msg;
pub mod noop;
pub mod timer;
pub mod wait;
