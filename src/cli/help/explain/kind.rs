//! Explains one kind from its table.

use serde::Serialize;

use mgmt_resources::KindInfo;
use mgmt_resources::kind::{ParamInfo, ParamType};

use crate::cli::help::explain::topics::paragraph;
use crate::cli::print;

const COMMON: &str =
    "Every resource also has: name, meta, after, order_after, notify, hosts, sensitive (mgmt explain graph).";

/// Column where the descriptions of parameters start.
pub(super) const DESCRIPTION_COLUMN: usize = 18;

/// The text about a kind.
pub(super) fn text(info: &KindInfo, width: usize) -> String {
    let mut out = paragraph(&format!("{}: {}", info.name, info.summary), width);
    for notes in info.notes.split("\n\n") {
        out.push('\n');
        out += &paragraph(notes, width);
    }
    if !info.fields.is_empty() {
        out += "\nParameters:\n";
        for field in info.fields {
            out += &parameter(field, width);
        }
    }
    out.push('\n');
    out += &paragraph(COMMON, width);
    if !info.example.is_empty() {
        out += "\nExample:\n";
        for line in info.example.lines() {
            out += format!("  {line}").trim_end();
            out.push('\n');
        }
    }
    out
}

fn parameter(field: &ParamInfo, width: usize) -> String {
    let mut text = type_text(field.param_type);
    if !field.default.is_empty() {
        text += &format!("; default: {}", field.default);
    }
    text.push('.');
    if !field.doc.is_empty() {
        text.push(' ');
        text += field.doc;
    }
    print::row(field.name, DESCRIPTION_COLUMN, &text, width)
}

/// The values that a type accepts, for people.
pub fn type_text(param_type: ParamType) -> String {
    match param_type {
        ParamType::Text => "Text",
        ParamType::Path => "Path",
        ParamType::Bool => "Boolean",
        ParamType::Count => "Whole number",
        ParamType::Seconds => "Seconds",
        ParamType::Texts => "List of texts",
        ParamType::Paths => "List of paths",
        ParamType::TextMap => "Map of texts",
        ParamType::Nested => "Map of any values",
        ParamType::Ignored => "Kept for old files",
        ParamType::Choice([words @ .., last]) if !words.is_empty() => return format!("{} or {last}", words.join(", ")),
        ParamType::Choice(words) => return words.concat(),
    }
    .to_owned()
}

/// The name of a type, for programs.
const fn type_name(param_type: ParamType) -> &'static str {
    match param_type {
        ParamType::Text => "text",
        ParamType::Path => "path",
        ParamType::Bool => "bool",
        ParamType::Count => "count",
        ParamType::Seconds => "seconds",
        ParamType::Choice(_) => "choice",
        ParamType::Texts => "texts",
        ParamType::Paths => "paths",
        ParamType::TextMap => "map",
        ParamType::Nested => "nested",
        ParamType::Ignored => "ignored",
    }
}

/// A kind in the JSON output.
#[derive(Serialize)]
pub(super) struct KindRecord {
    name: &'static str,
    summary: &'static str,
    notes: Vec<String>,
    parameters: Vec<Parameter>,
    example: &'static str,
}

/// A parameter in the JSON output. Empty values of the table are null.
#[derive(Serialize)]
struct Parameter {
    name: &'static str,
    shape: &'static str,
    choices: Option<&'static [&'static str]>,
    default: Option<&'static str>,
    doc: &'static str,
}

impl KindRecord {
    pub(super) fn of(info: &KindInfo) -> Self {
        Self {
            name: info.name,
            summary: info.summary,
            notes: info.notes.split("\n\n").map(|paragraph| print::wrap(paragraph, usize::MAX).concat()).collect(),
            parameters: info.fields.iter().map(Parameter::of).collect(),
            example: info.example,
        }
    }
}

impl Parameter {
    fn of(field: &ParamInfo) -> Self {
        let choices = match field.param_type {
            ParamType::Choice(words) => Some(words),
            _ => None,
        };
        let default = Some(field.default).filter(|default| !default.is_empty());
        Self { name: field.name, shape: type_name(field.param_type), choices, default, doc: field.doc }
    }
}
