//! Explains one kind from its table. The terminal and the page in the manual show the same [`sections`].

use serde::Serialize;

use mgmt_resources::KindInfo;
use mgmt_resources::kind::{ParamInfo, ParamType, UNDO_HEADING, WATCHES_HEADING, field};

use super::topics::{KeyDoc, paragraph};
use super::{authoring, format};
use crate::cli::print;

/// Column where the descriptions of parameters start.
pub(super) const DESCRIPTION_COLUMN: usize = 18;

/// A parameter that the tables of kinds lack, because it has filled another parameter before a resource is built.
static TEMPLATE: ParamInfo = field(
    "template",
    ParamType::Path,
    "",
    "A Jinja template that provides the text to write, instead of any other parameter (`mgmt explain templates`). Not \
     allowed in the legacy format.",
);

const MERGED: &str = "Duplicate declarations, for example in two modules, are merged into one resource (except in the \
    legacy format). Conflicting parameters are an error.";

/// A part of the description of a kind.
pub struct KindSection {
    /// Without punctuation at its end.
    pub heading: &'static str,
    /// Never empty.
    pub blocks: Vec<KindBlock>,
}

/// A part of a section.
pub enum KindBlock {
    /// A graph file.
    Example(&'static str),
    /// A table.
    Parameters(Vec<&'static ParamInfo>),
    /// Text that is not wrapped yet.
    Paragraph(&'static str),
}

/// The description of a kind, with the parts that most readers need first.
pub fn sections(info: &KindInfo) -> Vec<KindSection> {
    let section = |heading, blocks| KindSection { heading, blocks };
    let table = |fields: Vec<_>| if fields.is_empty() { Vec::new() } else { vec![KindBlock::Parameters(fields)] };
    let (rare, common): (Vec<_>, Vec<_>) = parameters(info).partition(|field| info.rare_fields.contains(&field.name));
    let example = (!info.example.is_empty()).then_some(KindBlock::Example(info.example));
    let mut sections = vec![
        section("Example", example.into_iter().collect()),
        section(if rare.is_empty() { "Parameters" } else { "Common parameters" }, table(common)),
        section("Rare parameters", table(rare)),
    ];
    sections.extend(task_examples(info).map(|(heading, graph)| section(heading, vec![KindBlock::Example(graph)])));
    let mut current = section("How it works", Vec::new());
    for text in notes(info) {
        match heading(text) {
            Some(heading) => sections.push(std::mem::replace(&mut current, section(heading, Vec::new()))),
            None => current.blocks.push(KindBlock::Paragraph(text)),
        }
    }
    sections.extend([
        current,
        section(WATCHES_HEADING, paragraphs(info.watches).map(KindBlock::Paragraph).collect()),
        section(UNDO_HEADING, undo(info).map(KindBlock::Paragraph).collect()),
    ]);
    sections.retain(|section| !section.blocks.is_empty());
    sections
}

/// The keys that resources of all kinds have.
pub fn common_keys() -> Vec<KeyDoc> {
    let keys = format::RESOURCE_KEY_DOCS.into_iter().chain(authoring::RESOURCE_KEY_DOCS);
    keys.filter(|key| key.name != TEMPLATE.name).collect()
}

/// The heading and the graph of each example of a task.
fn task_examples(info: &KindInfo) -> impl Iterator<Item = (&'static str, &'static str)> {
    info.task_examples.split("---\n").filter_map(|example| example.strip_prefix("# ")?.split_once('\n'))
}

fn parameters(info: &KindInfo) -> impl Iterator<Item = &'static ParamInfo> {
    let filled = info.traits.template_field;
    let template_after = move |field: &ParamInfo| (filled == Some(field.name)).then_some(&TEMPLATE);
    info.fields.iter().flat_map(move |field| std::iter::once(field).chain(template_after(field)))
}

fn paragraphs(text: &'static str) -> impl Iterator<Item = &'static str> {
    text.split("\n\n").map(str::trim).filter(|text| !text.is_empty())
}

fn heading(paragraph: &str) -> Option<&str> {
    paragraph.strip_prefix("## ").filter(|heading| !heading.contains('\n'))
}

fn notes(info: &KindInfo) -> impl Iterator<Item = &'static str> {
    let mut notes = paragraphs(info.notes);
    notes.next().into_iter().chain(info.traits.is_merged.then_some(MERGED)).chain(notes)
}

fn undo(info: &KindInfo) -> impl Iterator<Item = &'static str> {
    let rule = match info.traits.is_reversible {
        true => info.undo.is_empty().then_some("A rollback undoes this resource's changes."),
        false => Some("A rollback does not undo this resource's changes."),
    };
    rule.into_iter().chain(paragraphs(info.undo))
}

/// The text about a kind.
pub(super) fn text(info: &KindInfo, width: usize) -> String {
    let indented = |line: &str| format!("  {line}").trim_end().to_owned() + "\n";
    let block = |block: &KindBlock| -> String {
        match block {
            KindBlock::Example(graph) => graph.lines().map(indented).collect(),
            KindBlock::Parameters(fields) => fields.iter().map(|field| parameter(field, width)).collect(),
            KindBlock::Paragraph(text) => paragraph(text, width.saturating_sub(2)).lines().map(indented).collect(),
        }
    };
    let mut parts = vec![paragraph(&format!("{}: {}", info.name, info.summary), width)];
    for KindSection { heading, blocks } in sections(info) {
        parts.push(format!("{heading}:\n{}", blocks.iter().map(block).collect::<Vec<_>>().join("\n")));
    }
    let keys: Vec<_> = common_keys().iter().map(|key| key.name).collect();
    parts.push(paragraph(&format!("Every resource also has: {} (mgmt explain graph).", keys.join(", ")), width));
    parts.join("\n")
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
        ParamType::Text => "String",
        ParamType::Path => "Path",
        ParamType::Bool => "Boolean",
        ParamType::Count => "Whole number",
        ParamType::Seconds => "Duration, or a number of seconds",
        ParamType::WholeTime(unit) => return format!("Duration, or a number of {}", unit.name()),
        ParamType::Texts => "List of strings",
        ParamType::Paths => "List of paths",
        ParamType::TextMap => "Map of strings",
        ParamType::Nested => "Map of any values",
        ParamType::Ignored => "Legacy parameter",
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
        ParamType::Count | ParamType::WholeTime(_) => "count",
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
    /// All paragraphs, also those of `watches` and `undo`.
    notes: Vec<String>,
    watches: Vec<String>,
    undo: Vec<String>,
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
    rare: bool,
}

impl KindRecord {
    pub(super) fn of(info: &KindInfo) -> Self {
        let line = |paragraph| print::wrap(paragraph, usize::MAX).concat();
        let notes = notes(info).filter(|text| heading(text).is_none());
        Self {
            name: info.name,
            summary: info.summary,
            notes: notes.chain(paragraphs(info.watches)).chain(undo(info)).map(line).collect(),
            watches: paragraphs(info.watches).map(line).collect(),
            undo: undo(info).map(line).collect(),
            parameters: parameters(info).map(|field| Parameter::of(field, info)).collect(),
            example: info.example,
        }
    }
}

impl Parameter {
    fn of(field: &ParamInfo, info: &KindInfo) -> Self {
        let choices = match field.param_type {
            ParamType::Choice(words) => Some(words),
            _ => None,
        };
        let default = Some(field.default).filter(|default| !default.is_empty());
        let rare = info.rare_fields.contains(&field.name);
        Self { name: field.name, shape: type_name(field.param_type), choices, default, doc: field.doc, rare }
    }
}
