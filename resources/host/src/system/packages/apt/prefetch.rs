//! Downloads the packages of later transactions while one transaction installs.
//!
//! The files go into a directory of their own, so the download takes none of apt's locks, and a hook that empties apt's
//! cache after each transaction does not delete them. They move into that cache just before their transaction starts.
//! apt chooses the files and verifies their checksums. If anything fails, the transaction downloads them itself.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use mgmt_engine::resource::Fault;
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock, statvfs};
use tokio::sync::{OnceCell, watch as latest};

use crate::system::files::paths_in;
use crate::system::packages::apt::output::{PackageDownload, parse_downloads};
use crate::system::packages::change::PackageChange;
use crate::system::packages::dpkg::ENVIRONMENT;
use crate::system::tools::Tool;

/// The limit for all files that await their transactions.
const BYTES_MAX: u64 = 1 << 30;
/// One download may take this fraction of the free space, so that the running transaction has room to unpack.
const FREE_SPACE_DIVISOR: u64 = 4;
/// A download is abandoned when no data arrives for this long, because a transaction may be waiting for it.
const STALL_TIME: Duration = Duration::from_secs(10);
/// The time limit for one run of apt.
const APT_TIMEOUT: Duration = Duration::from_secs(1_800);
const DIRECTORY_PREFIX: &str = "mgmt-download-";

/// A transaction that has started.
#[derive(Debug)]
pub(super) struct Installation {
    /// The arguments of `apt-get`.
    arguments: Vec<String>,
    /// dpkg's database from before the transaction. Dependencies cannot be resolved while packages are half installed.
    status: File,
    /// The files that the transaction installs. They are looked up when first needed.
    own_files: OnceCell<Vec<PackageDownload>>,
}

impl Installation {
    pub(super) fn new(arguments: Vec<String>, status: File) -> Self {
        Self { arguments, status, own_files: OnceCell::new() }
    }
}

/// The downloads for one transaction. Dropping this deletes them.
#[derive(Debug)]
pub(super) struct DownloadBatch {
    packages: Vec<String>,
    /// apt's cache of package files.
    archives: PathBuf,
    directory: tempfile::TempDir,
    /// Marks the directory as in use.
    _lock: File,
    /// Set when the download starts.
    files: OnceLock<Vec<PackageDownload>>,
    /// Whether all files are here and verified. Locked during the download.
    is_complete: tokio::sync::Mutex<bool>,
}

/// The requests, and the downloads that await their transactions.
#[derive(Debug, Default)]
pub(super) struct Prefetcher {
    requests: Mutex<Vec<PackageChange>>,
    installation: latest::Sender<Option<Arc<Installation>>>,
    batches: Mutex<Vec<Weak<DownloadBatch>>>,
}

impl Prefetcher {
    /// Adds a package to the next download.
    pub(super) fn request(&self, package: PackageChange) {
        self.requests.lock().push(package);
    }

    pub(super) fn take_requests(&self) -> Vec<PackageChange> {
        std::mem::take(&mut *self.requests.lock())
    }

    /// Records that a transaction starts. Its package lists are up to date by now.
    pub(super) fn announce(&self, installation: Installation) {
        self.installation.send_replace(Some(Arc::new(installation)));
    }

    /// The latest transaction. Waits until there is one.
    pub(super) async fn installation(&self) -> Option<Arc<Installation>> {
        self.installation.subscribe().wait_for(Option::is_some).await.ok()?.clone()
    }

    /// Moves the files for these packages into apt's cache, after waiting for a download that is in progress. The first
    /// transaction also cleans up after earlier processes.
    pub(super) async fn hand_over(&self, packages: &[&str]) {
        if self.installation.borrow().is_none()
            && let Err(fault) = remove_abandoned_downloads().await
        {
            tracing::debug!("{fault}");
        }
        let is_needed = |batch: &Arc<DownloadBatch>| batch.packages.iter().any(|name| packages.contains(&&**name));
        for batch in self.batches().into_iter().filter(is_needed) {
            if std::mem::take(&mut *batch.is_complete.lock().await)
                && let Err(error) = batch.move_to_archives()
            {
                tracing::debug!("cannot use the packages that were downloaded ahead: {error}");
            }
        }
    }

    /// Downloads the files that `apt-get` with these arguments needs, except those of the installation and of other
    /// batches.
    pub(super) async fn download(
        &self,
        packages: Vec<String>,
        arguments: &[String],
        installation: &Installation,
    ) -> Result<Arc<DownloadBatch>, Fault> {
        let archives = archives_directory().await?;
        let batch = DownloadBatch::create(packages, &archives, &installation.status);
        let batch = Arc::new(batch.map_err(|error| Fault::path("create a directory beside", &archives, error))?);
        let mut files = batch.missing_files(arguments).await?;
        if files.is_empty() {
            return Ok(batch);
        }
        let own_files = installation.own_files.get_or_try_init(|| batch.all_files(&installation.arguments)).await?;
        let others = self.batches();
        let other_files = others.iter().filter_map(|other| other.files.get()).flatten();
        let known: BTreeSet<_> = other_files.chain(own_files).map(|file| &file.name).collect();
        files.retain(|file| !known.contains(&file.name));
        if files.is_empty() {
            return Ok(batch);
        }
        let stored_bytes = others.iter().map(|other| other.stored_bytes()).sum();
        require_space(files.iter().map(|file| file.bytes).sum(), stored_bytes, batch.directory.path())?;
        batch.files.get_or_init(|| files);
        let mut is_complete = batch.is_complete.lock().await;
        self.batches.lock().push(Arc::downgrade(&batch));
        batch.fetch().await?;
        *is_complete = true;
        drop(is_complete);
        Ok(batch)
    }

