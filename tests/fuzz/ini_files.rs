//! INI files, which other programs write.

use mgmt_resources::kinds::ini::examine;

/// Edits a file in several ways. A second round of edits must work on each result.
pub fn ini(bytes: &[u8]) {
    for version in examine(bytes) {
        assert_ne!(version, bytes, "an edit changes the file");
        assert!(!examine(&version).contains(&version), "an edited file has no edit that changes nothing");
    }
}

/// Only edits.
pub fn read_ini(bytes: &[u8]) -> Box<dyn FnOnce()> {
    // A file is edited as a list of lines, so its memory is no measure of wrong lengths.
    let bytes = bytes[..bytes.len().min(512)].to_vec();
    Box::new(move || drop(examine(&bytes)))
}
