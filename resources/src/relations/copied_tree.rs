//! The directory whose members a resource copies.

use std::path::{Path, PathBuf};

use super::ignored_members::IgnoredMembers;

/// A source, and how it is copied into the directory that its resource owns.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopiedTree {
    pub source: PathBuf,
    pub(crate) ignore: IgnoredMembers,
    pub(crate) depth: Option<u64>,
    /// Whether the resource removes the entries that no source has.
    pub(crate) purges: bool,
    pub(crate) attributes: TreeAttributes,
}

/// How far the owner, group and mode of a copied tree reach.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TreeAttributes {
    #[default]
    None,
    Copies,
    /// It has `directory_mode`.
    CopiesAndDirectories,
    AllEntries,
}

impl CopiedTree {
    pub(crate) fn has_attributes(&self) -> bool {
        self.attributes != TreeAttributes::None
    }

    /// Of two trees with one destination, the one that declares more is copied first. It decides the owner and mode of
    /// the entries that both have.
    pub fn precedes(&self, other: &Self) -> bool {
        (other.attributes, &self.source) < (self.attributes, &other.source)
    }

    /// The entry of the source that is copied to `member`, a path relative to the destination. It may not exist.
    pub(crate) fn source_of(&self, member: &Path) -> Option<PathBuf> {
        let is_ignored = |path: &Path| {
            path.parent().zip(path.file_name()).is_some_and(|(directory, name)| self.ignore.contains(directory, name))
        };
        let is_too_deep = self.depth.is_some_and(|depth| member.iter().count() as u64 > depth);
        (!is_too_deep && !member.ancestors().any(is_ignored)).then(|| self.source.join(member))
    }
}
