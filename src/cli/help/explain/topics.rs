//! The topic `meta`, and the parts of which other topics are made.

use serde::Serialize;

use crate::cli::print::{self, FORMAT_VERSION};

/// A key of the graph file, with its default and description.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct KeyDoc {
    /// The key.
    pub name: &'static str,
    /// The value that applies without the key.
    pub default: Option<&'static str>,
    /// One or more sentences about the key.
    pub doc: &'static str,
}

/// A topic: its first paragraph, a table of keys, further paragraphs and an example.
#[derive(Serialize)]
pub struct ProseTopic {
    /// Its name, and the other words that lead to it.
    pub names: &'static [&'static str],
    pub(super) paragraphs: &'static [&'static str],
    /// The keys that it describes.
    pub keys: &'static [KeyDoc],
    pub(super) example: &'static str,
}

impl ProseTopic {
    pub(super) fn text(&self, width: usize) -> String {
        let mut parts: Vec<_> = self.paragraphs.iter().map(|text| paragraph(text, width)).collect();
        if !self.keys.is_empty() {
            let column = self.keys.iter().map(|key| key.name.len() + 4).max().unwrap_or_default();
            parts.insert(1, table(self.keys, column, width));
        }
        parts.push(self.example.lines().fold("Example:\n".to_owned(), |text, line| format!("{text}  {line}\n")));
        parts.join("\n")
    }
}

/// The supported meta parameters.
pub const META_KEY_DOCS: [KeyDoc; 15] = [
    key_doc("noop", "false", "Check but never change; `--noop` sets it everywhere. Later resources are still checked."),
    key_doc(
        "retry",
        "0",
        "Attempts after a failure, for the watch and for each check and repair; -1: forever. Reset by a success.",
    ),
    key_doc("delay", "0", "The time between attempts, such as `2s`. A bare number is in milliseconds."),
    key_doc(
        "timeout",
        "0",
        "The time that one check or repair may take; 0: no limit. A bare number is in milliseconds.",
    ),
    key_doc(
        "poll",
        "0",
        "If above 0: check at this interval instead of watching for events. A bare number is in seconds.",
    ),
    key_doc("limit", ".inf", "Events to handle a second, on average. A finite limit needs a `burst` of 1 or more."),
    key_doc("burst", "0", "Events to handle at once, with a finite `limit`."),
    key_doc(
        "sema",
        "[]",
        "Semaphores to hold during checks and repairs: a list of `ID` or `ID:COUNT`. At most COUNT resources (default: \
         1) with the same ID run at once. `--sema N` adds one semaphore to all resources. All hosts of the mesh share \
         IDs that start with `cluster/`.",
    ),
    key_doc("autoedge", "true", "Use automatic edges for this resource (`mgmt explain edges`)."),
    key_doc(
        "autogroup",
        "true",
        "Allow changes together with others of the same kind, if that saves work: packages in one transaction.",
    ),
    key_doc("hidden", "false", "Do not apply the resource on this host. An exported resource is exported anyway."),
    key_doc(
        "window",
        "always",
        "Local times at which the resource is checked and repaired, such as `02:00-04:00` or `Sat,Sun 22:00-02:00`. \
         At other times it is not checked, and later resources run. A refresh waits for the next window.",
    ),
    key_doc(
        "period",
        "0",
        "If above 0: after a success, it counts as right for this time or number of seconds, also in later runs, and is then checked again. \
         A refresh does not wait.",
    ),
    key_doc(
        "pass_refresh",
        "false",
        "Hand each refresh on over its own `notify` edges, also if it changes nothing, as when a guard prevents a \
         command.",
    ),
    key_doc(
        "removals",
        "20 in the service",
        "The most files or packages that a purge or a package change may remove without the graph naming them. A \
         larger removal is held until you accept it. `.inf`: no limit.",
    ),
];

pub(super) const fn key_doc(name: &'static str, default: &'static str, doc: &'static str) -> KeyDoc {
    let default = if default.is_empty() { None } else { Some(default) };
    KeyDoc { name, default, doc }
}

/// Formats keys as an aligned table.
pub(super) fn table(keys: &[KeyDoc], column: usize, width: usize) -> String {
    let row = |key: &KeyDoc| {
        let default = key.default.map(|default| format!(" Default: {default}.")).unwrap_or_default();
        print::row(key.name, column, &format!("{}{default}", key.doc), width)
    };
    keys.iter().map(row).collect()
}

/// Wraps a paragraph and ends it with a newline.
pub(super) fn paragraph(text: &str, width: usize) -> String {
    print::wrap(text, width).join("\n") + "\n"
}

const INTRODUCTION: &str = "meta: settings that every kind of resource has. Written as a map inside the resource.";

const FAILED: &str = "A resource fails when no retries are left. Then the resources that wait for it are blocked; \
    all others continue. The exit code is 1. The next attempt follows an event of its watch, a change of a resource \
    before it, or a reload.";

const CONTESTED: &str = "A resource is contested if it was repaired more than 20 times within 10 seconds and has no \
    limit: something else keeps changing it. This is reported once. The delay between repairs then grows from 1 second \
    to 5 minutes, until there was no change for a minute. If two resources of the graph undo each other, both are named: \
    `apply` fails, and an agent repairs one of them at most once a minute.";

const CLUSTER_SEMAPHORES: &str = "With `sema: ['cluster/backup:1']`, one host of the mesh at a time runs the resource. This \
    is also the lock of `mgmt lock backup`. Without a mesh or a quorum, the resource waits. The semaphore of a crashed \
    host is released after ten seconds. A command gets the fencing token MGMT_FENCE, which is higher for each holder, \
    and is stopped if the semaphore is lost.";

const EXAMPLE: &str = "\
Example:
  resources:
    exec:
    - name: fetch
      cmd: curl -fsSo /srv/data.json https://example.com/data.json
      creates: /srv/data.json
      meta:
        retry: 3
        delay: 2s
        timeout: 30s
";

/// The text of the topic.
pub(super) fn meta(width: usize) -> String {
    let unsupported = mgmt_site::assemble::META_UNSUPPORTED.join(", ");
    [
        paragraph(INTRODUCTION, width),
        table(&META_KEY_DOCS, 13, width),
        paragraph(FAILED, width),
        paragraph(CONTESTED, width),
        paragraph(CLUSTER_SEMAPHORES, width),
        paragraph(&format!("Keys of the original mgmt without effect, reported with a warning: {unsupported}."), width),
        EXAMPLE.to_owned(),
    ]
    .join("\n")
}

/// The JSON output of the topic.
#[derive(Serialize)]
pub(super) struct MetaTopicRecord {
    format_version: u32,
    meta: &'static [KeyDoc],
    unsupported: &'static [&'static str],
}

pub(super) fn meta_record() -> MetaTopicRecord {
    MetaTopicRecord {
        format_version: FORMAT_VERSION,
        meta: &META_KEY_DOCS,
        unsupported: &mgmt_site::assemble::META_UNSUPPORTED,
    }
}
