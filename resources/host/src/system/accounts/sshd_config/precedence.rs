//! Which of several lines with one keyword sshd uses, and whether two of them mean the same.

use std::collections::BTreeSet;

use super::{SshdClient, SshdConfig, SshdSetting};

/// A user and group that only a wildcard matches.
const ORDINARY_NAME: &str = "\0";

/// Keywords whose lines add up.
const ADDITIVE: [&str; 10] = [
    "acceptenv",
    "allowgroups",
    "allowusers",
    "denygroups",
    "denyusers",
    "hostcertificate",
    "hostkey",
    "listenaddress",
    "persourcepenalties",
    "port",
];
/// Keywords whose last line wins in some releases of OpenSSH, and the first in others.
const AMBIGUOUS: [&str; 5] =
    ["ipqos", "maxstartups", "persourcemaxstartups", "persourcenetblocksize", "streamlocalbindmask"];
/// Former names of keywords, which sshd still accepts.
const KEYWORD_ALIASES: [(&str, &str); 6] = [
    ("challengeresponseauthentication", "kbdinteractiveauthentication"),
    ("dsaauthentication", "pubkeyauthentication"),
    ("hostbasedacceptedkeytypes", "hostbasedacceptedalgorithms"),
    ("keepalive", "tcpkeepalive"),
    ("pubkeyacceptedkeytypes", "pubkeyacceptedalgorithms"),
    ("skeyauthentication", "kbdinteractiveauthentication"),
];
/// A keyword, a value, and another value with the same meaning.
const VALUE_ALIASES: [(&str, &str, &str); 5] = [
    ("allowstreamlocalforwarding", "all", "yes"),
    ("allowtcpforwarding", "all", "yes"),
    ("compression", "delayed", "yes"),
    ("loglevel", "debug1", "debug"),
    ("permitrootlogin", "without-password", "prohibit-password"),
];
const DURATIONS: [&str; 3] = ["clientaliveinterval", "logingracetime", "unusedconnectiontimeout"];
/// Keywords whose values are free text, in which case matters. Case also matters in any value with a slash.
const TEXTS: [&str; 5] =
    ["authorizedkeyscommanduser", "authorizedprincipalscommanduser", "forcecommand", "setenv", "versionaddendum"];

/// The seconds of a time such as `1h30m`.
fn seconds(text: &str) -> Option<u64> {
    let part = |part: &str| {
        let number = part.trim_end_matches(char::is_alphabetic);
        let units = [("", 1), ("s", 1), ("m", 60), ("h", 3600), ("d", 86_400), ("w", 604_800)];
        let (_, factor) = units.into_iter().find(|(unit, _)| *unit == &part[number.len()..])?;
        number.parse::<u64>().ok()?.checked_mul(factor)
    };
    text.split_inclusive(char::is_alphabetic).try_fold(0, |sum: u64, text| sum.checked_add(part(text)?))
}

impl SshdSetting {
    /// What the line sets. Each subsystem is a setting of its own.
    fn subject(&self) -> (&str, Option<&String>) {
        let alias = KEYWORD_ALIASES.into_iter().find(|(former, _)| *former == self.keyword);
        let keyword = alias.map_or(&*self.keyword, |(_, present)| present);
        (keyword, self.arguments.first().filter(|_| keyword == "subsystem"))
    }

    /// Its arguments, in one spelling for each meaning.
    fn meaning(&self) -> Vec<String> {
        let keyword = self.subject().0;
        let normalized = |argument: &String| {
            if TEXTS.contains(&keyword) || argument.contains('/') {
                return argument.clone();
            }
            let word = argument.to_lowercase();
            let alias = VALUE_ALIASES.into_iter().find(|(of, value, _)| *of == keyword && *value == word);
            let duration = seconds(&word).filter(|_| DURATIONS.contains(&keyword));
            alias.map(|(_, _, value)| value.to_owned()).or(duration.map(|it| it.to_string())).unwrap_or(word)
        };
        self.arguments.iter().map(normalized).collect()
    }

    /// Whether both lines set the same value.
    pub fn means_the_same_as(&self, other: &Self) -> bool {
        self.subject() == other.subject() && self.meaning() == other.meaning()
    }
}

impl SshdConfig {
    /// The lines about the same subject that apply to an ordinary connection, which no `Match` line selects by name or
    /// address. Those in a block such as `Match all` replace the global ones.
    fn for_ordinary_connection(&self, setting: &SshdSetting) -> Vec<&SshdSetting> {
        let groups = BTreeSet::from([ORDINARY_NAME.to_owned()]);
        let client = SshdClient { user: ORDINARY_NAME, groups: &groups, meets_other_criteria: false };
        let lines = self.settings.iter().filter(|other| other.subject() == setting.subject());
        let applying = lines.filter(|other| other.conditions.iter().all(|criteria| client.meets(criteria)));
        let (global, matched): (Vec<_>, Vec<_>) = applying.partition(|other| other.is_global());
        let mut lines = if matched.is_empty() { global } else { matched };
        if !ADDITIVE.contains(&setting.subject().0) && !AMBIGUOUS.contains(&setting.subject().0) {
            lines.truncate(1);
        }
        lines
    }

    /// Whether an ordinary connection gets the setting's value.
    pub fn is_effective(&self, setting: &SshdSetting) -> bool {
        self.for_ordinary_connection(setting).iter().any(|line| line.means_the_same_as(setting))
    }

    /// The line that sshd uses instead of this global setting, if that has a different value.
    pub fn overriding(&self, setting: &SshdSetting) -> Option<&SshdSetting> {
        if self.is_effective(setting) {
            return None;
        }
        self.for_ordinary_connection(setting).first().copied()
    }
}
