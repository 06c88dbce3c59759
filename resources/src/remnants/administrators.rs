//! Who can log in over SSH and become root, according to the accounts and files of the host.
//!
//! Only certain ways in count. Directory accounts, certificates and `AuthorizedKeysCommand` are unknown here.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use mgmt_host::HostServices;
use mgmt_host::system::accounts::config_files::ConfigFiles;
use mgmt_host::system::accounts::shadow::{self, SHADOW_FILE, ShadowEntry};
use mgmt_host::system::accounts::sshd_config::{self, SshdClient, SshdConfig};
use mgmt_host::system::accounts::sudoers::{self, FullSudo, SudoPolicy};

use super::key_fingerprint;
use crate::kinds::user::objects::{DEFAULT_KEY_FILES, has_expired, has_forced_command};
use crate::objects::{Evidence, ManagedObject, ObjectRole};

/// A host after some things have ended and others have begun.
pub struct AccessOutlook<'a> {
    pub host: &'a HostServices,
    /// The files as they will be then.
    pub files: &'a dyn ConfigFiles,
    pub ending: &'a [&'a ManagedObject],
    /// Those of a graph that have yet to be applied.
    pub beginning: &'a [&'a ManagedObject],
}

struct Account {
    name: String,
    is_root: bool,
    home: PathBuf,
    groups: BTreeSet<String>,
}

/// The things that concern one account.
fn of_account<'t>(objects: &'t [&'t ManagedObject], name: &'t str) -> impl Iterator<Item = &'t ManagedObject> {
    let is_meant = move |object: &&ManagedObject| match &object.evidence {
        Evidence::User(user) => user == name,
        evidence => evidence.account() == Some(name),
    };
    objects.iter().copied().filter(is_meant)
}

fn shadow_entry(name: &str) -> io::Result<Option<ShadowEntry>> {
    shadow::read_entry(Path::new(SHADOW_FILE), name).map_err(io::Error::other)
}

