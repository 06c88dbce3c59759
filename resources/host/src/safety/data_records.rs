//! Remembers which objects with data, such as databases, existed on this host, and which of them were recreated empty.
//!
//! Each object has a file in `data/`, so that another process can list and confirm a loss.

use std::io;
use std::path::{Path, PathBuf};

use mgmt_engine::Clock;
use serde::{Deserialize, Serialize};

use crate::system::checksum::short_digest;
use crate::system::files::state::{Damage, StateError, StateFile, state_files_in};

const EXTENSION: &str = "json";

/// An object that existed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataRecord {
    /// Its name in the ledger, which survives a rename of the resource.
    pub object: String,
    /// The resource that declares it, as `kind[name]`.
    pub resource: String,
    /// When it was first found missing, in seconds since 1970. `None` if there is no unconfirmed loss.
    pub missing_at: Option<i64>,
}

impl DataRecord {
    pub fn file(path: PathBuf) -> StateFile<Self> {
        let advice = "The file records that a database or similar object existed. Check its data, then delete the file";
        StateFile::new(path, 1, Damage::Refuse(advice))
    }

    /// The record after the object was found missing. It keeps the earliest time, because later backups may be empty.
    #[must_use]
    pub fn found_missing(self) -> Self {
        let now = jiff::Timestamp::try_from(Clock::wall()).unwrap_or_default();
        Self { missing_at: self.missing_at.or(Some(now.as_second())), ..self }
    }

    /// The unconfirmed loss, as a fragment that follows the resource.
    pub fn loss(&self) -> Option<String> {
        let time = jiff::Timestamp::from_second(self.missing_at?).unwrap_or_default();
        Some(format!("was found missing at {time} and recreated empty"))
    }
}

/// The records in one state directory.
#[derive(Debug)]
pub struct DataRecords {
    directory: PathBuf,
}

impl DataRecords {
    pub fn in_directory(state_directory: &Path) -> Self {
        Self { directory: state_directory.join("data") }
    }

    fn file(&self, object: &str) -> StateFile<DataRecord> {
        DataRecord::file(self.directory.join(short_digest(object.as_bytes())).with_extension(EXTENSION))
    }

    fn files(&self) -> io::Result<impl Iterator<Item = StateFile<DataRecord>>> {
        Ok(state_files_in(&self.directory)?.map(DataRecord::file))
    }

    /// `None` if the object is not known to have existed.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn get(&self, object: &str) -> Result<Option<DataRecord>, StateError> {
        self.file(object).load()
    }

    /// # Errors
    /// The record cannot be written.
    pub fn save(&self, record: &DataRecord) -> Result<(), StateError> {
        self.file(&record.object).save(record)
    }

    /// Makes the next creation of the object count as its first.
    ///
    /// # Errors
    /// The record cannot be removed.
    pub fn forget(&self, object: &str) -> Result<(), StateError> {
        let file = self.file(object);
        if file.path().exists() { file.remove() } else { Ok(()) }
    }

    /// Ends the warning about a loss.
    ///
    /// # Errors
    /// The record cannot be written.
    pub fn confirm(&self, record: &DataRecord) -> Result<(), StateError> {
        self.save(&DataRecord { missing_at: None, ..record.clone() })
    }

    /// # Errors
    /// A record cannot be read.
    pub fn all(&self) -> io::Result<Vec<DataRecord>> {
        Ok(self.files()?.filter_map(|file| file.load().transpose()).collect::<Result<_, _>>()?)
    }

    /// # Errors
    /// A record is too new.
    pub fn refuse_newer(&self) -> Result<(), StateError> {
        self.files().into_iter().flatten().try_for_each(|file| file.refuse_newer())
    }
}
