//! Backups of the store: saved from any running member, inspected, and restored into an empty mesh.
//!
//! ```text
//! {"mgmt":"backup","version":1,...}\n          header: one line of JSON, readable by people
//! length u32 | bytes                           chunks of the state, as in a snapshot; the last one has length 0
//! SHA-256 of everything above, 32 bytes        end of the file
//! ```
//!
//! A backup has no tokens, leases, locks or sessions (see [`mgmt_store::state::portable_state`]), and no keys or
//! certificates of hosts.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use mgmt_base::control::admin::BackupSummary;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::time::rfc3339_of_ms;
use mgmt_consensus::limits::SNAPSHOT_CHUNK_BYTES_MAX;
use mgmt_consensus::machine::FrozenState as _;
use mgmt_host::system::files::{Durability, replace_file};
use mgmt_store::command::DecodeError;
use mgmt_store::state::portable_state::{PortableState, StateCounts};
use mgmt_store::state::snapshot::{self, FrozenStore};
use mgmt_store::{Key, Keyspace, Space, StoreHandle, ValueBytes};

use crate::admin::recovery::{self, RecoveryError};
use crate::members::versions::SUPPORTED_LEVELS;

/// The file type in the header.
const MAGIC: &str = "backup";
/// The version that is written, and the highest one that can be read.
const VERSION: u32 = 1;
/// Size limit of the header line.
const HEADER_BYTES_MAX: usize = 4 << 10;
/// Size of the checksum.
const CHECKSUM_BYTES: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeader {
    /// `backup`.
    pub mgmt: String,
    /// The version of the format.
    pub version: u32,
    /// The cluster that was saved.
    pub cluster: String,
    /// The host that saved it.
    pub host: String,
    /// The revision of the saved state.
    pub revision: u64,
    /// The number of user keys.
    pub keys: u64,
    /// The number of entries in maps of hosts.
    pub maps: u64,
    /// The number of exported resources.
    pub exports: u64,
    /// The size of the state in the store.
    pub bytes: u64,
    /// The time of the backup, in milliseconds since 1970.
    pub unix_ms: u64,
}

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreReport {
    pub header: BackupHeader,
    /// The revision at which the mesh continues.
    pub first_revision: u64,
    /// The directory with the old files.
    pub old_files: PathBuf,
}

