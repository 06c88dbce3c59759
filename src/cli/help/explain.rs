//! `mgmt explain`: describes what a graph file may contain, generated from the tables that its reader uses.
//!
//! A new kind in the table of kinds is explained without a change here.

pub mod authoring;
pub mod collect;
pub mod edges;
mod exit_codes;
pub mod format;
pub mod kind;
pub mod reasons;
pub mod script_kinds;
mod settings;
pub mod topics;

use std::io::Write;

use serde::Serialize;

use mgmt_base::diagnostic::{Printable, closest_word};
use mgmt_base::failure::{Exit, Failure};
use mgmt_engine::reason::Reason;
use mgmt_resources::KindInfo;
use mgmt_site::assemble;

use crate::cli::args;
use crate::cli::args::topics::TOPICS;
use crate::cli::print::{self, FORMAT_VERSION};

#[derive(Serialize)]
struct TopicRecord<'a> {
    topic: &'a topics::ProseTopic,
}

/// Explains a kind or another topic, or lists all of them.
///
/// # Errors
/// There is no such topic, or output cannot be written.
pub fn run(args: &args::ExplainArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    explain(args, &args.site.kinds(args.topic.as_deref())?, print::width(), out)?;
    Ok(Exit::Done)
}

fn explain(
    args: &args::ExplainArgs,
    kinds: &[&'static KindInfo],
    width: usize,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let topic = args.topic.as_deref().map(str::to_lowercase);
    let mut prose =
        authoring::PROSE_TOPICS.into_iter().chain([&settings::SETTINGS, &settings::ETCD, &script_kinds::SCRIPT_KINDS]);
    // A site's own kind may have the name of a topic, such as `handler`.
    let word = topic.as_deref().filter(|word| kinds.iter().all(|info| info.name != *word));
    if let Some(topic) = word.and_then(|word| prose.find(|topic| topic.names.contains(&word))) {
        return match args.output.is_data() {
            true => args.output.print(&print::versioned(TopicRecord { topic }), out),
            false => print::text(&(topic.text(width) + &reason_of_same_name(word, width)), out),
        };
    }
    if let Some(reason) = word.and_then(Reason::from_word) {
        return match args.output.is_data() {
            true => args.output.print(&reasons::record(&[reason]), out),
            false => print::text(&reasons::text(reason, width), out),
        };
    }
    match (topic.as_deref(), args.output.is_data()) {
        (None, false) => print::text(&list(kinds, width), out),
        (None, true) => args.output.print(&KindsRecord::of(kinds), out),
        (Some("meta"), false) => print::text(&topics::meta(width), out),
        (Some("meta"), true) => args.output.print(&topics::meta_record(), out),
        (Some("graph"), false) => print::text(&format::text(width), out),
        (Some("graph"), true) => args.output.print(&format::record(), out),
        (Some("edges"), false) => print::text(&edges::text(width), out),
        (Some("edges"), true) => args.output.print(&edges::record(), out),
        (Some("collect"), false) => print::text(&collect::text(width), out),
        (Some("collect"), true) => args.output.print(&collect::record(), out),
        (Some("exit-codes"), false) => print::text(&exit_codes::text(width), out),
        (Some("exit-codes"), true) => args.output.print(&exit_codes::record(), out),
        (Some("reasons"), false) if word.is_some() => print::text(&reasons::list(width), out),
        (Some("reasons"), true) if word.is_some() => args.output.print(&reasons::record(Reason::ALL), out),
        (Some(topic), json) => match kinds.iter().find(|info| info.name == assemble::canonical_kind(topic)) {
            None => Err(unknown_topic(topic, kinds)),
            Some(info) if json => args.output.print(&KindReply::of(info), out),
            Some(info) => print::text(&(kind::text(info, width) + &reason_of_same_name(Some(topic), width)), out),
        },
    }
}

/// A note on the reason that has the same name as a kind or another topic, such as `mount`. Empty if there is none.
fn reason_of_same_name(topic: Option<&str>, width: usize) -> String {
    let Some(reason) = topic.and_then(Reason::from_word) else { return String::new() };
    format!("\nIn the status, this word is also a reason:\n\n{}", reasons::text(reason, width))
}

/// The error for an unknown topic.
fn unknown_topic(topic: &str, kinds: &[&'static KindInfo]) -> Failure {
    let is_kind = |word: &str| kinds.iter().any(|info| info.name == word);
    let reasons = Reason::ALL.iter().map(|reason| reason.word()).filter(|word| !is_kind(word));
    let names = TOPICS.iter().map(|(name, _)| *name).chain(reasons);
    let (message, hint) = match closest_word(topic, names) {
        Some(suggestion) => {
            (format!("unknown topic '{}'", Printable(topic)), Some(format!("did you mean '{suggestion}'?")))
        }
        None => assemble::explain_missing_kind(topic, kinds),
    };
    let hint = hint.map(|hint| format!(" ({hint})")).unwrap_or_default();
    Failure::new(Exit::Usage, format!("{message}{hint}"))
}

/// The list of all topics.
fn list(kinds: &[&'static KindInfo], width: usize) -> String {
    let topics = kinds.iter().map(|info| (info.name, info.summary)).chain(TOPICS);
    let column = topics.clone().map(|(name, _)| name.len()).max().unwrap_or_default() + 4;
    let rows = |list: &mut dyn Iterator<Item = (&str, &str)>| -> String {
        list.map(|(name, summary)| print::row(name, column, summary, width)).collect()
    };
    format!(
        "Kinds of resources:\n{}\nOther topics:\n{}\nDetails:  mgmt explain {}\n",
        rows(&mut kinds.iter().map(|info| (info.name, info.summary))),
        rows(&mut TOPICS.into_iter()),
        kinds.iter().map(|info| info.name).find(|name| *name == "file").unwrap_or("noop"),
    )
}

/// The JSON output for all kinds.
#[derive(Serialize)]
struct KindsRecord {
    format_version: u32,
    kinds: Vec<kind::KindRecord>,
}

impl KindsRecord {
    fn of(kinds: &[&'static KindInfo]) -> Self {
        Self { format_version: FORMAT_VERSION, kinds: kinds.iter().map(|info| kind::KindRecord::of(info)).collect() }
    }
}

/// The JSON output for one kind.
#[derive(Serialize)]
struct KindReply {
    format_version: u32,
    kind: kind::KindRecord,
}

impl KindReply {
    fn of(info: &'static KindInfo) -> Self {
        Self { format_version: FORMAT_VERSION, kind: kind::KindRecord::of(info) }
    }
}

#[cfg(test)]
mod tests;
