//! The files of versions on the disk of a host, each named by its hash.
//!
//! Only contents that a signed list names are stored, and only up to their signed size. A file gets its name when its
//! hash is right. Calls block.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use mgmt_engine::Clock;
use mgmt_host::system::files::{create_private_directories, if_present, ignore_missing, paths_in, sync_directory};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::content_hash::ContentHash;
use crate::deploy::signed::manifest::BundleId;

use super::bundle::{BUNDLE_LIST_BYTES_MAX, BundleEntry, BundleList};

/// The bytes in one message, and the number of their parts.
const BATCH_BYTES_MAX: u64 = 128 << 10;
pub const BATCH_PARTS_MAX: usize = 512;
/// Files that no version names stay this long, because a plan or a deploy may be about to use them.
const UNUSED_AFTER: Duration = Duration::from_secs(1800);
/// Above this number of files, one sync of the file system is quicker than one for each.
const SINGLE_SYNCS_MAX: usize = 32;

/// A part of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobPart {
    hash: ContentHash,
    offset: u64,
    length: u64,
    /// In base 64; empty in a request for it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    data: String,
}

impl BlobPart {
    /// The requests for all of a file, one for each message.
    pub fn all_of(hash: ContentHash, size: u64) -> impl Iterator<Item = Self> {
        let offsets = (0..size.div_ceil(BATCH_BYTES_MAX)).map(|number| number * BATCH_BYTES_MAX);
        offsets.map(move |offset| Self {
            hash,
            offset,
            length: (size - offset).min(BATCH_BYTES_MAX),
            data: String::new(),
        })
    }

    /// Its bytes, unless they are damaged or have another length.
    pub fn bytes(&self) -> Option<Vec<u8>> {
        BASE64_STANDARD.decode(&self.data).ok().filter(|bytes| bytes.len() as u64 == self.length)
    }

    /// Fills parts that were asked for, up to the size of a message. `read` returns `length` bytes from an offset.
    ///
    /// # Errors
    /// Those of `read`.
    pub fn fill(
        parts: Vec<Self>,
        read: impl Fn(ContentHash, u64, u64) -> io::Result<Vec<u8>>,
    ) -> io::Result<Vec<Self>> {
        let mut room = BATCH_BYTES_MAX;
        let fits = |part: &Self| room.checked_sub(part.length).map(|left| room = left).is_some();
        let fill =
            |part: Self| Ok(Self { data: BASE64_STANDARD.encode(read(part.hash, part.offset, part.length)?), ..part });
        parts.into_iter().take(BATCH_PARTS_MAX).take_while(fits).map(fill).collect()
    }
}

/// The store of one host.
#[derive(Debug)]
pub struct BlobStore {
    directory: PathBuf,
    /// Held while files are added or removed.
    changing: Mutex<()>,
}

fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

