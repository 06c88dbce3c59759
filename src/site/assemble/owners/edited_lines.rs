//! Finds resources that edit the same file and contradict each other, so that each undoes the changes of the other.

use std::collections::BTreeMap;
use std::path::Path;

use mgmt_base::diagnostic::{GraphProblem, GraphProblems, Severity};
use mgmt_engine::graph::Graph;
use mgmt_host::system::lines::pattern::EditedLines;

use crate::assemble::model::VertexTable;

/// How many resources of one file are compared with each other. More edits of one file are not checked.
const COMPARED_MAX: usize = 500;

/// Reports each resource that contradicts an earlier one: as an error if `strict`, otherwise as a warning.
pub(in crate::assemble) fn check_edited_lines(
    graph: &Graph,
    vertices: &mut VertexTable,
    strict: bool,
    problems: &mut GraphProblems,
) {
    let mut files: BTreeMap<&Path, Vec<(usize, &EditedLines)>> = BTreeMap::new();
    for (number, relations) in vertices.own_relations().iter().enumerate() {
        if let Some(edits) = &relations.edits {
            files.entry(&edits.path).or_default().push((number, edits));
        }
    }
    let mut contradicted = Vec::new();
    for (path, edits) in files {
        let edits = &edits[..edits.len().min(COMPARED_MAX)];
        for (count, (number, later)) in edits.iter().enumerate() {
            let contradicts = |(_, first): &&(usize, &EditedLines)| {
                first.contradicted_line(later).or_else(|| later.contradicted_line(first)).is_some()
            };
            let Some((first, _)) = edits[..count].iter().find(contradicts) else { continue };
            contradicted.push(*first);
            let message = format!(
                "contradicts {}: each would undo the change of the other in {}",
                graph.vertices()[*first].id,
                path.display()
            );
            let subject = graph.vertices()[*number].id.to_string();
            let hint = format!("also at {}", problems.place(vertices.locations[*first]));
            let mut problem = GraphProblem::error(vertices.locations[*number], subject, message).hint(hint);
            if !strict {
                problem.severity = Severity::Warning;
            }
            problems.push(problem);
        }
    }
    vertices.forget_outlines(contradicted);
}
