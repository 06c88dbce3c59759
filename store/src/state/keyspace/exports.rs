//! Exports of hosts. Changes are staged in pieces, then published in one step: a reader sees the old set or the new
//! one.

use crate::command::{ExportChange, StoredRecord};
use crate::model::event::ValueBytes;
use crate::model::event::entry_bytes;
use crate::model::host::HostName;
use crate::model::key::{Key, is_name};
use crate::model::limits::{EXPORT_BYTES_MAX, EXPORTS_MAX, STAGED_MAX, TXN_BYTES_MAX, VALUE_BYTES_MAX};
use crate::model::outcome::{Clash, CommandEffect, CommandError, Large, Missing, Quota};
use crate::model::record::ExportManifest;
use crate::model::revision::Revision;
use crate::state::digest::StateDigest;
use crate::state::keyspace::CommandContext;
use crate::state::keyspace::tables::{StagedChanges, StagedExports};

impl StagedExports {
    pub(crate) fn new(generation: u64, at_ms: u64) -> Self {
        Self { generation, at_ms, bytes: 0, digest: 0, changes: StagedChanges::new() }
    }

    /// Adds a change. Returns whether it is the first one for this key.
    pub(crate) fn insert(&mut self, key: Key, value: Option<ValueBytes>) -> bool {
        self.bytes += change_bytes(&key, value.as_ref());
        self.digest = self.digest.wrapping_add(StateDigest::change(&key, value.as_deref()));
        let previous = self.changes.insert(key.clone(), value);
        if let Some(previous) = &previous {
            self.bytes -= change_bytes(&key, previous.as_ref());
            self.digest = self.digest.wrapping_sub(StateDigest::change(&key, previous.as_deref()));
        }
        previous.is_none()
    }
}

/// The size that a staged change counts.
fn change_bytes(key: &Key, value: Option<&ValueBytes>) -> u64 {
    entry_bytes(key, value.map_or(&[], |value| value))
}

