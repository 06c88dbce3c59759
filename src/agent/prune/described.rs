//! Reads an assembled graph for the ledger: its things, and the circumstances of its run.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::time::unix_ms;
use mgmt_engine::graph::Graph;
use mgmt_engine::{Id, Vertex};
use mgmt_host::HostServices;
use mgmt_host::safety::removals::{DEFAULT_REMOVALS_MAX, RemovalOwner};
use mgmt_host::system::checksum::short_digest;
use mgmt_host::system::paths::normalize_path;
use mgmt_resources::kind::ResourceRelations;
use mgmt_resources::objects::{ByNameReason, Evidence, ManagedObject, ObjectRole, PruneRule, Remedy};
use mgmt_resources::remnants::SourceTree;
use mgmt_resources::traits::Subject;
use mgmt_site::assemble::{AssembleOptions, GraphExchange, GraphSite, HostInputs, PruneSwitch, real_paths_of};

use super::decide::{Completeness, Described, GraphRun, Occasion, Operator, Runner};
use super::ledger::{Entry, GraphInputs, GraphNumber};
use crate::service::index::StoredId;

/// A move may take two saves. After the first one, an agent waits this long for the second.
pub(crate) const SECOND_SAVE_WAIT: Duration = Duration::from_secs(60);

/// Starts the digest of a source directory among the inputs of a graph.
const TREE_DIGEST: &str = "tree:";

/// A directory of the site that a resource copies.
#[derive(Debug, Clone)]
pub(super) struct SiteTree {
    pub(super) resource: Id,
    pub(super) source: PathBuf,
    digest: String,
}

impl SiteTree {
    /// Whether a member has come or gone. Blocks.
    pub(super) fn has_changed(&self) -> bool {
        SourceTree::read(&self.source).is_ok_and(|tree| tree.digest() != self.digest)
    }
}

/// What the ledger has to know about a run, besides its graph.
#[derive(Debug, Clone, Default)]
pub struct PruneOptions {
    pub runner: Runner,
    pub occasion: Occasion,
    pub operator: Operator,
    /// Whether the operator is logged in as root over SSH, and so depends on that login.
    pub is_root_session: bool,
    /// The path under which a copy of the graph runs.
    pub applied_as: Option<PathBuf>,
    /// The path of the site on the machine of the operator.
    pub checkout: Option<PathBuf>,
    /// The graph that the agent has run until now.
    pub replaces: Option<GraphNumber>,
    /// For an agent that takes versions: the number of this one, or 0.
    pub version: Option<u64>,
    /// The run has no graph of its own. It makes the removals of this one that an operator has asked for.
    pub stands_in_for: Option<GraphNumber>,
    /// Whether the version comes from `mgmt deploy rollback`.
    pub is_deployed_rollback: bool,
    /// Whether that version is being applied now, and has older files than those that the host ran.
    pub undoes_version: bool,
    /// Whether the agent has refused the site that is on disk now, and runs an earlier one.
    pub is_site_refused: bool,
}

/// A graph, which gets the removals.
pub struct PruneInput<'a> {
    pub graph: &'a mut Graph,
    pub relations: &'a mut Vec<ResourceRelations>,
    pub exchange: &'a GraphExchange,
    pub switch: Option<&'a PruneSwitch>,
    pub site: &'a GraphSite,
    pub options: &'a AssembleOptions,
    pub host: &'a Arc<HostServices>,
}

