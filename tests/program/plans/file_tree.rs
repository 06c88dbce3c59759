//! Records everything about a file tree except access times. A plan must not change it.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// One entry: mode, owner, group, size, modification time, change time, inode, contents.
pub(crate) type RecordedEntry = (u32, u32, u32, u64, (i64, i64), (i64, i64), u64, Vec<u8>);

/// The tree below `root`, including `root`.
pub(crate) fn record_tree(root: &Path) -> BTreeMap<PathBuf, RecordedEntry> {
    let mut found = BTreeMap::new();
    let mut left = vec![root.to_path_buf()];
    while let Some(path) = left.pop() {
        // An ordinary user cannot inspect entries of a directory without search permission.
        let Ok(stat) = fs::symlink_metadata(&path) else { continue };
        let contents = if stat.is_file() {
            // Unreadable contents cannot be compared, but the times show a change.
            fs::read(&path).unwrap_or_default()
        } else if stat.is_symlink() {
            fs::read_link(&path).unwrap().into_os_string().into_encoded_bytes()
        } else {
            Vec::new()
        };
        if stat.is_dir() {
            left.extend(fs::read_dir(&path).into_iter().flatten().map(|entry| entry.unwrap().path()));
        }
        let times = ((stat.mtime(), stat.mtime_nsec()), (stat.ctime(), stat.ctime_nsec()));
        found.insert(path, (stat.mode(), stat.uid(), stat.gid(), stat.size(), times.0, times.1, stat.ino(), contents));
    }
    found
}
