//! The single rights of each account, so that a plan can tell which ones it revokes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;

use mgmt_host::HostServices;
use mgmt_host::system::accounts::sshd_config::SshdConfig;
use mgmt_host::system::accounts::sudoers::SudoPolicy;
use serde::{Deserialize, Serialize};

use super::{AccessOutlook, Account, Certainty, of_account};
use crate::kind::PasswordState;
use crate::kinds::user::objects::{DEFAULT_KEY_FILES, is_personal_uid, key_fingerprint};
use crate::objects::Evidence;

/// Its JSON is a stored format.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Right {
    /// The account exists, has a shell, and has not expired.
    Login,
    /// sshd admits the account.
    Ssh,
    Password,
    /// An authorized SSH key, by its fingerprint.
    Key(String),
    Group(String),
    /// A sudo rule allows some commands.
    Sudo,
    /// A sudo rule allows all commands.
    FullSudo,
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Login | Self::Ssh => f.write_str("login"),
            Self::Password => f.write_str("password"),
            Self::Key(_) => f.write_str("SSH key"),
            Self::Group(group) => write!(f, "group {group}"),
            Self::Sudo | Self::FullSudo => f.write_str("sudo"),
        }
    }
}

/// Rights by the name of their account. No set is empty.
pub type Grants = BTreeMap<String, BTreeSet<Right>>;

/// Such as `bela (login, SSH key)`.
pub fn describe(account: &str, rights: &BTreeSet<Right>) -> String {
    let mut words: Vec<_> = rights.iter().map(Right::to_string).collect();
    words.dedup();
    format!("{account} ({})", words.join(", "))
}

/// What a plan changes about the rights of accounts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GrantChanges {
    pub revoked: Grants,
    pub granted: Grants,
    /// Those of the accounts that belong to services, and not to people or root: they have a system UID, or nobody can
    /// log in to them.
    pub services: BTreeSet<String>,
}

/// The rights of one account. A part whose files cannot be read is `None`, and is not compared.
#[derive(Default)]
struct AccountRights {
    parts: [Option<BTreeSet<Right>>; 5],
}

/// The host's sshd and sudo configuration, as far as it can be read.
struct Policies {
    sshd: Option<SshdConfig>,
    sudo: Option<SudoPolicy>,
}

impl Policies {
    fn of(outlook: &AccessOutlook<'_>) -> Self {
        Self { sshd: outlook.sshd_config().ok(), sudo: outlook.sudo_policy().ok() }
    }
}

fn held<const N: usize>(rights: [(Right, bool); N]) -> BTreeSet<Right> {
    rights.into_iter().filter(|(_, is_held)| *is_held).map(|(right, _)| right).collect()
}

impl AccountRights {
    fn of(outlook: &AccessOutlook<'_>, policies: &Policies, name: &str) -> Self {
        let account = match outlook.account(name) {
            Ok(Some(account)) => account,
            Ok(None) => return Self { parts: std::array::from_fn(|_| Some(BTreeSet::new())) },
            Err(_) => return Self::default(),
        };
        // A user's own group comes and goes with the account.
        let groups = account.groups.iter().filter(|group| *group != name).cloned().map(Right::Group);
        let exists = matches!(outlook.host.accounts.local_user(name), Ok(Some(_)))
            || of_account(outlook.beginning, name).next().is_some();
        let has_login = exists && account.has_shell != Certainty::No && !outlook.is_expired(name);
        let password = outlook.password(name).ok();
        let ssh = policies.sshd.as_ref().and_then(|sshd| outlook.can_log_in(&account, sshd).ok());
        let sudo = |sudo: &SudoPolicy| {
            held([
                (Right::Sudo, exists && sudo.has_rule_for(name, &account.groups)),
                (Right::FullSudo, exists && sudo.full_sudo(name, &account.groups).is_some()),
            ])
        };
        Self {
            parts: [
                Some(groups.chain(has_login.then_some(Right::Login)).collect()),
                password.map(|password| held([(Right::Password, password == PasswordState::Usable)])),
                ssh.map(|ssh| held([(Right::Ssh, exists && ssh != Certainty::No)])),
                if exists { keys(outlook, policies, &account).ok() } else { Some(BTreeSet::new()) },
                policies.sudo.as_ref().map(sudo),
            ],
        }
    }

    fn held(&self) -> impl Iterator<Item = &Right> {
        self.parts.iter().flatten().flatten()
    }

    /// People share root's account. One whose files cannot be read may be a person's too.
    fn is_person(&self, uid: u32) -> bool {
        let [_, password, _, keys, _] = &self.parts;
        let has_credentials = self.held().any(|right| matches!(right, Right::Ssh | Right::Password | Right::Key(_)));
        uid == 0 || (is_personal_uid(uid) && (has_credentials || password.is_none() || keys.is_none()))
    }

