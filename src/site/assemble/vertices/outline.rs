//! The outline of a resource: a fingerprint of all that edges, purges, gates and the list of resources take from it.

use std::hash::{Hash, Hasher};

use mgmt_base::diagnostic::{GraphProblems, Severity};
use mgmt_engine::{Graph, Id};
use mgmt_resources::kind::BuiltResource;
use mgmt_resources::traits::Subject;

use crate::assemble::model::{DeclaredResource, VertexTable};
use crate::jinja::fingerprint;

struct Outline<'a>(&'a DeclaredResource<'a>, &'a BuiltResource);

impl Hash for Outline<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self(declared, BuiltResource { relations, .. }) = self;
        (&declared.id, &declared.exported_name, declared.meta.sensitive, declared.privacy.secrets.is_some())
            .hash(state);
        relations.hash_without_contents(state);
        // An own thing that leaves the graph may have to be pruned. A collected one never is.
        for object in relations.objects.0.iter().flatten().filter(|_| declared.exported_name.is_none()) {
            (&object.name, object.role, &object.rule).hash(state);
        }
    }
}

/// `None` if the resource cannot change alone, because it is made with other ones, or is a part of the exchange.
pub(in crate::assemble) fn of(
    declared: &DeclaredResource<'_>,
    built: &BuiltResource,
    dropped_parameters: &[String],
) -> Option<u64> {
    let stands_alone = declared.applies_here
        && declared.rejections.is_empty()
        && declared.note.waits_for.is_none()
        && !declared.note.has_duplicate
        && declared.info.traits.subject != Subject::MeshKey
        && !built.relations.needs_graph_paths();
    stands_alone.then(|| fingerprint((Outline(declared, built), dropped_parameters)))
}

/// Takes the outlines from the resources that have a warning, because a change may end it.
pub(in crate::assemble) fn forget_warned(graph: &Graph, vertices: &mut VertexTable, problems: &GraphProblems) {
    if problems.has_errors_or_warnings() && problems.shown().len() + problems.hidden_count() > problems.iter().count() {
        vertices.outlines.clear();
    }
    let warnings = problems.iter().filter(|problem| problem.severity != Severity::Note);
    for id in warnings.filter_map(|problem| Id::parse(&problem.subject)) {
        let ids = vertices.groups.get(&id).into_iter().flatten().chain([&id]);
        vertices.forget_outlines(ids.filter_map(|id| graph.number(id)).collect());
    }
}
