//! Predicts what `useradd` does: the UID that it may choose, and the group and home directory that it creates.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::PlannedEffect;
use mgmt_host::HostServices;
use mgmt_host::system::accounts::editing::PlannedAccount;
use mgmt_host::system::files::paths_in;

use crate::kinds::user::compare::{Desired, is_own_home, primary_group};

/// `useradd` counts up from the highest local UID. An unknown UID further above that probably belongs to a directory
/// service, whose range a new local user must not enter.
const UID_GAP_MAX: u32 = 100;

pub(super) fn planned_effects(name: &str, desired: &Desired) -> Vec<(PathBuf, PlannedEffect)> {
    let mut effects = vec![PlannedAccount::User(name).creation()];
    if primary_group(desired).is_none() && setting("/etc/login.defs", "USERGROUPS_ENAB").as_deref() == Some("yes") {
        effects.push(PlannedAccount::Group(name).creation());
    }
    let Some(home) = desired.home.as_ref().filter(|home| is_own_home(home)) else { return effects };
    if desired.authorized_keys.is_some() {
        effects.push((home.join(".ssh"), PlannedEffect::Anything));
    }
    if desired.create_home == Some(false) || home.exists() {
        return effects;
    }
    let skeleton = setting("/etc/default/useradd", "SKEL=").unwrap_or_else(|| "/etc/skel".to_owned());
    match paths_in(Path::new(&skeleton)) {
        Ok(members) => {
            let created = home.ancestors().take_while(|path| !path.exists());
            effects.extend(created.map(|path| (path.to_owned(), PlannedEffect::Directory)));
            let copies = members.iter().filter_map(|member| member.file_name());
            effects.extend(copies.map(|name| (home.join(name), PlannedEffect::Anything)));
        }
        Err(_) => effects.push((home.clone(), PlannedEffect::Anything)),
    }
    effects
}

/// The lowest UID with which a new user inherits nothing from a deleted one, whose home directory was kept. `None` if
/// `useradd` may choose freely, as for a user who returns to their own home directory.
pub(super) fn lowest_safe_uid(name: &str, desired: &Desired, host: &HostServices) -> Option<u32> {
    let homes = host.machine.path("/home");
    let own_home = desired.home.clone().unwrap_or_else(|| homes.join(name));
    let orphaned_uid = |home: &PathBuf| {
        let uid = home.symlink_metadata().ok()?.uid();
        host.accounts.user_name(uid).is_none().then_some(uid)
    };
    if desired.uid.is_some() || desired.system || orphaned_uid(&own_home).is_some() {
        return None;
    }
    let limit = |key| setting(host.machine.path("/etc/login.defs"), key)?.parse().ok();
    let range = limit("UID_MIN").unwrap_or(1000)..limit("UID_MAX").unwrap_or(60_000);
    let is_local = |uid| uid == range.start || host.accounts.user_name(uid).is_some();
    let is_next = |uid: &u32| range.contains(uid) && (uid.saturating_sub(UID_GAP_MAX)..=*uid).any(is_local);
    let orphaned = paths_in(&homes).ok()?.iter().filter_map(orphaned_uid).filter(is_next).max()?;
    Some(orphaned + 1)
}

fn setting(file: impl AsRef<Path>, key: &str) -> Option<String> {
    let text = std::fs::read_to_string(file).ok()?;
    text.lines().rev().find_map(|line| Some(line.strip_prefix(key)?.trim().to_owned()))
}
