//! The one ordered list of gates. They follow from the traits of a resource and the paths that it writes, never from the
//! name of its kind.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use foldhash::HashMap;
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_engine::gate::{Gate, Gates};
use mgmt_engine::graph::{Graph, Vertex};
use mgmt_engine::resource::Disturbance;
use mgmt_host::gates::links::LinkGate;
use mgmt_host::gates::rights::{RightsGate, is_root};
use mgmt_host::gates::{
    AgentRestartGate, MountExemption, MountGate, OpenWriterGate, PackageToolGate, ProgramGate, RemovalGate,
    ShutdownGate,
};
use mgmt_host::system::paths::split_path;
use mgmt_host::{HostRef, HostServices};
use mgmt_resources::kind::{DependencyKey, ResourceRelations};

use crate::assemble::model::VertexTable;

/// All that decides on the gates of a resource, apart from its times.
#[derive(Debug, PartialEq, Eq, Hash)]
struct GateNeeds<'a> {
    directories: Vec<&'a Path>,
    exemption: MountExemption,
    /// Empty if its drift names them.
    paths: Vec<&'a Path>,
    tool_paths: &'a [PathBuf],
    runs_commands: bool,
    /// The accounts that its commands work for.
    users: Vec<String>,
    groups: Vec<String>,
    disturbed_by: Disturbance,
    reports_removals: bool,
    removals_max: Option<u32>,
}

impl<'a> GateNeeds<'a> {
    fn of(vertex: &Vertex, relations: &'a ResourceRelations, later_mounts: Vec<PathBuf>) -> Self {
        // A mount point itself is an entry of the disk above it, and has to be made before the mount.
        let parents = relations.written_paths().map(|path| split_path(path).0);
        let mut directories: Vec<_> = parents.chain(relations.writes_into.iter().map(PathBuf::as_path)).collect();
        // A purge would take a source without its disk for an empty one.
        directories.extend(relations.copies_from().map(PathBuf::as_path).filter(|_| relations.purges.is_some()));
        directories.dedup();
        let own = relations.mount_exemption.as_deref().cloned().unwrap_or_default();
        let (mut users, mut groups) = (Vec::new(), Vec::new());
        for wanted in relations.wants.iter().filter(|_| relations.traits.runs_commands) {
            match wanted {
                DependencyKey::User(name) => users.push(name.clone()),
                DependencyKey::Group(name) => groups.push(name.clone()),
                _ => {}
            }
        }
        Self {
            users,
            groups,
            directories,
            exemption: MountExemption { later_mounts, ..own },
            paths: relations.written_paths().filter(|_| !relations.traits.writes_contents()).collect(),
            tool_paths: &relations.tool_paths,
            runs_commands: relations.traits.runs_commands,
            disturbed_by: vertex.resource.traits().disturbed_by,
            reports_removals: relations.traits.reports_removals || relations.purges.is_some(),
            removals_max: vertex.meta.removals,
        }
    }
}

fn gates_for(needs: &GateNeeds<'_>, timetable: Option<Arc<dyn Gate>>, host: &Arc<HostServices>) -> Gates {
    fn gate(applies: bool, gate: impl Gate + 'static, defect: Mutant) -> Option<Arc<dyn Gate>> {
        (applies && !mutant::is(defect)).then(|| Arc::new(gate) as _)
    }
    let host = || HostRef(Arc::clone(host));
    let owned = |paths: &[&Path]| paths.iter().map(PathBuf::from).collect();
    let GateNeeds { directories, exemption, paths, .. } = needs;
    let disturbed_by = needs.disturbed_by;
    let writes = !directories.is_empty();
    let is_disturbed = disturbed_by != Disturbance::OwnPathsOnly;
    let rights =
        || RightsGate { host: host(), paths: owned(paths), users: needs.users.clone(), groups: needs.groups.clone() };
    let gates = [
        timetable,
        gate(
            writes,
            MountGate { host: host(), directories: owned(directories), exemption: exemption.clone() },
            Mutant::MountIgnored,
        ),
        (!needs.tool_paths.is_empty()).then(|| Arc::new(LinkGate(needs.tool_paths.to_vec())) as _),
        gate(needs.runs_commands, AgentRestartGate(host()), Mutant::RestartIgnored),
        gate(
            writes || is_disturbed,
            PackageToolGate { host: host(), disturbed_by, paths: owned(paths) },
            Mutant::PackageToolIgnored,
        ),
        gate(true, ProgramGate(host()), Mutant::ProgramIgnored),
        gate(is_disturbed, ShutdownGate { host: host(), disturbed_by }, Mutant::ShutdownIgnored),
        gate(writes, OpenWriterGate(host()), Mutant::OpenWriterIgnored),
        host().safety.site_sources.get().filter(|_| writes).cloned(),
        gate(
            writes || needs.reports_removals,
            RemovalGate { host: host(), limit: needs.removals_max },
            Mutant::RemovalLimitIgnored,
        ),
        (needs.runs_commands && !is_root()).then(|| Arc::new(rights()) as Arc<dyn Gate>),
        host().safety.creation_probe.get().cloned(),
    ];
    gates.into_iter().flatten().collect()
}

/// The gates of a vertex that is added to an assembled graph.
pub fn gates_of(vertex: &Vertex, relations: &ResourceRelations, host: &Arc<HostServices>) -> Gates {
    gates_for(&GateNeeds::of(vertex, relations, Vec::new()), None, host)
}

/// Gives each vertex its gates. The graph has to have all of its edges.
pub(in crate::assemble) fn add_gates(graph: &mut Graph, vertices: &mut VertexTable, host: &Arc<HostServices>) {
    let mut later_mounts = later_mounts(graph, &vertices.relations);
    // The files of one directory have the same needs, and share their gates.
    let mut shared: HashMap<GateNeeds<'_>, Gates> = HashMap::default();
    for (number, relations) in vertices.relations.iter().enumerate() {
        let needs =
            GateNeeds::of(&graph.vertices()[number], relations, later_mounts.remove(&number).unwrap_or_default());
        let gates = match vertices.timetables.remove(&number) {
            None => shared.entry(needs).or_insert_with_key(|needs| gates_for(needs, None, host)).clone(),
            timetable => gates_for(&needs, timetable, host),
        };
        graph.set_gates(number, gates);
    }
}

/// For each vertex, the mount points whose resource it is, or depends on it.
fn later_mounts(graph: &Graph, relations: &[ResourceRelations]) -> HashMap<usize, Vec<PathBuf>> {
    let mut later: HashMap<usize, Vec<PathBuf>> = HashMap::default();
    let dependencies = std::cell::LazyCell::new(|| {
        BTreeSet::from_iter(graph.edges().iter().filter(|edge| !edge.order_only).map(|edge| (edge.to, edge.from)))
    });
    for (number, exemption) in
        relations.iter().enumerate().filter_map(|(n, it)| Some((n, it.mount_exemption.as_ref()?)))
    {
        for point in &exemption.later_mounts {
            let mut unvisited = vec![number];
            while let Some(number) = unvisited.pop() {
                let points = later.entry(number).or_default();
                if points.last() != Some(point) {
                    points.push(point.clone());
                    unvisited.extend(dependencies.range((number, 0)..(number + 1, 0)).map(|(_, from)| *from));
                }
            }
        }
    }
    later
}
