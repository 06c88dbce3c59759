//! Services of the machine that kinds share. They know no kind.

pub mod accounts;
pub mod blocking;
pub mod bus;
pub mod checksum;
pub mod files;
pub mod hex;
pub mod host_names;
pub mod keeper;
pub mod lines;
pub mod listeners;
pub(crate) mod observation;
pub mod packages;
pub mod paths;
pub mod process;
pub mod reaper;
pub mod saved_state;
pub mod selinux;
pub mod system_info;
pub mod systemd;
pub mod text;
pub mod tools;
pub mod watches;
