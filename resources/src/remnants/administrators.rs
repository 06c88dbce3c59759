//! Who can log in over SSH and become root, according to the accounts and files of the host.
//!
//! Directory accounts, certificates and `AuthorizedKeysCommand` cannot be examined here. Where they may matter, the
//! answer is [`Certainty::Unknown`].

pub mod grants;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use mgmt_host::HostServices;
use mgmt_host::system::accounts::config_files::{ConfigFiles, PresentFiles};
use mgmt_host::system::accounts::shadow::{self, SHADOW_FILE, ShadowEntry};
use mgmt_host::system::accounts::sshd_config::{self, SshdClient, SshdConfig};
use mgmt_host::system::accounts::sudoers::{self, FullSudo, SudoPolicy};

use super::key_fingerprint;
use crate::kind::{DeclaredLogin, DependencyKey, PasswordState, ResourceRelations};
use crate::kinds::user::objects::{
    DEFAULT_KEY_FILES, has_begun, has_expired, has_forced_command, has_source_limit, is_expired_key,
};
use crate::objects::{Evidence, ManagedObject, ObjectRole};

/// sshd's keywords for ways to log in that cannot be examined, each with the value that turns it off.
const OPAQUE_METHODS: [(&str, &str); 5] = [
    ("trustedusercakeys", "none"),
    ("authorizedkeyscommand", "none"),
    ("gssapiauthentication", "no"),
    ("hostbasedauthentication", "no"),
    ("kerberosauthentication", "no"),
];

/// Ordered so that `min` is "and", and `max` is "or".
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Certainty {
    #[default]
    No,
    Unknown,
    /// Only from some addresses, which may no longer exist.
    Restricted,
    Yes,
}

impl Certainty {
    const fn of(is_true: bool) -> Self {
        if is_true { Self::Yes } else { Self::No }
    }

    const fn unknown_if(is_possible: bool) -> Self {
        if is_possible { Self::Unknown } else { Self::No }
    }
}

/// What one account may do. The default is that of an account that does not exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AccountAccess {
    /// Whether it gets a shell over SSH.
    pub login: Certainty,
    /// Whether it may run any command as root.
    pub sudo: Certainty,
}

impl AccountAccess {
    pub fn is_administrator(self) -> Certainty {
        self.login.min(self.sudo)
    }
}

/// A host after some objects have been removed, and others applied.
pub struct AccessOutlook<'a> {
    pub host: &'a HostServices,
    /// The files as they will be then.
    pub files: &'a dyn ConfigFiles,
    pub ending: &'a [&'a ManagedObject],
    /// Those of a graph that have yet to be applied.
    pub beginning: &'a [&'a ManagedObject],
    /// The users and groups of that graph, for what they take away: unlisted groups and keys, a shell or a password.
    pub declared: &'a [&'a ResourceRelations],
}

#[derive(Default)]
struct Account {
    name: String,
    /// `None` for an account that is still to be created.
    uid: Option<u32>,
    home: PathBuf,
    groups: BTreeSet<String>,
    has_shell: Certainty,
}

/// The objects that concern one account.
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

fn gives_shell(program: &Path) -> Certainty {
    if program.as_os_str().is_empty() || program.to_string_lossy().ends_with("sh") {
        Certainty::Yes
    } else {
        Certainty::unknown_if(!program.ends_with("nologin") && !program.ends_with("false"))
    }
}

impl<'a> AccessOutlook<'a> {
    /// The host as it is now.
    pub const fn present(host: &'a HostServices) -> Self {
        Self { host, files: &PresentFiles, ending: &[], beginning: &[], declared: &[] }
    }

    fn declared_login(&self, name: &str) -> Option<&DeclaredLogin> {
        self.declared.iter().filter_map(|it| it.login.as_deref()).find(|login| login.user == name)
    }

    fn is_declared(&self, key: &DependencyKey) -> bool {
        self.declared.iter().any(|it| it.provides.contains(key))
    }

    /// Whether the graph removes this group, or all of its members except for some others.
    fn excludes_member(&self, group: &str, name: &str) -> bool {
        let group = DependencyKey::Group(group.to_owned());
        let user = DependencyKey::User(name.to_owned());
        self.declared.iter().any(|it| match &it.only_members {
            Some(members) => it.provides.contains(&group) && !members.contains(&user),
            None => it.teardown.as_ref().is_some_and(|teardown| teardown.removes.as_ref() == Some(&group)),
        })
    }

