//! The hosts that an operator means: by name, by pattern, or by labels.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use mgmt_host::system::paths::glob;

const SELECTOR_BYTES_MAX: usize = 1024;

/// The labels of a host, by name.
pub type HostLabels = BTreeMap<String, String>;

/// Labels as a person reads them.
pub fn label_list(labels: &HostLabels) -> String {
    let pairs: Vec<_> = labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    if pairs.is_empty() { "none".to_owned() } else { pairs.join(", ") }
}

/// Terms with commas between them. Names are alternatives, and so are the values of one label. All else must hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HostSelector {
    names: BTreeSet<String>,
    labels: BTreeMap<String, BTreeSet<String>>,
}

impl HostSelector {
    /// Whether a host with these labels is meant.
    pub fn matches(&self, host: &str, labels: &HostLabels) -> bool {
        self.labels.keys().all(|name| labels.contains_key(name)) && self.may_match(host, labels)
    }

    /// Whether a host may be meant, of whose labels only these are known.
    pub fn may_match(&self, host: &str, known: &HostLabels) -> bool {
        let fits =
            |patterns: &BTreeSet<String>, text: &str| patterns.iter().any(|pattern| glob::matches(pattern, text));
        (self.names.is_empty() || fits(&self.names, host))
            && self.labels.iter().all(|(name, patterns)| known.get(name).is_none_or(|value| fits(patterns, value)))
    }
}

impl FromStr for HostSelector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut selector = Self::default();
        for term in text.split(',').map(str::trim) {
            let is_name = |letter: char| letter.is_ascii_alphanumeric() || ".-*?".contains(letter);
            match term.split_once('=').map(|(name, value)| (name.trim(), value.trim())) {
                _ if text.len() > SELECTOR_BYTES_MAX => return Err(format!("a choice of hosts has at most {SELECTOR_BYTES_MAX} bytes")),
                Some((name, value)) if !name.is_empty() && !name.ends_with('!') && !value.starts_with('=') => {
                    selector.labels.entry(name.to_owned()).or_default().insert(value.to_owned());
                }
                None if !term.is_empty() && term.chars().all(is_name) => _ = selector.names.insert(term.to_ascii_lowercase()),
                _ => return Err("expected names of hosts, patterns such as 'web*', or labels such as role=web, with commas between them".to_owned()),
            }
        }
        Ok(selector)
    }
}

impl fmt::Display for HostSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels =
            self.labels.iter().flat_map(|(name, values)| values.iter().map(move |value| format!("{name}={value}")));
        let terms: Vec<_> = self.names.iter().cloned().chain(labels).collect();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alternatives_are_of_one_kind_and_all_kinds_must_hold() {
        let labels = HostLabels::from([("role".into(), "web".into()), ("env".into(), "prod".into())]);
        let matches = |text: &str| text.parse::<HostSelector>().unwrap().matches("web1", &labels);
        for text in ["*", "WEB1", "db1, web?", "role=web", "role=db,role=w*", "web*,role=web,env=prod"] {
            assert!(matches(text), "{text}");
        }
        for text in ["web", "role=db", "db*,role=web", "role=web,env=test", "zone=*"] {
            assert!(!matches(text), "{text}");
        }
        for text in ["", "web1,", "=web", "role!=web", "role==web", "web1 web2", "web[12]"] {
            assert!(text.parse::<HostSelector>().is_err(), "{text}");
        }
    }
}
