//! Access control lists: entries as `setfacl` takes them, and lists as the kernel stores them.
//!
//! The mask is always the sum of the entries that it limits, so each entry has the effect that it states.

use std::collections::BTreeMap;

use mgmt_engine::resource::Fault;
use mgmt_host::system::accounts::Accounts;

use crate::kind::DependencyKey;

/// The tag of an entry and its user or group. The kernel wants entries in this order.
type AclKey = (u16, u32);

const VERSION: u32 = 2;
const NO_ID: u32 = u32::MAX;
const OWNER: AclKey = (0x01, NO_ID);
const USER_TAG: u16 = 0x02;
const OWNING_GROUP: AclKey = (0x04, NO_ID);
const GROUP_TAG: u16 = 0x08;
const MASK: AclKey = (0x10, NO_ID);
const OTHERS: AclKey = (0x20, NO_ID);
const RIGHTS: [(char, u32); 3] = [('r', 4), ('w', 2), ('x', 1)];
/// `X`: execute, if it is a directory or its owner may.
const CONDITIONAL_EXECUTE: u32 = 8;

/// An entry as the graph has it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AclRule {
    tag: u16,
    /// Empty for the owner, the owning group and others.
    name: String,
    rights: u32,
}

impl AclRule {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} is not an entry such as user:anna:rw or group:web:rx");
        let (tag, name, letters) = match text.split(':').collect::<Vec<_>>()[..] {
            ["d" | "default", ..] => return Err(format!("{text:?}: write it in default_acl, without its first word")),
            ["m" | "mask", ..] => {
                return Err(format!("{text:?}: remove this entry; the mask is calculated from the other entries"));
            }
            ["u" | "user", "", letters] => (OWNER.0, "", letters),
            ["g" | "group", "", letters] => (OWNING_GROUP.0, "", letters),
            ["o" | "other", "", letters] | ["o" | "other", letters] => (OTHERS.0, "", letters),
            ["u" | "user", name, letters] => (USER_TAG, name, letters),
            ["g" | "group", name, letters] => (GROUP_TAG, name, letters),
            _ => return Err(invalid()),
        };
        let known = || RIGHTS.into_iter().chain([('X', CONDITIONAL_EXECUTE), ('-', 0)]);
        let rights = letters.chars().try_fold(0, |sum, letter| Some(sum | known().find(|it| it.0 == letter)?.1));
        let rights = rights.filter(|_| !letters.is_empty() && !name.contains(char::is_control)).ok_or_else(invalid)?;
        Ok(Self { tag, name: name.to_owned(), rights })
    }

    /// The account that it names.
    pub(super) fn account(&self) -> Option<DependencyKey> {
        match self.tag {
            USER_TAG => Some(DependencyKey::User(self.name.clone())),
            GROUP_TAG => Some(DependencyKey::Group(self.name.clone())),
            _ => None,
        }
    }

    pub(super) fn has_same_subject(&self, other: &Self) -> bool {
        (self.tag, &self.name) == (other.tag, &other.name)
    }
}

/// The rights of each entry. Empty if there is no list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Acl(BTreeMap<AclKey, u32>);

impl Acl {
    /// Looks up the names. May block.
    pub(super) fn resolve(rules: &[AclRule], accounts: &Accounts) -> Result<Self, Fault> {
        let entry = |rule: &AclRule| {
            let id = match rule.tag {
                USER_TAG => accounts.uid(&rule.name)?,
                GROUP_TAG => accounts.gid(&rule.name)?,
                _ => NO_ID,
            };
            Ok(((rule.tag, id), rule.rights))
        };
        rules.iter().map(entry).collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn decode(attribute: &[u8]) -> Self {
        let entry = |&[tag, _, rights, _, id @ ..]: &[u8; 8]| ((tag.into(), u32::from_le_bytes(id)), rights.into());
        Self(attribute.get(4..).unwrap_or_default().as_chunks().0.iter().map(entry).collect())
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let words = self.0.iter().flat_map(|((tag, id), rights)| [u32::from(*tag) | (rights << 16), *id]);
        (!self.is_empty()).then_some(VERSION).into_iter().chain(words).flat_map(u32::to_le_bytes).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The rights that the owner, the owning group and others have in effect, as permission bits.
    pub(super) fn plain_bits(&self) -> Option<u32> {
        let group = self.0.get(&OWNING_GROUP)? & self.0.get(&MASK).unwrap_or(&7);
        Some((self.0.get(&OWNER)? << 6) | (group << 3) | self.0.get(&OTHERS)?)
    }

    pub(super) fn mask(&self) -> Option<u32> {
        self.0.get(&MASK).copied()
    }

    /// These entries, with the missing ones from permission bits, and a mask if one is needed.
    pub(super) fn completed(&self, bits: u32, is_directory: bool) -> Self {
        let mut entries =
            BTreeMap::from([(OWNER, (bits >> 6) & 7), (OWNING_GROUP, (bits >> 3) & 7), (OTHERS, bits & 7)]);
        let executes = |rights: u32| rights & CONDITIONAL_EXECUTE != 0 && (is_directory || bits & 0o100 != 0);
        entries.extend(self.0.iter().map(|(key, rights)| (*key, (rights & 7) | u32::from(executes(*rights)))));
        if entries.len() > 3 {
            let mask = entries.range((USER_TAG, 0)..MASK).fold(0, |sum, (_, rights)| sum | rights);
            entries.insert(MASK, mask);
        }
        Self(entries)
    }

    /// The entries in the short words of `setfacl`.
    pub(super) fn describe(&self, accounts: &Accounts) -> String {
        let entry = |(&(tag, id), rights): (&AclKey, &u32)| {
            let subject = match (tag, id) {
                OWNER => "u:".to_owned(),
                OWNING_GROUP => "g:".to_owned(),
                MASK => "m:".to_owned(),
                (USER_TAG, _) => format!("u:{}", accounts.user_name(id).unwrap_or_else(|| id.to_string())),
                (GROUP_TAG, _) => format!("g:{}", accounts.group_name(id).unwrap_or_else(|| id.to_string())),
                _ => "o:".to_owned(),
            };
            let letters = RIGHTS.map(|(letter, bit)| if rights & bit == 0 { '-' } else { letter });
            format!("{subject}:{}", String::from_iter(letters))
        };
        self.0.iter().map(entry).collect::<Vec<_>>().join(",")
    }
}
