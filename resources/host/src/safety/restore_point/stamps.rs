//! Tells what a version has left at a path from what another program has written there since.
//!
//! The file `left` has a line after each repair. It is not synced: a path without a line counts as the work of another
//! program, and is kept.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use crate::system::files::{FileStamp, if_present};
use crate::system::hex::{hex, unhex};

pub(super) const STAMPS_FILE: &str = "left";

impl FileStamp {
    pub(super) fn to_line(self, path: &Path) -> String {
        format!("{} {} {} {}\n", self.size, self.modified.0, self.modified.1, hex(path.as_os_str().as_bytes()))
    }
}

/// The last stamp of each path.
pub(super) fn read_stamps(directory: &Path) -> io::Result<BTreeMap<PathBuf, FileStamp>> {
    let bytes = if_present(std::fs::read(directory.join(STAMPS_FILE)))?.unwrap_or_default();
    let parse = |line: &str| {
        let [size, seconds, nanos, path] = line.strip_suffix('\n')?.split(' ').collect::<Vec<_>>().try_into().ok()?;
        let stamp = FileStamp { size: size.parse().ok()?, modified: (seconds.parse().ok()?, nanos.parse().ok()?) };
        Some((OsString::from_vec(unhex(path)?).into(), stamp))
    };
    Ok(String::from_utf8_lossy(&bytes).split_inclusive('\n').filter_map(parse).collect())
}
