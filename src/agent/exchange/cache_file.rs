//! The cache file of collected exports. It keeps them in force while there is no mesh, even after a restart.
//!
//! The file has JSON lines: a header, one line for each export, and a checksum. It is always replaced as a whole. A
//! damaged file counts as missing, and a missing file removes nothing. This module must not know what an export means.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, BufWriter, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use mgmt_base::failure::Failure;
use mgmt_base::hex::hex;
use mgmt_base::time::unix_ms;
use mgmt_consensus::ClusterId;
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_resources::system::files::{Durability, replace_file};
use mgmt_site::assemble::KnownExports;
use mgmt_store::{ExportView, Key, Revision, ValueBytes};

/// Name of the file in the state directory.
const CACHE_FILE_NAME: &str = "collected";
/// Extension of the marker file. It exists while the cache lacks exports that this host has already seen.
const OUTDATED_EXTENSION: &str = "outdated";
const CACHE_FORMAT_VERSION: u32 = 1;
/// Longest file that is read, in bytes: the largest store in this format.
const CACHE_BYTES_MAX: u64 = 512 << 20;

/// The first line.
#[derive(Debug, Serialize, Deserialize)]
struct CacheHeader {
    v: u32,
    cluster: String,
    revision: u64,
    at_ms: u64,
    #[serde(rename = "asked")]
    kinds: Vec<CachedKind>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    unconfirmed: bool,
}

/// A kind whose exports the cache contains.
#[derive(Debug, Serialize, Deserialize)]
struct CachedKind {
    kind: String,
}

/// Any other line.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum CacheLine {
    Entry {
        key: String,
        value: String,
        /// Whether the export is from an earlier mesh.
        #[serde(default, rename = "inherited", skip_serializing_if = "std::ops::Not::not")]
        earlier: bool,
    },
    Checksum {
        sum: String,
    },
}

/// The cache file. Clones refer to the same file.
#[derive(Debug, Clone)]
pub struct ExportCacheFile {
    path: PathBuf,
    /// The newest version that the marker was created for, if the marker exists. Locked while the marker is created or
    /// removed.
    marked_version: Arc<Mutex<Option<u64>>>,
    /// The newest version written. Locked while writing, so that only one writer uses the file at a time.
    written_version: Arc<Mutex<u64>>,
}

/// The contents of the cache.
#[derive(Debug, Clone, Default)]
pub struct CachedExports {
    /// The exports.
    pub known: KnownExports,
    /// When the cache was written; `None` if there is none.
    pub written_at: Option<SystemTime>,
}

impl CachedExports {
    /// Parses the file.
    ///
    /// # Errors
    /// The file cannot be read, or it is damaged.
    pub fn parse(mut file: impl BufRead) -> io::Result<Self> {
        let damaged = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_owned());
        let (mut checksum, mut line) = (Sha256::new(), String::new());
        file.read_line(&mut line)?;
        checksum.update(&line);
        let version = serde_json::from_str::<serde_json::Value>(&line)?["v"].as_u64();
        if let Some(version) = version.filter(|version| *version > CACHE_FORMAT_VERSION.into()) {
            return Err(io::Error::new(io::ErrorKind::Unsupported, format!("it has the unknown format {version}")));
        }
        let header: CacheHeader = serde_json::from_str(&line)?;
        if header.v != CACHE_FORMAT_VERSION {
            return Err(damaged("its header is damaged"));
        }
        let (mut entries, mut earlier_entries) = (Vec::new(), BTreeMap::new());
        loop {
            line.clear();
            if file.read_line(&mut line)? == 0 {
                return Err(damaged("its end is missing"));
            }
            match serde_json::from_str(&line)? {
                CacheLine::Checksum { sum } => {
                    if sum != hex(&checksum.finalize()) {
                        return Err(damaged("it is damaged"));
                    }
                    break;
                }
                CacheLine::Entry { key, value, earlier } => {
                    let key = Key::parse(&key).map_err(|_| damaged("a key is damaged"))?;
                    let value = STANDARD.decode(value).map_err(|_| damaged("an entry is damaged"))?;
                    if earlier {
                        earlier_entries.insert(key, ValueBytes::from(value));
                    } else {
                        entries.push((key, ValueBytes::from(value)));
                    }
                    checksum.update(&line);
                }
            }
        }
        let kinds: BTreeSet<_> = header.kinds.into_iter().map(|CachedKind { kind }| kind).collect();
        Ok(Self {
            known: KnownExports {
                mesh: ClusterId::from_hex(&header.cluster),
                view: ExportView::from_entries(Revision(header.revision), kinds, entries),
                earlier: Arc::new(earlier_entries),
                unconfirmed: header.unconfirmed,
                may_be_old: false,
            },
            written_at: Some(SystemTime::UNIX_EPOCH + Duration::from_millis(header.at_ms)),
        })
    }
}

