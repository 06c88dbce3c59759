//! The members of a managed directory that other resources of the graph own or use.
//!
//! Paths are compared by where they lead, so a member is found although another resource reaches it through a symbolic
//! link. This module must not know what happens to the members.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::Metadata;
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_host::system::paths::RealPaths;

use crate::kind::CopiedTree;
use crate::kinds::file::desired::FileSpec;
use crate::relations::resolved_paths::{ResolvedPaths, is_unit_directory};

/// Members of a directory, relative to it.
#[derive(Debug)]
pub(super) struct MembersOfOthers {
    /// The directory with all symbolic links resolved.
    real_root: PathBuf,
    /// Members whose type, contents and attributes another resource decides.
    owned: BTreeSet<PathBuf>,
    /// The source of the resource itself.
    own_source: Option<PathBuf>,
    /// Whether other resources copy trees into the directory, or into one above or below it.
    has_other_trees: bool,
    paused: BTreeSet<PathBuf>,
    /// Directories in which another resource, or the user who lives there, decides the owner and mode of all members.
    attributed: BTreeSet<PathBuf>,
    /// All members that a purge keeps.
    kept: BTreeSet<PathBuf>,
    /// Members that a purge keeps with everything below them.
    kept_trees: BTreeSet<PathBuf>,
    /// Homes of users, who own what is in them.
    homes: BTreeSet<PathBuf>,
    resolved: Arc<ResolvedPaths>,
    /// The lookups for the directory itself.
    real: RealPaths,
}

/// An entry that another resource copies to a member.
pub(super) struct OtherCopy<'a> {
    pub(super) tree: &'a CopiedTree,
    pub(super) source: PathBuf,
    pub(super) entry: Metadata,
    /// The depth of that resource's directory, compared with the depth of this one.
    pub(super) depth: std::cmp::Ordering,
}

/// The paths below `root`, relative to it. `after_root` has all paths that sort after it.
fn members<'p>(root: &Path, after_root: impl Iterator<Item = &'p PathBuf>) -> BTreeSet<PathBuf> {
    after_root.map_while(|path| path.strip_prefix(root).ok()).map(Path::to_path_buf).collect()
}

impl MembersOfOthers {
    /// Finds the members of the directory among the paths of the graph.
    pub(super) fn find(desired: &FileSpec, resolved: Arc<ResolvedPaths>) -> Self {
        let mut real = resolved.real.without_answers();
        let real_root = real.of_target(&desired.path);
        let after_root = (Bound::Excluded(&*real_root), Bound::Unbounded);
        let below = |paths: &BTreeSet<PathBuf>| members(&real_root, paths.range::<Path, _>(after_root));
        let (paused, homes) = (below(&resolved.paused), below(&resolved.homes));
        let owned = &below(&resolved.owned) | &paused;
        let attributed = &(&below(&resolved.attributed) | &paused) | &homes;
        let filled = members(&real_root, resolved.filled.range::<Path, _>(after_root).map(|it| it.0));
        let kept_trees = &(&below(&resolved.used) | &homes) | &(&owned | &filled);
        let links = &below(resolved.real.followed()) | &below(real.followed());
        let kept = &kept_trees | &links;
        let own_source = desired.copied_tree().map(|tree| tree.source);
        let mut trees_above = real_root.ancestors().filter_map(|above| resolved.filled.get(above)).flatten();
        let has_other_trees = !filled.is_empty() || trees_above.any(|tree| Some(&tree.source) != own_source.as_ref());
        Self {
            real_root,
            owned,
            own_source,
            has_other_trees,
            paused,
            attributed,
            kept,
            kept_trees,
            homes,
            resolved,
            real,
        }
    }

    /// Whether [`Self::find`] would find the same with these paths.
    pub(super) fn is_current(&self, resolved: &Arc<ResolvedPaths>) -> bool {
        Arc::ptr_eq(&self.resolved, resolved) && self.real.is_current()
    }

    /// Whether another resource decides the type, contents and attributes of a member.
    pub(super) fn own(&self, member: &Path) -> bool {
        self.owned.contains(member)
    }