impl AccessOutlook<'_> {
    /// `None` if the account will not exist, or has no shell.
    fn account(&self, name: &str) -> io::Result<Option<Account>> {
        let user = self.host.accounts.local_user(name).map_err(io::Error::other)?;
        let has_shell = |shell: &Path| shell.as_os_str().is_empty() || shell.to_string_lossy().ends_with("sh");
        if of_account(self.beginning, name).any(|object| object.role == ObjectRole::Unwanted)
            || user.as_ref().is_some_and(|user| !has_shell(&user.shell))
        {
            return Ok(None);
        }
        let gids = user.iter().flat_map(|user| &user.groups);
        let mut groups = BTreeSet::from_iter(gids.filter_map(|gid| self.host.accounts.group_name(*gid)));
        let group_of = |object: &ManagedObject| {
            if let Evidence::Member { group, .. } = &object.evidence { Some(group.clone()) } else { None }
        };
        of_account(self.ending, name).filter_map(group_of).for_each(|group| _ = groups.remove(&group));
        groups.extend(of_account(self.beginning, name).filter_map(group_of));
        let is_root = user.as_ref().is_some_and(|user| user.uid == 0);
        let home = user.map_or_else(|| Path::new("/home").join(name), |user| user.home);
        Ok(Some(Account { name: name.to_owned(), is_root, home, groups }))
    }

    /// The lines with the keys that stay in these files, which are spelled as in `AuthorizedKeysFile`.
    fn remaining_keys<'p>(&self, account: &Account, files: impl Iterator<Item = &'p str>) -> io::Result<Vec<String>> {
        let is_ending = |key: String| {
            of_account(self.ending, &account.name)
                .any(|object| matches!(&object.evidence, Evidence::Key { fingerprint, .. } if *fingerprint == key))
        };
        let mut keys = Vec::new();
        for file in files {
            let file = file.replace("%h", &account.home.to_string_lossy()).replace("%u", &account.name);
            let text = self.files.read(&account.home.join(file))?.unwrap_or_default();
            let staying = text.lines().filter(|line| key_fingerprint(line).is_some_and(|key| !is_ending(key)));
            keys.extend(staying.map(str::to_owned));
        }
        Ok(keys)
    }

    fn has_shell_key(&self, account: &Account, sshd: &SshdConfig, client: SshdClient<'_>) -> io::Result<bool> {
        let files = match sshd.arguments("authorizedkeysfile", client) {
            Some(files) => Vec::from_iter(files.iter().map(String::as_str)),
            None => DEFAULT_KEY_FILES.to_vec(),
        };
        let gets_key = files.iter().any(|file| file.ends_with(DEFAULT_KEY_FILES[0]))
            && of_account(self.beginning, &account.name).any(|object| {
                matches!(object.evidence, Evidence::Key { .. }) && !object.has_setting(ManagedObject::FORCED_COMMAND)
            });
        Ok(gets_key || self.remaining_keys(account, files.into_iter())?.iter().any(|line| !has_forced_command(line)))
    }

    fn is_administrator(&self, account: &Account, sshd: &SshdConfig, sudo: &SudoPolicy) -> io::Result<bool> {
        let name = &account.name;
        let full_sudo =
            if account.is_root { Some(FullSudo::WithoutPassword) } else { sudo.full_sudo(name, &account.groups) };
        let Some(full_sudo) = full_sudo else { return Ok(false) };
        let entry = shadow_entry(name)?;
        let has_login = |objects| of_account(objects, name).any(|object| matches!(object.evidence, Evidence::Login(_)));
        let has_password = entry.as_ref().is_some_and(|it| it.password.is_usable())
            || of_account(self.beginning, name).any(|object| object.has_setting(ManagedObject::PASSWORD));
        let is_locked = !has_password && entry.is_none_or(|it| it.password.is_locked());
        if has_login(self.ending)
            || (has_expired(name) && !has_login(self.beginning))
            || (full_sudo == FullSudo::WithOwnPassword && !has_password)
        {
            return Ok(false);
        }
        for meets_other_criteria in [false, true] {
            let client = SshdClient { user: name, groups: &account.groups, meets_other_criteria };
            let value = |keyword, default: &str| sshd.value(keyword, client).unwrap_or_else(|| default.to_owned());
            let root_login = if account.is_root { value("permitrootlogin", "prohibit-password") } else { "yes".into() };
            let methods = value("authenticationmethods", "any");
            let allows =
                |method: &str, keyword| (methods == "any" || methods == method) && value(keyword, "yes") == "yes";
            let by_password = has_password && root_login == "yes" && allows("password", "passwordauthentication");
            let by_key = allows("publickey", "pubkeyauthentication") && self.has_shell_key(account, sshd, client)?;
            let is_confined = ["forcecommand", "chrootdirectory"].into_iter().any(|it| value(it, "none") != "none");
            if !(by_password || by_key)
                || is_confined
                || !sshd.lists_admit(client)
                || matches!(&*root_login, "no" | "forced-commands-only")
                || (is_locked && value("usepam", "no") != "yes")
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The accounts that can log in, and then run any command as root.
    ///
    /// # Errors
    /// A file cannot be read, or the host has no sshd.
    pub fn administrators(&self) -> io::Result<BTreeSet<String>> {
        let machine = &self.host.machine;
        let sshd = SshdConfig::read(&machine.path(sshd_config::MAIN_FILE), self.files)?;
        let sshd = sshd.ok_or(io::ErrorKind::NotFound)?;
        let sudo = SudoPolicy::read(&machine.path(sudoers::MAIN_FILE), self.files)?;
        let local = self.host.accounts.local_user_names().map_err(io::Error::other)?;
        let mut accounts = BTreeMap::new();
        for name in local.iter().map(String::as_str).chain(self.beginning.iter().filter_map(|it| it.evidence.account()))
        {
            accounts.extend(self.account(name)?.map(|account| (name, account)));
        }
        let mut administrators = BTreeSet::new();
        for account in accounts.into_values() {
            if self.is_administrator(&account, &sshd, &sudo)? {
                administrators.insert(account.name);
            }
        }
        Ok(administrators)
    }

    /// Whether an account keeps a key, or with `counts_password` a password.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn keeps_credentials(&self, name: &str, counts_password: bool) -> io::Result<bool> {
        let Some(user) = self.host.accounts.local_user(name).map_err(io::Error::other)? else { return Ok(false) };
        let account = Account { name: user.name, is_root: false, home: user.home, groups: BTreeSet::new() };
        let sshd = SshdConfig::read(&self.host.machine.path(sshd_config::MAIN_FILE), self.files)?.unwrap_or_default();
        let configured = sshd.all("authorizedkeysfile").flat_map(|setting| &setting.arguments).map(String::as_str);
        Ok(!self.remaining_keys(&account, configured.chain(DEFAULT_KEY_FILES))?.is_empty()
            || (counts_password && shadow_entry(name)?.is_some_and(|entry| entry.password.is_usable())))
    }
}
