//! Finds the modules of a catalog, and the files that `source` names.

use std::path::{Component, Path, PathBuf};

use super::choice::CatalogOptions;
use super::format::Catalog;
use super::parameters::Unsupported;
use crate::puppet::equivalence::{Equivalence, demand, entry_type};
use crate::puppet::program::BASE_MODULE_PATH;

/// Most directories of modules that are taken from the places of resources.
const DERIVED_MAX: usize = 32;

/// The directories of modules, without those of Puppet's packages.
pub(super) struct ModuleFiles(pub(super) Vec<PathBuf>);

impl ModuleFiles {
    /// Those that are given, those of the compilation, or else those that the manifests are in and that beside the catalog.
    pub(super) fn find(catalog: &Catalog, options: &CatalogOptions, directory: &Path) -> Self {
        let mut found: Vec<_> = options.module_path.iter().chain(&catalog.notes.module_path).cloned().collect();
        if found.is_empty() {
            let mut files: Vec<_> = catalog.resources.iter().filter_map(|resource| resource.file.as_deref()).collect();
            files.sort_unstable();
            files.dedup();
            for (module, _) in files.into_iter().filter_map(|file| file.rsplit_once("/manifests/")) {
                let module = Path::new(module);
                // The manifests of an environment have the modules beside them.
                let is_environment = module.join("modules").is_dir() || module.join("environment.conf").exists();
                match module.parent().filter(|_| !is_environment) {
                    Some(parent) => found.push(parent.to_owned()),
                    None => found.extend(["site-modules", "site", "modules"].map(|name| module.join(name))),
                }
            }
            found.push(directory.join("modules"));
            // Puppet runs the code of any module there, so another user must not be able to add one.
            found.retain(|path| path.is_absolute() && is_private(path));
        }
        let mut unique = Vec::new();
        for path in found {
            if !unique.contains(&path)
                && !BASE_MODULE_PATH.map(Path::new).contains(&&*path)
                && unique.len() < DERIVED_MAX
            {
                unique.push(path);
            }
        }
        Self(unique)
    }

    /// The first of these sources that exists, or else the first one. `equivalence` gets the condition that this is still
    /// the choice when the resource runs.
    pub(super) fn resolve(
        &self,
        sources: &[String],
        equivalence: &mut Equivalence,
    ) -> Result<Option<PathBuf>, Unsupported> {
        let paths = sources.iter().map(|source| self.path_of(source)).collect::<Result<Vec<_>, _>>()?;
        let choose = |paths: &[PathBuf]| paths.iter().position(|path| entry_type(path).is_some()).unwrap_or(0);
        let (chosen, path) = (choose(&paths), paths.get(choose(&paths)).cloned());
        if paths.len() > 1 {
            equivalence.sources.extend(paths.clone());
            equivalence
                .always(move |_| demand(choose(&paths) == chosen, "a different `source` entry now takes precedence"));
        }
        Ok(path)
    }

    fn path_of(&self, source: &str) -> Result<PathBuf, Unsupported> {
        if source.contains(['%', '?', '#']) {
            return Err("`source` contains a character that is special in URLs".to_owned());
        }
        let local = source.strip_prefix("file://").or_else(|| source.strip_prefix("file:")).unwrap_or(source);
        if local.starts_with('/') {
            return Ok(local.into());
        }
        let in_module = source.strip_prefix("puppet:///modules/").ok_or("`source` is not on this host")?;
        if !Path::new(in_module).components().all(|part| matches!(part, Component::Normal(_))) {
            return Err("`source` points outside its module".to_owned());
        }
        let (module, file) = in_module.split_once('/').unwrap_or((in_module, ""));
        let mut places = self.0.iter().map(PathBuf::as_path).chain(BASE_MODULE_PATH.map(Path::new));
        let found = places.find(|directory| directory.join(module).is_dir());
        let directory = found.or(self.0.first().map(PathBuf::as_path)).unwrap_or(Path::new(BASE_MODULE_PATH[0]));
        Ok(directory.join(module).join("files").join(file))
    }
}

fn is_private(directory: &Path) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    let own = rustix::process::geteuid().as_raw();
    directory.metadata().is_ok_and(|file| file.is_dir() && file.mode() & 0o002 == 0 && [0, own].contains(&file.uid()))
}
