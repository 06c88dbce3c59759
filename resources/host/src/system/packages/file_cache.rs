//! Caches data that was read from files until one of the files changes. An unchanged file costs one `stat`.

use std::fs;
use std::future::Future;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use mgmt_engine::resource::Fault;
use parking_lot::Mutex;

/// Identifies the version of some files: device, inode, size and modification time. The time of a status change is left
/// out, because reading an SQLite database sets the owner of its journal again.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct FileSetVersion(Vec<Option<FileIdentity>>);

type FileIdentity = (u64, u64, u64, i64, i64);

impl FileSetVersion {
    /// The version of these files now. A file that cannot be examined counts as missing: reading it gives the real
    /// error.
    pub(super) fn of<P: AsRef<Path>>(paths: &[P]) -> Self {
        let identity = |path: &P| {
            let metadata = fs::metadata(path).ok()?;
            Some((metadata.dev(), metadata.ino(), metadata.size(), metadata.mtime(), metadata.mtime_nsec()))
        };
        Self(paths.iter().map(identity).collect())
    }
}

/// A cached value, with the version of the files that it was read from.
#[derive(Debug)]
pub(super) struct FileCache<T> {
    cached: Mutex<Option<(FileSetVersion, Arc<T>)>>,
    /// Held while reading, so that simultaneous requests read only once.
    reading: tokio::sync::Mutex<()>,
}

impl<T> Default for FileCache<T> {
    fn default() -> Self {
        Self { cached: Mutex::default(), reading: tokio::sync::Mutex::default() }
    }
}

impl<T> FileCache<T> {
    /// The cached value, or the result of `read` if one of the files has changed. Cancel safe.
    pub(super) async fn get<P, F>(&self, paths: &[P], read: impl FnOnce() -> F) -> Result<Arc<T>, Fault>
    where
        P: AsRef<Path>,
        F: Future<Output = Result<T, Fault>>,
    {
        if let Some(cached) = self.cached_for(&FileSetVersion::of(paths)) {
            return Ok(cached);
        }
        let _one_at_a_time = self.reading.lock().await;
        let version = FileSetVersion::of(paths);
        if let Some(cached) = self.cached_for(&version) {
            return Ok(cached);
        }
        // Cached under the version seen before reading: a write in between makes the next caller read again.
        let value = Arc::new(read().await?);
        *self.cached.lock() = Some((version, Arc::clone(&value)));
        Ok(value)
    }

    fn cached_for(&self, version: &FileSetVersion) -> Option<Arc<T>> {
        let cached = self.cached.lock();
        cached.as_ref().filter(|(cached_version, _)| cached_version == version).map(|(_, value)| Arc::clone(value))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[tokio::test]
    async fn unchanged_files_are_read_once() {
        let directory = tempfile::tempdir().unwrap();
        let paths = [directory.path().join("a"), directory.path().join("b")];
        let (cache, reads) = (FileCache::default(), AtomicU32::new(0));
        let read = || async {
            reads.fetch_add(1, Ordering::SeqCst);
            Ok(fs::read_to_string(&paths[0]).unwrap_or_default())
        };
        assert_eq!(*cache.get(&paths, read).await.unwrap(), "");
        fs::write(&paths[0], "one").unwrap();
        let (a, b) = tokio::join!(cache.get(&paths, read), cache.get(&paths, read));
        assert_eq!((a.unwrap().as_str(), b.unwrap().as_str()), ("one", "one"));
        assert_eq!(reads.load(Ordering::SeqCst), 2);
        fs::write(&paths[1], "another file of the same").unwrap();
        cache.get(&paths, read).await.unwrap();
        assert_eq!(reads.load(Ordering::SeqCst), 3);
    }
}
