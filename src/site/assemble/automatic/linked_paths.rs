//! Adds to the paths that resources provide and want the places to which they lead. So a file waits for its mount or
//! directory although one of the two is named through a symbolic link.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use foldhash::{HashMap, HashMapExt as _};
use mgmt_host::system::paths::{RealPaths, is_normalized, split_path};
use mgmt_resources::kind::{DependencyKey, ResourceRelations};

use crate::assemble::claims::real_paths_of;

/// Adds a second key for each path that leads through a link.
pub(crate) fn add_real_paths(relations: &mut [ResourceRelations]) {
    let mut resolver =
        LinkResolver { real: real_paths_of(&*relations).for_managed_paths(), directories: HashMap::new() };
    let mut additions = Vec::new();
    for (number, found) in relations.iter().enumerate() {
        let provides: Vec<_> = found.provides.iter().filter_map(|key| resolver.real_key(key, found)).collect();
        let wants: Vec<_> = found.wants.iter().filter_map(|key| resolver.real_key(key, found)).collect();
        if !provides.is_empty() || !wants.is_empty() {
            additions.push((number, provides, wants));
        }
    }
    for (number, provides, wants) in additions {
        relations[number].provides.extend(provides);
        relations[number].wants.extend(wants);
    }
}

/// Its functions return `None` for a path without links.
struct LinkResolver<'a> {
    real: RealPaths,
    /// Keys are compared as bytes, because splitting the paths would dominate the cost.
    directories: HashMap<&'a OsStr, Option<PathBuf>>,
}

impl<'a> LinkResolver<'a> {
    fn real_key(&mut self, key: &'a DependencyKey, of: &ResourceRelations) -> Option<DependencyKey> {
        // A directory or a mount point may be a link itself.
        let mut resolve = |path: &'a PathBuf| {
            let provides_it = || of.provides.iter().any(|key| matches!(key, DependencyKey::Path(own) if own == path));
            match (of.owns.is_none() || of.owns_directory()) && provides_it() {
                true => self.directory(path).map(Path::to_path_buf),
                false => self.entry(path),
            }
        };
        match key {
            DependencyKey::Path(path) => resolve(path).map(DependencyKey::Path),
            DependencyKey::NearestParent(path) => resolve(path).map(DependencyKey::NearestParent),
            DependencyKey::ChildrenOf(path) => resolve(path).map(DependencyKey::ChildrenOf),
            _ => None,
        }
    }

    fn entry(&mut self, path: &'a Path) -> Option<PathBuf> {
        let (directory, name) =
            if is_normalized(path) { split_path(path) } else { (path.parent()?, path.file_name()?) };
        Some(self.directory(directory)?.join(name))
    }

    fn directory(&mut self, path: &'a Path) -> Option<&Path> {
        let resolve = || Some(self.real.of_target(path)).filter(|real| real != path);
        self.directories.entry(path.as_os_str()).or_insert_with(resolve).as_deref()
    }
}
