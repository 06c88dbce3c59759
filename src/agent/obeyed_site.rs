//! The identity of a site, and the line that tells a host to obey it.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::content_hash::ContentHash;

const NAME_BYTES_MAX: usize = 64;

/// Checks the name of a site or of a key. It may become the name of a file.
///
/// # Errors
/// The rule for names.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|other| other.is_ascii_alphanumeric() || "._-@".contains(other));
    let rule = || {
        format!("{:.80?} is not a valid name: use up to {NAME_BYTES_MAX} letters, digits, '.', '_', '-' and '@'", name)
    };
    if is_valid { Ok(()) } else { Err(rule()) }
}

/// A site, and the oldest of its texts that count: `NAME:SHA256:HASH[@NUMBER[/KEYS]]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ObeyedSite {
    /// The name, for people.
    pub name: String,
    /// The hash of the first list of keys.
    pub id: ContentHash,
    /// The lowest number of a version that may be taken.
    pub lowest_number: u64,
    /// The lowest version of the list of keys. A master cannot then hide from a new host that a key was removed.
    pub lowest_keys: u32,
}

impl ObeyedSite {
    /// The name and the id alone.
    pub fn label(&self) -> String {
        format!("{}:SHA256:{}", self.name, self.id)
    }
}

impl FromStr for ObeyedSite {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (name, rest) = text.trim().split_once(":SHA256:")?;
            let (id, lowest) = rest.split_once('@').unwrap_or((rest, "0"));
            let (number, keys) = lowest.split_once('/').unwrap_or((lowest, "1"));
            check_name(name).ok()?;
            Some(Self {
                name: name.to_owned(),
                id: ContentHash::parse(id)?,
                lowest_number: number.parse().ok()?,
                lowest_keys: keys.parse().ok()?,
            })
        };
        parse().ok_or_else(|| {
            "expected NAME:SHA256:HASH@NUMBER with all 64 digits, as `mgmt deploy keys` prints it".to_owned()
        })
    }
}

impl fmt::Display for ObeyedSite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.label(), self.lowest_number)?;
        if self.lowest_keys == 1 { Ok(()) } else { write!(f, "/{}", self.lowest_keys) }
    }
}

impl TryFrom<String> for ObeyedSite {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<ObeyedSite> for String {
    fn from(site: ObeyedSite) -> Self {
        site.to_string()
    }
}
