//! Looks up users and groups without NSS: a static program must not load plugins of another libc. Parses the account
//! files, and runs `getent` as a child process for names that the files lack.
//!
//! A name that the files have costs at most two `stat` calls. The files are parsed again only after they have changed.
//! A child process gets 5 seconds, and its output is bounded. This module must not know its callers or their purpose.

pub mod config_files;
pub mod database;
pub mod directory;
pub mod editing;
pub mod shadow;
pub mod sshd_config;
pub mod sudoers;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use mgmt_engine::resource::{Fault, ResourceWatch, Signal, StopSignal, Urgency};

use crate::system::accounts::database::AccountUser;
use crate::system::accounts::directory::{AccountName, DirectoryRecords};
use crate::system::accounts::editing::{
    ACCOUNT_FILES, AccountCommand, LOCK_RETRY_DELAY, LOCK_TIMEOUT, OWN_EVENTS_WINDOW, is_locked,
};
use crate::system::process::getent;
use crate::system::tools::ToolOutput;
use crate::system::watches::FileWatches;

use database::{AccountFile, FileVersion, GroupFile, GroupShadowFile, GroupUsers, PasswdFile};

impl Accounts {
    /// Watches the account files for a user or group. The programs rename, lock and unlock them; these events are
    /// merged.
    ///
    /// # Errors
    /// The paths cannot be watched.
    pub fn watch(&self, watches: &FileWatches, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let guards = ACCOUNT_FILES
            .iter()
            .map(|file| watches.watch_path(Path::new(file), signal))
            .collect::<Result<Vec<_>, _>>()?;
        Ok(ResourceWatch::Guard(Box::new(guards)))
    }

    /// Checks that this change has not just failed with the same users and groups. A failed program may still have opened
    /// the files for writing, which raises every watch on them. Trying again because of these events alone would never end.
    ///
    /// # Errors
    /// The change has just failed: returns the same fault again.
    pub fn check_not_just_failed(&self, command: &AccountCommand) -> Result<(), Fault> {
        let mut failures = self.recent_failures.lock();
        failures.retain(|failure| failure.at.elapsed() < OWN_EVENTS_WINDOW);
        match failures.iter().find(|failure| failure.command == *command) {
            Some(failure) if failure.files == self.file_versions() => Err(failure.fault.clone()),
            _ => Ok(()),
        }
    }

    /// `None` for a file that cannot be read: the check has failed for that reason already.
    fn file_versions(&self) -> [Option<FileVersion>; 2] {
        [self.users.version().ok(), self.groups.version().ok()]
    }

    fn record_failure(&self, command: &AccountCommand, fault: &Fault) {
        let (at, files) = (Instant::now(), self.file_versions());
        let mut failures = self.recent_failures.lock();
        failures.retain(|failure| failure.command != *command);
        failures.push(FailedCommand { at, command: command.clone(), fault: fault.clone(), files });
    }

    /// Runs the change, and returns its output. `explain` may turn an output into a fault with a better message.
    ///
    /// # Errors
    /// The program fails, is missing or hangs, the lock was held for too long, or `stop` was raised while waiting for
    /// the lock.
    pub async fn run_command(
        &self,
        command: &AccountCommand,
        stop: &StopSignal,
        explain: impl FnOnce(ToolOutput) -> Result<ToolOutput, Fault>,
    ) -> Result<ToolOutput, Fault> {
        let _one_at_a_time = self.command_lock.lock().await;
        let output = Self::run_when_unlocked(command, stop).await;
        // These answers include local groups.
        self.getent_cache.lock().retain(|(table, _), _| *table != GetentTable::Memberships);
        // The tools of shadow check first: the syntax, each value, and whether a name or number is unknown or in use.
        let is_refused = output.as_ref().is_ok_and(|output| matches!(output.status.code(), Some(2..=4 | 6 | 8 | 9)));
        output
            .and_then(explain)
            .and_then(|output| output.require_success(command.program))
            .map_err(|fault| fault.untouched_if(is_refused))
            .inspect_err(|fault| self.record_failure(command, fault))
    }

