//! The desired contents as a stream: compared with a file or written to one, without loading large files into memory.
//!
//! Contents given in the graph cost one read to compare and one write to write. This module must not know which file
//! the contents belong to.

use std::cell::RefCell;
use std::fmt::Debug;
use std::fs::{self, File};
use std::io::{self, Read, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::resource::{Fault, StopSignal, Urgency};
use mgmt_host::system::paths::resolver::{self, UntrustedLink};
use mgmt_host::system::text::TextEncoding;

use crate::uncompared::Uncompared;

/// The desired contents of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DesiredContents {
    /// Not managed.
    Unmanaged,
    /// These bytes.
    Inline(Arc<[u8]>),
    /// The contents of this file.
    CopyOf(PathBuf),
    /// The contents of these files and of the files in these directories, concatenated.
    Fragments(Vec<PathBuf>),
    /// Contents that another kind produces. That kind compares what the contents are made from.
    Produced(Uncompared<Arc<dyn ContentProducer>>),
}

/// Tells the versions of a source file apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SourceVersion {
    inode: u64,
    size: u64,
    changed_at: (i64, i64),
}

impl SourceVersion {
    pub(super) fn of(source: &Path) -> Option<Self> {
        use std::os::unix::fs::MetadataExt as _;
        let file = source.metadata().ok()?;
        Some(Self { inode: file.ino(), size: file.size(), changed_at: (file.ctime(), file.ctime_nsec()) })
    }
}

/// Longer contents are handled outside of the worker threads, and are never shown as a difference.
pub(super) const INLINE_BYTES_MAX: u64 = 1 << 20;
/// How much is read and compared at once.
pub(super) const CHUNK_BYTES: usize = 64 << 10;
/// The most files that `fragments` may name. More than that is probably the wrong directory.
const FRAGMENTS_MAX: usize = 65_536;

thread_local! {
    /// One buffer for each side of a comparison. Kept per thread, so that checking thousands of files again allocates
    /// nothing.
    static BUFFERS: RefCell<(Vec<u8>, Vec<u8>)> = const { RefCell::new((Vec::new(), Vec::new())) };
}

/// Produces contents that are not on this host yet. Implemented by kinds that get them from elsewhere.
pub(crate) trait ContentProducer: Debug + Send + Sync {
    /// Whether an open file, at its start, has these contents. `None` if finding out takes long and `may_block` is
    /// false.
    fn matches(&self, file: &File, path: &Path, may_block: bool) -> Result<Option<bool>, Fault>;

    /// Produces the contents and appends them to `file`, which later becomes `path`. Returns the number of bytes. Runs
    /// outside of the worker threads, and has to return soon after `stop` is signalled.
    fn produce(&self, file: &File, path: &Path, stop: &StopSignal) -> Result<u64, Fault>;
}