/// Why a backup cannot be saved, read or restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// A file cannot be read or written.
    #[error("cannot use {path}: {source}")]
    File {
        path: PathBuf,
        /// The system error.
        source: io::Error,
    },
    /// The file is damaged, or not a backup.
    #[error("{path} cannot be used: {why}")]
    Damaged {
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// The file was written by a newer program.
    #[error("{path} uses format version {version}, written by a newer mgmt: upgrade mgmt on this host")]
    Newer { path: PathBuf, version: u32 },
    /// The mesh contains data that the backup would replace.
    #[error("the mesh is not empty: {keys} keys, {maps} map entries and {exports} exports. Restore into a new mesh")]
    NotEmpty {
        /// The number of user keys.
        keys: u64,
        /// The number of entries in maps of hosts.
        maps: u64,
        /// The number of exported resources.
        exports: u64,
    },
    /// The backup has a feature level that this program does not support.
    #[error("{path} uses feature level {level}, which this mgmt does not support")]
    FeatureLevel {
        path: PathBuf,
        /// The feature level.
        level: u32,
    },
    /// The mesh has other members.
    #[error("the mesh has other members: {0}. Restore into a new mesh")]
    NotAlone(String),
    /// The state directory cannot be used.
    #[error(transparent)]
    State(#[from] RecoveryError),
    /// The state contains data that this program does not support.
    #[error("cannot use the state: {0}")]
    Decode(#[from] DecodeError),
}

/// Saves the local state of this member, which may be behind others; the header has its revision. The store keeps
/// applying commands meanwhile. Blocks on disk access. An existing file is replaced only if the new one is complete.
///
/// # Errors
/// [`BackupError`].
pub fn save(
    store: &StoreHandle,
    cluster: &str,
    host: &str,
    unix_ms: u64,
    path: &Path,
) -> Result<BackupHeader, BackupError> {
    let state = store.read(PortableState::from_state);
    let revision = state.revision();
    let keyspace = state.restore_at(revision)?;
    let StateCounts { keys, maps, exports } = StateCounts::from_state(&keyspace);
    let header = BackupHeader {
        mgmt: MAGIC.to_owned(),
        version: VERSION,
        cluster: cluster.to_owned(),
        host: host.to_owned(),
        revision: revision.0,
        keys,
        maps,
        exports,
        bytes: keyspace.bytes(),
        unix_ms,
    };
    replace_file(path, 0o600, Durability::Durable, |file| write_content(&header, &keyspace, file))
        .map_err(|source| BackupError::File { path: path.to_owned(), source })?;
    Ok(header)
}

fn write_content(header: &BackupHeader, keyspace: &Keyspace, file: &mut File) -> io::Result<()> {
    let mut writer = BufWriter::new(file);
    let mut checksum = Sha256::new();
    let mut write_hashed = |bytes: &[u8]| {
        checksum.update(bytes);
        writer.write_all(bytes)
    };
    let mut line = serde_json::to_vec(header).map_err(io::Error::other)?;
    line.push(b'\n');
    write_hashed(&line)?;
    let mut frozen = FrozenStore::new(keyspace);
    while let Some(chunk) = frozen.next_chunk() {
        write_hashed(&u32::try_from(chunk.len()).map_err(io::Error::other)?.to_le_bytes())?;
        write_hashed(&chunk)?;
    }
    write_hashed(&0_u32.to_le_bytes())?;
    writer.write_all(&checksum.finalize())?;
    writer.flush()
}

/// Reads the chunks of a backup and computes the checksum.
struct ChunkReader<R> {
    inner: R,
    checksum: Sha256,
    ended: bool,
}

impl<R: Read> ChunkReader<R> {
    fn read_hashed(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.inner.read_exact(&mut bytes)?;
        self.checksum.update(&bytes);
        Ok(bytes)
    }

    fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        let damaged = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why.to_owned());
        let length = self.read_hashed(4)?;
        let length = u32::from_le_bytes(length.as_slice().try_into().map_err(io::Error::other)?) as usize;
        if length > SNAPSHOT_CHUNK_BYTES_MAX {
            return Err(damaged("a chunk is too long"));
        }
        if length > 0 {
            return Ok(Some(self.read_hashed(length)?.into()));
        }
        let computed = self.checksum.clone().finalize();
        let mut stored = [0; CHECKSUM_BYTES];
        self.inner.read_exact(&mut stored)?;
        if stored != computed.as_slice() {
            return Err(damaged("its checksum is wrong"));
        }
        if self.inner.read(&mut [0])? != 0 {
            return Err(damaged("there is data after its end"));
        }
        Ok(None)
    }
}

impl<R: Read> Iterator for ChunkReader<R> {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let chunk = self.next_chunk().transpose();
        self.ended = !matches!(chunk, Some(Ok(_)));
        chunk
    }
}

/// Reads and checks a whole backup, and returns its header.
///
/// # Errors
/// [`BackupError`].
pub fn inspect(path: &Path) -> Result<BackupHeader, BackupError> {
    read_backup(path).map(|(header, _)| header)
}

/// The same, with the keys that start with a prefix.
///
/// # Errors
/// [`BackupError`].
pub fn read_keys(path: &Path, prefix: &str) -> Result<(BackupHeader, BTreeMap<Key, ValueBytes>), BackupError> {
    let (header, keyspace) = read_backup(path)?;
    let prefix = format!("{}{prefix}", Space::Keys.prefix());
    let keys = keyspace.prefix(&prefix).map(|(key, entry)| (key.clone(), entry.value.clone()));
    Ok((header, keys.collect()))
}

