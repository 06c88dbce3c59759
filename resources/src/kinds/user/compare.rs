//! Compares a user with the wanted properties, and builds the run of `useradd` or `usermod` that repairs it. Pure,
//! except that group names are looked up.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use mgmt_engine::redaction::blank_secrets;
use mgmt_engine::resource::{Fault, Removals};
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::accounts::database::AccountUser;
use mgmt_host::system::accounts::editing::AccountCommand;
use mgmt_host::system::accounts::shadow::PasswordHash;
use mgmt_host::system::paths::is_shared_directory;

use crate::kinds::user::authorized_keys::AuthorizedKeys;

/// The managed properties of a user that should exist.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Desired {
    pub(crate) uid: Option<u32>,
    pub(crate) shared_uid: bool,
    /// The primary group, by name or number.
    pub(crate) group: Option<String>,
    /// The number of the primary group, if `gid` is given.
    pub(crate) gid: Option<u32>,
    /// Supplementary groups, by name or number. The user is in no others.
    pub(crate) groups: Option<BTreeSet<String>>,
    pub(crate) home: Option<PathBuf>,
    pub(crate) shell: Option<PathBuf>,
    /// The GECOS field. An empty text clears it.
    pub(crate) comment: Option<String>,
    /// Whether `groups` are only added to the present ones.
    pub(crate) append: bool,
    /// Whether a new user is one of the system.
    pub(crate) system: bool,
    /// Whether a new user gets a home directory; `None` leaves it to the distribution.
    pub(crate) create_home: Option<bool>,
    pub(crate) expires: Option<Expiry>,
    pub(crate) password: Option<PasswordHash>,
    /// Takes the place of `password` with `update_password: on_create`.
    pub(crate) initial_password: Option<PasswordHash>,
    pub(crate) authorized_keys: Option<AuthorizedKeys>,
    /// Why `authorized_keys` lacks a key that the graph lists. No key may be removed then.
    pub(crate) damaged_key: Option<String>,
}

/// The expiry date by which mgmt ends the access of a user: 1970-01-03. People use day 0 or 1.
pub const ACCESS_ENDED_DAY: i64 = 2;

/// The wanted end of an account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Expiry {
    /// A date such as 2027-01-31; empty if the account does not end.
    pub(super) date: String,
    /// The same as the number of days since 1970-01-01.
    pub(super) day: Option<i64>,
}

/// The wanted groups as numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct GroupNumbers {
    pub(super) primary: Option<u32>,
    pub(super) supplementary: Option<BTreeSet<u32>>,
}

impl GroupNumbers {
    /// Uses only the account files and cached answers. `None`: a child process would have to be asked.
    pub(super) fn from_cache(desired: &Desired, accounts: &Accounts) -> Result<Option<Self>, Fault> {
        let primary = match &desired.group {
            None => None,
            Some(group) => match accounts.cached_gid(group)? {
                Some(gid) => Some(gid),
                None => return Ok(None),
            },
        };
        Self::new(desired, primary, accounts).map(Some)
    }

    /// Looks up every group. May block on a child process.
    pub(super) fn look_up(desired: &Desired, accounts: &Accounts) -> Result<Self, Fault> {
        let primary = desired.group.as_deref().map(|group| accounts.gid(group)).transpose()?;
        Self::new(desired, primary, accounts)
    }

    fn new(desired: &Desired, primary: Option<u32>, accounts: &Accounts) -> Result<Self, Fault> {
        if let (Some(group), Some(actual), Some(given)) = (&desired.group, primary, desired.gid)
            && actual != given
        {
            return Err(Fault::new(format!(
                "group {group} has GID {actual}, but gid is {given}: give only one of them"
            )));
        }
        let member_gid = |group: &String| {
            // Members are written into /etc/group, so the group has to be there.
            let gid = match group.parse() {
                Ok(number) => accounts.group_name(number).map(|_| number),
                Err(_) => accounts.local_group(group)?,
            };
            gid.ok_or_else(|| {
                Fault::missing(format!(
                    "group {group} is not in /etc/group: declare group[{group}] (with modules, in this user's \
                     first one). mgmt cannot add members to a directory's groups"
                ))
            })
        };
        let supplementary = match &desired.groups {
            None => None,
            Some(groups) => Some(groups.iter().map(member_gid).collect::<Result<BTreeSet<u32>, Fault>>()?),
        };
        Ok(Self { primary: primary.or(desired.gid), supplementary })
    }
}

