//! Puts back an intact log that was set aside. Version 0.2.0 set the log aside after every fault, even a full disk.

use std::path::{Path, PathBuf};
use std::{fs, io};

use mgmt_consensus::disk::Disk as _;
use mgmt_consensus::disk::files::FsDisk;
use mgmt_consensus::identity::{self, IdentityFile};
use mgmt_host::system::files::{create_private_directory, ignore_missing, sync_directory};

use super::{PREPARING_DIR, RecoveryError, commit_prepared_files, disk_error, finish_recovery, read_existing_state};

/// Room for the directories and the index of a reopened log.
const FREE_MIB_MIN: u64 = 4;

/// The logs that were set aside, newest first, if this member has had no log since.
///
/// # Errors
/// The state directory cannot be read.
pub fn archived_logs(state_dir: &Path) -> io::Result<Vec<PathBuf>> {
    if !state_dir.join(identity::FILE).try_exists()? {
        return Ok(Vec::new());
    }
    let disk = FsDisk::open(state_dir)?;
    let stored = identity::load(&disk).map_err(io::Error::other)?;
    if !matches!(stored, IdentityFile::Valid(own) if own.raft.is_some())
        || disk.list("journal")?.iter().any(|name| is_segment(name))
    {
        return Ok(Vec::new());
    }
    let mut archives = Vec::new();
    for name in disk.list("")?.iter().rev().filter(|name| name.starts_with("damaged-")) {
        if disk.list(name)?.iter().any(|name| is_segment(name)) {
            archives.push(state_dir.join(name));
        }
    }
    Ok(archives)
}

fn is_segment(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_digit())
}

/// Puts back the archived log that belongs to this member's identity, after verifying all of it. Returns where the log
/// was, or `None` if [`archived_logs`] has none. The caller must hold the lock of the state directory.
///
/// This cannot repeat a vote: the member has been unable to vote since, and a new log would have another identity.
///
/// # Errors
/// No archived log is usable; nothing has changed then.
pub async fn reopen_archived_log(state_dir: &Path) -> Result<Option<PathBuf>, RecoveryError> {
    finish_recovery(state_dir).map_err(disk_error(state_dir))?;
    let preparing = state_dir.join(PREPARING_DIR);
    let mut problems = Vec::new();
    for archive in archived_logs(state_dir).map_err(disk_error(state_dir))? {
        require_free_space(state_dir).map_err(disk_error(state_dir))?;
        link_files(state_dir, &archive, &preparing).map_err(disk_error(&archive))?;
        if let Err(error) = read_existing_state(&preparing).await {
            problems.push(format!("{}: {error}", archive.display()));
            fs::remove_dir_all(&preparing).map_err(disk_error(&preparing))?;
            continue;
        }
        commit_prepared_files(state_dir)?;
        fs::remove_dir_all(&archive).map_err(disk_error(&archive))?;
        return Ok(Some(archive));
    }
    if problems.is_empty() { Ok(None) } else { Err(RecoveryError::UnusableArchives(problems)) }
}

fn require_free_space(state_dir: &Path) -> io::Result<()> {
    if FsDisk::open(state_dir)?.free_bytes()? >= FREE_MIB_MIN << 20 {
        return Ok(());
    }
    let why = format!("the disk is full, and nothing was changed. Free at least {FREE_MIB_MIN} MiB and try again");
    Err(io::Error::new(io::ErrorKind::StorageFull, why))
}

/// Arranges the archive as a state directory. Hard links need no free space, and leave the archive complete.
fn link_files(state_dir: &Path, archive: &Path, preparing: &Path) -> io::Result<()> {
    ignore_missing(fs::remove_dir_all(preparing))?;
    create_private_directory(preparing.to_owned())?;
    let journal = create_private_directory(preparing.join("journal"))?;
    let snapshots = create_private_directory(preparing.join("snapshots"))?;
    for name in FsDisk::open(archive)?.list("")? {
        if is_segment(&name) {
            fs::hard_link(archive.join(&name), journal.join(&name))?;
        } else if name.ends_with(".snapshot") {
            fs::hard_link(archive.join(&name), snapshots.join(&name))?;
        }
    }
    fs::hard_link(state_dir.join(identity::FILE), preparing.join(identity::FILE))?;
    [&journal, &snapshots, preparing].into_iter().try_for_each(sync_directory)
}
