//! Remembers which accounts came from a directory service. `getent` reports an unreachable directory in the same way as
//! an account that does not exist, so only this record tells the two apart.

use std::fmt;

use mgmt_engine::resource::Fault;

use crate::system::saved_state::SavedState;

/// A user or a group, by name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccountName<'a> {
    User(&'a str),
    Group(&'a str),
}

impl<'a> AccountName<'a> {
    /// Its kind and name in the saved state.
    const fn key(self) -> (&'static str, &'a str) {
        match self {
            Self::User(name) => ("directory-user", name),
            Self::Group(name) => ("directory-group", name),
        }
    }
}

impl fmt::Display for AccountName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "user {name}"),
            Self::Group(name) => write!(f, "group {name}"),
        }
    }
}

/// The default has no state directory, and remembers nothing.
#[derive(Debug, Default)]
pub enum DirectoryRecords {
    #[default]
    None,
    /// For plans and dry runs.
    ReadOnly(SavedState),
    Writable(SavedState),
}

impl DirectoryRecords {
    /// Whether a directory service has ever returned this account.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn contains(&self, account: AccountName<'_>) -> Result<bool, Fault> {
        let ((kind, name), Self::ReadOnly(state) | Self::Writable(state)) = (account.key(), self) else {
            return Ok(false);
        };
        let record = state.get(kind, name);
        record.map(|record| record.is_some()).map_err(|error| {
            Fault::new(format!("cannot read whether {account} comes from a directory service: {error}"))
        })
    }

    /// A full disk must not fail the lookup, so a failure is a warning. The next lookup tries again.
    pub(super) fn add(&self, account: AccountName<'_>) {
        let (kind, name) = account.key();
        if let Self::Writable(state) = self
            && self.contains(account) != Ok(true)
            && let Err(error) = state.save(kind, name, &[])
        {
            tracing::warn!("cannot record that {account} comes from a directory service: {error}");
        }
    }

    /// Forgets an account that is local from now on.
    ///
    /// # Errors
    /// The record cannot be removed.
    pub fn remove(&self, account: AccountName<'_>) -> Result<(), Fault> {
        let ((kind, name), Self::Writable(state)) = (account.key(), self) else { return Ok(()) };
        state.remove(kind, name).map_err(|error| Fault::new(format!("cannot record that {account} is local: {error}")))
    }
}