    /// Tries again while another process locks the files.
    async fn run_when_unlocked(command: &AccountCommand, stop: &StopSignal) -> Result<ToolOutput, Fault> {
        let start = Instant::now();
        loop {
            let output = command.tool().run().await?;
            if output.status.success() || !is_locked(&output) {
                return Ok(output);
            }
            if start.elapsed() >= LOCK_TIMEOUT {
                let why = format!(
                    "the account files have been locked for {} s by another process (vipw?): {}",
                    LOCK_TIMEOUT.as_secs(),
                    output.last_lines()
                );
                return Err(Fault::new(why));
            }
            tracing::debug!("{} is waiting for the lock on the account files", command.program);
            tokio::select! {
                biased;
                () = stop.wait_for(Urgency::Cancel) => {
                    return Err(Fault::new("stopped while waiting for the lock on the account files"));
                }
                () = sleep(LOCK_RETRY_DELAY) => {}
            }
        }
    }
}

/// A directory service that takes longer than this counts as broken.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an unknown name counts as unknown before `getent` runs again.
const NOT_FOUND_TTL: Duration = Duration::from_secs(3);
/// How long an answer of `getent` is cached: directory services change seldom, and a re-check must be quick.
const FOUND_TTL: Duration = Duration::from_secs(60);
/// Maximum number of cached answers of `getent`. A full cache is emptied.
const CACHED_ANSWERS_MAX: usize = 4096;

/// Looks up users and groups. A text of digits only is always a number, never a name.
#[derive(Debug)]
pub struct Accounts {
    users: AccountFile<PasswdFile>,
    groups: AccountFile<GroupFile>,
    group_shadows: AccountFile<GroupShadowFile>,
    /// `None`: only the account files are searched.
    getent: Option<PathBuf>,
    /// Held while a program changes the account files: a second program would only wait for the lock of the first.
    command_lock: tokio::sync::Mutex<()>,
    /// Changes that have just failed. Kept for 2 seconds.
    recent_failures: Mutex<Vec<FailedCommand>>,
    /// Cached answers of `getent` by table and key, each with its time. `None` means that there is no such account.
    getent_cache: Mutex<GetentCache>,
    /// The accounts that only `getent` has known.
    pub directory_records: DirectoryRecords,
}

#[derive(Debug)]
struct FailedCommand {
    at: Instant,
    command: AccountCommand,
    fault: Fault,
    /// The files of users and groups after the failure.
    files: [Option<FileVersion>; 2],
}

type GetentCache = BTreeMap<(GetentTable, String), (Instant, Option<String>)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum GetentTable {
    Users,
    Groups,
    /// The groups of a user. An answer holds the user's name, then group numbers.
    Memberships,
}

impl GetentTable {
    const fn getent_name(self) -> &'static str {
        match self {
            Self::Users => "passwd",
            Self::Groups => "group",
            Self::Memberships => "initgroups",
        }
    }
}

impl Default for Accounts {
    fn default() -> Self {
        Self::new()
    }
}

impl Accounts {
    /// The accounts of this machine.
    pub fn new() -> Self {
        Self { getent: getent::find(), ..Self::with_root(Path::new("/")) }
    }

    /// The same, with a record of the accounts that come from a directory service.
    pub fn with_records(directory_records: DirectoryRecords) -> Self {
        Self { directory_records, ..Self::new() }
    }

    /// The accounts in `etc` below another root directory, without `getent`.
    pub fn with_root(root: &Path) -> Self {
        Self {
            users: AccountFile::new(root.join("etc/passwd")),
            groups: AccountFile::new(root.join("etc/group")),
            group_shadows: AccountFile::new(root.join("etc/gshadow")),
            getent: None,
            command_lock: tokio::sync::Mutex::default(),
            recent_failures: Mutex::default(),
            getent_cache: Mutex::default(),
            directory_records: DirectoryRecords::None,
        }
    }

