//! A file that holds a secret is sensitive as a whole: the diff of any change, the output of its `check` and its copy
//! for undo would show the secret. The graph knows the present secrets, and the ledger the earlier ones.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use mgmt_engine::graph::meta::Meta;
use mgmt_host::system::paths::RealPaths;
use mgmt_resources::kind::{ResourceRelations, Secrecy};

use crate::assemble::claims::real_paths_of;
use crate::assemble::model::BuiltDeclarations;

#[derive(Default)]
pub struct SensitiveFiles {
    real: RealPaths,
    /// For each file: whether all its secrets are known, and so are blanked in any output.
    files: BTreeMap<PathBuf, bool>,
}

impl SensitiveFiles {
    pub fn add(&mut self, path: &Path, is_blanked: bool) {
        *self.files.entry(self.real.of_target(path)).or_insert(true) &= is_blanked;
    }

    /// Makes a resource sensitive if it edits, replaces or removes one of the files. Returns whether `meta` has changed.
    pub fn mark(&mut self, meta: &mut Meta, relations: &ResourceRelations) -> bool {
        let replaces = relations.writes.is_some()
            || relations.copied_tree.is_some()
            || relations.links_to.is_some()
            || relations.removes_path();
        let path = match (&relations.edited_file, &relations.owns) {
            _ if meta.sensitive => return false,
            (Some(file), _) => self.real.of_target(&file.path),
            (None, Some(path)) if replaces => self.real.of_entry(path),
            _ => return false,
        };
        self.files.get(&path).inspect(|is_blanked| Self::mark_resource(meta, relations, **is_blanked)).is_some()
    }

    /// For a resource whose files hold secrets, whatever their paths.
    pub fn mark_resource(meta: &mut Meta, relations: &ResourceRelations, is_blanked: bool) {
        if let Some(file) = &relations.edited_file {
            file.has_secrets.get_or_init(|| ());
        }
        meta.sensitive = true;
        meta.shows_faults = is_blanked || !relations.has_check;
    }
}

/// Makes all resources sensitive that change a file of a sensitive resource.
pub(super) fn mark_editors(declarations: &mut BuiltDeclarations<'_>) {
    if !declarations.declared.iter().any(|declared| declared.meta.sensitive) {
        return;
    }
    let real = real_paths_of(declarations.built.iter().map(|built| &built.relations));
    let mut files = SensitiveFiles { real, files: BTreeMap::new() };
    for (declared, built) in declarations.iter().filter(|(declared, _)| declared.meta.sensitive) {
        let relations = &built.relations;
        let edited = relations.edited_file.iter().map(|file| &file.path);
        // One that waits only uses its file, which still has the last value.
        let awaited = relations.uses.iter().filter(|_| declared.note.waits_for.is_some());
        for path in edited.chain(&relations.owns).chain(&relations.also_owns).chain(awaited) {
            files.add(path, declared.note.has_only_known_secrets && declared.note.waits_for.is_none());
        }
    }
    for (declared, built) in declarations.declared.iter_mut().zip(&mut declarations.built) {
        built.relations.secrecy = match declared.meta.sensitive {
            true if declared.note.has_only_known_secrets => Secrecy::HasSecret,
            true => Secrecy::Explicit,
            false => Secrecy::NotSensitive,
        };
        files.mark(&mut declared.meta, &built.relations);
    }
}
