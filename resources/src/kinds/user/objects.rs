//! The things of an account, and the repairs that end one key, one membership, or its logins.

use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use mgmt_engine::Clock;
use mgmt_engine::redaction::blank_secrets;
use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, Drift, Fault, PlannedEffect, Resource, ResourceTraits,
};
use mgmt_host::system::accounts::config_files::{ConfigFiles as _, PresentFiles};
use mgmt_host::system::accounts::database::AccountUser;
use mgmt_host::system::accounts::directory::AccountName;
use mgmt_host::system::accounts::editing::AccountCommand;
use mgmt_host::system::accounts::shadow::{self, SHADOW_FILE};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::files::paths_in;
use mgmt_host::{HostRef, HostServices};

use super::authorized_keys::{KeyRemoval, fingerprint_and_comment, key_option};
use super::compare::{ACCESS_ENDED_DAY, Desired};
use super::key_files::KeyFiles;
use super::password::parse_expiry;
use super::ssh_directory;
use crate::kind::{BuiltResource, ResourceRelations};
use crate::objects::{DeclaredObjects, Evidence, ManagedObject, Presence, PruneRule, Remedy};
use crate::traits::KindTraits;

pub use super::authorized_keys::key_fingerprint;
pub(crate) use super::key_files::DEFAULT_KEY_FILES;

/// Lower numbers belong to the system.
const FIRST_PERSON: u32 = 1000;
const NOBODY: u32 = 65534;
const SECONDS_PER_DAY: u64 = 86_400;
/// The name in the saved state of the expiry date that a pruned account had.
const EARLIER_EXPIRY: &str = "expiry";

pub(super) fn objects(name: &str, absent: bool, desired: &Desired, host: &HostServices) -> DeclaredObjects {
    let user = || name.to_owned();
    let account = ManagedObject::reported_only(
        format!("the user {name}"),
        Evidence::User(user()),
        if name == "root" { Remedy::RevertManually } else { Remedy::declare_absent() },
    )
    .with_settings([
        (ManagedObject::PASSWORD, desired.password.is_some()),
        ("expires", desired.expires.is_some()),
        ("shell", desired.shell.is_some()),
        ("comment", desired.comment.is_some()),
        ("home", desired.home.is_some()),
        (ManagedObject::PRIMARY_GROUP, desired.group.is_some() || desired.gid.is_some()),
    ]);
    let gives_access =
        desired.password.is_some() || desired.initial_password.is_some() || desired.authorized_keys.is_some();
    let rule = if gives_access { PruneRule::Always } else { PruneRule::IfCreated };
    let login = ManagedObject::new(format!("the login of {name}"), Evidence::Login(user()), rule);
    let keys = desired.authorized_keys.iter().flat_map(|keys| &keys.lines).filter_map(|line| {
        let (fingerprint, comment) = fingerprint_and_comment(line.as_bytes())?;
        let label = format!("the key {fingerprint} of {name}");
        let comment = blank_secrets(&comment).to_string();
        let key = ManagedObject::new(label, Evidence::Key { user: user(), fingerprint, comment }, PruneRule::Always);
        Some(key.with_settings([
            (ManagedObject::FORCED_COMMAND, has_forced_command(line)),
            (ManagedObject::SOURCE_LIMIT, has_source_limit(line)),
            (ManagedObject::EXPIRED_KEY, is_expired_key(line)),
        ]))
    });
    let groups = desired.groups.iter().flatten().map(|group| {
        let group = group_name(group, host);
        ManagedObject::new(
            format!("the membership of {name} in {group}"),
            Evidence::Member { user: user(), group },
            PruneRule::Always,
        )
    });
    [account, login].map(|it| it.unwanted_if(absent)).into_iter().chain(keys.chain(groups).filter(|_| !absent)).into()
}

/// Whether the key in this line gives no shell.
pub(crate) fn has_forced_command(line: &str) -> bool {
    line.contains("command=\"")
}

/// Whether the key in this line works only from some addresses.
pub(crate) fn has_source_limit(line: &str) -> bool {
    key_option(line, "from").is_some_and(|patterns| patterns != "*")
}

/// Whether the day in the key's `expiry-time` has begun.
pub(crate) fn is_expired_key(line: &str) -> bool {
    let day = |time: String| {
        parse_expiry(&format!("{}-{}-{}", time.get(..4)?, time.get(4..6)?, time.get(6..8)?)).ok().flatten()
    };
    key_option(line, "expiry-time").and_then(day).is_some_and(has_begun)
}

