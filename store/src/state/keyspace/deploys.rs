//! Applies a [`DeployBatch`]. Its cost follows the hosts that it names, not those of the mesh.

use crate::command::deploy_batch::DeployBatch;
use crate::model::event::ValueBytes;
use crate::model::host::HostName;
use crate::model::key::{Key, Space};
use crate::model::limits::{DEPLOY_RECORD_BYTES_MAX, TXN_OPS_MAX, VALUE_BYTES_MAX};
use crate::model::outcome::{CommandEffect, CommandError, Denied, Large};
use crate::state::keyspace::CommandContext;

/// The value of `step`, of which only the revision counts.
const STEP: &[u8] = b"null";

impl CommandContext<'_> {
    /// The records count to no share: the leader must not pay for all hosts, and their size and number are limited.
    pub(super) fn deploy_batch(&mut self, batch: &DeployBatch) -> Result<CommandEffect, CommandError> {
        let key = |name: &str| {
            let key = Key::parse(&format!("{}{}/{name}", Space::Deploys.prefix(), batch.site));
            key.ok().filter(|_| !batch.site.contains('/')).ok_or(CommandError::Malformed)
        };
        let entry = |key: &Key| self.tables.keys.get(key.as_bytes());
        let is_unchanged = |key: &Key| entry(key).is_none_or(|entry| entry.mod_revision <= batch.read_at);
        let (rollout, step) = (key("turn")?, key("step")?);
        if batch.reports.iter().chain(&batch.permits).map(|(_, hosts)| hosts.len()).sum::<usize>() > TXN_OPS_MAX {
            return Err(CommandError::TooLarge(Large::Ops));
        } else if batch.rollout.as_ref().is_some_and(|rollout| rollout.len() > VALUE_BYTES_MAX) {
            return Err(CommandError::TooLarge(Large::Value));
        } else if entry(&key("keys/1")?).is_none() {
            return Err(CommandError::NotAllowed(Denied::Space));
        } else if !is_unchanged(&rollout) || !is_unchanged(&step) {
            return Ok(CommandEffect::Txn { held: false, deleted: 0 });
        }
        let mut writes: Vec<(Key, ValueBytes)> = vec![(step, STEP.into())];
        writes.extend(batch.rollout.clone().map(|value| (rollout, value)));
        let is_member = |host: &HostName| self.derived.members.contains_key(host) && is_unchanged(&Key::peer(host));
        for (kind, other_kind, edits) in [("h", "go", &batch.reports), ("go", "h", &batch.permits)] {
            for (edit, host) in edits.iter().flat_map(|(edit, hosts)| hosts.iter().map(move |host| (edit, host))) {
                let (record, other) = (key(&format!("{kind}/{host}"))?, key(&format!("{other_kind}/{host}"))?);
                if is_member(host)
                    && is_unchanged(&record)
                    && is_unchanged(&other)
                    && let Some(value) = edit.apply(entry(&record).map_or(&[], |entry| &entry.value))
                {
                    if value.len() > DEPLOY_RECORD_BYTES_MAX {
                        return Err(CommandError::TooLarge(Large::Value));
                    }
                    writes.push((record, value.into()));
                }
            }
        }
        self.check_space(writes.iter().map(|(key, value)| self.growth(key, value)).sum())?;
        for (key, value) in writes {
            self.write_key(key, value, None);
        }
        Ok(CommandEffect::Txn { held: true, deleted: 0 })
    }
}
