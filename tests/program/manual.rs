//! The manual agrees with the program: everything that the program can print is generated from its tables.
//!
//! `UPDATE_EXPECT=1 cargo test --test program manual` writes the generated parts again.

mod kind_pages;
mod reasons;
mod yaml_examples;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use clap::{Command, CommandFactory as _};
use expect_test::expect_file;

use mgmt::cli::Exit;
use mgmt::cli::args::CliArgs;
use mgmt::cli::help::explain::topics::KeyDoc;
use mgmt::cli::help::explain::{authoring, collect, edges, format, script_kinds};
use mgmt_testkit::repository_path;

/// The top-level keys that only a file of the first format has.
const FIRST_FORMAT_KEYS: [&str; 4] = ["graph", "types", "remote", "hostname"];

/// The README and the pages below `docs`: their paths in the repository, and their texts.
fn pages() -> BTreeMap<String, String> {
    let (mut pages, mut left) = (BTreeMap::new(), vec!["README.md".to_owned(), "docs".to_owned()]);
    while let Some(name) = left.pop() {
        let path = repository_path(&name);
        if path.is_dir() {
            let entries = fs::read_dir(path).unwrap();
            left.extend(entries.map(|entry| format!("{name}/{}", entry.unwrap().file_name().display())));
        } else if name.ends_with(".md") {
            pages.insert(name, fs::read_to_string(path).unwrap());
        }
    }
    pages
}

/// A Markdown table. Pipes in cells are escaped.
fn table<const N: usize>(head: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let line = |cells: [String; N]| format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | "));
    let rows: String = rows.into_iter().map(line).collect();
    format!("{}{}{rows}", line(head.map(str::to_owned)), line([(); N].map(|()| "---".to_owned())))
}

fn code(text: &str) -> String {
    format!("`{text}`")
}

/// Sets options in code: some Markdown renderers turn two hyphens into a dash.
fn with_code_options(text: &str) -> String {
    let word = |word: &str| {
        let option = word.trim_end_matches([':', ',']);
        if option.starts_with("--") { format!("`{option}`{}", &word[option.len()..]) } else { word.to_owned() }
    };
    // Every second part is between backticks, so it is code already.
    let parts = text.split('`').enumerate().map(|(index, part)| match index % 2 {
        0 => part.split(' ').map(word).collect::<Vec<_>>().join(" "),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}

/// A table of keys, with a column for the defaults if there are any.
fn keys(docs: &[KeyDoc]) -> String {
    let doc = |doc: &KeyDoc| with_code_options(doc.doc);
    if docs.iter().all(|doc| doc.default.is_none()) {
        return table(["key", "meaning"], docs.iter().map(|key| [code(key.name), doc(key)]));
    }
    let default = |key: &KeyDoc| key.default.map(code).unwrap_or_default();
    table(["key", "default", "meaning"], docs.iter().map(|key| [code(key.name), default(key), doc(key)]))
}

/// A command as it is typed, without optional options: `kv put KEY VALUE`.
fn usage(path: &str, command: &Command) -> String {
    let mut usage = format!("{path}{}", command.get_name());
    let options = command.get_opts().filter(|option| option.is_required_set());
    for argument in options.chain(command.get_positionals().filter(|argument| !argument.is_hide_set())) {
        let names = argument.get_value_names().unwrap_or_default();
        let name = names.first().map_or(argument.get_id().as_str(), |name| name.as_str()).to_uppercase();
        let dashes = match argument.get_long() {
            Some(long) => format!("--{long} "),
            None if argument.is_last_set() => "-- ".to_owned(),
            None => String::new(),
        };
        let more = if argument.get_num_args().is_some_and(|number| number.max_values() > 1) { "..." } else { "" };
        let required = argument.is_required_set();
        usage += &if required { format!(" {dashes}{name}{more}") } else { format!(" [{dashes}{name}{more}]") };
    }
    usage
}

fn commands(path: &str, parent: &Command, rows: &mut Vec<[String; 2]>) {
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        if command.has_subcommands() {
            commands(&format!("{path}{} ", command.get_name()), command, rows);
        } else {
            rows.push([code(&usage(path, command)), command.get_about().unwrap().to_string()]);
        }
    }
}

fn verbs() -> String {
    let mut program = CliArgs::command();
    program.build();
    let mut rows = Vec::new();
    commands("", &program, &mut rows);
    table(["command", "purpose"], rows)
}

fn exit_codes() -> String {
    let row = |exit: Exit| {
        let doc = exit.doc();
        [(exit as u8).to_string(), with_code_options(doc.meaning), doc.remedy.to_owned()]
    };
    table(["code", "meaning", "what to do"], Exit::ALL.map(row))
}

/// What `mgmt kv pipe --help` says about the protocol.
fn pipe_protocol() -> String {
    let program = CliArgs::command();
    let pipe = program.find_subcommand("kv").and_then(|kv| kv.find_subcommand("pipe")).unwrap();
    format!("```text\n{}\n```\n", pipe.get_after_help().unwrap())
}

/// Compares the parts between `<!-- generated: NAME -->` and `<!-- end -->`, in any page, with these texts.
fn check_parts(parts: &BTreeMap<&str, String>) {
    const START: &str = "\n<!-- generated: ";
    let mut unused: BTreeSet<_> = parts.keys().copied().collect();
    for (file, page) in pages().iter().filter(|(_, page)| page.contains(START)) {
        let mut pieces = page.split(START);
        let mut current = pieces.next().unwrap().to_owned();
        for piece in pieces {
            let (name, rest) = piece.split_once(" -->\n").unwrap();
            let text = parts.get(name).unwrap_or_else(|| panic!("{file}: nothing generates '{name}'"));
            let (_, after) = rest.split_once("<!-- end -->").unwrap_or_else(|| panic!("{file}: {name} has no end"));
            current += &format!("{START}{name} -->\n{text}<!-- end -->{after}");
            unused.remove(name);
        }
        expect_file![repository_path(file)].assert_eq(&current);
    }
    assert!(unused.is_empty(), "no page has these parts: {unused:?}");
}

#[test]
fn the_tables_in_other_pages_are_current() {
    let all_keys = format::TOP_KEY_DOCS.into_iter().chain(authoring::TOP_KEY_DOCS);
    let (first_format, mut top): (Vec<_>, Vec<_>) = all_keys.partition(|key| FIRST_FORMAT_KEYS.contains(&key.name));
    top.sort_by_key(|key| key.name != "resources");
    let automatic = edges::AUTOMATIC_EDGE_DOCS.iter().map(|edge| [code(edge.name), edge.doc.to_owned()]);
    check_parts(&BTreeMap::from([
        ("graph keys", keys(&top)),
        ("edge keys", keys(&format::EDGE_KEY_DOCS)),
        ("automatic edges", table(["resource", "waits for"], automatic)),
        ("first format keys", keys(&first_format)),
        ("verbs", verbs()),
        ("reasons", reasons::tables()),
        ("exit codes", exit_codes()),
        ("collect keys", keys(&collect::ITEM_KEY_DOCS)),
        ("kv pipe", pipe_protocol()),
        ("manifest keys", keys(script_kinds::SCRIPT_KINDS.keys)),
    ]));
}
