//! Parameters and steps that several kinds have in common.

pub(crate) mod account_fields;
pub(super) mod check_command;
pub(super) mod directory_accounts;
pub(super) mod file_names;
pub mod file_readers;
pub(super) mod socket_ports;
pub(super) mod unit_settings;
pub(super) mod unit_state;
