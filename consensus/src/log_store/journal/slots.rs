//! Creates the files of a journal. A file gets its final name only when it is complete.

use std::future::Future;
use std::io;
use std::pin::Pin;

use openraft::AsyncRuntime as _;
use rand::Rng as _;

use crate::disk::{Disk, DiskFile};
use crate::identity::Incarnation;
use crate::log_store::fault::LogFault;
use crate::log_store::journal::recover::{JournalDamage, LogOpenError};
use crate::log_store::journal::segment;
use crate::platform::Platform;

/// Deletes the reserve, to make space for what must still be written. Returns whether there was one.
pub(super) fn delete_reserve<D: Disk>(disk: &D) -> io::Result<bool> {
    let there = disk.list("")?.iter().any(|name| name == RESERVE);
    if there {
        disk.remove(RESERVE)?;
    }
    Ok(there)
}

/// The folder of the journal.
pub(in crate::log_store) const FOLDER: &str = "journal";
/// The file that reserves space. It is deleted when the disk is full.
pub(super) const RESERVE: &str = "reserve";
/// The temporary name of a slot while it is created.
const TEMPORARY_SLOT: &str = "journal/new";
/// This file exists while a journal is moved aside. The files left in the folder are then no complete journal.
const QUARANTINE_MARKER: &str = "journal/condemned";
/// Zeros are written in pieces of this size with a sync after each, so that other syncs are not delayed for long.
const ZEROS_BYTES: usize = 1 << 20;

/// The paths of all slots.
pub(super) fn slot_paths<D: Disk>(disk: &D) -> Result<Vec<String>, LogOpenError> {
    let names = disk.list(FOLDER).map_err(LogOpenError::disk(FOLDER))?;
    let names: Vec<_> = names.into_iter().map(|name| format!("{FOLDER}/{name}")).collect();
    if names.iter().any(|name| name == QUARANTINE_MARKER) {
        let why = "moving a damaged journal aside was interrupted".to_owned();
        return Err(JournalDamage { file: QUARANTINE_MARKER.to_owned(), offset: 0, reason: why }.into());
    }
    Ok(names.into_iter().filter(|name| name != TEMPORARY_SLOT).collect())
}

/// The folders into which journals are moved, numbered from 1.
#[must_use]
pub fn quarantine_folder(number: u32) -> String {
    format!("damaged-{number}")
}

/// Moves a damaged journal to a folder of its own for later analysis, and returns the folder's name. Nothing is
/// deleted. The index is rebuilt later, from the next journal. The log must not be open: call
/// [`LogStore::stop`](crate::log_store::LogStore::stop) first.
///
/// # Errors
/// An error from the disk. A journal that was partly moved cannot be opened.
pub async fn quarantine<D: Disk>(disk: &D) -> io::Result<String> {
    match disk.create(QUARANTINE_MARKER, 0) {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error),
    }
    disk.sync_folder(FOLDER).await?;
    disk.sync_folder("").await?;
    let mut free = None;
    for number in 1_u32.. {
        let folder = quarantine_folder(number);
        if disk.list(&folder)?.is_empty() {
            free = Some(folder);
            break;
        }
    }
    let folder = free.ok_or_else(|| io::Error::other("there is no free folder name for the damaged journal"))?;
    for name in disk.list(FOLDER)?.iter().filter(|name| !QUARANTINE_MARKER.ends_with(&format!("/{name}"))) {
        disk.rename(&format!("{FOLDER}/{name}"), &format!("{folder}/{name}"))?;
    }
    disk.sync_folder(&folder).await?;
    disk.sync_folder(FOLDER).await?;
    disk.sync_folder("").await?;
    disk.remove(QUARANTINE_MARKER)?;
    disk.sync_folder(FOLDER).await?;
    Ok(folder)
}

/// Creates the reserve if it does not exist. If the disk is too full for it, there is none.
pub(in crate::log_store) fn create_reserve<D: Disk>(disk: &D, bytes: u64) -> io::Result<()> {
    if bytes == 0 {
        return Ok(());
    }
    match disk.create(RESERVE, bytes) {
        Ok(_) => Ok(()),
        Err(error) if matches!(error.kind(), io::ErrorKind::AlreadyExists | io::ErrorKind::StorageFull) => Ok(()),
        Err(error) => Err(error),
    }
}

type SlotCreation = Pin<Box<dyn Future<Output = Option<io::Result<()>>> + Send>>;

/// Creates slots. A spare one is created ahead of need, so that the writer does not wait for it.
pub(super) struct SlotCreator<G: Platform> {
    disk: G::Disk,
    incarnation: Incarnation,
    segment_bytes: u64,
    spare: Option<(String, SlotCreation)>,
}

