//! Parameters and steps that several kinds have in common.

pub(crate) mod account_fields;
pub(super) mod check_command;
pub(super) mod directory_accounts;
pub(super) mod file_names;
pub(super) mod sshd_overrides;
pub(super) mod unit_settings;
pub(super) mod unit_state;
