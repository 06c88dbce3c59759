//! When a remnant may be pruned, and what to tell the operator if it may not.
//!
//! The ledger stores reasons and remedies as sentences, and compares them with those of later runs. Only this module
//! knows the stored sentences. Do not reword them: to change a message, edit the `Display` implementation.

use std::fmt;

use serde::{Deserialize, Serialize};

/// When an object that was removed from its graph may be pruned.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PruneRule {
    /// Only if mgmt created the object, and nobody has changed it since.
    #[default]
    #[serde(rename = "if-made")]
    IfCreated,
    /// Even if the object was pre-existing, because it grants access or carries mgmt's marker.
    Always,
    /// For a systemd unit: only if all files that define the unit are pruned too.
    WithUnitFile,
    /// Only if an operator passes the object's name to `mgmt prune`.
    ByName(ByNameReason),
    /// Never. mgmt reports the object, and tells the operator how to remove it.
    Never(Remedy),
}

/// Why an object is pruned only on request.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum ByNameReason {
    /// The graph set only the file's attributes or its initial contents.
    UnmanagedContents,
    /// The object's script kind asks for this.
    Kind,
    /// The object's resource had `noop`.
    Noop,
    /// A symbolic link in the object's path has a new target.
    RetargetedLink,
    /// The object's resource was collected from another host.
    Collected,
    /// A sentence from another release.
    Other(String),
}

impl From<ByNameReason> for String {
    fn from(reason: ByNameReason) -> Self {
        match reason {
            ByNameReason::UnmanagedContents => "mgmt has not managed its contents".to_owned(),
            ByNameReason::Kind => "this kind is never pruned automatically".to_owned(),
            ByNameReason::Noop => "its resource had `noop`".to_owned(),
            ByNameReason::RetargetedLink => "a symbolic link in its path now leads elsewhere".to_owned(),
            ByNameReason::Collected => "another host has exported it".to_owned(),
            ByNameReason::Other(stored) => stored,
        }
    }
}

impl From<String> for ByNameReason {
    fn from(stored: String) -> Self {
        let known = [Self::UnmanagedContents, Self::Kind, Self::Noop, Self::RetargetedLink, Self::Collected];
        known.into_iter().find(|reason| String::from(reason.clone()) == stored).unwrap_or(Self::Other(stored))
    }
}

impl fmt::Display for ByNameReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from(self.clone()))
    }
}

/// What an operator can do about an object that mgmt never prunes.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Remedy {
    /// Declare the resource again with this setting, such as `state: absent`.
    DeclareWith(String),
    /// Declare the unit as stopped and disabled.
    DeclareStopped,
    /// Revert the change manually, because the kind cannot declare its absence.
    RevertManually,
    /// Edit the file, which has an earlier value of a sensitive line.
    EditFile,
    /// Run the resource that was not notified when this object was removed. The string never quotes a file.
    RunUnnotified(String),
    /// The same, from a ledger of 0.3.0 or earlier. The string may quote a private file, so it is never shown.
    RunUnnotifiedOfPart(String),
    /// Advice that is stored and shown as it is. It follows the words "to remove it,".
    Other(String),
}

const DECLARE_WITH_PREFIX: &str = "describe it with `";
const DECLARE_STOPPED: &str = "describe it as stopped and disabled";
const REVERT_MANUALLY: &str = "take it back by hand";
const EDIT_FILE: &str = "edit the file, or give the resource `starts`";
const RUN_UNNOTIFIED_PREFIX: &str = "run it by hand if it has to act on the removal of ";
/// How the name of a part of a file starts.
const PART_NAME_PREFIXES: [&str; 3] = ["the line ", "the block ", "the key "];

impl Remedy {
    /// The remedy of most kinds.
    pub fn declare_absent() -> Self {
        Self::DeclareWith("state: absent".to_owned())
    }

