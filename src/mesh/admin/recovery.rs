//! Replaces the log of a stopped host: by a new mesh with the data of a single survivor, or by the content of a backup.
//!
//! The new files are prepared in a separate directory. Renaming that directory is the commit point: before it, nothing
//! has changed. After it, [`finish_recovery`] moves the files to their places, and can be repeated after any
//! interruption. Each start calls it first. The old files are moved aside, never deleted.

mod archived_log;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs, io};

use mgmt_base::time::unix_ms;
use mgmt_consensus::disk::files::FsDisk;
use mgmt_consensus::identity::{Incarnation, PeerIdentity};
use mgmt_consensus::log_store::LogStoreOptions;
use mgmt_consensus::log_store::index::sled_index::SledIndexOpener;
use mgmt_consensus::pki::CertificateClaims;
use mgmt_consensus::platform::{NativePlatform, random_u64};
use mgmt_consensus::replica::recover::{self, NewGroupError, SalvageError, SalvagedState};
use mgmt_consensus::snapshots::ATTACHED_FOLDER;
use mgmt_consensus::{ClusterId, PeerId};
use mgmt_host::system::files::{Durability, create_private_directory, ignore_missing, replace_file, sync_directory};
use mgmt_store::command::DecodeError;
use mgmt_store::state::portable_state::PortableState;
use mgmt_store::state::snapshot::FrozenStore;
use mgmt_store::{PeerRole, Revision, StoreMachine};

use crate::credentials::member_credentials::{CredentialsError, MemberCredentials, load_ca};
use crate::members::removed_peers::RemovedPeers;
use crate::state_dir::{MeshStateDir, StateFile};

pub use archived_log::{archived_logs, reopen_archived_log};

/// The directory in which files are prepared. It is ignored until it is renamed.
const PREPARING_DIR: &str = "recovered.new";
/// The directory with prepared files that count, and are being moved to their places.
const PREPARED_DIR: &str = "recovered";
/// Prefix of the directories for the old files.
const OLD_FILES_PREFIX: &str = "before-recovery";
/// Limit for those directories. Each recovery adds one.
const OLD_FILES_DIRS_MAX: u32 = 100;
/// The files of a member. The identity goes last: without it, the host is not a member.
const MEMBER_FILES: [&str; 5] = ["journal", "snapshots", ATTACHED_FOLDER, "mesh", "peer.toml"];
/// The index is rebuilt from the journal if it does not match.
const INDEX_DIR: &str = "index";

/// The result of a recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryReport {
    pub old_cluster: ClusterId,
    pub new_cluster: ClusterId,
    /// The last log index that this host knew to be committed.
    pub committed_index: u64,
    /// The last index of its log.
    pub last_index: u64,
    /// The first revision of the new mesh, above all revisions of the old one.
    pub first_revision: u64,
    /// Hosts of the old mesh, which have to join the new one.
    pub hosts: Vec<String>,
    /// The directory with the old files.
    pub old_files: PathBuf,
}

impl fmt::Display for RecoveryReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { old_cluster, new_cluster, committed_index, last_index, first_revision, hosts, old_files } = self;
        if old_cluster == new_cluster {
            writeln!(
                f,
                "cluster {new_cluster} continues with this host as its only master; its attached hosts reconnect \
                 automatically"
            )?;
            writeln!(
                f,
                "the former masters still have the CA key: run `mgmt cluster rotate-ca` when the hosts are back"
            )?;
        } else {
            writeln!(
                f,
                "cluster {new_cluster} replaces {old_cluster}; this host is its only master, and its CA is new"
            )?;
        }
        writeln!(
            f,
            "kept: everything up to log index {last_index}; it is known to be committed up to index {committed_index}"
        )?;
        if last_index > committed_index {
            writeln!(
                f,
                "      indices {} to {last_index} may never have been acknowledged; they are kept",
                committed_index + 1
            )?;
        }
        writeln!(f, "lost: everything acknowledged after index {last_index}; leases, locks and tokens")?;
        writeln!(f, "revisions continue at {first_revision}")?;
        if !hosts.is_empty() {
            writeln!(f, "rejoin these hosts with a new token: {}", hosts.join(", "))?;
        }
        write!(f, "the old files are in {}", old_files.display())
    }
}

