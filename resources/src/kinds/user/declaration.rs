//! The table entry of the `user` kind, and the function that builds a resource from its parameters.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_host::HostRef;
use mgmt_host::system::paths::normalize_path;

use crate::kind::{
    BuildContext, BuiltResource, DeclaredLogin, DependencyKey, KindInfo, ParamInfo, ParamProblem, ParamType, Params,
    PasswordState, ResourceRelations, Teardown, field,
};
use crate::kinds::common::account_fields;
use crate::kinds::user::compare::{Desired, Expiry, is_own_home, primary_group};
use crate::kinds::user::{User, WantedUser, authorized_keys, password};
use crate::traits::{KindTraits, Subject};
use crate::uncompared::Uncompared;

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "user",
    traits: KindTraits {
        subject: Subject::Account,
        is_reversible: false,
        is_merged: true,
        reports_removals: true,
        private_fields: &["password", "authorized_keys"],
        ..KindTraits::RESTORED
    },
    summary: "manages a local user: UID, groups, home directory, shell, password and SSH keys",
    notes: "\
Creates, changes or removes a user in /etc/passwd. The resource name is the username. Parameters that you omit are not
managed: new users get the distribution's defaults, and existing users keep their settings.

mgmt uses useradd, usermod, userdel and chpasswd, and waits up to a minute if the account files are locked.

Users and groups that are ready at the same time are created in the order in which you wrote them, so identical hosts
get identical IDs. Accounts with a declared `uid` or `gid` go first. An account that fails or waits does not delay the
others, so declare the ID if it must never differ. While accounts are being created, the repair of another account can
wait for a second, or for 10 ms per managed account if that is longer.

## Home directory and groups

`create_home` controls whether a new user gets a home directory. /nonexistent and shared directories such as / or /srv
are never created as home directories. Changing `homedir` later only updates /etc/passwd: no directory is created or
moved. Changing `uid` updates file ownership only inside the home directory.

The user is removed from supplementary groups that are not in `groups`, unless you set `append`. With `meta: {removals:
2}`, removing the user from more than two groups needs confirmation. To keep other users out of a group, set
`only_members` on the `group` resource.

## Passwords and SSH keys

`password` takes a hash, never plain text. The hash never appears in messages, plans or the process list. The agent
reverts a password that the user changes, unless you set `update_password: on_create`.

`authorized_keys` are written to ~/.ssh/authorized_keys. Keys that you do not list are kept unless you set `exact_keys`.
If the file has another line for a listed key, for example with different options, mgmt removes that line. Because sshd
tries every line, an old line would bypass a new restriction. To allow one key with two sets of options, such as
`from=`, list it twice. The user owns ~/.ssh (mode 0700) and authorized_keys (0600). When writing keys, mgmt does not
follow symlinks inside the home directory.

By default, sshd also reads ~/.ssh/authorized_keys2, and `AuthorizedKeysFile` can name other files. mgmt does not edit
those. With `exact_keys`, the host is WARNING while one of them has an unlisted key. mgmt also warns if sshd does not
read ~/.ssh/authorized_keys at all, or ignores it because everyone can write the home directory.

A malformed key, such as one wrapped by a mail client, is skipped with a warning. While a declared key is malformed,
mgmt applies the user's other settings, removes no keys, and marks the resource as failed. A malformed key does not
block dependent resources.

## Removing a user

`state: absent` removes the account but keeps the home directory. As long as that directory is in /home, its UID is
reserved: mgmt gives it to a new user of the same name, and to no other. While a user is logged in or has running processes,
removing the account or changing `uid` or `homedir` fails, and mgmt retries.

If the account cannot be removed, mgmt disables it by setting its expiry date to 1970-01-03. mgmt also removes the user
from all supplementary groups, such as sudo. Running processes keep their groups. Switching back to `state: exists`
restores the disabled account's previous expiry date, unless you set `expires`.

root is never removed.

## LDAP and other directory services

A user that getent finds only in a directory service counts as existing. mgmt manages only that user's SSH keys and
membership in local groups. `authorized_keys` need an existing home directory. `groups` and `append` apply to
/etc/group. `state: absent` removes the user from all local groups, and turns the declared keys into remnants. If any
other parameter differs, or the user is not in a listed group of the directory, the resource fails.