    /// The rights that `other` certainly lacks.
    fn beyond(&self, other: &Self) -> BTreeSet<Right> {
        let known = self.parts.iter().zip(&other.parts).filter_map(|(own, other)| own.as_ref().zip(other.as_ref()));
        known.flat_map(|(own, other)| own.difference(other)).cloned().collect()
    }
}

fn keys(outlook: &AccessOutlook<'_>, policies: &Policies, account: &Account) -> io::Result<BTreeSet<Right>> {
    let settings = policies.sshd.iter().flat_map(|sshd| sshd.all("authorizedkeysfile"));
    let configured = settings.flat_map(|setting| &setting.arguments).map(String::as_str);
    let lines = outlook.remaining_keys(account, configured.chain(DEFAULT_KEY_FILES))?;
    let declared = of_account(outlook.beginning, &account.name).filter_map(|object| match &object.evidence {
        Evidence::Key { fingerprint, .. } => Some(fingerprint.clone()),
        _ => None,
    });
    Ok(lines.iter().filter_map(|line| key_fingerprint(line)).chain(declared).map(Right::Key).collect())
}

/// The UID and the rights of each local account that may be a person's, at one moment.
pub struct PresentRights(BTreeMap<String, (u32, AccountRights)>);

impl PresentRights {
    /// Blocks.
    ///
    /// # Errors
    /// The accounts cannot be read.
    pub fn read(host: &HostServices) -> io::Result<Self> {
        let present = AccessOutlook::present(host);
        let policies = Policies::of(&present);
        let mut rights = BTreeMap::new();
        for name in host.accounts.local_user_names().map_err(io::Error::other)? {
            let uid = host.accounts.local_user(&name).map_err(io::Error::other)?.map(|user| user.uid);
            if let Some(uid) = uid.filter(|uid| *uid == 0 || is_personal_uid(*uid)) {
                rights.insert(name.clone(), (uid, AccountRights::of(&present, &policies, &name)));
            }
        }
        Ok(Self(rights))
    }

    pub fn gained_since(&self, earlier: &Self) -> Grants {
        let people = self.0.iter().filter(|(_, (uid, now))| now.is_person(*uid));
        let gains = people.filter_map(|(name, (_, now))| Some((name.clone(), now.beyond(&earlier.0.get(name)?.1))));
        gains.filter(|(_, rights)| !rights.is_empty()).collect()
    }
}

impl GrantChanges {
    /// Blocks.
    ///
    /// # Errors
    /// The accounts cannot be read.
    pub fn between(before: &AccessOutlook<'_>, after: &AccessOutlook<'_>) -> io::Result<Self> {
        let accounts = &before.host.accounts;
        let local = accounts.local_user_names().map_err(io::Error::other)?;
        let changed = after.beginning.iter().chain(after.ending).filter_map(|object| object.evidence.account());
        let old_policies = Policies::of(before);
        let new_policies = Policies::of(after);
        let mut changes = Self::default();
        for name in BTreeSet::from_iter(local.iter().map(String::as_str).chain(changed)) {
            let old = AccountRights::of(before, &old_policies, name);
            let new = AccountRights::of(after, &new_policies, name);
            let user = accounts.local_user(name).map_err(io::Error::other)?;
            let is_service = user.is_some_and(|user| !old.is_person(user.uid) && !new.is_person(user.uid));
            for (list, rights) in [(&mut changes.revoked, old.beyond(&new)), (&mut changes.granted, new.beyond(&old))] {
                if !rights.is_empty() {
                    list.insert(name.to_owned(), rights);
                    changes.services.extend(is_service.then(|| name.to_owned()));
                }
            }
        }
        Ok(changes)
    }

    pub fn is_empty(&self) -> bool {
        self.revoked.is_empty() && self.granted.is_empty()
    }

    /// The part of `grants` that concerns people and root.
    pub fn of_people(&self, grants: &Grants) -> Grants {
        let mut grants = grants.clone();
        grants.retain(|name, _| !self.services.contains(name));
        grants
    }
}

/// The part of `grants` that is in effect now. Blocks.
pub fn in_effect(mut grants: Grants, host: &HostServices) -> Grants {
    let present = AccessOutlook::present(host);
    let policies = Policies::of(&present);
    grants.retain(|name, rights| {
        let account = AccountRights::of(&present, &policies, name);
        rights.retain(|right| account.held().any(|held| held == right));
        !rights.is_empty()
    });
    grants
}
