//! SHA-256 checksums of files, with a cache that avoids reading an unchanged file again.
//!
//! A cached checksum always matches the present contents. A checksum is cached only if the file had not changed for a
//! few seconds when it was read. Otherwise a second change within one tick of the file system's clock could go
//! unnoticed.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, UNIX_EPOCH};
use std::{fmt, io};

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use mgmt_engine::Clock;

use crate::system::hex::{hex, unhex};

/// How much is read at once.
const CHUNK_BYTES: usize = 256 << 10;
/// File timestamps advance in steps of a few milliseconds, on some file systems of two seconds.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// A SHA-256 checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Checksum([u8; 32]);

/// The identity, size and times of a file. They differ after the file has been replaced or written to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileStamp {
    device: u64,
    inode: u64,
    size: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

/// The last checksum of one file, with the stamp that it belongs to.
#[derive(Debug, Default)]
pub struct ChecksumCache(Mutex<Option<(FileStamp, Checksum)>>);

/// Computes a checksum from data that arrives in pieces.
#[derive(Debug, Default, Clone)]
pub struct ChecksumHasher(Sha256);

impl Checksum {
    /// Parses 64 hexadecimal digits in upper or lower case, with an optional prefix `sha256:`. Also accepts the whole
    /// lines that `sha256sum` and `sha256sum --tag` print for one file.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let text = text.trim();
        if text.contains('\n') {
            return Err("has several lines: give only the checksum of this file");
        }
        let text = text.strip_prefix("sha256:").unwrap_or(text).trim_start();
        let tagged = text.strip_prefix("SHA256 (").and_then(|text| text.rsplit_once(") = "));
        let digits = tagged.map_or(text, |(_, digits)| digits).trim_start_matches('\\');
        let digits = digits.split([' ', '\t']).next().unwrap_or_default();
        let bytes = unhex(digits).ok_or("is not a SHA-256 checksum: it needs 64 hexadecimal digits");
        let length = bytes.as_ref().map_or(0, Vec::len);
        bytes?.try_into().map(Self).map_err(|_| match length {
            16 => "has 32 digits, like an MD5 checksum; SHA-256 has 64",
            20 => "has 40 digits, like a SHA-1 checksum; SHA-256 has 64",
            48 => "has 96 digits, like a SHA-384 checksum; SHA-256 has 64",
            64 => "has 128 digits, like a SHA-512 checksum; SHA-256 has 64",
            _ => "is not a SHA-256 checksum: it needs 64 hexadecimal digits",
        })
    }

    /// Reads to the end and returns the checksum of the data.
    pub fn read(mut reader: impl io::Read) -> io::Result<Self> {
        let (mut hasher, mut buffer) = (ChecksumHasher::default(), vec![0; CHUNK_BYTES]);
        loop {
            match reader.read(&mut buffer) {
                Ok(0) => return Ok(hasher.finish()),
                Ok(count) => hasher.update(&buffer[..count]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}

impl ChecksumHasher {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn finish(self) -> Checksum {
        Checksum(self.0.finalize().into())
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl FileStamp {
    pub fn of(file: &File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        Ok(Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            size: metadata.size(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        })
    }

    pub const fn size(&self) -> u64 {
        self.size
    }

    /// Whether any later change would alter the stamp. A change time in the future proves nothing.
    fn is_settled(&self) -> bool {
        let now = Clock::wall().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(self.changed.0).is_ok_and(|seconds| Duration::from_secs(seconds) + SETTLE_TIME <= now)
    }
}

impl fmt::Display for FileStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { device, inode, size, modified, changed } = self;
        write!(f, "{device} {inode} {size} {}.{} {}.{}", modified.0, modified.1, changed.0, changed.1)
    }
}

impl ChecksumCache {
    /// The checksum of an open file, if it is cached and the file is unchanged.
    pub fn cached(&self, file: &File) -> io::Result<Option<Checksum>> {
        let stamp = FileStamp::of(file)?;
        let cached = self.0.lock();
        Ok(cached.filter(|(cached_stamp, _)| *cached_stamp == stamp).map(|(_, checksum)| checksum))
    }

    /// The checksum of an open file, which has to be at its start. Reads the file unless the checksum is cached.
    pub fn checksum(&self, file: &File) -> io::Result<Checksum> {
        if let Some(checksum) = self.cached(file)? {
            return Ok(checksum);
        }
        let before = FileStamp::of(file)?;
        let checksum = Checksum::read(file)?;
        if before.is_settled() && FileStamp::of(file)? == before {
            *self.0.lock() = Some((before, checksum));
        }
        Ok(checksum)
    }
}

/// 32 hexadecimal digits of the SHA-256 of some bytes: a file name for a text of any length.
pub fn short_digest(bytes: impl AsRef<[u8]>) -> String {
    crate::system::hex::hex(&Sha256::digest(bytes)[..16])
}

#[cfg(test)]
mod tests {
    use super::*;

    const OF_ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    #[test]
    fn a_written_checksum_can_be_parsed() {
        let checksum = Checksum::read(&b"abc"[..]).unwrap();
        assert_eq!(checksum.to_string(), OF_ABC);
        assert_eq!(Checksum::parse(&format!(" sha256:{}\n", OF_ABC.to_uppercase())), Ok(checksum));
        for printed in ["SUM  name", "SUM *with space", "\\\\SUM  a\\\\nb", "SHA256 (name (1)) = SUM", "sha256: SUM"] {
            assert_eq!(Checksum::parse(&printed.replace("SUM", OF_ABC)), Ok(checksum), "{printed}");
        }
        for invalid in ["", "abc", &OF_ABC[1..], &OF_ABC.replace('b', "g"), &format!("{OF_ABC}0")] {
            assert!(Checksum::parse(invalid).unwrap_err().ends_with("it needs 64 hexadecimal digits"), "{invalid}");
        }
        for (invalid, cause) in [
            (OF_ABC[..32].to_owned(), "like an MD5 checksum"),
            (OF_ABC.repeat(2), "like a SHA-512 checksum"),
            (format!("{OF_ABC}  a\n{OF_ABC}  b\n"), "has several lines"),
        ] {
            assert!(Checksum::parse(&invalid).unwrap_err().contains(cause), "{invalid}");
        }
    }

    #[test]
    fn a_checksum_is_cached_unless_the_file_has_just_changed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("f");
        std::fs::write(&path, "abc").unwrap();
        let open = || File::open(&path).unwrap();
        let cache = ChecksumCache::default();
        assert_eq!(cache.checksum(&open()).unwrap().to_string(), OF_ABC);
        assert_eq!(cache.cached(&open()).unwrap(), None, "the file may change again within this tick");
        let old_file = File::open("/proc/self/exe").unwrap();
        let checksum = cache.checksum(&old_file).unwrap();
        let settled = FileStamp::of(&old_file).unwrap().is_settled();
        assert_eq!(cache.cached(&old_file).unwrap(), settled.then_some(checksum));
    }
}
