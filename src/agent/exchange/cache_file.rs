//! The cache file of collected exports. It keeps them in force while there is no mesh, even after a restart.
//!
//! The file has JSON lines: a header, one line for each export, and a checksum. Changes are appended as further sections
//! of the same form, until they are as long as the first one; then the file is replaced. A damaged first section counts as
//! a missing file, and a missing file removes nothing. This module must not know what an export means.
//!
//! A marker file says that the cache may lack exports. Earlier releases read only the first section, so the marker stays
//! while there are more. It then has the checksum of the last section, if that is up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, BufWriter, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use mgmt_base::failure::Failure;
use mgmt_base::hex::hex;
use mgmt_base::time::unix_ms;
use mgmt_consensus::ClusterId;
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_host::system::files::{Durability, if_present, ignore_missing, replace_file};
use mgmt_site::assemble::{GoneExporters, KnownExports};
use mgmt_store::{ExportView, Key, Revision, ValueBytes};

/// Name of the file in the state directory.
const CACHE_FILE_NAME: &str = "collected";
/// Extension of the marker file.
const OUTDATED_EXTENSION: &str = "outdated";
const CACHE_FORMAT_VERSION: u32 = 1;
/// Longest file that is read, in bytes: the largest store in this format, and as much that was appended.
const CACHE_BYTES_MAX: u64 = 2 * (512 << 20);
/// This many bytes may be appended to a first section that is shorter.
const APPENDED_BYTES_MIN: u64 = 64 << 10;

/// The first line of a section.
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
    #[serde(skip_serializing_if = "Option::is_none")]
    gone: Option<CachedGone>,
}

/// See [`GoneExporters`].
#[derive(Debug, Serialize, Deserialize)]
struct CachedGone {
    hosts: BTreeMap<String, u64>,
    /// Always empty. Without it, mgmt 0.4.0 would take the file for damaged, and replace it.
    #[serde(skip_deserializing)]
    inherited: Vec<String>,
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
    Removed {
        removed: String,
    },
    Checksum {
        sum: String,
    },
}

/// The cache file. Clones refer to the same file.
#[derive(Debug, Clone)]
pub struct ExportCacheFile {
    path: PathBuf,
    /// The newest version that the cache was marked as outdated for, until that is written. Locked while the marker
    /// changes.
    marked_version: Arc<Mutex<Option<u64>>>,
    /// Locked while writing, so that only one writer uses the file at a time.
    written: Arc<Mutex<WrittenCache>>,
}

/// What this process has written.
#[derive(Debug, Default)]
struct WrittenCache {
    version: u64,
    /// The exports in the file; `None` if that is not known.
    known: Option<KnownExports>,
    length: u64,
    /// The length at which the file is replaced.
    length_max: u64,
}

#[derive(Debug, Clone, Default)]
pub struct CachedExports {
    pub known: KnownExports,
    /// When the cache was written; `None` if there is none.
    pub written_at: Option<SystemTime>,
    /// The checksum of the last section that could be read, if the file has more than one.
    appended_sum: Option<String>,
}

/// The changes in one section of the file.
struct CacheSection {
    header: CacheHeader,
    entries: Vec<(Key, Option<ValueBytes>)>,
    earlier: BTreeMap<Key, ValueBytes>,
    sum: String,
}

impl CacheSection {
    fn parse(file: &mut impl BufRead) -> io::Result<Self> {
        let damaged = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_owned());
        let parse_key = |key: &str| Key::parse(key).map_err(|_| damaged("a key is damaged"));
        let (mut checksum, mut line) = (Sha256::new(), String::new());
        file.read_line(&mut line)?;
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
            checksum.update(&line);
            line.clear();
            if file.read_line(&mut line)? == 0 {
                return Err(damaged("the file is truncated"));
            }
            match serde_json::from_str(&line)? {
                CacheLine::Checksum { sum } if sum == hex(&checksum.clone().finalize()) => {
                    return Ok(Self { header, entries, earlier: earlier_entries, sum });
                }
                CacheLine::Checksum { .. } => return Err(damaged("it is damaged")),
                CacheLine::Removed { removed } => entries.push((parse_key(&removed)?, None)),
                CacheLine::Entry { key, value, earlier } => {
                    let value = STANDARD.decode(value).map_err(|_| damaged("an entry is damaged"))?.into();
                    match earlier {
                        true => _ = earlier_entries.insert(parse_key(&key)?, value),
                        false => entries.push((parse_key(&key)?, Some(value))),
                    }
                }
            }
        }
    }

    /// Writes a section with these lines, and returns its checksum.
    fn write(known: &KnownExports, lines: impl Iterator<Item = CacheLine>, file: &mut File) -> io::Result<String> {
        let mut file = BufWriter::new(file);
        let mut checksum = Sha256::new();
        let header = CacheHeader {
            v: CACHE_FORMAT_VERSION,
            cluster: known.mesh.map(|mesh| mesh.to_string()).unwrap_or_default(),
            revision: known.view.revision().0,
            at_ms: unix_ms(),
            unconfirmed: known.unconfirmed,
            gone: known.gone.as_ref().map(|gone| CachedGone { hosts: gone.hosts.clone(), inherited: Vec::new() }),
            kinds: known.view.kinds().iter().map(|kind| CachedKind { kind: kind.clone() }).collect(),
        };
        for line in std::iter::once(serde_json::to_vec(&header)).chain(lines.map(|line| serde_json::to_vec(&line))) {
            let mut line = line?;
            line.push(b'\n');
            checksum.update(&line);
            file.write_all(&line)?;
        }
        let sum = hex(&checksum.finalize());
        writeln!(file, "{}", serde_json::to_string(&CacheLine::Checksum { sum: sum.clone() })?)?;
        file.flush().map(|()| sum)
    }
}

