//! Replaces files as a whole, and creates and removes what may exist or be missing.

pub mod fsync;
pub mod in_place;
pub mod privacy;
pub mod security;
pub mod state;
pub mod writers;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Condvar, LazyLock, Mutex, MutexGuard, PoisonError};

use rustix::fs::{Mode, OFlags, Stat};

pub use privacy::is_world_readable;

/// Starts the names of the temporary files that resources write beside a managed file.
pub const TEMP_PREFIX: &str = ".mgmt~";
/// The same for the files of this process. A counter follows.
pub static OWN_TEMP_PREFIX: LazyLock<String> = LazyLock::new(|| format!("{TEMP_PREFIX}{}-", std::process::id()));

/// What a power failure may do to a replaced file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// It may damage the file.
    None,
    /// It may bring back the old content.
    Atomic,
    /// The new content stays.
    Durable,
}

/// The files that are being replaced. Two writers of one file would share a temporary file, so they take turns.
static BUSY: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
static TURN_ENDED: Condvar = Condvar::new();

/// The right to replace a file.
struct Turn(PathBuf);

impl Turn {
    fn wait_for(temporary: PathBuf) -> Self {
        let mut busy = lock_busy();
        while !busy.insert(temporary.clone()) {
            busy = TURN_ENDED.wait(busy).unwrap_or_else(PoisonError::into_inner);
        }
        Self(temporary)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        lock_busy().remove(&self.0);
        TURN_ENDED.notify_all();
    }
}

fn lock_busy() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    BUSY.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Replaces a file by a new one with this mode, which `write` fills. Readers see the old content or the new one, also
/// after a crash. A symlink is replaced, not followed. Returns the new file.
///
/// # Errors
/// The file cannot be written; the old one then stays. Or the directory cannot be synced.
pub fn replace_file(
    path: &Path,
    mode: u32,
    durability: Durability,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<File> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidFilename)?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut hidden_name = OsString::from(".");
    hidden_name.push(name);
    hidden_name.push(".new");
    let Turn(temporary) = &Turn::wait_for(directory.join(hidden_name));
    // A crash may have left one.
    ignore_missing(fs::remove_file(temporary))?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(temporary)?;
    let result = write(&mut file)
        .and_then(|()| if durability == Durability::None { Ok(()) } else { file.sync_all() })
        .and_then(|()| fs::rename(temporary, path));
    if result.is_err() {
        // The first error is the one to report.
        fs::remove_file(temporary).ok();
    }
    result?;
    if durability == Durability::Durable {
        sync_directory(directory)?;
    }
    Ok(file)
}

/// Makes the names in a directory durable.
///
/// # Errors
/// The directory cannot be opened or synced.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Creates a directory that only this user can access, unless the path exists already.
///
/// # Errors
/// The directory cannot be created.
pub fn create_private_directory(path: PathBuf) -> io::Result<PathBuf> {
    match DirBuilder::new().mode(0o700).create(&path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(path),
    }
}

/// Counts the removal of something that does not exist as a success.
///
/// # Errors
/// Any other error of the removal.
pub fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    if_present(result).map(drop)
}

/// Turns the error for something that does not exist into `None`.
///
/// # Errors
/// Any other error.
pub fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// The paths in a directory, sorted. A missing directory has none.
///
/// # Errors
/// The directory cannot be read.
pub fn paths_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = if_present(fs::read_dir(directory))?.into_iter().flatten();
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort_unstable_by(|one, other| one.as_os_str().cmp(other.as_os_str()));
    Ok(paths)
}

/// Creates a directory and its missing parents, for this user only.
///
/// # Errors
/// One of them cannot be created.
pub fn create_private_directories(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// The size of an entry and the time of its contents. A new owner or mode changes neither, nor does going back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct FileStamp {
    pub(crate) size: u64,
    pub(crate) modified: (i64, i64),
}

impl FileStamp {
    pub fn of(path: &Path) -> Option<Self> {
        path.symlink_metadata().ok().map(|file| Self::from(&file))
    }

    pub const fn size(self) -> u64 {
        self.size
    }
}

impl From<&fs::Metadata> for FileStamp {
    fn from(file: &fs::Metadata) -> Self {
        Self { size: file.len(), modified: (file.mtime(), file.mtime_nsec()) }
    }
}

impl From<&Stat> for FileStamp {
    fn from(file: &Stat) -> Self {
        Self { size: file.st_size.unsigned_abs(), modified: (file.st_mtime, file.st_mtime_nsec.cast_signed()) }
    }
}

/// The contents of a regular file; `None` if it is missing.
///
/// # Errors
/// It cannot be read, is too large, or is something else.
pub fn read_regular(path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let damaged = |reason| Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    // Without NONBLOCK, opening a pipe would wait for a writer.
    let mut file = match rustix::fs::open(path, OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty()) {
        Err(rustix::io::Errno::NOENT) if path.is_symlink() => return damaged("it is a dangling link"),
        Err(rustix::io::Errno::NOENT) => return Ok(None),
        file => File::from(file?),
    };
    let mut bytes = Vec::new();
    match file.metadata()? {
        metadata if !metadata.is_file() => damaged("it is not a regular file"),
        metadata if metadata.len() > bytes_max => damaged("it is too large"),
        _ => file.read_to_end(&mut bytes).map(|_| Some(bytes)),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn replace(path: &Path, text: &str) -> io::Result<File> {
        replace_file(path, 0o600, Durability::Durable, |file| file.write_all(text.as_bytes()))
    }

    #[test]
    fn the_content_is_the_old_one_or_the_new_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(directory.path().join(".file.new"), "left by a crash").unwrap();
        replace(&path, "old").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let failed = replace_file(&path, 0o600, Durability::Atomic, |file| {
            file.write_all(b"half")?;
            assert_eq!(fs::read_to_string(&path).unwrap(), "old");
            Err(io::Error::other("the disk is full"))
        });
        assert_eq!(failed.unwrap_err().to_string(), "the disk is full");
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
        replace(&path, "new").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        fs::create_dir(directory.path().join("folder")).unwrap();
        assert!(replace(&directory.path().join("folder"), "").is_err());
        let mut names: Vec<_> = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["file", "folder"], "no temporary file is left");
    }

    #[test]
    fn writers_of_one_file_take_turns() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        std::thread::scope(|scope| {
            for letter in ["a", "b", "c", "d"] {
                let path = &path;
                scope.spawn(move || (0..20).for_each(|_| drop(replace(path, &letter.repeat(10_000)).unwrap())));
            }
        });
        let text = fs::read_to_string(&path).unwrap();
        assert_eq!(text, text[..1].repeat(10_000));
    }
}
