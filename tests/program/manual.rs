//! The manual agrees with the program: everything that the program can print is generated from its tables.
//!
//! `UPDATE_EXPECT=1 cargo test --test program manual` writes the generated parts again.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use clap::{Command, CommandFactory as _};
use expect_test::expect_file;

use mgmt::cli::Exit;
use mgmt::cli::args::CliArgs;
use mgmt::cli::help::explain::kind::type_text;
use mgmt::cli::help::explain::topics::{self, KeyDoc};
use mgmt::cli::help::explain::{authoring, collect, edges, format, script_kinds};
use mgmt::cli::print;
use mgmt_agent::kinds::KINDS;
use mgmt_resources::KindInfo;
use mgmt_resources::kind::{ParamInfo, ParamType};

/// The width of paragraphs.
const WIDTH: usize = 120;

/// The top-level keys that only a file of the first format has.
const FIRST_FORMAT_KEYS: [&str; 4] = ["graph", "types", "remote", "hostname"];

/// The beginning of `docs/reference/kinds.md`.
const KINDS_HEAD: &str = "\
# Kinds

<!-- Generated: change the tables in the code, then run `UPDATE_EXPECT=1 cargo test --test program manual`. -->

A kind is a type of resource. This page lists the parameters of each kind, with an example. In a [graph file](graphs.md), resources
are listed below their kind:

```yaml
resources:
  file:                          # the kind
  - path: /etc/motd              # its parameters
    content: Welcome
    meta:                        # a key that every resource has
      retry: 3
```

Resources of all kinds have these [common keys](#every-resource), and most can be exported to [other hosts](exchange.md).
[The library](library.md) has further kinds, such as databases and firewalls, and you can [write your own](../how-to/write-a-kind.md).
`mgmt explain KIND` prints the same text as this page.

";

fn page_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference").join(name)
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

/// The text with its first letter in upper case and a full stop.
fn sentence(text: &str) -> String {
    let mut chars = text.chars();
    let first = chars.next().into_iter().flat_map(char::to_uppercase);
    format!("{}{}.", first.collect::<String>(), chars.as_str())
}

/// Sets options in code: some Markdown renderers turn two hyphens into a dash.
fn with_code_options(text: &str) -> String {
    let word = |word: &str| {
        let option = word.trim_end_matches([':', ',']);
        if option.starts_with("--") { format!("`{option}`{}", &word[option.len()..]) } else { word.to_owned() }
    };
    text.split(' ').map(word).collect::<Vec<_>>().join(" ")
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

fn parameter(field: &ParamInfo) -> [String; 4] {
    let values = match field.param_type {
        ParamType::Choice(words) => words.iter().map(|word| code(word)).collect::<Vec<_>>().join(", "),
        other => type_text(other).to_lowercase(),
    };
    [code(field.name), values, field.default.to_owned(), field.doc.to_owned()]
}

/// The section of a kind.
fn kind(info: &KindInfo) -> String {
    let notes = info.notes.split("\n\n").map(|notes| print::wrap(notes, WIDTH).join("\n") + "\n\n");
    format!(
        "## {}\n\n{}\n\n{}\n{}```yaml\n{}```\n",
        info.name,
        sentence(info.summary),
        table(["parameter", "value", "default", "meaning"], info.fields.iter().map(parameter)),
        notes.collect::<String>(),
        info.example
    )
}

#[test]
fn the_page_of_kinds_is_current() {
    let contents = KINDS.iter().map(|info| [format!("[`{0}`](#{0})", info.name), info.summary.to_owned()]);
    let mut page = format!("{KINDS_HEAD}{}\n", table(["kind", "purpose"], contents));
    for info in KINDS {
        page += &kind(info);
        page.push('\n');
    }
    write!(page, "## Every resource\n\n{}\n", keys(&format::RESOURCE_KEY_DOCS)).unwrap();
    write!(page, "### Meta parameters\n\nKeys of `meta`:\n\n{}", keys(&topics::META_KEY_DOCS)).unwrap();
    expect_file![page_path("kinds.md")].assert_eq(&page);
}

#[test]
fn the_page_of_the_library_is_current() {
    let kinds = mgmt_site::assemble::shipped_kinds(&[]);
    let head = "# The library\n\n<!-- Generated from the manifests: `UPDATE_EXPECT=1 cargo test --test program manual`. -->\n\n\
        These [script kinds](script-kinds.md) are part of the program, and are used like the [built-in ones](kinds.md).\n\
        Each needs only `sh` and the tool that it manages. `mgmt kind new NAME --from KIND` gives your site a copy to change.\n";
    let contents = kinds.iter().map(|info| [format!("[`{0}`](#{0})", info.name), info.summary.to_owned()]);
    let sections: Vec<_> = kinds.iter().map(|info| kind(info)).collect();
    let page = format!("{head}\n{}\n{}", table(["kind", "purpose"], contents), sections.join("\n"));
    expect_file![page_path("library.md")].assert_eq(&page);
    check_parts("script-kinds.md", &[("manifest keys", keys(script_kinds::SCRIPT_KINDS.keys))]);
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

/// Compares the parts of a page between `<!-- generated: NAME -->` and `<!-- end -->` with these texts.
fn check_parts(file: &str, parts: &[(&str, String)]) {
    let mut page = fs::read_to_string(page_path(file)).unwrap();
    assert_eq!(page.matches("<!-- generated: ").count(), parts.len(), "{file}: a part has no text here");
    for (name, text) in parts {
        let start = format!("<!-- generated: {name} -->\n");
        let (before, rest) = page.split_once(&start).unwrap_or_else(|| panic!("{file} has no {start}"));
        let (_, after) = rest.split_once("<!-- end -->").unwrap_or_else(|| panic!("{file}: {name} has no end"));
        page = format!("{before}{start}{text}<!-- end -->{after}");
    }
    expect_file![page_path(file)].assert_eq(&page);
}

#[test]
fn the_tables_in_other_pages_are_current() {
    let all_keys = format::TOP_KEY_DOCS.into_iter().chain(authoring::TOP_KEY_DOCS);
    let (first_format, mut top): (Vec<_>, Vec<_>) = all_keys.partition(|key| FIRST_FORMAT_KEYS.contains(&key.name));
    top.sort_by_key(|key| key.name != "resources");
    let automatic = edges::AUTOMATIC_EDGE_DOCS.iter().map(|edge| [code(edge.name), edge.doc.to_owned()]);
    check_parts(
        "graphs.md",
        &[
            ("graph keys", keys(&top)),
            ("edge keys", keys(&format::EDGE_KEY_DOCS)),
            ("automatic edges", table(["resource", "waits for"], automatic)),
        ],
    );
    check_parts("first-format.md", &[("first format keys", keys(&first_format))]);
    check_parts("commands.md", &[("verbs", verbs()), ("exit codes", exit_codes())]);
    check_parts("exchange.md", &[("collect keys", keys(&collect::ITEM_KEY_DOCS))]);
    check_parts("mesh.md", &[("kv pipe", pipe_protocol())]);
}
