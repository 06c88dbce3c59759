//! Finds the names and labels that fit no host of a fleet, wherever they are written.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_base::diagnostic::{Printable, Severity, closest_word};
use serde::{Deserialize, Serialize};

use super::{HostEffect, HostLabels, HostPattern, HostSelector, name_matches, parse_entry};

/// The entries of all `hosts` of a site as they are written, each with its first place.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SitePatterns {
    pub(crate) entries: BTreeMap<String, String>,
    /// Those of files with `graph:`, which know only names.
    pub(crate) names: BTreeMap<String, String>,
    /// Whether some were left out for their size.
    pub is_partial: bool,
}

impl SitePatterns {
    /// Adds those of another host, which may have used other modules and values.
    pub fn merge(&mut self, other: Self) {
        self.entries.extend(other.entries);
        self.names.extend(other.names);
        self.is_partial |= other.is_partial;
    }

    /// As many as fit into about so many bytes, with places relative to `directory`. Exclusions sort first, and so stay.
    #[must_use]
    pub fn within(mut self, directory: &str, bytes_max: usize) -> Self {
        let mut bytes = 0;
        for patterns in [&mut self.entries, &mut self.names] {
            patterns.retain(|text, place| {
                *place = place.replace(directory, "");
                bytes += text.len() + place.len() + r#""":"","#.len();
                bytes <= bytes_max
            });
        }
        Self { is_partial: bytes > bytes_max, ..self }
    }
}

/// A pattern that fits no host.
#[derive(Debug, PartialEq, Eq)]
pub struct UnmatchedPattern {
    /// An error if it is the name of a group: its author means hosts that it does not choose. A note if it
    /// excludes a label that no host has yet.
    pub severity: Severity,
    /// With the place, and the right spelling if there is one.
    pub message: String,
}

/// All hosts of a fleet, also those that a command leaves out or does not reach.
#[derive(Debug, Clone, Default)]
pub struct KnownHosts {
    /// Their labels, by their names.
    pub hosts: BTreeMap<String, HostLabels>,
    /// The groups of an inventory, also the empty ones.
    pub groups: BTreeSet<String>,
}

impl KnownHosts {
    /// Reviews the terms of an option or a setting, which `place` names.
    pub fn review_selector(&self, place: &str, selector: &HostSelector) -> Vec<UnmatchedPattern> {
        let mut unmatched: Vec<_> = selector.patterns().filter_map(|it| self.review(place, "", it, "")).collect();
        let fits_none = !self.hosts.iter().any(|(host, labels)| selector.matches(host, labels));
        if unmatched.is_empty() && fits_none && !self.hosts.is_empty() {
            let message = format!("{place}: '{selector}' matches no host, because a host must match all of its terms");
            unmatched.push(UnmatchedPattern { severity: Severity::Warning, message });
        }
        unmatched
    }

    /// Reviews the `hosts` of a health check. A typo there would turn the check off.
    pub fn review_health_check(&self, command: &str, hosts: &HostSelector) -> Vec<UnmatchedPattern> {
        self.review_selector(&format!("the check `{command}`"), hosts)
    }

    /// Reviews the entries of a site.
    pub fn review_site(&self, site: &SitePatterns) -> Vec<UnmatchedPattern> {
        let entries = site.entries.iter().filter_map(|(text, place)| {
            let (effect, pattern) = parse_entry(text);
            let sign = match effect {
                HostEffect::Adds => "",
                HostEffect::Requires => "&",
                HostEffect::Excludes => "!",
            };
            self.review(place, sign, &pattern, "")
        });
        let names = site.names.iter().filter_map(|(text, place)| {
            let name = text.trim_start_matches(['!', '&']);
            let (sign, pattern) =
                (&text[..text.len() - name.len()], HostPattern { label: None, glob: name.to_owned() });
            self.review(place, sign, &pattern, "convert the file with `mgmt import`, and ")
        });
        entries.chain(names).collect()
    }

    /// An existing `LABEL=VALUE` of which this one may be a misspelling.
    fn similar_label(&self, label: &str, value: &str) -> Option<String> {
        let resembles = |written: &str, known: &str| closest_word(written, [known]).is_some();
        let is_yes = |text: &str| ["true", "yes", "on", "1"].iter().any(|word| text.eq_ignore_ascii_case(word));
        let resembles_value = |known: &str| resembles(value, known) || (is_yes(value) && is_yes(known));
        let labels = || self.hosts.values().flatten();
        let misspelled_value = labels().find(|(name, known)| resembles(label, name) && resembles_value(known));
        // Another label with the same value, as in `!stage=prod` for `env=prod`. Many labels are `true`.
        let other_label = || labels().find(|(_, known)| *known == value && !is_yes(value) && value != "false");
        let misspelled_label = || labels().find(|(name, _)| *name != label && resembles(label, name));
        let is_new_label = labels().all(|(name, _)| name != label);
        let similar = misspelled_value.or_else(other_label).map(|(name, known)| format!("{name}={known}"));
        similar
            .or_else(|| if is_new_label { misspelled_label().map(|(name, _)| format!("{name}={value}")) } else { None })
    }

