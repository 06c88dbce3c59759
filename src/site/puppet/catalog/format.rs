//! The JSON of a catalog.

use std::collections::BTreeMap;
use std::path::PathBuf;

use mgmt_base::diagnostic::GraphProblem;
use mgmt_host::system::text;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use crate::document::{self, YamlValue};
use crate::puppet::values::{OrderedValue, json_starts};

/// The newest `catalog_format` that is known.
const FORMAT_MAX: u32 = 2;
const COMPILE_HINT: &str = "write it with `puppet catalog compile --render-as rich_data_json`";

/// A compiled catalog.
#[derive(Debug, Deserialize)]
pub(in crate::puppet) struct Catalog {
    #[serde(default, rename = "catalog_format")]
    format: u32,
    pub(super) resources: Vec<CatalogResource>,
    /// Which container has which member.
    #[serde(default)]
    pub(super) edges: Vec<Containment>,
    /// Only in a catalog that mgmt has had compiled.
    #[serde(default, rename = "mgmt")]
    pub notes: CompileNotes,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct CatalogResource {
    #[serde(rename = "type")]
    pub(super) type_name: String,
    pub(super) title: String,
    #[serde(default, deserialize_with = "or_default")]
    pub(super) tags: Vec<String>,
    pub(super) file: Option<String>,
    pub(super) line: Option<u32>,
    pub(super) kind: Option<String>,
    #[serde(default, deserialize_with = "ordered_parameters")]
    pub(super) parameters: Map<String, Value>,
    #[serde(default, deserialize_with = "or_default")]
    pub(super) sensitive_parameters: Vec<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Containment {
    pub(super) source: String,
    pub(super) target: String,
}

/// What mgmt has learnt from a compilation.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct CompileNotes {
    pub(super) exports: Vec<CatalogResource>,
    /// The types that the code collects, in lower case.
    pub collects: Vec<String>,
    /// The types that those may bring into the catalog. `None` in the notes of earlier releases.
    pub brings: Option<Vec<String>>,
    /// The fingerprint of the exports of these types that the compilation has seen.
    pub collected: u64,
    /// The directories of modules.
    pub module_path: Vec<PathBuf>,
    /// The code that it was compiled from.
    pub code: PathBuf,
}

fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(deserializer: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

fn ordered_parameters<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Map<String, Value>, D::Error> {
    let parameters: BTreeMap<String, OrderedValue> = or_default(deserializer)?;
    Ok(parameters.into_iter().map(|(name, value)| (name, value.0)).collect())
}

impl CatalogResource {
    /// As Puppet names it: `File[/etc/motd]`.
    pub(super) fn reference(&self) -> String {
        format!("{}[{}]", self.type_name, self.title)
    }

    /// A parameter that is a plain text.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.parameters.get(name)?.as_str()
    }
}

/// Whether `resources` is a list. In a graph file it is a map.
fn has_resource_list(json: &[u8]) -> bool {
    let text = String::from_utf8_lossy(json);
    let is_list =
        |rest: &str| rest.trim_start().strip_prefix(':').is_some_and(|rest| rest.trim_start().starts_with('['));
    text.split("\"resources\"").skip(1).any(is_list)
}

impl Catalog {
    /// The resource with this number, as Puppet names it.
    pub(in crate::puppet) fn reference(&self, number: usize) -> String {
        self.resources[number].reference()
    }

    /// Reads a file as a catalog. Returns `None` if it is not meant as one.
    pub(in crate::puppet) fn parse(bytes: &[u8]) -> Option<Result<Self, GraphProblem>> {
        let bytes = &*text::decode(bytes).ok()?;
        let is_graph_key =
            |line: &[u8]| [&b"graph:"[..], b"resources:", b"sections:"].iter().any(|key| line.starts_with(key));
        let mut before_json = bytes.split(|byte| *byte == b'\n').take_while(|line| !line.starts_with(b"{"));
        if !bytes.trim_ascii_start().starts_with(b"{") && before_json.any(is_graph_key) {
            return None;
        }
        let mut starts = json_starts(bytes).peekable();
        let first = *starts.peek()?;
        let is_cut = first.starts_with(br#"{"tags":["#);
        if !(is_cut || has_resource_list(first)) {
            return None;
        }
        let mut error = None;
        for json in starts {
            match Self::deserialize(&mut serde_json::Deserializer::from_slice(json)) {
                Ok(catalog) => return Some(catalog.check_format()),
                Err(newer) => error = Some(newer),
            }
        }
        // A graph file in braces may have such a list among its values.
        let is_graph = |document: document::Document| {
            let is_map = |key| document.root().get(key).is_some_and(|node| matches!(node.value(), YamlValue::Map(_)));
            is_map("resources") || is_map("types")
        };
        error.filter(|_| !document::parse(bytes).is_ok_and(is_graph)).map(|error| Err(unreadable(&error, bytes)))
    }

    fn check_format(self) -> Result<Self, GraphProblem> {
        if self.format <= FORMAT_MAX {
            return Ok(self);
        }
        let message = format!("is a Puppet catalog of format {}, and this mgmt reads up to {FORMAT_MAX}", self.format);
        Err(GraphProblem::error(None, "", message))
    }
}

/// Quotes no value, because it may be a secret.
fn unreadable(error: &serde_json::Error, bytes: &[u8]) -> GraphProblem {
    if let Err(problem) = document::decode(bytes) {
        return problem;
    }
    let (text, place) = (error.to_string(), format!("line {}, column {} of its JSON", error.line(), error.column()));
    let reason = match text.split_once(", expected ") {
        _ if error.is_eof() => "it ends too early".to_owned(),
        Some((_, expected)) => format!("expected {expected}"),
        None if text.starts_with("missing field") || error.is_syntax() => text,
        None => format!("unexpected value at {place}"),
    };
    GraphProblem::error(None, "", format!("is not a valid Puppet catalog: {reason}")).hint(COMPILE_HINT.to_owned())
}
