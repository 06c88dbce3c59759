//! Writes a translated Puppet catalog as a graph file for a person to own.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write as _;

use mgmt_base::diagnostic::Escaped;
use mgmt_engine::graph::{Edge, Graph};
use serde_json::Value;

use super::scalars::{after_key, inline_text};
use crate::catalog::{CatalogItem, TranslatedCatalog};
use crate::puppet::values::decode_base64;

/// Longer contents become files.
const INLINE_LINES_MAX: usize = 8;
const INLINE_BYTES_MAX: usize = 400;
/// The order of the kinds in the file: roughly that of their work.
const KIND_ORDER: [&str; 14] =
    ["pkg", "group", "user", "mount", "file", "line", "ini", "sysctl", "exec", "cron", "svc", "puppet", "msg", "noop"];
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

struct GraphWriter<'a> {
    /// The name of the directory of the files; `None` if everything stays in the text.
    directory: Option<&'a str>,
    text: String,
    files: Vec<SideFile>,
    secrets: BTreeMap<String, Value>,
}

/// The text of the graph file, and the files that it names in `directory`.
pub fn write_graph(
    catalog: &TranslatedCatalog,
    graph: &Graph,
    edges: &[Edge],
    directory: Option<&str>,
) -> (String, Vec<SideFile>) {
    let mut references: Vec<[Vec<Value>; 3]> = vec![Default::default(); graph.vertices().len()];
    for edge in edges {
        let (owner, other) = if edge.notify { (edge.from, edge.to) } else { (edge.to, edge.from) };
        let key = if edge.notify { 2 } else { usize::from(edge.order_only) };
        references[owner][key].push(graph.vertices()[other].id.to_string().into());
    }
    let mut class_order = HashMap::new();
    let class_of = |item: &CatalogItem| &*catalog.origins.classes[item.resource];
    for (position, item) in catalog.items.iter().enumerate() {
        class_order.entry(class_of(item)).or_insert(position);
    }
    // Resources for Puppet run in the order of the file.
    let rank = |item: &CatalogItem| if item.id.kind.as_str() == "puppet" { 0 } else { class_order[class_of(item)] };
    let mut items: Vec<_> = catalog.items.iter().filter_map(|item| Some((item, graph.number(&item.id)?))).collect();
    items.sort_by_key(|(item, _)| (KIND_ORDER.iter().position(|kind| *kind == item.id.kind.as_str()), rank(item)));
    let mut writer = GraphWriter { directory, text: String::new(), files: Vec::new(), secrets: BTreeMap::new() };
    for of_kind in items.chunk_by(|one, other| one.0.id.kind == other.0.id.kind) {
        writeln!(writer.text, "\n  {}:", of_kind[0].0.id.kind).expect("a text can grow");
        for (number, of_class) in of_kind.chunk_by(|one, other| class_of(one.0) == class_of(other.0)).enumerate() {
            let gap = if number == 0 { "" } else { "\n" };
            writeln!(writer.text, "{gap}  # {}", Escaped(class_of(of_class[0].0))).expect("a text can grow");
            of_class.iter().for_each(|(item, number)| writer.write_item(item, &references[*number]));
        }
    }
    writer.finish()
}

impl GraphWriter<'_> {
    fn write_item(&mut self, item: &CatalogItem, references: &[Vec<Value>; 3]) {
        let mut fields: Vec<_> = item.fields.iter().map(|(key, value)| (*key, after_key(value, "    "))).collect();
        if let Some(directory) = self.directory {
            self.move_contents(item, directory, &mut fields);
            self.move_secrets(item, &mut fields);
        }
        fields.extend(item.is_sensitive.then(|| ("sensitive", " true\n".to_owned())));
        fields.extend((!item.meta.is_empty()).then(|| ("meta", after_key(&item.meta.clone().into(), "    "))));
        let edges =
            ["after", "order_after", "notify"].into_iter().zip(references).filter(|(_, others)| !others.is_empty());
        fields.extend(edges.map(|(key, others)| (key, after_key(&others.clone().into(), "    "))));
        writeln!(self.text, "  - name: {}", inline_text(&item.id.name, false)).expect("a text can grow");
        fields.iter().for_each(|(key, rest)| write!(self.text, "    {key}:{rest}").expect("a text can grow"));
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
        fields.insert(0, ("source", after_key(&format!("{directory}/{name}").into(), "    ")));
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

    fn finish(mut self) -> (String, Vec<SideFile>) {
        let mut head = "# Imported from a Puppet catalog. `mgmt explain KIND` describes the parameters.\n".to_owned();
        if let Some(directory) = self.directory.filter(|_| !self.secrets.is_empty()) {
            let names: String = self.secrets.keys().map(|name| format!("  {name}:\n")).collect();
            let file = inline_text(&format!("{directory}/{SECRETS_FILE}"), false);
            let advice = "# This file has secrets in clear text. `mgmt explain secrets` tells how to encrypt them.";
            write!(head, "values:\n{names}layers:\n{advice}\n- file: {file}\n\n").expect("a text can grow");
            let values: String =
                self.secrets.iter().map(|(name, value)| format!("{name}:{}", after_key(value, ""))).collect();
            self.files.push(SideFile { name: SECRETS_FILE.to_owned(), bytes: values.into(), is_private: true });
        }
        let resources = if self.text.is_empty() { " {}\n" } else { &self.text };
        (format!("{head}resources:{resources}"), self.files)
    }
}
