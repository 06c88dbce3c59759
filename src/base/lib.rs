//! Code that every part of the program may use. Must not import any other part.

pub mod attempts;
pub mod control;
pub mod diagnostic;
pub mod diff;
pub mod event_log;
pub mod failure;
pub mod hex;
pub mod host_dir;
pub mod host_name;
pub mod journal;
pub mod json;
pub mod plural;
pub mod release;
pub mod state_disk;
pub mod time;
pub mod time_window;
pub mod timer_divisor;
pub mod verdict;
pub mod wait_group;
pub mod wording;
