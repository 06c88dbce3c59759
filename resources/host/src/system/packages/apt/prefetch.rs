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
use std::sync::{Arc, Weak};
use std::time::Duration;

use mgmt_engine::resource::Fault;
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock, statvfs};
use tokio::sync::{OnceCell, watch as latest};

use crate::system::blocking::run_blocking;
use crate::system::files::{ignore_missing, paths_in};
use crate::system::packages::apt::output::{PackageDownload, parse_downloads};
use crate::system::packages::change::PackageChange;
use crate::system::packages::dpkg::{DpkgDatabase, ENVIRONMENT};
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
/// The room for apt's binary index of all packages, which takes about 45 MB for Debian's main archive.
const INDEX_BYTES: u64 = 128 << 20;

/// A transaction that has started, and for which nothing was downloaded ahead.
#[derive(Debug)]
pub(super) struct Installation {
    /// The arguments of `apt-get`.
    arguments: Vec<String>,
    /// dpkg's database from before the transaction. Dependencies cannot be resolved while packages are half installed.
    status: File,
    /// The batches that follow this transaction own it.
    area: tokio::sync::Mutex<Weak<DownloadArea>>,
}

/// apt's cache of package files.
#[derive(Debug)]
struct AptCache {
    /// /var/cache/apt/archives by default.
    archives: PathBuf,
    /// Whether files stay there after their installation.
    keeps_files: bool,
}

/// A directory beside apt's cache, with a copy of dpkg's database. apt indexes that copy once, which makes each further
/// start several times faster. Dropping this deletes the directory.
#[derive(Debug)]
struct DownloadArea {
    directory: tempfile::TempDir,
    /// Marks the directory as in use.
    _lock: File,
    cache: AptCache,
    /// The files of the installation. They are looked up when first needed.
    own_files: OnceCell<Vec<PackageDownload>>,
}

/// The downloads for one transaction. Dropping this deletes them.
#[derive(Debug)]
pub(super) struct DownloadBatch {
    packages: Vec<String>,
    files: Vec<PackageDownload>,
    directory: tempfile::TempDir,
    area: Arc<DownloadArea>,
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

    /// The transaction that later downloads build on. Waits until there is one.
    pub(super) async fn installation(&self) -> Option<Arc<Installation>> {
        self.installation.subscribe().wait_for(Option::is_some).await.ok()?.clone()
    }

    /// Waits while this package is being downloaded. Cancel safe.
    pub(super) async fn wait_for_download(&self, package: &str) {
        for batch in self.batches().iter().filter(|batch| batch.is_for(package)) {
            drop(batch.is_complete.lock().await);
        }
    }

    /// Call it just before `apt-get` installs these packages with these arguments, when the package lists are up to date.
    ///
    /// Moves their files into apt's cache, and returns the batches that had them. The first transaction also cleans up
    /// after earlier processes.
    pub(super) async fn prepare_installation(
        &self,
        packages: &[&str],
        arguments: &[String],
        status: &Path,
    ) -> Vec<Arc<DownloadBatch>> {
        if self.installation.borrow().is_none()
            && let Err(fault) = remove_abandoned_downloads().await
        {
            tracing::debug!("{fault}");
        }
        let mut batches = self.batches();
        batches.retain(|batch| packages.iter().any(|name| batch.is_for(name)));
        let mut moved = Vec::new();
        for batch in &batches {
            if std::mem::take(&mut *batch.is_complete.lock().await) {
                moved.push(Arc::clone(batch));
                let batch = Arc::clone(batch);
                if let Err(fault) = run_blocking(move || batch.move_to_archives()).await.flatten() {
                    tracing::debug!("cannot use the packages that were downloaded ahead: {fault}");
                }
            }
        }
        // Otherwise the batches already tell later downloads which files this transaction installs.
        let is_unforeseen = packages.iter().any(|name| !batches.iter().any(|batch| batch.is_for(name)));
        // If the database cannot be opened, apt reports that.
        if is_unforeseen && let Ok(status) = File::open(status) {
            let installation = Installation { arguments: arguments.to_vec(), status, area: Default::default() };
            self.installation.send_replace(Some(Arc::new(installation)));
        }
        moved
    }