impl CommandContext<'_> {
    pub(super) fn export_stage(
        &mut self,
        generation: u64,
        changes: Vec<ExportChange>,
    ) -> Result<CommandEffect, CommandError> {
        let host = &self.origin.host;
        let changes = self.check_changes(changes)?;
        let previous = self.tables.staged.get(host);
        let last_generation = previous.map(|staged| staged.generation);
        if generation <= self.manifest().1.generation
            || last_generation.is_some_and(|last_generation| last_generation > generation)
        {
            return Err(CommandError::Conflict(Clash::Generation));
        }
        let (previous_bytes, continued) =
            (previous.map_or(0, |staged| staged.bytes), previous.filter(|_| last_generation == Some(generation)));
        let mut bytes = continued.map_or(0, |staged| staged.bytes);
        let mut count = continued.map_or(0, |staged| staged.changes.len());
        for (key, value) in &changes {
            let replaced = continued.and_then(|staged| staged.changes.get(key));
            bytes += change_bytes(key, value.as_ref());
            bytes -= replaced.map_or(0, |value| change_bytes(key, value.as_ref()));
            count += usize::from(replaced.is_none());
        }
        if count > STAGED_MAX {
            return Err(CommandError::QuotaExceeded(Quota::Exports));
        }
        if bytes > 2 * EXPORT_BYTES_MAX {
            return Err(CommandError::QuotaExceeded(Quota::ExportBytes));
        }
        self.check_space(bytes.saturating_sub(previous_bytes))?;
        self.subtract_staged_bytes();
        let at_ms = self.tables.now_ms;
        let staged = self.tables.staged.entry(self.origin.host.clone());
        let staged = staged.or_insert_with(|| StagedExports::new(generation, at_ms));
        if staged.generation != generation {
            *staged = StagedExports::new(generation, at_ms);
        }
        staged.at_ms = at_ms;
        for (key, value) in changes {
            staged.insert(key, value);
        }
        self.derived.bytes += staged.bytes;
        Ok(CommandEffect::Staged { count: u32::try_from(count).unwrap_or(u32::MAX) })
    }

    /// Subtracts the staged changes of the sender from the size of the store. The caller then replaces or removes them.
    fn subtract_staged_bytes(&mut self) {
        let bytes = self.tables.staged.get(&self.origin.host).map_or(0, |staged| staged.bytes);
        self.derived.bytes -= bytes;
    }

    pub(super) fn export_publish(
        &mut self,
        generation: u64,
        base: Revision,
        staged: u32,
        changes: Vec<ExportChange>,
    ) -> Result<CommandEffect, CommandError> {
        let inline = self.check_changes(changes)?;
        let (manifest_revision, mut manifest) = self.manifest();
        if base != manifest_revision {
            return Err(CommandError::Conflict(Clash::Exports));
        }
        if generation <= manifest.generation {
            return Err(CommandError::Conflict(Clash::Generation));
        }
        let mut changes = StagedChanges::new();
        if staged > 0 {
            let is_complete = |staged_exports: &&StagedExports| {
                staged_exports.generation == generation && staged_exports.changes.len() == staged as usize
            };
            let staged_exports = self.tables.staged.get(&self.origin.host).filter(is_complete);
            changes = staged_exports.ok_or(CommandError::NotFound(Missing::Staged))?.changes.clone();
        }
        changes.extend(inline);
        changes.retain(|key, value| {
            let current = self.tables.keys.get(key.as_bytes()).map(|entry| &entry.value);
            current != value.as_ref()
        });
        let growth = self.update_manifest(&changes, &mut manifest)?;
        if !changes.is_empty() {
            manifest.generation = generation;
            let key = Key::manifest_of(&self.origin.host);
            // The staged changes are removed below, but a full store should not depend on that.
            self.check_space(growth + self.growth(&key, &manifest.encode()))?;
            for (key, value) in changes {
                match value {
                    Some(value) => _ = self.write_key(key, value, None),
                    None => _ = self.delete_key(key.as_bytes()),
                }
            }
            self.write_record(key, &manifest);
        }
        let effect = if manifest.generation == generation { CommandEffect::Applied } else { CommandEffect::Unchanged };
        self.subtract_staged_bytes();
        self.tables.staged.remove(&self.origin.host);
        Ok(effect)
    }

    pub(super) fn export_forget(&mut self, host: &HostName) -> Result<CommandEffect, CommandError> {
        let count = self.delete_keys(&format!("x/{host}/"));
        if !self.delete_key(Key::manifest_of(host).as_bytes()) {
            return Err(CommandError::NotFound(Missing::Exports));
        }
        Ok(CommandEffect::Deleted { count })
    }

    /// Updates the manifest for these changes, and checks its limits. Returns how much the exports grow.
    fn update_manifest(&self, changes: &StagedChanges, manifest: &mut ExportManifest) -> Result<u64, CommandError> {
        let mut growth = 0;
        let (mut count, mut bytes) = (u64::from(manifest.count), manifest.bytes);
        for (key, value) in changes {
            let size = |value: &[u8]| (key.as_bytes().len() + value.len()) as u64;
            if let Some(value) = value {
                growth += self.growth(key, value);
                count += 1;
                bytes += size(value);
            }
            if let Some(entry) = self.tables.keys.get(key.as_bytes()) {
                count -= 1;
                bytes -= size(&entry.value);
            }
        }
        if count > EXPORTS_MAX as u64 {
            return Err(CommandError::QuotaExceeded(Quota::Exports));
        }
        if bytes > EXPORT_BYTES_MAX {
            return Err(CommandError::QuotaExceeded(Quota::ExportBytes));
        }
        manifest.count = u32::try_from(count).unwrap_or(u32::MAX);
        manifest.bytes = bytes;
        Ok(growth)
    }

    /// Checks changes of the sender's exports against the limits of one command. Returns them by key.
    fn check_changes(&self, changes: Vec<ExportChange>) -> Result<StagedChanges, CommandError> {
        if changes.len() > STAGED_MAX {
            return Err(CommandError::TooLarge(Large::Ops));
        }
        let (mut checked, mut bytes) = (StagedChanges::new(), 0);
        for ExportChange { kind, name, value } in changes {
            if !is_name(&kind) {
                return Err(CommandError::Malformed);
            }
            let key = Key::export_of(&self.origin.host, &kind, &name).map_err(|_| CommandError::Malformed)?;
            let length = value.as_ref().map_or(0, |value| value.len());
            if length > VALUE_BYTES_MAX {
                return Err(CommandError::TooLarge(Large::Value));
            }
            bytes += key.as_bytes().len() + length;
            checked.insert(key, value);
        }
        if bytes > TXN_BYTES_MAX {
            return Err(CommandError::TooLarge(Large::Bytes));
        }
        Ok(checked)
    }

    /// The manifest of the sender's exports, and its revision. All numbers are zero if there is none.
    fn manifest(&self) -> (Revision, ExportManifest) {
        match self.tables.keys.get(Key::manifest_of(&self.origin.host).as_bytes()) {
            None => (Revision::ZERO, ExportManifest { generation: 0, count: 0, bytes: 0 }),
            Some(entry) => {
                let reason = "records are written by this crate and checked when they are restored";
                (entry.mod_revision, ExportManifest::decode(&entry.value).expect(reason))
            }
        }
    }
}
