//! The files of a member besides its log: certificate, key, CA certificates, addresses. All have mode 0600.
//!
//! This module must not depend on the content of a certificate.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use mgmt_base::failure::Failure;
use mgmt_consensus::disk::files::FsDisk;
use mgmt_consensus::replica::stored_state::find_newer_file;
use mgmt_host::system::files::{Durability, create_private_directory, ignore_missing, replace_file, sync_directory};

/// Size limit of a file: enough for the address book of a mesh of ten thousand hosts.
const BYTES_MAX: u64 = 8 << 20;
const NOFOLLOW: i32 = rustix::fs::OFlags::NOFOLLOW.bits() as i32;

/// One file in the mesh directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateFile {
    /// This host's certificate.
    Certificate,
    /// Replaced certificates of this host that expire later than their replacement.
    SpareCertificates,
    /// The private key of this host. It never leaves the host.
    Key,
    /// The certificates of the trusted certificate authorities (CAs).
    CaCertificates,
    /// The private key of the CA. Only masters have it.
    CaKey,
    /// The address book, with the last known addresses of the members.
    Addresses,
    /// The local token: processes of the same user on this machine join with it.
    LocalToken,
    /// The token with which the other hosts of a bootstrap join.
    BootstrapToken,
    /// The token with which hosts that know the bootstrap secret, but are not seeds, join.
    AgentToken,
    /// The ids of the tokens that this host has used, one on each line.
    UsedTokens,
    /// The seeds that this host has joined through, separated by commas.
    Seeds,
    /// The removed peers whose certificates may still be valid.
    RemovedPeers,
    /// The address that this host listened at last.
    ListenAddress,
    /// The secret of the QUIC stateless reset tokens, by which peers notice a restart of this host.
    ResetSecret,
    /// The vote of this host in a bootstrap.
    BootstrapVote,
    /// The feature level of the mesh. A program that does not support the level reads only this file.
    FeatureLevel,
    /// The mesh that the etcd API of this host has served last. It outlives a membership.
    EtcdMesh,
    /// The cluster that went on when this host left it.
    LeftMesh,
}

impl StateFile {
    const fn file_name(self) -> &'static str {
        match self {
            Self::Certificate => "certificate.pem",
            Self::SpareCertificates => "spare-certificates.pem",
            Self::Key => "key.pem",
            Self::CaCertificates => "authorities.pem",
            Self::CaKey => "authority-key.pem",
            Self::Addresses => "addresses.json",
            Self::LocalToken => "house-token",
            Self::BootstrapToken => "bootstrap-token",
            Self::AgentToken => "agent-token",
            Self::UsedTokens => "used-tokens",
            Self::Seeds => "seeds",
            Self::RemovedPeers => "removed.json",
            Self::ListenAddress => "port",
            Self::ResetSecret => "reset-secret",
            Self::BootstrapVote => "promise.json",
            Self::FeatureLevel => "level",
            Self::EtcdMesh => "etcd.json",
            Self::LeftMesh => "left",
        }
    }
}

/// Whether this host has joined a mesh. Creates nothing.
///
/// # Errors
/// The directory cannot be searched.
pub fn has_certificate(state_dir: &Path) -> io::Result<bool> {
    state_dir.join("mesh").join(StateFile::Certificate.file_name()).try_exists()
}

/// Whether this host was a master when it last ran: only masters keep the CA key.
#[must_use]
pub fn was_master(state_dir: &Path) -> bool {
    state_dir.join("mesh").join(StateFile::CaKey.file_name()).exists()
        && state_dir.join(mgmt_consensus::identity::FILE).exists()
}

/// The message about a file that a newer version has written, if there is one.
///
/// # Errors
/// The directory cannot be read.
pub fn describe_newer_file(state_dir: &Path) -> io::Result<Option<String>> {
    let mesh_dir = MeshStateDir(state_dir.join("mesh"));
    // Other faults of these files are reported by the code that reads them.
    let newer_json = |file: StateFile| {
        let version = serde_json::from_str::<serde_json::Value>(&mesh_dir.load(file).ok()??).ok()?["v"].as_u64()?;
        (version > 1).then(|| format!("mesh/{} has the unknown format {version}", file.file_name()))
    };
    let json_files = [StateFile::Addresses, StateFile::RemovedPeers, StateFile::BootstrapVote, StateFile::EtcdMesh];
    let newer = find_newer_file(&FsDisk::open(state_dir)?)?.or_else(|| json_files.into_iter().find_map(newer_json));
    Ok(newer.map(|what| Failure::too_new(format_args!("{}: {what}", state_dir.display())).to_string()))
}

/// The mesh directory, `PREFIX/HOSTNAME/mesh`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeshStateDir(PathBuf);

