//! What an expansion makes, and what the next one remembers of it.

pub(super) mod used_values;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use mgmt_base::diagnostic::{GraphProblems, SourceLocation};
use mgmt_host::system::paths::normalize_path;
use mgmt_resources::KindInfo;
use mgmt_resources::traits::{KindTraits, Subject};
use serde::Serialize;

use self::used_values::{UsedValues, ValueSources};
use super::shapes::Assignment;
use crate::assemble::convert;
use crate::assemble::model::{ExpansionGaps, ResourceNote};
use crate::assemble::options::AssembleOptions;
use crate::document::{Document, YamlNode, YamlValue};
use crate::facts::{self, HostFacts};
use crate::front_end::Translation;
use crate::host_choice::review::SitePatterns;
use crate::host_files::HostFiles;
use crate::jinja::{
    Binding, DataEntry, Datum, LazyFacts, Marks, MissingValue, RenderedTemplate, Unavailable, ValueScope,
};

/// The text that replaces a secret in output.
pub(super) const HIDDEN_TEXT: &str = "(sensitive)";

/// One use of a graph file.
#[derive(Debug, Default)]
pub(super) struct ModuleUse {
    /// What its own names begin with, such as `app/`. Empty for the files of the site itself.
    pub(super) prefix: String,
    /// Where its relative paths start.
    pub(super) directory: PathBuf,
    /// Identifies it from one expansion to the next.
    pub(super) identity: String,
    /// The top-level `meta` of its file, followed by that of the files that use it.
    pub(super) meta: Vec<DataEntry>,
    /// What layers and `--set` assign to the modules that it uses, as in `app/port`.
    pub(super) for_modules: Vec<Assignment>,
    /// The position of `ordered: true`, if its file has that.
    pub(super) ordered_at: Option<SourceLocation>,
}

/// One module of a `use` list with `ordered: true`.
pub(super) struct ListStep {
    /// The file with the list.
    pub(super) user: Arc<ModuleUse>,
    /// That of the module. A `use` that waits for a value has one that no module has.
    pub(super) prefix: String,
    /// The numbers of the module's items.
    pub(super) items: Range<usize>,
}

/// The `use` of a module that is being expanded.
pub(super) struct ModuleCaller {
    /// The name that it gives to the module.
    pub(super) name: String,
    pub(super) place: SourceLocation,
    /// The values of the file in which it is written.
    pub(super) scope: Arc<ValueScope>,
    /// The values that it sets in the module.
    pub(super) passed: HashSet<String>,
}

/// One entry of `after` or `notify` of a `use`.
pub(super) struct ModuleEdge {
    /// That of the module that is used.
    pub(super) prefix: String,
    /// The file in which the reference is written.
    pub(super) user: Arc<ModuleUse>,
    pub(super) reference: Datum,
    pub(super) notifies: bool,
}

/// The list of a graph file that an item is in.
#[derive(Debug, Clone, Copy)]
pub(super) enum ItemSection {
    Resources(&'static KindInfo),
    Edges,
    Collect,
    Use,
}

/// A script kind has another table entry after each edit of its folder.
impl std::hash::Hash for ItemSection {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        match self {
            Self::Resources(info) => std::ptr::hash(*info, state),
            other => other.name().hash(state),
        }
    }
}

impl ItemSection {
    /// Items that are no resources get the cautious ones.
    pub(super) fn traits(self) -> &'static KindTraits {
        if let Self::Resources(info) = self { &info.traits } else { &KindTraits::CAUTIOUS }
    }

    pub(super) fn is_about(self, subject: Subject) -> bool {
        self.traits().subject == subject
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Resources(info) => info.name,
            Self::Edges => "edge",
            Self::Collect => "collect",
            Self::Use => "use",
        }
    }
}

