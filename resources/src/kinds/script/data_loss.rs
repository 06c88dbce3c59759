//! For a kind with `holds_data`: notices that an object which existed is gone, and words the warning about it.
//!
//! Only a repair records a loss. An operator who drops and restores the object during a pause gets no warning.

use mgmt_engine::resource::Fault;
use mgmt_host::safety::data_records::{DataRecord, DataRecords};
use mgmt_host::shell::quoted;
use mgmt_host::system::files::state::StateError;

use super::answer::{Answer, Argument};

/// What a plan adds to the drift of such an object.
pub(super) const COMES_BACK_EMPTY: &str = "it existed before, and would be recreated empty";

fn fault(error: StateError) -> Fault {
    Fault::new(error.to_string()).untouched()
}

/// The resource that declares an object.
pub(super) struct DataOwner<'r> {
    pub(super) id: &'r str,
    /// The object's name in the ledger.
    pub(super) object: String,
    pub(super) arguments: &'r [Argument],
    pub(super) is_sensitive: bool,
}

impl DataOwner<'_> {
    fn wants_absence(&self) -> bool {
        self.arguments.iter().any(Argument::wants_absence)
    }
}

/// The stored history of one resource's object.
pub(super) struct DataHistory<'r> {
    owner: DataOwner<'r>,
    records: &'r DataRecords,
    record: Option<DataRecord>,
}

impl<'r> DataHistory<'r> {
    pub(super) fn load(records: &'r DataRecords, owner: DataOwner<'r>) -> Result<Self, Fault> {
        let record = records.get(&owner.object).map_err(fault)?;
        Ok(Self { owner, records, record })
    }

    pub(super) fn has_existed(&self) -> bool {
        self.record.is_some()
    }

    /// The record under the resource's current name.
    fn current_record(&self) -> DataRecord {
        DataRecord {
            object: self.owner.object.clone(),
            resource: self.owner.id.to_owned(),
            missing_at: self.record.as_ref().and_then(|record| record.missing_at),
        }
    }

    fn store(&mut self, record: DataRecord) -> Result<(), StateError> {
        if self.record.as_ref() != Some(&record) {
            self.records.save(&record)?;
            self.record = Some(record);
        }
        Ok(())
    }

    /// Records what a check found. A failed write is only logged, because the next check repeats it.
    pub(super) fn note_check(&mut self, answer: &Answer) {
        let arguments = self.owner.arguments;
        let result = if arguments.iter().any(|argument| answer.reports_absence(argument)) {
            self.forget_if_unwanted()
        } else if arguments.iter().any(|argument| answer.reports_presence(argument)) {
            self.store(self.current_record())
        } else {
            Ok(())
        };
        self.warn_about(result);
    }

    fn forget_if_unwanted(&mut self) -> Result<(), StateError> {
        match self.record.take_if(|_| self.owner.wants_absence()) {
            Some(record) => self.records.forget(&record.object),
            None => Ok(()),
        }
    }

    fn warn_about(&self, result: Result<(), StateError>) {
        if let Err(error) = result {
            tracing::warn!(id = self.owner.id, "cannot record whether it exists: {error}");
        }
    }

    /// Records a loss before `set` hides it, so that neither a crash nor a failed `set` loses the warning.
    pub(super) fn note_recreation(&mut self) -> Result<(), Fault> {
        if !self.has_existed() {
            return Ok(());
        }
        self.store(self.current_record().found_missing()).map_err(fault)?;
        // The status of a sensitive resource may hide its warning.
        if let Some(warning) = self.warning().filter(|_| self.owner.is_sensitive) {
            tracing::warn!(id = self.owner.id, "{warning}");
        }
        Ok(())
    }

    /// Records the result of a successful `set`. A single run has no later check that would.
    pub(super) fn note_repair(&mut self) {
        let result =
            if self.owner.wants_absence() { self.forget_if_unwanted() } else { self.store(self.current_record()) };
        self.warn_about(result);
    }

    /// The warning about an unconfirmed loss.
    pub(super) fn warning(&self) -> Option<String> {
        let loss = self.record.as_ref().filter(|_| !self.owner.wants_absence())?.loss()?;
        let resource = quoted(self.owner.id);
        Some(format!(
            "it {loss}. To restore its data, run `mgmt pause {resource}` and load a backup from before that time. \
             Clear this warning with `mgmt confirm {resource}`, then end the pause with `mgmt resume {resource}`"
        ))
    }
}
