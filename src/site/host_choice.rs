//! Chooses hosts by names and labels. One type has two spellings: the list of a graph file, and the commas of a command.

pub mod review;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use mgmt_base::host_name::normalize_hostname;
use mgmt_host::system::paths::glob;
use serde::{Deserialize, Serialize};

const SELECTOR_BYTES_MAX: usize = 1024;

/// The labels of a host, by name.
pub type HostLabels = BTreeMap<String, String>;

/// Labels as a person reads them.
pub fn label_list(labels: &HostLabels) -> String {
    let pairs: Vec<_> = labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    if pairs.is_empty() { "none".to_owned() } else { pairs.join(", ") }
}

/// Whether the name of a host matches a pattern with `*` and `?`.
pub(crate) fn name_matches(pattern: &str, host: &str) -> bool {
    glob::matches(&normalize_hostname(pattern), &normalize_hostname(host))
}

/// A name with `*` and `?`, or `LABEL=VALUE` with such a value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HostPattern {
    /// `None` for the name of the host.
    pub(crate) label: Option<String>,
    pub(crate) glob: String,
}

impl HostPattern {
    pub(crate) fn parse(text: &str) -> Self {
        match text.split_once('=') {
            Some((label, value)) => Self { label: Some(label.trim().to_owned()), glob: value.trim().to_owned() },
            None => Self { label: None, glob: text.to_owned() },
        }
    }

    /// `None` if the host lacks the label.
    fn matches(&self, host: &str, labels: &HostLabels) -> Option<bool> {
        match &self.label {
            Some(label) => labels.get(label).map(|value| glob::matches(&self.glob, value)),
            None => Some(name_matches(&self.glob, host)),
        }
    }

    /// Whether a command would read several terms in this one label, as in `role=web,env=prod`.
    pub(crate) fn has_several_terms(&self) -> bool {
        let has_second_label = self.glob.split_once(',').is_some_and(|(_, rest)| rest.contains('='));
        self.label.as_ref().is_some_and(|label| label.contains(',') || has_second_label)
    }
}

impl fmt::Display for HostPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.label.iter().try_for_each(|label| write!(f, "{label}="))?;
        f.write_str(&self.glob)
    }
}

/// What an entry of a list does with the hosts that it matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostEffect {
    Adds,
    /// `&PATTERN`: a host must match it too.
    Requires,
    /// `!PATTERN`.
    Excludes,
}

/// Reads one entry of a list.
pub(crate) fn parse_entry(text: &str) -> (HostEffect, HostPattern) {
    let (effect, pattern) = match text.split_at_checked(1) {
        Some(("!", rest)) => (HostEffect::Excludes, rest.trim_start()),
        Some(("&", rest)) => (HostEffect::Requires, rest.trim_start()),
        _ => (HostEffect::Adds, text),
    };
    (effect, HostPattern::parse(pattern))
}

/// A choice of hosts; by default, all. Its text is the spelling with commas, which hosts of all releases read in signed
/// texts. Commas cannot say all that a list can, so the choice of a list never leaves this crate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HostSelector {
    /// A host must match one pattern of each set.
    required: Vec<BTreeSet<HostPattern>>,
    excluded: Vec<HostPattern>,
}

impl HostSelector {
    /// Plain entries are alternatives. An empty list has no host, and one with only `!` and `&` starts from all hosts.
    pub(crate) fn of_list(entries: Vec<(HostEffect, HostPattern)>) -> Self {
        let (mut selector, mut added, is_empty) = (Self::default(), BTreeSet::new(), entries.is_empty());
        for (effect, pattern) in entries {
            match effect {
                HostEffect::Adds => _ = added.insert(pattern),
                HostEffect::Requires => selector.required.push([pattern].into()),
                HostEffect::Excludes => selector.excluded.push(pattern),
            }
        }
        selector.required.extend((is_empty || !added.is_empty()).then_some(added));
        selector
    }

    /// Whether a host with these labels is meant.
    pub fn matches(&self, host: &str, labels: &HostLabels) -> bool {
        let fits = |pattern: &HostPattern| pattern.matches(host, labels) == Some(true);
        self.required.iter().all(|set| set.iter().any(fits)) && !self.excluded.iter().any(fits)
    }

    /// Whether a host may be meant, of whose labels only these are known.
    pub fn may_match(&self, host: &str, known: &HostLabels) -> bool {
        self.required.iter().all(|set| set.iter().any(|pattern| pattern.matches(host, known) != Some(false)))
            && !self.excluded.iter().any(|pattern| pattern.matches(host, known) == Some(true))
    }

    pub(crate) fn patterns(&self) -> impl Iterator<Item = &HostPattern> {
        self.required.iter().flatten().chain(&self.excluded)
    }
}

