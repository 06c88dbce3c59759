//! A host that updates its graph as an agent does, beside one that assembles everything at each step.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use mgmt_engine::Graph;
use mgmt_host::HostServices;
use mgmt_resources::KINDS;
use mgmt_store::model::outcome::PeerRole;
use mgmt_store::model::record::{FeatureLevels, PeerRecord};
use mgmt_store::{ExportView, Key, Revision};

use super::contradictions::{known, options};
use super::fake::host;
use crate::assemble::{
    AssembleOptions, AssembledGraph, GraphSite, GraphUpdate, GraphUpdater, KnownExports, UpdateTarget, assemble,
};

pub(super) struct Follower {
    directory: tempfile::TempDir,
    options: AssembleOptions,
    host: Arc<HostServices>,
    /// The value of a peer is its address.
    entries: BTreeMap<String, String>,
    pub(super) is_unconfirmed: bool,
    site: GraphSite,
    /// It remembers only the last versions of resources, which count while a value is missing.
    slow_site: GraphSite,
    pub(super) assembled: AssembledGraph,
}

fn peer_record(address: &str) -> Vec<u8> {
    let record = PeerRecord {
        peer: mgmt_consensus::PeerId(1),
        role: PeerRole::Admin,
        addresses: vec![address.into()],
        zone: Vec::new(),
        versions: FeatureLevels { min: 1, max: 1 },
        key_hash: [0; 32],
        admitted: Revision(1),
    };
    record.to_stored().to_vec()
}

/// All that an agent takes from a graph, besides its vertices.
fn describe(assembled: &AssembledGraph) -> Vec<String> {
    let AssembledGraph { graph, problems, locations, relations, exchange, needs_mesh, .. } = assembled;
    let vertices = relations.iter().zip(locations).map(|(it, at)| format!("{} {it:?}", problems.file_and_line(*at)));
    let rest = format!("{:?} {exchange:?} {needs_mesh}", graph.as_ref().map(Graph::edges));
    vertices.chain([rest, problems.to_string()]).collect()
}

impl Follower {
    pub(super) fn new(text: &str, entries: impl IntoIterator<Item = (String, String)>) -> Self {
        Self::with_files(&[("graph.yaml", text.to_owned())], entries)
    }

    pub(super) fn with_files(files: &[(&str, String)], entries: impl IntoIterator<Item = (String, String)>) -> Self {
        // What `file()` reads from a private file is a secret, and each change of one leads to an assembly.
        mgmt_testkit::directory::set_usual_umask();
        let directory = tempfile::tempdir().unwrap();
        let mut follower = Self {
            options: AssembleOptions { file: "graph.yaml".into(), directory: directory.path().into(), ..options() },
            host: host(),
            entries: entries.into_iter().collect(),
            is_unconfirmed: false,
            site: GraphSite::open(directory.path()),
            slow_site: GraphSite::open(directory.path()),
            assembled: AssembledGraph::default(),
            directory,
        };
        follower.edit(files);
        assert!(follower.assembled.graph.is_some(), "{}", follower.assembled.problems);
        follower
    }

    pub(super) fn graph(&self) -> &Graph {
        self.assembled.graph.as_ref().unwrap()
    }

    fn known(&self) -> KnownExports {
        let entries = self.entries.iter().map(|(key, value)| {
            let bytes = if key.starts_with(Key::PEERS) { peer_record(value) } else { value.clone().into() };
            (Key::parse(key).unwrap(), bytes.into())
        });
        let view = ExportView::from_entries(Revision(1), known(&[]).view.kinds().clone(), entries);
        KnownExports { view, unconfirmed: self.is_unconfirmed, ..KnownExports::default() }
    }

    /// Sets keys of the mesh, or removes them for an empty value, and compares the result. Returns how many resources
    /// were built; `None` if the graph was assembled again.
    pub(super) fn step(&mut self, changes: impl IntoIterator<Item = (String, String)>) -> Option<usize> {
        self.entries.extend(changes);
        self.entries.retain(|_, value| !value.is_empty());
        let known = self.known();
        self.follow(|updater, site, target| updater.follow_mesh(site, &known, target))
    }

    /// The same for a file of the host.
    pub(super) fn change_host(&mut self, name: &str, text: &str) -> Option<usize> {
        fs::write(self.directory.path().join(name), text).unwrap();
        self.follow(GraphUpdater::follow_files)
    }

    /// The same for files of the site.
    pub(super) fn edit(&mut self, files: &[(&str, String)]) -> Option<usize> {
        files.iter().for_each(|(name, text)| fs::write(self.directory.path().join(name), text).unwrap());
        (self.site, self.slow_site) = (self.site.reopen(), self.slow_site.reopen());
        let built = self.follow(GraphUpdater::follow_files);
        assert_eq!(self.site.paths(), self.slow_site.paths());
        built
    }

    fn follow(
        &mut self,
        follow: impl FnOnce(GraphUpdater, &mut GraphSite, UpdateTarget<'_>) -> Option<GraphUpdate>,
    ) -> Option<usize> {
        let (known, options, host) = (self.known(), &self.options, &self.host);
        let assemble_all = |site: &mut GraphSite| {
            let mut assembled = assemble(site, options, &known, KINDS, host);
            assembled.graph.is_some().then(|| site.remember(std::mem::take(&mut assembled.expansion)));
            assembled
        };
        let (wanted, updater) = (assemble_all(&mut self.slow_site), std::mem::take(&mut self.assembled.updater));
        self.site.keeps_results = true;
        let target = self.assembled.graph.as_ref().map(|graph| UpdateTarget { graph, options, kinds: KINDS, host });
        let update = target.and_then(|target| follow(updater, &mut self.site, target));
        let built = update.as_ref().map(|update| update.built);
        match update {
            None => self.assembled = assemble_all(&mut self.site),
            Some(update) => {
                self.assembled.updater = update.updater;
                for changed in update.changed {
                    self.assembled.graph.as_mut().unwrap().set_vertex(changed.number, changed.vertex);
                    let kept = &mut self.assembled.relations[changed.number];
                    (kept.objects, kept.edits) = (changed.relations.objects, changed.relations.edits);
                }
            }
        }
        let (own, all) = (describe(&self.assembled), describe(&wanted));
        own.iter().rev().zip(all.iter().rev()).for_each(|(own, wanted)| assert_eq!(own, wanted, "{built:?}"));
        assert_eq!(own.len(), all.len());
        for (wanted, number) in wanted.graph.iter().flat_map(Graph::vertices).zip(0..) {
            let own = &self.graph().vertices()[number];
            assert!(own.equals(wanted) && own.declaration == wanted.declaration, "{own:?}\n{wanted:?}");
        }
        built
    }
}
