//! Small private files that hold one value and are replaced as a whole.
//!
//! Each declares the version of its format, and what its damage means. Whatever its layout, a file is too new if it
//! begins with a JSON object whose `format_version` is higher. It is then neither read, replaced nor removed.

use std::fs;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{Durability, create_private_directories, ignore_missing, paths_in, replace_file, sync_directory};
use crate::system::text::without_mark;

/// Far above the largest file, the list of all resources.
const STATE_BYTES_MAX: u64 = 256 << 20;
/// Enough for the first line of the ledger of a site with some hundred files.
const HEAD_BYTES: u64 = 32 << 10;

/// The rule for a file that exists and cannot be decoded.
#[derive(Debug, Clone, Copy)]
pub enum Damage {
    /// It is an error, with this sentence as the remedy.
    Refuse(&'static str),
    /// The file counts as missing. A warning has this sentence as the consequence.
    Discard(&'static str),
}

/// Why a state file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error("cannot {operation} {}: {error}", path.display())]
    Io { operation: &'static str, path: PathBuf, error: io::Error },
    #[error("cannot read {}: {error}. {advice}", path.display())]
    Damaged { path: PathBuf, error: io::Error, advice: &'static str },
    #[error("{}: it was written by a newer mgmt", .0.display())]
    TooNew(PathBuf),
}

impl From<StateError> for io::Error {
    fn from(error: StateError) -> Self {
        match error {
            StateError::Io { error, .. } => error,
            other => Self::new(ErrorKind::InvalidData, other),
        }
    }
}

/// The JSON files in a directory, which may be missing.
///
/// # Errors
/// The directory cannot be read.
pub fn state_files_in(directory: &Path) -> io::Result<impl Iterator<Item = PathBuf> + use<>> {
    Ok(paths_in(directory)?.into_iter().filter(|path| path.extension().is_some_and(|extension| extension == "json")))
}

/// A file with a `T`.
#[derive(Debug)]
pub struct StateFile<T> {
    path: PathBuf,
    version: u32,
    on_damage: Damage,
    durability: Durability,
    decode: fn(&[u8]) -> io::Result<T>,
    encode: fn(&T, u32) -> io::Result<Vec<u8>>,
}

impl<T: Serialize + DeserializeOwned> StateFile<T> {
    /// A file with `{"format_version": VERSION, "value": VALUE}`. This is the layout for new files.
    pub fn new(path: PathBuf, version: u32, on_damage: Damage) -> Self {
        let decode = |bytes: &[u8]| {
            let value = serde_json::from_slice::<Map<String, Value>>(bytes)?.remove("value");
            Ok(serde_json::from_value(value.unwrap_or_default())?)
        };
        Self::with_layout(path, version, on_damage, decode, |value, version| {
            Ok(format!("{}\n", json!({"format_version": version, "value": serde_json::to_value(value)?})).into())
        })
    }

    /// A file that was released with only the JSON of its value. That is its version 1.
    pub fn bare(path: PathBuf, on_damage: Damage) -> Self {
        let decode = |bytes: &[u8]| Ok(serde_json::from_slice(bytes)?);
        Self::with_layout(path, 1, on_damage, decode, |value, _| Ok(serde_json::to_vec(value)?))
    }
}

impl<T> StateFile<T> {
    /// A file that was released with a layout of its own. `encode` is given the version.
    pub fn with_layout(
        path: PathBuf,
        version: u32,
        on_damage: Damage,
        decode: fn(&[u8]) -> io::Result<T>,
        encode: fn(&T, u32) -> io::Result<Vec<u8>>,
    ) -> Self {
        Self { path, version, on_damage, durability: Durability::Durable, decode, encode }
    }

    /// Writes are durable, unless this asks for less.
    #[must_use]
    pub fn durability(self, durability: Durability) -> Self {
        Self { durability, ..self }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The value, or `None` if the file is missing.
    ///
    /// # Errors
    /// It cannot be read, is too new, or has damage that it refuses.
    pub fn load(&self) -> Result<Option<T>, StateError> {
        let (Damage::Refuse(advice) | Damage::Discard(advice)) = self.on_damage;
        let decoded = match self.read() {
            Err(StateError::Io { error, .. }) if error.kind() == ErrorKind::InvalidData => Err(error),
            bytes => bytes?.map(|bytes| (self.decode)(without_mark(&bytes))).transpose(),
        };
        match decoded.map_err(|error| StateError::Damaged { path: self.path.clone(), error, advice }) {
            Err(error) if matches!(self.on_damage, Damage::Discard(_)) => {
                tracing::warn!("{error}");
                Ok(None)
            }
            result => result,
        }
    }

    /// For callers that must continue without the value: any error is a warning.
    pub fn load_or_warn(&self) -> Option<T> {
        self.load().inspect_err(|error| tracing::warn!("{error}")).ok().flatten()
    }

    /// Looks only at the version.
    ///
    /// # Errors
    /// The file is too new.
    pub fn refuse_newer(&self) -> Result<(), StateError> {
        if self.version_in_head().is_some_and(|version| version <= self.version.into()) {
            return Ok(());
        }
        match self.read() {
            Err(error @ StateError::TooNew(_)) => Err(error),
            _ => Ok(()),
        }
    }

    /// Spares each start from reading a long file that begins with a short object.
    fn version_in_head(&self) -> Option<u64> {
        let mut head = Vec::new();
        self.path.metadata().ok().filter(|file| file.len() > HEAD_BYTES)?;
        fs::File::open(&self.path).ok()?.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
        stated_version(&head)
    }

    /// Reads no more than it compares. False after any error.
    pub fn starts_with(&self, bytes: &[u8]) -> bool {
        let mut head = vec![0; bytes.len()];
        self.path.is_file()
            && fs::File::open(&self.path).and_then(|mut file| file.read_exact(&mut head)).is_ok()
            && head == bytes
    }

    /// The bytes that [`Self::save`] writes.
    ///
    /// # Errors
    /// The layout cannot hold the value.
    pub fn encode(&self, value: &T) -> Result<Vec<u8>, StateError> {
        (self.encode)(value, self.version).map_err(|error| self.failed("write", error))
    }

    /// Replaces the file, also a damaged one. Creates its directory.
    ///
    /// # Errors
    /// It cannot be written, or is too new.
    pub fn save(&self, value: &T) -> Result<(), StateError> {
        self.write(&self.encode(value)?)
    }

    /// Like [`Self::save`], but a file with this value stays.
    ///
    /// # Errors
    /// As for [`Self::save`].
    pub fn save_if_changed(&self, value: &T) -> Result<(), StateError> {
        let bytes = self.encode(value)?;
        if matches!(self.read(), Ok(Some(present)) if present == bytes) { Ok(()) } else { self.write(&bytes) }
    }

    /// Removes the file, if it is there. A power failure may bring it back.
    ///
    /// # Errors
    /// It cannot be removed, or is too new.
    pub fn remove(&self) -> Result<(), StateError> {
        self.refuse_newer()?;
        ignore_missing(fs::remove_file(&self.path)).map_err(|error| self.failed("remove", error))
    }

    fn read(&self) -> Result<Option<Vec<u8>>, StateError> {
        match super::read_regular(&self.path, STATE_BYTES_MAX).map_err(|error| self.failed("read", error))? {
            Some(bytes) if stated_version(&bytes) > Some(self.version.into()) => {
                Err(StateError::TooNew(self.path.clone()))
            }
            bytes => Ok(bytes),
        }
    }

    /// Like [`Self::save`], with the result of [`Self::encode`].
    ///
    /// # Errors
    /// As there.
    pub fn write(&self, bytes: &[u8]) -> Result<(), StateError> {
        self.refuse_newer()?;
        let write = || {
            if let Some(directory) = self.path.parent().filter(|directory| !directory.is_dir()) {
                create_private_directories(directory)?;
                directory.parent().filter(|_| self.durability == Durability::Durable).map_or(Ok(()), sync_directory)?;
            }
            replace_file(&self.path, 0o600, self.durability, |file| file.write_all(bytes))
        };
        write().map(drop).map_err(|error| self.failed("write", error))
    }

    fn failed(&self, operation: &'static str, error: io::Error) -> StateError {
        StateError::Io { operation, path: self.path.clone(), error }
    }
}

fn stated_version(bytes: &[u8]) -> Option<u64> {
    #[derive(Deserialize)]
    struct Stated {
        format_version: u64,
    }
    // Spares a long file without a version from being parsed twice.
    memchr::memmem::find(bytes, b"\"format_version\"")?;
    Some(Stated::deserialize(&mut serde_json::Deserializer::from_slice(without_mark(bytes))).ok()?.format_version)
}
