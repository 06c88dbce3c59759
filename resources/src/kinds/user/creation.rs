//! Predicts what `useradd` does: the UID that it may choose, and the group and home directory that it creates.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::PlannedEffect;
use mgmt_host::HostServices;
use mgmt_host::system::accounts::editing::PlannedAccount;
use mgmt_host::system::files::paths_in;

use crate::kinds::user::compare::{Desired, NewUid, is_own_home, primary_group};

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

/// The home directory of a deleted user is kept. A returning user gets its UID, and any other user must not.
pub(super) fn choose_uid(name: &str, desired: &Desired, host: &HostServices) -> NewUid {
    if desired.uid.is_some() || desired.system {
        return NewUid::Default;
    }
    let limit = |key| setting(host.machine.path("/etc/login.defs"), key)?.parse().ok();
    let range = limit("UID_MIN").unwrap_or(1000)..limit("UID_MAX").unwrap_or(60_000);
    let is_local = |uid| host.accounts.user_name(uid).is_some();
    let is_near_local = |uid: u32| (uid.saturating_sub(UID_GAP_MAX)..=uid).any(|it| it == range.start || is_local(it));
    let former_owner = |home: &PathBuf| {
        let uid = home.symlink_metadata().ok()?.uid();
        (range.contains(&uid) && !is_local(uid) && is_near_local(uid)).then_some(uid)
    };
    let homes = host.machine.path("/home");
    // A directory with another name may have been somebody else's.
    let own_home = desired.home.clone().unwrap_or_else(|| homes.join(name));
    if let Some(uid) = former_owner(&own_home).filter(|_| own_home.ends_with(name)) {
        return NewUid::Exactly(uid);
    }
    // Without a readable /home, there is nothing to inherit.
    let highest = paths_in(&homes).unwrap_or_default().iter().filter_map(former_owner).max();
    highest.map_or(NewUid::Default, NewUid::Above)
}

fn setting(file: impl AsRef<Path>, key: &str) -> Option<String> {
    let text = std::fs::read_to_string(file).ok()?;
    text.lines().rev().find_map(|line| Some(line.strip_prefix(key)?.trim().to_owned()))
}