impl PruneInput<'_> {
    /// A test of sshd's or sudo's configuration never refuses a rollback.
    pub(super) fn note_rollback(&self, options: &PruneOptions) {
        if options.occasion == Occasion::Rollback || options.is_deployed_rollback {
            mgmt_resources::kinds::file_readers::mark_as_rollback(self.graph.vertices().iter().map(|it| &it.resource));
        }
    }

    pub(super) fn run(&self, given: &PruneOptions, delay: Duration, trees: &[SiteTree]) -> GraphRun {
        let (options, vertices) = (self.options, self.graph.vertices());
        // A catalog is known by its source code.
        let path = match self.site.path() {
            Some(path) if self.site.is_translated() => {
                std::path::absolute(&options.file).unwrap_or_else(|_| path.into())
            }
            path => path.unwrap_or(Path::new(&options.file)).to_owned(),
        };
        let path = given.applied_as.clone().unwrap_or(if path.is_absolute() { normalize_path(&path) } else { path });
        let is_waiting = !self.exchange.waiting.is_empty() || vertices.iter().any(Vertex::is_stand_in);
        // The ends of modules are generated, so the site's `meta` does not reach them.
        let declared = vertices.iter().zip(&*self.relations).filter(|(_, it)| it.traits.subject != Subject::Junction);
        let lowest_limit = declared.map(|(vertex, _)| vertex.meta.removals).min().flatten();
        let owner = RemovalOwner { resource: String::new(), limit: lowest_limit };
        let limit = self.host.safety.removals.as_ref().and_then(|guard| guard.limit_for(&owner));
        GraphRun {
            name: self.switch.map(|switch| switch.name.clone()),
            inputs: self
                .switch
                .map_or_else(GraphInputs::default, |_| self.inputs(given.checkout.as_ref().unwrap_or(&path), trees)),
            path,
            directory: options.directory.clone(),
            runner: given.runner,
            keeps_adopted_access: given.occasion == Occasion::Rollback || given.undoes_version,
            occasion: given.occasion,
            completeness: match (options.is_partial(), is_waiting) {
                (true, _) => Completeness::Partial,
                (false, true) => Completeness::Waiting,
                (false, false) => Completeness::Complete,
            },
            is_empty: vertices.is_empty(),
            replaces: given.replaces,
            version: given.version,
            operator: given.operator.clone(),
            removals_max: limit.unwrap_or(DEFAULT_REMOVALS_MAX) as usize,
            now_ms: unix_ms(),
            delay_ms: delay.as_millis() as u64,
        }
    }

    fn inputs(&self, checkout: &Path, trees: &[SiteTree]) -> GraphInputs {
        let mut inputs = inputs_of(self.site, self.options, checkout, &GraphInputs::default());
        let directory = normalize_path(&self.options.directory);
        for tree in trees {
            let path = tree.source.strip_prefix(&directory).unwrap_or(&tree.source);
            inputs.files.insert(path.to_owned(), format!("{TREE_DIGEST}{}", tree.digest));
        }
        // What the graph writes into its own directory is not an edit.
        let written = self.relations.iter().flat_map(ResourceRelations::written_paths);
        written.filter_map(|path| path.strip_prefix(&directory).ok()).for_each(|path| _ = inputs.files.remove(path));
        inputs
    }

    /// Gives each vertex all of its things, with their final names. Returns the trees of the site that are tracked.
    pub(super) fn complete_objects(&mut self) -> Vec<SiteTree> {
        let (mut real, mut trees) = (real_paths_of(&*self.relations).for_managed_paths(), Vec::new());
        let collected: foldhash::HashSet<&Id> = self.exchange.collected.iter().map(|it| &it.id).collect();
        let mut implied_later = None;
        for (vertex, relations) in self.graph.vertices().iter().zip(self.relations.iter_mut()).rev() {
            let (mut objects, is_collected) = (own_objects(vertex, relations), collected.contains(&vertex.id));
            // The parameters of a resource that waits are not all known.
            if vertex.is_stand_in() {
                continue;
            }
            // All parts of a file imply it, and only the last of these descriptions counts.
            objects.retain(|object| implied_later.as_ref() != Some(object));
            if let Some(object) = objects.last().filter(|object| object.role == ObjectRole::Implied) {
                implied_later = Some(object.clone());
            }
            let prunes = self.switch.is_some() && !is_collected;
            trees.extend(add_copies(&mut objects, (&vertex.id, relations), prunes, &self.options.directory));
            for object in &mut objects {
                if is_collected && object.role != ObjectRole::Unwanted {
                    only_name(object);
                }
                // The ledger knows a path within a site by the place where that site runs.
                if let Some([now, later]) = &self.options.site.later_move {
                    object.name = object.name.replace(now, later);
                }
                object.resolve(&mut real);
            }
            // Nobody knows where such a path is meant to lead, so the ledger keeps what it has for this resource.
            let is_unreachable =
                |object: &mut ManagedObject| object.file().is_some_and(|file| real.is_behind_refused_link(file));
            relations.has_unknown_objects |= objects.extract_if(.., is_unreachable).count() > 0;
            relations.objects.0 = Some(objects);
        }
        trees
    }

    /// Equal for two runs that give the ledger the same. Another release may hash differently, which only costs time.
    pub(super) fn shortcut(&self, run: &GraphRun) -> u64 {
        let GraphRun { name, path, inputs, runner, completeness, version, .. } = run;
        let mut hasher = foldhash::quality::FixedState::default().build_hasher();
        (name, path, inputs, runner, completeness, version).hash(&mut hasher);
        for (Vertex { id, meta, .. }, it) in self.graph.vertices().iter().zip(self.relations.iter()) {
            (id, meta.sensitive, meta.noop, &it.objects.0, it.has_unknown_objects).hash(&mut hasher);
        }
        self.graph.all_edges().for_each(|it| (it.from, it.to, it.notify, it.order_only).hash(&mut hasher));
        hasher.finish()
    }

    /// Moves the completed things out of the relations, and returns those that are needed.
    pub(super) fn take_objects(&mut self, is_needed: impl Fn(&ManagedObject) -> bool) -> Vec<Described> {
        let count = self.relations.iter().flat_map(|it| &it.objects.0).flatten().filter(|it| is_needed(it)).count();
        let vertices = self.graph.vertices();
        let (mut before, mut notified) = (vec![Vec::new(); vertices.len()], vec![Vec::new(); vertices.len()]);
        for edge in self.graph.edges().iter().filter(|edge| !edge.order_only) {
            // The order of a directory and its members follows from their paths.
            before[edge.to]
                .extend((!(edge.automatic && self.relations[edge.from].owns_directory())).then_some(edge.from));
            notified[edge.from].extend(edge.notify.then_some(edge.to));
        }
        self.graph.late_notifications().iter().for_each(|edge| notified[edge.from].push(edge.to));
        let ids = |numbers: &[usize]| numbers.iter().map(|it| StoredId(vertices[*it].id.clone())).collect();
        let mut described = Vec::with_capacity(count);
        for (number, vertex) in vertices.iter().enumerate() {
            for object in self.relations[number].objects.0.take().into_iter().flatten().filter(&is_needed) {
                let entry = Entry {
                    after: ids(&before[number]),
                    notifies: ids(&receivers(self.graph, &notified, number)),
                    is_sensitive: vertex.meta.sensitive,
                    ..Entry::new(object, StoredId(vertex.id.clone()))
                };
                described.push(Described { entry, is_noop: vertex.meta.noop && !self.options.noop });
            }
        }
        described
    }
}

