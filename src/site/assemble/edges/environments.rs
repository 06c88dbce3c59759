//! Warns of an environment file that notifies a unit which is only reloaded.

use std::path::Path;

use mgmt_base::diagnostic::{GraphProblem, GraphProblems};
use mgmt_engine::Graph;
use mgmt_resources::kind::DependencyKey;
use mgmt_resources::kinds::svc::environment_files_in;

use crate::assemble::model::VertexTable;

pub(in crate::assemble) fn report_unread(graph: &Graph, vertices: &mut VertexTable, problems: &mut GraphProblems) {
    let mut unit_files = Vec::new();
    for (number, unit) in vertices.relations.iter().enumerate() {
        let Some(on_host) = &unit.unread_environment else { continue };
        let is_unit_file = |path: &Path| {
            unit.wants.iter().any(|key| match key {
                DependencyKey::Path(file) => file == path,
                DependencyKey::ChildrenOf(directory) => path.parent() == Some(directory),
                _ => false,
            })
        };
        let managed =
            vertices.relations.iter().enumerate().filter(|(_, it)| it.owns.as_deref().is_some_and(is_unit_file));
        let managed = managed.inspect(|(number, _)| unit_files.push(*number));
        let texts = managed.filter_map(|(_, file)| file.writes.as_ref()?.0.read());
        let files: Vec<_> = texts.flat_map(|text| environment_files_in(&text)).chain(on_host.iter().cloned()).collect();
        let senders = graph.all_edges().filter(|edge| edge.notify && edge.to == number);
        let mut written = senders.flat_map(|edge| vertices.relations[edge.from].written_paths());
        if let Some(file) = written.find(|path| files.iter().any(|file| file == path)) {
            let message =
                format!("its EnvironmentFile {} notifies it, but only a restart rereads that file", file.display());
            let warning =
                GraphProblem::warning(vertices.locations[number], graph.vertices()[number].id.to_string(), message);
            problems.push(warning.hint("leave out `refresh` and `refreshcmd`".to_owned()));
        }
    }
    vertices.forget_outlines(unit_files);
}