impl MeshStateDir {
    /// Opens the mesh directory of a state directory, and creates it if it is missing. Removes access for other users.
    ///
    /// # Errors
    /// The directory cannot be created, read or protected.
    pub fn open(state_dir: &Path) -> io::Result<Self> {
        let path = create_private_directory(state_dir.join("mesh"))?;
        if std::fs::symlink_metadata(&path)?.permissions().mode() & 0o077 != 0 {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700))?;
        }
        Ok(Self(path))
    }

    #[must_use]
    pub fn path(&self, state_file: StateFile) -> PathBuf {
        self.0.join(state_file.file_name())
    }

    /// Reads a file; `None` if it does not exist.
    ///
    /// # Errors
    /// The file cannot be read, is a symlink or is longer than the limit.
    pub fn load(&self, state_file: StateFile) -> io::Result<Option<String>> {
        let file = match OpenOptions::new().read(true).custom_flags(NOFOLLOW).open(self.path(state_file)) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let mut text = String::new();
        file.take(BYTES_MAX + 1).read_to_string(&mut text)?;
        if text.len() as u64 > BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("{} is too long", state_file.file_name())));
        }
        Ok(Some(text))
    }

    /// Reads a file that the host can do without. An unreadable one is logged and counts as empty.
    #[must_use]
    pub fn load_or_empty(&self, state_file: StateFile) -> String {
        let warn = |error: &io::Error| tracing::warn!("mesh: ignoring {}: {error}", self.path(state_file).display());
        self.load(state_file).inspect_err(warn).unwrap_or_default().unwrap_or_default()
    }

    /// Replaces a file. The new content survives a power cut once this returns.
    ///
    /// # Errors
    /// The file cannot be written; the old content then stays.
    pub fn save(&self, state_file: StateFile, text: &str) -> io::Result<()> {
        // A file that cannot be read is replaced.
        if matches!(self.load(state_file), Ok(Some(current)) if current == text) {
            // The content was synced before the rename, but the rename itself may not be on disk yet. A joining host
            // saves its key twice, and this path makes the second save cheap.
            return sync_directory(&self.0);
        }
        let write = |file: &mut File| file.write_all(text.as_bytes());
        replace_file(&self.path(state_file), 0o600, Durability::Durable, write).map(drop)
    }

    /// Removes a file. It stays removed after a power cut.
    ///
    /// # Errors
    /// The file or the directory cannot be changed.
    pub fn remove(&self, state_file: StateFile) -> io::Result<()> {
        ignore_missing(std::fs::remove_file(self.path(state_file)))?;
        sync_directory(&self.0)
    }

    /// The operator has chosen the next mesh of this host.
    pub(crate) fn forget_left_mesh(&self) -> io::Result<()> {
        ignore_missing(std::fs::remove_file(self.path(StateFile::LeftMesh)))
    }

    /// Removes all files that belong to a membership.
    ///
    /// # Errors
    /// A file cannot be removed; the remaining ones then stay.
    pub fn clear(&self) -> io::Result<()> {
        const FILES: [StateFile; 14] = [
            StateFile::Certificate,
            StateFile::SpareCertificates,
            StateFile::CaKey,
            StateFile::Key,
            StateFile::CaCertificates,
            StateFile::Addresses,
            StateFile::LocalToken,
            StateFile::BootstrapToken,
            StateFile::AgentToken,
            StateFile::Seeds,
            StateFile::RemovedPeers,
            StateFile::BootstrapVote,
            StateFile::FeatureLevel,
            StateFile::LeftMesh,
        ];
        FILES.into_iter().try_for_each(|state_file| self.remove(state_file))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_replaced_atomically_and_are_private() {
        let state = tempfile::tempdir().unwrap();
        let mesh_dir = MeshStateDir::open(state.path()).unwrap();
        assert_eq!(mesh_dir.load(StateFile::Key).unwrap(), None);
        mesh_dir.save(StateFile::Key, "one").unwrap();
        mesh_dir.save(StateFile::Key, "two").unwrap();
        assert_eq!(mesh_dir.load(StateFile::Key).unwrap().as_deref(), Some("two"));
        let mode = std::fs::metadata(mesh_dir.path(StateFile::Key)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        mesh_dir.remove(StateFile::Key).unwrap();
        mesh_dir.remove(StateFile::Key).unwrap();
        assert_eq!(mesh_dir.load(StateFile::Key).unwrap(), None);
    }

    #[test]
    fn access_of_other_users_is_removed() {
        let state = tempfile::tempdir().unwrap();
        std::fs::create_dir(state.path().join("mesh")).unwrap();
        std::fs::set_permissions(state.path().join("mesh"), std::fs::Permissions::from_mode(0o755)).unwrap();
        let mesh_dir = MeshStateDir::open(state.path()).unwrap();
        assert_eq!(std::fs::metadata(&mesh_dir.0).unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn a_symlink_is_replaced_and_not_followed() {
        let state = tempfile::tempdir().unwrap();
        let mesh_dir = MeshStateDir::open(state.path()).unwrap();
        let other = state.path().join("other");
        std::fs::write(&other, "theirs").unwrap();
        std::os::unix::fs::symlink(&other, mesh_dir.path(StateFile::LocalToken)).unwrap();
        assert!(mesh_dir.load(StateFile::LocalToken).is_err());
        mesh_dir.save(StateFile::LocalToken, "ours").unwrap();
        assert_eq!(std::fs::read_to_string(&other).unwrap(), "theirs");
    }
}