/// One difference between a user and what is wanted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum UserDifference {
    Missing,
    Present,
    Uid {
        actual: u32,
        wanted: u32,
    },
    Group {
        actual: String,
        wanted: String,
    },
    Groups {
        actual: Vec<String>,
        wanted: Vec<String>,
    },
    Home {
        actual: PathBuf,
        wanted: PathBuf,
    },
    Shell {
        actual: PathBuf,
        wanted: PathBuf,
    },
    Comment {
        actual: String,
        wanted: String,
    },
    /// The user is not in these groups, and stays in its other ones.
    NotInGroups(Vec<String>),
    Expiry(Expiry),
    /// The account has expired on [`ACCESS_ENDED_DAY`], and no date is wanted. It gets back this day, or none.
    AccessEnded(Option<i64>),
    Password(PasswordHash),
    /// What has to be done with the keys.
    AuthorizedKeys(String),
}

impl fmt::Display for UserDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => write!(f, "missing"),
            Self::Present => write!(f, "exists, wanted absent"),
            Self::Uid { actual, wanted } => write!(f, "uid is {actual}, wanted {wanted}"),
            Self::Group { actual, wanted } => write!(f, "group is {actual}, wanted {wanted}"),
            Self::Groups { actual, wanted } => {
                write!(f, "groups are {}, wanted {}", join_or_none(actual), join_or_none(wanted))
            }
            Self::Home { actual, wanted } => write!(f, "homedir is {}, wanted {}", actual.display(), wanted.display()),
            Self::Shell { actual, wanted } => {
                // A file with Windows line endings has shells that end with a carriage return.
                let actual = actual.to_string_lossy();
                write!(f, "shell is {}, wanted {}", actual.escape_debug(), wanted.display())
            }
            Self::Comment { actual, wanted } => write!(f, "comment is {:?}, wanted {wanted:?}", blank_secrets(actual)),
            Self::NotInGroups(groups) => write!(f, "not in groups {}", groups.join(" ")),
            Self::Expiry(wanted) => write!(f, "expiry date differs, wanted {}", wanted.shown()),
            Self::AccessEnded(_) => f.write_str("expired on 1970-01-03, which marks a removed user"),
            Self::Password(_) => f.write_str("password differs"),
            Self::AuthorizedKeys(change) => write!(f, "authorized keys: {change}"),
        }
    }
}

impl Expiry {
    /// Older tools read a date in the local time zone, and store the day before it in New Zealand's summer.
    fn argument(&self) -> String {
        self.day.map(|day| day.to_string()).unwrap_or_default()
    }

    fn shown(&self) -> &str {
        if self.date.is_empty() { "never" } else { &self.date }
    }
}

impl Desired {
    /// Whether `/etc/shadow` has to be read.
    pub(super) fn needs_shadow(&self) -> bool {
        self.password.is_some() || self.expires.is_some()
    }

    /// Whether only root can compare everything.
    pub(super) fn needs_root(&self) -> bool {
        self.needs_shadow() || self.authorized_keys.is_some()
    }
}

impl UserDifference {
    pub(super) fn left_groups(&self) -> Option<Removals> {
        let Self::Groups { actual, wanted } = self else { return None };
        let items = actual.iter().filter(|group| !wanted.contains(group)).cloned().collect();
        Some(Removals { items, among: Some(actual.len()), ..Removals::default() })
    }

    /// Whether the repair changes files in the home directory.
    pub(super) fn changes_home(&self) -> bool {
        matches!(self, Self::Uid { .. } | Self::AuthorizedKeys(_))
    }

