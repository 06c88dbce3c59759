//! Carries the operator's answers from an SSH session to the run, which has no control socket.

use mgmt_base::failure::Failure;
use mgmt_host::system::files::Durability;
use mgmt_host::system::files::state::{Damage, StateFile};
use serde::{Deserialize, Serialize};

use crate::change::machine::FailureDecision;
use crate::handover::store::ApplyStore;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum OperatorAnswer {
    /// The result of the login test. Only the session that was tested reports a success.
    Login(Result<(), String>),
    Decision(FailureDecision),
}

/// The first answer of each kind counts.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Answers {
    serial: u64,
    pub(crate) login: Option<Result<(), String>>,
    pub(crate) decision: Option<FailureDecision>,
}

pub(crate) struct AnswerFile(StateFile<Answers>);

impl AnswerFile {
    pub(crate) fn of(store: &ApplyStore) -> Self {
        let file = StateFile::new(store.directory.path("ssh-answers"), 1, Damage::Discard("The answers are lost"));
        Self(file.durability(Durability::Atomic))
    }

    pub(crate) fn read(&self, serial: u64) -> Answers {
        let answers = self.0.load_or_warn().filter(|answers| answers.serial == serial);
        answers.unwrap_or_else(|| Answers { serial, ..Answers::default() })
    }

    pub(crate) fn add(&self, serial: u64, answer: OperatorAnswer) -> Result<(), Failure> {
        let mut answers = self.read(serial);
        match answer {
            OperatorAnswer::Login(result) => _ = answers.login.get_or_insert(result),
            OperatorAnswer::Decision(decision) => _ = answers.decision.get_or_insert(decision),
        }
        Ok(self.0.save(&answers)?)
    }

    /// Serial numbers start again if the history is lost, and an old answer must not confirm a new change.
    pub(crate) fn clear(&self) -> Result<(), Failure> {
        Ok(self.0.remove()?)
    }
}