impl<G: Platform> SlotCreator<G> {
    pub(super) const fn new(disk: G::Disk, incarnation: Incarnation, segment_bytes: u64) -> Self {
        Self { disk, incarnation, segment_bytes, spare: None }
    }

    pub(super) const fn disk(&self) -> &G::Disk {
        &self.disk
    }

    pub(super) const fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// The header for a new use of a slot, with a new salt.
    pub(super) fn header(&self, number: u32, first: u64) -> segment::SegmentHeader {
        let salt = G::Runtime::thread_rng().next_u64();
        segment::SegmentHeader::new(number, self.incarnation, first, self.segment_bytes, salt)
    }

    /// An unused path for a slot.
    pub(super) fn next_slot(&self) -> io::Result<String> {
        let taken = self.disk.list(FOLDER)?;
        let free = (0_u32..).map(|number| format!("{number:04}")).find(|name| !taken.contains(name));
        Ok(format!("{FOLDER}/{}", free.expect("there are fewer files than numbers")))
    }

    /// Creates a slot with this path. `zeros` writes the whole file once, which takes a while, but makes the first
    /// frames in it as fast as later ones.
    pub(super) fn create_slot(
        &self,
        slot: &str,
        number: u32,
        zeros: bool,
    ) -> impl Future<Output = io::Result<()>> + Send + use<G> {
        let (disk, header, slot) = (self.disk.clone(), self.header(number, 0), slot.to_owned());
        async move { write_slot(&disk, &slot, header, zeros).await }
    }

    /// Starts to create a spare slot, unless there is one.
    pub(super) fn start_spare(&mut self) -> Result<(), LogFault> {
        if self.spare.is_some() {
            return Ok(());
        }
        let slot = self.next_slot().map_err(|error| LogFault::new("list", FOLDER, &error))?;
        let work = self.create_slot(&slot, 0, true);
        self.spare = Some((slot, Box::pin(G::run_blocking("journal-spare", work))));
        Ok(())
    }

    /// Waits until no slot is being created any more.
    pub(super) async fn finish(&mut self) {
        if let Some((slot, making)) = self.spare.take() {
            let made = making.await;
            tracing::debug!(slot, ?made, "finished the last spare segment");
        }
    }

    /// Takes the spare slot, or creates one now. If the disk is full, the reserve is deleted first.
    pub(super) async fn spare(&mut self) -> Result<String, LogFault> {
        if let Some((slot, making)) = self.spare.take() {
            match making.await {
                Some(Ok(())) => return Ok(slot),
                Some(Err(error)) if error.kind() == io::ErrorKind::StorageFull => {
                    tracing::warn!("the disk is too full for a spare journal segment");
                }
                // Every failed sync stops the log, also one for a spare slot.
                Some(Err(error)) => return Err(LogFault::new("create", &slot, &error)),
                None => return Err(LogFault::new("create", &slot, &io::Error::other("the task panicked"))),
            }
        }
        let slot = self.next_slot().map_err(|error| LogFault::new("list", FOLDER, &error))?;
        let failed = |error: io::Error| LogFault::new("create", &slot, &error);
        match self.create_slot(&slot, 0, false).await {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                tracing::warn!("the disk is full; releasing the space that is reserved for the journal");
                if !delete_reserve(&self.disk).map_err(failed)? {
                    return Err(failed(error));
                }
                self.create_slot(&slot, 0, false).await.map_err(failed)?;
            }
            made => made.map_err(failed)?,
        }
        Ok(slot)
    }
}

/// Creates a slot under a temporary name, and renames it when it is complete and durable.
async fn write_slot<D: Disk>(disk: &D, slot: &str, header: segment::SegmentHeader, zeros: bool) -> io::Result<()> {
    disk.remove(TEMPORARY_SLOT)?;
    let file = disk.create(TEMPORARY_SLOT, header.file_bytes)?;
    file.write_at(&header.encode(), 0)?;
    if zeros {
        let piece = vec![0; ZEROS_BYTES];
        let mut at = segment::HEADER_BYTES as u64;
        while at < header.file_bytes {
            let length = usize::try_from(header.file_bytes - at).unwrap_or(ZEROS_BYTES).min(ZEROS_BYTES);
            file.write_at(&piece[..length], at)?;
            file.sync().await?;
            at += length as u64;
        }
    }
    file.sync().await?;
    disk.rename(TEMPORARY_SLOT, slot)?;
    disk.sync_folder(FOLDER).await
}

/// Deletes a journal that is not open, and frees its reserve.
pub(crate) async fn discard(disk: &impl Disk) -> io::Result<()> {
    disk.remove(RESERVE)?;
    crate::disk::empty_folder(disk, FOLDER).await
}
