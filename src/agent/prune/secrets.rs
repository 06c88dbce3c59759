//! A file stays sensitive as a whole for as long as it holds a sensitive remnant.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use mgmt_host::system::paths::RealPaths;
use mgmt_resources::things::Sign;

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

pub(super) fn files_with_secrets<'e>(entries: impl Iterator<Item = &'e Entry>) -> BTreeSet<PathBuf> {
    let mut real = RealPaths::default();
    entries.filter_map(file_with_secret).map(|file| real.of_target(file)).collect()
}

/// Makes the resources and removals sensitive that edit one of these files.
pub(super) fn mark_editors(input: &mut PruneInput<'_>, files: &BTreeSet<PathBuf>) {
    if files.is_empty() {
        return;
    }
    let mut real = RealPaths::default();
    for (number, relations) in input.relations.iter().enumerate() {
        if let Some(file) = relations.edited_file.as_ref().filter(|file| files.contains(&real.of_target(&file.path))) {
            file.has_secrets.get_or_init(|| ());
            let mut vertex = input.graph.vertices()[number].clone();
            vertex.meta.shows_faults |= !vertex.meta.sensitive && !relations.has_check;
            vertex.meta.sensitive = true;
            input.graph.set_vertex(number, vertex);
        }
    }
}
