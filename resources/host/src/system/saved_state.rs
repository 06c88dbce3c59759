//! State that resources keep across restarts: small records in the state directory, replaced atomically.
//!
//! A record is read whole or not at all. A record that is damaged or belongs to another name counts as missing.
//! This module must not know what a record means.

use std::io;
use std::path::PathBuf;

use crate::system::files::Durability;
use crate::system::files::state::{Damage, StateFile};

/// The longest record. Resources store a few paths and numbers; a longer record is a mistake of the caller.
pub const RECORD_BYTES_MAX: usize = 64 * 1024;

/// The longest name of a record. It is stored in the record's file, which stays bounded this way.
const NAME_BYTES_MAX: usize = 64 * 1024;

const MAGIC: &[u8; 8] = b"mgmtmem1";
/// Magic number, hash of the rest, length of the name.
const HEADER_BYTES: usize = 8 + 16 + 4;

/// The store of these records, by kind and name.
#[derive(Debug, Default)]
pub struct SavedState {
    directory: PathBuf,
}

impl SavedState {
    /// A store in `directory`, which the first write creates.
    pub fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    /// Returns the record of `name`, or `None` if it is missing or damaged.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn get(&self, kind: &str, name: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.file(kind, name).load()?.filter(|(stored_name, _)| stored_name == name).map(|(_, record)| record))
    }

    /// Replaces the record of `name`. After a crash, either the old or the new record is there, complete.
    ///
    /// # Errors
    /// The record is too long, or cannot be written.
    pub fn save(&self, kind: &str, name: &str, record: &[u8]) -> io::Result<()> {
        if record.len() > RECORD_BYTES_MAX || name.len() > NAME_BYTES_MAX {
            let message = format!("record too long: {} bytes, at most {RECORD_BYTES_MAX} are allowed", record.len());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        Ok(self.file(kind, name).save(&(name.to_owned(), record.to_vec()))?)
    }

    /// Removes the record of `name`, if there is one.
    ///
    /// # Errors
    /// The file cannot be removed.
    pub fn remove(&self, kind: &str, name: &str) -> io::Result<()> {
        Ok(self.file(kind, name).remove()?)
    }

    /// The file of a record, which also holds its name.
    pub fn file(&self, kind: &str, name: &str) -> StateFile<(String, Vec<u8>)> {
        let on_damage = Damage::Discard("The record is treated as missing");
        let decode = |bytes: &[u8]| decode(bytes).ok_or_else(|| io::Error::other("the resource record is damaged"));
        StateFile::with_layout(self.record_path(kind, name), 1, on_damage, decode, |(name, record), _| {
            Ok(encode(name, record))
        })
        .durability(Durability::Atomic)
    }

    /// The path of a record. Names may contain slashes and exceed the length of a file name, so a hash stands for the
    /// name.
    fn record_path(&self, kind: &str, name: &str) -> PathBuf {
        self.directory.join(format!("{kind}-{:032x}", hash(&[name.as_bytes()])))
    }
}

fn encode(name: &str, record: &[u8]) -> Vec<u8> {
    let length = u32::try_from(name.len()).expect("names are bounded by NAME_BYTES_MAX").to_le_bytes();
    let mut bytes = Vec::with_capacity(HEADER_BYTES + name.len() + record.len());
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&hash(&[&length, name.as_bytes(), record]).to_le_bytes());
    bytes.extend_from_slice(&length);
    bytes.extend_from_slice(name.as_bytes());
    bytes.extend_from_slice(record);
    bytes
}

/// Returns the name and the record, if the bytes are complete.
fn decode(bytes: &[u8]) -> Option<(String, Vec<u8>)> {
    let rest = bytes.strip_prefix(MAGIC.as_slice())?;
    let (checksum, rest) = rest.split_first_chunk::<16>()?;
    let (length, body) = rest.split_first_chunk::<4>()?;
    let (stored_name, record) = body.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    let is_intact = hash(&[length, body]) == u128::from_le_bytes(*checksum);
    is_intact.then(|| (String::from_utf8_lossy(stored_name).into_owned(), record.to_vec()))
}

/// FNV-1a with 128 bits. It is the same in every version and on every machine, unlike the standard library's hashers.
fn hash(parts: &[&[u8]]) -> u128 {
    const OFFSET: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
    let bytes = parts.iter().flat_map(|part| part.iter());
    bytes.fold(OFFSET, |sum, byte| (sum ^ u128::from(*byte)).wrapping_mul(PRIME))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::Path;

    use super::*;

    fn saved_state() -> (tempfile::TempDir, SavedState) {
        let directory = tempfile::tempdir().unwrap();
        let state = SavedState::new(directory.path().join("memory"));
        (directory, state)
    }

    #[test]
    fn records_are_saved_replaced_and_removed() {
        let (_directory, state) = saved_state();
        assert_eq!(state.get("exec-mtimes", "a/b").unwrap(), None);
        state.save("exec-mtimes", "a/b", b"one").unwrap();
        state.save("exec-mtimes", "a/b", b"two").unwrap();
        state.save("exec-mtimes", "c", b"").unwrap();
        assert_eq!(state.get("exec-mtimes", "a/b").unwrap().unwrap(), b"two");
        assert_eq!(state.get("exec-mtimes", "c").unwrap().unwrap(), b"");
        assert_eq!(state.get("other", "a/b").unwrap(), None);
        state.remove("exec-mtimes", "a/b").unwrap();
        state.remove("exec-mtimes", "a/b").unwrap();
        assert_eq!(state.get("exec-mtimes", "a/b").unwrap(), None);
    }

    #[test]
    fn files_are_private_and_no_temporary_file_is_left() {
        let (_directory, state) = saved_state();
        state.save("kind", "name", b"x").unwrap();
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&state.directory), 0o700);
        assert_eq!(mode(&state.record_path("kind", "name")), 0o600);
        assert_eq!(std::fs::read_dir(&state.directory).unwrap().count(), 1);
    }

    #[test]
    fn a_damaged_record_counts_as_missing() {
        let (_directory, state) = saved_state();
        state.save("kind", "name", b"record").unwrap();
        let path = state.record_path("kind", "name");
        let intact = std::fs::read(&path).unwrap();
        for at in 0..intact.len() {
            let mut damaged = intact.clone();
            damaged[at] ^= 1;
            std::fs::write(&path, &damaged).unwrap();
            assert_eq!(state.get("kind", "name").unwrap(), None, "byte {at}");
            std::fs::write(&path, &intact[..at]).unwrap();
            assert_eq!(state.get("kind", "name").unwrap(), None, "cut at {at}");
        }
    }

    #[test]
    fn a_record_of_another_name_counts_as_missing() {
        let (_directory, state) = saved_state();
        state.save("kind", "name", b"record").unwrap();
        std::fs::rename(state.record_path("kind", "name"), state.record_path("kind", "other")).unwrap();
        assert_eq!(state.get("kind", "other").unwrap(), None);
    }

    #[test]
    fn a_long_record_is_refused() {
        let (_directory, state) = saved_state();
        assert!(state.save("kind", "name", &vec![0; RECORD_BYTES_MAX]).is_ok());
        assert!(state.save("kind", "name", &vec![0; RECORD_BYTES_MAX + 1]).is_err());
    }
}
