//! Tests the decisions about a user: from parameters to the command that is run.

use std::collections::BTreeSet;
use std::fs;

use mgmt_host::HostServices;
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::accounts::shadow::PasswordHash;

use super::*;
use crate::kind::{BuildContext, BuiltResource, DependencyKey, ParamProblem, ParamValue, Params};
use crate::kinds::user::authorized_keys::parse_keys;
use crate::kinds::user::compare::{
    Desired, Expiry, GroupNumbers, NewUid, UserDifference, create_command, differences, modify_command,
};
use crate::kinds::user::declaration::build;

fn built(name: &str, pairs: &[(&'static str, ParamValue)]) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut params = Params::default();
    pairs.iter().for_each(|(field, value)| params.set(field, value.clone()));
    let host = std::sync::Arc::new(HostServices::for_tests());
    build(&mut params, &BuildContext::new(&host, name))
}

fn text(text: &str) -> ParamValue {
    ParamValue::Text(text.to_owned())
}

fn list(texts: &[&str]) -> ParamValue {
    ParamValue::Texts(texts.iter().map(|text| (*text).to_owned()).collect())
}

fn refused(name: &str, pairs: &[(&'static str, ParamValue)]) -> String {
    let problems = built(name, pairs).unwrap_err();
    problems.iter().map(|problem| format!("{}: {}", problem.field, problem.message)).collect::<Vec<_>>().join("; ")
}

fn accounts(passwd: &str, group: &str) -> (tempfile::TempDir, Accounts) {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("etc")).unwrap();
    fs::write(root.path().join("etc/passwd"), passwd).unwrap();
    fs::write(root.path().join("etc/group"), group).unwrap();
    let accounts = Accounts::with_root(root.path());
    (root, accounts)
}

const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:33:34::/var/www:/bin/sh\n";
const GROUP: &str = "root:x:0:\nwww:x:34:web\nlogs:x:50:other,web\nadm:x:4:web\nusers:x:100:\n";

fn set(names: &[&str]) -> Option<BTreeSet<String>> {
    Some(names.iter().map(|name| (*name).to_owned()).collect())
}

/// What is wrong with the user `web`, and the command that repairs it.
fn compared(desired: &Desired) -> (String, AccountCommand) {
    let (_root, accounts) = accounts(PASSWD, GROUP);
    let numbers = GroupNumbers::from_cache(desired, &accounts).unwrap().unwrap();
    let web = accounts.local_user("web").unwrap().unwrap();
    let differences = differences(desired, &numbers, &web, &accounts);
    let command = modify_command("web", desired, &differences);
    (Drift { differences, ..Drift::default() }.to_string(), command.unwrap_or_else(|| AccountCommand::new("none")))
}

fn account_command(program: &'static str, args: &str) -> AccountCommand {
    args.split(' ').fold(AccountCommand::new(program), |command, arg| command.arg(if arg == "''" { "" } else { arg }))
}

#[test]
fn bad_values_are_refused_with_their_field() {
    assert_eq!(refused("root", &[("state", text("absent"))]), "state: the user root is never removed");
    assert!(refused("a:b", &[]).contains("the resource name is not a valid user name: 'a:b' has a space"));
    assert!(refused("a", &[("uid", ParamValue::Count(4_294_967_295))]).starts_with("uid: has to be less than"));
    let both = [("group", text("7")), ("gid", ParamValue::Count(8))];
    assert_eq!(refused("a", &both), "gid: contradicts group (7): give only one of them");
    assert!(refused("a", &[("groups", list(&["adm", "x,y"]))]).starts_with("groups: 'x,y' is not one group"));
    assert!(refused("a", &[("homedir", text("/a:b"))]).starts_with("homedir: /a:b has to be an absolute path"));
    assert!(refused("a", &[("allowduplicateuid", ParamValue::Bool(true))]).starts_with("allowduplicateuid: needs uid"));
    let only = [("exact_keys", ParamValue::Bool(true))];
    assert_eq!(refused("a", &only), "exact_keys: needs authorized_keys, which are not given");
    assert!(refused("a", &[("expires", text("31.1.2027"))]).starts_with("expires: '31.1.2027' is not a date"));
}

#[test]
fn a_password_is_never_shown() {
    let plain = refused("a", &[("password", text("hunter2"))]);
    assert!(plain.starts_with("password: is not in crypt format") && !plain.contains("hunter2"), "{plain}");
    let hash = format!("$6$salt${}", "x".repeat(86));
    let built = built("a", &[("password", text(&hash))]).unwrap();
    let password = PasswordHash::new(hash.as_str());
    let difference = UserDifference::Password(password.clone());
    let command = AccountCommand::set_password("a", password);
    let shown = format!("{built:?} {difference:?} {difference} {} {command:?}", difference.done_text());
    assert!(!shown.contains("$6$"), "{shown}");
}

#[test]
fn a_directory_that_users_share_is_not_provided_by_one_of_them() {
    for home in ["/", "/srv", "/var", "/usr/sbin", "/nonexistent", "/dev/null"] {
        let relations = built("metrics", &[("homedir", text(home))]).unwrap().relations;
        let provided = [DependencyKey::User("metrics".into()), DependencyKey::OwnGroup("metrics".into())];
        assert_eq!(relations.provides, provided, "{home}");
        let desired = Desired { home: Some(home.into()), ..Desired::default() };
        assert_eq!(
            create_command("x", &desired, false, NewUid::Default),
            account_command("useradd", &format!("-M -d {home} -- x"))
        );
    }
}

#[test]
fn a_user_comes_after_its_groups_and_is_removed_before_them() {
    let relations =
        built("bob", &[("uid", ParamValue::Count(7)), ("groups", list(&["adm", "100"]))]).unwrap().relations;
    let own_group = DependencyKey::OwnGroup("bob".into());
    let purge = DependencyKey::Named("the purge of the groups of bob".into());
    assert_eq!(
        relations.provides,
        [DependencyKey::User("bob".into()), DependencyKey::User("7".into()), purge, own_group]
    );
    assert_eq!(relations.wants, ["100", "adm", "bob"].map(|group| DependencyKey::Group(group.into())));
    let relations = built("bob", &[("group", text("web")), ("homedir", text("/srv/bob/"))]).unwrap().relations;
    assert_eq!(relations.provides, [DependencyKey::User("bob".into()), DependencyKey::Path("/srv/bob".into())]);
    let home = "/srv/bob";
    assert_eq!(
        relations.wants,
        [
            DependencyKey::Group("web".into()),
            DependencyKey::NearestParent(home.into()),
            DependencyKey::PackageOf(home.into())
        ]
    );
    let relations = built("bob", &[("group", text("web")), ("state", text("absent"))]).unwrap().relations;
    assert_eq!(relations.provides, ["bob", "web"].map(|group| DependencyKey::MemberRemoval(group.into())));
    assert_eq!(relations.wants, []);
}

#[test]
fn only_given_properties_are_compared() {
    assert_eq!(compared(&Desired::default()).0, "");
    let unchanged = Desired {
        uid: Some(33),
        group: Some("www".into()),
        gid: Some(34),
        // The primary group does not count as a supplementary group, whether it lists the user or not.
        groups: set(&["www", "50", "adm"]),
        home: Some("/var/www".into()),
        shell: Some("/bin/sh".into()),
        ..Desired::default()
    };
    assert_eq!(compared(&unchanged).0, "");
    let changed = Desired {
        uid: Some(34),
        gid: None,
        group: Some("users".into()),
        shell: Some("/bin/false".into()),
        ..unchanged.clone()
    };
    let (drift_text, command) = compared(&Desired { groups: None, ..changed });
    assert_eq!(drift_text, "uid is 33, wanted 34, group is www, wanted users, shell is /bin/sh, wanted /bin/false");
    assert_eq!(command, account_command("usermod", "-u 34 -g users -s /bin/false -- web"));
    let (drift_text, command) = compared(&Desired { groups: set(&[]), ..Desired::default() });
    assert_eq!(
        (drift_text.as_str(), command),
        ("groups are adm logs, wanted none", account_command("usermod", "-G '' -- web"))
    );
    let (drift_text, command) = compared(&Desired { gid: Some(50), ..Desired::default() });
    assert_eq!(
        (drift_text.as_str(), command),
        ("group is www, wanted logs", account_command("usermod", "-g 50 -- web"))
    );
}

#[test]
fn missing_groups_are_reported() {
    let (_root, accounts) = accounts(PASSWD, GROUP);
    let fault = |desired: Desired| GroupNumbers::from_cache(&desired, &accounts).unwrap_err().to_string();
    let group = |name: &str| Some(name.to_owned());
    assert_eq!(fault(Desired { group: group("none"), ..Desired::default() }), "group none does not exist");
    let both = Desired { group: group("www"), gid: Some(35), ..Desired::default() };
    assert_eq!(fault(both), "group www has GID 34, but gid is 35: give only one of them");
    let unlisted = Desired { groups: set(&["none"]), ..Desired::default() };
    assert_eq!(
        fault(unlisted),
        "group none is not in /etc/group: declare group[none] (with modules, in this user's first one). mgmt cannot \
         add members to a directory's groups"
    );
}

#[test]
fn one_command_creates_a_user() {
    let desired = Desired {
        uid: Some(7),
        shared_uid: true,
        groups: set(&["b", "a"]),
        home: Some("/srv/x".into()),
        shell: Some("/bin/sh".into()),
        ..Desired::default()
    };
    assert_eq!(
        create_command("x", &desired, true, NewUid::Default),
        account_command("useradd", "-o -u 7 -g x -G a,b -m -d /srv/x -s /bin/sh -- x")
    );
    let plain = Desired { group: Some("g".into()), groups: set(&[]), ..Desired::default() };
    assert_eq!(create_command("x", &plain, true, NewUid::Default), account_command("useradd", "-g g -- x"));
    assert_eq!(create_command("x", &Desired::default(), false, NewUid::Default), account_command("useradd", "-- x"));
    let expires = Some(Expiry { date: "2027-01-31".to_owned(), day: Some(20849) });
    let system = Desired { system: true, create_home: Some(false), expires, ..Desired::default() };
    assert_eq!(create_command("x", &system, false, NewUid::Default), account_command("useradd", "-r -M -e 20849 -- x"));
    let keys = Desired { authorized_keys: parse_keys(&[], false).ok(), ..Desired::default() };
    assert_eq!(create_command("x", &keys, false, NewUid::Default), account_command("useradd", "-m -- x"));
}

#[test]
fn groups_can_be_added_to_the_present_ones() {
    let appended = |groups: &[&str]| compared(&Desired { groups: set(groups), append: true, ..Desired::default() });
    assert_eq!(appended(&["adm"]).0, "");
    let (drift_text, command) = appended(&["adm", "users"]);
    assert_eq!(
        (drift_text.as_str(), command),
        ("not in groups users", account_command("usermod", "-a -G users -- web"))
    );
}

#[test]
fn a_summary_names_the_new_values() {
    let groups = UserDifference::Groups { actual: Vec::new(), wanted: vec!["a".into(), "b".into()] };
    assert_eq!(groups.done_text(), "groups set to a b");
    assert_eq!(UserDifference::Uid { actual: 1, wanted: 2 }.done_text(), "uid set to 2");
}

#[test]
fn the_comment_is_managed() {
    let commented = |comment: &str| Desired { comment: Some(comment.to_owned()), ..Desired::default() };
    assert_eq!(compared(&commented("")).0, "");
    let (drift_text, command) = compared(&commented("Web,,,"));
    assert_eq!(drift_text, r#"comment is "", wanted "Web,,,""#);
    assert_eq!(command, account_command("usermod", "-c Web,,, -- web"));
    assert_eq!(create_command("x", &commented("X"), false, NewUid::Default), account_command("useradd", "-c X -- x"));
    let (_root, accounts) = accounts(PASSWD, GROUP);
    let root = accounts.local_user("root").unwrap().unwrap();
    let found = |comment| differences(&commented(comment), &GroupNumbers::default(), &root, &accounts);
    assert_eq!(found("root"), []);
    assert_eq!(modify_command("root", &commented(""), &found("")), Some(account_command("usermod", "-c '' -- root")));
    for comment in ["a:b", "a\n", "a\rb"] {
        assert!(refused("a", &[("comment", text(comment))]).starts_with("comment: has to be one line"));
    }
    let resource = |pairs: &[_]| built("a", pairs).unwrap().resource;
    assert!(!resource(&[("comment", text(""))]).equals(&*resource(&[])));
}
