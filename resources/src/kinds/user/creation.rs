//! Tells a plan what `useradd` creates besides the user: a group, and a home directory with the files of the skeleton.

use std::path::{Path, PathBuf};

use mgmt_engine::resource::PlannedEffect;
use mgmt_host::system::accounts::editing::PlannedAccount;
use mgmt_host::system::files::paths_in;

use crate::kinds::user::compare::{Desired, is_own_home, primary_group};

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

fn setting(file: &str, key: &str) -> Option<String> {
    let text = std::fs::read_to_string(file).ok()?;
    text.lines().rev().find_map(|line| Some(line.strip_prefix(key)?.trim().to_owned()))
}
