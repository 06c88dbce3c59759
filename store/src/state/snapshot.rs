//! Converts the state to the chunks of a snapshot and back. The format has a module of its own.

pub(crate) mod v1;

use std::io;

use bytes::Bytes;
use mgmt_consensus::limits::SNAPSHOT_CHUNK_BYTES_MAX;
use mgmt_consensus::machine::FrozenState;

use crate::command::DecodeError;
use crate::state::keyspace::Keyspace;
use crate::state::snapshot::v1::{SectionReader, SectionWriter};

/// The state at one moment. It shares unchanged data with the live state, and creates its bytes on demand.
#[derive(Debug)]
pub struct FrozenStore {
    sections: SectionWriter,
    ready: Vec<u8>,
}

impl FrozenStore {
    /// Copies a state, which is quick.
    #[must_use]
    pub fn new(keyspace: &Keyspace) -> Self {
        Self { sections: SectionWriter::new(keyspace), ready: Vec::new() }
    }
}

impl FrozenState for FrozenStore {
    fn next_chunk(&mut self) -> Option<Bytes> {
        while self.ready.len() < SNAPSHOT_CHUNK_BYTES_MAX
            && let Some(section) = self.sections.next()
        {
            self.ready.extend_from_slice(&section);
        }
        let length = self.ready.len().min(SNAPSHOT_CHUNK_BYTES_MAX);
        let chunk: Vec<u8> = self.ready.drain(..length).collect();
        (!chunk.is_empty()).then(|| chunk.into())
    }
}

/// Restores a state from its chunks, completely or not at all.
///
/// # Errors
/// `InvalidData` if the chunks are not a snapshot, `Unsupported` if a newer program made it, or the error of the
/// reader.
pub fn restore(chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> io::Result<Keyspace> {
    let invalid = |error: DecodeError| {
        let is_newer = matches!(error, DecodeError::Unknown(_));
        io::Error::new(if is_newer { io::ErrorKind::Unsupported } else { io::ErrorKind::InvalidData }, error)
    };
    let mut sections = SectionReader::default();
    for chunk in chunks {
        sections.push(&chunk?).map_err(invalid)?;
    }
    sections.finish().map_err(invalid)
}