impl CacheLine {
    fn entry((key, value): (&Key, &ValueBytes), earlier: bool) -> Self {
        Self::Entry { key: key.to_string(), value: STANDARD.encode(value), earlier }
    }
}

impl CachedExports {
    /// Parses the file, up to an appended section that is incomplete.
    ///
    /// # Errors
    /// The file cannot be read, or its first section is damaged.
    pub fn parse(mut file: impl BufRead) -> io::Result<Self> {
        let CacheSection { mut header, entries, earlier, .. } = CacheSection::parse(&mut file)?;
        let (mut entries, mut appended_sum) = (BTreeMap::from_iter(entries), None);
        while !file.fill_buf()?.is_empty() {
            let Ok(section) = CacheSection::parse(&mut file) else {
                // No marker has this checksum.
                appended_sum = Some("incomplete".to_owned());
                break;
            };
            entries.extend(section.entries);
            (header, appended_sum) = (section.header, Some(section.sum));
        }
        let kinds: BTreeSet<_> = header.kinds.into_iter().map(|CachedKind { kind }| kind).collect();
        let entries = entries.into_iter().filter_map(|(key, value)| Some((key, value?)));
        Ok(Self {
            known: KnownExports {
                mesh: ClusterId::from_hex(&header.cluster),
                view: ExportView::from_entries(Revision(header.revision), kinds, entries),
                earlier: Arc::new(earlier),
                unconfirmed: header.unconfirmed,
                gone: header.gone.map(|gone| Arc::new(GoneExporters { hosts: gone.hosts })),
                may_be_old: false,
            },
            written_at: Some(SystemTime::UNIX_EPOCH + Duration::from_millis(header.at_ms)),
            appended_sum,
        })
    }
}

impl ExportCacheFile {
    /// The cache file in this state directory.
    #[must_use]
    pub fn in_directory(directory: &Path) -> Self {
        Self { path: directory.join(CACHE_FILE_NAME), marked_version: Arc::default(), written: Arc::default() }
    }

    /// For a host that has left its mesh for good, and whose agent does not run.
    ///
    /// # Errors
    /// The disk fails.
    pub fn remove(&self) -> io::Result<()> {
        ignore_missing(std::fs::remove_file(&self.path))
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
        let marker = if_present(std::fs::read_to_string(self.marker_path()));
        if !marker.is_ok_and(|marker| marker == cached.appended_sum) && !mutant::is(Mutant::StaleMemoryTrusted) {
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
    pub fn write_marker(&self, version: u64) -> io::Result<()> {
        let mut marked_version = self.marked_version.lock();
        if marked_version.is_none() {
            self.open_marker(true)?;
        }
        *marked_version = Some(version);
        Ok(())
    }

    fn open_marker(&self, empties: bool) -> io::Result<File> {
        OpenOptions::new().write(true).create(true).truncate(empties).mode(0o600).open(self.marker_path())
    }

    /// Replaces the file as a whole, unless it contains a newer version.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn replace(&self, version: u64, known: &KnownExports) -> io::Result<()> {
        self.write(version, known, false)
    }

    /// The same, but only the changes are written where that is possible.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn append(&self, version: u64, known: &KnownExports) -> io::Result<()> {
        self.write(version, known, true)
    }

