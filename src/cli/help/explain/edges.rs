//! The topic `edges`: the order that mgmt finds without explicit edges.

use serde::Serialize;

use crate::cli::help::explain::topics::{KeyDoc, key_doc, paragraph, table};
use crate::cli::print::FORMAT_VERSION;

/// What resources of each kind wait for.
pub const AUTOMATIC_EDGE_DOCS: [KeyDoc; 11] = [
    key_doc(
        "file",
        "",
        "Its nearest parent directory; its source and fragments; its owner; its group, or the user that it is \
         created with; the package that provides the file or a parent directory, except widely shared directories \
         such as /etc and /usr/bin. The same applies to `download`, `archive`, `line` and `mount`.",
    ),
    key_doc("exec", "", "The executables that it runs and their packages; its user, group and working directory."),
    key_doc("svc", "", "Its unit file and drop-in files, and the package that ships the unit."),
    key_doc(
        "pkg",
        "",
        "Its package file, every `pkg_source`, and `pkg_lists`. As an exception, ca-certificates is installed before \
         HTTPS sources. `pkg_upgrade` runs after all of these.",
    ),
    key_doc("user", "", "Its groups."),
    key_doc("group", "", "With `state: absent`: the users that leave it."),
    key_doc("archive", "", "The file that it unpacks."),
    key_doc("git", "", "Its nearest parent directory, its owner, its SSH files, and the git package."),
    key_doc("wait", "", "The resource that creates its `path`, and its user. Add edges to services yourself."),
    key_doc("mount", "", "Its mount point. Resources under the mount point wait for the mount."),
    key_doc("cron", "", "The user it runs as, and what an `exec` with the same command would wait for."),
];

const RULES: [&str; 3] = [
    "edges: an edge is a dependency that makes one resource wait until another is in its desired state. You can \
     declare edges in the graph file (mgmt explain graph), and mgmt adds common ones automatically. mgmt graph draws \
     automatic edges as dashed lines.",
    "Automatic edges only order resources, and never notify. An automatic edge that would create a cycle is skipped \
     with a warning. Disable them with autoedge: false in a resource's meta, or globally with --no-autoedges. Removals \
     run in reverse: a resource is stopped or removed before the files, directories and accounts that it needs are \
     removed.",
    "mgmt looks up a package's files in the package database. A package that is not installed yet is assumed to \
     provide a service and executables called NAME, and everything under /etc/NAME, /etc/default/NAME, \
     /usr/share/NAME, /var/lib/NAME and similar paths. If the package uses other names, add the edge yourself.",
];

/// The text of the topic.
pub(super) fn text(width: usize) -> String {
    let [introduction, limits, packages] = RULES.map(|rule| paragraph(rule, width));
    [introduction, format!("What waits for what:\n{}", table(&AUTOMATIC_EDGE_DOCS, 13, width)), packages, limits]
        .join("\n")
}

/// The JSON output of the topic.
#[derive(Serialize)]
pub(super) struct EdgesTopicRecord {
    format_version: u32,
    edges: &'static [KeyDoc],
}

pub(super) fn record() -> EdgesTopicRecord {
    EdgesTopicRecord { format_version: FORMAT_VERSION, edges: &AUTOMATIC_EDGE_DOCS }
}
