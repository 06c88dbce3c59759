//! The topic `collect`: how resources are exported and collected, and the keys of a `collect` item.

use serde::Serialize;

use crate::cli::help::explain::topics::{KeyDoc, key_doc, paragraph, table};
use crate::cli::print::FORMAT_VERSION;

/// Keys of an item of `collect`.
pub const ITEM_KEY_DOCS: [KeyDoc; 7] = [
    key_doc("kind", "", "The kind of the resources to collect. The only required key."),
    key_doc("res", "", "A legacy alias for `kind`."),
    key_doc("type", "", "A legacy alias for `kind`."),
    key_doc(
        "pattern",
        "",
        "The destination directory for collected files, replacing the exporter's directory. Files cannot escape it by \
         name or through a symlink. The directory is not created automatically.",
    ),
    key_doc("name", "", "Collect only resources whose names match this pattern, with `*` and `?`."),
    key_doc("hosts", "", "Only from these hosts: a list of names, with `*` and `?`. Default: all, including this one."),
    key_doc(
        "allow",
        "[]",
        "Extra file parameters to accept, such as `[owner, group]`. `setuid` accepts the setuid, setgid and sticky \
         bits. Requires `hosts`.",
    ),
];

const RULES: [&str; 5] = [
    "An item with `kind` collects exported resources. To export a resource, start its name with @@. The resource is \
     then applied only on hosts that collect it, which may include the exporter. A host whose graph exports or \
     collects automatically creates or joins a mesh.",
    "Resource f from host a is collected as f@a. A second copy in another directory is called f@a#DIRECTORY. An edge \
     to f applies to every host's f; an edge to f@a applies only to host a's. If no host exports f, nothing waits for \
     it.",
    "A collected file keeps its path, contents, state and permissions. Other parameters are dropped with a warning, \
     and files that depend on symlink, source or fragments are skipped. An item must set hosts to collect files \
     without a pattern, or kinds other than file, noop and msg. An export's edges and meta parameters are dropped.",
    "Other hosts' exports never make this graph fail. If names or paths collide, local resources take precedence, then \
     hosts in alphabetical order. Skipped resources are reported once, with the reason. See also: mgmt exports.",
    "Collected resources stay active while their exporter or the mesh is unavailable, even after a restart. A \
     withdrawn export is no longer managed, but whatever it created remains, except in a directory with purge. The \
     purge waits until the other hosts' exports are known.",
];

const EXPORTING: &str = "An exported file includes the contents of its source, up to 256 KiB. Directories, fragments \
    and recurse cannot be exported. Each host can export 1,000 resources, totalling 8 MiB.";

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
        format!("Keys of an item with `kind`:\n{}", table(&ITEM_KEY_DOCS, 13, width)),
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