/// Contents whose sources have been looked up, with their length.
pub(super) enum ContentStream<'a> {
    Bytes(&'a [u8]),
    Files {
        parts: Vec<SourcePart>,
        length: u64,
    },
    /// One open file, at its start.
    Open(&'a File),
    /// Contents that are not produced yet.
    Produced(&'a dyn ContentProducer),
}

/// A source file, or one of several fragments.
pub(super) struct SourcePart {
    path: PathBuf,
    /// The byte-order mark at the start, which is left out behind other fragments.
    skipped: u64,
    /// Whether a line end is missing before the next fragment.
    ends_line: bool,
}

impl DesiredContents {
    pub(super) fn is_managed(&self) -> bool {
        *self != Self::Unmanaged
    }

    /// The permission bits of the source, or those that all fragments have. `None` if nothing is copied.
    pub(super) fn source_bits(&self) -> Option<u32> {
        let bits =
            |path: &PathBuf| resolver::metadata(path).map_or(0o600, |metadata| metadata.permissions().mode() & 0o777);
        self.source_files().iter().map(bits).reduce(|all, bits| all & bits)
    }

    /// The files that are copied. The check reports fragments that cannot be listed.
    pub(super) fn source_files(&self) -> Vec<PathBuf> {
        match self {
            Self::CopyOf(source) => vec![source.clone()],
            Self::Fragments(fragments) => {
                fragment_files(fragments).into_iter().flatten().map(|(path, _)| path).collect()
            }
            Self::Unmanaged | Self::Inline(_) | Self::Produced(_) => Vec::new(),
        }
    }

    /// A text that differs for other contents, without showing them.
    pub(super) fn fingerprint(&self) -> String {
        use std::hash::{DefaultHasher, Hash as _, Hasher as _};
        let mut hasher = DefaultHasher::new();
        match self {
            Self::Inline(bytes) => bytes.hash(&mut hasher),
            other => format!("{other:?}").hash(&mut hasher),
        }
        format!("{:016x}", hasher.finish())
    }

    /// Looks up the sources of the contents. `None` if the contents are not managed.
    pub(super) fn stream(&self) -> Result<Option<ContentStream<'_>>, Fault> {
        Ok(Some(match self {
            Self::Unmanaged => return Ok(None),
            Self::Inline(bytes) => ContentStream::Bytes(bytes),
            Self::CopyOf(source) => ContentStream::of(vec![SourcePart::whole(source.clone())])?,
            Self::Fragments(fragments) => ContentStream::of(join_fragments(fragment_files(fragments)?)?)?,
            Self::Produced(producer) => ContentStream::Produced(&*producer.0),
        }))
    }
}

/// The files that `fragments` stand for, and whether each comes from a directory. A directory is replaced by its regular
/// files, sorted by name.
fn fragment_files(fragments: &[PathBuf]) -> Result<Vec<(PathBuf, bool)>, Fault> {
    let mut files = Vec::new();
    for fragment in fragments {
        let fault = |error| Fault::path("read fragment", fragment, error);
        if !resolver::metadata(fragment).map_err(fault)?.is_dir() {
            files.push((fragment.clone(), false));
            continue;
        }
        let mut members = Vec::new();
        for entry in fs::read_dir(fragment).map_err(fault)? {
            let path = entry.map_err(fault)?.path();
            // Temporary files of mgmt do not count. A symbolic link counts as its target.
            let is_temporary = path.file_name().is_some_and(crate::kinds::file::stale_temp::is_temporary);
            match resolver::metadata(&path) {
                _ if is_temporary => {}
                Ok(metadata) if metadata.is_file() => members.push((path, true)),
                Err(error) if UntrustedLink::behind(&error).is_some() => return Err(fault(error)),
                _ => {}
            }
        }
        members.sort_unstable();
        files.append(&mut members);
    }
    if files.len() > FRAGMENTS_MAX {
        return Err(Fault::new(format!(
            "fragments contain {} files; at most {FRAGMENTS_MAX} are allowed",
            files.len()
        )));
    }
    Ok(files)
}

/// Decides how the files of directories follow each other. They are written apart from each other, often by different
/// editors, so each starts a new line, and no byte-order mark gets into the middle.
fn join_fragments(files: Vec<(PathBuf, bool)>) -> Result<Vec<SourcePart>, Fault> {
    let is_joined: Vec<bool> = files.windows(2).map(|pair| pair[0].1 || pair[1].1).collect();
    let mut parts = Vec::with_capacity(files.len());
    for (number, (path, _)) in files.into_iter().enumerate() {
        let follows = number > 0 && is_joined[number - 1];
        let continues = is_joined.get(number).copied().unwrap_or(false);
        let mut part = SourcePart::whole(path);
        if follows || continues {
            let (start, last) =
                read_edges(&part.path).map_err(|error| Fault::path("read fragment", &part.path, error))?;
            let encoding = TextEncoding::of(&start);
            if encoding.is_utf16() {
                let why = "it is UTF-16 text, which cannot be joined with other files; save it as UTF-8";
                return Err(Fault::path("use fragment", &part.path, why));
            }
            part.skipped = if follows { encoding.mark().len() as u64 } else { 0 };
            part.ends_line = continues && last.is_some_and(|last| last != b'\n');
        }
        parts.push(part);
    }
    Ok(parts)
}

/// The first three bytes of a file, or all of a shorter one, and its last byte.
fn read_edges(path: &Path) -> io::Result<(Vec<u8>, Option<u8>)> {
    let file = resolver::open_file(path)?;
    let length = file.metadata()?.len();
    let (mut start, mut last) = (vec![0; length.min(3) as usize], [0]);
    file.read_exact_at(&mut start, 0)?;
    if length > 0 {
        file.read_exact_at(&mut last, length - 1)?;
    }
    Ok((start, (length > 0).then_some(last[0])))
}

impl SourcePart {
    /// A file that is taken as it is.
    pub(super) fn whole(path: PathBuf) -> Self {
        Self { path, skipped: 0, ends_line: false }
    }

    /// Opens the file behind what is left out.
    fn open(&self) -> Result<File, Fault> {
        let mut file = open_source(&self.path)?;
        if self.skipped > 0 {
            file.seek(SeekFrom::Start(self.skipped)).map_err(|error| Fault::path("read source", &self.path, error))?;
        }
        Ok(file)
    }

    /// A line end if the contents of this file have to end with one, or else nothing.
    fn line_end(&self) -> &'static [u8] {
        if self.ends_line { b"\n" } else { b"" }
    }
}

