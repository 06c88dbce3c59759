//! The topic `edges`: the order that mgmt finds without explicit edges.

use serde::Serialize;

use crate::cli::help::explain::topics::{KeyDoc, key_doc, paragraph, table};
use crate::cli::print::FORMAT_VERSION;

/// What resources of each kind wait for.
pub const AUTOMATIC_EDGE_DOCS: [KeyDoc; 11] = [
    key_doc(
        "file",
        "",
        "The nearest directory above it; its source and fragments; its owner and group; the package that ships it or a \
         directory above it. Directories that many packages share, such as /etc and /usr/bin, do not count. The same \
         applies to `download`, `archive`, `line` and `mount`.",
    ),
    key_doc(
        "exec",
        "",
        "The files that are its programs, and the packages that ship them; its user, group and working directory.",
    ),
    key_doc("svc", "", "Its unit file and drop-in files, and the package that ships the unit."),
    key_doc(
        "pkg",
        "",
        "Its file, each `pkg_source`, and `pkg_lists`. A source with https waits for the package ca-certificates instead. \
         `pkg_upgrade` comes after all of these.",
    ),
    key_doc("user", "", "Its groups."),
    key_doc("group", "", "With `state: absent`: the users that leave it."),
    key_doc("archive", "", "The file that it unpacks."),
    key_doc("git", "", "The nearest directory above it, its owner, its SSH files, and the package of git."),
    key_doc("wait", "", "The resource that makes its `path`, and its user. Write the edge to a service yourself."),
    key_doc("mount", "", "The directory on which it is mounted. Resources below that directory wait for the mount."),
    key_doc("cron", "", "The user it runs as, and what an `exec` with the same command would wait for."),
];

const RULES: [&str; 3] = [
    "edges: an edge makes one resource wait until another one is in its desired state. Edges are written in the graph \
     file (mgmt explain graph) or found automatically, if a resource depends on another one. mgmt graph draws \
     automatic edges as dashed lines.",
    "Automatic edges only define an order and never notify. An automatic edge that would close a cycle is left out, \
     with a warning. autoedge: false in meta excludes one resource, --no-autoedges excludes all. Removals run in \
     reverse: what is absent or stopped comes before the absent files, directories and accounts that it needs.",
    "The package database tells which files a package ships. A package that is not installed yet is assumed to ship \
     the usual files: a service NAME, programs NAME, and whatever is below /etc/NAME, /etc/default/NAME, \
     /usr/share/NAME, /var/lib/NAME and similar paths. If it ships something under another name, write the edge \
     yourself.",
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
