//! Logs and snapshots that were set aside. An archive may be the only copy of the store, so archives are deleted only
//! after the mesh has shown that it has a copy.

use std::io;

use crate::disk::{Disk, empty_folder};
use crate::log_store::{self, quarantine_folder};
use crate::platform::Platform;
use crate::snapshots::{ATTACHED_FOLDER, SnapshotStore};

/// How many archives remain after [`prune_archives`].
const ARCHIVES_KEPT: u32 = 3;

/// Moves the journal and the snapshots of a former identity into a new folder, and returns the folder's name. Without
/// `keep` they are deleted, for an identity that never held any data. The files must not be open.
///
/// # Errors
/// An error from the disk.
pub async fn archive_old_state<G: Platform>(disk: &G::Disk, keep: bool) -> io::Result<String> {
    let folder = log_store::quarantine(disk).await?;
    SnapshotStore::<G>::new(disk.clone()).archive(&folder).await?;
    if !keep {
        empty_folder(disk, &folder).await?;
    } else if !disk.list(ATTACHED_FOLDER)?.is_empty() {
        SnapshotStore::<G>::attached(disk.clone()).archive(&folder).await?;
    }
    Ok(folder)
}

/// Keeps the newest archive and the oldest ones, so that a recurring fault does not displace the first log. Call it
/// only when a quorum has admitted this host, or a feeder has sent it the store.
pub(crate) async fn prune_archives(disk: &impl Disk) {
    if let Err(error) = replace_older_archives(disk).await {
        tracing::warn!(%error, "cannot delete older logs that were set aside");
    }
}

async fn replace_older_archives(disk: &impl Disk) -> io::Result<()> {
    let last_kept = quarantine_folder(ARCHIVES_KEPT);
    for newer in (ARCHIVES_KEPT + 1..).map(quarantine_folder) {
        let names = disk.list(&newer)?;
        if names.is_empty() {
            break;
        }
        tracing::info!("mesh: {newer} replaces the older log in {last_kept}");
        empty_folder(disk, &last_kept).await?;
        for name in names {
            disk.rename(&format!("{newer}/{name}"), &format!("{last_kept}/{name}"))?;
        }
        disk.sync_folder(&last_kept).await?;
        disk.sync_folder(&newer).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::files::FsDisk;
    use crate::platform::NativePlatform;

    #[tokio::test]
    async fn archiving_deletes_nothing_and_pruning_keeps_the_newest_log() {
        let scratch = tempfile::tempdir().unwrap();
        let disk = FsDisk::open(scratch.path()).unwrap();
        let archives = || [1, 2, 3, 4, 5, 6].map(|number| disk.list(&quarantine_folder(number)).unwrap().concat());
        for log in ["a", "b", "c", "d", "e"] {
            disk.create(&format!("journal/{log}"), 0).unwrap();
            // Each failed attempt to rejoin archives again.
            for _ in 0..2 {
                archive_old_state::<NativePlatform>(&disk, true).await.unwrap();
            }
        }
        assert_eq!(archives(), ["a", "b", "c", "d", "e", ""]);
        prune_archives(&disk).await;
        assert_eq!(archives(), ["a", "b", "e", "", "", ""]);
    }
}
