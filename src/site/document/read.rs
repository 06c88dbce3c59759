//! Reads a graph file from disk, without blocking on it or filling the memory.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use mgmt_base::diagnostic::GraphProblem;
use rustix::fs::OFlags;

use crate::document::GRAPH_FILE_BYTES_MAX;

/// The hint for files that are too large.
pub(super) const LARGE_FILE_HINT: &str = "put long contents into a separate file, and refer to it with `source`";

/// Reads a graph file, or standard input if the path is `-`.
///
/// Never blocks on a pipe or device, which is rejected. A file that is too large is not read.
///
/// # Errors
/// The file is missing, not readable, not a regular file, or too large.
pub fn read(path: &Path) -> Result<Vec<u8>, GraphProblem> {
    if path.as_os_str() == "-" {
        return read_limited(io::stdin().lock(), 0);
    }
    // Without NONBLOCK, opening a pipe without a writer would block forever. It has no effect on regular files.
    let flags = OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    read_opened(OpenOptions::new().read(true).custom_flags(flags.bits() as i32).open(path))
}

/// Like [`read`], for the result of opening the file in another way.
pub(crate) fn read_opened(file: io::Result<File>) -> Result<Vec<u8>, GraphProblem> {
    let file = file.map_err(unreadable)?;
    let metadata = file.metadata().map_err(unreadable)?;
    if metadata.is_dir() {
        return Err(GraphProblem::error(None, "", "is a directory, not a graph file"));
    }
    if !metadata.is_file() {
        return Err(GraphProblem::error(None, "", "is not a regular file"));
    }
    if metadata.len() > GRAPH_FILE_BYTES_MAX as u64 {
        return Err(too_large());
    }
    read_limited(file, metadata.len() as usize)
}

/// Reads to the end, up to the limit. The file may grow while it is read.
fn read_limited(source: impl Read, expected: usize) -> Result<Vec<u8>, GraphProblem> {
    let mut bytes = Vec::with_capacity(expected + 1);
    source.take(GRAPH_FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() > GRAPH_FILE_BYTES_MAX { Err(too_large()) } else { Ok(bytes) }
}

/// The problem of a file that is too large.
pub(super) fn too_large() -> GraphProblem {
    GraphProblem::error(None, "", format!("is larger than {} MiB", GRAPH_FILE_BYTES_MAX >> 20))
        .hint(LARGE_FILE_HINT.to_owned())
}

fn unreadable(error: io::Error) -> GraphProblem {
    let message = match error.kind() {
        io::ErrorKind::NotFound => "there is no such file".to_owned(),
        io::ErrorKind::PermissionDenied => "cannot be read by this user: permission denied".to_owned(),
        io::ErrorKind::NotADirectory => "a part of its path is not a directory".to_owned(),
        _ => format!("cannot be read: {error}"),
    };
    GraphProblem::error(None, "", message)
}

/// Whether a file is a graph, whatever its name says.
pub fn is_graph_file(path: &Path) -> bool {
    let is_graph_key =
        |line: &[u8]| [&b"graph:"[..], b"resources:", b"sections:"].iter().any(|key| line.starts_with(key));
    read(path).is_ok_and(|bytes| bytes.split(|byte| *byte == b'\n').any(is_graph_key))
}
