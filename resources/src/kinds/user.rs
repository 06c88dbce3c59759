//! The `user` kind: a user in the machine's own account files, with its number, groups, home directory and shell.
//!
//! Only parameters that are given are managed. One run of useradd or usermod makes all changes in the account files, so
//! that they are complete or absent. Password and keys follow. A user is never removed by force.

mod authorized_keys;
mod compare;
mod creation;
mod declaration;
mod key_files;
mod memberships;
pub(crate) mod objects;
mod password;
mod public_key;
mod ssh_directory;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use mgmt_engine::reason::Reason;
use mgmt_engine::resource::{
    self, Applied, ApplyContext, CheckContext, CheckResult, Fault, IdAllocation, PackageOverlap, PlannedEffect,
    Purpose, Removals, RepairTarget, ReportedOnly, Resource, ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::HostRef;
use mgmt_host::gates::{links, rights};
use mgmt_host::safety::removals::RemovalOwner;
use mgmt_host::system::accounts::database::AccountUser;
use mgmt_host::system::accounts::directory::AccountName;
use mgmt_host::system::accounts::editing::{self, AccountCommand};
use mgmt_host::system::accounts::shadow::{self, SHADOW_FILE};
use mgmt_host::system::accounts::sshd_config;
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::tools::ToolOutput;
use mgmt_host::system::watches::{FileWatchGuard, FileWatches};
use parking_lot::Mutex;

use crate::kinds::common::directory_accounts::wait_for_directory;
use crate::kinds::user::compare::Desired;
use crate::uncompared::Uncompared;

use compare::{GroupNumbers, UserDifference};
use key_files::KeyFiles;

pub use authorized_keys::fingerprint_and_comment;
pub use compare::ACCESS_ENDED_DAY;
pub use declaration::INFO;

/// The exit status of usermod and userdel if the user is logged in or has running processes.
const EXIT_USER_IN_USE: i32 = 8;

#[derive(Debug, Clone, PartialEq)]
struct User {
    name: String,
    wanted: WantedUser,
    /// Only its own `meta.removals` counts. The limit of the service must not keep a user in a group.
    owner: RemovalOwner,
    host: HostRef,
    keys_watch: Uncompared<KeysWatch>,
}

/// Leads to the subscription of the resource's watch, which ends with the watch.
#[derive(Debug, Clone, Default)]
struct KeysWatch(Arc<Mutex<Weak<KeysSubscription>>>);

/// Follows the files with the keys. Their paths are known only when the user exists.
#[derive(Debug)]
struct KeysSubscription {
    signal: Signal,
    watched: Mutex<Option<(BTreeSet<PathBuf>, Vec<FileWatchGuard>)>>,
}

impl KeysWatch {
    /// Starts a subscription, which lasts as long as the returned value.
    fn subscribe(&self, signal: &Signal) -> Arc<KeysSubscription> {
        let subscription = Arc::new(KeysSubscription { signal: signal.clone(), watched: Mutex::default() });
        *self.0.lock() = Arc::downgrade(&subscription);
        subscription
    }

    /// Watches exactly these files.
    fn follow(&self, paths: BTreeSet<PathBuf>, watches: &FileWatches) -> Result<(), Fault> {
        let subscription = self.0.lock().upgrade();
        let Some(subscription) = subscription else { return Ok(()) };
        let mut watched = subscription.watched.lock();
        if watched.as_ref().is_none_or(|(watched, _)| *watched != paths) {
            let guards = paths.iter().map(|path| watches.watch_path(path, &subscription.signal));
            let guards = guards.collect::<Result<_, _>>()?;
            *watched = Some((paths, guards));
        }
        Ok(())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum WantedUser {
    Exists(Box<Desired>),
    Absent,
}

/// The differences, and the commands that repair them. SSH keys need no command, because mgmt writes their file itself.
#[derive(Debug, Default)]
struct Drift {
    differences: Vec<UserDifference>,
    commands: Vec<AccountCommand>,
    /// The new accounts, and the effects on the home directory.
    effects: Vec<(PathBuf, PlannedEffect)>,
    /// Whether the graph gives the number. Such a user is created at once, before a package chooses another one.
    has_uid: bool,
    /// In a plan: the file of keys, if it changes or ends with the user.
    keys: Option<Box<resource::ContentChange>>,
    left_groups: Option<Removals>,
    directory_user: Option<AccountUser>,
}

impl fmt::Display for Drift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let differences: Vec<String> = self.differences.iter().map(UserDifference::to_string).collect();
        f.write_str(&differences.join(", "))
    }
}

impl resource::Drift for Drift {
    fn removals(&self) -> Option<&Removals> {
        self.left_groups.as_ref()
    }

    fn target(&self) -> RepairTarget {
        RepairTarget::Fixed
    }

    fn is_restorable(&self) -> bool {
        use UserDifference::{AuthorizedKeys, Groups, NotInGroups};
        self.differences
            .iter()
            .all(|difference| matches!(difference, Groups { .. } | NotInGroups(_) | AuthorizedKeys(_)))
    }

    fn lists_ssh_keys(&self) -> bool {
        true
    }

    fn content_change(&self) -> Option<resource::ContentChange> {
        self.keys.as_deref().cloned()
    }

    fn package_overlap(&self) -> PackageOverlap {
        match self.differences.as_slice() {
            [UserDifference::Missing] if self.has_uid => PackageOverlap::None,
            [UserDifference::Missing] => PackageOverlap::Creates,
            [UserDifference::Present] => PackageOverlap::ChangesOptional,
            _ => PackageOverlap::ChangesRequired,
        }
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        [editing::planned_effects(), self.effects.clone()].concat()
    }
}

impl Resource for User {
    type Drift = Drift;

    fn traits(&self) -> ResourceTraits {
        let id_allocation = match &self.wanted {
            WantedUser::Exists(desired) => Some(IdAllocation::of(desired.uid)),
            WantedUser::Absent => None,
        };
        ResourceTraits { id_allocation, ..ResourceTraits::DEFAULT }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let accounts = self.host.accounts.watch(&self.host.watches, signal)?;
        let WantedUser::Exists(desired) = &self.wanted else { return Ok(accounts) };
        let keys = desired.authorized_keys.as_ref().map(|_| self.keys_watch.subscribe(signal));
        let shadow = desired.needs_shadow().then(|| self.host.watches.watch_path(Path::new(SHADOW_FILE), signal));
        let sshd_files = [sshd_config::MAIN_FILE, sshd_config::DROP_IN_DIRECTORY].map(|it| self.host.machine.path(it));
        let sshd = sshd_files.iter().filter(|_| keys.is_some() && rights::is_root());
        let sshd = sshd.map(|path| self.host.watches.watch_tree(path, signal)).collect::<Result<Vec<_>, _>>()?;
        Ok(ResourceWatch::Guard(Box::new((accounts, keys, shadow.transpose()?, sshd))))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<Drift>, Fault> {
        let present = self.host.accounts.local_user(&self.name)?;
        let planned_keys = |wanted| {
            let is_plan = context.purpose != resource::Purpose::Converge;
            is_plan.then(|| ssh_directory::planned_change(present.as_ref(), wanted))?.map(Box::new)
        };
        let desired = match (&self.wanted, &present) {
            (WantedUser::Absent, None) => return self.check_in_no_local_group(),
            (WantedUser::Absent, Some(_)) => {
                let commands = vec![AccountCommand::new("userdel").arg("--").arg(&self.name)];
                let differences = vec![UserDifference::Present];
                return match self.drifted(Drift { differences, commands, keys: planned_keys(None), ..Drift::default() })
                {
                    Err(fault) if fault.reason() == Reason::InUse && !self.is_disabled().await? => {
                        Err(fault.with_reason(Reason::Failed))
                    }
                    result => result,
                };
            }
            (WantedUser::Exists(desired), _) => desired,
        };
        if present.is_none() {
            if let Some(user) = self.directory_user().await? {
                return self.check_directory_user(desired, &user, context).await;
            }
            if let Some(wait) =
                wait_for_directory(&self.new_accounts(desired).await?, &self.owner, context, &self.host)?
            {
                return Ok(wait);
            }
        }
        let mut differences = match (self.group_numbers(desired).await, &present) {
            (Ok(numbers), Some(user)) => compare::differences(desired, &numbers, user, &self.host.accounts),
            (Ok(_), None) => vec![UserDifference::Missing],
            (Err(_), None) if self.would_be_created(desired, context) => vec![UserDifference::Missing],
            (Err(fault), _) => return editing::fail_or_unknown(context, fault),
        };
        if let Some(user) = present.as_ref().filter(|_| desired.needs_root()) {
            if let Some(why) = self.private_obstacle(context, user)? {
                return Ok(CheckResult::Unknown(why));
            }
            let moves = differences.iter().any(|found| matches!(found, UserDifference::Home { .. }));
            differences.extend(self.private_differences(desired, user, moves).await?);
        }
        if present.is_some() && desired.expires.is_none() && self.has_access_ended().await? {
            differences.push(UserDifference::AccessEnded(objects::earlier_expiry(&self.name, &self.host)?));
        }
        if let Some(user) = &present
            && (context.is_unfinished || context.has_failed)
        {
            differences.extend(self.rest_of_creation(desired, user).await?);
        }
        if let Some(user) = present.as_ref().filter(|_| differences.is_empty()) {
            return self.without_drift(user).await;
        }
        if let Err(fault) = self.check_uid_free(desired, &differences) {
            return editing::fail_or_unknown(context, fault);
        }
        let keys = desired.authorized_keys.as_ref().and_then(|keys| planned_keys(Some(keys)));
        self.drifted(Drift { keys, ..self.plan_repair(desired, differences, present, context)? })
    }

    async fn apply(&self, drift: Drift, context: &ApplyContext) -> Result<Applied, Fault> {
        let accounts = &self.host.accounts;
        for (number, command) in drift.commands.iter().enumerate() {
            let output = accounts.run_command(command, &context.stop, |output| self.check_not_in_use(output)).await;
            let output = match output {
                Err(fault) if self.wanted == WantedUser::Absent => return Err(self.end_access(fault, context).await?),
                output => output.map_err(|fault| fault.after_change(number > 0))?,
            };
            tracing::debug!("user {}: {}", self.name, output.last_lines());
        }
        if drift
            .differences
            .iter()
            .any(|it| matches!(it, UserDifference::AccessEnded(Some(_)) | UserDifference::Present))
        {
            objects::keep_earlier_expiry(&self.name, None, &self.host)?;
        }
        let user = accounts.local_user(&self.name)?.or(drift.directory_user);
        if let (Some(user), WantedUser::Exists(desired)) = (&user, &self.wanted)
            && let Some(keys) = desired.authorized_keys.clone()
        {
            let (user, host, cause) = (user.clone(), self.host.clone(), context.cause);
            run_blocking(move || ssh_directory::write(&user, &keys, &host.safety, cause)).await??;
        }
        let done = match (drift.differences.as_slice(), &user) {
            ([UserDifference::Missing], Some(user)) => {
                accounts.directory_records.remove(AccountName::User(&self.name))?;
                if accounts.local_group(&self.name)?.is_some() {
                    accounts.directory_records.remove(AccountName::Group(&self.name))?;
                }
                format!("created, uid {}", user.uid)
            }
            ([UserDifference::Missing], None) => {
                return Err(Fault::new("it was created, but another process removed it again"));
            }
            ([UserDifference::Present], _) => "removed".to_owned(),
            (differences, _) => differences.iter().map(UserDifference::done_text).collect::<Vec<_>>().join(", "),
        };
        let Some(user) = user else { return Ok(Applied::changed(done)) };
        Ok(match self.remaining_problem(&user).await? {
            None => Applied::changed(done),
            Some((severity, why)) => Applied::reported_only(severity, why, Some(done)),
        })
    }
}

impl User {
    /// Reports a drift, unless its repair cannot run or has just failed.
    fn drifted(&self, drift: Drift) -> Result<CheckResult<Drift>, Fault> {
        for command in &drift.commands {
            command.check_runnable()?;
            self.host.accounts.check_not_just_failed(command)?;
        }
        Ok(CheckResult::Drifted(drift))
    }

    async fn without_drift(&self, user: &AccountUser) -> Result<CheckResult<Drift>, Fault> {
        let problem = self.remaining_problem(user).await?;
        Ok(problem.map_or(CheckResult::Converged, |(severity, why)| CheckResult::reported_only(severity, why)))
    }

    /// Why the user's access is not as declared, whatever is repaired.
    async fn remaining_problem(&self, user: &AccountUser) -> Result<Option<(ReportedOnly, String)>, Fault> {
        if let Some(why) = self.obstacle_to_login().await? {
            return Ok(Some((ReportedOnly::Error, why)));
        }
        let WantedUser::Exists(desired) = &self.wanted else { return Ok(None) };
        let Some(keys) = desired.authorized_keys.clone() else { return Ok(None) };
        let (user, host) = (user.clone(), self.host.clone());
        let problem = run_blocking(move || KeyFiles::of(&user, &host)?.problem(&user, &keys)).await?;
        Ok(problem.map(|why| (ReportedOnly::Warning, why)))
    }

    /// Compares a user of a directory service. Only its local groups and its keys can be repaired.
    async fn check_directory_user(
        &self,
        desired: &Desired,
        user: &AccountUser,
        context: &CheckContext,
    ) -> Result<CheckResult<Drift>, Fault> {
        if desired.needs_shadow() {
            return Err(Fault::new("it is in a directory service, so its password and expiry date are managed there"));
        }
        let (host, name, desired) = (self.host.clone(), user.name.clone(), desired.clone());
        let desired =
            &run_blocking(move || memberships::without_directory_groups(&name, desired, &host.accounts)).await??;
        let differences = match self.group_numbers(desired).await {
            Ok(numbers) => compare::differences(desired, &numbers, user, &self.host.accounts),
            Err(fault) => return editing::fail_or_unknown(context, fault),
        };
        let mut drift = self.local_groups_drift(&user.name, differences)?;
        if let Some(keys) = &desired.authorized_keys {
            if let Some(why) = self.private_obstacle(context, user)? {
                return Ok(CheckResult::Unknown(why));
            }
            drift.differences.extend(self.private_differences(desired, user, false).await?);
            if context.purpose != Purpose::Converge {
                drift.keys = ssh_directory::planned_change(Some(user), Some(keys)).map(Box::new);
            }
        }
        if drift.differences.is_empty() {
            return self.without_drift(user).await;
        }
        self.drifted(Drift { directory_user: Some(user.clone()), ..drift })
    }

    /// `/etc/group` may list a user that `/etc/passwd` lacks. That grants access whenever a directory knows the name.
    fn check_in_no_local_group(&self) -> Result<CheckResult<Drift>, Fault> {
        let actual = self.host.accounts.local_groups_of(&self.name)?;
        if actual.is_empty() {
            return Ok(CheckResult::Converged);
        }
        self.drifted(self.local_groups_drift(&self.name, vec![UserDifference::Groups { actual, wanted: Vec::new() }])?)
    }

    /// The drift of a user that `/etc/passwd` lacks. `name` is spelled as in the directory.
    fn local_groups_drift(&self, name: &str, differences: Vec<UserDifference>) -> Result<Drift, Fault> {
        let (commands, left_groups) = (memberships::commands(name, &differences), self.left_groups(&differences));
        let drift = Drift { differences, left_groups, ..Drift::default() };
        match commands {
            Some(commands) => Ok(Drift { commands, ..drift }),
            None => Err(Fault::new(format!("it is in a directory service, which mgmt does not change: {drift}"))),
        }
    }

    /// What is left to do after a creation that failed halfway. Later checks compare neither of these two things.
    async fn rest_of_creation(&self, desired: &Desired, user: &AccountUser) -> Result<Option<UserDifference>, Fault> {
        let lacks_home = compare::creates_home(desired) == Some(true) && !user.home.exists();
        if !lacks_home && desired.initial_password.is_none() {
            return Ok(None);
        }
        let name = self.name.clone();
        let entry = run_blocking(move || shadow::read_entry(Path::new(SHADOW_FILE), &name)).await??;
        let is_as_useradd_left_it = entry.is_some_and(|entry| ["!", "!!"].contains(&entry.password.reveal()));
        match (is_as_useradd_left_it, lacks_home) {
            (false, _) => Ok(None),
            (true, false) => Ok(desired.initial_password.clone().map(UserDifference::Password)),
            (true, true) => Err(Fault::new(format!(
                "the account exists, but its home directory {} was not created. Fix the cause, and run \
                 `mkhomedir_helper {}`, or set `create_home: false`",
                user.home.display(),
                self.name
            ))),
        }
    }

    /// The missing user, and its own group if useradd would create that in place of one from a directory.
    async fn new_accounts(&self, desired: &Desired) -> Result<Vec<AccountName<'_>>, Fault> {
        let mut missing = vec![AccountName::User(&self.name)];
        let group = AccountName::Group(&self.name);
        if compare::primary_group(desired).is_none() && self.host.accounts.directory_records.contains(group)? {
            let (host, name) = (self.host.clone(), self.name.clone());
            missing.extend(run_blocking(move || host.accounts.remote_group(&name)).await??.is_none().then_some(group));
        }
        Ok(missing)
    }

    fn left_groups(&self, differences: &[UserDifference]) -> Option<Removals> {
        differences.iter().find_map(UserDifference::left_groups).filter(|_| self.owner.limit.is_some())
    }

    /// Whether the account has the date that ends access. A process that cannot read the date could not change it either.
    async fn has_access_ended(&self) -> Result<bool, Fault> {
        if rustix::fs::access(SHADOW_FILE, rustix::fs::Access::READ_OK).is_err() {
            return Ok(false);
        }
        let name = self.name.clone();
        let entry = run_blocking(move || shadow::read_entry(Path::new(SHADOW_FILE), &name)).await??;
        Ok(entry.is_some_and(|entry| entry.expires == Some(ACCESS_ENDED_DAY)))
    }

    /// Whether the account has expired, and has no supplementary groups.
    async fn is_disabled(&self) -> Result<bool, Fault> {
        let Some(user) = self.host.accounts.local_user(&self.name)? else { return Ok(true) };
        Ok(user.groups.iter().all(|gid| *gid == user.gid) && self.has_access_ended().await?)
    }

    /// Ends the access of a user whose removal has failed, and returns that failure. [`Reason::InUse`] stays only if the
    /// account is disabled, because a deploy passes with that reason.
    async fn end_access(&self, removal: Fault, context: &ApplyContext) -> Result<Fault, Fault> {
        if self.is_disabled().await? {
            return Ok(removal);
        }
        // Access has to end even if the date cannot be saved.
        if let Err(fault) = objects::save_present_expiry(&self.name, &self.host) {
            tracing::warn!("user {}: {fault}", self.name);
        }
        let arguments = ["-e", &ACCESS_ENDED_DAY.to_string(), "-G", "", "--", &self.name];
        let command = arguments.iter().fold(AccountCommand::new("usermod"), AccountCommand::arg);
        let done = "mgmt expired the account and removed the user from all supplementary groups";
        Ok(match self.host.accounts.run_command(&command, &context.stop, Ok).await {
            Ok(_) => Fault::new(format!("{removal}. {done}")).with_reason(removal.reason()),
            Err(fault) => Fault::new(format!("{removal}. The user can still log in: {fault}")),
        })
    }

    /// Whether a missing user can be created after the groups that a plan creates.
    fn would_be_created(&self, desired: &Desired, context: &CheckContext) -> bool {
        let mut groups = compare::primary_group(desired).into_iter().chain(desired.groups.iter().flatten().cloned());
        let would_exist = |name: String| {
            editing::PlannedAccount::Group(&name).is_created(context)
                || matches!(self.host.accounts.cached_gid(&name), Ok(Some(_)))
        };
        context.purpose != Purpose::Converge
            && groups.all(would_exist)
            && self.check_uid_free(desired, &[UserDifference::Missing]).is_ok()
    }

    /// Finds the commands that repair these differences.
    fn plan_repair(
        &self,
        desired: &Desired,
        differences: Vec<UserDifference>,
        present: Option<AccountUser>,
        context: &CheckContext,
    ) -> Result<Drift, Fault> {
        let is_new = present.is_none();
        // useradd fills the home directory, and usermod changes the owner of its files.
        if is_new || differences.iter().any(UserDifference::changes_home) {
            let home = desired.home.as_ref().or(present.as_ref().map(|user| &user.home));
            home.map_or(Ok(()), |home| links::check_path(home, &context.planned_effects))?;
        }
        let (command, effects) = match present {
            Some(user) => {
                let home = differences
                    .iter()
                    .any(UserDifference::changes_home)
                    .then_some((user.home, PlannedEffect::Anything));
                (compare::modify_command(&self.name, desired, &differences), Vec::from_iter(home))
            }
            None => {
                let group_exists = self.host.accounts.local_group(&self.name)?.is_some();
                let new_uid = creation::choose_uid(&self.name, desired, &self.host);
                let command = compare::create_command(&self.name, desired, group_exists, new_uid);
                (Some(command), creation::planned_effects(&self.name, desired))
            }
        };
        let sets_password = is_new || differences.iter().any(|found| matches!(found, UserDifference::Password(_)));
        let password = desired.password.clone().or_else(|| desired.initial_password.clone()).filter(|_| sets_password);
        let password = password.map(|password| AccountCommand::set_password(&self.name, password));
        Ok(Drift {
            left_groups: self.left_groups(&differences),
            differences,
            commands: command.into_iter().chain(password).collect(),
            effects,
            has_uid: desired.uid.is_some(),
            ..Drift::default()
        })
    }

    /// Why a plan cannot compare the password and the keys; `None` if it can.
    fn private_obstacle(&self, context: &CheckContext, user: &AccountUser) -> Result<Option<String>, Fault> {
        if rustix::process::geteuid().is_root() {
            let effect = context.planned_effects.effect_on(&user.home);
            return Ok(effect.map(|(_, _, resource)| format!("{resource} would change first")));
        }
        let why = "only root can read passwords and keys";
        if context.purpose == Purpose::Converge { Err(Fault::new(why)) } else { Ok(Some(why.to_owned())) }
    }

    /// Compares what only root can read: the password, the end of the account, and the keys. If the user moves to
    /// another home directory, the keys are written there without a comparison.
    async fn private_differences(
        &self,
        desired: &Desired,
        user: &AccountUser,
        moves: bool,
    ) -> Result<Vec<UserDifference>, Fault> {
        let mut differences = Vec::new();
        if desired.needs_shadow() {
            let name = self.name.clone();
            let entry = run_blocking(move || shadow::read_entry(Path::new(SHADOW_FILE), &name)).await??;
            let (password, day) = entry.map_or((None, None), |entry| (Some(entry.password), entry.expires));
            let expires = desired.expires.clone().filter(|wanted| wanted.day != day);
            differences.extend(expires.map(UserDifference::Expiry));
            let wanted = desired.password.clone().filter(|wanted| Some(wanted) != password.as_ref());
            differences.extend(wanted.map(UserDifference::Password));
        }
        if let Some(keys) = desired.authorized_keys.as_ref().filter(|_| !moves) {
            let mut files = BTreeSet::from([ssh_directory::file_of(user)]);
            if keys.exact && !self.host.single_run {
                let (user, host) = (user.clone(), self.host.clone());
                files.extend(
                    run_blocking(move || KeyFiles::of(&user, &host)).await?.into_iter().flat_map(|it| it.paths),
                );
            }
            self.keys_watch.follow(files, &self.host.watches)?;
            let (user, keys) = (user.clone(), keys.clone());
            let change = run_blocking(move || ssh_directory::difference(&user, &keys)).await??;
            differences.extend(change.map(UserDifference::AuthorizedKeys));
        }
        Ok(differences)
    }

    /// Why a key or the password does not work as declared, whatever is repaired.
    async fn obstacle_to_login(&self) -> Result<Option<String>, Fault> {
        let WantedUser::Exists(desired) = &self.wanted else { return Ok(None) };
        if let Some(why) = &desired.damaged_key {
            return Ok(Some(format!("authorized_keys: {why}")));
        }
        let Some(wanted) = &desired.password else { return Ok(None) };
        let name = self.name.clone();
        let entry = run_blocking(move || shadow::read_entry(Path::new("/etc/passwd"), &name)).await??;
        // A login reads `/etc/shadow` only if `/etc/passwd` has an `x` as the password.
        if entry.is_none_or(|entry| entry.password.reveal() == "x" || entry.password == *wanted) {
            return Ok(None);
        }
        let why = "the password is not in effect: /etc/passwd has a different or empty password field. Run `pwconv`";
        Ok(Some(why.to_owned()))
    }

    async fn directory_user(&self) -> Result<Option<AccountUser>, Fault> {
        let (host, name) = (self.host.clone(), self.name.clone());
        run_blocking(move || host.accounts.remote_user(&name)).await?
    }

    /// Converts the wanted groups to numbers. Blocks another thread only for a group that the account files lack.
    async fn group_numbers(&self, desired: &Desired) -> Result<GroupNumbers, Fault> {
        if let Some(numbers) = GroupNumbers::from_cache(desired, &self.host.accounts)? {
            return Ok(numbers);
        }
        let (host, desired) = (self.host.clone(), desired.clone());
        run_blocking(move || GroupNumbers::look_up(&desired, &host.accounts)).await?
    }

    /// Fails if another user has the wanted number.
    fn check_uid_free(&self, desired: &Desired, differences: &[UserDifference]) -> Result<(), Fault> {
        let Some(uid) = desired.uid.filter(|_| !desired.shared_uid) else { return Ok(()) };
        let other = self.host.accounts.user_name(uid).filter(|other| *other != self.name);
        let takes_uid = differences.iter().any(|it| matches!(it, UserDifference::Uid { .. } | UserDifference::Missing));
        match other {
            Some(other) if takes_uid => {
                let why = format!("uid {uid} belongs to user {other}. To share it, set allowduplicateuid");
                Err(Fault::new(why))
            }
            _ => Ok(()),
        }
    }

    /// Fails if the user is logged in or has running processes: mgmt does not end them.
    fn check_not_in_use(&self, output: ToolOutput) -> Result<ToolOutput, Fault> {
        if output.status.code() != Some(EXIT_USER_IN_USE) || !output.stderr.contains("currently") {
            return Ok(output);
        }
        let message = output.last_lines();
        let message = message.split_once(": ").map_or(message.as_str(), |(_, message)| message);
        let remedy = format!("Stop the user's processes (pkill -u {0}, or loginctl terminate-user {0})", self.name);
        let reason = if self.wanted == WantedUser::Absent { Reason::InUse } else { Reason::Failed };
        Err(Fault::new(format!("{message}. {remedy}; mgmt will retry")).with_reason(reason))
    }
}