    /// The remedy for a resource that was not notified when the object with this name was removed.
    pub fn run_unnotified(removed: String) -> Self {
        if PART_NAME_PREFIXES.iter().any(|prefix| removed.starts_with(prefix)) {
            Self::RunUnnotifiedOfPart(removed)
        } else {
            Self::RunUnnotified(removed)
        }
    }
}

impl From<Remedy> for String {
    fn from(remedy: Remedy) -> Self {
        match remedy {
            Remedy::DeclareWith(setting) => format!("{DECLARE_WITH_PREFIX}{setting}`"),
            Remedy::DeclareStopped => DECLARE_STOPPED.to_owned(),
            Remedy::RevertManually => REVERT_MANUALLY.to_owned(),
            Remedy::EditFile => EDIT_FILE.to_owned(),
            Remedy::RunUnnotified(removed) | Remedy::RunUnnotifiedOfPart(removed) => {
                format!("{RUN_UNNOTIFIED_PREFIX}{removed}")
            }
            Remedy::Other(stored) => stored,
        }
    }
}

impl From<String> for Remedy {
    fn from(stored: String) -> Self {
        if let Some(setting) = stored.strip_circumfix(DECLARE_WITH_PREFIX, '`') {
            return Self::DeclareWith(setting.to_owned());
        }
        if let Some(removed) = stored.strip_prefix(RUN_UNNOTIFIED_PREFIX) {
            return Self::run_unnotified(removed.to_owned());
        }
        match stored.as_str() {
            DECLARE_STOPPED => Self::DeclareStopped,
            REVERT_MANUALLY => Self::RevertManually,
            EDIT_FILE => Self::EditFile,
            _ => Self::Other(stored),
        }
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DeclareWith(setting) => write!(f, "declare it with `{setting}`"),
            Self::DeclareStopped => f.write_str("declare it as stopped and disabled"),
            Self::RevertManually => f.write_str("revert it manually"),
            Self::EditFile => f.write_str("edit the file. With `starts`, a line replaces its earlier values"),
            Self::RunUnnotified(removed) => write!(f, "run it by hand if it has to act on the removal of {removed}"),
            Self::RunUnnotifiedOfPart(_) => {
                f.write_str("run it by hand if it has to act on the removal of a part of a file")
            }
            Self::Other(advice) => f.write_str(advice),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_released_remedy_keeps_its_meaning_and_its_bytes() {
        let remedies = [
            ("describe it with `state: absent`", Remedy::declare_absent()),
            ("describe it as stopped and disabled", Remedy::DeclareStopped),
            ("take it back by hand", Remedy::RevertManually),
            ("edit the file, or give the resource `starts`", Remedy::EditFile),
            ("run it by hand if it has to act on the removal of /a", Remedy::RunUnnotified("/a".into())),
            ("remove it by hand", Remedy::Other("remove it by hand".into())),
        ];
        for (stored, remedy) in remedies {
            assert_eq!(Remedy::from(stored.to_owned()), remedy);
            assert_eq!(String::from(remedy), stored);
        }
    }

    #[test]
    fn each_released_reason_keeps_its_meaning_and_its_bytes() {
        let reasons = [
            ("mgmt has not managed its contents", ByNameReason::UnmanagedContents),
            ("this kind is never pruned automatically", ByNameReason::Kind),
            ("its resource had `noop`", ByNameReason::Noop),
            ("a symbolic link in its path now leads elsewhere", ByNameReason::RetargetedLink),
            ("another host has exported it", ByNameReason::Collected),
            ("a later reason", ByNameReason::Other("a later reason".into())),
        ];
        for (stored, reason) in reasons {
            assert_eq!(ByNameReason::from(stored.to_owned()), reason);
            assert_eq!(String::from(reason), stored);
        }
    }

    #[test]
    fn a_remedy_from_an_earlier_release_does_not_quote_a_line() {
        let stored = "run it by hand if it has to act on the removal of the line 'token=hunter2' in /etc/app.env";
        let remedy = Remedy::from(stored.to_owned());
        assert!(remedy.to_string().ends_with("the removal of a part of a file"), "{remedy}");
        assert_eq!(String::from(remedy), stored);
    }
}
