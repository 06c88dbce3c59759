//! The plain types that the steps of assembling a graph share.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;

use mgmt_base::diagnostic::SourceLocation;
use mgmt_base::diagnostic::{GraphProblem, Severity};
use mgmt_engine::failed_repairs::DeclarationDigest;
use mgmt_engine::gate::Gate;
use mgmt_engine::graph::meta::{Meta, Semaphore};
use mgmt_engine::id::Id;
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_resources::KindInfo;
use mgmt_resources::kind::{BuiltResource, GraphPaths, Params, ResourceRelations};
use mgmt_resources::privacy::{FilePrivacy, WrittenSecrets};

use crate::assemble::claims::Claims;
use crate::assemble::collect::CollectItem;
use crate::document::YamlNode;
use crate::exports::GraphExchange;

/// The format of a graph file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GraphFormat {
    /// With `graph: NAME`: the format of the original mgmt.
    First,
    /// Without `graph`: contents make a file, unknown keys are errors, and equal resources may have two names.
    Second,
}

/// What the expansion knows about a resource besides its parameters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct ResourceNote {
    /// It is not made on this host, or it has an error that was reported.
    pub(super) is_elsewhere: bool,
    /// Some of its parameters are unknown, and left empty.
    pub(super) is_incomplete: bool,
    /// It represents the unknown items of a declaration.
    pub(super) is_placeholder: bool,
    /// It is made from values of the mesh or from files of the host.
    pub(super) is_from_outside: bool,
    /// It is sensitive only because of secrets, whose texts can be blanked.
    pub(super) has_only_known_secrets: bool,
    /// The secrets that it writes into its file.
    pub(super) secrets: Option<WrittenSecrets>,
    /// Another resource has its name, or describes the same thing.
    pub(super) has_duplicate: bool,
    /// A value. Unless it is incomplete, its parameters are those of its last version.
    pub(super) waits_for: Option<Deferral>,
}

/// `prune: NAME` at the top of a site.
#[derive(Debug, Clone)]
pub struct PruneSwitch {
    pub name: String,
    /// Whether its file has `noop` for all resources.
    pub is_noop: bool,
}

/// What an expanded graph may lack.
#[derive(Debug, Clone, Default)]
pub(super) struct ExpansionGaps {
    /// Some items were not made because of errors.
    pub(super) has_errors: bool,
    /// Waiting declarations may export or announce something.
    pub(super) may_share_more: bool,
    /// Some items of `collect` are for other hosts.
    pub(super) collects_elsewhere: bool,
    /// Directories below which waiting declarations may have paths.
    pub(super) unknown_directories: Vec<PathBuf>,
    /// The prefixes of modules that are not used on this host.
    pub(super) unused_modules: Vec<String>,
    /// Some `use` has names that are unknown on this host, or not known yet.
    pub(super) has_unnamed_modules: bool,
    /// The files whose top-level `meta` has `noop`. Their `collect` items cannot carry it.
    pub(super) noop_sources: Vec<u32>,
    /// The positions of the `edges` items that were generated to order modules.
    pub(super) module_order_places: HashSet<SourceLocation>,
    /// The order that no item expresses, because a module has no resources on this host.
    pub(super) empty_module_order: Vec<EmptyModuleOrder>,
    /// The order that continues through modules that this host skips.
    pub(super) skipped_module_order: Vec<SkippedModuleOrder>,
    /// The `use` lists with `ordered: true`. A list comes before the lists in its modules.
    pub(super) ordered_lists: Vec<OrderedList>,
}

/// A `use` list with `ordered: true`.
#[derive(Debug, Clone)]
pub(super) struct OrderedList {
    /// The position of `ordered`, and of the `edges` items that it generates.
    pub(super) place: SourceLocation,
    /// The `noop` at the end of each module that has resources, in order.
    pub(super) ends: Vec<Id>,
}

/// What waits for a skipped module runs after what that module would have waited for.
#[derive(Debug, Clone)]
pub(super) struct SkippedModuleOrder {
    /// Like [`EmptyModuleOrder::from`].
    pub(super) from: [Id; 2],
    pub(super) later: Vec<Id>,
}