impl ContentStream<'_> {
    fn of(parts: Vec<SourcePart>) -> Result<Self, Fault> {
        let mut length = 0;
        for part in &parts {
            let path = &part.path;
            let metadata = resolver::metadata(path).map_err(|error| Fault::path("read source", path, error))?;
            if metadata.is_dir() {
                let remedy = "it is a directory: end `path` with a slash to copy its contents";
                return Err(Fault::path("read source", path, remedy));
            }
            if !metadata.is_file() {
                return Err(Fault::path("read source", path, "it is not a regular file"));
            }
            length += metadata.len().saturating_sub(part.skipped) + part.line_end().len() as u64;
        }
        Ok(ContentStream::Files { parts, length })
    }

    pub(super) fn length(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::Files { length, .. } => *length,
            Self::Open(file) => file.metadata().map_or(0, |metadata| metadata.len()),
            // The length is unknown. This value keeps the work off the worker threads.
            Self::Produced(_) => INLINE_BYTES_MAX + 1,
        }
    }

    /// The files that it opens.
    pub(super) fn source_paths(&self) -> Vec<&Path> {
        match self {
            Self::Files { parts, .. } => parts.iter().map(|part| &*part.path).collect(),
            Self::Bytes(_) | Self::Open(_) | Self::Produced(_) => Vec::new(),
        }
    }

    /// Fails if a source cannot be read. For checks that would not read it otherwise.
    pub(super) fn check_readable(&self) -> Result<(), Fault> {
        if let Self::Files { parts, .. } = self {
            parts.iter().try_for_each(|part| part.open().map(drop))?;
        }
        Ok(())
    }

    /// Whether `file`, which has the same length, has these contents. `path` is for messages.
    pub(super) fn equals(&self, file: &File, path: &Path) -> Result<bool, Fault> {
        let fault = |error| Fault::path("read", path, error);
        match self {
            Self::Bytes(bytes) => begins_with(file, bytes).map_err(fault),
            Self::Open(wanted) => next_bytes_equal(file, wanted).map_err(fault),
            Self::Produced(producer) => Ok(producer.matches(file, path, true)?.unwrap_or(false)),
            Self::Files { parts, .. } => {
                for part in parts {
                    if !next_bytes_equal(file, &part.open()?).map_err(fault)?
                        || !begins_with(file, part.line_end()).map_err(fault)?
                    {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
        }
    }

    /// Appends these contents to `file`. Returns an error if cancelled.
    pub(super) fn write(&self, mut file: &File, path: &Path, stop: &StopSignal) -> Result<u64, Fault> {
        match self {
            Self::Bytes(bytes) => {
                file.write_all(bytes).map_err(|error| Fault::path("write", path, error))?;
                Ok(bytes.len() as u64)
            }
            Self::Open(wanted) => append(wanted, file, path, stop),
            Self::Produced(producer) => producer.produce(file, path, stop),
            Self::Files { parts, .. } => parts.iter().try_fold(0, |written, part| {
                let length = append(&part.open()?, file, path, stop)?;
                file.write_all(part.line_end()).map_err(|error| Fault::path("write", path, error))?;
                Ok(written + length + part.line_end().len() as u64)
            }),
        }
    }

    /// All contents, unless they are too large to be shown.
    pub(super) fn bytes(&self) -> Option<Vec<u8>> {
        match self {
            Self::Bytes(bytes) => (bytes.len() as u64 <= INLINE_BYTES_MAX).then(|| bytes.to_vec()),
            Self::Files { length, .. } if *length > INLINE_BYTES_MAX => None,
            Self::Open(_) | Self::Produced(_) => None,
            Self::Files { parts, .. } => {
                let mut contents = Vec::new();
                for part in parts {
                    part.open().ok()?.take(INLINE_BYTES_MAX).read_to_end(&mut contents).ok()?;
                    contents.extend(part.line_end());
                }
                Some(contents)
            }
        }
    }
}

/// Opens a source. It was a regular file a moment ago. If a pipe has replaced it, this does not block.
fn open_source(path: &Path) -> Result<File, Fault> {
    let fault = |error| Fault::path("read source", path, error);
    let file = resolver::open_file(path).map_err(fault)?;
    match file.metadata().map_err(fault)?.is_file() {
        true => Ok(file),
        false => Err(Fault::path("read source", path, "it is not a regular file")),
    }
}

/// Whether the next bytes of `file` are `bytes`. Takes a single read for short contents.
fn begins_with(file: &File, bytes: &[u8]) -> io::Result<bool> {
    BUFFERS.with_borrow_mut(|(buffer, _)| {
        buffer.resize(CHUNK_BYTES, 0);
        for wanted in bytes.chunks(CHUNK_BYTES) {
            let buffer = &mut buffer[..wanted.len()];
            if read_full(file, buffer)? < wanted.len() || buffer != wanted {
                return Ok(false);
            }
        }
        Ok(true)
    })
}

/// Whether the next bytes of `file` equal all bytes of `wanted`.
fn next_bytes_equal(file: &File, wanted: &File) -> io::Result<bool> {
    BUFFERS.with_borrow_mut(|(file_buffer, wanted_buffer)| {
        file_buffer.resize(CHUNK_BYTES, 0);
        wanted_buffer.resize(CHUNK_BYTES, 0);
        loop {
            let count = read_full(wanted, wanted_buffer)?;
            if count == 0 {
                return Ok(true);
            }
            if read_full(file, &mut file_buffer[..count])? < count || file_buffer[..count] != wanted_buffer[..count] {
                return Ok(false);
            }
        }
    })
}

/// Appends all of `from` to `to`, which later becomes `path`.
fn append(from: &File, mut to: &File, path: &Path, stop: &StopSignal) -> Result<u64, Fault> {
    BUFFERS.with_borrow_mut(|(buffer, _)| {
        buffer.resize(CHUNK_BYTES, 0);
        let mut written = 0;
        loop {
            if stop.urgency() != Urgency::None {
                return Err(Fault::path("write", path, "cancelled"));
            }
            let count = read_full(from, buffer).map_err(|error| Fault::path("read the source of", path, error))?;
            if count == 0 {
                return Ok(written);
            }
            to.write_all(&buffer[..count]).map_err(|error| Fault::path("write", path, error))?;
            written += count as u64;
        }
    })
}

/// Reads until the buffer is full or the file ends.
fn read_full(mut file: &File, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}
