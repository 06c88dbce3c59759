//! The `collect` items of a graph file: which exports this host collects, from which hosts, and with which parameters.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::path::PathBuf;

use mgmt_base::diagnostic::{GraphProblem, GraphProblems, SourceLocation, closest_word};
use mgmt_engine::id::{Id, Kind};
use mgmt_host::system::paths::glob;
use mgmt_host::system::paths::normalize_path;
use mgmt_resources::KindInfo;
use mgmt_resources::traits::{Sharing, Subject};

use super::unknown_keys::DELETE_GRAPH_LINE;
use crate::assemble::convert;
use crate::assemble::kinds::KindTable;
use crate::assemble::kinds::folder::has_folder;
use crate::assemble::options::AssembleOptions;
use crate::assemble::unknown_keys::{self, KeyOwner};
use crate::document::{YamlNode, YamlPair, YamlValue};
use crate::host_choice::name_matches;

/// The `allow` value for set-uid, set-gid and sticky bits.
pub(super) const SETUID: &str = "setuid";

/// Keys of an item. The first three mean the same.
pub const ITEM_KEYS: [&str; 7] = ["kind", "res", "type", "pattern", "name", "hosts", "allow"];

/// What happens to an item with a key that must not be ignored.
const COLLECTS_NOTHING: &str = "this item collects nothing";

/// A `collect` item.
#[derive(Debug, Clone)]
pub(super) struct CollectItem {
    pub(super) kind: Kind,
    pub(super) info: &'static KindInfo,
    pub(super) location: SourceLocation,
    /// The directory that replaces the exporter's. Collected files cannot leave it. Normalised.
    pub(super) pattern: Option<PathBuf>,
    /// A glob for the resource's name.
    name: Option<String>,
    /// Globs for the exporting host. Empty: all hosts.
    pub(super) hosts: Vec<String>,
    /// Further parameters that are accepted.
    pub(super) allow: BTreeSet<String>,
    /// Why the item collects nothing: keys that are not understood and must not be ignored.
    pub(super) rejections: Vec<String>,
}

impl PartialEq for CollectItem {
    fn eq(&self, other: &Self) -> bool {
        let Self { kind, info, location, pattern, name, hosts, allow, rejections } = self;
        std::ptr::eq(*info, other.info)
            && (kind, location, pattern, name) == (&other.kind, &other.location, &other.pattern, &other.name)
            && (hosts, allow, rejections) == (&other.hosts, &other.allow, &other.rejections)
    }
}

impl CollectItem {
    /// The items that collect an export. Those that would put it into the same directory are merged, and their rights are added
    /// up.
    pub(super) fn all_for<'i>(items: &'i [Self], id: &Id, host: &str) -> Vec<Cow<'i, Self>> {
        let mut matching: Vec<Cow<'_, Self>> = Vec::new();
        for item in items.iter().filter(|item| item.kind == id.kind && item.matches(&id.name, host)) {
            match matching.iter_mut().find(|existing| existing.pattern == item.pattern) {
                Some(existing) if existing.grants_as_much_as(item) => {}
                Some(existing) => existing.to_mut().add_rights_of(item),
                None => matching.push(Cow::Borrowed(item)),
            }
        }
        matching
    }

    /// Whether the item collects this export, if the kind matches.
    pub(super) fn matches(&self, name: &str, host: &str) -> bool {
        self.rejections.is_empty()
            && self.matches_name(name)
            && (self.hosts.is_empty() || self.hosts.iter().any(|pattern| name_matches(pattern, host)))
    }

    /// Whether the item would collect an export of this name from some host.
    pub(super) fn matches_name(&self, name: &str) -> bool {
        self.name.as_ref().is_none_or(|pattern| glob::matches(pattern, name))
    }

    /// Whether the item grants exporters at least the rights that the other item grants.
    pub(super) fn grants_as_much_as(&self, other: &Self) -> bool {
        (!self.hosts.is_empty() || other.hosts.is_empty()) && other.allow.is_subset(&self.allow)
    }

    /// Adds the rights that the other item grants. Both items collect the same export.
    pub(super) fn add_rights_of(&mut self, other: &Self) {
        if self.hosts.is_empty() {
            self.hosts.clone_from(&other.hosts);
        }
        self.allow.extend(other.allow.iter().cloned());
    }
}

/// Whether an item of `collect` makes a value. The others collect exported resources.
pub(super) fn makes_value(item: YamlNode<'_>) -> bool {
    ["kind", "res", "type", "pattern", "name", "allow"].iter().all(|key| item.get(key).is_none())
}

/// Reads `collect`.
pub(super) fn read_items(
    node: Option<YamlNode<'_>>,
    kinds: KindTable<'_>,
    options: &AssembleOptions,
    problems: &mut GraphProblems,
) -> Vec<CollectItem> {
    let Some(node) = node else { return Vec::new() };
    let YamlValue::List(items) = node.value() else {
        let message = format!("collect: expected a list, found {}", node.type_name());
        problems.push(GraphProblem::error(node.place(), "", message));
        return Vec::new();
    };
    let read = |item: YamlNode<'_>| {
        // In the second format, the expansion has taken such items.
        if makes_value(item) && ["map", "key", "as"].iter().any(|key| item.get(key).is_some()) {
            problems.push(
                GraphProblem::error(item.place(), "collect", "`map`, `key` and `as` are unknown here")
                    .hint(DELETE_GRAPH_LINE.to_owned()),
            );
            return None;
        }
        self::item(item, kinds, options, problems)
    };
    items.filter_map(read).collect()
}

