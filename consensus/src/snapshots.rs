//! Snapshots as files. A snapshot gets its final name only when it is complete, and is verified before it is used.
//!
//! A file consists of a header that says what it covers, chunks of the state machine's own bytes, and a trailer. The
//! checksum of each chunk continues that of the chunk before, which detects damaged, missing, repeated and reordered
//! chunks. File names contain the index and term that the snapshot covers. Two snapshots are kept: the newest, and the
//! one before it in case the newest is damaged.
//!
//! A file is written under a temporary name, synced and renamed, and then the folder is synced. Temporary files that
//! are found at the start are incomplete, and are removed.

mod file;
pub(crate) mod incoming;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;

use crate::disk::{Disk, DiskFile};
use crate::machine::FrozenState;
use crate::platform::Platform;
use crate::types::{LogId, SnapshotMeta};

pub use file::SnapshotChunks;
pub use incoming::IncomingSnapshot;

/// The folder of the snapshots.
const FOLDER: &str = "snapshots";
/// The folder of the snapshots of an attached host.
pub const ATTACHED_FOLDER: &str = "attached";
/// How many complete snapshots are kept.
const SNAPSHOTS_KEPT: usize = 2;

/// A complete and verified snapshot.
pub struct SnapshotFile<D: Disk> {
    file: Arc<D::File>,
    name: String,
    meta: SnapshotMeta,
    bytes: u64,
}

impl<D: Disk> Clone for SnapshotFile<D> {
    fn clone(&self) -> Self {
        Self { file: self.file.clone(), name: self.name.clone(), meta: self.meta.clone(), bytes: self.bytes }
    }
}

impl<D: Disk> fmt::Debug for SnapshotFile<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({} bytes)", self.name, self.bytes)
    }
}

impl<D: Disk> SnapshotFile<D> {
    /// The log id and the membership that it covers.
    #[must_use]
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// The size of the file.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The bytes of the state machine. Each chunk is verified again.
    #[must_use]
    pub fn chunks(&self) -> SnapshotChunks<D> {
        SnapshotChunks::of(self.file.clone(), self.bytes)
    }

    /// Part of the file, to send it to another member. Shorter than `bytes` at the end of the file.
    ///
    /// # Errors
    /// An error from the disk.
    pub fn read_piece(&self, offset: u64, bytes: usize) -> io::Result<Bytes> {
        let mut buffer = vec![0; bytes];
        let read = self.file.read_at(&mut buffer, offset)?;
        buffer.truncate(read);
        Ok(buffer.into())
    }
}

/// Why there is no usable snapshot.
#[derive(Debug, thiserror::Error)]
pub enum UnusableSnapshot {
    /// The log starts later than any usable snapshot ends.
    #[error("no usable snapshot reaches log index {needed}; {}", SnapshotProblems(damaged))]
    Missing {
        /// The last purged index of the log.
        needed: u64,
        /// The snapshots that cannot be used, and why.
        damaged: Vec<String>,
    },
    #[error(transparent)]
    Disk(#[from] io::Error),
}

struct SnapshotProblems<'a>(&'a [String]);

impl fmt::Display for SnapshotProblems<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { f.write_str("there is none") } else { f.write_str(&self.0.join("; ")) }
    }
}

/// The snapshots on a disk.
pub struct SnapshotStore<G: Platform> {
    folder: &'static str,
    disk: G::Disk,
}

impl<G: Platform> Clone for SnapshotStore<G> {
    fn clone(&self) -> Self {
        Self { folder: self.folder, disk: self.disk.clone() }
    }
}

impl<G: Platform> SnapshotStore<G> {
    /// The snapshots on this disk.
    pub fn new(disk: G::Disk) -> Self {
        Self { folder: FOLDER, disk }
    }

