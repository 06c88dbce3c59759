//! The units that repairs have reloaded, one on each line. The list of a restore point only says which were restarted.
//!
//! A restore point of 0.2.0 lacks the file. Any of its units may have been reloaded.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::system::files::if_present;

const RELOADS_FILE: &str = "reloaded";

/// Creates the file for a restore point without entries. The caller syncs the directory.
pub(super) fn begin(directory: &Path) -> io::Result<()> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(directory.join(RELOADS_FILE)).map(drop)
}

pub(super) fn record(directory: &Path, unit: &str) -> io::Result<()> {
    let Some(mut file) = if_present(OpenOptions::new().append(true).open(directory.join(RELOADS_FILE)))? else {
        return Ok(());
    };
    // A crash or a full disk may have left a part of a line.
    file.write_all(format!("\n{unit}\n").as_bytes())?;
    file.sync_data()
}

pub(super) fn may_have_reloaded(directory: &Path, unit: &str) -> io::Result<bool> {
    let text = if_present(std::fs::read_to_string(directory.join(RELOADS_FILE)))?;
    Ok(text.is_none_or(|text| text.lines().any(|line| line == unit)))
}
