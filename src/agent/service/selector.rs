//! The resources that an operator means: by name, by pattern, by path, or all.

use std::fmt;
use std::path::{Path, PathBuf};

use mgmt_engine::Id;
use mgmt_host::system::paths::RealPaths;
use mgmt_host::system::paths::glob;
use mgmt_host::system::paths::{normalize_path, split_path};
use mgmt_site::assemble::canonical_kind;
use serde::{Deserialize, Serialize};

use super::index::{HostIndex, IndexedResource, MemberUse};

/// The longest selector: the kernel's limit for a path.
const SELECTOR_BYTES_MAX: usize = 4096;

/// A choice of resources.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ResourceSelector {
    /// All resources.
    Everything,
    /// `kind[name]`, or a pattern for that or for paths.
    Name(String),
    /// All that write at or below this path, or else the directory resource above it.
    Path(PathBuf),
}

impl ResourceSelector {
    /// Parses an argument.
    ///
    /// # Errors
    /// It is empty or too long.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() || text.len() > SELECTOR_BYTES_MAX {
            return Err(format!("expected kind[name], a pattern or a path, of 1 to {SELECTOR_BYTES_MAX} bytes"));
        }
        match Id::parse(text).filter(|id| !id.kind.as_str().contains(['/', '.'])) {
            Some(id) => Ok(Self::Name(format!("{}[{}]", canonical_kind(id.kind.as_str()), id.name))),
            None if text.contains(['*', '?']) => Ok(Self::Name(text.to_owned())),
            None => std::path::absolute(text)
                .map(|path| Self::Path(normalize_path(&path)))
                .map_err(|error| error.to_string()),
        }
    }

    /// Whether it names this resource, or one of its paths or a directory above one.
    pub fn names(&self, resource: &str, paths: &[PathBuf], real: &mut RealPaths) -> bool {
        match self {
            Self::Everything => true,
            Self::Name(name) if !name.contains(['*', '?']) => name == resource,
            Self::Name(pattern) => {
                glob::matches(pattern, resource)
                    || paths.iter().any(|path| glob::matches(pattern, &path.to_string_lossy()))
            }
            Self::Path(top) => paths.iter().any(|path| is_within(path, top, real)),
        }
    }

    /// The resources that it means.
    pub fn select<'i>(&self, index: &'i HostIndex) -> Vec<&'i IndexedResource> {
        let (real, all) = (&mut RealPaths::default().for_managed_paths(), index.resources.iter());
        match self {
            Self::Path(path) => select_by_path(path, index, real),
            Self::Name(name) if !name.contains(['*', '?']) => {
                Id::parse(name).and_then(|id| index.get(&id)).into_iter().collect()
            }
            _ => all.filter(|resource| self.names(&resource.id.0.to_string(), &resource.paths, real)).collect(),
        }
    }
}

fn select_by_path<'i>(top: &Path, index: &'i HostIndex, real: &mut RealPaths) -> Vec<&'i IndexedResource> {
    let (target, mut directories) = (real.of_target(top), foldhash::HashMap::default());
    let last_names = [top.file_name(), target.file_name()];
    // Most paths are ruled out by their directory, which is resolved once.
    let mut is_below = |path: &'i PathBuf| {
        let (directory, name) = split_path(path);
        let is_inside = || directory.starts_with(top) || real.of_target(directory).starts_with(&target);
        (*directories.entry(directory.as_os_str()).or_insert_with(is_inside) || last_names.contains(&Some(name)))
            && is_within(path, top, real)
    };
    let (mut selected, others): (Vec<_>, Vec<_>) =
        index.resources.iter().partition(|resource| resource.paths.iter().any(&mut is_below));
    let is_owned = selected.iter().flat_map(|resource| &resource.paths).any(|own| is_within(top, own, real));
    selected.extend(others.into_iter().filter(|resource| {
        resource.members.is_some_and(|members| members == MemberUse::Replaces || !is_owned)
            && resource.paths.iter().any(|above| is_within(top, above, real))
    }));
    selected
}

/// Whether a path is `top` or below it, as written or behind symbolic links.
pub fn is_within(path: &Path, top: &Path, real: &mut RealPaths) -> bool {
    path.starts_with(top) || {
        let path = real.of_entry(path);
        path == real.of_entry(top) || path.starts_with(real.of_target(top))
    }
}

impl fmt::Display for ResourceSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Everything => f.write_str("everything"),
            Self::Name(name) => f.write_str(name),
            Self::Path(path) => path.display().fmt(f),
        }
    }
}