    fn batches(&self) -> Vec<Arc<DownloadBatch>> {
        let mut batches = self.batches.lock();
        batches.retain(|batch| batch.strong_count() > 0);
        batches.iter().filter_map(Weak::upgrade).collect()
    }
}

impl DownloadBatch {
    /// Creates the directory on the file system of apt's cache, with a copy of dpkg's database.
    fn create(packages: Vec<String>, archives: &Path, status: &File) -> io::Result<Self> {
        let parent = archives.parent().ok_or(io::ErrorKind::NotFound)?;
        let directory = tempfile::Builder::new().prefix(DIRECTORY_PREFIX).tempdir_in(parent)?;
        let lock = File::open(directory.path())?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)?;
        lock.set_permissions(Permissions::from_mode(0o755))?;
        let mut database = vec![0; usize::try_from(status.metadata()?.len()).map_err(io::Error::other)?];
        status.read_exact_at(&mut database, 0)?;
        fs::write(directory.path().join("status"), database)?;
        let batch = Self {
            packages,
            archives: archives.to_owned(),
            directory,
            _lock: lock,
            files: OnceLock::new(),
            is_complete: tokio::sync::Mutex::new(false),
        };
        // apt downloads as an unprivileged user, who owns its own directory for incomplete files too.
        fs::create_dir(batch.files_directory())?;
        fs::set_permissions(batch.files_directory(), Permissions::from_mode(0o700))?;
        chown(batch.files_directory(), Some(archives.join("partial").metadata()?.uid()), None)?;
        Ok(batch)
    }

    fn files_directory(&self) -> PathBuf {
        self.directory.path().join("files")
    }

    fn stored_bytes(&self) -> u64 {
        let files = paths_in(&self.files_directory()).unwrap_or_default();
        files.iter().filter_map(|file| file.symlink_metadata().ok()).map(|file| file.len()).sum()
    }

    /// An `apt-get` that reads the copy of the database, and does not store what it derives from that copy.
    fn apt_get(&self) -> Tool {
        let status = format!("-oDir::State::status={}", self.directory.path().join("status").display());
        let tool = Tool::new("apt-get").args(["-qq", "-oDir::Cache::pkgcache=", &status]);
        tool.envs(&ENVIRONMENT).with_proxies().within(APT_TIMEOUT)
    }

    /// The files that a transaction with these arguments would download.
    async fn missing_files(&self, arguments: &[String]) -> Result<Vec<PackageDownload>, Fault> {
        let output = self.apt_get().arg("--print-uris").args(arguments).whole_output().run_successfully().await?;
        Ok(parse_downloads(&output.stdout))
    }

    /// The same, including the files that are in apt's cache. A running transaction is still adding to that cache.
    async fn all_files(&self, arguments: &[String]) -> Result<Vec<PackageDownload>, Fault> {
        let empty_cache = format!("-oDir::Cache::archives={}", self.directory.path().display());
        self.missing_files(&[&[empty_cache], arguments].concat()).await
    }

    async fn fetch(&self) -> Result<(), Fault> {
        let path = self.files_directory();
        let directory = File::open(&path).map_err(|error| Fault::path("open", &path, error))?;
        let versions = self.files.get().into_iter().flatten().map(|file| &file.version);
        let download = self.apt_get().args(["download", "--"]).args(versions).in_directory(Arc::new(directory.into()));
        tokio::select! {
            result = download.run_successfully() => result?,
            () = self.wait_for_stall() => return Err(Fault::new("the download has stalled")),
        };
        // apt trusts a file in its cache if the size matches, so only root may change the files from now on.
        chown(&path, Some(0), None).map_err(|error| Fault::path("change the owner of", &path, error))
    }

    async fn wait_for_stall(&self) {
        let mut before = None;
        while before.replace(self.stored_bytes()) != before {
            tokio::time::sleep(STALL_TIME).await;
        }
    }

    fn move_to_archives(&self) -> io::Result<()> {
        for PackageDownload { name, .. } in self.files.get().into_iter().flatten() {
            let path = self.files_directory().join(name);
            let file = path.symlink_metadata()?;
            if file.is_file() && file.uid() == 0 {
                fs::rename(path, self.archives.join(name))?;
            }
        }
        Ok(())
    }
}

/// Where apt keeps package files: /var/cache/apt/archives by default.
async fn archives_directory() -> Result<PathBuf, Fault> {
    let output = Tool::new("apt-config").args(["shell", "A", "Dir::Cache::archives/d"]).run_successfully().await?;
    let path = output.stdout.trim().strip_prefix("A='").and_then(|rest| rest.strip_suffix('\''));
    path.map(PathBuf::from).ok_or_else(|| Fault::new("apt has no cache directory"))
}

fn require_space(bytes: u64, stored_bytes: u64, directory: &Path) -> Result<(), Fault> {
    let disk = statvfs(directory).map_err(|error| Fault::path("examine", directory, error))?;
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    if bytes.saturating_add(stored_bytes) > BYTES_MAX || bytes > free_bytes / FREE_SPACE_DIVISOR {
        return Err(Fault::new(format!("{bytes} bytes would take too much space")));
    }
    Ok(())
}

/// Removes the downloads of processes that were killed.
async fn remove_abandoned_downloads() -> Result<(), Fault> {
    let archives = archives_directory().await?;
    remove_unlocked_directories(&archives).map_err(|error| Fault::path("clean up beside", &archives, error))
}

fn remove_unlocked_directories(archives: &Path) -> io::Result<()> {
    for path in paths_in(archives.parent().unwrap_or(archives))? {
        if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(DIRECTORY_PREFIX))
            && let Ok(directory) = File::open(&path)
            && flock(&directory, FlockOperation::NonBlockingLockExclusive).is_ok()
        {
            fs::remove_dir_all(path)?;
        }
    }
    Ok(())
}