/// A resource, an edge or a `collect` item with its values filled in.
#[derive(Debug, Clone)]
pub(super) struct ExpandedItem {
    pub(super) section: ItemSection,
    pub(super) module: Arc<ModuleUse>,
    pub(super) place: SourceLocation,
    pub(super) fields: Vec<DataEntry>,
    pub(super) note: ResourceNote,
    pub(super) rendered: Option<Arc<RenderedTemplate>>,
    /// Only for a resource that is sensitive because of known secrets.
    pub(super) sources: Option<Arc<ValueSources>>,
    /// Whether it is from an earlier expansion, so that the positions of its fields are void.
    pub(super) is_kept: bool,
}

impl ExpandedItem {
    pub(super) fn new(section: ItemSection, module: &Arc<ModuleUse>, place: SourceLocation) -> Self {
        Self {
            section,
            module: Arc::clone(module),
            place,
            fields: Vec::new(),
            note: ResourceNote::default(),
            rendered: None,
            sources: None,
            is_kept: false,
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Datum> {
        self.fields
            .iter()
            .find(|field| field.name() == key)
            .map(|field| &field.datum)
            .filter(|datum| !datum.is_nothing())
    }

    /// Its names, with that of its group of `names`.
    pub(super) fn names(&self) -> impl Iterator<Item = &Datum> {
        ["name", "names"].into_iter().filter_map(|key| self.get(key)).flat_map(Datum::as_list)
    }

    pub(super) fn is_export(&self) -> bool {
        self.names().any(|name| name.text().is_some_and(|name| name.starts_with("@@")))
    }

    /// Whether it is a resource that is made on this host.
    pub(super) fn is_local_resource(&self) -> bool {
        matches!(self.section, ItemSection::Resources(_)) && !self.note.is_elsewhere && !self.is_export()
    }

    /// The absolute path that it is about.
    pub(super) fn path(&self) -> Option<PathBuf> {
        let name =
            || self.get("name")?.text().filter(|name| name.starts_with('/') && self.section.is_about(Subject::File));
        let path = self.get("path").map_or_else(name, Datum::text)?;
        Some(normalize_path(&self.module.directory.join(&*path)))
    }

    /// Whether a boolean parameter is on.
    pub(super) fn has_flag(&self, key: &str) -> bool {
        self.get(key).and_then(Datum::as_bool) == Some(true)
    }

    /// Adds the keys of the top-level `meta` that the resource does not set itself.
    pub(super) fn inherit_meta(&mut self) {
        let own = self.get("meta").map_or(Some(&[][..]), Datum::entries);
        let Some(own) = own.filter(|_| !self.module.meta.is_empty()) else { return };
        let mut merged: Vec<DataEntry> = Vec::new();
        for entry in own.iter().chain(&self.module.meta).filter(|entry| !entry.datum.is_nothing()) {
            if merged.iter().all(|earlier| earlier.name() != entry.name()) {
                merged.push(entry.clone());
            }
        }
        self.set("meta", Datum::map(merged, self.place));
    }

    pub(super) fn set(&mut self, key: &str, datum: Datum) {
        match self.fields.iter_mut().find(|field| field.name() == key) {
            Some(field) => field.datum = datum,
            None => self.fields.insert(if key == "name" { 0 } else { self.fields.len() }, DataEntry::new(key, datum)),
        }
    }
}

/// The items that each declaration with expressions has made last.
pub(super) type ExpansionMemory = HashMap<String, Vec<Arc<ExpandedItem>>>;

/// A value after all layers.
#[derive(Debug)]
pub(super) struct ResolvedValue {
    pub(super) name: String,
    pub(super) binding: Binding,
    /// Where it was set, and where something was added to it.
    pub(super) places: Vec<SourceLocation>,
}

/// A value for `mgmt values`.
#[derive(Debug, Serialize)]
pub struct ShownValue {
    /// Its name, after that of its module: `nginx/workers`.
    pub name: String,
    /// The value. Secrets are hidden.
    pub value: serde_yaml::Value,
    /// Why there is no value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub absent: Option<String>,
    /// Where it was set, and where something was added to it.
    pub from: Vec<String>,
}

/// Where an item is declared.
#[derive(Debug)]
pub(in crate::assemble) struct ItemOrigin {
    /// The prefix of its module.
    pub(in crate::assemble) module: String,
    pub(in crate::assemble) place: SourceLocation,
    /// What it makes on this host.
    pub(in crate::assemble) resources: Vec<mgmt_engine::Id>,
}

/// The result of an expansion.
#[derive(Debug, Default)]
pub struct Expansion {
    /// The files with `graph:`, and one plain document for all others.
    pub(in crate::assemble) documents: Vec<Arc<Document>>,
    /// Notes on the resources of that document, by their node numbers.
    pub(in crate::assemble) notes: HashMap<u32, ResourceNote>,
    pub(in crate::assemble) gaps: ExpansionGaps,
    /// Only for a partial run.
    pub(in crate::assemble) origins: Vec<ItemOrigin>,
    /// The prefixes of the keys of the store that `collect` reads.
    pub(in crate::assemble) key_prefixes: BTreeSet<String>,
    pub(super) secret_places: HashSet<SourceLocation>,
    /// The boolean parameters of the kinds in the documents.
    pub(super) flags: HashMap<String, Vec<&'static str>>,
    pub(super) values: Vec<ResolvedValue>,
    pub(super) memory: ExpansionMemory,
    /// By resource.
    pub(super) value_sources: Vec<(mgmt_engine::Id, Arc<ValueSources>)>,
    pub prune: Option<crate::assemble::model::PruneSwitch>,
    /// What a front end has made, if the graph is in another language.
    pub translation: Option<Translation>,
    /// The secret files that layers name for this host.
    pub secret_files: BTreeSet<PathBuf>,
    /// The files that layers read as one text, with `as`.
    pub whole_files: BTreeSet<PathBuf>,
    /// The value files that layers have chosen by the name or the facts of this host. They may be missing.
    pub host_value_files: BTreeSet<PathBuf>,
    /// The entries of `hosts` in files without `graph:`, each with its first place.
    pub(super) host_entries: BTreeMap<String, SourceLocation>,
    /// Whether a graph file or a layer has an error, so that there may be more of them.
    pub may_lack_secrets: bool,
    /// Number of templates that were rendered. The results of the others were still current.
    pub rendered_templates: usize,
}

/// The items of a list, or the values of a map.
pub(super) fn children(node: YamlNode<'_>) -> Vec<YamlNode<'_>> {
    match node.value() {
        YamlValue::List(items) => items.collect(),
        YamlValue::Map(pairs) => pairs.map(|pair| pair.value).collect(),
        YamlValue::Scalar(_) => Vec::new(),
    }
}

impl Expansion {
    /// The names and labels in all `hosts` that this host has read.
    pub fn host_patterns(&self, problems: &GraphProblems) -> SitePatterns {
        let entries = self.host_entries.iter().map(|(text, place)| (text.clone(), problems.file_and_line(*place)));
        let mut patterns = SitePatterns { entries: entries.collect(), ..SitePatterns::default() };
        for root in self.documents.iter().map(|document| document.root()).filter(|root| root.get("graph").is_some()) {
            let below = |key| root.get(key).into_iter().flat_map(children);
            let items = below("resources").chain(below("types")).flat_map(children).chain(below("collect"));
            let lists = items.chain([root]).filter_map(|item| item.get("hosts")).filter(|hosts| !hosts.is_null());
            // The assembly reports a value of another type.
            for (name, place) in lists.flat_map(convert::texts).flatten() {
                patterns.names.entry(name.to_owned()).or_insert_with(|| problems.file_and_line(place));
            }
        }
        patterns
    }

    /// What each resource with secrets is made from. Resources with `sensitive: true` are left out.
    pub fn used_values(&self) -> BTreeMap<mgmt_engine::Id, UsedValues> {
        self.value_sources.iter().map(|(id, sources)| (id.clone(), sources.flatten())).collect()
    }

    /// All values of the site and its modules.
    pub fn values(&self, problems: &GraphProblems) -> Vec<ShownValue> {
        let show = |ResolvedValue { name, binding, places }: &ResolvedValue| {
            let (value, absent) = match binding {
                Ok(datum) if datum.totals().marks.has(Marks::SENSITIVE) => (HIDDEN_TEXT.into(), None),
                Ok(datum) => (serde_yaml::to_value(datum).expect("texts, numbers, lists and maps are YAML"), None),
                Err(Unavailable::Waiting(reason)) => (serde_yaml::Value::Null, Some(format!("waits for {reason}"))),
                Err(Unavailable::NotGiven(MissingValue { name, .. })) => {
                    (serde_yaml::Value::Null, Some(format!("'{name}' is not set")))
                }
                Err(Unavailable::Reported) => (serde_yaml::Value::Null, Some("has an error".to_owned())),
            };
            ShownValue {
                name: name.clone(),
                value,
                absent,
                from: places.iter().map(|place| problems.file_and_line(*place)).collect(),
            }
        };
        self.values.iter().map(show).collect()
    }

    /// Replaces the messages that may quote a secret. `expanded` problems come from the expansion, and quote none.
    pub(in crate::assemble) fn hide_secrets(&self, problems: &mut GraphProblems, expanded: usize) {
        for problem in problems.iter_mut().skip(expanded) {
            if problem.location.is_some_and(|location| self.secret_places.contains(&location)) {
                "this value is invalid; the reason is hidden because it may contain a secret"
                    .clone_into(&mut problem.message);
                problem.hint =
                    self.translation.is_none().then(|| "try it with a harmless value: --set NAME=VALUE".to_owned());
            }
        }
    }
}

/// The facts and files of the host that an expansion has read.
#[derive(Clone)]
pub struct HostInputs {
    pub(super) facts: Arc<LazyFacts>,
    pub(super) files: Arc<HostFiles>,
}

impl HostInputs {
    pub(super) fn new(AssembleOptions { site: options, directory, .. }: &AssembleOptions) -> Self {
        let files: Option<BTreeMap<_, _>> = options.other_host.as_ref().map(|host| host.files.clone());
        let options = options.clone();
        let facts = LazyFacts::new(move || match &options.other_host {
            Some(host) => host.facts.clone(),
            None => HostFacts::collect(&options.facts).to_json(),
        });
        Self { facts, files: Arc::new(HostFiles::new(files, directory.clone())) }
    }

    /// The names of the facts that were used.
    pub fn used_facts(&self) -> BTreeSet<String> {
        self.facts.used().clone()
    }

    /// Those of [`Self::read_paths`], and those whose existence was asked.
    pub fn paths(&self, options: &AssembleOptions) -> BTreeSet<PathBuf> {
        &self.read_paths(options) | &self.files.asked_paths()
    }

    /// The files that were read, and those that the used facts come from.
    pub fn read_paths(&self, options: &AssembleOptions) -> BTreeSet<PathBuf> {
        let of_facts = self.used_facts().into_iter().flat_map(|name| facts::files_of(&name, &options.site.facts));
        of_facts.chain(self.files.paths()).collect()
    }

    /// A hash of what `file()` and `exists()` have found at each path. It is empty for a missing file.
    pub fn digests(&self) -> BTreeMap<PathBuf, String> {
        self.files.digests()
    }

    /// Whether any of them has changed since.
    pub fn are_outdated(&self, options: &AssembleOptions) -> bool {
        self.files.are_outdated() || self.facts.differ_from(&Self::new(options).facts)
    }
}

impl fmt::Debug for HostInputs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HostInputs")
    }
}