getent reports an unreachable directory as a missing account, so mgmt remembers every user and group that a directory
has returned on this host. If that account goes missing, mgmt does not create a local account, which would hide the
real one. The agent waits for the directory, and `mgmt apply` fails. To create the account locally, run
`mgmt confirm 'user[NAME]'`. mgmt cannot protect an account that it has never seen, so on a new host, order the
resource after the directory client's service.",
    watches: "Watches /etc/passwd, /etc/group, and the files with managed passwords and keys. Ignores notifications.",
    undo: "However, a rollback restores the account's groups and SSH keys, and a `shell` or `expires` that allowed or \
        ended its login. A new personal account stays, but expires. `mgmt undo PATH` restores the authorized_keys file.",
    example: "\
resources:
  group:
  - name: web
  user:
  - name: deploy
    uid: 3000
    group: web
    groups: [adm]
    homedir: /srv/deploy
    shell: /bin/sh
    authorized_keys:
    - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ9Hm0cTEXAMPLEonlyNotARealKeyAtAll000000000 alice@desk
  - name: metrics
    system: true
    homedir: /nonexistent
",
    task_examples: include_str!("../examples/user.yaml"),
    fields: FIELDS,
    rare_fields: &["gid", "allowduplicateuid", "create_home", "expires"],
    build,
};

static FIELDS: &[ParamInfo] = &[
    field("state", ParamType::Choice(&["exists", "absent"]), "exists", "Whether the user exists."),
    field("uid", ParamType::Count, "unchanged; a new user gets the next free UID", "The user ID."),
    field(
        "group",
        ParamType::Text,
        "unchanged; a new user gets a group with the same name, or the distribution's default",
        "The primary group, by name or GID.",
    ),
    field("gid", ParamType::Count, "", "The primary group's ID, as an alternative to `group`."),
    field(
        "groups",
        ParamType::Texts,
        "unchanged",
        "Supplementary groups, by name or GID, which must exist in /etc/group. The user is removed from unlisted \
         groups.",
    ),
    field(
        "append",
        ParamType::Bool,
        "false",
        "Add the user to `groups` without removing other memberships. Ignored without `groups`.",
    ),
    field(
        "homedir",
        ParamType::Path,
        "unchanged; a new user gets the distribution's default",
        "The home directory. For a new user it is created and filled from /etc/skel.",
    ),
    field("shell", ParamType::Text, "unchanged; a new user gets the distribution's default", "The login shell."),
    field(
        "comment",
        ParamType::Text,
        "unchanged; a new user has none",
        "The comment in /etc/passwd (the GECOS field), usually the full name. An empty string removes it.",
    ),
    field("allowduplicateuid", ParamType::Bool, "false", "Allow a `uid` that another user already has."),
    field(
        "system",
        ParamType::Bool,
        "false",
        "Create a system user, with a low UID. An existing user's UID is unchanged.",
    ),
    field(
        "create_home",
        ParamType::Bool,
        "true if `homedir` or `authorized_keys` is set, or else the distribution's default",
        "Whether a new user gets a home directory.",
    ),
    field(
        "password",
        ParamType::Text,
        "unchanged; a new user has none",
        "The password hash, as printed by `mkpasswd`. `'!'`, `'!!'`, `'*'` and `'!*'` disable password login. A `!` \
         before a hash locks the password.",
    ),
    field(
        "update_password",
        ParamType::Choice(&["always", "on_create"]),
        "always",
        "With `on_create`, `password` is set only for a new user, who can then change it.",
    ),
    field(
        "expires",
        ParamType::Text,
        "unchanged; a new user gets the distribution's default",
        "The account's expiry date, such as 2027-01-31, or `never`.",
    ),
    field(
        "authorized_keys",
        ParamType::Texts,
        "unchanged",
        "The user's SSH public keys, each written as in a .pub file.",
    ),
    field("exact_keys", ParamType::Bool, "false", "Remove all keys that are not in `authorized_keys`."),
];

pub(super) fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let name = context.original_name.to_owned();
    let absent = params.text("state").as_deref() == Some("absent");
    let desired = parse_desired(params, &mut problems);
    if let Some(why) = account_fields::account_name_problem(&name) {
        problems.push(ParamProblem::new("", format!("the resource name is not a valid user name: {why}")));
    }
    if absent && name == "root" {
        problems.push(ParamProblem::new("state", "the user root is never removed"));
    }
    if desired.shared_uid && desired.uid.is_none() {
        problems.push(ParamProblem::new("allowduplicateuid", "needs uid, which is not given"));
    }
    if !problems.is_empty() {
        return Err(problems);
    }
    let host = HostRef(Arc::clone(context.host));
    let mut relations = relations(&name, absent, &desired);
    if let (Some(login), Some(password)) = (&mut relations.login, &desired.initial_password)
        && matches!(host.accounts.local_user(&name), Ok(None))
    {
        login.password = Some(PasswordState::of(password));
    }
    relations.has_unknown_objects = !absent && desired.damaged_key.is_some();
    relations.objects = super::objects::objects(&name, absent, &desired, context.host);
    relations.also_writes = ["/etc/passwd", "/etc/shadow", "/etc/group"].map(Into::into).into();
    if desired.authorized_keys.is_some() {
        // An existing user may live anywhere. The check reports accounts that cannot be read.
        let present = context.host.accounts.local_user(&name).ok().flatten().map(|user| user.home);
        let homes: BTreeSet<_> = present.into_iter().chain([home_of(&name, &desired)]).collect();
        relations.also_writes.extend(homes.iter().map(|home| home.join(".ssh/authorized_keys")));
    }
    let left_group = left_group(&name, absent, &desired, &host).filter(|key| !relations.provides.contains(key));
    relations.provides.extend(left_group);
    let damaged_key = desired.damaged_key.iter().filter(|_| !absent);
    let warnings = damaged_key.map(|why| ParamProblem::new("authorized_keys", why.clone())).collect();
    let wanted = if absent { WantedUser::Absent } else { WantedUser::Exists(Box::new(desired)) };
    let resource =
        User { name, wanted, owner: context.removal_owner(INFO.name), host, keys_watch: Uncompared::default() };
    Ok(BuiltResource { resource: Arc::new(resource), relations, warnings })
}

