//! What the entries of `hosts` mean in files without `graph:`.

use mgmt_base::host_name::normalize_hostname;
use mgmt_host::system::paths::glob;

/// A name with `*` and `?`, or `LABEL=VALUE` with such a value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPattern(pub String);

impl HostPattern {
    pub(crate) fn is_label(&self) -> bool {
        self.0.contains('=')
    }

    pub(crate) fn matches<'l>(&self, host: &str, label: impl Fn(&str) -> Option<&'l str>) -> bool {
        match self.0.split_once('=') {
            Some((name, wanted)) => label(name.trim()).is_some_and(|value| glob::matches(wanted.trim(), value)),
            None => glob::matches(&normalize_hostname(&self.0), &normalize_hostname(host)),
        }
    }
}

/// What an entry does with the hosts that it matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostEffect {
    Adds,
    /// `&PATTERN`: a host must match it too.
    Requires,
    /// `!PATTERN`.
    Excludes,
}

/// The entries of one `hosts`.
#[derive(Debug, Default)]
pub(crate) struct HostChoice(pub(crate) Vec<(HostEffect, HostPattern)>);

/// Reads one entry.
pub(crate) fn parse_entry(text: &str) -> (HostEffect, HostPattern) {
    let (effect, pattern) = match text.split_at_checked(1) {
        Some(("!", rest)) => (HostEffect::Excludes, rest.trim_start()),
        Some(("&", rest)) => (HostEffect::Requires, rest.trim_start()),
        _ => (HostEffect::Adds, text),
    };
    (effect, HostPattern(pattern.to_owned()))
}

impl HostChoice {
    /// An empty list has no host. One with only `!` and `&` starts from all hosts.
    pub(crate) fn contains<'l>(&self, host: &str, label: impl Fn(&str) -> Option<&'l str>) -> bool {
        let results = |wanted| {
            self.0.iter().filter(move |(effect, _)| *effect == wanted).map(|(_, pattern)| pattern.matches(host, &label))
        };
        let is_added = results(HostEffect::Adds).reduce(|a, b| a || b).unwrap_or(!self.0.is_empty());
        is_added && results(HostEffect::Requires).all(|fits| fits) && !results(HostEffect::Excludes).any(|fits| fits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_add_require_and_exclude() {
        for (entries, is_chosen) in [
            ("", false),
            ("db* WEB?", true),
            ("web* !web1", false),
            ("!web1 web*", false),
            ("!db*", true),
            ("role=web &env=prod", false),
            ("role=web &env=t*", true),
            ("&role=web !env=test", false),
            ("db* &role=web", false),
        ] {
            let choice = HostChoice(entries.split_whitespace().map(parse_entry).collect());
            let label =
                |name: &str| [("role", "web"), ("env", "test")].iter().find(|(own, _)| *own == name).map(|own| own.1);
            assert_eq!(choice.contains("web1", label), is_chosen, "{entries}");
        }
    }
}
