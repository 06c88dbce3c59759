//! Checks of the files of a replica before it starts.

use std::io;

use openraft::storage::RaftLogStorage as _;

use crate::disk::Disk;
use crate::identity::{LoadError, load};
use crate::log_store::{LogStore, find_newer_segment};
use crate::mutant::{self, Mutant};
use crate::platform::Platform;
use crate::snapshots::find_newer_snapshot;
use crate::types::LogId;

/// Describes a file that a newer version has written, if there is one. Such a file is not damaged, and nothing on this
/// disk may be changed. Every later format keeps the place of the format number and of the checksum over it.
///
/// # Errors
/// An error from the disk.
pub fn find_newer_file(disk: &impl Disk) -> io::Result<Option<String>> {
    if let Err(LoadError::Newer(format)) = load(disk) {
        return Ok(Some(format!("{} has the unknown format {format:?}", crate::identity::FILE)));
    }
    Ok(find_newer_segment(disk)?.or(find_newer_snapshot(disk)?))
}

/// Removes uncommitted entries that contradict the newest snapshot. They remain after a crash between receiving and
/// installing it, and openraft does not start with them.
pub(super) async fn cut_conflicting_tail<G: Platform>(
    log: &mut LogStore<G>,
    snapshot: Option<LogId>,
) -> io::Result<()> {
    let state = log.get_log_state().await?;
    let (Some(last), Some(snapshot)) = (state.last_log_id, snapshot) else { return Ok(()) };
    if last < snapshot && last.index >= snapshot.index && !mutant::is(Mutant::ConflictingTailKept) {
        let committed = log.read_committed().await?.filter(|committed| *committed <= last);
        log.truncate_after(committed.max(state.last_purged_log_id)).await?;
    }
    Ok(())
}