    /// A user's number. May block on a child process, so it must not run on the engine's worker threads.
    ///
    /// # Errors
    /// The user is unknown, or cannot be looked up.
    pub fn uid(&self, name_or_number: &str) -> Result<u32, Fault> {
        match self.cached_uid(name_or_number)? {
            Some(uid) => Ok(uid),
            None => Ok(self.user(name_or_number)?.uid),
        }
    }

    /// A group's number. May block on a child process, so it must not run on the engine's worker threads.
    ///
    /// # Errors
    /// The group is unknown, or cannot be looked up.
    pub fn gid(&self, name_or_number: &str) -> Result<u32, Fault> {
        if let Some(gid) = self.cached_gid(name_or_number)? {
            return Ok(gid);
        }
        gid_in_answer(name_or_number, self.getent_line(GetentTable::Groups, name_or_number)?)
    }

    /// A user's number, if the files or a cached answer have it. `None` means that [`Accounts::uid`] would start a
    /// child.
    ///
    /// # Errors
    /// A file cannot be read, or a cached answer says that the user does not exist.
    pub fn cached_uid(&self, name_or_number: &str) -> Result<Option<u32>, Fault> {
        if let Some(number) = parse_id(name_or_number)? {
            return Ok(Some(number));
        }
        if let Some(user) = self.users.read()?.by_name.get(name_or_number) {
            return Ok(Some(user.uid));
        }
        let Some(answer) = self.cached_answer(GetentTable::Users, name_or_number) else { return Ok(None) };
        Ok(Some(user_in_answer(name_or_number, answer)?.uid))
    }

    /// A group's number, if the files or a cached answer have it. `None` means that [`Accounts::gid`] would start a
    /// child.
    ///
    /// # Errors
    /// A file cannot be read, or a cached answer says that the group does not exist.
    pub fn cached_gid(&self, name_or_number: &str) -> Result<Option<u32>, Fault> {
        if let Some(number) = parse_id(name_or_number)? {
            return Ok(Some(number));
        }
        if let Some(group) = self.groups.read()?.by_name.get(name_or_number) {
            return Ok(Some(group.gid));
        }
        let Some(answer) = self.cached_answer(GetentTable::Groups, name_or_number) else { return Ok(None) };
        gid_in_answer(name_or_number, answer).map(Some)
    }

    /// A user with all its groups. May block on a child process, so it must not run on the engine's worker threads.
    ///
    /// # Errors
    /// The user is unknown, or cannot be looked up.
    pub fn user(&self, name_or_number: &str) -> Result<AccountUser, Fault> {
        let users = self.users.read()?;
        let known_user = match parse_id(name_or_number)? {
            Some(uid) => users.name_of.get(&uid).and_then(|name| users.by_name.get(name)).cloned(),
            None => users.by_name.get(name_or_number).cloned(),
        };
        let is_local = known_user.is_some();
        let mut user = match known_user {
            Some(user) => user,
            None => user_in_answer(name_or_number, self.getent_line(GetentTable::Users, name_or_number)?)?,
        };
        let mut others = self.memberships(&user, is_local)?;
        user.groups.push(user.gid);
        others.retain(|gid| *gid != user.gid);
        others.sort_unstable();
        others.dedup();
        user.groups.extend(others);
        Ok(user)
    }

    /// Numbers of the groups that list this user. If the account files do not have the user (`is_local` is false), the
    /// directory service is asked as well.
    fn memberships(&self, user: &AccountUser, is_local: bool) -> Result<Vec<u32>, Fault> {
        let groups = self.groups.read()?;
        let groups_of_user = groups.by_name.values().filter(|group| group.members.contains(&user.name));
        let mut gids: Vec<u32> = groups_of_user.map(|group| group.gid).collect();
        if !is_local && let Some(line) = self.getent_line(GetentTable::Memberships, &user.name)? {
            gids.extend(line.split_ascii_whitespace().skip(1).filter_map(|number| number.parse::<u32>().ok()));
        }
        Ok(gids)
    }