/// Why the recovery has failed. Nothing has changed.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The existing files cannot be used.
    #[error(transparent)]
    Salvage(#[from] SalvageError),
    /// The existing state contains data that this program does not support.
    #[error("cannot use the existing state: {0}")]
    State(#[from] DecodeError),
    /// The new log cannot be written.
    #[error(transparent)]
    NewLog(#[from] NewGroupError),
    /// The new credentials cannot be created.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The hosts would not trust this one.
    #[error(
        "--keep-hosts needs the CA key, which only masters have: run the command on a master, or omit --keep-hosts"
    )]
    NoCaKey,
    /// The log was set aside, and is not intact.
    #[error("this host has no usable log: {}. Recover another host, or restore a backup", .0.join("; "))]
    UnusableArchives(Vec<String>),
    /// A file or directory cannot be used.
    #[error("cannot use {path}: {source}")]
    Disk {
        path: PathBuf,
        /// The system error.
        source: io::Error,
    },
}

impl RecoveryError {
    /// Whether this host was never a member of a mesh, or not the master that is needed.
    pub const fn is_no_member(&self) -> bool {
        matches!(self, Self::Salvage(SalvageError::NoIdentity(_)) | Self::NoCaKey)
    }
}

/// Adds the path to a disk error.
pub(super) fn disk_error(path: &Path) -> impl FnOnce(io::Error) -> RecoveryError {
    let path = path.to_owned();
    move |source| RecoveryError::Disk { path, source }
}

/// Options for a log that is only read or created here: no disk space is reserved.
fn offline_log_options(state_dir: &Path) -> LogStoreOptions {
    LogStoreOptions {
        reserved_bytes: 0,
        ..LogStoreOptions::new(Arc::new(SledIndexOpener::new(state_dir.join(INDEX_DIR))))
    }
}

/// Reads the data of a stopped host. The caller must hold the lock of its state directory.
///
/// # Errors
/// [`RecoveryError`].
pub(crate) async fn read_existing_state(state_dir: &Path) -> Result<SalvagedState<StoreMachine>, RecoveryError> {
    finish_recovery(state_dir).map_err(disk_error(state_dir))?;
    let disk = FsDisk::open(state_dir).map_err(disk_error(state_dir))?;
    Ok(recover::salvage_state::<NativePlatform, _>(disk, offline_log_options(state_dir), StoreMachine::new()).await?)
}

/// Founds a new mesh of this host alone with the data in `PREFIX/HOSTNAME`. The caller must hold the lock of that
/// directory. Nothing changes before the final rename.
///
/// The CA is always new, even if this host has the key of the old one: all hosts must join again, and a former holder
/// of the old CA key must not be able to admit hosts.
///
/// # Errors
/// [`RecoveryError`]; nothing has changed then.
pub async fn recover(state_dir: &Path) -> Result<RecoveryReport, RecoveryError> {
    let existing = read_existing_state(state_dir).await?;
    let store = existing.machine.shared();
    let (portable, hosts) = store.read(|keyspace| {
        let others = keyspace.peers().map(|(host, _)| host.as_str().to_owned());
        (PortableState::from_state(keyspace), others.filter(|host| *host != existing.identity.host).collect())
    });
    let cluster = ClusterId::draw(random_u64);
    let replaced = replace_log(state_dir, &existing, portable, 0, NextMesh::New(cluster)).await?;
    Ok(RecoveryReport::new(&existing, cluster, hosts, replaced))
}

/// Makes this master the only one of its mesh, and an admin. The CA and the attached hosts stay. The other members of
/// the Raft group are removed, so that no host follows them again.
///
/// # Errors
/// [`RecoveryError`]; nothing has changed then.
pub async fn recover_with_hosts(state_dir: &Path) -> Result<RecoveryReport, RecoveryError> {
    let existing = read_existing_state(state_dir).await?;
    let (store, own) = (existing.machine.shared(), &existing.identity);
    let others: BTreeSet<_> =
        existing.membership.nodes().map(|(_, member)| member.peer).filter(|peer| *peer != own.peer).collect();
    let (removed, mut kept): (BTreeMap<_, _>, _) =
        store.read(|keyspace| keyspace.peers().partition(|(_, record)| others.contains(&record.peer)));
    kept.values_mut().find(|record| record.peer == own.peer).ok_or(RecoveryError::NoCaKey)?.role = PeerRole::Admin;
    let portable = store.read(PortableState::from_state).with_registry(kept);
    let replaced = replace_log(state_dir, &existing, portable, 0, NextMesh::Without(others)).await?;
    Ok(RecoveryReport::new(&existing, own.cluster, removed.keys().map(ToString::to_string).collect(), replaced))
}

