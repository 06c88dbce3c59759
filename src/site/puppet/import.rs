//! Writes a translated Puppet catalog as a graph file for a person to own.

mod implied;
mod scalars;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Write as _;

use mgmt_engine::graph::{Edge, Graph};
use serde_json::Value;

pub use implied::needed_edges;

use super::catalog::CatalogItem;
use crate::puppet::catalog::TranslatedCatalog;
use crate::puppet::values::decode_base64;
use crate::translation::Translation;
use scalars::{after_key, inline_text};

/// Longer contents become files.
const INLINE_LINES_MAX: usize = 8;
const INLINE_BYTES_MAX: usize = 400;
/// The order of the kinds in a class: roughly that of their work.
const KIND_ORDER: [&str; 14] =
    ["pkg", "group", "user", "mount", "file", "line", "ini", "sysctl", "exec", "cron", "svc", "puppet", "msg", "noop"];
/// The parameters that mostly come from defaults of the code or of Puppet. Resources that agree in them share one map.
const SHARED_FIELDS: [&str; 8] =
    ["shell", "env", "timeout", "log_output", "strict_guards", "guard_timeout", "modulepath", "meta"];
/// The indentation of the keys of a resource.
const INDENT: &str = "      ";
/// The parameters of a sensitive resource that may have the secret.
const SECRET_FIELDS: [&str; 15] = [
    "cmd",
    "refreshcmd",
    "ifcmd",
    "nifcmd",
    "env",
    "check",
    "password",
    "comment",
    "line",
    "match",
    "value",
    "parameters",
    "context",
    "options",
    "crontab_env",
];
const SECRETS_FILE: &str = "secrets.yaml";

/// A file beside the graph file.
#[derive(Debug)]
pub struct SideFile {
    /// Its relative path, which has no `..`.
    pub name: String,
    /// Its contents.
    pub bytes: Vec<u8>,
    /// Whether only its owner may read it.
    pub is_private: bool,
}

/// Keys, each with the text after its colon.
type Fields = Vec<(&'static str, String)>;

struct GraphWriter<'a> {
    /// The name of the directory of the files; `None` if everything stays in the text.
    directory: Option<&'a str>,
    files: Vec<SideFile>,
    secrets: BTreeMap<String, Value>,
    /// The entries of `values` that resources merge with `<<`.
    shared: String,
}

/// The text of the graph file, and the files that it names in `directory`.
pub fn write_graph(
    translation: &Translation<TranslatedCatalog>,
    graph: &Graph,
    edges: &[Edge],
    directory: Option<&str>,
) -> (String, Vec<SideFile>) {
    let catalog = &translation.details;
    let mut class_order = HashMap::new();
    let class_of = |item: &CatalogItem| &*catalog.origins.classes[item.resource];
    for (position, item) in catalog.items.iter().enumerate() {
        class_order.entry(class_of(item)).or_insert(position);
    }
    let mut items: Vec<_> = catalog.items.iter().filter_map(|item| Some((item, graph.number(&item.id)?))).collect();
    items.sort_by_cached_key(|(item, _)| {
        (class_order[class_of(item)], KIND_ORDER.iter().position(|kind| *kind == item.id.kind.as_str()))
    });
    let mut references: Vec<[Vec<Value>; 3]> = vec![Default::default(); graph.vertices().len()];
    for edge in edges.iter().chain(&order_across_classes(graph, &items)) {
        let (owner, other) = if edge.notify { (edge.from, edge.to) } else { (edge.to, edge.from) };
        let key = if edge.notify { 2 } else { usize::from(edge.order_only) };
        references[owner][key].push(graph.vertices()[other].id.to_string().into());
    }
    let mut writer = GraphWriter { directory, files: Vec::new(), secrets: BTreeMap::new(), shared: String::new() };
    let mut all: Vec<_> =
        items.iter().map(|(item, number)| (*item, writer.fields(item, &references[*number]))).collect();
    writer.share_settings(&mut all);
    let mut text = String::new();
    for of_class in all.chunk_by(|one, other| class_of(one.0) == class_of(other.0)) {
        text += &format!("\n- name: {}\n  resources:\n", inline_text(class_of(of_class[0].0), false));
        for of_kind in of_class.chunk_by(|one, other| one.0.id.kind == other.0.id.kind) {
            text += &format!("    {}:\n", of_kind[0].0.id.kind);
            for (item, fields) in of_kind {
                text += &format!("    - name: {}\n", inline_text(&item.id.name, false));
                text.extend(fields.iter().map(|(key, rest)| format!("{INDENT}{key}:{rest}")));
            }
        }
    }
    writer.finish(&text)
}

