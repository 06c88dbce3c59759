//! Chooses the resources that mgmt takes over. It goes by tags, as Puppet's `--tags` does, so Puppet can take the rest.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use mgmt_base::diagnostic::{Printable, suggest_word};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::index::{CatalogIndex, managed_path};
use super::item::{CatalogProblem, ResourceFate};
use crate::host_choice::name_matches;

/// How a catalog is read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CatalogOptions {
    /// The directories of modules. Empty: those that the catalog leads to.
    #[serde(rename = "modulepath")]
    pub module_path: Vec<PathBuf>,
    /// Take only resources with one of these tags. Every class is a tag.
    pub only: Vec<String>,
    /// Leave resources with one of these tags to Puppet.
    pub except: Vec<String>,
    /// Patterns of the hosts whose exported resources count. Empty: all hosts of the mesh. `none`: no host.
    pub collect_from: Vec<String>,
    /// Whether the translation is written to a graph file.
    #[serde(skip)]
    pub is_for_import: bool,
    /// Whether `only` and `except` are those of one `plan` or `apply`. Then they also choose from other graphs.
    #[serde(skip)]
    pub chooses_once: bool,
}

impl CatalogOptions {
    /// Takes from `other` each option that is not given here.
    pub fn complete_from(&mut self, other: &Self) {
        fn fill<T: Clone>(own: &mut Vec<T>, other: &[T]) {
            if own.is_empty() {
                own.extend_from_slice(other);
            }
        }
        fill(&mut self.module_path, &other.module_path);
        fill(&mut self.collect_from, &other.collect_from);
        if self.only.is_empty() && self.except.is_empty() {
            (self.only, self.except) = (other.only.clone(), other.except.clone());
        }
    }

    pub(in crate::puppet) fn collects_nothing(&self) -> bool {
        self.collect_from == ["none"]
    }

    pub(super) fn collects_from(&self, host: &str) -> bool {
        let matches = |pattern: &String| name_matches(pattern, host);
        !self.collects_nothing() && (self.collect_from.is_empty() || self.collect_from.iter().any(matches))
    }
}

/// Whether each resource is chosen.
pub(super) fn choose(
    index: &CatalogIndex<'_>,
    options: &CatalogOptions,
    problems: &mut Vec<CatalogProblem>,
) -> Vec<bool> {
    if options.only.is_empty() && options.except.is_empty() {
        return vec![true; index.resources.len()];
    }
    let mut tagged = |option: &str, names: &[String]| {
        let mut has_tag = vec![false; index.resources.len()];
        for name in names {
            let tag = name.trim_start_matches("::").to_lowercase();
            let found = mark_tagged(index, &tag, &mut has_tag);
            if !found {
                let classes = index.resources.iter().filter(|resource| resource.type_name == "Class");
                let classes: Vec<_> = classes.map(|class| class.title.to_lowercase()).collect();
                let hint = suggest_word(&tag, classes.iter().map(String::as_str));
                let message = format!("{option}: there is no class or tag '{}' ({hint})", Printable(name));
                problems.push(CatalogProblem::error(None, message));
            }
        }
        has_tag
    };
    let (only, except) = (tagged("--only", &options.only), tagged("--except", &options.except));
    only.into_iter().zip(except).map(|(only, except)| (only || options.only.is_empty()) && !except).collect()
}

/// Marks the resources with a tag. A resource without any tags has those of its classes. Returns whether there is one.
fn mark_tagged(index: &CatalogIndex<'_>, tag: &str, has_tag: &mut [bool]) -> bool {
    let is_tagged = |number: usize| {
        let resource = &index.resources[number];
        let is_class = || resource.type_name == "Class" && resource.title.eq_ignore_ascii_case(tag);
        resource.tags.iter().any(|own| own.eq_ignore_ascii_case(tag)) || is_class()
    };
    let untagged_parent =
        |number: &usize| index.parents[*number].first().copied().filter(|_| index.resources[*number].tags.is_empty());
    let mut found = false;
    for (number, mark) in has_tag.iter_mut().enumerate() {
        // The limit ends a circle of containers.
        if std::iter::successors(Some(number), untagged_parent).take(64).any(is_tagged) {
            (*mark, found) = (true, true);
        }
    }
    found
}

/// Keeps directories that are purged or changed as a whole away from the files that are left to Puppet.
/// `skip_managed` does that for all others.
pub(super) fn spare_from_purges(index: &CatalogIndex<'_>, fates: &mut [ResourceFate]) {
    let is_left = |fate: &ResourceFate| match fate {
        ResourceFate::Item(item) => item.id.kind.as_str() != "file",
        other => matches!(other, ResourceFate::NotChosen),
    };
    let not_chosen = fates.iter().zip(index.resources).filter(|(fate, _)| is_left(fate));
    let paths: BTreeSet<PathBuf> =
        not_chosen.filter_map(|(_, resource)| managed_path(resource)).map(Into::into).collect();
    if paths.is_empty() {
        return;
    }
    for (fate, resource) in fates.iter_mut().zip(index.resources) {
        let (ResourceFate::Item(item), Some(directory)) = (fate, managed_path(resource)) else { continue };
        if item.get("recurse").is_none() || item.get("state").is_some_and(|state| state == "absent") {
            continue;
        }
        let below = paths.range(PathBuf::from(&directory)..).take_while(|path| path.starts_with(Path::new(&directory)));
        let below = below.filter(|path| **path != *Path::new(&directory));
        let mut ignored = item.get("ignore").and_then(Value::as_array).cloned().unwrap_or_default();
        ignored.extend(below.map(|path| Value::from(path.to_string_lossy())));
        item.set("ignore", Some(ignored).filter(|ignored| !ignored.is_empty()));
    }
}
