//! One state machine for both roles of a host, so that its readers notice no change of role.
//!
//! One handle at a time writes to it. A replica that enters the group builds a state of its own beside it, from the
//! leader's log alone, and takes over when it has caught up. So a false entry from a feeder never reaches a master.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::machine::{ApplyError, FrozenState, StateMachine};
use crate::mutant::{self, Mutant};

struct VisibleMachine<M> {
    machine: M,
    applied: u64,
    /// The number of the handle that may write.
    writer: u64,
}

/// A handle that writes to the state that readers see, or is catching up to do so.
pub struct SharedMachine<M> {
    visible: Arc<Mutex<VisibleMachine<M>>>,
    number: u64,
    /// Its own state, until it has caught up.
    shadow: Option<M>,
}

impl<M: StateMachine> SharedMachine<M> {
    pub(crate) fn new(machine: M) -> Self {
        Self {
            visible: Arc::new(Mutex::new(VisibleMachine { machine, applied: 0, writer: 0 })),
            number: 0,
            shadow: None,
        }
    }

    /// A handle that is the only writer from now on.
    pub(crate) fn take_over(&self) -> Self {
        let mut visible = self.visible.lock();
        visible.writer += 1;
        Self { visible: self.visible.clone(), number: visible.writer, shadow: None }
    }

    /// A handle that starts from this empty machine, and replaces this one as the writer when it has caught up.
    pub(crate) fn successor(&self, empty: M) -> Self {
        Self { visible: self.visible.clone(), number: self.number, shadow: Some(empty) }
    }

    /// The last index that readers see; `None` if another handle has taken over.
    pub(crate) fn applied(&self) -> Option<u64> {
        let visible = self.visible.lock();
        (visible.writer == self.number).then_some(visible.applied)
    }

    /// Takes over if the own state, which is complete up to this index, has all that readers have seen.
    fn catch_up(&mut self, complete: u64) -> io::Result<()> {
        let Some(shadow) = &self.shadow else { return Ok(()) };
        let mut visible = self.visible.lock();
        let applied = visible.applied;
        if complete < applied || visible.writer != self.number {
            return Ok(());
        }
        if !mutant::is(Mutant::ReplicaFromFedState) {
            let mut frozen = shadow.freeze();
            visible.machine.restore(applied, &mut std::iter::from_fn(|| frozen.next_chunk().map(Ok)))?;
        }
        visible.writer += 1;
        (self.number, self.shadow) = (visible.writer, None);
        Ok(())
    }

    /// Changes the state of this handle, which is then at `applied`.
    fn write<T>(&mut self, applied: u64, change: impl FnOnce(&mut M) -> io::Result<T>) -> io::Result<T> {
        if let Some(shadow) = &mut self.shadow {
            return change(shadow);
        }
        let mut visible = self.visible.lock();
        if visible.writer != self.number {
            return Err(io::Error::other("this host has changed its role"));
        }
        let result = change(&mut visible.machine)?;
        visible.applied = visible.applied.max(applied);
        Ok(result)
    }
}

impl<M: StateMachine> StateMachine for SharedMachine<M> {
    type Frozen = Option<M::Frozen>;

    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Bytes, ApplyError> {
        let applied = self
            .catch_up(index.saturating_sub(1))
            .and_then(|()| self.write(index, |machine| Ok(machine.apply(index, command))));
        applied.map_err(|error| ApplyError { index, why: error.to_string() })?
    }

    fn may_wait(&self, command: &[u8]) -> bool {
        self.shadow.is_none() && self.visible.lock().machine.may_wait(command)
    }

    fn batch_applied(&mut self, applied: u64) {
        let published = self.catch_up(applied).and_then(|()| {
            self.write(applied, |machine| {
                machine.batch_applied(applied);
                Ok(())
            })
        });
        if let Err(error) = published {
            tracing::debug!(%error, "cannot publish the state; the next command fails for the same reason");
        }
    }

    fn bytes(&self) -> u64 {
        self.shadow.as_ref().map_or_else(|| self.visible.lock().machine.bytes(), M::bytes)
    }

    fn freeze(&self) -> Self::Frozen {
        let visible = self.visible.lock();
        self.shadow.as_ref().or((visible.writer == self.number).then_some(&visible.machine)).map(M::freeze)
    }

    fn restore(&mut self, applied: u64, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> io::Result<()> {
        if self.shadow.is_some() && self.applied().is_some_and(|visible| visible <= applied) {
            *self = self.take_over();
        }
        self.write(applied, |machine| machine.restore(applied, chunks))
    }
}

/// A handle that no longer writes has no state.
impl<F: FrozenState> FrozenState for Option<F> {
    fn next_chunk(&mut self) -> Option<Bytes> {
        self.as_mut()?.next_chunk()
    }
}