    fn write(&self, version: u64, known: &KnownExports, may_append: bool) -> io::Result<()> {
        // After a panic or an error, `known` is `None`.
        let mut written = self.written.lock();
        if version < written.version {
            return Ok(());
        }
        let has_room = may_append && written.length < written.length_max;
        let before = written.known.take().filter(|before| has_room && before.earlier == known.earlier);
        // Another program may have removed or replaced the file.
        let file = OpenOptions::new().append(true).open(&self.path).ok();
        let file = file.filter(|file| file.metadata().is_ok_and(|found| found.len() == written.length));
        let appended_sum = if let Some((before, mut file)) = before.zip(file) {
            let lines = before.view.differing_keys(&known.view).map(|key| match known.view.get(key) {
                Some(value) => CacheLine::entry((key, value), false),
                None => CacheLine::Removed { removed: key.to_string() },
            });
            let sum = CacheSection::write(known, lines, &mut file)?;
            written.length = file.metadata()?.len();
            Some(sum)
        } else {
            let lines = known.view.entries().map(|entry| CacheLine::entry(entry, false));
            let lines = lines.chain(known.earlier.iter().map(|entry| CacheLine::entry(entry, true)));
            let write = |file: &mut File| CacheSection::write(known, lines, file).map(drop);
            replace_file(&self.path, 0o600, Durability::Atomic, write)?;
            written.length = self.path.metadata()?.len();
            written.length_max = written.length + written.length.max(APPENDED_BYTES_MIN);
            None
        };
        (written.version, written.known) = (version, Some(known.clone()));
        let mut marked_version = self.marked_version.lock();
        if marked_version.is_none_or(|marked_version| marked_version <= version) {
            match appended_sum {
                Some(sum) => self.open_marker(false)?.write_all(sum.as_bytes())?,
                None => ignore_missing(std::fs::remove_file(self.marker_path()))?,
            }
            *marked_version = None;
        }
        Ok(())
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
            gone: None,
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
        cache.append(1, &known()).unwrap();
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
        cache.append(1, &known()).unwrap();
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
        cache.append(2, &known()).unwrap();
        cache.clone().append(1, &KnownExports::default()).unwrap();
        assert_eq!(cache.load().unwrap().known, known());
        cache.append(3, &KnownExports::default()).unwrap();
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
        cache.write_marker(1).unwrap();
        cache.append(1, &known()).unwrap();
        assert!(is_complete());
        cache.write_marker(2).unwrap();
        cache.write_marker(3).unwrap();
        assert!(!is_complete());
        cache.append(2, &known()).unwrap();
        assert!(!is_complete(), "version 3 is not written yet");
        cache.append(3, &known()).unwrap();
        assert!(is_complete());
    }

    #[test]
    fn changes_are_appended_until_they_are_as_long_as_the_rest() {
        let directory = tempfile::tempdir().unwrap();
        let cache = ExportCacheFile::in_directory(directory.path());
        let version = |number: u64| {
            let keys = (number..number + 500).map(|key| entry(&format!("x/a/file/{key}"), &[7; 100]));
            KnownExports { view: ExportView::from_entries(Revision(number), ["file".into()].into(), keys), ..known() }
        };
        let mut lengths = Vec::new();
        for number in (0..40).map(|step| step * 20) {
            cache.write_marker(number).unwrap();
            cache.append(number, &version(number)).unwrap();
            let loaded = cache.load().unwrap().known;
            assert_eq!((loaded.view.revision(), loaded), (Revision(number), version(number)));
            lengths.push(cache.path.metadata().unwrap().len());
        }
        assert!(lengths[1] > lengths[0] && lengths[1] - lengths[0] < lengths[0] / 10, "{lengths:?}");
        assert!(!lengths.is_sorted() && lengths.iter().all(|length| *length < lengths[0] * 22 / 10), "{lengths:?}");
        assert!(cache.marker_path().exists(), "earlier releases must not take the first section for complete");
        cache.replace(1000, &version(1000)).unwrap();
        assert!(!cache.marker_path().exists());
        std::fs::remove_file(&cache.path).unwrap();
        cache.append(1001, &version(1001)).unwrap();
        assert_eq!(cache.load().unwrap().known, version(1001));
    }

    #[test]
    fn a_cache_that_has_lost_the_end_of_a_change_covers_no_kind() {
        let directory = tempfile::tempdir().unwrap();
        let cache = ExportCacheFile::in_directory(directory.path());
        cache.append(1, &known()).unwrap();
        let first = cache.path.metadata().unwrap().len();
        let view = ExportView::from_entries(Revision(8), ["file".into()].into(), [entry("x/a/file/one", b"[]")]);
        cache.append(2, &KnownExports { view, ..known() }).unwrap();
        assert!(cache.load().unwrap().known.covers("file"));
        for end in (first..cache.path.metadata().unwrap().len() - 1).rev() {
            File::options().write(true).open(&cache.path).unwrap().set_len(end).unwrap();
            let loaded = cache.load().unwrap().known;
            assert_eq!((loaded.covers("file"), loaded.exports().count()), (false, 3), "cut at {end}");
        }
    }

    #[test]
    fn damage_is_detected() {
        let directory = tempfile::tempdir().unwrap();
        let cache = ExportCacheFile::in_directory(directory.path());
        cache.append(1, &known()).unwrap();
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
