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
    key_doc(
        "noop",
        "false",
        "Dry run: report drift without repairing it. Resources that depend on this one are still checked. `--noop` \
         sets `noop` for all resources.",
    ),
    key_doc(
        "retry",
        "0",
        "How many times to retry a failed watch, check or repair; -1 retries forever. Success resets the count.",
    ),
    key_doc("delay", "0", "The time between retries, such as `2s`. A bare number is in milliseconds."),
    key_doc(
        "timeout",
        "0",
        "The time limit for one check or repair; 0 is unlimited. A bare number is in milliseconds.",
    ),
    key_doc(
        "poll",
        "0",
        "If above 0, poll at this interval instead of watching for events. A bare number is in seconds.",
    ),
    key_doc(
        "limit",
        ".inf",
        "How many events, such as file changes, the resource handles per second on average. A finite limit needs a \
         `burst` of 1 or more.",
    ),
    key_doc("burst", "0", "How many events may be handled in a burst before `limit` applies."),
    key_doc(
        "sema",
        "[]",
        "Semaphores to hold during checks and repairs: a list of `ID` or `ID:COUNT`. At most COUNT resources (default: \
         1) with the same ID run concurrently. `--sema N` limits the whole graph to N resources at a time. IDs \
         starting with `cluster/` are shared across the mesh.",
    ),
    key_doc("autoedge", "true", "Infer this resource's dependencies automatically (`mgmt explain edges`)."),
    key_doc(
        "autogroup",
        "true",
        "Allow batching with resources of the same kind, such as installing packages in one transaction.",
    ),
    key_doc(
        "hidden",
        "false",
        "Do not apply the resource on this host. If the resource is exported, other hosts can still collect it.",
    ),
    key_doc(
        "window",
        "always",
        "Maintenance window in local time, such as `02:00-04:00` or `Sat,Sun 22:00-02:00`. Outside the window, the \
         resource is not checked or repaired, but its dependents still run. Notifications wait for the next window.",
    ),
    key_doc(
        "period",
        "0",
        "If above 0, skip checks for this long after a success, even across runs. A bare number is in seconds. \
         A notification still triggers the resource immediately.",
    ),
    key_doc(
        "pass_refresh",
        "false",
        "When this resource is notified, notify its own `notify` targets even if it changed nothing, as when `creates` \
         skips an `exec` command.",
    ),
    key_doc(
        "removals",
        "20; outside mgmt agent, only for files",
        "Removal limit: how many undeclared files, packages or group members one repair, such as a purge, may remove. \
         Larger removals are held until you confirm them. `.inf` is unlimited.",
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

const FAILED: &str = "A resource fails when its retries run out. Its dependents are blocked, other resources continue, \
    and the exit code is 1. mgmt tries again after a watch event, a change to a dependency, or a reload.";

const CONTESTED: &str = "A resource without a rate limit is contested (flapping) after more than 20 repairs in 10 \
    seconds: something else keeps changing it. mgmt reports this once, and backs off from 1 second to 5 minutes \
    between repairs, until a minute passes without changes. If two resources undo each other, mgmt reports both: \
    `apply` fails, and an agent repairs one of them at most once a minute.";

const CLUSTER_SEMAPHORES: &str = "With `sema: ['cluster/backup:1']`, only one host in the mesh runs the resource at a \
    time. `mgmt lock backup` takes the same lock. Without a mesh or quorum, the resource waits. A crashed host's \
    semaphore is released after ten seconds. Commands receive the fencing token MGMT_FENCE, which increases with each \
    holder, and are stopped if the semaphore is lost.";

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
        paragraph(&format!("These keys from the original mgmt are ignored with a warning: {unsupported}."), width),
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