impl ExportCacheFile {
    /// The cache file in this state directory.
    #[must_use]
    pub fn in_directory(directory: &Path) -> Self {
        Self { path: directory.join(CACHE_FILE_NAME), marked_version: Arc::default(), written_version: Arc::default() }
    }

    fn marker_path(&self) -> PathBuf {
        self.path.with_extension(OUTDATED_EXTENSION)
    }

    /// Loads the cache. If the file cannot be read, a warning is logged and the cache is empty.
    ///
    /// # Errors
    /// A newer version has written it.
    pub fn load(&self) -> Result<CachedExports, Failure> {
        let mut cached = match self.read() {
            Ok(cached) => cached,
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                return Err(Failure::too_new(format_args!("{}: {error}", self.path.display())));
            }
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    tracing::warn!(
                        "cannot read the cached exports in {}: {error}; continuing without them until the mesh is available",
                        self.path.display()
                    );
                }
                return Ok(CachedExports::default());
            }
        };
        if self.marker_path().exists() && !mutant::is(Mutant::StaleMemoryTrusted) {
            // An outdated cache may lack exports, so it covers no kind completely.
            let view = &cached.known.view;
            let entries = view.entries().map(|(key, value)| (key.clone(), value.clone()));
            cached.known.view = ExportView::from_entries(view.revision(), BTreeSet::new(), entries);
        }
        Ok(cached)
    }

    fn read(&self) -> io::Result<CachedExports> {
        CachedExports::parse(BufReader::new(File::open(&self.path)?.take(CACHE_BYTES_MAX)))
    }

    /// Marks the file as outdated until this version of the exports is written. A process that loads an outdated cache
    /// does not treat it as complete. The marker is not synced: a machine crash that loses it also loses all later
    /// changes on the same file system.
    ///
    /// # Errors
    /// The marker cannot be created.
    pub fn mark_outdated(&self, version: u64) -> io::Result<()> {
        // No code panics while it holds the lock, so the data behind a poisoned lock is consistent.
        let mut marked_version = self.marked_version.lock().unwrap_or_else(PoisonError::into_inner);
        if marked_version.is_none() {
            let mut options = OpenOptions::new();
            options.write(true).create(true).truncate(false).mode(0o600).open(self.marker_path())?;
        }
        *marked_version = Some(version);
        Ok(())
    }

    /// Replaces the file as a whole, unless it contains a newer version.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn persist(&self, version: u64, known: &KnownExports) -> io::Result<()> {
        // No code panics after the version has changed.
        let mut written_version = self.written_version.lock().unwrap_or_else(PoisonError::into_inner);
        if version < *written_version {
            return Ok(());
        }
        replace_file(&self.path, 0o600, Durability::Atomic, |file| Self::write(known, file))?;
        *written_version = version;
        let mut marked_version = self.marked_version.lock().unwrap_or_else(PoisonError::into_inner);
        if marked_version.is_some_and(|marked_version| marked_version <= version) {
            std::fs::remove_file(self.marker_path())?;
            *marked_version = None;
        }
        Ok(())
    }

    fn write(known: &KnownExports, file: &mut File) -> io::Result<()> {
        let mut file = BufWriter::new(file);
        let mut checksum = Sha256::new();
        let mut write_line = |mut line: Vec<u8>| -> io::Result<()> {
            line.push(b'\n');
            checksum.update(&line);
            file.write_all(&line)
        };
        let header = CacheHeader {
            v: CACHE_FORMAT_VERSION,
            cluster: known.mesh.map(|mesh| mesh.to_string()).unwrap_or_default(),
            revision: known.view.revision().0,
            at_ms: unix_ms(),
            unconfirmed: known.unconfirmed,
            kinds: known.view.kinds().iter().map(|kind| CachedKind { kind: kind.clone() }).collect(),
        };
        write_line(serde_json::to_vec(&header)?)?;
        let entries = known.view.entries().map(|entry| (entry, false));
        for ((key, value), earlier) in entries.chain(known.earlier.iter().map(|entry| (entry, true))) {
            let entry = CacheLine::Entry { key: key.to_string(), value: STANDARD.encode(value), earlier };
            write_line(serde_json::to_vec(&entry)?)?;
        }
        let end = serde_json::to_string(&CacheLine::Checksum { sum: hex(&checksum.finalize()) })?;
        writeln!(file, "{end}")?;
        file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESH: ClusterId = ClusterId(1);

    fn entry(key: &str, value: &[u8]) -> (Key, ValueBytes) {
        (Key::parse(key).unwrap(), ValueBytes::from(value))
    }

    fn known() -> KnownExports {
        let entries = [entry("x/a/file/one", b"{}"), entry("x/b/file/two \u{fc}", b"\xff\x00")];
        KnownExports {
            unconfirmed: false,
            may_be_old: false,
            mesh: Some(MESH),
            view: ExportView::from_entries(Revision(7), BTreeSet::from(["file".to_owned()]), entries),
            earlier: Arc::new(BTreeMap::from([entry("x/c/file/three", b"{}")])),
        }
    }

    #[test]
    fn a_written_cache_can_be_loaded() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = tempfile::tempdir().unwrap();
        let cache = ExportCacheFile::in_directory(directory.path());
        assert!(cache.load().unwrap().written_at.is_none());
        cache.persist(1, &known()).unwrap();
        let loaded = cache.load().unwrap();
        assert!(loaded.written_at.is_some());
        assert_eq!((&loaded.known, loaded.known.view.revision()), (&known(), Revision(7)));
        assert_eq!(std::fs::metadata(&cache.path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    /// Hosts of earlier versions read and write this text.
    #[test]
    fn the_file_format_is_stable() {
        let directory = tempfile::tempdir().unwrap();
        let cache = ExportCacheFile::in_directory(directory.path());
        cache.persist(1, &known()).unwrap();
        let text = std::fs::read_to_string(&cache.path).unwrap();
        let (before, rest) = text.split_once(r#""at_ms":"#).unwrap();
        let (_, after) = rest.split_once(',').unwrap();
        let (after, _) = after.split_once(r#"{"sum":""#).unwrap();
        expect_test::expect![[r#"
            {"v":1,"cluster":"00000000000000000000000000000001","revision":7,"asked":[{"kind":"file"}]}
            {"key":"x/a/file/one","value":"e30="}
            {"key":"x/b/file/two ü","value":"/wA="}
            {"key":"x/c/file/three","value":"e30=","inherited":true}
        "#]]
        .assert_eq(&format!("{before}{after}"));
    }

    #[test]
    fn only_exports_of_earlier_meshes_are_missing_in_the_store() {
        let keys = |mesh| known().earlier_than(mesh).into_keys().map(|key| key.to_string()).collect::<Vec<_>>();
        assert_eq!(keys(MESH), ["x/c/file/three"]);
        assert_eq!(keys(ClusterId(2)), ["x/a/file/one", "x/b/file/two \u{fc}", "x/c/file/three"]);
    }

    #[test]
    fn an_older_version_does_not_replace_a_newer_one() {
        let directory = tempfile::tempdir().unwrap();
        let cache = ExportCacheFile::in_directory(directory.path());
        cache.persist(2, &known()).unwrap();
        cache.clone().persist(1, &KnownExports::default()).unwrap();
        assert_eq!(cache.load().unwrap().known, known());
        cache.persist(3, &KnownExports::default()).unwrap();
        assert_eq!(cache.load().unwrap().known, KnownExports::default());
    }

    #[test]
    fn an_outdated_cache_covers_no_kind() {
        let directory = tempfile::tempdir().unwrap();
        let cache = ExportCacheFile::in_directory(directory.path());
        let is_complete = || {
            let loaded = ExportCacheFile::in_directory(directory.path()).load().unwrap().known;
            assert!(loaded.exports().eq(known().exports()), "all written exports are loaded");
            loaded.covers("file")
        };
        cache.mark_outdated(1).unwrap();
        cache.persist(1, &known()).unwrap();
        assert!(is_complete());
        cache.mark_outdated(2).unwrap();
        cache.mark_outdated(3).unwrap();
        assert!(!is_complete());
        cache.persist(2, &known()).unwrap();
        assert!(!is_complete(), "version 3 is not written yet");
        cache.persist(3, &known()).unwrap();
        assert!(is_complete());
    }

    #[test]
    fn damage_is_detected() {
        let directory = tempfile::tempdir().unwrap();
        let cache = ExportCacheFile::in_directory(directory.path());
        cache.persist(1, &known()).unwrap();
        let written = std::fs::read(&cache.path).unwrap();
        for end in 0..written.len() {
            std::fs::write(&cache.path, &written[..end]).unwrap();
            assert_eq!(cache.read().is_ok(), end == written.len() - 1, "cut at {end}");
        }
        for at in 0..written.len() - 1 {
            let mut bytes = written.clone();
            bytes[at] ^= 1;
            std::fs::write(&cache.path, &bytes).unwrap();
            assert!(cache.read().is_err(), "changed at {at}: {:?}", String::from_utf8_lossy(&bytes));
        }
    }
}
