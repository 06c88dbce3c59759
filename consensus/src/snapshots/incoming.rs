//! Receives a snapshot: pieces of the sender's file, in order. An interrupted transfer can continue.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::disk::{Disk as _, DiskFile as _};
use crate::platform::Platform;
use crate::snapshots::{SnapshotFile, SnapshotStore, file};
use crate::types::SnapshotMeta;

/// A snapshot that is being received. There is at most one; a new one replaces it.
pub struct IncomingSnapshot<G: Platform> {
    snapshots: SnapshotStore<G>,
    meta: SnapshotMeta,
    bytes: u64,
    file: super::PlatformFile<G>,
    received: u64,
}

impl<G: Platform> IncomingSnapshot<G> {
    /// Starts to receive a file of `bytes` bytes that claims to cover `meta`.
    ///
    /// # Errors
    /// `FileTooLarge` above `bytes_max`, or an error from the disk.
    pub fn begin(snapshots: &SnapshotStore<G>, meta: SnapshotMeta, bytes: u64, bytes_max: u64) -> io::Result<Self> {
        if bytes > bytes_max {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("a snapshot of {bytes} bytes")));
        }
        let temporary = snapshots.path(INCOMING_FILE);
        snapshots.disk.remove(&temporary)?;
        let file = snapshots.disk.create(&temporary, 0)?;
        Ok(Self { snapshots: snapshots.clone(), meta, bytes, file, received: 0 })
    }

    /// Whether this is the snapshot that is being offered, so that the transfer can continue.
    #[must_use]
    pub fn matches_offer(&self, meta: &SnapshotMeta, bytes: u64) -> bool {
        self.meta == *meta && self.bytes == bytes
    }

    /// How many bytes received been received. The next piece must start at this offset.
    #[must_use]
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Stores a piece. It is ignored if it does not start at the end of the received part.
    ///
    /// # Errors
    /// An error from the disk.
    pub fn write_piece(&mut self, offset: u64, piece: &Bytes) -> io::Result<()> {
        if offset == self.received && self.received + piece.len() as u64 <= self.bytes {
            self.file.write_at(piece, offset)?;
            self.received += piece.len() as u64;
        }
        Ok(())
    }

    /// Verifies the file and gives it its final name. The snapshot is durable when this returns.
    ///
    /// # Errors
    /// `InvalidData` if the file is damaged or does not cover what the sender said; it is then removed. Or an error
    /// from the disk.
    pub async fn finish(self) -> io::Result<SnapshotFile<G::Disk>> {
        let done = G::run_blocking("mgmt-snapshot", self.finish_here());
        done.await.unwrap_or_else(|| Err(io::Error::other("verifying the snapshot panicked")))
    }

    async fn finish_here(self) -> io::Result<SnapshotFile<G::Disk>> {
        let file = Arc::new(self.file);
        let verified = file::verify_snapshot::<G::Disk>(&file, self.bytes).and_then(|meta| {
            let same = meta == self.meta;
            let other = || io::Error::new(io::ErrorKind::InvalidData, "it does not cover what the sender said");
            if same { Ok(()) } else { Err(other()) }
        });
        let file = Arc::into_inner(file).expect("the verification has dropped its handle");
        match verified {
            Ok(()) => self.snapshots.finish(file, &self.snapshots.path(INCOMING_FILE), self.meta).await,
            Err(error) => {
                self.snapshots.disk.remove(&self.snapshots.path(INCOMING_FILE))?;
                Err(error)
            }
        }
    }
}

/// The temporary name until the file is complete.
const INCOMING_FILE: &str = "incoming.part";