impl BlobStore {
    /// The store in this directory. The first file creates it.
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, changing: Mutex::default() }
    }

    fn path(&self, hash: ContentHash) -> PathBuf {
        self.directory.join(hash.to_string())
    }

    /// The content with this hash. A damaged file is removed, so that it is fetched again.
    ///
    /// # Errors
    /// It is missing or damaged.
    pub fn read(&self, hash: ContentHash) -> io::Result<Vec<u8>> {
        let bytes = fs::read(self.path(hash))?;
        if ContentHash::of(&bytes) != hash {
            ignore_missing(fs::remove_file(self.path(hash)))?;
            return Err(invalid(format!("{} was damaged", self.path(hash).display())));
        }
        Ok(bytes)
    }

    /// The list of a version.
    ///
    /// # Errors
    /// It is missing, damaged or invalid.
    pub fn list(&self, bundle: BundleId) -> io::Result<BundleList> {
        BundleList::parse(&self.read(bundle.hash)?).map_err(invalid)
    }

    /// Fills parts for another host.
    ///
    /// # Errors
    /// A file is missing.
    pub fn serve(&self, parts: Vec<BlobPart>) -> io::Result<Vec<BlobPart>> {
        BlobPart::fill(parts, |hash, offset, length| {
            let (mut file, mut bytes) = (File::open(self.path(hash))?, Vec::new());
            file.seek(SeekFrom::Start(offset))?;
            file.take(length).read_to_end(&mut bytes).map(|_| bytes)
        })
    }

    /// Stores parts of a version, and returns those to send next. With none left, all its files are right and durable.
    ///
    /// # Errors
    /// The disk fails, the list is invalid, or the parts are not what the list says.
    pub fn receive(&self, bundle: BundleId, parts: &[BlobPart]) -> io::Result<Vec<BlobPart>> {
        let _changing = self.changing.lock();
        create_private_directories(&self.directory)?;
        let mut sizes = self.sizes(bundle)?;
        for part in parts {
            self.append(
                part,
                *sizes.get(&part.hash).ok_or_else(|| invalid("received a file that is not part of the version"))?,
            )?;
        }
        if sizes.len() == 1 {
            sizes = self.sizes(bundle)?;
        }
        let wanted = self.wanted(&sizes);
        if wanted.is_empty() {
            self.seal(&sizes)?;
        }
        Ok(wanted)
    }

    /// The contents of a version, as far as they are known: only its list, until that is here.
    fn sizes(&self, bundle: BundleId) -> io::Result<BTreeMap<ContentHash, u64>> {
        if bundle.size > BUNDLE_LIST_BYTES_MAX {
            return Err(invalid("the list of files is too long"));
        }
        let list = if_present(self.list(bundle))?;
        Ok(list.iter().flat_map(BundleList::contents).chain([(bundle.hash, bundle.size)]).collect())
    }

    fn wanted(&self, sizes: &BTreeMap<ContentHash, u64>) -> Vec<BlobPart> {
        let (mut parts, mut room) = (Vec::new(), BATCH_BYTES_MAX);
        for (hash, size) in sizes.iter().filter(|(hash, _)| !self.path(**hash).exists()).take(BATCH_PARTS_MAX) {
            let offset = self.path(*hash).with_extension("part").metadata().map_or(0, |file| file.len().min(*size));
            let length = (size - offset).min(room);
            parts.push(BlobPart { hash: *hash, offset, length, data: String::new() });
            room -= length;
            if room == 0 {
                break;
            }
        }
        parts
    }

    fn append(&self, part: &BlobPart, size: u64) -> io::Result<()> {
        let (path, partial) = (self.path(part.hash), self.path(part.hash).with_extension("part"));
        let data = part.bytes().ok_or_else(|| invalid("a part of a file is damaged"))?;
        let end = part.offset.saturating_add(data.len() as u64);
        if end > size {
            return Err(invalid("a file's size does not match the signed version"));
        } else if path.exists() {
            return Ok(());
        }
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&partial)?;
        // Another transfer may have started the file again.
        if part.offset > file.metadata()?.len() {
            return Ok(());
        }
        file.write_all_at(&data, part.offset)?;
        if end < size {
            Ok(())
        } else if ContentHash::of(fs::read(&partial)?) == part.hash {
            fs::rename(partial, path)
        } else {
            fs::remove_file(partial).and(Err(invalid("a file's content does not match the signed version")))
        }
    }

    fn seal(&self, sizes: &BTreeMap<ContentHash, u64>) -> io::Result<()> {
        // A power cut may have emptied many. All are removed at once.
        sizes.keys().filter_map(|hash| self.read(*hash).err()).last().map_or(Ok(()), Err)?;
        for hash in sizes.keys() {
            let file = File::open(self.path(*hash))?;
            file.set_modified(Clock::wall())?;
            if sizes.len() <= SINGLE_SYNCS_MAX {
                file.sync_data()?;
            }
        }
        if sizes.len() > SINGLE_SYNCS_MAX {
            rustix::fs::syncfs(File::open(&self.directory)?)?;
        }
        self.directory.ancestors().take(3).try_for_each(sync_directory)
    }

    /// Writes the files of a version into a new directory, and returns the path of its graph. Nothing is synced.
    ///
    /// # Errors
    /// A file is missing or damaged, or the disk fails.
    pub fn unpack(&self, bundle: BundleId, directory: &Path) -> io::Result<PathBuf> {
        let list = self.list(bundle)?;
        let create_directory =
            |path: &Path| fs::create_dir(path).and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o755)));
        create_directory(directory)?;
        for (path, entry) in list.entries.iter().map(|(path, entry)| (directory.join(path), entry)) {
            match entry {
                BundleEntry::Directory => create_directory(&path)?,
                BundleEntry::Link(target) => std::os::unix::fs::symlink(target, path)?,
                BundleEntry::File { hash, executable, .. } => {
                    let mut file = File::create_new(path)?;
                    file.write_all(&self.read(*hash)?)?;
                    file.set_permissions(Permissions::from_mode(file_mode(*executable)))?;
                }
            }
        }
        Ok(directory.join(list.graph))
    }

    /// The path of the graph, if the directory holds exactly what [`Self::unpack`] would write. Writes nothing.
    ///
    /// # Errors
    /// The version's list or the directory cannot be read.
    pub fn verify_unpacked(&self, bundle: BundleId, directory: &Path) -> io::Result<Option<PathBuf>> {
        let list = self.list(bundle)?;
        let mut found = paths_in(directory)?.len();
        for (path, entry) in &list.entries {
            let path = directory.join(path);
            let Some(metadata) = if_present(path.symlink_metadata())? else { return Ok(None) };
            let is_equal = match entry {
                BundleEntry::Directory => metadata.is_dir(),
                BundleEntry::Link(target) => metadata.is_symlink() && fs::read_link(&path)? == Path::new(target),
                BundleEntry::File { hash, size, executable } => {
                    metadata.is_file()
                        && metadata.len() == *size
                        && metadata.permissions().mode() & 0o7777 == file_mode(*executable)
                        && ContentHash::of(&fs::read(&path)?) == *hash
                }
            };
            if !is_equal {
                return Ok(None);
            }
            if metadata.is_dir() {
                found += paths_in(&path)?.len();
            }
        }
        Ok((found == list.entries.len()).then(|| directory.join(list.graph)))
    }

    /// Removes the files that none of these versions has, unless they were used a short time ago.
    ///
    /// # Errors
    /// The disk fails.
    pub fn retain(&self, bundles: &BTreeSet<BundleId>) -> io::Result<()> {
        let _changing = self.changing.lock();
        let mut used = BTreeSet::new();
        for bundle in bundles {
            used.extend(self.sizes(*bundle)?.into_keys().map(|hash| self.path(hash)));
        }
        for path in paths_in(&self.directory)?.into_iter().filter(|path| !used.contains(path)) {
            if Clock::wall().duration_since(path.metadata()?.modified()?).is_ok_and(|age| age > UNUSED_AFTER) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

const fn file_mode(is_executable: bool) -> u32 {
    if is_executable { 0o755 } else { 0o644 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_exact_copy_counts_as_unpacked() {
        let scratch = tempfile::tempdir().unwrap();
        let blobs = BlobStore::new(scratch.path().join("files"));
        let file = BundleEntry::File { hash: ContentHash::of("right"), size: 5, executable: false };
        let entries = [("d", BundleEntry::Directory), ("d/graph.yaml", file), ("link", BundleEntry::Link("d".into()))];
        let entries = entries.into_iter().map(|(path, entry)| (path.to_owned(), entry)).collect();
        let list = serde_json::to_vec(&BundleList {
            graph: "d/graph.yaml".to_owned(),
            entries,
            private_modes: BTreeMap::new(),
        })
        .unwrap();
        let bundle = BundleId { hash: ContentHash::of(&list), size: list.len() as u64 };
        fs::create_dir(&blobs.directory).unwrap();
        fs::write(blobs.path(bundle.hash), &list).unwrap();
        fs::write(blobs.path(ContentHash::of("right")), "right").unwrap();

        let edits: [fn(&Path) -> io::Result<()>; 5] = [
            |site| fs::write(site.join("d/graph.yaml"), "wrong"),
            |site| fs::write(site.join("d/extra.yaml"), ""),
            |site| fs::remove_file(site.join("d/graph.yaml")),
            |site| fs::set_permissions(site.join("d/graph.yaml"), Permissions::from_mode(0o755)),
            |site| fs::remove_file(site.join("link")).and_then(|()| std::os::unix::fs::symlink(".", site.join("link"))),
        ];
        for (number, edit) in edits.into_iter().enumerate() {
            let site = scratch.path().join(number.to_string());
            let graph = blobs.unpack(bundle, &site).unwrap();
            assert_eq!(blobs.verify_unpacked(bundle, &site).unwrap(), Some(graph));
            edit(&site).unwrap();
            assert_eq!(blobs.verify_unpacked(bundle, &site).unwrap(), None, "edit {number}");
        }
    }
}