    /// A user from the machine's own files, with the groups that list it there. The primary group may thus come twice.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn local_user(&self, name: &str) -> Result<Option<AccountUser>, Fault> {
        self.users.read()?.by_name.get(name).map(|user| self.with_local_groups(user.clone())).transpose()
    }

    /// The names of the groups in the machine's own files that list this user, who may come from anywhere.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn local_groups_of(&self, user: &str) -> Result<Vec<String>, Fault> {
        let groups = self.groups.read()?;
        let listing = groups.by_name.values().filter(|group| group.members.iter().any(|member| member == user));
        Ok(listing.map(|group| group.name.clone()).collect())
    }

    fn with_local_groups(&self, mut user: AccountUser) -> Result<AccountUser, Fault> {
        let mut others = self.memberships(&user, true)?;
        others.sort_unstable();
        others.dedup();
        user.groups.push(user.gid);
        user.groups.extend(others);
        Ok(user)
    }

    /// The names of all users in the machine's own files.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn local_user_names(&self) -> Result<Vec<String>, Fault> {
        Ok(self.users.read()?.by_name.keys().cloned().collect())
    }

    /// The number of a group from the machine's own files.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn local_group(&self, name: &str) -> Result<Option<u32>, Fault> {
        Ok(self.groups.read()?.by_name.get(name).map(|group| group.gid))
    }

    /// The name and the users of each line of `/etc/group` with this number. A repeated name comes after its first line.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn local_group_users(&self, gid: u32) -> Result<Vec<(String, GroupUsers)>, Fault> {
        let (groups, shadows) = (self.groups.read()?, self.group_shadows.read()?);
        let lines = groups.by_name.values().chain(&groups.repeated).filter(|group| group.gid == gid).map(|group| {
            let mut users = shadows.by_name.get(&group.name).cloned().unwrap_or_default();
            users.members.extend(group.members.iter().cloned());
            (group.name.clone(), users)
        });
        Ok(lines.collect())
    }

    /// The users in the machine's own files that have this primary group.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn local_users_with_primary_group(&self, gid: u32) -> Result<Vec<String>, Fault> {
        Ok(self.users.read()?.by_name.values().filter(|user| user.gid == gid).map(|user| user.name.clone()).collect())
    }

    /// Looks up a user that the account files lack in the directory service. Its groups are those of a
    /// [local user](Self::local_user). May block on a child process, so it must not run on the engine's worker threads.
    ///
    /// # Errors
    /// The user cannot be looked up.
    pub fn remote_user(&self, name: &str) -> Result<Option<AccountUser>, Fault> {
        let Some(line) = self.getent_line(GetentTable::Users, name)?.filter(|line| !is_dynamic(line)) else {
            return Ok(None);
        };
        let user = database::parse_user(&line).ok_or_else(|| unparsable_answer(GetentTable::Users, &line))?;
        self.with_local_groups(user).map(Some)
    }

    /// Looks up the number of a group that the account files lack in the directory service. May block on a child
    /// process, so it must not run on the engine's worker threads.
    ///
    /// # Errors
    /// The group cannot be looked up.
    pub fn remote_group(&self, name: &str) -> Result<Option<u32>, Fault> {
        let Some(line) = self.getent_line(GetentTable::Groups, name)?.filter(|line| !is_dynamic(line)) else {
            return Ok(None);
        };
        database::parse_group(&line)
            .map(|group| Some(group.gid))
            .ok_or_else(|| unparsable_answer(GetentTable::Groups, &line))
    }

    /// The name of a user in the account file, for messages.
    pub fn user_name(&self, uid: u32) -> Option<String> {
        self.users.read().ok()?.name_of.get(&uid).cloned()
    }

    /// The name of a group in the account file, for messages.
    pub fn group_name(&self, gid: u32) -> Option<String> {
        self.groups.read().ok()?.name_of.get(&gid).cloned()
    }

    /// Returns a fresh cached answer, or runs `getent`.
    fn getent_line(&self, table: GetentTable, key: &str) -> Result<Option<String>, Fault> {
        if let Some(answer) = self.cached_answer(table, key) {
            return Ok(answer);
        }
        let answer = match &self.getent {
            Some(program) => getent::run_getent(program, table.getent_name(), key, ANSWER_TIMEOUT)?,
            None => None,
        };
        let answer = answer.and_then(|lines| lines.lines().next().map(str::to_owned));
        if let Some((name, _)) = answer.as_ref().filter(|line| !is_dynamic(line)).and_then(|line| line.split_once(':'))
        {
            // A directory may ignore case, or add a domain.
            for name in [name, key].into_iter().filter(|name| parse_id(name) == Ok(None)) {
                self.record_directory_account(table, name)?;
            }
        }
        let mut answers = self.getent_cache.lock();
        if answers.len() >= CACHED_ANSWERS_MAX {
            answers.clear();
        }
        answers.insert((table, key.to_owned()), (Instant::now(), answer.clone()));
        Ok(answer)
    }

    /// Records an account that `getent` has found, unless it was added to the files meanwhile.
    fn record_directory_account(&self, table: GetentTable, name: &str) -> Result<(), Fault> {
        let account = match table {
            GetentTable::Users if !self.users.read()?.by_name.contains_key(name) => AccountName::User(name),
            GetentTable::Groups if self.local_group(name)?.is_none() => AccountName::Group(name),
            _ => return Ok(()),
        };
        self.directory_records.add(account);
        Ok(())
    }

    /// A cached answer of `getent` that is still fresh. Without `getent`, a name that the files lack does not exist.
    fn cached_answer(&self, table: GetentTable, key: &str) -> Option<Option<String>> {
        if self.getent.is_none() {
            return Some(None);
        }
        let answers = self.getent_cache.lock();
        let (answered_at, answer) = answers.get(&(table, key.to_owned()))?;
        let ttl = if answer.is_some() { FOUND_TTL } else { NOT_FOUND_TTL };
        (answered_at.elapsed() < ttl).then(|| answer.clone())
    }
}