/// Puppet gets its resources in the order of the file. These edges keep their order where the classes would change it.
fn order_across_classes(graph: &Graph, items: &[(&CatalogItem, usize)]) -> Vec<Edge> {
    let mut positions = vec![(0, 0); graph.vertices().len()];
    items.iter().enumerate().for_each(|(in_file, (item, number))| positions[*number] = (item.resource, in_file));
    let mut order = graph.order_by(|number| positions[number].0);
    order.retain(|number| graph.vertices()[*number].id.kind.as_str() == "puppet");
    let present: HashSet<_> = graph.edges().iter().map(|edge| (edge.from, edge.to)).collect();
    let is_lost =
        |pair: &&[usize]| positions[pair[0]].1 > positions[pair[1]].1 && !present.contains(&(pair[0], pair[1]));
    order.windows(2).filter(is_lost).map(|pair| Edge::order(pair[0], pair[1])).collect()
}

impl GraphWriter<'_> {
    fn fields(&mut self, item: &CatalogItem, references: &[Vec<Value>; 3]) -> Fields {
        let mut fields: Vec<_> = item.fields.iter().map(|(key, value)| (*key, after_key(value, INDENT))).collect();
        if let Some(directory) = self.directory {
            self.move_contents(item, directory, &mut fields);
            self.move_secrets(item, &mut fields);
        }
        fields.extend(item.is_sensitive.then(|| ("sensitive", " true\n".to_owned())));
        fields.extend((!item.meta.is_empty()).then(|| ("meta", after_key(&item.meta.clone().into(), INDENT))));
        let edges =
            ["after", "order_after", "notify"].into_iter().zip(references).filter(|(_, others)| !others.is_empty());
        fields.extend(edges.map(|(key, others)| (key, after_key(&others.clone().into(), INDENT))));
        fields
    }

    /// Replaces the settings that several resources of a kind have alike by a reference to one map.
    fn share_settings(&mut self, all: &mut [(&CatalogItem, Fields)]) {
        let is_shared = |(key, _): &(&str, String)| SHARED_FIELDS.contains(key);
        let settings_of = |item: &CatalogItem, fields: &Fields| {
            (item.id.kind.to_string(), fields.iter().filter(|field| is_shared(field)).cloned().collect::<Fields>())
        };
        let mut counts: HashMap<_, usize> = HashMap::new();
        all.iter().for_each(|(item, fields)| *counts.entry(settings_of(item, fields)).or_default() += 1);
        let (mut names, mut numbers) = (HashMap::new(), HashMap::<String, usize>::new());
        for (item, fields) in all {
            let settings = settings_of(item, fields);
            if counts[&settings] < 2 || settings.1.len() < 2 {
                continue;
            }
            let name = names.entry(settings).or_insert_with_key(|(kind, settings)| {
                let number = numbers.entry(kind.clone()).and_modify(|number| *number += 1).or_insert(1);
                let name = if *number == 1 { format!("{kind}_settings") } else { format!("{kind}_settings_{number}") };
                self.shared += &format!("  {name}: &{name}\n");
                for (key, rest) in settings {
                    self.shared += &format!("    {key}:{}", rest.replace("\n  ", "\n"));
                }
                name
            });
            fields.retain(|field| !is_shared(field));
            fields.insert(0, ("<<", format!(" *{name}\n")));
        }
    }

    fn move_contents(&mut self, item: &CatalogItem, directory: &str, fields: &mut Vec<(&'static str, String)>) {
        let Some(text) = item.get("content").and_then(Value::as_str) else { return };
        let binary = item.get("encoding").and_then(|_| decode_base64(text));
        let mode = item.get("mode").and_then(Value::as_str);
        // Modules mark few of their secrets, but they give them a mode.
        let is_private = item.is_sensitive
            || mode.and_then(|mode| u32::from_str_radix(mode, 8).ok()).is_some_and(|bits| bits & 4 == 0);
        let is_long = text.len() > INLINE_BYTES_MAX || text.lines().count() > INLINE_LINES_MAX;
        if !(is_long || binary.is_some() || (is_private && !text.is_empty())) {
            return;
        }
        let path = item.get("path").and_then(Value::as_str).unwrap_or(&item.id.name);
        let is_usable = path != format!("/{SECRETS_FILE}") && !path.split('/').any(|part| part == ".." || part == ".");
        let name =
            if is_usable { path.trim_start_matches('/').to_owned() } else { format!("resource-{}", item.resource) };
        fields.retain(|(key, _)| !["content", "encoding"].contains(key));
        fields.insert(0, ("source", after_key(&format!("{directory}/{name}").into(), INDENT)));
        fields.extend((is_private && mode.is_none()).then(|| ("source_modes", " false\n".to_owned())));
        self.files.push(SideFile { name, bytes: binary.unwrap_or_else(|| text.into()), is_private });
    }

    fn move_secrets(&mut self, item: &CatalogItem, fields: &mut [(&'static str, String)]) {
        let has_password = |key: &str| {
            let names = item.get(key).and_then(Value::as_object).into_iter().flat_map(|map| map.keys());
            key == "password"
                || names
                    .map(|name| name.to_lowercase())
                    .any(|name| name.contains("password") || name.contains("secret"))
        };
        for (key, rest) in fields.iter_mut().filter(|(key, _)| SECRET_FIELDS.contains(key)) {
            let Some(value) = item.get(key).filter(|_| item.is_sensitive || has_password(key)) else { continue };
            let words = item.id.name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
            let mut name = [item.id.kind.as_str()]
                .into_iter()
                .chain(words.take(4))
                .chain([*key])
                .collect::<Vec<_>>()
                .join("_")
                .to_lowercase();
            if self.secrets.contains_key(&name) {
                name = format!("{name}_{}", item.resource);
            }
            *rest = format!(" \"{{{{ {name} }}}}\"\n");
            self.secrets.insert(name, value.clone());
        }
    }

    fn finish(mut self, sections: &str) -> (String, Vec<SideFile>) {
        let mut head = "# Imported from a Puppet catalog. `mgmt explain KIND` describes the parameters.\n".to_owned();
        if !self.shared.is_empty() || !self.secrets.is_empty() {
            write!(head, "values:\n{}", self.shared).expect("a text can grow");
        }
        if let Some(directory) = self.directory.filter(|_| !self.secrets.is_empty()) {
            let names: String = self.secrets.keys().map(|name| format!("  {name}:\n")).collect();
            let file = inline_text(&format!("{directory}/{SECRETS_FILE}"), false);
            let advice = "# This file has secrets in clear text. `mgmt explain secrets` tells how to encrypt them.";
            write!(head, "{names}layers:\n{advice}\n- file: {file}\n").expect("a text can grow");
            let values: String =
                self.secrets.iter().map(|(name, value)| format!("{name}:{}", after_key(value, ""))).collect();
            self.files.push(SideFile { name: SECRETS_FILE.to_owned(), bytes: values.into(), is_private: true });
        }
        let body = if sections.is_empty() { "resources: {}\n".to_owned() } else { format!("sections:{sections}") };
        (format!("{head}\n{body}"), self.files)
    }
}
