//! What the state machine of a change knows of its saved state.

use serde::{Deserialize, Serialize};

use crate::change::notes::VerificationNotes;
use crate::change::verification::VerificationPolicy;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChangeStage {
    Applying,
    /// All resources have been OK once.
    Soaking,
    /// Verification failed, and nobody has decided yet whether to roll back.
    Failed,
    RollingBack,
}

/// What the machine reads of a front end's saved state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenChange {
    pub stage: ChangeStage,
    pub policy: VerificationPolicy,
    /// How often the agent has started during the change.
    pub starts: u32,
    pub notes: VerificationNotes,
}
