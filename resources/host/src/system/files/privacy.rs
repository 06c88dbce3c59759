//! Tells which files all users may read, and which of a site's sources are private. Directories on the way count.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::paths_in;

/// The permission that lets all users read a file.
pub const OTHERS_READ: u32 = 0o004;
const GROUP_READ: u32 = 0o040;

/// Whether every user can reach and read as much of the path as exists.
pub fn is_world_readable(path: &Path) -> bool {
    let Some(real) = path.ancestors().find_map(|ancestor| ancestor.canonicalize().ok()) else { return false };
    real.ancestors().all(|step| step.metadata().is_ok_and(|entry| admits(entry.mode(), entry.is_dir(), OTHERS_READ)))
}

/// Whether `readers`, a read permission, may read a file or enter a directory with this mode.
const fn admits(mode: u32, is_directory: bool, readers: u32) -> bool {
    let needed = if is_directory { readers >> 2 } else { readers };
    mode & needed == needed
}

/// Who may read a site. A file of the site is private if it admits fewer users than the graph file does, so nothing in a
/// checkout under umask 077 is private. A file outside the site is private unless all users may read it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteAccess {
    /// The graph's directory. Neither it nor a directory above it makes a file private.
    directory: PathBuf,
    /// The files below this directory belong to the site.
    top: PathBuf,
    /// The widest read permission of the graph file: that of others, that of the group, or none.
    readers: u32,
}

impl SiteAccess {
    /// For a graph file, or a directory of graph files.
    pub fn of_graph(graph: &Path) -> Self {
        let graph = graph.canonicalize().unwrap_or_else(|_| graph.to_owned());
        let parent = graph.parent().unwrap_or(&graph);
        let files = if graph.is_dir() { paths_in(&graph).unwrap_or_default() } else { vec![graph.clone()] };
        let modes = files.iter().filter_map(|file| file.metadata().ok()).filter(Metadata::is_file).map(|it| it.mode());
        let mode = modes.reduce(|all, mode| all | mode).unwrap_or(OTHERS_READ);
        let readers = [OTHERS_READ, GROUP_READ].into_iter().find(|readers| mode & readers != 0).unwrap_or(0);
        // Modules may lie above the graph, anywhere in a private checkout.
        let is_closed = |above: &&Path| above.metadata().is_ok_and(|it| !admits(it.mode(), true, OTHERS_READ));
        let top = parent.ancestors().filter(is_closed).last().unwrap_or(parent).to_owned();
        let directory = if graph.is_dir() { graph.clone() } else { parent.to_owned() };
        Self { directory, top, readers }
    }

    /// For a graph in this directory that all users may read.
    pub fn public(directory: &Path) -> Self {
        let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
        Self { top: directory.clone(), directory, readers: OTHERS_READ }
    }

    /// Whether the file or directory at `path`, or a directory on the way, is private. A missing path is not.
    pub fn is_private(&self, path: &Path) -> bool {
        // Most sources are in the site, and resolving their links would double the time of a check.
        let real =
            if path.starts_with(&self.top) && !path.is_symlink() { Ok(path.into()) } else { path.canonicalize() };
        let Ok(real) = real else { return false };
        let mut steps = real.ancestors().take_while(|step| !self.directory.starts_with(step));
        steps.any(|step| step.metadata().is_ok_and(|entry| self.is_private_mode(step, entry.mode(), entry.is_dir())))
    }

    /// Whether this mode makes the entry at `path` private.
    pub fn is_private_mode(&self, path: &Path, mode: u32, is_directory: bool) -> bool {
        !admits(mode, is_directory, if path.starts_with(&self.top) { self.readers } else { OTHERS_READ })
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    /// Creates the entries in this order. A name that ends with a slash is a directory.
    fn scratch_with(entries: &[(&str, u32)]) -> tempfile::TempDir {
        let scratch = tempfile::tempdir().unwrap();
        for (name, mode) in entries {
            let path = scratch.path().join(name);
            if name.ends_with('/') { fs::create_dir_all(&path) } else { fs::write(&path, "") }.unwrap();
            fs::set_permissions(path, Permissions::from_mode(*mode)).unwrap();
        }
        scratch
    }

    #[test]
    fn a_file_in_a_closed_directory_is_not_world_readable() {
        let scratch = scratch_with(&[("closed/", 0o750), ("closed/file", 0o644)]);
        assert!(!is_world_readable(&scratch.path().join("closed/file")));
        assert!(!is_world_readable(&scratch.path().join("closed/new/file")));
        assert!(is_world_readable(Path::new("/etc/passwd")) && is_world_readable(Path::new("/etc/new/file")));
    }

    #[test]
    fn a_source_is_private_if_it_admits_fewer_users_than_the_graph() {
        for (graph, directory, source, is_private) in [
            (0o644, 0o755, 0o644, false),
            (0o644, 0o755, 0o640, true),
            (0o644, 0o700, 0o644, true),
            (0o640, 0o750, 0o640, false),
            (0o640, 0o750, 0o600, true),
            (0o600, 0o700, 0o600, false),
        ] {
            let entries = [("site/", 0o700), ("site/graph.yaml", graph), ("site/d/", directory), ("site/d/a", source)];
            let scratch = scratch_with(&entries);
            let access = SiteAccess::of_graph(&scratch.path().join("site/graph.yaml"));
            let found = access.is_private(&scratch.path().join("site/d/a"));
            assert_eq!(found, is_private, "graph {graph:o}, directory {directory:o}, source {source:o}");
        }
    }

    #[test]
    fn a_private_graph_does_not_excuse_a_file_of_the_host() {
        let scratch = scratch_with(&[("site/", 0o700), ("site/graph.yaml", 0o600)]);
        let access = SiteAccess::of_graph(&scratch.path().join("site/graph.yaml"));
        assert!(access.is_private_mode(Path::new("/etc/shadow"), 0o640, false));
        assert!(!access.is_private(Path::new("/etc/passwd")));
    }
}
