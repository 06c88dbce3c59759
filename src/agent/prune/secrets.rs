//! What the ledger knows about secrets that may still be on disk, although the new graph no longer has them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use mgmt_engine::{Graph, Id};
use mgmt_host::system::paths::RealPaths;
use mgmt_resources::kind::{ResourceRelations, Secrecy};
use mgmt_resources::remnants::is_removal;
use mgmt_site::assemble::SensitiveFiles;

use super::decide::Remnant;
use super::ledger::{Entry, Ledger};

#[derive(Default)]
pub(super) struct KnownSecrets {
    files: BTreeSet<PathBuf>,
    /// The resources that are about to overwrite or remove a secret.
    resources: BTreeSet<Id>,
    /// The things whose secrets end when their resources succeed.
    ending: BTreeSet<String>,
}

impl KnownSecrets {
    /// Call it before a decision, which may drop entries, and after it.
    pub(super) fn add(&mut self, ledger: &Ledger, remnants: &[Remnant]) {
        self.add_files(ledger.entries.values());
        for entry in ledger.entries.values().filter(|entry| entry.had_secret) {
            self.resources.insert(entry.resource.0.clone());
            self.ending.insert(entry.object.name.clone());
        }
        let covered =
            remnants.iter().filter(|it| it.entry.is_sensitive && it.entry.object.evidence.account().is_none());
        self.resources.extend(covered.filter_map(Remnant::covered_by).map(|id| id.0.clone()));
    }

    pub(super) fn add_files<'e>(&mut self, entries: impl Iterator<Item = &'e Entry>) {
        self.files.extend(entries.flat_map(Entry::files_with_secret).map(Path::to_owned));
    }

    pub(super) fn ends_with(&self, name: &str) -> bool {
        self.ending.contains(name)
    }

    /// Makes the resources and removals sensitive that could show a secret. Returns their numbers.
    pub(super) fn mark(&self, graph: &mut Graph, all: &[ResourceRelations]) -> Vec<usize> {
        let (mut files, mut marked) = (SensitiveFiles::default(), Vec::new());
        self.files.iter().for_each(|file| files.add(file, false));
        for (number, relations) in all.iter().enumerate().filter(|_| self.files.len() + self.resources.len() > 0) {
            let vertex = &graph.vertices()[number];
            // The removal of a whole file shows nothing of it anyway.
            if is_removal(&vertex.resource) && relations.edited_file.is_none() {
                continue;
            }
            let mut meta = vertex.meta.clone();
            if !meta.sensitive && self.resources.contains(&vertex.id) {
                SensitiveFiles::mark_resource(&mut meta, relations, false);
            } else if !files.mark(&mut meta, relations) {
                continue;
            }
            graph.set_vertex(number, mgmt_engine::Vertex { meta, ..vertex.clone() });
            marked.push(number);
        }
        marked
    }

    /// Marks the graph, and returns the paths of which undo must keep no copy.
    pub(super) fn hide(&self, graph: &mut Graph, relations: &[ResourceRelations]) -> BTreeSet<PathBuf> {
        let written = self.mark(graph, relations).into_iter().flat_map(|number| relations[number].written_paths());
        written.map(Path::to_owned).chain(self.files.iter().cloned()).collect()
    }
}

/// The files whose versions are kept for a day, unless mgmt wrote them.
pub(super) fn files_with_secrets(relations: &[ResourceRelations]) -> BTreeSet<PathBuf> {
    let paths_with = |secrecy| {
        let resources = relations.iter().filter(move |it| it.secrecy == secrecy);
        resources.flat_map(ResourceRelations::written_paths)
    };
    let mut real = RealPaths::default();
    let explicit: BTreeSet<_> = paths_with(Secrecy::Explicit).map(|path| real.of_entry(path)).collect();
    paths_with(Secrecy::HasSecret).filter(|path| !explicit.contains(&real.of_entry(path))).map(Path::to_owned).collect()
}
