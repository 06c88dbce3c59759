//! The local groups of a user that `/etc/passwd` lacks. usermod refuses such a user, so gpasswd edits each group.

use mgmt_host::system::accounts::editing::AccountCommand;

use super::compare::UserDifference;

/// The commands that repair these differences. `None` if one of them is not about supplementary groups.
pub(super) fn commands(user: &str, differences: &[UserDifference]) -> Option<Vec<AccountCommand>> {
    let (present, wanted) = match differences {
        [UserDifference::Groups { actual, wanted }] => (&actual[..], wanted),
        [UserDifference::NotInGroups(wanted)] => (&[][..], wanted),
        _ => return None,
    };
    let gpasswd = |option, group| AccountCommand::new("gpasswd").arg(option).arg(user).arg("--").arg(group);
    let left = present.iter().filter(|group| !wanted.contains(group)).map(|group| gpasswd("-d", group));
    let joined = wanted.iter().filter(|group| !present.contains(group)).map(|group| gpasswd("-a", group));
    Some(left.chain(joined).collect())
}