/// Whether an answer of `getent` is about a systemd `DynamicUser=`, which lasts only as long as its service runs.
fn is_dynamic(line: &str) -> bool {
    let id = line.split(':').nth(2).and_then(|id| id.parse::<u32>().ok());
    id.is_some_and(|id| Path::new(&format!("/run/systemd/dynamic-uid/{id}")).exists())
}

fn user_in_answer(name: &str, answer: Option<String>) -> Result<AccountUser, Fault> {
    let line = answer.ok_or_else(|| Fault::missing(format!("user {name} does not exist")))?;
    database::parse_user(&line).ok_or_else(|| unparsable_answer(GetentTable::Users, &line))
}

fn gid_in_answer(name: &str, answer: Option<String>) -> Result<u32, Fault> {
    let line = answer.ok_or_else(|| Fault::missing(format!("group {name} does not exist")))?;
    Ok(database::parse_group(&line).ok_or_else(|| unparsable_answer(GetentTable::Groups, &line))?.gid)
}

fn unparsable_answer(table: GetentTable, line: &str) -> Fault {
    Fault::new(format!("cannot parse the output of getent {}: {line:?}", table.getent_name()))
}

/// The number that a text of digits stands for; `None` for a name.
fn parse_id(text: &str) -> Result<Option<u32>, Fault> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(None);
    }
    // chown takes the largest number as "unchanged", so no account can have it.
    match text.parse::<u32>() {
        Ok(number) if number != u32::MAX => Ok(Some(number)),
        _ => Err(Fault::new(format!("{text} is not a user or group number"))),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn accounts(passwd: &str, group: &str) -> (tempfile::TempDir, Accounts) {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("etc")).unwrap();
        fs::write(root.path().join("etc/passwd"), passwd).unwrap();
        fs::write(root.path().join("etc/group"), group).unwrap();
        let accounts = Accounts::with_root(root.path());
        (root, accounts)
    }

    #[test]
    fn names_and_numbers_are_found() {
        let (_root, accounts) = accounts(
            "root:x:0:0:root:/root:/bin/sh\n# comment\nweb:x:33:34::/var/www:\nbroken:x:no:1::/:/bin/sh\n",
            "root:x:0:\nwww:x:34:other\nlogs:x:50:other,web\nadm:x:4:web\n",
        );
        assert_eq!(accounts.uid("web"), Ok(33));
        assert_eq!(accounts.uid("4711"), Ok(4711));
        assert_eq!(accounts.gid("logs"), Ok(50));
        assert_eq!(accounts.uid("nobody-here").unwrap_err().to_string(), "user nobody-here does not exist");
        assert_eq!(accounts.gid("nobody-here").unwrap_err().to_string(), "group nobody-here does not exist");
        assert!(accounts.uid("broken").is_err());
        assert!(accounts.uid("4294967295").is_err(), "chown takes this number as \"unchanged\"");
        assert!(accounts.uid("99999999999").is_err());
        assert_eq!(accounts.user_name(33).as_deref(), Some("web"));
        assert_eq!(accounts.group_name(4).as_deref(), Some("adm"));
        assert_eq!(accounts.user_name(7), None);
        let web = accounts.user("33").unwrap();
        assert_eq!((web.name.as_str(), web.groups.as_slice()), ("web", [34, 4, 50].as_slice()));
        assert_eq!(web.shell, Path::new("/bin/sh"), "an empty shell means this one");
    }

    #[test]
    fn a_changed_file_is_read_again() {
        let (root, accounts) = accounts("", "");
        assert!(accounts.uid("new").is_err());
        fs::write(root.path().join("etc/passwd"), "new:x:5:5::/:/bin/sh\n").unwrap();
        assert_eq!(accounts.uid("new"), Ok(5));
    }

    #[test]
    fn a_missing_file_has_no_accounts() {
        let root = tempfile::tempdir().unwrap();
        let accounts = Accounts::with_root(root.path());
        assert!(accounts.uid("root").is_err());
        assert_eq!(accounts.uid("0"), Ok(0));
    }

    #[test]
    fn a_cached_answer_starts_no_child() {
        let (root, accounts) = accounts("", "");
        let accounts = Accounts { getent: Some(root.path().join("none")), ..accounts };
        let line = Some("ldap:*:7:8::/:/bin/sh".to_owned());
        accounts.getent_cache.lock().insert((GetentTable::Users, "ldap".to_owned()), (Instant::now(), line));
        // Its groups are not cached, and asking for them would fail here.
        assert_eq!(accounts.cached_uid("ldap"), Ok(Some(7)));
    }

    #[test]
    fn an_account_that_only_getent_knows_is_recorded_unless_nothing_may_be_written() {
        let root = tempfile::tempdir().unwrap();
        let state = || crate::system::saved_state::SavedState::new(root.path().join("memory"));
        let (user, group) = (AccountName::User("root"), AccountName::Group("root"));
        let with = |directory_records| Accounts {
            getent: getent::find(),
            directory_records,
            ..Accounts::with_root(root.path())
        };
        let (plan, run) = (with(DirectoryRecords::ReadOnly(state())), with(DirectoryRecords::Writable(state())));
        plan.uid("root").unwrap();
        assert_eq!(plan.directory_records.contains(user), Ok(false));
        run.user("0").unwrap();
        assert_eq!([user, group].map(|it| plan.directory_records.contains(it).unwrap()), [true, false]);
        run.directory_records.remove(user).unwrap();
        assert_eq!(plan.directory_records.contains(user), Ok(false));
    }

    #[test]
    fn getent_is_used_for_names_that_the_files_lack() {
        let getent = getent::find().expect("getent is part of the C library");
        let root = tempfile::tempdir().unwrap();
        let accounts = Accounts { getent: Some(getent), ..Accounts::with_root(root.path()) };
        assert_eq!(accounts.cached_uid("root"), Ok(None), "this would start a child");
        assert_eq!(accounts.uid("root"), Ok(0));
        assert_eq!(accounts.cached_uid("root"), Ok(Some(0)), "the answer is kept");
        assert_eq!(accounts.gid("root"), Ok(0));
        assert!(accounts.uid("nobody-of-this-name").is_err());
        assert!(accounts.cached_uid("nobody-of-this-name").is_err(), "so is a negative one");
    }
}
