//! The interface to the state machine, which gives the replicated bytes their meaning.

use std::io;

use bytes::Bytes;

/// A deterministic state machine.
///
/// `apply` is a pure function of the state and the command. The same commands at the same indices give the same state
/// and the same results, byte for byte, on every host and in every version. It must not read the clock or use random
/// numbers.
///
/// A rejected command has a result that says so, which is the same on every host. [`ApplyError`] is only for cases in
/// which this replica cannot continue: a command in an unknown version, or a broken invariant. It stops the replica, so
/// that its state does not diverge from the others.
///
/// Readers do not go through this trait: the implementation shares its state with them.
pub trait StateMachine: Send + Sync + 'static {
    /// An immutable view of the state, which is written to disk while further commands are applied.
    type Frozen: FrozenState;

    /// Applies the command at this log index. Indices increase, but not every index has a command.
    ///
    /// # Errors
    /// [`ApplyError`] stops the replica.
    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Bytes, ApplyError>;

    /// Whether attached hosts may get this command with the next regular answer to their poll, instead of being woken
    /// for it. Asked before the command is applied.
    fn may_wait(&self, _command: &[u8]) -> bool {
        false
    }

    /// Marks the end of a batch: all entries up to the log index `applied` have been applied. Also called for entries
    /// without a command. Readers must see the changes no later than now.
    fn batch_applied(&mut self, applied: u64);

    /// About the size of a snapshot of the current state. Snapshots are due in proportion to it. Must be fast.
    fn bytes(&self) -> u64 {
        0
    }

    /// Returns an immutable view of the current state. Must be fast, because no command is applied meanwhile.
    fn freeze(&self) -> Self::Frozen;

    /// Replaces the state by the chunks from [`FrozenState::next_chunk`], which were taken at the log index `applied`.
    /// The checksums of the chunks have been verified. After an error the old state must be intact.
    ///
    /// # Errors
    /// `InvalidData` if no [`FrozenState`] can have written the chunks. `Unsupported` if a newer version wrote them;
    /// the snapshot is then intact and is kept.
    fn restore(&mut self, applied: u64, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> io::Result<()>;
}

/// An immutable view of the state that is written to a snapshot.
pub trait FrozenState: Send + Sync + 'static {
    /// The next chunk of at most [`crate::limits::SNAPSHOT_CHUNK_BYTES_MAX`] bytes, or `None` at the end.
    fn next_chunk(&mut self) -> Option<Bytes>;
}

/// Why a command cannot be applied: a newer version wrote it, or an invariant of the state is broken.
#[derive(Debug, thiserror::Error)]
#[error("cannot apply log index {index}: {why}")]
pub struct ApplyError {
    /// Log index of the command.
    pub index: u64,
    /// The reason.
    pub why: String,
}