/// Whether a path is one of the site's own files, and not one of the host.
fn is_in_site(path: &Path, directory: &Path) -> bool {
    let directory = normalize_path(directory);
    normalize_path(path).starts_with(&directory) && !Path::new("/etc").starts_with(&directory)
}

/// Adds the members of the tree that a resource copies. Returns its source if a change of that is an edit.
fn add_copies(
    objects: &mut Vec<ManagedObject>,
    (id, relations): (&Id, &mut ResourceRelations),
    prunes: bool,
    site: &Path,
) -> Option<SiteTree> {
    let is_prunable = prunes && !relations.keeps_edited_copies;
    let copy = relations.owns.as_ref().zip(relations.copies_from());
    let (directory, source) = copy.filter(|_| is_prunable || relations.purges.is_none())?;
    let is_own = is_in_site(source, site);
    // An empty directory elsewhere may be a disk that is not mounted. The resource reports a missing source.
    let Some(tree) = SourceTree::read(source).ok().filter(|tree| is_own || !is_prunable || !tree.is_empty()) else {
        relations.has_unknown_objects |= is_prunable;
        return None;
    };
    if !is_prunable {
        objects.extend(tree.reported_copies(directory));
        return None;
    }
    objects.extend(tree.prunable_copies(directory));
    is_own.then(|| SiteTree { resource: id.clone(), source: normalize_path(source), digest: tree.digest() })
}