/// The `noop` at the end of a module waits for what the module's resources would have waited for.
#[derive(Debug, Clone)]
pub(super) struct EmptyModuleOrder {
    /// The reference as a name inside its module, and as a name of the whole graph. The first that exists counts.
    pub(super) from: [Id; 2],
    pub(super) end: Id,
}

/// The key of a resource for an order without a dependency.
pub(super) const ORDER_AFTER: &str = "order_after";

/// An edge as written in the file.
#[derive(Debug, Clone)]
pub(super) struct RequestedEdge {
    /// What declares the edge, for messages.
    pub(super) subject: String,
    /// The resource key that declares the edge; `None` for an item of `edges`.
    pub(super) key: Option<&'static str>,
    /// The position in the file.
    pub(super) location: SourceLocation,
    /// The resource that comes first.
    pub(super) from: Id,
    /// The resource that waits.
    pub(super) to: Id,
    /// A change of `from` refreshes `to`.
    pub(super) notify: bool,
}

impl RequestedEdge {
    /// An edge declared by a resource: `notify` points from it to the other one, the other keys the other way round.
    pub(super) fn from_resource(owner: &Id, other: Id, key: &str, location: SourceLocation) -> Self {
        let (subject, notify) = (owner.to_string(), key == "notify");
        if notify {
            return Self { subject, key: Some("notify"), location, from: owner.clone(), to: other, notify };
        }
        let key = Some(if key == ORDER_AFTER { ORDER_AFTER } else { "after" });
        Self { subject, key, location, from: other, to: owner.clone(), notify }
    }
}

/// A declared resource: written in the file, or collected from another host by a `collect` item.
pub(super) struct DeclaredResource<'d> {
    pub(super) id: Id,
    pub(super) info: &'static KindInfo,
    pub(super) origin: ParameterOrigin<'d>,
    /// The position of its declaration or `collect` item.
    pub(super) location: SourceLocation,
    pub(super) first_dialect: bool,
    pub(super) format: GraphFormat,
    /// Whether it is for this host.
    pub(super) applies_here: bool,
    /// Whether it is not applied on the host that declares it. It may still be exported.
    pub(super) hidden: bool,
    pub(super) meta: Meta,
    pub(super) times: super::meta::AllowedTimes,
    pub(super) params: Params,
    /// That of its parameters, once it is built.
    pub(super) digest: DeclarationDigest,
    /// Its name on the exporting host, if it was collected.
    pub(super) exported_name: Option<String>,
    /// The directory that a collected file must not leave.
    pub(super) confined_to: Option<PathBuf>,
    /// Edges declared inside the resource.
    pub(super) edges: Vec<RequestedEdge>,
    /// Semaphores named inside the resource.
    pub(super) semaphores: Vec<(Semaphore, SourceLocation)>,
    /// Number of unknown keys reported as errors. They reject the file, but the resource is still checked.
    pub(crate) unknown_keys: usize,
    /// Why the resource must not be applied: keys that are not understood and must not be ignored.
    pub(super) rejections: Vec<String>,
    pub(super) note: ResourceNote,
    /// Filled in when it is built.
    pub(super) privacy: FilePrivacy,
}

/// Where the parameters come from, so that they can be read a second time.
pub(super) enum ParameterOrigin<'d> {
    /// From the file.
    File(YamlNode<'d>),
    /// From an export.
    Export(Params),
}

impl<'d> DeclaredResource<'d> {
    /// Turns an error into a warning, and lets the resource wait, if a value from outside may have caused it.
    pub(super) fn excuse(&mut self, problem: GraphProblem) -> GraphProblem {
        if !self.note.is_from_outside || problem.severity != Severity::Error {
            return problem;
        }
        let reason = if self.meta.sensitive { "the reason is hidden: sensitive resource" } else { &problem.message };
        self.note.waits_for = Some(Deferral::new(Reason::Value, format!("a valid value: {reason}")));
        self.note.is_incomplete = true;
        GraphProblem { severity: Severity::Warning, ..problem }
    }

