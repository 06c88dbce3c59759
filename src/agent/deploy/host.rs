//! The part of deploys that each host does for itself: what it takes, when it is good, and when it goes back.

pub mod choice;
pub mod directory;
pub mod labels;
pub mod login;
pub mod login_groups;
pub mod machine;
pub mod reach;
pub mod reporting;
pub mod rescue;
pub mod sshd_config;
pub mod state;
pub mod verification;
