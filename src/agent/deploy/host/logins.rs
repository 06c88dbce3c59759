//! Finds the logins over SSH that a change of a file would end. Pure.
//!
//! A closed port makes a host go back. These changes leave the port open, so only the plan can warn of them.

use std::collections::BTreeSet;
use std::path::Path;

use crate::deploy::messages::ClosedLogin;
use crate::deploy::signed::text::OperatorKey;

/// The logins that the keys of `before` allow, and those of `after` do not.
pub fn removed_keys(before: &str, after: &str) -> Vec<ClosedLogin> {
    let keys = |text: &str| {
        let key = |line: &str| {
            // Options may precede the type and the key.
            let words: Vec<_> = line.split_whitespace().collect();
            words.windows(2).find_map(|pair| Some(OperatorKey::parse(&pair.join(" ")).ok()?.0.fingerprint()))
        };
        text.lines().filter(|line| !line.trim_start().starts_with('#')).filter_map(key).collect::<BTreeSet<_>>()
    };
    keys(before).difference(&keys(after)).cloned().map(ClosedLogin::Key).collect()
}

/// What the settings of sshd forbid outside of `Match` blocks.
fn forbidden(settings: &str) -> Vec<ClosedLogin> {
    let lines = settings.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split([' ', '\t', '=', '"']).filter(|word| !word.is_empty());
        Some((words.next()?.to_ascii_lowercase(), words.collect::<Vec<_>>()))
    });
    let lines: Vec<_> = lines.take_while(|(key, _)| key != "match").collect();
    let values = |wanted: &'static str| {
        lines.iter().filter(move |(key, _)| key == wanted).flat_map(|(_, words)| words.iter().copied())
    };
    // The first value of a setting counts, but lists add up.
    let is = |key, wanted: &[&str]| values(key).next().is_some_and(|value| wanted.contains(&&*value.to_lowercase()));
    let users = |key| {
        let names: Vec<_> = values(key).filter_map(|user| user.split('@').next()).map(str::to_owned).collect();
        (!names.is_empty()).then_some(names)
    };
    let rules = [
        is("permitrootlogin", &["no", "forced-commands-only"]).then(|| ClosedLogin::Users(vec!["root".to_owned()])),
        is("pubkeyauthentication", &["no"]).then_some(ClosedLogin::AllKeys),
        users("denyusers").map(ClosedLogin::Users),
        users("allowusers").map(ClosedLogin::UsersExcept),
    ];
    rules.into_iter().flatten().collect()
}

/// The logins that end when the file at `path` changes so.
pub fn closed_logins(path: &Path, before: &str, after: &str) -> Vec<ClosedLogin> {
    let is_named =
        |start: &str| path.iter().rev().take(2).any(|name| name.as_encoded_bytes().starts_with(start.as_bytes()));
    if is_named("authorized_keys") {
        removed_keys(before, after)
    } else if is_named("sshd_config") {
        let known = forbidden(before);
        forbidden(after).into_iter().filter(|rule| !known.contains(rule)).collect()
    } else {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_rules_for_all_connections_close_a_login() {
        let closed = |before, after| closed_logins(Path::new("/etc/ssh/sshd_config.d/a.conf"), before, after);
        assert_eq!(closed("", "permitrootlogin=No # moved\n"), [ClosedLogin::Users(vec!["root".into()])]);
        assert_eq!(closed("PermitRootLogin no\n", "Port 22\nPermitRootLogin no\n"), []);
        assert_eq!(closed("", "PermitRootLogin yes\nPermitRootLogin no\nMatch User x\nPubkeyAuthentication no\n"), []);
        let allowed = ClosedLogin::UsersExcept(vec!["anna".into(), "b*".into()]);
        assert_eq!(closed("AllowUsers root\n", "AllowUsers anna@192.0.2.*\nAllowUsers b*\n"), [allowed]);
    }
}