    /// `None` if the account will not exist.
    fn account(&self, name: &str) -> io::Result<Option<Account>> {
        let accounts = &self.host.accounts;
        let user = accounts.local_user(name).map_err(io::Error::other)?;
        if of_account(self.beginning, name).any(|object| object.role == ObjectRole::Unwanted) {
            return Ok(None);
        }
        let declared = self.declared_login(name);
        let mut groups = match &user {
            _ if self.is_declared(&DependencyKey::exact_groups_of(name)) => BTreeSet::new(),
            // The first group is the primary one.
            Some(user) => user.groups.iter().skip(1).filter_map(|gid| accounts.group_name(*gid)).collect(),
            // The user may come from a directory service.
            None => accounts.local_groups_of(name).map_err(io::Error::other)?.into_iter().collect(),
        };
        groups.retain(|group| !self.excludes_member(group, name));
        groups.extend(match declared.and_then(|login| login.primary_group.as_ref()) {
            Some(group) => group.parse().map_or_else(|_| Some(group.clone()), |gid| accounts.group_name(gid)),
            None => user.as_ref().and_then(|user| accounts.group_name(user.gid)),
        });
        let group_of = |object: &ManagedObject| {
            if let Evidence::Member { group, .. } = &object.evidence { Some(group.clone()) } else { None }
        };
        of_account(self.ending, name).filter_map(group_of).for_each(|group| _ = groups.remove(&group));
        groups.extend(of_account(self.beginning, name).filter_map(group_of));
        let shell = declared.and_then(|login| login.shell.as_ref()).or(user.as_ref().map(|user| &user.shell));
        Ok(Some(Account {
            name: name.to_owned(),
            uid: user.as_ref().map(|user| user.uid),
            groups,
            has_shell: shell.map_or(Certainty::Yes, |shell| gives_shell(shell)),
            home: user.map_or_else(|| Path::new("/home").join(name), |user| user.home),
        }))
    }

    fn password(&self, name: &str) -> io::Result<PasswordState> {
        if let Some(declared) = self.declared_login(name).and_then(|login| login.password) {
            return Ok(declared);
        }
        let present = shadow_entry(name)?.map_or(PasswordState::Locked, |entry| PasswordState::of(&entry.password));
        let is_set = of_account(self.beginning, name).any(|object| object.has_setting(ManagedObject::PASSWORD));
        Ok(if is_set { PasswordState::Usable } else { present })
    }

    fn is_expired(&self, name: &str) -> bool {
        let has_login = |objects| of_account(objects, name).any(|object| matches!(object.evidence, Evidence::Login(_)));
        has_login(self.ending)
            || (has_expired(name) && !has_login(self.beginning))
            || self.declared_login(name).and_then(|login| login.expiry_day).is_some_and(has_begun)
    }