impl RecoveryReport {
    fn new(
        existing: &SalvagedState<StoreMachine>,
        new_cluster: ClusterId,
        hosts: Vec<String>,
        (first_revision, old_files): (u64, PathBuf),
    ) -> Self {
        let [committed, last_index] = [existing.committed, existing.last].map(|id| id.map_or(0, |id| id.index));
        Self {
            old_cluster: existing.identity.cluster,
            new_cluster,
            committed_index: committed.min(last_index),
            last_index,
            first_revision,
            hosts,
            old_files,
        }
    }
}

/// The mesh that a new log belongs to.
pub(super) enum NextMesh {
    /// The same one, with the same credentials.
    Same,
    /// The same one without these peers, and with this host as an admin.
    Without(BTreeSet<PeerId>),
    /// Another one, with a new CA.
    New(ClusterId),
}

/// Prepares the credentials for the next mesh, and returns its id.
fn prepare_credentials(
    state_dir: &Path,
    own: &PeerIdentity,
    next: NextMesh,
    revision: u64,
) -> Result<ClusterId, RecoveryError> {
    let preparing = state_dir.join(PREPARING_DIR);
    let old = MeshStateDir::open(state_dir).map_err(disk_error(state_dir))?;
    let new = || MeshStateDir::open(&preparing).map_err(disk_error(&preparing));
    // Other hosts know the address that this host listens at.
    let (cluster, kept) = match next {
        NextMesh::Same => return Ok(own.cluster),
        NextMesh::New(cluster) => {
            MemberCredentials::create_for_bootstrap_host(&new()?, cluster, own.peer, &own.host)?;
            (cluster, &[StateFile::ListenAddress][..])
        }
        NextMesh::Without(removed) => {
            let credentials = MemberCredentials::load(&old)?.ok_or(RecoveryError::NoCaKey)?;
            let authority = load_ca(&old, &credentials)?.ok_or(RecoveryError::NoCaKey)?;
            let claims = CertificateClaims { role: PeerRole::Admin, ..credentials.claims()? };
            let certificate = authority
                .issue(&claims, &credentials.key.public_key(), unix_ms() / 1000)
                .map_err(|error| CredentialsError::Create(error.to_string()))?;
            MemberCredentials { certificate, ..credentials }.save(&new()?).map_err(disk_error(&preparing))?;
            RemovedPeers::load(&old).save_with(removed, revision, &new()?).map_err(disk_error(&preparing))?;
            (
                own.cluster,
                &[
                    StateFile::ListenAddress,
                    StateFile::CaKey,
                    StateFile::FeatureLevel,
                    StateFile::UsedTokens,
                    StateFile::ResetSecret,
                ][..],
            )
        }
    };
    for file in kept {
        if let Some(text) = old.load(*file).map_err(disk_error(state_dir))? {
            new()?.save(*file, &text).map_err(disk_error(&preparing))?;
        }
    }
    Ok(cluster)
}