    /// What was done about it, for the report.
    pub(super) fn done_text(&self) -> String {
        match self {
            Self::Missing => "created".to_owned(),
            Self::Present => "removed".to_owned(),
            Self::Uid { wanted, .. } => format!("uid set to {wanted}"),
            Self::Group { wanted, .. } => format!("group set to {wanted}"),
            Self::Groups { wanted, .. } => format!("groups set to {}", join_or_none(wanted)),
            Self::Home { wanted, .. } => format!("homedir set to {}", wanted.display()),
            Self::Shell { wanted, .. } => format!("shell set to {}", wanted.display()),
            Self::Comment { wanted, .. } => format!("comment set to {wanted:?}"),
            Self::NotInGroups(groups) => format!("added to groups {}", groups.join(" ")),
            Self::Expiry(wanted) => format!("expiry date set to {}", wanted.shown()),
            Self::AccessEnded(None) => "expiry date removed".to_owned(),
            Self::AccessEnded(Some(_)) => "earlier expiry date restored".to_owned(),
            Self::Password(_) => "password set".to_owned(),
            Self::AuthorizedKeys(_) => "authorized keys set".to_owned(),
        }
    }
}

fn join_or_none(groups: &[String]) -> String {
    if groups.is_empty() { "none".to_owned() } else { groups.join(" ") }
}

/// Lists the differences of an existing user.
pub(super) fn differences(
    desired: &Desired,
    numbers: &GroupNumbers,
    user: &AccountUser,
    accounts: &Accounts,
) -> Vec<UserDifference> {
    let mut differences = Vec::new();
    let group_name = |gid: u32| accounts.group_name(gid).unwrap_or_else(|| gid.to_string());
    if let Some(wanted) = desired.uid.filter(|uid| *uid != user.uid) {
        differences.push(UserDifference::Uid { actual: user.uid, wanted });
    }
    if let Some(wanted) = numbers.primary.filter(|gid| *gid != user.gid) {
        differences.push(UserDifference::Group {
            actual: group_name(user.gid),
            wanted: desired.group.clone().unwrap_or_else(|| group_name(wanted)),
        });
    }
    if let Some(wanted) = &numbers.supplementary {
        // The primary group counts as membership, whether it lists the user or not.
        let primary = numbers.primary.unwrap_or(user.gid);
        let without_primary =
            |gids: &mut dyn Iterator<Item = u32>| -> BTreeSet<u32> { gids.filter(|gid| *gid != primary).collect() };
        // A former primary group may list the user too, who would then stay in it.
        let actual = without_primary(&mut user.groups.iter().copied().skip(1));
        let wanted = without_primary(&mut wanted.iter().copied());
        let names = |gids: BTreeSet<u32>| gids.into_iter().map(group_name).collect();
        if desired.append {
            let missing: BTreeSet<u32> = wanted.difference(&actual).copied().collect();
            if !missing.is_empty() {
                differences.push(UserDifference::NotInGroups(names(missing)));
            }
        } else if actual != wanted {
            differences.push(UserDifference::Groups { actual: names(actual), wanted: names(wanted) });
        }
    }
    let changed = |wanted: &Option<PathBuf>, actual: &Path| wanted.clone().filter(|wanted| wanted != actual);
    if let Some(wanted) = changed(&desired.home, &user.home) {
        differences.push(UserDifference::Home { actual: user.home.clone(), wanted });
    }
    if let Some(wanted) = changed(&desired.shell, &user.shell) {
        differences.push(UserDifference::Shell { actual: user.shell.clone(), wanted });
    }
    if let Some(wanted) = desired.comment.clone().filter(|wanted| *wanted != user.comment) {
        differences.push(UserDifference::Comment { actual: user.comment.clone(), wanted });
    }
    differences
}

/// The UID of a new user for whom the graph declares none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NewUid {
    Default,
    Exactly(u32),
    Above(u32),
}

