//! A file with a sensitive part is sensitive as a whole: the diff of any other part, the output of its `check` and its
//! copy for undo would hold the secret.

use std::collections::BTreeMap;

use crate::assemble::claims::real_paths_of;
use crate::assemble::model::BuiltDeclarations;

/// Makes all resources sensitive that edit such a file.
pub(super) fn mark_editors(declarations: &mut BuiltDeclarations<'_>) {
    if !declarations.declared.iter().any(|declared| declared.meta.sensitive) {
        return;
    }
    let mut real = real_paths_of(declarations.built.iter().map(|built| &built.relations));
    // For each file: whether all its secrets are known, and so are blanked in any output.
    let mut files = BTreeMap::new();
    for (declared, built) in declarations.iter().filter(|(declared, _)| declared.meta.sensitive) {
        let relations = &built.relations;
        let edited = relations.edited_file.iter().map(|file| &file.path);
        // One that waits only uses its file, which still has the last value.
        let awaited = relations.uses.iter().filter(|_| declared.note.waits_for.is_some());
        for path in edited.chain(&relations.owns).chain(&relations.also_owns).chain(awaited) {
            *files.entry(real.of_target(path)).or_insert(true) &=
                declared.note.has_only_known_secrets && declared.note.waits_for.is_none();
        }
    }
    for (declared, built) in declarations.declared.iter_mut().zip(&declarations.built) {
        if let Some(file) = built.relations.edited_file.as_ref().filter(|_| !declared.meta.sensitive)
            && let Some(is_blanked) = files.get(&real.of_target(&file.path))
        {
            file.has_secrets.get_or_init(|| ());
            declared.meta.sensitive = true;
            declared.meta.shows_faults = *is_blanked || !built.relations.has_check;
        }
    }
}
