//! The topic `graph`: the keys of the graph file, and the keys that every resource has.

use serde::Serialize;

use super::authoring::{self, HOSTS_DOC};
use crate::cli::help::explain::topics::{KeyDoc, key_doc, paragraph, table};
use crate::cli::print::FORMAT_VERSION;

/// Top-level keys.
pub const TOP_KEY_DOCS: [KeyDoc; 9] = [
    key_doc("graph", "", "The graph's name. Marks a file of the first format, with older rules."),
    key_doc("comment", "", "A note for readers of the file."),
    key_doc("resources", "", "A map from kind to a list of resources."),
    key_doc("types", "", "Like `resources`, in the first dialect of the first format."),
    key_doc("edges", "", "A list of edges, in addition to `after` and `notify` of the resources."),
    key_doc("collect", "", "Resources to collect from other hosts (`mgmt explain collect`)."),
    key_doc("hosts", "", HOSTS_DOC),
    key_doc("remote", "", "Only in the first format; no effect, with a warning."),
    key_doc("hostname", "", "Only in the first format; no effect, with a warning."),
];

/// Keys of every resource.
pub const RESOURCE_KEY_DOCS: [KeyDoc; 8] = [
    key_doc("name", "", "Its name. Kind and name identify a resource: `file[motd]`."),
    key_doc("names", "", "A list of names: one resource for each. An edge to `name` then goes to all of them."),
    key_doc("meta", "", "Meta parameters, such as retries and time limits (`mgmt explain meta`)."),
    key_doc("after", "", "Resources that come before this one: a list such as `[\"file[motd]\"]`."),
    key_doc(
        "order_after",
        "",
        "Like `after`, but this resource also runs if the earlier ones fail. An entry is ignored if other edges demand \
         the opposite order.",
    ),
    key_doc("notify", "", "Resources that come after this one, and are refreshed when it changed something."),
    key_doc("hosts", "", HOSTS_DOC),
    key_doc(
        "sensitive",
        "false",
        "Never show its contents, commands and diffs. Diffs of files that are not readable for everyone are always \
         hidden.",
    ),
];

/// Keys of an edge.
pub const EDGE_KEY_DOCS: [KeyDoc; 4] = [
    key_doc("name", "", "A note for readers of the file."),
    key_doc("from", "", "The resource that comes first: a map of kind and name."),
    key_doc("to", "", "The resource that waits: a map of kind and name."),
    key_doc("notify", "false", "Refresh `to` once after `from` changed something. Otherwise, only define an order."),
];

const EXAMPLE: &str = "  resources:
    file:
    - name: config
      path: /tmp/example.conf
      content: |
        answer = 42
    exec:
    - name: reload
      cmd: echo reloading
      refreshonly: true
  edges:
  - name: reload after a change
    from:
      kind: file
      name: config
    to:
      kind: exec
      name: reload
    # The command runs each time the file was written.
    notify: true
";

const DIALECTS: &str = "Graph files of all releases of the original mgmt load unchanged, if this program supports \
    their kinds. The first dialect uses types: instead of resources:, and type: instead of kind: in an edge; the \
    second one uses res:. A file may mix all of them. service is another name of the kind svc.";

const FORMATS: &str = "A file that has the key graph is in the first format, that of the original mgmt. There, a file \
    with contents needs state: exists to be created, and unknown keys are ignored with a warning, unless they resemble \
    a known key or restrict something in another tool: then the resource fails. All other files are in the second \
    format. They are named after their file or directory, contents create a file, and unknown keys are errors.";

const RULES: [&str; 5] = [
    "Relative paths start at the directory of the graph file.",
    "Values keep their spelling where text is expected: mode: 0644 is 0644. Booleans follow YAML 1.1, so yes and on \
     are true. An empty text in a parameter of exec means that it is not set.",
    "--strict makes all unknown keys of the first format errors. validate is strict unless --no-strict is given.",
    "Errors are: edges to unknown resources, cycles, and resources that contradict each other about one thing, such as \
     a path. All problems of a file are reported together.",
    "A resource whose name starts with @@ is not created here, but exported to all hosts that collect it. That may \
     include this host (mgmt explain collect).",
];

/// The text of the topic.
pub(super) fn text(width: usize) -> String {
    let rules: Vec<_> = RULES.iter().map(|rule| paragraph(rule, width)).collect();
    [
        "graph: a YAML file with resources, and edges that order them.\n".to_owned(),
        format!("Keys of the file:\n{}", table(&TOP_KEY_DOCS, 13, width)),
        format!(
            "Keys of every resource, in addition to the parameters of its kind:\n{}",
            table(&RESOURCE_KEY_DOCS, 13, width)
        ),
        format!("Further keys of a file without `graph:`:\n{}", table(&authoring::TOP_KEY_DOCS, 13, width)),
        format!("Further keys of its resources:\n{}", table(&authoring::RESOURCE_KEY_DOCS, 13, width)),
        format!("Keys of an edge:\n{}", table(&EDGE_KEY_DOCS, 13, width)),
        paragraph(FORMATS, width),
        paragraph(DIALECTS, width),
        rules.concat(),
        format!("Example:\n{EXAMPLE}"),
    ]
    .join("\n")
}

/// The JSON output of the topic.
#[derive(Serialize)]
pub(super) struct GraphTopicRecord {
    format_version: u32,
    top: &'static [KeyDoc],
    resource: &'static [KeyDoc],
    edge: &'static [KeyDoc],
}

pub(super) fn record() -> GraphTopicRecord {
    GraphTopicRecord {
        format_version: FORMAT_VERSION,
        top: &TOP_KEY_DOCS,
        resource: &RESOURCE_KEY_DOCS,
        edge: &EDGE_KEY_DOCS,
    }
}
