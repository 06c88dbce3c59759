//! Finds files that are newer than they were when the command last succeeded.
//!
//! Modification times are compared with recorded ones, never with the clock. A file from yesterday that is put in place
//! today therefore counts as newer, and a clock that is set back does no harm.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Fault;
use mgmt_host::system::saved_state::SavedState;

const RECORD_KIND: &str = "exec-mtimes";

/// A modification time: seconds and nanoseconds.
type Mtime = (i64, i64);

/// The modification times of those files that exist.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FileMtimes(BTreeMap<PathBuf, Mtime>);

impl FileMtimes {
    /// Reads the present times.
    ///
    /// # Errors
    /// A file cannot be examined.
    pub(super) fn read(paths: &[PathBuf]) -> Result<Self, Fault> {
        let mut times = BTreeMap::new();
        for path in paths {
            match std::fs::metadata(path) {
                Ok(metadata) => _ = times.insert(path.clone(), (metadata.mtime(), metadata.mtime_nsec())),
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
                Err(error) => return Err(Fault::path("inspect", path, error)),
            }
        }
        Ok(Self(times))
    }

    /// The times at the start of the last successful run of `name`; `None` if there was none.
    ///
    /// # Errors
    /// The record cannot be read.
    pub(super) fn load(saved_state: &SavedState, name: &str) -> Result<Option<Self>, Fault> {
        let record = saved_state
            .get(RECORD_KIND, name)
            .map_err(|error| Fault::new(format!("cannot read saved mtimes: {error}")))?;
        Ok(record.and_then(|record| Self::decode(&record)))
    }

    /// Saves these times as those of the last success.
    ///
    /// # Errors
    /// The record cannot be written.
    pub(super) fn save(&self, saved_state: &SavedState, name: &str) -> Result<(), Fault> {
        saved_state
            .save(RECORD_KIND, name, &self.encode())
            .map_err(|error| Fault::new(format!("cannot save mtimes: {error}")))
    }

    /// The first file that is newer than in `earlier`, or that is missing there.
    pub(super) fn newer_than(&self, earlier: &Self) -> Option<&Path> {
        let newer = |(path, time): &(&PathBuf, &Mtime)| earlier.0.get(*path).is_none_or(|earlier| *time > earlier);
        self.0.iter().find(newer).map(|(path, _)| path.as_path())
    }

    /// Encodes each file as `SECONDS NANOSECONDS PATH` and a zero byte, which no path contains.
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (path, (seconds, nanoseconds)) in &self.0 {
            bytes.extend_from_slice(format!("{seconds} {nanoseconds} ").as_bytes());
            bytes.extend_from_slice(path.as_os_str().as_bytes());
            bytes.push(0);
        }
        bytes
    }

    /// Decodes what [`Self::encode`] writes. `None` if the bytes are damaged, which counts as no earlier success.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut times = BTreeMap::new();
        for entry in bytes.split_inclusive(|byte| *byte == 0) {
            let mut parts = entry.strip_suffix(&[0])?.splitn(3, |byte| *byte == b' ');
            let mut number = || str::from_utf8(parts.next()?).ok()?.parse().ok();
            let time = (number()?, number()?);
            let path = std::ffi::OsString::from_vec(parts.next()?.to_vec());
            times.insert(PathBuf::from(path), time);
        }
        Some(Self(times))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_times_are_decoded() {
        let times = FileMtimes(BTreeMap::from([(PathBuf::from("/a b"), (-1, 5)), (PathBuf::from("/c"), (9, 0))]));
        assert_eq!(FileMtimes::decode(&times.encode()), Some(times));
        assert_eq!(FileMtimes::decode(b""), Some(FileMtimes::default()));
        assert_eq!(FileMtimes::decode(b"1 2 /a"), None);
        assert_eq!(FileMtimes::decode(b"x 2 /a\0"), None);
    }

    #[test]
    fn a_file_is_newer_if_it_changed_later_or_did_not_exist() {
        let at = |path: &str, time| FileMtimes(BTreeMap::from([(PathBuf::from(path), time)]));
        assert_eq!(at("/a", (5, 1)).newer_than(&at("/a", (5, 0))), Some(Path::new("/a")));
        assert_eq!(at("/a", (5, 0)).newer_than(&at("/a", (5, 0))), None);
        assert_eq!(at("/a", (4, 9)).newer_than(&at("/a", (5, 0))), None);
        assert_eq!(at("/a", (4, 9)).newer_than(&FileMtimes::default()), Some(Path::new("/a")));
        assert_eq!(FileMtimes::default().newer_than(&at("/a", (5, 0))), None);
    }
}