/// Whether the number is one for people, and not for root or a service.
pub const fn is_personal_uid(uid: u32) -> bool {
    uid >= FIRST_PERSON && uid != NOBODY
}

/// The day on which an account ends, counted from 1970-01-01.
///
/// # Errors
/// The shadow file cannot be read.
pub fn expiry_day(name: &str) -> Result<Option<i64>, Fault> {
    Ok(shadow::read_entry(Path::new(SHADOW_FILE), name)?.and_then(|entry| entry.expires))
}

/// Call it before the account gets [`ACCESS_ENDED_DAY`].
pub(super) fn save_present_expiry(name: &str, host: &HostServices) -> Result<(), Fault> {
    match expiry_day(name)? {
        Some(ACCESS_ENDED_DAY) => Ok(()),
        day => keep_earlier_expiry(name, day, host),
    }
}

/// The day on which an account was to end before mgmt ended its access.
pub(super) fn earlier_expiry(name: &str, host: &HostServices) -> Result<Option<i64>, Fault> {
    let saved = host.saved_state.get(EARLIER_EXPIRY, name);
    let saved =
        saved.map_err(|error| Fault::new(format!("cannot read the account's previous expiry date: {error}")))?;
    Ok(saved.and_then(|day| String::from_utf8_lossy(&day).parse().ok()))
}

pub(super) fn keep_earlier_expiry(name: &str, day: Option<i64>, host: &HostServices) -> Result<(), Fault> {
    let saved = match day {
        Some(day) => host.saved_state.save(EARLIER_EXPIRY, name, day.to_string().as_bytes()),
        None => host.saved_state.remove(EARLIER_EXPIRY, name),
    };
    saved.map_err(|error| Fault::new(format!("cannot save the account's expiry date: {error}")))
}

fn group_name(group: &str, host: &HostServices) -> String {
    group.parse().ok().and_then(|gid| host.accounts.group_name(gid)).unwrap_or_else(|| group.to_owned())
}

/// Whether an account's expiry date has passed. An unreadable date counts as none.
pub(crate) fn has_expired(name: &str) -> bool {
    expiry_day(name).is_ok_and(|day| day.is_some_and(has_begun))
}

/// Whether this day, counted from 1970-01-01, is today or in the past.
pub(crate) fn has_begun(day: i64) -> bool {
    let today = Clock::wall().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() / SECONDS_PER_DAY;
    day.unsigned_abs() <= today
}

/// Whether sshd admits a key through the user's `authorized_keys2`. An unreadable configuration counts as the default.
fn is_in_second_key_file(user: &AccountUser, fingerprint: &str, host: &HostServices) -> bool {
    let [_, file] = DEFAULT_KEY_FILES;
    let Ok(Some(keys)) = PresentFiles.read(&user.home.join(file)) else { return false };
    if !keys.lines().any(|line| key_fingerprint(line).is_some_and(|key| key == fingerprint)) {
        return false;
    }
    KeyFiles::of(user, host).is_none_or(|files| files.paths.contains(&user.home.join(file)))
}

/// The local user, or the one from a directory service that mgmt has seen on this host. May block.
fn key_owner(name: &str, host: &HostServices) -> Result<Option<AccountUser>, Fault> {
    let local = host.accounts.local_user(name)?;
    if local.is_some() || !host.accounts.directory_records.contains(AccountName::User(name))? {
        return Ok(local);
    }
    let user = host.accounts.remote_user(name)?;
    user.map(Some).ok_or_else(|| Fault::new(format!("the directory service does not return the user {name}")))
}

