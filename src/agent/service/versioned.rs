//! Small files of the state directory that hold one value, with the version of their format.

use std::io::Write as _;
use std::path::Path;

use mgmt_base::failure::{Exit, Failure};
use mgmt_host::system::files::{Durability, create_private_directories, if_present, replace_file, sync_directory};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const FORMAT: u64 = 1;

/// The value stays undecoded until the version is known: a newer format may give it another form.
#[derive(Default, Deserialize)]
#[serde(default)]
struct VersionedFile {
    format_version: u64,
    value: Value,
}

/// Reads a versioned file with one value.
///
/// # Errors
/// It cannot be read, is damaged, or is too new.
pub fn load_versioned<T: DeserializeOwned>(path: &Path, remedy: &str) -> Result<Option<T>, Failure> {
    let Some(bytes) = if_present(std::fs::read(path)).map_err(|error| Failure::path("read", path, &error))? else {
        return Ok(None);
    };
    let damaged = |error: serde_json::Error| {
        Failure::new(Exit::Disk, format!("cannot read {}: {error}. {remedy}", path.display()))
    };
    let file: VersionedFile = serde_json::from_slice(&bytes).map_err(damaged)?;
    if file.format_version > FORMAT {
        return Err(Failure::too_new(path.display()));
    }
    serde_json::from_value(file.value).map(Some).map_err(damaged)
}

/// Writes a versioned file with one value, durably.
///
/// # Errors
/// It cannot be written.
pub fn save_versioned(path: &Path, value: &impl Serialize) -> Result<(), Failure> {
    let text = format!("{}\n", json!({"format_version": FORMAT, "value": value}));
    let write = || {
        if let Some(directory) = path.parent().filter(|directory| !directory.is_dir()) {
            create_private_directories(directory)?;
            directory.parent().map_or(Ok(()), sync_directory)?;
        }
        replace_file(path, 0o600, Durability::Durable, |file| file.write_all(text.as_bytes()))
    };
    write().map(drop).map_err(|error| Failure::path("write", path, &error))
}