fn item(
    node: YamlNode<'_>,
    kinds: KindTable<'_>,
    options: &AssembleOptions,
    problems: &mut GraphProblems,
) -> Option<CollectItem> {
    let YamlValue::Map(pairs) = node.value() else {
        problems.push(GraphProblem::error(
            node.place(),
            "collect",
            format!("expected a map, found {}", node.type_name()),
        ));
        return None;
    };
    let errors_before = problems.errors();
    let (mut info, mut rejections) = (None, Vec::new());
    let (mut pattern, mut name, mut hosts, mut allow) = (None, None, Vec::new(), Vec::new());
    for pair in pairs {
        if !ITEM_KEYS.contains(&pair.key) {
            rejections.extend(key_owner(options).report(pair.key, pair.location, problems));
            continue;
        }
        let result = match pair.key {
            _ if pair.value.is_null() => Ok(()),
            "pattern" => text(pair).map(|text| pattern = text.map(|text| (text, pair.value.place()))),
            "name" => text(pair).map(|text| name = text),
            "hosts" => {
                rejections.extend(reject_misleading_hosts(pair, options, problems));
                convert::texts(pair.value).map(|texts| hosts = texts)
            }
            "allow" => convert::texts(pair.value).map(|texts| allow = texts),
            _ => convert::text(pair.value).map(|text| {
                let kind = KindTable::canonical(text);
                match kinds.get(&kind) {
                    Some(kind_info) if kind_info.traits.sharing == Sharing::Never => {
                        problems.push(GraphProblem::error(pair.value.place(), "collect", not_shared(&kind)));
                    }
                    Some(kind_info) => info = Some((Kind::new(&kind), kind_info)),
                    None if has_folder(&kind, &options.directory) => {
                        problems.push(GraphProblem::error(pair.value.place(), "collect", not_shared(&kind)));
                    }
                    None => problems.push(kinds.unknown_kind_problem(&kind, pair.value.place())),
                }
            }),
        };
        if let Err(error) = result {
            problems.push(error.into_problem("collect", pair.key));
        }
    }
    let Some((kind, info)) = info else {
        if problems.errors() == errors_before {
            problems.push(GraphProblem::error(node.place(), "collect", "the key 'kind' is missing"));
        }
        return None;
    };
    let subject = format!("collect of {kind}");
    let location = node.place();
    if let Some((_, location)) = pattern.as_ref().filter(|_| info.traits.subject != Subject::File) {
        let message = "a pattern is for files only, and has no effect here";
        problems.push(GraphProblem::warning(*location, &subject, message));
    }
    check_allow(&allow, !hosts.is_empty(), info, &subject, problems);
    let pattern = pattern
        .filter(|_| info.traits.subject == Subject::File)
        .map(|(text, _)| normalize_path(&options.directory.join(text)));
    let hosts = hosts.into_iter().map(|(text, _)| text.to_owned()).collect();
    let allow = allow.into_iter().map(|(text, _)| text.to_owned()).collect();
    Some(CollectItem { kind, info, location, pattern, name, hosts, allow, rejections })
}

/// Why the resources of a kind stay on their host.
pub(super) fn not_shared(kind: &str) -> String {
    format!("{kind} resources cannot be exported or collected: declare them on each host that needs them")
}

fn key_owner(options: &AssembleOptions) -> KeyOwner<'static> {
    KeyOwner {
        subject: "collect",
        known: &ITEM_KEYS,
        notes: &[],
        place: "",
        consequence: COLLECTS_NOTHING,
        strict: options.strict,
    }
}

/// Reports host names that no host can have. Returns the reason why the item must not be used.
fn reject_misleading_hosts(
    pair: YamlPair<'_>,
    options: &AssembleOptions,
    problems: &mut GraphProblems,
) -> Option<String> {
    let problem = convert::misleading_host(pair.value, "")?.into_problem("collect", pair.key);
    unknown_keys::reject(problem, COLLECTS_NOTHING, options.strict, problems)
}

/// Checks the names in `allow`, which only apply to named hosts.
fn check_allow(
    allow: &[(&str, SourceLocation)],
    has_hosts: bool,
    info: &KindInfo,
    subject: &str,
    problems: &mut GraphProblems,
) {
    if let Some((_, location)) = allow.first().filter(|_| !has_hosts) {
        let message = "`allow` needs `hosts`: list the hosts that it applies to";
        problems.push(GraphProblem::error(*location, subject, message));
    }
    for (name, location) in allow {
        let fields = || info.fields.iter().map(|field| field.name).chain([SETUID]);
        if !fields().any(|field| field == *name) {
            let hint = closest_word(name, fields()).map(|suggestion| format!("did you mean '{suggestion}'?"));
            problems.push(
                GraphProblem::error(*location, subject, format!("allow: {} has no '{name}'", info.name)).hint(hint),
            );
        }
    }
}

/// A text; an empty one counts as missing.
fn text(pair: YamlPair<'_>) -> Result<Option<String>, convert::ValueError> {
    Ok(Some(convert::text(pair.value)?.to_owned()).filter(|text| !text.is_empty()))
}
