//! How a change to a host is applied, verified, and then kept or rolled back. Deploys, `mgmt apply --agent` and
//! `mgmt apply --ssh` share it.
//!
//! [`machine`] decides the order of the steps, and [`verification`] decides whether the host is healthy. Both are pure.
//! A *front end* saves the state of its change, switches between sites, and tests the operator's login: `deploy` is
//! one, and `handover` is the other. `run/changes` executes the steps that they have in common.

pub mod account_changes;
pub mod checks;
pub mod directory;
pub mod effects;
pub(crate) mod failing_services;
pub mod login_groups;
pub mod machine;
pub mod notes;
pub mod rescue;
pub mod rescue_timer;
pub mod unloaded_files;
pub mod verification;
