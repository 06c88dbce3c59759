//! The topic `collect`: how resources are exported and collected, and the keys of a `collect` item.

use serde::Serialize;

use crate::cli::help::explain::topics::{KeyDoc, key_doc, paragraph, table};
use crate::cli::print::FORMAT_VERSION;

/// Keys of an item of `collect`.
pub const ITEM_KEY_DOCS: [KeyDoc; 7] = [
    key_doc("kind", "", "The kind of the resources to collect. The only required key."),
    key_doc("res", "", "The same, in older files."),
    key_doc("type", "", "The same, in older files."),
    key_doc(
        "pattern",
        "",
        "For files: the directory to put them into, in place of the exporter's directory. No collected file can be \
         written outside it, neither by its name nor through a link. The directory itself is not created.",
    ),
    key_doc("name", "", "Collect only resources whose names match this pattern, with `*` and `?`."),
    key_doc("hosts", "", "Only from these hosts: a list of names, with `*` and `?`. Default: all, including this one."),
    key_doc(
        "allow",
        "[]",
        "Further parameters to accept for files of those hosts: a list such as `[owner, group]`, or `setuid` for the \
         set-uid, set-gid and sticky bits. Needs `hosts`.",
    ),
];

const RULES: [&str; 5] = [
    "An item with `kind` collects resources that hosts export. A resource is exported if its name \
     starts with @@. It is not created on the exporting host, but on every host that collects it; that may include the \
     exporter. A graph that exports or collects makes its host create or join a mesh.",
    "A resource f from host a is called f@a here. If two items collect it into two directories, the second one is \
     called f@a#DIRECTORY. An edge that names f applies to every host's f, an edge that names f@a only to this one. \
     While no host exports f, nothing waits for it.",
    "A file from another host brings its path, contents, state and permission bits. Other parameters are dropped with \
     a warning. If the file cannot work without one (symlink, source, fragments), it is skipped. Kinds other than \
     file, noop and msg, and files without a pattern, are collected only by an item with hosts. Edges and meta \
     parameters of an export are dropped.",
    "Exports of other hosts never make this graph fail. If names or paths collide, this host's own resources win; \
     between two hosts, the first in alphabetical order wins. Skipped resources are reported once, with the reason. \
     See also: mgmt exports.",
    "Collected resources stay in force while their exporter or the mesh is unavailable, even after a restart. When an \
     export is withdrawn, the resource is no longer managed, but what it created stays, unless it is in a directory \
     with purge. Such a purge waits until the exports of other hosts are known.",
];

const EXPORTING: &str = "The source of an exported file is read and sent along, up to 256 KiB. Directories, fragments \
    and recurse cannot be exported. A host can export 1,000 resources with 8 MiB in total.";

const EXAMPLE: &str = "  resources:
    file:
    # Collecting does not create the directory.
    - name: keys
      path: /srv/keys/
      state: exists
    # @@ exports the file, instead of creating it here.
    - name: '@@web1.pub'
      path: /etc/keys/web1.pub
      source: /etc/ssh/ssh_host_ed25519_key.pub
      state: exists
  collect:
  - kind: file
    pattern: /srv/keys/
    name: '*.pub'
    hosts: ['web*']
";

/// The text of the topic.
pub(super) fn text(width: usize) -> String {
    let [introduction, naming, accepted, conflicts, lifetime] = RULES.map(|rule| paragraph(rule, width));
    [
        super::authoring::COLLECT.text(width),
        introduction,
        format!("Keys of such an item:\n{}", table(&ITEM_KEY_DOCS, 13, width)),
        naming,
        accepted,
        conflicts,
        lifetime,
        paragraph(EXPORTING, width),
        format!("Example:\n{EXAMPLE}"),
    ]
    .join("\n")
}

/// The JSON output of the topic.
#[derive(Serialize)]
pub(super) struct CollectTopicRecord {
    format_version: u32,
    collect: &'static [KeyDoc],
    values: &'static [KeyDoc],
}

pub(super) fn record() -> CollectTopicRecord {
    CollectTopicRecord {
        format_version: FORMAT_VERSION,
        collect: &ITEM_KEY_DOCS,
        values: super::authoring::COLLECT.keys,
    }
}