/// The copied trees are taken from `last`.
pub(super) fn inputs_of(
    site: &GraphSite,
    options: &AssembleOptions,
    checkout: &Path,
    last: &GraphInputs,
) -> GraphInputs {
    let mut digests = site.digests();
    let mut read = site.host_inputs().map(HostInputs::digests).unwrap_or_default();
    read.retain(|path, _| is_in_site(path, &options.directory) && !digests.contains_key(path));
    let paths = Vec::from_iter(site.paths().into_iter().chain(read.keys().cloned()));
    digests.extend(read);
    let directory = normalize_path(&options.directory);
    let file = |path: PathBuf| {
        let digest = digests.remove(&path).unwrap_or_default();
        let path = normalize_path(&path);
        (path.strip_prefix(&directory).map_or_else(|_| path.clone(), Path::to_owned), digest)
    };
    let trees = last.files.clone().into_iter().filter(|(_, digest)| digest.starts_with(TREE_DIGEST));
    let files = paths.into_iter().map(file).chain(site.text_digest().map(|it| ("-".into(), it))).chain(trees).collect();
    let set: BTreeSet<_> = options.site.set.iter().collect();
    let options = short_digest(serde_json::json!([set, options.site.facts.labels]).to_string());
    GraphInputs { checkout: checkout.to_owned(), files, options }
}

/// Takes them out of the relations.
pub(super) fn own_objects(vertex: &Vertex, relations: &mut ResourceRelations) -> Vec<ManagedObject> {
    relations.objects.0.take().unwrap_or_else(|| Vec::from_iter(default_object(vertex, relations)))
}

/// For a kind that declares none.
fn default_object(vertex: &Vertex, relations: &ResourceRelations) -> Option<ManagedObject> {
    let name = relations.exclusive_name.as_deref().or(relations.closed_to_exports.as_deref());
    relations.traits.leaves_remnants.then(|| match &relations.owns {
        Some(path) => ManagedObject::reported_only(
            path.to_string_lossy(),
            Evidence::Entry,
            Remedy::Other("remove it by hand".to_owned()),
        ),
        None => ManagedObject::reported_only(
            name.map_or_else(|| vertex.id.to_string(), str::to_owned),
            Evidence::CheckOnly,
            Remedy::RevertManually,
        ),
    })
}

/// Another host must not be able to remove anything by withdrawing an export.
fn only_name(object: &mut ManagedObject) {
    if !matches!(object.rule, PruneRule::Never(_)) {
        object.rule = PruneRule::ByName(ByNameReason::Collected);
    }
    if matches!(object.evidence, Evidence::Contents(..) | Evidence::Stamp(_)) {
        object.evidence = Evidence::Entry;
    }
    object.settings.clear();
}

/// The vertices that a change of this one refreshes, behind those that only pass that on.
fn receivers(graph: &Graph, notified: &[Vec<usize>], from: usize) -> Vec<usize> {
    let (mut seen, mut unvisited, mut found) = (BTreeSet::new(), notified[from].clone(), Vec::new());
    while let Some(next) = unvisited.pop() {
        match (seen.insert(next), graph.vertices()[next].resource.traits().passes_refresh) {
            (true, true) => unvisited.extend(&notified[next]),
            (true, false) => found.push(next),
            (false, _) => {}
        }
    }
    found
}