    /// A resource without parameters.
    pub(super) fn new(
        id: Id,
        info: &'static KindInfo,
        origin: ParameterOrigin<'d>,
        location: SourceLocation,
        meta: Meta,
    ) -> Self {
        Self {
            id,
            info,
            origin,
            location,
            first_dialect: false,
            format: GraphFormat::First,
            applies_here: true,
            hidden: false,
            meta,
            times: super::meta::AllowedTimes::default(),
            params: Params::default(),
            digest: DeclarationDigest::default(),
            exported_name: None,
            confined_to: None,
            edges: Vec::new(),
            semaphores: Vec::new(),
            unknown_keys: 0,
            rejections: Vec::new(),
            note: ResourceNote::default(),
            privacy: FilePrivacy::NONE,
        }
    }
}

/// Why a name in the file has no vertex.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingVertex {
    OtherHost,
    /// It has errors, which have been reported.
    Invalid,
    /// It is exported and not created here.
    Exported,
}

/// The vertices of a graph, with further information about them.
#[derive(Default)]
pub(super) struct VertexTable {
    /// The position of each vertex in the file, by vertex number.
    pub(super) locations: Vec<SourceLocation>,
    /// What each vertex provides, needs and owns, by vertex number.
    pub(super) relations: Vec<ResourceRelations>,
    /// The gates of windows and periods, by vertex number.
    pub(super) timetables: HashMap<usize, std::sync::Arc<dyn Gate>>,
    /// Resources without a vertex.
    pub(super) missing: HashMap<Id, MissingVertex>,
    /// Further names of vertices: equal resources that the second format merges.
    pub(super) other_names: HashMap<Id, usize>,
    /// The vertices with several declarations.
    pub(super) duplicates: HashSet<usize>,
    /// Collected vertices, by their kind and the name on the exporting host.
    pub(super) collected: HashMap<Id, Vec<usize>>,
    /// The `collect` items, which may bring more resources later.
    pub(super) items: Vec<CollectItem>,
    /// The members of each declaration with a name and `names`. An edge to its name goes to each of them.
    pub(super) groups: HashMap<Id, Vec<Id>>,
    /// Edges declared inside resources.
    pub(super) edges: Vec<RequestedEdge>,
    /// Edges declared inside resources for other hosts. Only their ends are checked.
    pub(super) edges_elsewhere: Vec<RequestedEdge>,
    /// The paths on this host that exports use.
    pub(super) export_paths: GraphPaths,
    /// Number of resources that are only for other hosts.
    pub(super) for_other_hosts: usize,
    /// Number of vertices that fail because of a key that must not be ignored.
    pub(super) rejected: usize,
    /// What the graph exports and collects.
    pub(super) exchange: GraphExchange,
    pub(super) gaps: ExpansionGaps,
    /// The vertices that stand for unknown items.
    pub(super) placeholders: Vec<usize>,
    pub(super) claims: Claims,
    /// By vertex number. One without an outline cannot change alone.
    pub(super) outlines: Vec<Option<u64>>,
}

impl VertexTable {
    /// For vertices whose contents matter to another vertex, or to a warning.
    pub(super) fn forget_outlines(&mut self, numbers: Vec<usize>) {
        numbers.into_iter().for_each(|number| _ = self.outlines.get_mut(number).map(Option::take));
    }

    /// The relations of the vertices that are not collected.
    pub(super) fn own_relations(&self) -> &[ResourceRelations] {
        &self.relations[..self.relations.len() - self.exchange.collected.len()]
    }
}

/// A declared resource with its built form.
pub(super) type BuiltDeclaration<'d> = (DeclaredResource<'d>, BuiltResource);

/// Declared resources with their built forms. Both are large, so they stay in two lists, which are not copied.
pub(super) struct BuiltDeclarations<'d> {
    pub(super) declared: Vec<DeclaredResource<'d>>,
    /// In the same order.
    pub(super) built: Vec<BuiltResource>,
}

impl<'d> BuiltDeclarations<'d> {
    pub(super) fn iter(&self) -> impl Iterator<Item = (&DeclaredResource<'d>, &BuiltResource)> {
        self.declared.iter().zip(&self.built)
    }

    pub(super) fn reserve(&mut self, count: usize) {
        self.declared.reserve(count);
        self.built.reserve(count);
    }

    pub(super) fn extend(&mut self, more: impl IntoIterator<Item = BuiltDeclaration<'d>>) {
        for (declared, built) in more {
            self.declared.push(declared);
            self.built.push(built);
        }
    }
}
