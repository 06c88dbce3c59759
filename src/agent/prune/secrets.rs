//! A file stays sensitive as a whole for as long as it holds a sensitive remnant.

use std::collections::BTreeSet;
use std::path::Path;

use mgmt_host::system::paths::RealPaths;
use mgmt_resources::things::Sign;

use super::decide::Remnant;
use super::described::PruneInput;
use super::ledger::Entry;

pub(super) fn file_with_secret(Entry { thing, is_sensitive, .. }: &Entry) -> Option<&Path> {
    match &thing.sign {
        _ if !is_sensitive => None,
        Sign::HiddenLine(file, _) => Some(file),
        Sign::Container => None,
        _ => thing.path().or_else(|| thing.file_of_hidden_part()),
    }
}

/// Makes the resources and removals sensitive that edit such a file.
pub(super) fn mark_editors(input: &mut PruneInput<'_>, remnants: &[Remnant]) {
    let mut real = RealPaths::default();
    // A resource that is still in the graph says itself whether it is sensitive.
    let left = remnants.iter().map(|it| &it.entry).filter(|entry| input.graph.number(&entry.resource.0).is_none());
    let files: BTreeSet<_> = left.filter_map(file_with_secret).map(|file| real.of_target(file)).collect();
    if files.is_empty() {
        return;
    }
    for (number, relations) in input.relations.iter().enumerate() {
        if let Some(file) = relations.edited_file.as_ref().filter(|file| files.contains(&real.of_target(&file.path))) {
            file.has_secrets.get_or_init(|| ());
            let mut vertex = input.graph.vertices()[number].clone();
            vertex.meta.shows_faults = !vertex.meta.hides_faults() && !relations.has_check;
            vertex.meta.sensitive = true;
            input.graph.set_vertex(number, vertex);
        }
    }
}