fn parse_desired(params: &mut Params, problems: &mut Vec<ParamProblem>) -> Desired {
    let uid = account_fields::take_account_number(params, "uid", problems);
    let gid = account_fields::take_account_number(params, "gid", problems);
    let group = params.non_empty_text("group").filter(|group| check_group("group", group, problems));
    if let (Some(gid), Some(group)) = (gid, group.as_ref().and_then(|group| group.parse::<u64>().ok()))
        && group != u64::from(gid)
    {
        problems.push(ParamProblem::new("gid", format!("contradicts group ({group}): give only one of them")));
    }
    let groups = params.has("groups").then(|| params.texts("groups").into_iter().collect::<BTreeSet<_>>());
    let groups = groups.map(|mut groups| {
        groups.retain(|group| check_group("groups", group, problems));
        groups
    });
    let home = parse_path(params, "homedir", problems);
    let shell = parse_path(params, "shell", problems);
    let mut desired = Desired { uid, group, gid, groups, home, shell, ..parse_secrets(params, problems) };
    desired.shared_uid = params.bool("allowduplicateuid").unwrap_or(false);
    desired.append = params.bool("append").unwrap_or(false);
    desired.system = params.bool("system").unwrap_or(false);
    desired.create_home = params.bool("create_home");
    desired.comment = params.text("comment");
    if desired.comment.as_ref().is_some_and(|comment| comment.contains(|c: char| c == ':' || c.is_control())) {
        problems.push(ParamProblem::new("comment", "has to be one line without a colon or a control character"));
    }
    desired
}

/// Reads what is not in `/etc/passwd`: password, end of the account, and keys.
fn parse_secrets(params: &mut Params, problems: &mut Vec<ParamProblem>) -> Desired {
    let mut or_problem = |field, why| problems.push(ParamProblem::new(field, why));
    let password = params
        .text("password")
        .and_then(|text| password::parse_password(&text).map_err(|why| or_problem("password", why)).ok());
    let expires = params.non_empty_text("expires").and_then(|text| {
        let day = password::parse_expiry(&text).map_err(|why| or_problem("expires", why)).ok()?;
        Some(Expiry { date: if day.is_some() { text } else { String::new() }, day })
    });
    let exact = params.bool("exact_keys").unwrap_or(false);
    let has_keys = params.has("authorized_keys");
    let keys = authorized_keys::parse_keys(&params.texts("authorized_keys"), exact);
    let mut authorized_keys = keys.map_err(|why| or_problem("authorized_keys", why)).ok().filter(|_| has_keys);
    if exact && !has_keys {
        or_problem("exact_keys", "needs authorized_keys, which are not given".to_owned());
    }
    let damaged_key = authorized_keys.as_mut().and_then(authorized_keys::AuthorizedKeys::remove_damaged);
    let (password, initial_password) = match params.text("update_password").as_deref() {
        Some("on_create") => (None, password),
        _ => (password, None),
    };
    Desired { password, initial_password, expires, authorized_keys, damaged_key, ..Desired::default() }
}

/// Checks the name or number of a group, and reports a problem with it.
fn check_group(field: &'static str, group: &str, problems: &mut Vec<ParamProblem>) -> bool {
    let is_number = !group.is_empty() && group.bytes().all(|byte| byte.is_ascii_digit());
    let problem = match (is_number, group.parse::<u32>()) {
        (true, Ok(number)) if number != u32::MAX => None,
        (true, _) => Some(format!("{group} is not a numeric GID")),
        (false, _) if group.contains([',', ' ']) => Some(format!(
            "'{}' is not one group: for several, write a list such as `groups: [adm, sudo]`. For a name with a space, \
             use the GID",
            group.escape_debug()
        )),
        (false, _) => account_fields::account_name_problem(group).map(|why| format!("the group name {why}")),
    };
    let is_valid = problem.is_none();
    problems.extend(problem.map(|why| ParamProblem::new(field, why)));
    is_valid
}

