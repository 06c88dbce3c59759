//! Decides which signed texts of a site count, from the newest list of keys that is known.

use serde::{Deserialize, Serialize};

use mgmt_base::plural::counted;
use mgmt_base::time::rfc3339_of_ms;

use super::command::{COMMAND_LIFE_MS, OperatorCommand};
use super::keys::{KeyList, KeyRight};
use super::manifest::DeployManifest;
use super::text::{Signed, SignedKind};
use crate::content_hash::ContentHash;

/// A list of keys to which a chain of signatures leads from the first list of its site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteTrust {
    site: ContentHash,
    list: Signed<KeyList>,
}

impl SiteTrust {
    /// Starts with the first list of a site.
    ///
    /// # Errors
    /// It is another list, or its own keys have not signed it.
    pub fn from_first(site: ContentHash, list: Signed<KeyList>) -> Result<Self, String> {
        if list.hash() != site || list.version != 1 {
            return Err("the first key list does not belong to this site".to_owned());
        }
        require(&list, &list, KeyRight::Keys, list.need)?;
        Ok(Self { site, list })
    }

    /// Goes to the next list, or to the first one without `known`. A list that has ended can still sign the next.
    ///
    /// # Errors
    /// It does not follow the known one, or lacks signatures of old keys or of new ones.
    pub fn advance(known: Option<&Self>, site: ContentHash, next: Signed<KeyList>) -> Result<Self, String> {
        let Some(Self { list, .. }) = known.filter(|known| known.site == site) else {
            return Self::from_first(site, next);
        };
        if next.version != list.version + 1 || next.previous != Some(list.hash()) || next.name != list.name {
            return Err(format!("key list {} is not the successor of key list {}", next.version, list.version));
        }
        require(list, &next, KeyRight::Keys, list.need)?;
        require(&next, &next, KeyRight::Keys, next.need)?;
        Ok(Self { site, list: next })
    }

    pub const fn site(&self) -> ContentHash {
        self.site
    }

    pub const fn list(&self) -> &Signed<KeyList> {
        &self.list
    }

    /// Checks that a version may be taken at this time.
    ///
    /// # Errors
    /// The reason.
    pub fn check_manifest(&self, manifest: &Signed<DeployManifest>, now_ms: u64) -> Result<(), String> {
        self.check_in_force(manifest.site, now_ms)?;
        if self.list.confirms == Some(manifest.hash()) {
            return Ok(());
        } else if manifest.keys != self.list.version {
            return Err(format!(
                "it was signed under key list {}, but key list {} is now active",
                manifest.keys, self.list.version
            ));
        }
        require(&self.list, manifest, KeyRight::Deploy, self.list.need).map(drop)
    }

    /// Checks that a signed command counts at this time, and returns who gave it.
    ///
    /// # Errors
    /// The reason.
    pub fn check_command(&self, command: &Signed<OperatorCommand>, now_ms: u64) -> Result<String, String> {
        self.check_in_force(command.site, now_ms)?;
        if command.time_ms.abs_diff(now_ms) > COMMAND_LIFE_MS {
            return Err(format!(
                "the command was signed at {}, more than 10 minutes from this host's time: check the clocks",
                rfc3339_of_ms(command.time_ms.min(u64::MAX >> 8))
            ));
        }
        self.check_lasting_command(command)
    }

    /// Like [`SiteTrust::check_command`], for a signed command that does not end.
    ///
    /// # Errors
    /// The reason.
    pub fn check_lasting_command(&self, command: &Signed<OperatorCommand>) -> Result<String, String> {
        self.check_in_force(command.site, 0)?;
        let (right, needs_all) = command.action.authority();
        require(&self.list, command, right, if needs_all { self.list.need } else { 1 })
    }

    /// Whether a key with the `deploy` permission has signed the command, whatever permission the command needs.
    pub fn is_from_deployer(&self, command: &Signed<OperatorCommand>) -> bool {
        require(&self.list, command, KeyRight::Deploy, 1).is_ok()
    }

    fn check_in_force(&self, site: ContentHash, now_ms: u64) -> Result<(), String> {
        if site != self.site {
            Err(format!("it is signed for a site other than {}", self.list.name))
        } else if now_ms / 1000 > self.list.ends {
            Err(format!(
                "the signing keys of {} expired on {:.10}: run `mgmt deploy keys renew`",
                self.list.name,
                rfc3339_of_ms(self.list.ends * 1000)
            ))
        } else {
            Ok(())
        }
    }
}

/// Returns the names of the signers.
fn require<T: SignedKind>(list: &KeyList, text: &Signed<T>, right: KeyRight, need: usize) -> Result<String, String> {
    let signers = list.signers(text, right);
    if signers.len() >= need {
        return Ok(signers.join(" and "));
    }
    let (found, version, right) = (counted(signers.len() as u64, "valid signature"), list.version, right.word());
    Err(format!("it has {found} but needs {need}, from keys with the `{right}` permission in key list {version}"))
}
