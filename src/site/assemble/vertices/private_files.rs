//! Tells the resources of a file with a secret what the other resources declare about that file.

use std::path::{Path, PathBuf};

use foldhash::{HashMap, HashSet};
use mgmt_resources::kind::ResourceRelations;
use mgmt_resources::privacy::DeclaredMode;

use crate::assemble::claims::real_paths_of;
use crate::assemble::model::BuiltDeclarations;

/// The file that a resource edits or owns.
fn file_of(relations: &ResourceRelations) -> Option<&Path> {
    relations.edited_file.as_ref().map(|file| &*file.path).or(relations.owns.as_deref())
}

/// Completes the `privacy` of the declarations. Returns the numbers of those that have to be built again.
pub(super) fn complete_privacy(declarations: &mut BuiltDeclarations<'_>) -> Vec<usize> {
    if declarations.declared.iter().all(|declared| declared.privacy.secrets.is_none()) {
        return Vec::new();
    }
    let mut real = real_paths_of(declarations.built.iter().map(|built| &built.relations));
    let mut real_path = |relations: &ResourceRelations| {
        file_of(relations)
            .map(|path| if relations.owns_directory() { real.of_target(path) } else { real.of_entry(path) })
    };
    let paths: Vec<Option<PathBuf>> = declarations.built.iter().map(|built| real_path(&built.relations)).collect();
    let mut with_secrets = HashSet::default();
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
            privacy.has_other_secrets = true;
        } else if declarations.built[number].relations.declared_mode == DeclaredMode::None {
            let covers_members = |above| modes.get(above) == Some(&DeclaredMode::Members);
            privacy.is_mode_declared = modes.contains_key(path) || path.ancestors().any(covers_members);
        }
        changed.extend((privacy.has_other_secrets || privacy.is_mode_declared).then_some(number));
    }
    changed
}
