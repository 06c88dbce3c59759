//! Rolls back what a version did to group memberships and logins. The restore point's files cover keys and sudo rules.
//!
//! Only the changes in the version's plan are undone, so that the work of packages and administrators stays.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mgmt_base::failure::{Exit, Failure};
use mgmt_engine::resource::{Fault, StopSignal};
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::accounts::editing::AccountCommand;
use mgmt_host::system::files::state::{Damage, StateFile};
use mgmt_resources::remnants::administrators::grants::{GrantChanges, Grants, Right};
use mgmt_resources::remnants::{ACCESS_ENDED_DAY, expiry_day, is_personal_uid};
use serde::{Deserialize, Serialize};

/// A local account before the version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct EarlierAccount {
    primary_group: Option<String>,
    shell: PathBuf,
    expiry_day: Option<i64>,
}

/// The file `accounts` of a restore point.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct AccountChanges {
    grants: GrantChanges,
    earlier: BTreeMap<String, EarlierAccount>,
}

fn file(restore_point: &Path) -> StateFile<AccountChanges> {
    StateFile::new(restore_point.join("accounts"), 1, Damage::Refuse("Check the accounts by hand"))
}

pub(super) fn usermod(options: &[&str], account: &str) -> AccountCommand {
    options.iter().fold(AccountCommand::new("usermod"), AccountCommand::arg).arg("--").arg(account)
}

fn gpasswd(option: &str, account: &str, group: &str) -> AccountCommand {
    AccountCommand::new("gpasswd").arg(option).arg(account).arg("--").arg(group)
}

fn read_account(accounts: &Accounts, name: &str) -> Result<Option<EarlierAccount>, Fault> {
    let Some(user) = accounts.local_user(name)? else { return Ok(None) };
    Ok(Some(EarlierAccount {
        primary_group: accounts.group_name(user.gid),
        shell: user.shell,
        expiry_day: expiry_day(name)?,
    }))
}

fn groups_in<'g>(grants: &'g Grants, account: &str) -> impl Iterator<Item = &'g String> {
    grants.get(account).into_iter().flatten().filter_map(|right| match right {
        Right::Group(group) => Some(group),
        _ => None,
    })
}

/// Records the accounts that a plan changes in a new restore point. Blocks.
///
/// # Errors
/// The account files cannot be read, or the disk fails.
pub(crate) fn record(restore_point: &Path, grants: &GrantChanges, accounts: &Accounts) -> Result<(), Failure> {
    if grants.is_empty() {
        return Ok(());
    }
    let mut changes = AccountChanges { grants: grants.clone(), earlier: BTreeMap::new() };
    for name in grants.revoked.keys().chain(grants.granted.keys()) {
        let account = read_account(accounts, name).map_err(|fault| Failure::new(Exit::Failed, fault))?;
        changes.earlier.extend(account.map(|account| (name.clone(), account)));
    }
    Ok(file(restore_point).save(&changes)?)
}

impl AccountChanges {
    pub(super) fn load(restore_point: &Path) -> Result<Self, Failure> {
        Ok(file(restore_point).load()?.unwrap_or_default())
    }

    /// The rights that the version takes from people.
    pub(super) fn revoked(&self) -> Grants {
        self.grants.of_people(&self.grants.revoked)
    }

    /// Returns the problems. Can be repeated.
    pub(super) async fn undo(&self, accounts: &Accounts) -> Vec<String> {
        let mut problems = Vec::new();
        for name in BTreeSet::from_iter(self.grants.revoked.keys().chain(self.grants.granted.keys())) {
            let mut faults = Vec::new();
            let commands = self.commands(accounts, name).map_err(|fault| faults.push(fault)).unwrap_or_default();
            for command in commands {
                faults.extend(accounts.run_command(&command, &StopSignal::never(), Ok).await.err());
            }
            problems.extend(faults.iter().map(|fault| format!("the account {name}: {fault}")));
        }
        problems
    }

    fn commands(&self, accounts: &Accounts, name: &str) -> Result<Vec<AccountCommand>, Fault> {
        let earlier = self.earlier.get(name);
        let now = read_account(accounts, name)?;
        // The plan lists the removal of an account as irreversible.
        if earlier.is_some() && now.is_none() {
            return Ok(Vec::new());
        }
        let listed = accounts.local_groups_of(name)?;
        let mut commands = Vec::new();
        for group in groups_in(&self.grants.revoked, name) {
            let is_primary = |account: &EarlierAccount| account.primary_group.as_ref() == Some(group);
            if now.as_ref().is_some_and(is_primary) || accounts.local_group(group)?.is_none() {
                continue;
            } else if earlier.is_some_and(is_primary) {
                commands.push(usermod(&["-g", group], name));
            } else if !listed.contains(group) {
                commands.push(gpasswd("-a", name, group));
            }
        }
        let gained = groups_in(&self.grants.granted, name).filter(|group| listed.contains(group));
        commands.extend(gained.map(|group| gpasswd("-d", name, group)));
        let changes_login = |grants: &Grants| grants.get(name).is_some_and(|rights| rights.contains(&Right::Login));
        let Some(now) = now else { return Ok(commands) };
        match earlier {
            _ if !changes_login(&self.grants.revoked) && !changes_login(&self.grants.granted) => {}
            Some(earlier) if (&earlier.shell, earlier.expiry_day) != (&now.shell, now.expiry_day) => {
                let day = earlier.expiry_day.map_or_else(String::new, |day| day.to_string());
                commands.push(usermod(&["-s", &earlier.shell.to_string_lossy(), "-e", &day], name));
            }
            // A new account may own files by now, so it only loses its login.
            None if accounts.local_user(name)?.is_some_and(|user| is_personal_uid(user.uid)) => {
                commands.push(usermod(&["-e", &ACCESS_ENDED_DAY.to_string()], name));
            }
            _ => {}
        }
        Ok(commands)
    }
}
