//! The files that waiting resources depend on. A deploy needs them to say what it has not tried.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::{Graph, Id, Vertex};
use mgmt_host::system::paths::normalize_path;
use mgmt_resources::kind::{DependencyKey, ResourceRelations};
use mgmt_site::exports::GraphExchange;

#[derive(Debug, Default)]
pub struct LateInputs {
    /// The file that each reader of `file(PATH)` lacks.
    missing: BTreeMap<Id, Arc<Path>>,
    makers: BTreeMap<Arc<Path>, BTreeSet<Id>>,
    /// The paths that each resource with a window or a period reads.
    sources: BTreeMap<Id, Vec<PathBuf>>,
}

fn paths_of(keys: &[DependencyKey]) -> impl Iterator<Item = &PathBuf> {
    keys.iter().filter_map(|key| if let DependencyKey::Path(path) = key { Some(path) } else { None })
}

impl LateInputs {
    pub(super) fn new(exchange: &GraphExchange) -> Self {
        let files = exchange.waiting.iter().filter_map(|(id, wait)| Some((id, wait.missing_file.as_ref()?)));
        let missing: BTreeMap<_, Arc<Path>> =
            files.map(|(id, file)| (id.clone(), normalize_path(file).into())).collect();
        let makers = missing.values().map(|file| (Arc::clone(file), BTreeSet::new())).collect();
        Self { missing, makers, sources: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, vertex: &Vertex, relations: &ResourceRelations) {
        let fills_directory = relations.manages_members || !relations.traits.writes_contents();
        for (file, makers) in &mut self.makers {
            let mut written = relations
                .owns
                .iter()
                .chain(&relations.also_owns)
                .chain(&relations.also_writes)
                .chain(paths_of(&relations.provides));
            let mut named = relations.uses.iter().chain(relations.edited_file.as_ref().map(|edited| &edited.path));
            if written.any(|path| **path == **file || (fills_directory && file.starts_with(path)))
                || named.any(|path| **path == **file)
            {
                makers.insert(vertex.id.clone());
            }
        }
        if vertex.gates.declared().next().is_some() {
            let read = paths_of(&relations.wants).chain(&relations.uses).chain(relations.copies_from());
            self.sources.insert(vertex.id.clone(), read.cloned().collect());
        }
    }

    /// A command or a package may make a file without naming it. An edge to the reader says so.
    pub(super) fn add_edges(&mut self, graph: &Graph, makes_any_file: impl Fn(usize) -> bool) {
        let id = |number: usize| &graph.vertices()[number].id;
        for edge in graph.edges() {
            if let Some(file) = self.missing.get(id(edge.to)).filter(|_| makes_any_file(edge.from)) {
                self.makers.entry(Arc::clone(file)).or_default().insert(id(edge.from).clone());
            }
        }
    }

    /// The resources that may make the file which this one lacks.
    pub fn makers_for(&self, reader: &Id) -> Vec<String> {
        let makers = self.missing.get(reader).and_then(|file| self.makers.get(file));
        makers.into_iter().flatten().filter(|maker| *maker != reader).map(ToString::to_string).collect()
    }

    /// Whether a file that was missing can be read now, so that a new graph is about to come. Blocks.
    pub fn has_arrival(&self) -> bool {
        self.makers.keys().any(|file| mgmt_site::document::read_text(file).is_ok())
    }

    /// The resources with a window or a period that read one of these files of the site in `top`.
    pub fn readers_of(&self, top: &Path, files: impl FnOnce() -> Vec<PathBuf>) -> BTreeSet<Id> {
        let (top, files) = (std::path::absolute(top).unwrap_or_default(), std::cell::LazyCell::new(files));
        let is_among = |source: &PathBuf| {
            let relative = source.strip_prefix(&top).ok().filter(|_| *source != top);
            relative.is_some_and(|source| files.iter().any(|file| file.starts_with(source)))
        };
        self.sources.iter().filter(|(_, sources)| sources.iter().any(is_among)).map(|(id, _)| id.clone()).collect()
    }
}