    /// The snapshots of an attached host. They are kept apart, because a member must not start from a feeder's data.
    pub(crate) fn attached(disk: G::Disk) -> Self {
        Self { folder: ATTACHED_FOLDER, disk }
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.folder)
    }

    /// Whether the disk is known to be too full for a snapshot of this size.
    pub(crate) fn lacks_room_for(&self, bytes: u64) -> bool {
        self.disk.free_bytes().is_ok_and(|free| free < bytes)
    }

    /// Deletes all snapshots.
    pub(crate) async fn discard(&self) -> io::Result<()> {
        crate::disk::empty_folder(&self.disk, self.folder).await
    }

    /// The newest usable snapshot, verified completely. `None` if there is none and the log is not purged. Also removes
    /// incomplete files.
    ///
    /// # Errors
    /// [`UnusableSnapshot::Missing`] if no usable snapshot covers the purged part of the log: this replica has lost
    /// state.
    pub fn newest(&self, purged: Option<&LogId>) -> Result<Option<SnapshotFile<G::Disk>>, UnusableSnapshot> {
        let mut damaged = Vec::new();
        let mut unreadable = None;
        for name in self.disk.list(self.folder)?.iter().rev() {
            if !is_finished(name) {
                self.disk.remove(&self.path(name))?;
                continue;
            }
            let covers = |snapshot: &SnapshotFile<G::Disk>| snapshot.meta.last_log_id.as_ref() >= purged;
            match self.open(name) {
                Ok(snapshot) if covers(&snapshot) => return Ok(Some(snapshot)),
                Ok(_) => damaged.push(format!("{name} is older")),
                Err(error) => {
                    tracing::error!(snapshot = name, %error, "cannot use a snapshot; trying the previous snapshot");
                    match error.kind() {
                        io::ErrorKind::InvalidData => damaged.push(format!("{name}: {error}")),
                        kind => unreadable = Some(io::Error::new(kind, format!("cannot read {name}: {error}"))),
                    }
                }
            }
        }
        match purged {
            Some(_) if let Some(error) = unreadable => Err(error.into()),
            Some(purged) => Err(UnusableSnapshot::Missing { needed: purged.index, damaged }),
            None => Ok(None),
        }
    }

    /// Moves all snapshots into another folder. Used when they belong to a former identity.
    ///
    /// # Errors
    /// An error from the disk.
    pub async fn archive(&self, folder: &str) -> io::Result<()> {
        for name in self.disk.list(self.folder)? {
            self.disk.rename(&self.path(&name), &format!("{folder}/{name}"))?;
        }
        self.disk.sync_folder(folder).await?;
        self.disk.sync_folder(self.folder).await
    }

    /// Opens a complete snapshot and verifies all of it.
    ///
    /// # Errors
    /// `InvalidData` if it is damaged, or an error from the disk.
    fn open(&self, name: &str) -> io::Result<SnapshotFile<G::Disk>> {
        let file = Arc::new(self.disk.open(&self.path(name))?);
        let bytes = file.size()?;
        let meta = file::verify_snapshot::<G::Disk>(&file, bytes)?;
        Ok(SnapshotFile { file, name: name.to_owned(), meta, bytes })
    }

    /// Writes a frozen state in a task of its own. The snapshot is durable when this returns.
    ///
    /// # Errors
    /// An error from the disk. No file is left in that case.
    pub async fn write(&self, meta: SnapshotMeta, frozen: impl FrozenState) -> io::Result<SnapshotFile<G::Disk>> {
        let own = self.clone();
        let written = G::run_blocking("mgmt-snapshot", async move { own.write_here(meta, frozen).await });
        written.await.unwrap_or_else(|| Err(io::Error::other("writing the snapshot panicked")))
    }

    async fn write_here(&self, meta: SnapshotMeta, mut frozen: impl FrozenState) -> io::Result<SnapshotFile<G::Disk>> {
        let temporary = self.path("new.part");
        self.disk.remove(&temporary)?;
        let file = self.disk.create(&temporary, 0)?;
        let written = match file::write_snapshot::<G::Disk>(&file, &meta, &mut frozen) {
            Ok(()) => self.finish(file, &temporary, meta).await,
            Err(error) => Err(error),
        };
        if written.is_err() {
            self.disk.remove(&temporary)?;
        }
        written
    }

    /// Gives a complete file its final name, and removes snapshots that are no longer kept.
    async fn finish(
        &self,
        file: PlatformFile<G>,
        temporary: &str,
        meta: SnapshotMeta,
    ) -> io::Result<SnapshotFile<G::Disk>> {
        file.sync().await?;
        let name = snapshot_name(meta.last_log_id.as_ref());
        self.disk.rename(temporary, &self.path(&name))?;
        self.disk.sync_folder(self.folder).await?;
        self.disk.sync_folder("").await?;
        let finished: Vec<_> = self.disk.list(self.folder)?.into_iter().filter(|name| is_finished(name)).collect();
        for old in finished.iter().rev().skip(SNAPSHOTS_KEPT) {
            self.disk.remove(&self.path(old))?;
        }
        let bytes = file.size()?;
        Ok(SnapshotFile { file: Arc::new(file), name, meta, bytes })
    }
}

/// Describes a snapshot that a newer version has written, if there is one. Reads only headers.
pub(crate) fn find_newer_snapshot<D: Disk>(disk: &D) -> io::Result<Option<String>> {
    let mut names = Vec::new();
    for folder in [FOLDER, ATTACHED_FOLDER] {
        names.extend(disk.list(folder)?.iter().filter(|name| is_finished(name)).map(|name| format!("{folder}/{name}")));
    }
    for name in names {
        let file = disk.open(&name)?;
        let bytes = file.size()?;
        if let Err(error) = SnapshotChunks::<D>::of(Arc::new(file), bytes).meta()
            && error.kind() == io::ErrorKind::Unsupported
        {
            return Ok(Some(format!("{name} has {error}")));
        }
    }
    Ok(None)
}

/// The file type of the platform's disk.
type PlatformFile<G> = <<G as Platform>::Disk as Disk>::File;

/// The name for a snapshot. Names sort in the order of what they cover.
fn snapshot_name(last: Option<&LogId>) -> String {
    let (index, term) = last.map_or((0, 0), |id| (id.index, id.committed_leader_id().term));
    format!("{index:020}-{term:020}.snapshot")
}

fn is_finished(name: &str) -> bool {
    name.ends_with(".snapshot")
}
