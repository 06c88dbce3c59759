//! The topic `graph`: the keys of the graph file, and the keys that every resource has.

use serde::Serialize;

use super::authoring::{self, HOSTS_DOC};
use crate::cli::help::explain::topics::{KeyDoc, key_doc, paragraph, table};
use crate::cli::print::FORMAT_VERSION;

/// Top-level keys.
pub const TOP_KEY_DOCS: [KeyDoc; 9] = [
    key_doc("graph", "", "The graph's name. Selects the legacy format and its rules."),
    key_doc("comment", "", "A note for readers of the file."),
    key_doc("resources", "", "A map from kind to a list of resources."),
    key_doc("types", "", "The oldest spelling of `resources`."),
    key_doc("edges", "", "A list of edges, in addition to `after` and `notify` of the resources."),
    key_doc("collect", "", "Resources to collect from other hosts (`mgmt explain collect`)."),
    key_doc("hosts", "", HOSTS_DOC),
    key_doc("remote", "", "Legacy format only. Ignored with a warning."),
    key_doc("hostname", "", "Legacy format only. Ignored with a warning."),
];

/// Keys of every resource.
pub const RESOURCE_KEY_DOCS: [KeyDoc; 8] = [
    key_doc("name", "", "The resource name. Kind and name identify a resource: `file[motd]`."),
    key_doc(
        "names",
        "",
        "Declares one resource per listed name. If you also set `name`, other resources can use that name in `after` \
         to wait for the whole list.",
    ),
    key_doc("meta", "", "Meta parameters, such as retries and timeouts (`mgmt explain meta`)."),
    key_doc("after", "", "Dependencies that must succeed first, such as `[\"file[motd]\"]`."),
    key_doc(
        "order_after",
        "",
        "Like `after`, but this resource runs even if the listed resources fail. mgmt ignores an entry that would \
         create a dependency cycle.",
    ),
    key_doc("notify", "", "Resources to run afterwards and refresh when this resource changes, like Ansible handlers."),
    key_doc("hosts", "", HOSTS_DOC),
    key_doc(
        "sensitive",
        "false",
        "Hide the resource's contents, commands and diffs. Diffs are always hidden for files that are not \
         world-readable.",
    ),
];

pub const EDGE_KEY_DOCS: [KeyDoc; 4] = [
    key_doc("name", "", "A note for readers of the file."),
    key_doc("from", "", "The resource that comes first: a map of kind and name."),
    key_doc("to", "", "The resource that waits: a map of kind and name."),
    key_doc("notify", "false", "Refresh `to` once after `from` changes. Otherwise, the edge only sets the order."),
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

const DIALECTS: &str = "Graph files from any release of the original mgmt load unchanged, if their kinds are \
    supported. The oldest files use types: for resources:, and type: for kind: in edges; later files use res: in \
    edges. You can mix these spellings. service is an alias for svc.";

const FORMATS: &str = "A top-level graph key selects the legacy format of the original mgmt. In that format, a file \
    resource is created only with state: exists. Unknown keys are ignored with a warning, but fail the resource if \
    they resemble a known key or act as a restriction in another tool. In the current format, a graph is named after \
    its file or directory, setting contents creates a file, and unknown keys are errors.";

const RULES: [&str; 5] = [
    "Paths are relative to the graph file's directory.",
    "String parameters are read as written: mode: 0644 stays 0644. Booleans follow YAML 1.1, so yes and on are true. \
     In exec parameters, an empty string means unset.",
    "--strict rejects all unknown keys in the legacy format. validate is strict unless you pass --no-strict.",
    "Edges to unknown resources, cycles, and conflicting declarations (of the same path, for example) are errors. All \
     problems in a file are reported together.",
    "A resource whose name starts with @@ is not created here, but exported to all hosts that collect it. That may \
     include this host (mgmt explain collect).",
];

/// The text of the topic.
pub(super) fn text(width: usize) -> String {
    let rules: Vec<_> = RULES.iter().map(|rule| paragraph(rule, width)).collect();
    [
        "graph: a YAML file with resources, and edges that order them.\n".to_owned(),
        format!("Top-level keys:\n{}", table(&TOP_KEY_DOCS, 13, width)),
        format!(
            "Keys of every resource, in addition to the parameters of its kind:\n{}",
            table(&RESOURCE_KEY_DOCS, 13, width)
        ),
        format!("More top-level keys (not in the legacy format):\n{}", table(&authoring::TOP_KEY_DOCS, 13, width)),
        format!("More resource keys (not in the legacy format):\n{}", table(&authoring::RESOURCE_KEY_DOCS, 13, width)),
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