    /// The lines with the keys that stay in these files, which are spelled as in `AuthorizedKeysFile`.
    fn remaining_keys<'p>(&self, account: &Account, files: impl Iterator<Item = &'p str>) -> io::Result<Vec<String>> {
        let is_ending = |key: String| {
            of_account(self.ending, &account.name)
                .any(|object| matches!(&object.evidence, Evidence::Key { fingerprint, .. } if *fingerprint == key))
        };
        let has_exact_keys = self.is_declared(&DependencyKey::exact_keys_of(&account.name));
        let mut keys = Vec::new();
        for file in files.filter(|file| !(has_exact_keys && file.ends_with(DEFAULT_KEY_FILES[0]))) {
            let path = sshd_config::key_file_path(file, &account.name, account.uid, &account.home);
            let text = self.files.read(&path)?.unwrap_or_default();
            let staying = text.lines().filter(|line| key_fingerprint(line).is_some_and(|key| !is_ending(key)));
            keys.extend(staying.map(str::to_owned));
        }
        Ok(keys)
    }

    fn key_access(&self, account: &Account, sshd: &SshdConfig, client: SshdClient<'_>) -> io::Result<Certainty> {
        let files = match sshd.arguments("authorizedkeysfile", client) {
            Some(files) => Vec::from_iter(files.iter().map(String::as_str)),
            None => DEFAULT_KEY_FILES.to_vec(),
        };
        let certainty = |is_useless: bool, is_limited: bool| match (is_useless, is_limited) {
            (true, _) => Certainty::No,
            (_, true) => Certainty::Restricted,
            _ => Certainty::Yes,
        };
        let reads_own_file = files.iter().any(|file| file.ends_with(DEFAULT_KEY_FILES[0]));
        let new_keys = of_account(self.beginning, &account.name)
            .filter(|object| reads_own_file && matches!(object.evidence, Evidence::Key { .. }))
            .map(|key| {
                let is_useless =
                    key.has_setting(ManagedObject::FORCED_COMMAND) || key.has_setting(ManagedObject::EXPIRED_KEY);
                certainty(is_useless, key.has_setting(ManagedObject::SOURCE_LIMIT))
            });
        let best_new = new_keys.max().unwrap_or_default();
        if best_new == Certainty::Yes {
            return Ok(best_new);
        }
        let mut lines = self.remaining_keys(account, files.into_iter())?;
        // A declared key replaces the other lines of that key.
        let is_declared = |key: String| {
            of_account(self.beginning, &account.name)
                .any(|object| matches!(&object.evidence, Evidence::Key { fingerprint, .. } if *fingerprint == key))
        };
        lines.retain(|line| !(reads_own_file && key_fingerprint(line).is_some_and(is_declared)));
        let of_line =
            |line: &String| certainty(has_forced_command(line) || is_expired_key(line), has_source_limit(line));
        Ok(lines.iter().map(of_line).fold(best_new, Certainty::max))
    }

    fn can_log_in_as(&self, account: &Account, sshd: &SshdConfig, client: SshdClient<'_>) -> io::Result<Certainty> {
        let value = |keyword, default: &str| sshd.value(keyword, client).unwrap_or_else(|| default.to_owned());
        let password = self.password(&account.name)?;
        let root_login =
            if account.uid == Some(0) { value("permitrootlogin", "prohibit-password") } else { "yes".into() };
        let uses_pam = value("usepam", "no") == "yes";
        if matches!(&*root_login, "no" | "forced-commands-only") || (password == PasswordState::Locked && !uses_pam) {
            return Ok(Certainty::No);
        }
        if !sshd.lists_admit(client) {
            // Such a pattern denies only the connections from some hosts.
            let names_a_host = sshd.all("denyusers").flat_map(|it| &it.arguments).any(|it| it.contains('@'));
            return Ok(Certainty::unknown_if(names_a_host));
        }
        let has_password = password == PasswordState::Usable && root_login == "yes";
        let by_password = has_password && value("passwordauthentication", "yes") == "yes";
        let allows_keys = value("pubkeyauthentication", "yes") == "yes";
        let by_key = if allows_keys { self.key_access(account, sshd, client)? } else { Certainty::No };
        let by_known_method = match &*value("authenticationmethods", "any") {
            "any" => Certainty::of(by_password).max(by_key),
            "password" if by_password => Certainty::Yes,
            "publickey" if by_key != Certainty::No => by_key,
            _ => Certainty::unknown_if(by_password || by_key != Certainty::No),
        };
        let by_dialog = has_password && uses_pam && value("kbdinteractiveauthentication", "yes") == "yes";
        let is_opaque = by_dialog || OPAQUE_METHODS.iter().any(|(keyword, off)| value(keyword, off) != *off);
        let is_confined = ["forcecommand", "chrootdirectory"].into_iter().any(|it| value(it, "none") != "none");
        let at_best = if is_confined { Certainty::Unknown } else { Certainty::Yes };
        Ok(by_known_method.max(Certainty::unknown_if(is_opaque)).min(at_best))
    }

    fn can_log_in(&self, account: &Account, sshd: &SshdConfig) -> io::Result<Certainty> {
        if account.has_shell == Certainty::No || self.is_expired(&account.name) {
            return Ok(Certainty::No);
        }
        let client = SshdClient { user: &account.name, groups: &account.groups, meets_other_criteria: false };
        let outside_match = self.can_log_in_as(account, sshd, client)?;
        let inside_match = self.can_log_in_as(account, sshd, SshdClient { meets_other_criteria: true, ..client })?;
        let from_anywhere = if outside_match == inside_match { inside_match } else { Certainty::Unknown };
        Ok(from_anywhere.min(account.has_shell))
    }

    fn has_sudo(&self, account: &Account, sudo: &SudoPolicy) -> io::Result<Certainty> {
        let is_granted = match sudo.full_sudo(&account.name, &account.groups) {
            _ if account.uid == Some(0) => true,
            Some(FullSudo::WithoutPassword) => true,
            Some(FullSudo::WithOwnPassword) => self.password(&account.name)? == PasswordState::Usable,
            None => false,
        };
        Ok(Certainty::of(is_granted).max(Certainty::unknown_if(sudo.is_unclear_for(&account.name, &account.groups))))
    }

    fn accounts(&self) -> io::Result<Vec<Account>> {
        let local = self.host.accounts.local_user_names().map_err(io::Error::other)?;
        let new = self.beginning.iter().filter_map(|it| it.evidence.account());
        let names = BTreeSet::from_iter(local.iter().map(String::as_str).chain(new));
        names.into_iter().filter_map(|name| self.account(name).transpose()).collect()
    }

    /// # Errors
    /// A file cannot be read, or the host has no sshd.
    pub fn sshd_config(&self) -> io::Result<SshdConfig> {
        let config = SshdConfig::read(&self.host.machine.path(sshd_config::MAIN_FILE), self.files)?;
        Ok(config.ok_or(io::ErrorKind::NotFound)?)
    }

    fn sudo_policy(&self) -> io::Result<SudoPolicy> {
        SudoPolicy::read(&self.host.machine.path(sudoers::MAIN_FILE), self.files)
    }

    /// The access of each local account. Whatever cannot be read is unknown.
    ///
    /// # Errors
    /// The accounts themselves cannot be read.
    pub fn access(&self) -> io::Result<BTreeMap<String, AccountAccess>> {
        let sshd = self.sshd_config().ok();
        let sudo = self.sudo_policy().ok();
        let access_of = |account: Account| {
            let login = sshd.as_ref().and_then(|sshd| self.can_log_in(&account, sshd).ok());
            let sudo = sudo.as_ref().and_then(|sudo| self.has_sudo(&account, sudo).ok());
            let access =
                AccountAccess { login: login.unwrap_or(Certainty::Unknown), sudo: sudo.unwrap_or(Certainty::Unknown) };
            (account.name, access)
        };
        Ok(self.accounts()?.into_iter().map(access_of).collect())
    }

    /// The accounts that can certainly log in, and then run any command as root. Keys with `from=` count only on a
    /// host that has nothing better now.
    ///
    /// # Errors
    /// A file cannot be read, or the host has no sshd.
    pub fn administrators(&self) -> io::Result<BTreeSet<String>> {
        let certain = self.administrators_with(Certainty::Yes)?;
        if certain.is_empty() && Self::present(self.host).administrators_with(Certainty::Yes)?.is_empty() {
            return self.administrators_with(Certainty::Restricted);
        }
        Ok(certain)
    }

    fn administrators_with(&self, login: Certainty) -> io::Result<BTreeSet<String>> {
        let sshd = self.sshd_config()?;
        let sudo = self.sudo_policy()?;
        let mut administrators = BTreeSet::new();
        for account in self.accounts()? {
            if self.has_sudo(&account, &sudo)? == Certainty::Yes && self.can_log_in(&account, &sshd)? >= login {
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
        let account = Account { name: user.name, uid: Some(user.uid), home: user.home, ..Account::default() };
        let sshd = SshdConfig::read(&self.host.machine.path(sshd_config::MAIN_FILE), self.files)?.unwrap_or_default();
        let configured = sshd.all("authorizedkeysfile").flat_map(|setting| &setting.arguments).map(String::as_str);
        Ok(!self.remaining_keys(&account, configured.chain(DEFAULT_KEY_FILES))?.is_empty()
            || (counts_password && shadow_entry(name)?.is_some_and(|entry| entry.password.is_usable())))
    }
}
