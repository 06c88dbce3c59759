//! Loads the script kinds that a graph file names, and reports their problems with places.

use std::path::Path;

use mgmt_base::diagnostic::{GraphProblem, SourceLocation, suggest_word};
use mgmt_resources::KindInfo;
use mgmt_resources::kinds::script::{LIBRARY, register};

use super::expander::Expander;
use crate::assemble::kinds::folder::{find_folder, has_folder, is_reserved, read_folder};
use crate::assemble::kinds::manifest::read_manifest;
use crate::assemble::kinds::{FoundKind, KindTable};
use crate::document::{YamlNode, YamlValue};
use crate::site_files::KIND_MANIFEST;

impl Expander<'_> {
    /// Adds the kinds of a map of resources to the table. `directory` is that of its file.
    pub(super) fn find_kinds(&mut self, resources: YamlNode<'_>, directory: &Path) {
        let YamlValue::Map(pairs) = resources.value() else { return };
        for pair in pairs {
            let name = KindTable::canonical(pair.key);
            if is_reserved(&name) || !self.searched_kinds.insert((directory.to_owned(), name.to_string())) {
                continue;
            }
            self.input.kinds.found.add_directory(directory);
            let error = |message| GraphProblem::error(pair.location, &*name, message);
            let found = match find_folder(&name, directory, self.input.files) {
                Ok(None) => Ok(FoundKind::NotInSite),
                Ok(Some(folder)) => self
                    .load_kind(&name, &folder, pair.location)
                    .map(|info| info.map_or(FoundKind::Invalid, FoundKind::Own)),
                Err(why) => Err(why),
            };
            let found = found.unwrap_or_else(|why| {
                self.report(error(why));
                FoundKind::Invalid
            });
            if let Err(first) = self.input.kinds.found.insert(&name, found, pair.location) {
                let first = self.problems.file_and_line(first);
                let message = format!(
                    "this name refers to a different kind at {first}, or only one of the two files finds the \
                         kind's directory"
                );
                self.report(
                    error(message).hint(
                        "keep a single directory for the kind, in a `kinds` directory above both files".to_owned(),
                    ),
                );
            }
        }
    }

    /// `None` if its manifest has errors, which are reported here.
    fn load_kind(
        &mut self,
        name: &str,
        path: &Path,
        used_at: SourceLocation,
    ) -> Result<Option<&'static KindInfo>, String> {
        let (folder, file) = (read_folder(name, path, self.input.files)?, path.join(KIND_MANIFEST));
        let Ok(document) = self.open(&file, &self.input.files.get(&file), None) else { return Ok(None) };
        let Some(manifest) = self.checked(|problems| read_manifest(name, &document, problems)) else { return Ok(None) };
        if let Err(why) = folder.interpreter() {
            self.report(GraphProblem::warning(used_at, name, why));
        }
        let declared = || manifest.parameters.iter().map(|parameter| &*parameter.name);
        // A misspelled kind would have no resources, and the script would remove all of its things.
        let parent = path.parent().unwrap_or(path);
        let is_script = |kind: &str| LIBRARY.iter().any(|it| it.name == kind) || has_folder(kind, parent);
        if let Some(kind) = manifest.sees.iter().find(|kind| !is_script(kind)) {
            return Err(format!("`sees` in its {KIND_MANIFEST} lists '{kind}', which is not a script kind"));
        }
        let is_unknown = |read: &&str| manifest.sees.is_empty() && declared().all(|known| known != *read);
        for unknown in folder.read_parameters().into_iter().filter(is_unknown) {
            let message = format!("its `run` reads $p_{unknown}, but {KIND_MANIFEST} has no such parameter");
            self.report(GraphProblem::warning(used_at, name, message).hint(suggest_word(unknown, declared())));
        }
        if self.input.kinds.shipped(name).is_some() {
            let message = format!("{} is used in place of the kind that mgmt ships", self.shown_path(path));
            self.report(GraphProblem::warning(used_at, name, message));
        }
        let info = register(manifest, folder);
        self.walk.note(std::ptr::from_ref(info));
        Ok(Some(info))
    }
}