pub(crate) fn presence(evidence: &Evidence, host: &HostServices) -> Result<Presence, Fault> {
    let user = match evidence {
        Evidence::Key { user, .. } => key_owner(user, host)?,
        _ => evidence.account().map(|name| host.accounts.local_user(name)).transpose()?.flatten(),
    };
    let is_there = match (evidence, user) {
        // The user may come from a directory service.
        (Evidence::Member { user, group }, None) => {
            host.accounts.local_groups_of(user)?.contains(&group_name(group, host))
        }
        (_, None) => false,
        (Evidence::Key { fingerprint, .. }, Some(user)) => {
            let is_listed = user.home.exists() && ssh_directory::would_edit(&user, &KeyRemoval(fingerprint.clone()))?;
            if !is_listed && is_in_second_key_file(&user, fingerprint, host) {
                return Ok(Presence::Changed);
            }
            is_listed
        }
        (Evidence::Member { group, .. }, Some(user)) => match host.accounts.local_group(&group_name(group, host))? {
            Some(gid) => gid != user.gid && user.groups.contains(&gid),
            None => false,
        },
        (_, Some(user)) if !is_personal_uid(user.uid) => return Ok(Presence::Changed),
        (_, Some(user)) => expiry_day(&user.name)? != Some(ACCESS_ENDED_DAY),
    };
    Ok(if is_there { Presence::Intact } else { Presence::Gone })
}

/// The file with the keys of a user. May block.
pub fn keys_file(name: &str, host: &HostServices) -> Option<PathBuf> {
    Some(ssh_directory::file_of(&key_owner(name, host).ok()??))
}

/// The number of processes of a user other than root; `None` if there are none, or if that cannot be told.
pub fn process_count(name: &str, host: &HostServices) -> Option<usize> {
    let uid = host.accounts.local_user(name).ok()?.filter(|user| user.uid != 0)?.uid;
    let processes = paths_in(Path::new("/proc")).ok()?;
    Some(processes.iter().filter(|it| it.symlink_metadata().is_ok_and(|it| it.uid() == uid)).count())
        .filter(|it| *it > 0)
}

pub(crate) fn removal(account: &str, evidence: &Evidence, host: &Arc<HostServices>) -> BuiltResource {
    let written = match evidence {
        Evidence::Key { .. } => keys_file(account, host),
        Evidence::Member { .. } => Some("/etc/group".into()),
        _ => Some(SHADOW_FILE.into()),
    };
    // An earlier graph gives the access back.
    let traits = &KindTraits::RESTORED;
    BuiltResource {
        resource: Arc::new(AccessEnd {
            account: account.into(),
            evidence: evidence.clone(),
            host: HostRef(Arc::clone(host)),
        }),
        relations: ResourceRelations { traits, also_writes: Vec::from_iter(written), ..ResourceRelations::default() },
        warnings: Vec::new(),
    }
}

#[derive(Debug, Clone, PartialEq)]
struct AccessEnd {
    account: String,
    evidence: Evidence,
    host: HostRef,
}

#[derive(Debug)]
struct OpenAccess;

impl fmt::Display for OpenAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("is active")
    }
}

impl Drift for OpenAccess {
    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        Vec::new()
    }
}

impl Resource for AccessEnd {
    type Drift = OpenAccess;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits::PROVABLE
    }

    async fn check(&self, _: &CheckContext) -> Result<CheckResult<OpenAccess>, Fault> {
        let Self { evidence, host, .. } = self.clone();
        let is_open = run_blocking(move || presence(&evidence, &host)).await?? == Presence::Intact;
        Ok(if is_open { CheckResult::Drifted(OpenAccess) } else { CheckResult::Converged })
    }

    async fn apply(&self, _: OpenAccess, context: &ApplyContext) -> Result<Applied, Fault> {
        let (Self { account, evidence, host }, cause) = (self.clone(), context.cause);
        let (command, summary) = match (evidence, host.accounts.local_user(&account)?) {
            (Evidence::Member { group, .. }, _) => (
                AccountCommand::new("gpasswd").arg("-d").arg(&account).arg("--").arg(group_name(&group, &host)),
                "removed",
            ),
            (Evidence::Key { fingerprint, .. }, _) => {
                return run_blocking(move || {
                    let Some(user) = key_owner(&account, &host)? else { return Ok(Applied::Unchanged) };
                    ssh_directory::write(&user, &KeyRemoval(fingerprint), &host.safety, cause)?;
                    Ok(Applied::changed("removed"))
                })
                .await?;
            }
            (_, None) => return Ok(Applied::Unchanged),
            _ => {
                save_present_expiry(&account, &host)?;
                (
                    AccountCommand::new("usermod").arg("-e").arg(ACCESS_ENDED_DAY.to_string()).arg("--").arg(&account),
                    "the account has expired",
                )
            }
        };
        host.accounts.run_command(&command, &context.stop, Ok).await?;
        Ok(Applied::changed(summary))
    }
}