fn read_backup(path: &Path) -> Result<(BackupHeader, Keyspace), BackupError> {
    let damaged = |why: String| BackupError::Damaged { path: path.to_owned(), why };
    let read_error = |source: io::Error| match source.kind() {
        io::ErrorKind::InvalidData => damaged(source.to_string()),
        io::ErrorKind::UnexpectedEof => damaged("it is truncated".to_owned()),
        _ => BackupError::File { path: path.to_owned(), source },
    };
    let mut chunks = ChunkReader {
        inner: BufReader::new(File::open(path).map_err(read_error)?),
        checksum: Sha256::new(),
        ended: false,
    };
    let mut line = Vec::new();
    while line.last() != Some(&b'\n') {
        if line.len() == HEADER_BYTES_MAX {
            return Err(damaged("it is not a backup of a mesh".to_owned()));
        }
        line.extend(chunks.read_hashed(1).map_err(read_error)?);
    }
    let value: serde_json::Value =
        serde_json::from_slice(&line).map_err(|_| damaged("it is not a backup of a mesh".to_owned()))?;
    let version = value.get("version").and_then(serde_json::Value::as_u64).unwrap_or(0);
    if let Some(version) = u32::try_from(version).ok().filter(|version| *version > VERSION) {
        return Err(BackupError::Newer { path: path.to_owned(), version });
    }
    let header: BackupHeader =
        serde_json::from_value(value).map_err(|error| damaged(format!("invalid header: {error}")))?;
    if header.mgmt != MAGIC {
        return Err(damaged("it is not a backup of a mesh".to_owned()));
    }
    let keyspace = snapshot::restore(&mut chunks).map_err(read_error)?;
    let StateCounts { keys, maps, exports } = StateCounts::from_state(&keyspace);
    let counts = (keyspace.revision().0, keys, maps, exports);
    if counts != (header.revision, header.keys, header.maps, header.exports) {
        return Err(damaged("its header does not match its content".to_owned()));
    }
    Ok((header, keyspace))
}

/// Restores a backup into an empty mesh of one host. That host must be stopped, and the caller must hold the lock of
/// its state directory. The mesh keeps its cluster id, its CA and this host's certificate; certificates that this CA
/// has issued for other hosts remain valid, too. Tokens have to be created again. Revisions continue above those of the
/// backup and of the mesh.
///
/// # Errors
/// [`BackupError`]; nothing has changed then.
pub async fn restore(state_dir: &Path, path: &Path) -> Result<RestoreReport, BackupError> {
    let (header, keyspace) = read_backup(path)?;
    let level = keyspace.feature_level();
    if !SUPPORTED_LEVELS.includes(level) {
        return Err(BackupError::FeatureLevel { path: path.to_owned(), level });
    }
    let existing = recovery::read_existing_state(state_dir).await?;
    let own_name = existing.identity.host.clone();
    let (counts, other_hosts) = existing.machine.shared().read(|current| {
        let hosts = current.peers().map(|(host, _)| host.as_str().to_owned());
        (StateCounts::from_state(current), hosts.filter(|host| *host != own_name).collect::<Vec<_>>())
    });
    if !counts.is_empty() {
        let StateCounts { keys, maps, exports } = counts;
        return Err(BackupError::NotEmpty { keys, maps, exports });
    }
    if !other_hosts.is_empty() {
        return Err(BackupError::NotAlone(other_hosts.join(", ")));
    }
    let (first_revision, old_files) = recovery::replace_log(
        state_dir,
        &existing,
        PortableState::from_state(&keyspace),
        header.revision,
        recovery::NextMesh::Same,
    )
    .await?;
    Ok(RestoreReport { header, first_revision, old_files })
}

/// The header of a backup as output.
pub fn header_output(header: BackupHeader) -> BackupSummary {
    let BackupHeader { cluster, host, revision, keys, maps, exports, bytes, unix_ms, .. } = header;
    let at = rfc3339_of_ms(unix_ms);
    BackupSummary { cluster, host, revision, keys, maps, exports, bytes, at, goes_on_at: None, aside: None }
}

/// The message and the exit code for an error.
pub fn backup_failure(error: &BackupError) -> Failure {
    let exit = match error {
        BackupError::File { source, .. } => match source.kind() {
            std::io::ErrorKind::NotFound | std::io::ErrorKind::AlreadyExists => Exit::Usage,
            std::io::ErrorKind::Unsupported => Exit::Outdated,
            std::io::ErrorKind::PermissionDenied => Exit::NotAllowed,
            _ => Exit::Disk,
        },
        BackupError::Damaged { .. } => Exit::Failed,
        BackupError::Newer { .. } | BackupError::FeatureLevel { .. } => Exit::Outdated,
        BackupError::NotEmpty { .. } | BackupError::NotAlone(_) => Exit::CannotCreate,
        BackupError::State(RecoveryError::Salvage(_)) => Exit::Unavailable,
        BackupError::State(_) | BackupError::Decode(_) => Exit::Disk,
    };
    let hint = match exit {
        Exit::Unavailable => "; create a mesh first with `mgmt cluster init`",
        Exit::CannotCreate => ", or restore keys into this mesh with `mgmt kv restore`",
        _ => "",
    };
    Failure::new(exit, format!("{error}{hint}"))
}

#[cfg(test)]
mod tests;