/// Removes and returns a path, normalised as it is written into the account file.
fn parse_path(params: &mut Params, field: &'static str, problems: &mut Vec<ParamProblem>) -> Option<PathBuf> {
    let text = params.non_empty_text(field)?;
    if !text.starts_with('/') || text.contains([':', '\n', '\0']) {
        problems.push(ParamProblem::new(
            field,
            format!("{} has to be an absolute path without a colon", text.escape_debug()),
        ));
    }
    Some(normalize_path(text.as_ref()))
}

/// The present primary group of a user that leaves it. A resource may remove that group, but only afterwards.
fn left_group(name: &str, absent: bool, desired: &Desired, host: &HostRef) -> Option<DependencyKey> {
    // An account file that cannot be read is reported by the check.
    let user = host.accounts.local_user(name).ok().flatten()?;
    let group = host.accounts.group_name(user.gid)?;
    let stays = match (&desired.group, desired.gid) {
        _ if absent => false,
        (None, None) => true,
        (Some(wanted), _) => *wanted == group || *wanted == user.gid.to_string(),
        (None, Some(wanted)) => wanted == user.gid,
    };
    (!stays).then_some(DependencyKey::MemberRemoval(group))
}

/// The home directory that is given, or else the usual one.
fn home_of(name: &str, desired: &Desired) -> PathBuf {
    let usual = || if name == "root" { PathBuf::from("/root") } else { Path::new("/home").join(name) };
    desired.home.clone().unwrap_or_else(usual)
}

/// The user comes after its groups and after the parent of its home directory. A removed user leaves its groups first.
fn relations(name: &str, absent: bool, desired: &Desired) -> ResourceRelations {
    let exclusive_name = Some(format!("the user {name}"));
    // Without `group`, a user is created, and removed, together with the group of its own name.
    let primary = primary_group(desired).unwrap_or_else(|| name.to_owned());
    let groups: BTreeSet<String> = std::iter::once(primary).chain(desired.groups.iter().flatten().cloned()).collect();
    if absent {
        let former_groups = groups.into_iter().chain(std::iter::once(name.to_owned())).collect::<BTreeSet<_>>();
        return ResourceRelations {
            provides: former_groups.into_iter().map(DependencyKey::MemberRemoval).collect(),
            teardown: Some(Teardown::removing(DependencyKey::User(name.to_owned()))),
            exclusive_name,
            ..ResourceRelations::default()
        };
    }
    let names = std::iter::once(name.to_owned()).chain(desired.uid.map(|uid| uid.to_string()));
    let mut provides: Vec<DependencyKey> = names.map(DependencyKey::User).collect();
    let has_exact_groups = desired.groups.is_some() && !desired.append;
    let has_exact_keys = desired.authorized_keys.as_ref().is_some_and(|keys| keys.exact);
    provides.extend(has_exact_groups.then(|| DependencyKey::exact_groups_of(name)));
    provides.extend(has_exact_keys.then(|| DependencyKey::exact_keys_of(name)));
    provides.extend(primary_group(desired).is_none().then(|| DependencyKey::OwnGroup(name.to_owned())));
    let mut wants: Vec<DependencyKey> = groups.into_iter().map(DependencyKey::Group).collect();
    if let Some(home) = desired.home.as_ref().filter(|home| is_own_home(home)) {
        provides.push(DependencyKey::Path(home.clone()));
        wants.push(DependencyKey::NearestParent(home.clone()));
        wants.push(DependencyKey::PackageOf(home.clone()));
    }
    if let Some(shell) = &desired.shell {
        wants.push(DependencyKey::Path(shell.clone()));
        wants.push(DependencyKey::PackageOf(shell.clone()));
    }
    let keys = desired.authorized_keys.as_ref().map(|_| home_of(name, desired).join(".ssh/authorized_keys"));
    let (home, uses) = (desired.home.clone(), keys.into_iter().collect());
    let has_home = desired.create_home.unwrap_or_else(|| home.as_deref().map_or(!desired.system, is_own_home));
    let writes_into = Vec::from_iter(has_home.then(|| home_of(name, desired)));
    let login = Some(Box::new(DeclaredLogin {
        user: name.to_owned(),
        shell: desired.shell.clone(),
        primary_group: primary_group(desired),
        password: desired.password.as_ref().map(PasswordState::of),
        expiry_day: desired.expires.as_ref().and_then(|expiry| expiry.day),
    }));
    ResourceRelations {
        home,
        login,
        writes_into,
        uses,
        provides,
        wants,
        exclusive_name,
        ..ResourceRelations::default()
    }
}
