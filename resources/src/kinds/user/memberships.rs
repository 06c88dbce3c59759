//! The local groups of a user that `/etc/passwd` lacks. usermod refuses such a user, so gpasswd edits each group.

use std::collections::BTreeSet;

use mgmt_engine::resource::Fault;
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::accounts::editing::AccountCommand;

use super::compare::{Desired, UserDifference};

/// The same properties without the groups of a directory, which must have the user already. Blocks.
pub(super) fn without_directory_groups(user: &str, desired: Desired, accounts: &Accounts) -> Result<Desired, Fault> {
    let Some(groups) = desired.groups else { return Ok(desired) };
    let mut local = BTreeSet::new();
    for group in groups {
        let is_local = accounts.local_group(&group)?.is_some()
            || group.parse().is_ok_and(|gid| accounts.group_name(gid).is_some());
        match if is_local { None } else { accounts.remote_group(&group)? } {
            None => _ = local.insert(group),
            Some(gid) if accounts.user(user)?.groups.contains(&gid) => {}
            Some(_) => {
                return Err(Fault::new(format!(
                    "group {group} comes from a directory service: add the user to it there"
                )));
            }
        }
    }
    Ok(Desired { groups: Some(local), ..desired })
}

/// The commands that repair these differences. `None` if one of them is not about supplementary groups.
pub(super) fn commands(user: &str, differences: &[UserDifference]) -> Option<Vec<AccountCommand>> {
    let (present, wanted) = match differences {
        [] => return Some(Vec::new()),
        [UserDifference::Groups { actual, wanted }] => (&actual[..], wanted),
        [UserDifference::NotInGroups(wanted)] => (&[][..], wanted),
        _ => return None,
    };
    let gpasswd = |option, group| AccountCommand::new("gpasswd").arg(option).arg(user).arg("--").arg(group);
    let left = present.iter().filter(|group| !wanted.contains(group)).map(|group| gpasswd("-d", group));
    let joined = wanted.iter().filter(|group| !present.contains(group)).map(|group| gpasswd("-a", group));
    Some(left.chain(joined).collect())
}