/// The command that creates the user. `group_exists`: a group of that name exists, which useradd refuses to use
/// unasked.
pub(super) fn create_command(name: &str, desired: &Desired, group_exists: bool, new_uid: NewUid) -> AccountCommand {
    let mut command = add_uid(AccountCommand::new("useradd"), desired);
    command = match new_uid {
        NewUid::Default => command,
        NewUid::Exactly(uid) => command.arg("-u").arg(uid.to_string()),
        NewUid::Above(uid) => command.arg("-K").arg(format!("UID_MIN={}", uid + 1)),
    };
    let primary = primary_group(desired).or_else(|| group_exists.then(|| name.to_owned()));
    if let Some(primary) = primary {
        command = command.arg("-g").arg(primary);
    }
    if let Some(groups) = desired.groups.as_ref().filter(|groups| !groups.is_empty()) {
        command = command.arg("-G").arg(join_commas(groups));
    }
    if desired.system {
        command = command.arg("-r");
    }
    command = match creates_home(desired) {
        Some(true) => command.arg("-m"),
        Some(false) => command.arg("-M"),
        None => command,
    };
    if let Some(home) = &desired.home {
        command = command.arg("-d").arg(home);
    }
    if let Some(shell) = &desired.shell {
        command = command.arg("-s").arg(shell);
    }
    if let Some(comment) = &desired.comment {
        command = command.arg("-c").arg(comment);
    }
    if let Some(expires) = desired.expires.as_ref().filter(|expires| expires.day.is_some()) {
        command = command.arg("-e").arg(expires.argument());
    }
    command.arg("--").arg(name)
}

/// Whether a new user gets a home directory. `None` leaves that to `/etc/login.defs`.
pub(super) fn creates_home(desired: &Desired) -> Option<bool> {
    // A home directory that other users share exists already, and one that does not exist on purpose must not appear.
    let default = match &desired.home {
        Some(home) => Some(is_own_home(home)),
        None => desired.authorized_keys.as_ref().map(|_| true),
    };
    desired.create_home.or(default)
}

/// Whether a home directory belongs to one user. System users often have `/`, `/bin` or `/nonexistent`.
pub(super) fn is_own_home(home: &Path) -> bool {
    let path = home.as_os_str().as_encoded_bytes();
    let beside_usr = path.strip_prefix(b"/usr").unwrap_or(path);
    let is_nowhere = ["/nonexistent", "/dev", "/proc", "/sys"].iter().any(|above| home.starts_with(above));
    !is_nowhere && !is_shared_directory(path) && !is_shared_directory(beside_usr)
}

/// The command that repairs these differences of the account, and changes nothing else. `None`: there are only others.
pub(super) fn modify_command(name: &str, desired: &Desired, differences: &[UserDifference]) -> Option<AccountCommand> {
    let mut command = AccountCommand::new("usermod");
    let mut has_changes = false;
    for difference in differences {
        has_changes |= !matches!(difference, UserDifference::Password(_) | UserDifference::AuthorizedKeys(_));
        command = match difference {
            UserDifference::Missing
            | UserDifference::Present
            | UserDifference::Password(_)
            | UserDifference::AuthorizedKeys(_) => command,
            UserDifference::Uid { .. } => add_uid(command, desired),
            UserDifference::Group { wanted, .. } => {
                command.arg("-g").arg(primary_group(desired).unwrap_or_else(|| wanted.clone()))
            }
            UserDifference::Groups { .. } => command.arg("-G").arg(join_commas(desired.groups.iter().flatten())),
            UserDifference::Home { wanted, .. } => command.arg("-d").arg(wanted),
            UserDifference::Shell { wanted, .. } => command.arg("-s").arg(wanted),
            UserDifference::Comment { wanted, .. } => command.arg("-c").arg(wanted),
            UserDifference::NotInGroups(groups) => command.arg("-a").arg("-G").arg(join_commas(groups)),
            UserDifference::AccessEnded(day) => {
                command.arg("-e").arg(day.map_or_else(String::new, |day| day.to_string()))
            }
            UserDifference::Expiry(wanted) => command.arg("-e").arg(wanted.argument()),
        };
    }
    has_changes.then(|| command.arg("--").arg(name))
}

fn add_uid(command: AccountCommand, desired: &Desired) -> AccountCommand {
    match desired.uid {
        None => command,
        Some(uid) if desired.shared_uid => command.arg("-o").arg("-u").arg(uid.to_string()),
        Some(uid) => command.arg("-u").arg(uid.to_string()),
    }
}

pub(super) fn primary_group(desired: &Desired) -> Option<String> {
    desired.group.clone().or_else(|| desired.gid.map(|gid| gid.to_string()))
}

fn join_commas<'g>(groups: impl IntoIterator<Item = &'g String>) -> String {
    groups.into_iter().map(String::as_str).collect::<Vec<_>>().join(",")
}
