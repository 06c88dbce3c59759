//! Finds the graph files that lie in a site, and that no host reads.
//!
//! Only a `graph.yaml` and a `.d` directory have their directory to themselves: a graph of another name may be one of
//! many. What cannot be listed or read is not named.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::GraphSite;
use super::named_files::NamedFiles;
use crate::assemble::top_level::{SECOND_FORMAT_KEYS, declares_name};
use crate::document::{self, YamlNode, YamlValue};
use crate::site_files::{KINDS_FOLDER, USUAL_GRAPH_FILE, is_graph_member, is_misnamed_member};

/// The most entries that one search looks at, nearest first. A graph may lie in a home directory.
const ENTRIES_MAX: usize = 2000;
/// Folders whose YAML has another purpose.
const OTHER_FOLDERS: [&str; 5] = [KINDS_FOLDER, "tests", "files", "templates", "examples"];

/// The search in one site. It can be repeated, and parses again only after a change.
#[derive(Default)]
pub struct UnreadFiles {
    root: PathBuf,
    is_directory: bool,
    service_directory: Option<PathBuf>,
    /// What this host has read, and what is reported elsewhere.
    known: BTreeSet<PathBuf>,
    last: (Listing, Vec<String>),
}

#[derive(Default, PartialEq, Eq)]
struct Listing {
    /// YAML files, with the times of their last changes.
    files: BTreeMap<PathBuf, Option<SystemTime>>,
    /// Graphs that are run by themselves. They may use the same modules.
    other_roots: Vec<PathBuf>,
}

impl UnreadFiles {
    /// For an assembled site. `service_directory` is the default graph of the service that runs it.
    pub fn new(site: &GraphSite, service_directory: Option<PathBuf>) -> Self {
        let Some(root) = site.path() else { return Self::default() };
        Self {
            root: root.to_owned(),
            is_directory: site.directory().is_some(),
            service_directory: service_directory.filter(|it| it.canonicalize().ok() != root.canonicalize().ok()),
            known: site.paths().into_iter().chain(site.ignored_files().into_iter().map(Into::into)).collect(),
            last: Default::default(),
        }
    }

    /// One sentence for each unread file, with the remedy. `other_roots` are graphs that are run by themselves.
    pub fn find(&mut self, other_roots: &[PathBuf]) -> &[String] {
        let listing = self.list(other_roots);
        if listing != self.last.0 {
            let lines = self.unread(&listing).into_iter().map(|path| self.describe(path)).collect();
            self.last = (listing, lines);
        }
        &self.last.1
    }

    fn list(&self, other_roots: &[PathBuf]) -> Listing {
        let own = match self.is_directory {
            true => Some(&*self.root),
            false => self.root.parent().filter(|_| self.root.ends_with(USUAL_GRAPH_FILE)),
        };
        let mut pending: VecDeque<_> = self.service_directory.iter().cloned().chain(own.map(Into::into)).collect();
        let (mut listing, mut left) =
            (Listing { other_roots: other_roots.to_vec(), ..Listing::default() }, ENTRIES_MAX);
        while let Some(directory) = pending.pop_front().filter(|_| left > 0) {
            for entry in directory.read_dir().into_iter().flatten().flatten().take(left) {
                left -= 1;
                let (path, name) = (entry.path(), entry.file_name());
                if name.as_encoded_bytes().starts_with(b".") || OTHER_FOLDERS.iter().any(|other| name == *other) {
                    continue;
                }
                if entry.file_type().is_ok_and(|entry| entry.is_dir()) {
                    let graph = path.join(USUAL_GRAPH_FILE);
                    let is_part = self.is_in_graph_directory(&path) || directory.ends_with("modules");
                    if is_part || !graph.exists() { pending.push_back(path) } else { listing.other_roots.push(graph) }
                } else if (is_graph_member(&path) || is_misnamed_member(&path)) && !self.known.contains(&path) {
                    let changed = path.metadata().and_then(|file| file.modified()).ok();
                    listing.files.insert(path, changed);
                }
            }
        }
        listing
    }

    fn unread<'l>(&self, listing: &'l Listing) -> Vec<&'l PathBuf> {
        let mut graphs: Vec<_> = listing.files.keys().filter(|path| self.could_be_part(path)).collect();
        if !graphs.is_empty() {
            let named = NamedFiles::of(listing.other_roots.iter().chain([&self.root]).cloned());
            let read: BTreeSet<_> = named.paths().chain(&self.known).flat_map(|path| path.canonicalize()).collect();
            let is_unread = |real: PathBuf| !real.ancestors().any(|path| read.contains(path));
            graphs.retain(|path| !named.is_incomplete && path.canonicalize().is_ok_and(is_unread));
        }
        graphs
    }

    /// Other tools have a key `resources` too, so the whole shape counts. A file with `graph:` cannot be a module.
    fn could_be_part(&self, path: &Path) -> bool {
        let Ok(document) = document::read(path).and_then(|bytes| document::parse(&bytes)) else { return false };
        let (root, is_list) = (document.root(), |node: YamlNode<'_>| matches!(node.value(), YamlValue::List(_)));
        let YamlValue::Map(mut pairs) = root.value() else { return false };
        let has_resources = match root.get("resources").map(YamlNode::value) {
            Some(YamlValue::Map(mut kinds)) => kinds.any(|kind| is_list(kind.value)),
            _ => false,
        };
        (has_resources || root.get("use").or(root.get("sections")).is_some_and(is_list))
            && pairs.all(|pair| SECOND_FORMAT_KEYS.contains(&pair.key))
            && (self.is_in_graph_directory(path) || !declares_name(&document))
    }

    fn is_in_service_directory(&self, path: &Path) -> bool {
        self.service_directory.as_ref().is_some_and(|directory| path.starts_with(directory))
    }

    fn is_in_graph_directory(&self, path: &Path) -> bool {
        self.is_directory || self.is_in_service_directory(path)
    }

    fn describe(&self, path: &Path) -> String {
        let remedy = if self.is_in_service_directory(path) {
            format!("the agent runs {}; add the file to that site", self.root.display())
        } else if self.is_directory {
            format!("move it directly into {}, list it under `use`", self.root.display())
        } else {
            format!("list it as a `module` under `use` in {USUAL_GRAPH_FILE}")
        };
        format!("nothing reads {}: {remedy}, or remove it", path.display())
    }
}
