//! Finds out which paths lead to the same place, by following the symbolic links of their directories.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use crate::system::paths::{remote_mounts, resolver};

/// The most symbolic links that one path may lead through, as in the kernel.
const LINKS_MAX: u32 = 40;

/// Resolves many paths of one moment, and looks up each directory once. Directories on remote mounts are not looked up,
/// because a dead server could block that for long.
#[derive(Debug, Default)]
pub struct RealPaths {
    /// Symbolic links that do not exist yet, but will.
    planned_links: Arc<BTreeMap<PathBuf, PathBuf>>,
    /// See [`RealPaths::for_managed_paths`].
    skips_untrusted_links: bool,
    /// Directories as written, with the links of their whole path resolved.
    known: HashMap<PathBuf, PathBuf>,
    /// All symbolic links that were followed.
    followed: BTreeSet<PathBuf>,
    /// The untrusted links that were not followed.
    refused: BTreeSet<PathBuf>,
    /// The last directory that had no link in its path.
    last_real: std::ffi::OsString,
}

impl RealPaths {
    /// Counts these links as existing.
    #[must_use]
    pub fn with_planned_links(planned_links: BTreeMap<PathBuf, PathBuf>) -> Self {
        Self { planned_links: Arc::new(planned_links), ..Self::default() }
    }

    /// Stops at the links that the resolver refuses, to tell where mgmt itself would write. Otherwise, all links are
    /// followed, which tells what other programs use.
    #[must_use]
    pub fn for_managed_paths(self) -> Self {
        Self { skips_untrusted_links: true, ..self }
    }

    /// Has the same planned links, and looks everything up again.
    #[must_use]
    pub fn without_answers(&self) -> Self {
        let Self { planned_links, skips_untrusted_links, .. } = self;
        Self {
            planned_links: Arc::clone(planned_links),
            skips_untrusted_links: *skips_untrusted_links,
            ..Self::default()
        }
    }

    /// All symbolic links that were followed so far.
    pub fn followed(&self) -> &BTreeSet<PathBuf> {
        &self.followed
    }

    /// The path with the symbolic links of its directories resolved, as far as these exist. Its last part is kept, also
    /// if it is a link. `path` has to be normalised.
    pub fn of_entry(&mut self, path: &Path) -> PathBuf {
        if self.is_in_last_real(path) {
            return path.to_path_buf();
        }
        match (path.parent(), path.file_name()) {
            (Some(parent), Some(name)) => {
                let real = self.of_target(parent);
                if real.as_os_str() == parent.as_os_str() {
                    real.as_os_str().clone_into(&mut self.last_real);
                }
                real.join(name)
            }
            _ => path.to_path_buf(),
        }
    }

    /// Whether [`Self::of_entry`] would return the path as it is.
    pub fn has_real_parent(&mut self, path: &Path) -> bool {
        self.is_in_last_real(path) || self.of_entry(path) == path
    }

    /// Most paths follow another member of their directory. Bytes are compared, because splitting dominates the cost.
    fn is_in_last_real(&self, path: &Path) -> bool {
        let rest = path.as_os_str().as_encoded_bytes().strip_prefix(self.last_real.as_encoded_bytes());
        matches!(rest, Some([b'/', name @ ..]) if !matches!(name, b"" | b"." | b"..") && !name.contains(&b'/'))
    }

    /// Like [`Self::of_entry`], but the last part is followed as well.
    pub fn of_target(&mut self, path: &Path) -> PathBuf {
        if let Some(real) = self.known.get(path) {
            return real.clone();
        }
        let entry = self.of_entry(path);
        let real = self.follow(entry, &mut LINKS_MAX.clone());
        self.known.insert(path.to_path_buf(), real.clone());
        real
    }

    /// Whether all answers so far would be the same now.
    pub fn is_current(&self) -> bool {
        let mut now = self.without_answers();
        self.known.iter().all(|(path, real)| now.of_target(path) == *real) && now.followed == self.followed
    }

    /// Whether a path that this has returned leads through a link that was not followed.
    pub fn is_behind_refused_link(&self, real: &Path) -> bool {
        self.refused.iter().any(|link| real != link && real.starts_with(link))
    }

    fn read_link(&mut self, entry: &Path) -> Option<PathBuf> {
        let text = std::fs::read_link(entry).ok()?;
        let text = if self.skips_untrusted_links { resolver::read_link(entry) } else { Some(text) };
        self.refused.extend(text.is_none().then(|| entry.to_owned()));
        text
    }

    /// Follows `entry`, whose directories contain no links, if it is a link itself.
    fn follow(&mut self, entry: PathBuf, links_left: &mut u32) -> PathBuf {
        if *links_left == 0 || remote_mounts::is_remote(&entry) {
            return entry;
        }
        let planned = self.planned_links.get(&entry).cloned();
        let Some(target) = planned.or_else(|| self.read_link(&entry)) else { return entry };
        *links_left -= 1;
        let mut real = entry.parent().map(Path::to_path_buf).unwrap_or_default();
        self.followed.insert(entry);
        for part in target.components() {
            match part {
                Component::RootDir => real = PathBuf::from("/"),
                Component::ParentDir => {
                    real.pop();
                }
                Component::Normal(name) => real = self.follow(real.join(name), links_left),
                Component::CurDir | Component::Prefix(_) => {}
            }
        }
        real
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_are_followed_as_far_as_they_exist() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().canonicalize().unwrap();
        std::fs::create_dir_all(root.join("v1/sub")).unwrap();
        symlink("v1", root.join("data")).unwrap();
        symlink("data/sub", root.join("short")).unwrap();
        symlink("../short/missing", root.join("v1/up")).unwrap();
        symlink("loop", root.join("loop")).unwrap();
        let planned = BTreeMap::from([(root.join("soon"), PathBuf::from("short/.."))]);
        let mut paths = RealPaths::with_planned_links(planned);
        let mut real = |path: &str| {
            let path = root.join(path);
            let shown = |path: PathBuf| path.strip_prefix(&root).unwrap().to_str().unwrap().to_owned();
            (shown(paths.of_entry(&path)), shown(paths.of_target(&path)))
        };
        let both = |entry: &str, target: &str| (entry.to_owned(), target.to_owned());
        assert_eq!(real("short"), both("short", "v1/sub"));
        assert_eq!(real("short/a/b"), both("v1/sub/a/b", "v1/sub/a/b"));
        assert_eq!(real("data/up/x"), both("v1/sub/missing/x", "v1/sub/missing/x"));
        assert_eq!(real("soon/x"), both("v1/x", "v1/x"));
        assert_eq!(real("loop/x").0, "loop/x");
        assert_eq!(real("nothing/x").0, "nothing/x");
        let followed: Vec<_> = paths.followed().iter().map(|path| path.strip_prefix(&root).unwrap()).collect();
        assert_eq!(followed, ["data", "loop", "short", "soon", "v1/up"].map(Path::new));
    }
}
