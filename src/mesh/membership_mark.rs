//! The mark that the service has been a member of a mesh. It is a file beside the settings, so that it outlives the
//! state directory.
//!
//! Its existence counts, so it cannot be damaged. Its name has the prefix of the state: an agent with another prefix is
//! another host. Its last line names the cluster, by which the service notices a mesh that `mgmt run` has founded since.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use mgmt_base::failure::Failure;
use mgmt_base::host_dir::HostDir;
use mgmt_consensus::disk::files::FsDisk;
use mgmt_consensus::identity::{self, IdentityFile, PeerIdentity};
use mgmt_consensus::replica::startup::BOOTSTRAP_HOST_ID;
use mgmt_host::system::files::{Durability, ignore_missing, replace_file};

const MARK_TEXT: &str = "This host has been a member of a mesh. While this file exists, the mgmt service founds no other one.\n\
                         `mgmt cluster leave` removes it.\n";
const CLUSTER_LINE: &str = "cluster: ";

/// The mark of one service, whether it is set or not.
#[derive(Debug, Clone)]
pub struct MembershipMark {
    file: PathBuf,
    host_dir: HostDir,
    /// The mark came with a disk that was enrolled under another machine id.
    is_copied: bool,
}

impl MembershipMark {
    #[must_use]
    pub fn new(settings_file: &Path, host_dir: &HostDir) -> Self {
        let prefix: PathBuf = host_dir.prefix.components().collect();
        let name = format!("membership{}", prefix.to_string_lossy().replace('/', "-"));
        Self { file: settings_file.with_file_name(name), host_dir: host_dir.clone(), is_copied: false }
    }

    /// Says whether the machine may be a clone. That problem has a remedy of its own, so the mark gives none.
    #[must_use]
    pub fn copied(self, is_copied: bool) -> Self {
        Self { is_copied, ..self }
    }

    pub(crate) fn is_set(&self) -> bool {
        self.file.symlink_metadata().is_ok()
    }

    fn has_identity(&self) -> bool {
        self.host_dir.path().join(identity::FILE).exists()
    }

    /// A failure is only logged: a member with read-only settings has to run.
    pub(crate) fn set_if_member(&self) {
        let cluster = stored_identity(&self.host_dir.path()).map(|own| own.cluster.to_string());
        let has_moved = || cluster.is_some() && cluster != self.cluster() && self.accidental_mesh().is_none();
        if self.has_identity()
            && (!self.is_set() || has_moved())
            && let Err(error) = self.write(cluster)
        {
            tracing::warn!(
                "mesh: cannot write {}: {error}. Create that file, or this host may bootstrap another mesh if it \
                 loses its state",
                self.file.display()
            );
        }
    }

    fn write(&self, cluster: Option<String>) -> io::Result<()> {
        let text = cluster.map_or_else(|| MARK_TEXT.to_owned(), |id| format!("{MARK_TEXT}{CLUSTER_LINE}{id}\n"));
        replace_file(&self.file, 0o644, Durability::Durable, |file| file.write_all(text.as_bytes())).map(drop)
    }

    /// `None` for a mark that a person has written.
    fn cluster(&self) -> Option<String> {
        let text = std::fs::read_to_string(&self.file).ok()?;
        text.lines().find_map(|line| line.strip_prefix(CLUSTER_LINE)).map(|id| id.trim().to_owned())
    }

    /// The problem with the way back, if a run has founded a mesh in the state that the service had lost. A host that has
    /// joined, or has recovered or restored a mesh, has another id than a founder.
    pub(crate) fn accidental_mesh(&self) -> Option<String> {
        let (former, own) = (self.cluster()?, stored_identity(&self.host_dir.path())?);
        (own.raft == Some(BOOTSTRAP_HOST_ID) && own.cluster.to_string() != former).then(|| {
            format!(
                "this host was a member of cluster {former}, but `mgmt run` created a new mesh here. {}. To keep the \
                 new mesh, remove {}",
                way_back(&self.host_dir.hostname),
                self.file.display()
            )
        })
    }

    /// # Errors
    /// The file cannot be removed.
    pub fn clear(&self) -> Result<(), Failure> {
        // A read-only file system refuses to remove even a missing file.
        if !self.is_set() {
            return Ok(());
        }
        ignore_missing(std::fs::remove_file(&self.file)).map_err(|error| Failure::path("remove", &self.file, &error))
    }

    /// The problem with the way back, if the host has lost its membership.
    #[must_use]
    pub fn lost_membership(&self) -> Option<String> {
        (self.is_set() && !self.has_identity()).then(|| {
            if self.is_copied {
                return "this machine stays out of the mesh, because it may be a clone".to_owned();
            }
            format!(
                "this host is waiting to rejoin its former mesh, because {} contains no membership data. {}. If that \
                 mesh no longer exists, run `mgmt cluster leave` and restart the agent, or stop the agent and run \
                 `mgmt cluster init`",
                self.host_dir.path().display(),
                way_back(&self.host_dir.hostname)
            )
        })
    }
}

/// How a host without its state gets its place in the mesh again.
pub(crate) fn way_back(host: &str) -> String {
    format!(
        "To rejoin, run `mgmt token create --replace {host} --role ROLE` on an admin of that mesh, then run the \
         printed `mgmt join` command here (with --obey if this host obeyed a site). `mgmt enroll` does both"
    )
}

pub(crate) fn stored_identity(state_dir: &Path) -> Option<PeerIdentity> {
    // Opening the disk would create its directory.
    let disk = FsDisk::open(Some(state_dir).filter(|path| path.exists())?).ok()?;
    if let IdentityFile::Valid(identity) = identity::load(&disk).ok()? { Some(identity) } else { None }
}
