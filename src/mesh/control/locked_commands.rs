//! The commands of this host that run under `mgmt lock`. They would end with the agent, so its handover waits for them.

use parking_lot::Mutex;

#[derive(Debug, Default)]
struct Commands {
    /// The lock of each command.
    locks: Vec<String>,
    is_closed: bool,
}

/// Admits commands until the handover begins.
#[derive(Debug, Default)]
pub struct LockedCommands(Mutex<Commands>);

/// A command counts until this is dropped.
pub(super) struct LockedCommand<'a> {
    all: &'a LockedCommands,
    lock: &'a str,
}

impl LockedCommands {
    /// `None` once the handover has begun.
    pub(super) fn admit<'a>(&'a self, lock: &'a str) -> Option<LockedCommand<'a>> {
        let mut commands = Some(self.0.lock()).filter(|commands| !commands.is_closed)?;
        commands.locks.push(lock.to_owned());
        Some(LockedCommand { all: self, lock })
    }

    /// Admits no more commands, unless `other_work` finds some, which is returned. No command begins meanwhile.
    ///
    /// # Errors
    /// The lock of a command that runs. `other_work` is not called then.
    pub fn close_unless<T>(&self, other_work: impl FnOnce() -> Option<T>) -> Result<Option<T>, String> {
        let mut commands = self.0.lock();
        if let Some(lock) = commands.locks.first() {
            return Err(lock.clone());
        }
        let work = other_work();
        commands.is_closed = work.is_none();
        Ok(work)
    }
}

impl Drop for LockedCommand<'_> {
    fn drop(&mut self) {
        let locks = &mut self.all.0.lock().locks;
        if let Some(position) = locks.iter().position(|lock| lock == self.lock) {
            locks.remove(position);
        }
    }
}
