//! The list of the keys of a site.

use std::collections::BTreeSet;

use mgmt_base::time::rfc3339_of_ms;
use serde::{Deserialize, Serialize};

use super::text::{OperatorKey, SIGNATURES_MAX, Signed, SignedKind};
use crate::content_hash::ContentHash;
use crate::obeyed_site::check_name;

/// How long a list is valid: a year.
pub const KEY_LIST_LIFE_S: u64 = 366 * 86_400;
/// Commands and agents warn this long before a list ends.
const END_WARNING_S: u64 = 30 * 86_400;
/// The highest version of a list. Each stays in the store, because a new host starts at the first.
pub const KEY_LISTS_MAX: u32 = 200;
const KEYS_MAX: usize = 32;

/// What a key may sign.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum KeyRight {
    /// Change the list of keys
    Keys,
    /// Plan, deploy, stop and take back versions
    Deploy,
    /// Pause, resume, recheck and plan with `mgmt on`
    #[serde(rename = "order")]
    #[value(name = "order")]
    Command,
}

impl KeyRight {
    /// Its word in lists and options.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Keys => "keys",
            Self::Deploy => "deploy",
            Self::Command => "order",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListedKey {
    /// The name of its holder.
    pub name: String,
    /// The key.
    pub key: OperatorKey,
    /// Its rights.
    pub may: BTreeSet<KeyRight>,
}

/// One version of the keys of a site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyList {
    /// The name of the site.
    pub name: String,
    /// Counts from 1.
    pub version: u32,
    /// The hash of the version before.
    pub previous: Option<ContentHash>,
    /// When it ends, in seconds since 1970.
    pub ends: u64,
    pub keys: Vec<ListedKey>,
    /// How many keys must sign a list or a version.
    pub need: usize,
    /// The manifest of an earlier list that stays valid.
    pub confirms: Option<ContentHash>,
}

impl KeyList {
    /// The warning if the list ends soon, or has ended.
    pub fn expiry_warning(&self, now_ms: u64) -> Option<String> {
        let now_s = now_ms / 1000;
        let verb = if self.ends < now_s { "expired" } else { "expire" };
        (self.ends < now_s + END_WARNING_S).then(|| {
            let date = rfc3339_of_ms(self.ends * 1000);
            format!("the signing keys of {} {verb} on {date:.10}: run `mgmt deploy keys renew`", self.name)
        })
    }

    /// The names of the keys with this right that have signed a text.
    pub fn signers<T: SignedKind>(&self, text: &Signed<T>, right: KeyRight) -> Vec<&str> {
        self.keys
            .iter()
            .filter(|key| key.may.contains(&right) && text.is_signed_by(&key.key))
            .map(|key| key.name.as_str())
            .collect()
    }
}

impl SignedKind for KeyList {
    const NAMESPACE: &'static str = "keys@mgmt";

    fn validate(&self) -> Result<(), String> {
        check_name(&self.name)?;
        if self.keys.len() > KEYS_MAX || !(1..=KEY_LISTS_MAX).contains(&self.version) {
            return Err(format!("a site is limited to {KEYS_MAX} keys and {KEY_LISTS_MAX} revisions of its key list"));
        }
        for (number, key) in self.keys.iter().enumerate() {
            check_name(&key.name)?;
            // One key under two names would count twice.
            match self.keys[..number].iter().find(|other| other.name == key.name || other.key == key.key) {
                Some(other) if other.key == key.key => {
                    return Err(format!("this key is in the list already, as {}", other.name));
                }
                Some(_) => return Err(format!("two keys are named {}: give one as NAME=FILE", key.name)),
                None => {}
            }
        }
        if !(1..=SIGNATURES_MAX / 2).contains(&self.need) {
            return Err(format!("the number of required signatures must be between 1 and {}", SIGNATURES_MAX / 2));
        }
        let is_short = |right: &KeyRight| self.keys.iter().filter(|key| key.may.contains(right)).count() < self.need;
        match [KeyRight::Keys, KeyRight::Deploy].into_iter().find(is_short) {
            Some(right) => Err(format!(
                "the site needs at least {} with the `{}` permission: add another key first",
                mgmt_base::plural::counted(self.need as u64, "key"),
                right.word()
            )),
            None => Ok(()),
        }
    }
}
