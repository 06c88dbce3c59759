//! A bounded set of paths below a directory. Where it cannot be exact it covers more, never less. Pure.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::Path;

/// With more names than this, everything counts as touched. The kernel's queue holds as many events.
const NAMES_MAX: usize = 16_384;
/// A deeper path counts as all of its ancestor at this level. That bounds the recursion.
const LEVELS_MAX: usize = 64;

/// What may have changed at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Touch {
    /// The mode, owner, times or extended attributes of the entry, and nothing below it.
    Attributes,
    /// The entry, its contents, and everything below it.
    Whole,
}

/// Relative paths at which something may have changed, with the directories on the way to them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TouchedPaths {
    root: TouchedEntry,
    /// Includes names that a wholly touched directory has absorbed since.
    name_count: usize,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct TouchedEntry {
    is_whole: bool,
    members: BTreeMap<OsString, Self>,
}

impl TouchedEntry {
    const WHOLE: Self = Self { is_whole: true, members: BTreeMap::new() };
}

impl TouchedPaths {
    pub const fn everything() -> Self {
        Self { root: TouchedEntry::WHOLE, name_count: 0 }
    }

    pub const fn is_everything(&self) -> bool {
        self.root.is_whole
    }

    /// The empty path is the root.
    pub fn add(&mut self, path: &Path, touch: Touch) {
        let (mut entry, mut names) = (&mut self.root, path.iter());
        for name in names.by_ref().take(LEVELS_MAX) {
            if entry.is_whole {
                return;
            }
            entry = entry.members.entry(name.to_owned()).or_insert_with(|| {
                self.name_count += 1;
                TouchedEntry::default()
            });
        }
        if touch == Touch::Whole || names.next().is_some() {
            *entry = TouchedEntry::WHOLE;
        }
        if self.name_count > NAMES_MAX {
            *self = Self::everything();
        }
    }

    pub fn merge(&mut self, other: &Self) {
        self.merge_entry(Path::new(""), &other.root);
    }

    fn merge_entry(&mut self, path: &Path, entry: &TouchedEntry) {
        self.add(path, if entry.is_whole { Touch::Whole } else { Touch::Attributes });
        entry.members.iter().for_each(|(name, member)| self.merge_entry(&path.join(name), member));
    }

    /// The sorted names that have to be looked at in a touched directory; `None`: all of them.
    pub fn names_in(&self, directory: &Path) -> Option<Vec<&OsStr>> {
        let entry = directory.iter().try_fold(&self.root, |entry, name| entry.members.get(name))?;
        (!entry.is_whole).then(|| entry.members.keys().map(OsString::as_os_str).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beyond_its_limits_the_set_covers_more() {
        let mut touched = TouchedPaths::default();
        touched.add(Path::new(&"d/".repeat(LEVELS_MAX + 1)), Touch::Attributes);
        assert_eq!(touched.names_in(Path::new(&"d/".repeat(LEVELS_MAX - 1))).unwrap(), ["d"]);
        assert_eq!(touched.names_in(Path::new(&"d/".repeat(LEVELS_MAX))), None);
        (LEVELS_MAX..NAMES_MAX).for_each(|number| touched.add(Path::new(&number.to_string()), Touch::Whole));
        touched.add(Path::new("d/d"), Touch::Attributes);
        assert!(!touched.is_everything(), "a known name takes no room");
        let mut other = TouchedPaths::default();
        other.add(Path::new("one more"), Touch::Attributes);
        touched.merge(&other);
        assert_eq!(touched, TouchedPaths::everything());
    }
}