    /// Downloads the files that `apt-get` with these arguments needs, except those of the installation and of other
    /// batches.
    pub(super) async fn download(
        &self,
        packages: Vec<String>,
        arguments: &[String],
        installation: &Installation,
    ) -> Result<Arc<DownloadBatch>, Fault> {
        let area = installation.area().await?;
        let mut files = area.missing_files(arguments).await?;
        if !files.is_empty() {
            let own_files = area.own_files.get_or_try_init(|| area.all_files(&installation.arguments)).await?;
            let others = self.batches();
            let other_files = others.iter().flat_map(|other| &other.files);
            let known: BTreeSet<_> = other_files.chain(own_files).map(|file| &file.name).collect();
            files.retain(|file| !known.contains(&file.name));
            let stored_bytes = others.iter().map(|other| other.stored_bytes()).sum();
            require_space(files.iter().map(|file| file.bytes).sum(), stored_bytes, area.directory.path())?;
        }
        let batch = DownloadBatch::create(packages, files, Arc::clone(&area));
        let batch =
            Arc::new(batch.map_err(|error| Fault::path("create a directory in", area.directory.path(), error))?);
        let mut is_complete = batch.is_complete.lock().await;
        self.batches.lock().push(Arc::downgrade(&batch));
        if !batch.files.is_empty() {
            batch.fetch().await?;
        }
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

impl Installation {
    async fn area(&self) -> Result<Arc<DownloadArea>, Fault> {
        let mut current = self.area.lock().await;
        if let Some(area) = current.upgrade() {
            return Ok(area);
        }
        let cache = AptCache::read().await?;
        let archives = cache.archives.clone();
        require_space(INDEX_BYTES, 0, &archives)?;
        let area = DownloadArea::create(cache, &self.status);
        let area = Arc::new(area.map_err(|error| Fault::path("create a directory beside", &archives, error))?);
        *current = Arc::downgrade(&area);
        Ok(area)
    }
}

impl DownloadArea {
    fn create(cache: AptCache, status: &File) -> io::Result<Self> {
        let parent = cache.archives.parent().ok_or(io::ErrorKind::NotFound)?;
        let directory = tempfile::Builder::new().prefix(DIRECTORY_PREFIX).tempdir_in(parent)?;
        let lock = File::open(directory.path())?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)?;
        lock.set_permissions(Permissions::from_mode(0o755))?;
        let mut database = vec![0; usize::try_from(status.metadata()?.len()).map_err(io::Error::other)?];
        status.read_exact_at(&mut database, 0)?;
        fs::write(directory.path().join("status"), database)?;
        Ok(Self { directory, _lock: lock, cache, own_files: OnceCell::new() })
    }

    /// An `apt-get` that reads the copy of the database, and keeps its index beside that copy.
    fn apt_get(&self) -> Tool {
        let option = |name: &str, file: &str| format!("-o{name}={}", self.directory.path().join(file).display());
        let options = [option("Dir::State::status", "status"), option("Dir::Cache::pkgcache", "pkgcache.bin")];
        Tool::new("apt-get").arg("-qq").args(options).envs(&ENVIRONMENT).with_proxies().within(APT_TIMEOUT)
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
}

impl DownloadBatch {
    fn create(packages: Vec<String>, files: Vec<PackageDownload>, area: Arc<DownloadArea>) -> io::Result<Self> {
        let mut builder = tempfile::Builder::new();
        let directory =
            builder.prefix("files-").permissions(Permissions::from_mode(0o700)).tempdir_in(&area.directory)?;
        // apt downloads as an unprivileged user, who owns its own directory for incomplete files too.
        chown(&directory, Some(area.cache.archives.join("partial").metadata()?.uid()), None)?;
        Ok(Self { packages, files, directory, area, is_complete: tokio::sync::Mutex::new(false) })
    }

    fn is_for(&self, package: &str) -> bool {
        self.packages.iter().any(|name| name == package)
    }

    fn stored_bytes(&self) -> u64 {
        let files = paths_in(self.directory.path()).unwrap_or_default();
        files.iter().filter_map(|file| file.symlink_metadata().ok()).map(|file| file.len()).sum()
    }

    async fn fetch(&self) -> Result<(), Fault> {
        let path = self.directory.path();
        let directory = File::open(path).map_err(|error| Fault::path("open", path, error))?;
        let download = self.area.apt_get().args(["download", "--"]).args(self.files.iter().map(|file| &file.version));
        let download = download.in_directory(Arc::new(directory.into()));
        tokio::select! {
            result = download.run_successfully() => result?,
            () = self.wait_for_stall() => return Err(Fault::new("the download has stalled")),
        };
        // apt trusts a file in its cache if the size matches, so only root may change the files from now on.
        chown(path, Some(0), None).map_err(|error| Fault::path("change the owner of", path, error))
    }

    async fn wait_for_stall(&self) {
        let mut before = None;
        while before.replace(self.stored_bytes()) != before {
            tokio::time::sleep(STALL_TIME).await;
        }
    }

    fn move_to_archives(&self) -> Result<(), Fault> {
        let archives = &self.area.cache.archives;
        let move_file = |name: &str| -> io::Result<()> {
            let path = self.directory.path().join(name);
            let file = path.symlink_metadata()?;
            if !file.is_file() || file.uid() != 0 {
                return Ok(());
            }
            match fs::rename(&path, archives.join(name)) {
                // The cache is a mount of its own.
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                    let mut copy = tempfile::NamedTempFile::new_in(archives)?;
                    io::copy(&mut File::open(&path)?, &mut copy)?;
                    copy.as_file().set_permissions(file.permissions())?;
                    copy.persist(archives.join(name))?;
                    fs::remove_file(path)
                }
                result => result,
            }
        };
        let result = self.files.iter().try_for_each(|file| move_file(&file.name));
        result.map_err(|error| Fault::path("move a file to", archives, error))
    }

    /// Call it after the transaction. Deletes the files that apt would not have left in its cache: those that it did not
    /// install, or all if it keeps none.
    pub(super) fn remove_surplus(&self, database: &DpkgDatabase) {
        let AptCache { archives, keeps_files } = &self.area.cache;
        for file in &self.files {
            let is_installed = file.version.split_once('=').is_some_and(|(package, version)| {
                database.get(package).version.is_some_and(|installed| installed == version)
            });
            if !(*keeps_files && is_installed)
                && let Err(error) = ignore_missing(fs::remove_file(archives.join(&file.name)))
            {
                tracing::debug!("cannot remove {} from apt's cache: {error}", file.name);
            }
        }
    }
}

impl AptCache {
    async fn read() -> Result<Self, Fault> {
        let query = ["shell", "ARCHIVES", "Dir::Cache::archives/d", "KEEP", "APT::Keep-Downloaded-Packages/b"];
        let output = Tool::new("apt-config").args(query).run_successfully().await?;
        let value =
            |name: &str| output.stdout.lines().find_map(|line| line.strip_prefix(name)?.strip_circumfix("='", '\''));
        let archives = value("ARCHIVES").ok_or_else(|| Fault::new("apt has no cache directory"))?;
        Ok(Self { archives: archives.into(), keeps_files: value("KEEP") != Some("false") })
    }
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
    let archives = AptCache::read().await?.archives;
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
