//! Records the groups and the shell of the account with which the operator tests the login, and restores them in a rollback.
//!
//! An operator who has lost `sudo` could not deploy the fix. Comparing before and after covers every way to lose a group,
//! including commands, whose effects no plan shows.

use std::collections::BTreeSet;
use std::path::PathBuf;

use mgmt_base::failure::{Exit, Failure};
use mgmt_engine::resource::{Fault, StopSignal};
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::accounts::editing::AccountCommand;
use serde::{Deserialize, Serialize};

use super::account_changes::usermod;

/// The memberships of an account in `/etc/passwd` and `/etc/group`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginGroups {
    /// The name of the account.
    pub account: String,
    primary: Option<String>,
    /// All its groups, including the primary one.
    groups: BTreeSet<String>,
    /// `None` in a record of 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shell: Option<PathBuf>,
}

impl LoginGroups {
    /// `None` if the account is not in the host's own files.
    ///
    /// # Errors
    /// The files cannot be read.
    pub fn read(accounts: &Accounts, account: &str) -> Result<Option<Self>, Fault> {
        Ok(accounts.local_user(account)?.map(|user| Self {
            account: user.name,
            shell: Some(user.shell),
            primary: accounts.group_name(user.gid),
            groups: user.groups.into_iter().filter_map(|gid| accounts.group_name(gid)).collect(),
        }))
    }

    /// The record for a change, if the operator's account is known.
    pub(crate) fn of_operator(accounts: &Accounts, account: Option<&str>) -> Result<Option<Self>, Failure> {
        let Some(account) = account else { return Ok(None) };
        Self::read(accounts, account).map_err(|fault| Failure::new(Exit::Failed, fault))
    }

    /// One command for each lost group, so that a deleted group does not keep the others from being restored.
    fn repairs(&self, now: &Self) -> Vec<(&String, AccountCommand)> {
        let lost = self.groups.iter().filter(|group| !now.groups.contains(*group));
        lost.map(|group| {
            let option = if self.primary.as_ref() == Some(group) { "-g" } else { "-aG" };
            (group, usermod(&[option, group], &self.account))
        })
        .collect()
    }

    /// Returns the groups that were restored, and the problems. Can be repeated.
    pub async fn restore(&self, accounts: &Accounts) -> (Vec<String>, Vec<String>) {
        let account = &self.account;
        let now = match Self::read(accounts, account) {
            Ok(Some(now)) => now,
            Ok(None) => return (Vec::new(), vec![format!("the user {account} was removed")]),
            Err(fault) => return (Vec::new(), vec![format!("the groups of {account}: {fault}")]),
        };
        let mut restored = Vec::new();
        let mut problems = Vec::new();
        for (group, command) in self.repairs(&now) {
            match accounts.run_command(&command, &StopSignal::never(), Ok).await {
                Ok(_) => restored.push(group.clone()),
                Err(fault) => problems.push(format!("{account}'s membership in {group}: {fault}")),
            }
        }
        if let Some(shell) = &self.shell
            && self.shell != now.shell
        {
            let command = usermod(&["-s", &shell.to_string_lossy()], account);
            if let Err(fault) = accounts.run_command(&command, &StopSignal::never(), Ok).await {
                problems.push(format!("the shell of {account}: {fault}"));
            }
        }
        (restored, problems)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn groups_of_ops(primary: u32, group_file: &str) -> LoginGroups {
        let root = tempfile::tempdir().unwrap();
        let etc = root.path().join("etc");
        std::fs::create_dir(&etc).unwrap();
        std::fs::write(etc.join("passwd"), format!("ops:x:1000:{primary}::/srv/ops:/bin/sh\n")).unwrap();
        std::fs::write(etc.join("group"), group_file).unwrap();
        LoginGroups::read(&Accounts::with_root(root.path()), "ops").unwrap().unwrap()
    }

    #[test]
    fn only_lost_memberships_are_restored() {
        let before = groups_of_ops(50, "staff:x:50:\nsudo:x:27:ops,bert\nssh:x:28:ops\nadm:x:4:\n");
        let after = groups_of_ops(4, "staff:x:50:\nsudo:x:27:\nssh:x:28:ops\nadm:x:4:\n");
        let usermod = |option, group| AccountCommand::new("usermod").arg(option).arg(group).arg("--").arg("ops");
        let commands: Vec<_> = before.repairs(&after).into_iter().map(|(_, command)| command).collect();
        assert_eq!(commands, [usermod("-g", "staff"), usermod("-aG", "sudo")]);
        assert!(before.repairs(&before).is_empty());
    }
}
