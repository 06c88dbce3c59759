//! Local discovery: how processes of one user on one machine find each other. `PREFIX/.local` holds a file for each
//! running process.
//!
//! Each process holds a `flock` on its file. A file without a lock is stale, and the next reader removes it. Names in
//! the directory change only under a lock of the directory itself, held for microseconds, so that no reader removes a
//! file that was just replaced. The founder holds `BOOTSTRAP_LOCK` until it is announced: if many processes start at once,
//! one founds a mesh and the others join it.
//!
//! Reads are bounded. Only files that this user owns and no other user can access are trusted. This module must not
//! depend on how a mesh is founded or joined.

mod announcement;
mod decide;

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::io::Errno;

use mgmt_consensus::identity::{FILE, IdentityFile, check_host_name, parse};
use mgmt_host::system::files::{Durability, create_private_directory, replace_file};

pub use announcement::Announcement;
pub use decide::{DiscoveryDecision, HostWithIdentity, LocalHosts, decide_discovery};

/// The directory below the prefix. No host name begins with a dot.
const DISCOVERY_DIR: &str = ".local";
/// Lock file of the process that founds a mesh.
const BOOTSTRAP_LOCK: &str = "found.lock";
/// Size limit of a file: four times the longest host name and token.
const FILE_BYTES_MAX: u64 = 4096;
/// Limit for the names that are read in the directory, and for the hosts in the prefix.
const NAMES_MAX: usize = 4096;
/// Delay between two checks while another process founds a mesh, which takes about as long.
const BOOTSTRAP_POLL: Duration = Duration::from_millis(10);
/// Delay between two checks while waiting for a stopped host. Polling is needed, because the release of a lock causes
/// no event in the directory. A check costs a few system calls.
const WAITING_POLL: Duration = Duration::from_millis(200);
/// Flags that make an open fail on a symlink, and not block on a pipe.
const NOFOLLOW: i32 = (OFlags::NOFOLLOW.bits() | OFlags::NONBLOCK.bits()) as i32;

/// The local discovery directory of a prefix.
#[derive(Debug, Clone)]
pub struct LocalDiscovery {
    prefix: PathBuf,
    dir: PathBuf,
    /// Warnings that were logged already; each is logged once.
    logged_warnings: Arc<Mutex<BTreeSet<String>>>,
}

/// The announcement of this process. Dropping it removes the file.
#[derive(Debug)]
pub struct AnnouncementGuard {
    local: LocalDiscovery,
    host: String,
    /// The locked file; an update replaces it.
    locked_file: File,
}

/// The exclusive right to found a mesh. Hold it until the founder is announced.
#[derive(Debug)]
pub struct BootstrapLock {
    _lock: File,
}

/// The result of local discovery.
#[derive(Debug)]
pub enum DiscoveryResult {
    /// No other host was found: found a mesh, and hold the lock until this host is announced.
    CreateMesh(BootstrapLock),
    /// Join this member.
    Join(Announcement),
    /// This host is a member already.
    Resume,
    /// Neither founding nor joining is safe; with the message.
    Refuse(String),
}

impl LocalDiscovery {
    /// Opens the directory below a prefix, and creates it if it is missing. The prefix must exist.
    ///
    /// # Errors
    /// The directory cannot be created, or other users can access it.
    pub fn open(prefix: &Path) -> io::Result<Self> {
        let dir = create_private_directory(prefix.join(DISCOVERY_DIR))?;
        let local = Self { prefix: prefix.to_owned(), dir, logged_warnings: Arc::default() };
        local.open_checked()?;
        Ok(local)
    }

