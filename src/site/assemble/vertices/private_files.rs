//! Tells the resources of a file with a secret what the other resources declare about that file.

use std::cell::LazyCell;
use std::path::{Path, PathBuf};

use foldhash::{HashMap, HashSet};
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_resources::kind::{BuiltResource, ResourceRelations};
use mgmt_resources::kinds::file::closed_path;
use mgmt_resources::privacy::DeclaredMode;

use crate::assemble::claims::real_paths_of;
use crate::assemble::model::{BuiltDeclarations, DeclaredResource};

/// The file that a resource edits or owns.
fn file_of(relations: &ResourceRelations) -> Option<&Path> {
    relations.edited_file.as_ref().map(|file| &*file.path).or(relations.owns.as_deref())
}

/// The files of the resources that wait for a secret, or for a private file that another resource is about to create.
fn files_awaiting_secrets(declarations: &BuiltDeclarations<'_>) -> Vec<PathBuf> {
    let private_files = LazyCell::new(|| {
        let is_private = |(declared, built): &(&DeclaredResource<'_>, &BuiltResource)| {
            declared.info.traits.runs_commands || declared.meta.sensitive || closed_path(&built.resource).is_some()
        };
        let relations = declarations.iter().filter(is_private).map(|(_, built)| &built.relations);
        HashSet::from_iter(relations.flat_map(|it| it.owns.iter().chain(&it.also_owns)).map(PathBuf::as_path))
    });
    let is_secret = |awaited: &Deferral| {
        awaited.reason == Reason::Secret || awaited.missing_file.as_deref().is_some_and(|it| private_files.contains(it))
    };
    let waiting = declarations.iter().filter(|(declared, _)| {
        declared.info.traits.writes_contents() && declared.note.waits_for.as_ref().is_some_and(is_secret)
    });
    waiting.flat_map(|(_, built)| &built.relations.uses).cloned().collect()
}

/// Completes the `privacy` of the declarations. Returns the numbers of those that have to be built again.
pub(super) fn complete_privacy(declarations: &mut BuiltDeclarations<'_>) -> Vec<usize> {
    let awaited = files_awaiting_secrets(declarations);
    if awaited.is_empty() && declarations.declared.iter().all(|declared| declared.privacy.secrets.is_none()) {
        return Vec::new();
    }
    let mut real = real_paths_of(declarations.built.iter().map(|built| &built.relations));
    let awaited: Vec<_> = awaited.iter().map(|path| real.of_entry(path)).collect();
    let mut real_path = |relations: &ResourceRelations| {
        file_of(relations)
            .map(|path| if relations.owns_directory() { real.of_target(path) } else { real.of_entry(path) })
    };
    let paths: Vec<Option<PathBuf>> = declarations.built.iter().map(|built| real_path(&built.relations)).collect();
    let mut with_secrets: HashSet<&Path> = awaited.iter().map(PathBuf::as_path).collect();
    let mut modes = HashMap::default();
    for ((declared, built), path) in declarations.iter().zip(&paths) {
        let Some(path) = path.as_deref() else { continue };
        with_secrets.extend(declared.privacy.secrets.is_some().then_some(path));
        if built.relations.declared_mode != DeclaredMode::None {
            modes.insert(path, built.relations.declared_mode);
        }
    }
    let mut changed = Vec::new();
    for (number, (declared, path)) in declarations.declared.iter_mut().zip(&paths).enumerate() {
        let Some(path) = path.as_deref().filter(|path| with_secrets.contains(path)) else { continue };
        let privacy = &mut declared.privacy;
        if privacy.secrets.is_none() {
            // An export may be taken over from the last assembly, without its parameters.
            privacy.has_other_secrets = declared.exported_name.is_none();
        } else if declarations.built[number].relations.declared_mode == DeclaredMode::None {
            let covers_members = |above| modes.get(above) == Some(&DeclaredMode::Members);
            privacy.is_mode_declared = modes.contains_key(path) || path.ancestors().any(covers_members);
        }
        changed.extend((privacy.has_other_secrets || privacy.is_mode_declared).then_some(number));
    }
    changed
}
