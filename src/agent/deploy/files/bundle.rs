//! The list of the files of a version, with their hashes and sizes.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::content_hash::ContentHash;

/// The size of all files of a version.
pub const BUNDLE_BYTES_MAX: u64 = 16 << 20;
/// Its files, links and directories.
pub const BUNDLE_ENTRIES_MAX: usize = 10_000;
/// The size of its list.
pub const BUNDLE_LIST_BYTES_MAX: u64 = 4 << 20;
/// The length of a path in it, and the number of its parts.
pub const BUNDLE_PATH_BYTES_MAX: usize = 1024;
/// See [`BUNDLE_PATH_BYTES_MAX`].
pub const BUNDLE_DEPTH_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum BundleEntry {
    File {
        /// The hash of its content.
        hash: ContentHash,
        size: u64,
        /// Whether its mode is 0755 instead of 0644.
        executable: bool,
    },
    /// A symbolic link with a relative target.
    Link(String),
    Directory,
}

/// The files of a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BundleList {
    /// The path of the graph file, or of a directory that ends in `.d`.
    pub graph: String,
    /// All entries, by their relative paths. The directory of each is an entry too.
    pub entries: BTreeMap<String, BundleEntry>,
    /// The modes of the files and directories that are more private than the graph. Only a site that is sent over SSH
    /// may have some.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub private_modes: BTreeMap<String, u32>,
}

impl BundleList {
    /// Parses a list. Unpacking it writes below one directory only.
    ///
    /// # Errors
    /// It is damaged, or beyond a limit.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let list: Self =
            serde_json::from_slice(bytes).map_err(|_| "the list of files is damaged, or needs a newer mgmt")?;
        let size = list.contents().fold(0_u64, |sum, (_, size)| sum.saturating_add(size));
        if list.entries.len() > BUNDLE_ENTRIES_MAX || size > BUNDLE_BYTES_MAX {
            return Err(format!(
                "a version is limited to {BUNDLE_ENTRIES_MAX} files and {} MiB",
                BUNDLE_BYTES_MAX >> 20
            ));
        }
        let is_valid = |(path, entry): &(&String, &BundleEntry)| {
            path.len() <= BUNDLE_PATH_BYTES_MAX
                && path.split('/').enumerate().all(|(depth, part)| {
                    depth < BUNDLE_DEPTH_MAX && !["", ".", ".."].contains(&part) && !part.contains('\0')
                })
                && path
                    .rsplit_once('/')
                    .is_none_or(|(parent, _)| list.entries.get(parent) == Some(&BundleEntry::Directory))
                && !matches!(entry, BundleEntry::Link(target) if !stays_inside(path, target))
        };
        match list.entries.iter().find(|entry| !is_valid(entry)) {
            Some((path, _)) => Err(format!("the path {path:.200?} is too long, or points outside the site")),
            None if !list.entries.contains_key(&list.graph) => Err("the list of files lacks the graph".to_owned()),
            None => Ok(list),
        }
    }

    /// The hash and the size of each file.
    pub fn contents(&self) -> impl Iterator<Item = (ContentHash, u64)> {
        self.entries.values().filter_map(|entry| match entry {
            BundleEntry::File { hash, size, .. } => Some((*hash, *size)),
            BundleEntry::Link(_) | BundleEntry::Directory => None,
        })
    }

    /// The paths that only one of two lists has, or that differ: `+` for this list alone, `-` for the other, `~` for both.
    pub fn changes_from<'l>(&'l self, old: Option<&'l Self>) -> BTreeMap<&'l str, char> {
        let is_file = |(_, entry): &(&String, &BundleEntry)| **entry != BundleEntry::Directory;
        let old_entries = old.into_iter().flat_map(|old| &old.entries).filter(is_file);
        let mut changes: BTreeMap<_, _> = old_entries.map(|(path, _)| (path.as_str(), '-')).collect();
        for (path, entry) in self.entries.iter().filter(is_file) {
            match old.and_then(|old| old.entries.get(path)) {
                Some(same) if same == entry => changes.remove(path.as_str()),
                other => changes.insert(path, if other.is_some() { '~' } else { '+' }),
            };
        }
        changes
    }
}

/// Whether the target of the link at `path` is inside. `..` may only come first: after another link it could lead anywhere.
pub(super) fn stays_inside(path: &str, target: &str) -> bool {
    let parts = || target.split('/').filter(|part| !["", "."].contains(part));
    let upwards = parts().take_while(|part| *part == "..").count();
    !target.is_empty()
        && !target.contains('\0')
        && Path::new(target).is_relative()
        && upwards <= path.matches('/').count()
        && parts().skip(upwards).all(|part| part != "..")
}