    fn review(&self, place: &str, sign: &str, pattern: &HostPattern, first_step: &str) -> Option<UnmatchedPattern> {
        let is_all = pattern.label.is_none() && pattern.glob == "*";
        if is_all || self.hosts.iter().any(|(host, labels)| pattern.matches(host, labels) == Some(true)) {
            return None;
        }
        let message = format!("{place}: '{}' matches no host", Printable(&pattern.to_string()));
        if let (Some(label), "!") = (&pattern.label, sign) {
            return Some(match self.similar_label(label, &pattern.glob) {
                Some(similar) => UnmatchedPattern {
                    severity: Severity::Warning,
                    message: format!("{message}. Did you mean '!{}'?", Printable(&similar)),
                },
                None => {
                    UnmatchedPattern { severity: Severity::Note, message: format!("{message}, so it excludes none") }
                }
            });
        }
        let labels = self.hosts.values().flatten().filter(|(_, value)| value.eq_ignore_ascii_case("true"));
        let mut groups = labels.map(|(label, _)| label).chain(&self.groups).filter(|_| pattern.label.is_none());
        let Some(group) = groups.find(|group| name_matches(&pattern.glob, group)) else {
            return Some(UnmatchedPattern { severity: Severity::Warning, message });
        };
        let remedy = match group.as_str() {
            "all" if self.groups.contains(group) => format!("write '{sign}*'"),
            "ungrouped" if self.groups.contains(group) => "list its hosts by name".to_owned(),
            _ => format!("{first_step}write '{sign}{group}=true'"),
        };
        // A wildcard may be meant for hosts that are still to come. As an exclusion, it would leave the group unprotected.
        let severity =
            if pattern.glob.contains(['*', '?']) && sign != "!" { Severity::Warning } else { Severity::Error };
        Some(UnmatchedPattern { severity, message: format!("{message}. For the group {group}, {remedy}") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placed(texts: &str) -> BTreeMap<String, String> {
        texts.split(' ').map(|text| (text.to_owned(), "/site/g:1".to_owned())).collect()
    }

    #[test]
    fn a_group_is_an_error_and_any_other_miss_a_warning() {
        let labels = [("DB_servers", "true"), ("pg1", "true"), ("canary", "false")];
        let known = KnownHosts {
            hosts: [("pg1".into(), labels.map(|(name, value)| (name.into(), value.into())).into())].into(),
            groups: ["all", "ungrouped", "spare"].map(String::from).into(),
        };
        let entries = placed("!DB_servers &spare DB_servers=true pg1 !pg? !sp* db* canary role=web ungrouped");
        let site = SitePatterns { entries, names: placed("pg1 pg1=true spare"), is_partial: false };
        let mut found = known.review_site(&site.within("/site/", 1000));
        found.extend(known.review_selector("--on", &"pg1,all,DB_servers".parse().unwrap()));
        expect_test::expect![[r"
            Error g:1: 'DB_servers' matches no host. For the group DB_servers, write '!DB_servers=true'
            Error g:1: 'sp*' matches no host. For the group spare, write '!spare=true'
            Error g:1: 'spare' matches no host. For the group spare, write '&spare=true'
            Warning g:1: 'canary' matches no host
            Warning g:1: 'db*' matches no host. For the group DB_servers, write 'DB_servers=true'
            Warning g:1: 'role=web' matches no host
            Error g:1: 'ungrouped' matches no host. For the group ungrouped, list its hosts by name
            Warning g:1: 'pg1=true' matches no host
            Error g:1: 'spare' matches no host. For the group spare, convert the file with `mgmt import`, and write 'spare=true'
            Error --on: 'all' matches no host. For the group all, write '*'
            Error --on: 'db-servers' matches no host. For the group DB_servers, write 'DB_servers=true'"]]
        .assert_eq(&Vec::from_iter(found.iter().map(|it| format!("{:?} {}", it.severity, it.message))).join("\n"));
    }

    #[test]
    fn an_excluded_label_that_no_host_has_is_a_note_unless_it_looks_misspelled() {
        let labels = [("env", "production"), ("backup", "true"), ("canary", "false")];
        let hosts = [("web1".into(), labels.map(|(name, value)| (name.into(), value.into())).into())].into();
        let entries = placed(
            "!drain=true !canary=true !env=test !env=prodution !backups=true !backup=yes !stage=production !envv=test drain=true",
        );
        let found = KnownHosts { hosts, groups: BTreeSet::new() }
            .review_site(&SitePatterns { entries, ..SitePatterns::default() }.within("/site/", 1000));
        expect_test::expect![[r#"
            Warning g:1: 'backup=yes' matches no host. Did you mean '!backup=true'?
            Warning g:1: 'backups=true' matches no host. Did you mean '!backup=true'?
            Note g:1: 'canary=true' matches no host, so it excludes none
            Note g:1: 'drain=true' matches no host, so it excludes none
            Warning g:1: 'env=prodution' matches no host. Did you mean '!env=production'?
            Note g:1: 'env=test' matches no host, so it excludes none
            Warning g:1: 'envv=test' matches no host. Did you mean '!env=test'?
            Warning g:1: 'stage=production' matches no host. Did you mean '!env=production'?
            Warning g:1: 'drain=true' matches no host"#]]
        .assert_eq(&Vec::from_iter(found.iter().map(|it| format!("{:?} {}", it.severity, it.message))).join("\n"));
    }

    #[test]
    fn exclusions_are_kept_when_there_are_too_many_patterns() {
        let site = SitePatterns { entries: placed("a b !z"), ..SitePatterns::default() }.within("/site/", 15);
        assert_eq!((Vec::from_iter(site.entries.into_keys()), site.is_partial), (vec!["!z".to_owned()], true));
    }
}