    fn trees_at(&self, member: &Path) -> impl Iterator<Item = &CopiedTree> {
        let trees = if self.has_other_trees { self.resolved.filled.get(&self.real_root.join(member)) } else { None };
        trees.into_iter().flatten().map(|tree| &**tree)
    }

    /// Whether nothing may be copied into this directory: it is paused, or a purge keeps it equal to another source.
    pub(super) fn exclude_copies_in(&self, member: &Path) -> bool {
        self.paused.contains(member) || self.trees_at(member).any(|tree| tree.purges)
    }

    /// Whether another resource copies a tree with an owner or a mode into this directory.
    pub(super) fn copy_with_attributes_into(&self, member: &Path) -> bool {
        self.trees_at(member).any(|tree| tree.has_attributes())
    }

    /// What other resources copy to a member. A tree with `purge` excludes those of the directories above it.
    pub(super) fn copies_of(&self, member: &Path) -> Vec<OtherCopy<'_>> {
        let mut copies = Vec::new();
        if !self.has_other_trees {
            return copies;
        }
        let path = self.real_root.join(member);
        for (top, trees) in path.ancestors().skip(1).filter_map(|above| self.resolved.filled.get_key_value(above)) {
            let depth = top.as_os_str().len().cmp(&self.real_root.as_os_str().len());
            let rest = path.strip_prefix(top).expect("it is an ancestor");
            for tree in trees.iter().filter(|tree| depth.is_ne() || Some(&tree.source) != self.own_source.as_ref()) {
                let Some(source) = tree.source_of(rest) else { continue };
                copies.extend(source.symlink_metadata().map(|entry| OtherCopy { tree, source, entry, depth }));
            }
            if trees.iter().any(|tree| tree.purges) {
                break;
            }
        }
        copies
    }

    /// Whether another resource, or a user, decides the owner and mode of everything in this directory.
    pub(super) fn decide_attributes_in(&self, member: &Path) -> bool {
        self.attributed.contains(member)
    }

    /// Whether a member is the home of a user.
    pub(super) fn live_in(&self, member: &Path) -> bool {
        self.homes.contains(member)
    }

    /// Whether a purge keeps a member, or anything below it.
    pub(super) fn need(&self, member: &Path) -> bool {
        self.kept.range(member.to_path_buf()..).next().is_some_and(|kept| kept.starts_with(member))
            || !self.copies_of(member).is_empty()
    }

    /// Whether a purge keeps everything below a member.
    pub(super) fn need_all_of(&self, member: &Path) -> bool {
        self.kept_trees.contains(member)
    }

    /// Whether a member belongs to a systemd unit that a resource uses: a link that enables the unit or is another name
    /// of it, a directory for such links, or the directory of the unit's drop-ins.
    pub(super) fn need_for_unit(&self, member: &Path) -> bool {
        let path = self.real_root.join(member);
        let Some(directory) = path.parent() else { return false };
        let is_needed = |path: &Path| {
            let target = std::fs::read_link(path).ok();
            [Some(path), target.as_deref()]
                .into_iter()
                .flatten()
                .filter_map(Path::file_name)
                .any(|name| self.resolved.units.contains(name))
        };
        if is_link_directory(directory) {
            return is_needed(&path);
        }
        if self.has_drop_ins_of_unit(directory) {
            return true;
        }
        if !is_unit_directory(directory) {
            return false;
        }
        if is_link_directory(&path) {
            // A unit may be enabled between this check and the removal.
            return !self.resolved.units.is_empty();
        }
        is_needed(&path) || self.has_drop_ins_of_unit(&path)
    }

    /// Whether this directory contains the drop-ins of a unit that a resource uses.
    fn has_drop_ins_of_unit(&self, path: &Path) -> bool {
        let unit = path.file_name().and_then(|name| name.as_bytes().strip_suffix(b".d"));
        path.parent().is_some_and(is_unit_directory)
            && unit.is_some_and(|unit| self.resolved.units.contains(OsStr::from_bytes(unit)))
    }
}

/// Whether systemd reads links from this directory that make one unit start another.
fn is_link_directory(path: &Path) -> bool {
    let suffixes = [".wants", ".requires", ".upholds"];
    path.parent().is_some_and(is_unit_directory)
        && path.to_str().is_some_and(|path| suffixes.iter().any(|suffix| path.ends_with(suffix)))
}
