//! What a verification reports besides pass or fail. Hosts of other releases send and read the same JSON, so its names
//! and sentences never change.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A report lists unverified resources up to this many bytes, and only counts the rest.
const UNVERIFIED_BYTES_MAX: usize = 1 << 10;
const SOAK_PREFIX: &str = "the end of its soak";

/// What a verification is waiting for. `Display` gives the words that follow "waiting for".
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum VerificationWait {
    /// The routine wait for the end of the soak. The string gives the duration, such as ` of 2 min`.
    Soak(String),
    Other(String),
}

impl fmt::Display for VerificationWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Soak(length) => write!(f, "{SOAK_PREFIX}{length}"),
            Self::Other(text) => f.write_str(text),
        }
    }
}

impl From<String> for VerificationWait {
    fn from(stored: String) -> Self {
        match stored.strip_prefix(SOAK_PREFIX) {
            Some(length) => Self::Soak(length.to_owned()),
            None => Self::Other(stored),
        }
    }
}

impl From<VerificationWait> for String {
    fn from(wait: VerificationWait) -> Self {
        wait.to_string()
    }
}

/// The progress of the SSH login test on one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LoginState {
    /// Verification cannot pass until the login is tested.
    Expected,
    /// Verification is waiting only for the login test.
    Due,
    /// A new login succeeded after the change.
    Works,
    /// A login succeeded before the change, but failed after it. The host rolls back.
    Lost,
    /// Nobody tested the login, for example because `mgmt deploy` exited first.
    #[serde(other)]
    Untested,
}

/// What a verification is waiting for, and its findings other than pass or fail.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VerificationNotes {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub awaits: Option<VerificationWait>,
    /// `None` if no login test was planned when verification began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login: Option<LoginState>,
    /// The mesh's UDP port, if it accepted new connections before the change but not after it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed_mesh_port: Option<u16>,
    /// A resource that changes sshd's configuration without notifying sshd. A login proves nothing about that change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unloaded_sshd_config: Option<String>,
    /// The first people from whom the version takes rights, each with those rights. A rollback returns them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub revokes: Vec<String>,
}

/// The result of the login test so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum LoginVerdict {
    /// The operator is expected to log in.
    #[default]
    Pending,
    /// The operator's command disconnected, and may return. This wait does not count toward the time limit.
    Absent,
    /// Verification may end without a further login.
    Released(LoginState),
    /// The host rolls back, for this reason.
    Lost(String),
}

/// The resources that run only after verification has passed, such as those with a closed maintenance window. Their
/// failure cannot cause a rollback.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Unverified {
    /// The first of the resources, up to a size limit.
    #[serde(rename = "untried", skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    /// The number of further resources.
    #[serde(rename = "more_untried", skip_serializing_if = "Option::is_none")]
    pub more: Option<usize>,
    /// The first failures that caused no rollback, because the version only revokes access.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub excused: Vec<String>,
    /// The first resources that caused no rollback, because they were already failing before the version.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub already_failing: Vec<String>,
}

impl<'n> FromIterator<&'n String> for Unverified {
    fn from_iter<I: IntoIterator<Item = &'n String>>(all: I) -> Self {
        let mut unverified = Self::default();
        let mut bytes = 0;
        for name in all {
            if bytes < UNVERIFIED_BYTES_MAX {
                unverified.names.push(mgmt_mesh::messages::printable(name));
            } else {
                *unverified.more.get_or_insert(0) += 1;
            }
            bytes += name.len();
        }
        unverified
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_sentence_for_a_soak_keeps_its_meaning() {
        let soak = VerificationWait::from("the end of its soak of 2 min".to_owned());
        assert_eq!(soak, VerificationWait::Soak(" of 2 min".to_owned()));
        assert_eq!(String::from(soak), "the end of its soak of 2 min");
    }
}