    /// Opens the directory below a prefix if it exists.
    ///
    /// # Errors
    /// Other users can access the directory.
    pub fn open_existing(prefix: &Path) -> io::Result<Option<Self>> {
        let local =
            Self { prefix: prefix.to_owned(), dir: prefix.join(DISCOVERY_DIR), logged_warnings: Arc::default() };
        match local.open_checked() {
            Ok(_) => Ok(Some(local)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Opens the directory and checks its owner and mode, each time: they may have changed.
    fn open_checked(&self) -> io::Result<File> {
        let path = self.dir.display();
        let flags = NOFOLLOW | OFlags::DIRECTORY.bits() as i32;
        let directory = OpenOptions::new().read(true).custom_flags(flags).open(&self.dir)?;
        let metadata = directory.metadata()?;
        let problem = if metadata.uid() != rustix::process::geteuid().as_raw() {
            format!("{path} belongs to another user: remove it, or use another --prefix")
        } else if metadata.mode() & 0o077 != 0 {
            format!("other users can access the tokens in {path}: chmod 700 it if you trust its content, or remove it")
        } else {
            return Ok(directory);
        };
        Err(io::Error::new(io::ErrorKind::PermissionDenied, problem))
    }

    /// Locks the directory, so that no other process changes names in it. Holders need it for a few system calls only.
    fn lock_dir(&self, wait: bool) -> io::Result<Option<File>> {
        let directory = self.open_checked()?;
        let operation = if wait { FlockOperation::LockExclusive } else { FlockOperation::NonBlockingLockExclusive };
        match flock(&directory, operation) {
            Ok(()) => Ok(Some(directory)),
            Err(Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Announces this process to the others.
    ///
    /// # Errors
    /// The host name is invalid, or the file cannot be written.
    pub fn announce(&self, announcement: &Announcement) -> io::Result<AnnouncementGuard> {
        let host = &announcement.host;
        if check_host_name(host).is_err() || host == BOOTSTRAP_LOCK {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("cannot announce the host name '{host}'")));
        }
        let locked_file = self.write_announcement(announcement)?;
        Ok(AnnouncementGuard { local: self.clone(), host: host.clone(), locked_file })
    }

    /// Writes the file of a host. It is complete and locked when it appears.
    fn write_announcement(&self, announcement: &Announcement) -> io::Result<File> {
        let _dir_lock = self.lock_dir(true)?;
        replace_file(&self.dir.join(&announcement.host), 0o600, Durability::None, |file| {
            flock(&*file, FlockOperation::NonBlockingLockExclusive)?;
            file.write_all(announcement.render().as_bytes())
        })
    }

    /// The running processes, by host name. Removes stale files.
    ///
    /// # Errors
    /// The directory cannot be read, or other users can access it.
    pub fn running_hosts(&self) -> io::Result<Vec<Announcement>> {
        self.open_checked()?;
        let mut names = self.names(&self.dir)?;
        names.retain(|name| check_host_name(name).is_ok() && name != BOOTSTRAP_LOCK);
        let mut running = Vec::new();
        for name in names {
            match self.read_announcement(&name) {
                Ok(Some(announcement)) => running.push(announcement),
                Ok(None) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => self.warn_once(format!("ignoring {}: {error}", self.dir.join(&name).display())),
            }
        }
        Ok(running)
    }

    /// Reads one file of the directory; `None` if it is stale.
    fn read_announcement(&self, name: &str) -> io::Result<Option<Announcement>> {
        let path = self.dir.join(name);
        let file = OpenOptions::new().read(true).custom_flags(NOFOLLOW).open(&path)?;
        let metadata = file.metadata()?;
        let invalid = |why: &str| Err(io::Error::new(io::ErrorKind::InvalidData, why.to_owned()));
        if !metadata.is_file() || metadata.uid() != rustix::process::geteuid().as_raw() || metadata.mode() & 0o077 != 0
        {
            return invalid("it is not a private file of this user");
        }
        match flock(&file, FlockOperation::NonBlockingLockShared) {
            Ok(()) => {
                drop(file);
                self.remove_stale(&path)?;
                return Ok(None);
            }
            Err(Errno::WOULDBLOCK) => {}
            Err(error) => return Err(error.into()),
        }
        let mut text = String::new();
        file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text)?;
        if text.len() as u64 > FILE_BYTES_MAX {
            return invalid("it is too long");
        }
        match Announcement::parse(&text) {
            Ok(announcement) if announcement.host == name => Ok(Some(announcement)),
            Ok(_) => invalid("it refers to another host"),
            Err(why) => invalid(&why),
        }
    }

    /// Removes a stale file, unless another process holds the directory lock; then the next reader does it.
    fn remove_stale(&self, path: &Path) -> io::Result<()> {
        let Some(_dir_lock) = self.lock_dir(false)? else { return Ok(()) };
        // Checked again under the lock: a running process may have replaced the file meanwhile.
        let file = OpenOptions::new().read(true).custom_flags(NOFOLLOW).open(path)?;
        match flock(&file, FlockOperation::NonBlockingLockShared) {
            Ok(()) => std::fs::remove_file(path),
            Err(_) => Ok(()),
        }
    }

    /// All hosts of the prefix that have an identity, running or not, by name.
    ///
    /// # Errors
    /// The prefix cannot be read.
    pub fn hosts_with_identity(&self) -> io::Result<Vec<HostWithIdentity>> {
        let mut names = self.names(&self.prefix)?;
        names.retain(|name| check_host_name(name).is_ok());
        let mut hosts = Vec::new();
        for host in names {
            let path = self.prefix.join(&host).join(FILE);
            let file = match OpenOptions::new().read(true).custom_flags(NOFOLLOW).open(&path) {
                Ok(file) => file,
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                    continue;
                }
                Err(error) => {
                    // An identity exists, even if it cannot be read.
                    self.warn_once(format!("{}: {error}", path.display()));
                    hosts.push(HostWithIdentity { host, cluster: None });
                    continue;
                }
            };
            let mut bytes = Vec::new();
            file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
            let cluster = match parse(&bytes) {
                Ok(IdentityFile::Valid(identity)) => Some(identity.cluster),
                _ => None,
            };
            hosts.push(HostWithIdentity { host, cluster });
        }
        Ok(hosts)
    }

    /// Takes the right to found a mesh; `None` while another process holds it. The lock file is never removed, because
    /// two processes could then lock two different files.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn try_bootstrap_lock(&self) -> io::Result<Option<BootstrapLock>> {
        self.open_checked()?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600).custom_flags(NOFOLLOW);
        let lock = options.open(self.dir.join(BOOTSTRAP_LOCK))?;
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(BootstrapLock { _lock: lock })),
            Err(Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Collects the facts that decide what a host does.
    ///
    /// # Errors
    /// The directory or the prefix cannot be read.
    pub fn find_local_hosts(&self, own_name: &str, new_cluster: bool) -> io::Result<LocalHosts> {
        let running = self.running_hosts()?;
        let hosts = self.hosts_with_identity()?;
        Ok(LocalHosts { own_name: own_name.to_owned(), running, with_identity: hosts, new_cluster })
    }

    /// Waits until it is clear what this host does. Calls `report` with the reason for waiting whenever it changes.
    /// Dropping the future holds no lock.
    ///
    /// # Errors
    /// The directory or the prefix cannot be read.
    pub async fn discover(
        &self,
        own_name: &str,
        new_cluster: bool,
        mut report: impl FnMut(&str),
    ) -> io::Result<DiscoveryResult> {
        let mut reported = String::new();
        loop {
            let mut poll = WAITING_POLL;
            match decide_discovery(&self.find_local_hosts(own_name, new_cluster)?) {
                DiscoveryDecision::Resume => return Ok(DiscoveryResult::Resume),
                DiscoveryDecision::Join(announcement) => return Ok(DiscoveryResult::Join(announcement)),
                DiscoveryDecision::Refuse(why) => return Ok(DiscoveryResult::Refuse(why)),
                // The founder has an identity already, and is announced in a moment.
                DiscoveryDecision::Wait { .. } if self.try_bootstrap_lock()?.is_none() => poll = BOOTSTRAP_POLL,
                DiscoveryDecision::Wait { why } => {
                    if reported != why {
                        report(&why);
                        reported = why;
                    }
                }
                DiscoveryDecision::CreateMesh => {
                    // The previous holder of the lock may have founded a mesh after the first check.
                    if let Some(lock) = self.try_bootstrap_lock()?
                        && decide_discovery(&self.find_local_hosts(own_name, new_cluster)?)
                            == DiscoveryDecision::CreateMesh
                    {
                        return Ok(DiscoveryResult::CreateMesh(lock));
                    }
                    poll = BOOTSTRAP_POLL;
                }
            }
            tokio::time::sleep(poll).await;
        }
    }

    /// The names in a directory, sorted and limited.
    fn names(&self, directory: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(directory)? {
            if names.len() == NAMES_MAX {
                self.warn_once(format!("{} has more than {NAMES_MAX} entries: ignoring the rest", directory.display()));
                break;
            }
            names.extend(entry?.file_name().into_string().ok());
        }
        names.sort();
        Ok(names)
    }

    fn warn_once(&self, message: String) {
        let mut logged = self.logged_warnings.lock();
        if logged.len() < NAMES_MAX && !logged.contains(&message) {
            tracing::warn!("{message}");
            logged.insert(message);
        }
    }
}

impl AnnouncementGuard {
    /// Replaces the announcement of this host.
    ///
    /// # Errors
    /// The file cannot be written; the old one then stays.
    pub fn update(&mut self, announcement: &Announcement) -> io::Result<()> {
        if announcement.host != self.host {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "an update must be for the same host"));
        }
        self.locked_file = self.local.write_announcement(announcement)?;
        Ok(())
    }
}

impl Drop for AnnouncementGuard {
    fn drop(&mut self) {
        let path = self.local.dir.join(&self.host);
        // Without the directory lock, this could remove the file of a successor. A file that stays is stale anyway.
        let Ok(Some(_dir_lock)) = self.local.lock_dir(true) else { return };
        let is_own_file = |metadata: std::fs::Metadata| {
            self.locked_file.metadata().is_ok_and(|own| (own.dev(), own.ino()) == (metadata.dev(), metadata.ino()))
        };
        if std::fs::symlink_metadata(&path).is_ok_and(is_own_file)
            && let Err(error) = std::fs::remove_file(&path)
        {
            tracing::debug!("cannot remove {}: {error}", path.display());
        }
    }
}

#[cfg(test)]
mod tests;
