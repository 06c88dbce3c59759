//! How a change to a host is applied, verified, and then kept or rolled back. Deploys, `mgmt apply --agent` and
//! `mgmt apply --ssh` share it.
//!
//! This folder has the decisions: [`machine`] orders the steps, [`baseline`] says what is excused, [`rules`] say
//! what is wrong with a sample of the host, and [`verification`] says when to give up or pass. `run/changes` executes them.

pub mod account_changes;
pub mod baseline;
pub mod checks;
pub mod consent;
pub mod directory;
pub mod login_groups;
pub mod machine;
pub mod notes;
pub mod rescue;
pub mod rescue_timer;
pub mod risks;
pub mod rules;
pub mod unloaded_files;
pub mod verification;