/// Terms with commas between them. Names are alternatives, and so are the values of one label. All else must hold.
impl FromStr for HostSelector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() > SELECTOR_BYTES_MAX {
            return Err(format!("a host selector is limited to {SELECTOR_BYTES_MAX} bytes"));
        }
        let is_name = |letter: char| letter.is_ascii_alphanumeric() || ".-_*?".contains(letter);
        let mut sets = BTreeMap::<_, BTreeSet<_>>::new();
        for HostPattern { label, glob } in text.split(',').map(|term| HostPattern::parse(term.trim())) {
            let glob = match &label {
                Some(label) if !label.is_empty() && !label.ends_with('!') && !glob.starts_with('=') => glob,
                None if !glob.is_empty() && glob.chars().all(is_name) => normalize_hostname(&glob),
                _ => {
                    let terms = "host names, patterns such as 'web*', or labels such as role=web";
                    return Err(format!("expected {terms}, separated by commas"));
                }
            };
            sets.entry(label.clone()).or_default().insert(HostPattern { label, glob });
        }
        Ok(Self { required: sets.into_values().collect(), excluded: Vec::new() })
    }
}

impl fmt::Display for HostSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let terms: Vec<_> = self.patterns().map(ToString::to_string).collect();
        if terms.is_empty() { f.write_str("*") } else { f.write_str(&terms.join(",")) }
    }
}

impl TryFrom<String> for HostSelector {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<HostSelector> for String {
    fn from(selector: HostSelector) -> Self {
        selector.to_string()
    }
}

/// How a list that is read as terms with commas differs from the same list on a resource, and what to write instead.
pub(crate) fn difference_from_list(entries: &[String]) -> Option<(String, String)> {
    let terms = entries.join(",");
    if let Some(term) = terms.split(',').map(str::trim).find(|term| term.starts_with(['!', '&'])) {
        let remedy = "write the conditions as on the command line, such as 'role=web,env=prod'";
        return Some((format!("'{term}' matches no host here: ! and & work only on resources"), remedy.to_owned()));
    }
    (entries.len() > 1 && terms.parse::<HostSelector>().ok()?.required.len() > 1).then(|| {
        let difference = format!("[{}] means \"and\" here, but \"or\" on a resource", entries.join(", "));
        (difference, format!("if \"and\" is meant, write '{terms}'"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has_web1(selector: &HostSelector) -> bool {
        selector.matches("web1", &[("role".into(), "web".into()), ("env".into(), "test".into())].into())
    }

    #[test]
    fn entries_add_require_and_exclude() {
        for (entries, is_chosen) in [
            ("", false),
            ("db* WEB?", true),
            ("web* !web1", false),
            ("!web1 web*", false),
            ("!db* !zone=*", true),
            ("role=web env=prod", true),
            ("role=web &env=prod", false),
            ("role=web &env=t*", true),
            ("&role=web !env=test", false),
            ("db* &role=web", false),
        ] {
            let selector = HostSelector::of_list(entries.split_whitespace().map(parse_entry).collect());
            assert_eq!(has_web1(&selector), is_chosen, "{entries}");
        }
    }

    #[test]
    fn terms_of_one_kind_are_alternatives_and_all_kinds_must_hold() {
        for text in ["*", "WEB1", "db1, web?", "role=web", "role=db,role=w*", "web*,role=web,env=test"] {
            assert!(has_web1(&text.parse().unwrap()), "{text}");
        }
        for text in ["web", "role=db", "db*,role=web", "role=web,env=prod", "zone=*", "&role=web"] {
            assert!(!has_web1(&text.parse().unwrap()), "{text}");
        }
        for text in ["", "web1,", "=web", "role!=web", "role==web", "web1 web2", "web[12]", "!web1"] {
            assert!(text.parse::<HostSelector>().is_err(), "{text}");
        }
        assert_eq!("b=2, Web_1,a = 1,db".parse::<HostSelector>().unwrap().to_string(), "db,web-1,a=1,b=2");
    }

    #[test]
    fn a_spelling_with_two_meanings_is_noticed() {
        let differs = |list: &str| difference_from_list(&Vec::from_iter(list.split(' ').map(String::from))).is_some();
        assert_eq!(["a=1 b=2", "web* a=1", "a=1 &b=2", "!a=1", "a=1,!web1"].map(differs), [true; 5]);
        assert_eq!(["a=1 a=2", "web* db1", "a=1,b=2"].map(differs), [false; 3]);
        let is_several = |entry| HostPattern::parse(entry).has_several_terms();
        assert_eq!(["a=1,b=2", "web*,a=1", "a=1,2"].map(is_several), [true, true, false]);
    }
}