/// Replaces the existing log by one that begins with this state, in a new cluster or in the same one. Returns the first
/// revision and the directory with the old files.
pub(super) async fn replace_log(
    state_dir: &Path,
    existing: &SalvagedState<StoreMachine>,
    portable: PortableState,
    revision_min: u64,
    next: NextMesh,
) -> Result<(u64, PathBuf), RecoveryError> {
    // No mesh has a revision in each microsecond. So the clients of one that was restored from the same backup before
    // know only lower ones, and their watches end as compacted.
    let seen = revision_min.max(portable.revision().0).max(unix_ms().saturating_mul(1_000));
    let first_revision = recover::new_group_index(existing, seen);
    let keyspace = portable.restore_at(Revision(first_revision))?;
    let preparing = state_dir.join(PREPARING_DIR);
    ignore_missing(fs::remove_dir_all(&preparing)).map_err(disk_error(&preparing))?;
    create_private_directory(preparing.clone()).map_err(disk_error(&preparing))?;
    let PeerIdentity { peer, host, .. } = existing.identity.clone();
    let identity = PeerIdentity {
        cluster: prepare_credentials(state_dir, &existing.identity, next, first_revision)?,
        peer,
        incarnation: Incarnation::draw(random_u64),
        raft: Some(first_revision),
        host,
    };
    let disk = FsDisk::open(&preparing).map_err(disk_error(&preparing))?;
    let frozen = FrozenStore::new(&keyspace);
    let term = existing.term.saturating_add(1);
    recover::create_group::<NativePlatform>(
        disk,
        offline_log_options(&preparing),
        &identity,
        term,
        first_revision,
        frozen,
    )
    .await?;
    if existing.identity.raft.is_none() {
        // An empty one, so that the snapshots of the attached host are moved aside.
        create_private_directory(preparing.join(ATTACHED_FOLDER)).map_err(disk_error(&preparing))?;
    }
    Ok((first_revision, commit_prepared_files(state_dir)?))
}

/// Returns the directory with the old files.
fn commit_prepared_files(state_dir: &Path) -> Result<PathBuf, RecoveryError> {
    let commit = || {
        fs::rename(state_dir.join(PREPARING_DIR), state_dir.join(PREPARED_DIR))?;
        sync_directory(state_dir)?;
        install_prepared_files(state_dir)
    };
    commit().map_err(disk_error(state_dir))
}

/// Completes an interrupted recovery, if there is one, and returns the directory with the old files. Must be called
/// before anything else reads the state directory, with its lock held.
///
/// # Errors
/// A file cannot be moved. The call can be repeated.
pub fn finish_recovery(state_dir: &Path) -> io::Result<Option<PathBuf>> {
    if !state_dir.join(PREPARED_DIR).try_exists()? {
        return Ok(None);
    }
    install_prepared_files(state_dir).map(Some)
}

/// Moves the old files aside and the prepared ones to their places. Returns the directory with the old files.
fn install_prepared_files(state_dir: &Path) -> io::Result<PathBuf> {
    let prepared = state_dir.join(PREPARED_DIR);
    let old_files = old_files_dir(state_dir, &prepared)?;
    for name in MEMBER_FILES {
        let (from, to) = (prepared.join(name), state_dir.join(name));
        if !from.try_exists()? {
            continue;
        }
        // If the old file is missing here, it was moved aside before an interruption.
        if to.try_exists()? {
            fs::rename(&to, old_files.join(name))?;
            sync_directory(&old_files)?;
            sync_directory(state_dir)?;
        }
        fs::rename(&from, &to)?;
        sync_directory(state_dir)?;
    }
    for directory in [state_dir.join(INDEX_DIR), prepared.clone()] {
        ignore_missing(fs::remove_dir_all(&directory))?;
    }
    sync_directory(state_dir)?;
    Ok(old_files)
}

/// The directory for the old files. After an interruption, the same one is used again.
fn old_files_dir(state_dir: &Path, prepared: &Path) -> io::Result<PathBuf> {
    // The name is stored among the prepared files, so that it disappears with them.
    let name_file = prepared.join("aside");
    match fs::read_to_string(&name_file) {
        Ok(name) if name.starts_with(OLD_FILES_PREFIX) && !name.contains('/') => {
            return create_private_directory(state_dir.join(name));
        }
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    for number in 1..=OLD_FILES_DIRS_MAX {
        let name = format!("{OLD_FILES_PREFIX}-{number}");
        if !state_dir.join(&name).try_exists()? {
            replace_file(&name_file, 0o644, Durability::Durable, |file| file.write_all(name.as_bytes()))?;
            return create_private_directory(state_dir.join(name));
        }
    }
    Err(io::Error::other(format!(
        "{} already has {OLD_FILES_DIRS_MAX} directories {OLD_FILES_PREFIX}-N: remove some",
        state_dir.display()
    )))
}

#[cfg(test)]
pub(crate) mod tests;
