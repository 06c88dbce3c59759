//! What the operator and the plan decided about one apply. The command sends it when the agent is to switch.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::change::machine::Protection;
use crate::prune::AccessEffects;
use crate::service::index::StoredId;

/// How long the host must stay healthy by default. Most services that fail on a bad configuration do so by then.
pub const DEFAULT_SOAK: Duration = Duration::from_secs(5);

/// What happens to a change that fails verification.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnFailure {
    #[default]
    Keep,
    /// Roll back, unless the operator answers "no" in time.
    Ask,
    RollBack,
}

/// How an apply deals with the operator's SSH login.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LoginTerms {
    /// The plan changes nothing that a login depends on.
    #[default]
    Unaffected,
    /// The change is kept only after a new login.
    Test,
    /// The change is kept only if `mgmt apply --ssh` still reaches the host, over any connection.
    Contact,
    /// The plan affects access, but no login can be tested.
    Untested,
    LockoutAccepted,
}

/// Where a site came from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteSource {
    /// The directory that was copied. `None` for a site that was already there.
    pub directory: Option<PathBuf>,
    pub commit: Option<String>,
    /// Whether the site had uncommitted changes.
    pub is_dirty: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplyTerms {
    pub source: SiteSource,
    pub on_failure: OnFailure,
    /// How long the host must stay healthy after a change that concerns a service.
    pub soak: Duration,
    /// Whether the site's `deploy.checks` run.
    pub runs_checks: bool,
    /// Whether the plan only writes files that no service or login depends on. Such a change cannot stop the agent.
    pub only_changes_files: bool,
    pub login: LoginTerms,
    /// The planned changes that a rollback would not undo.
    pub irreversible: BTreeSet<StoredId>,
    pub access: AccessEffects,
    /// The resources under an `undo` or `edit` pause whose declaration has changed since the pause began.
    pub corrected: BTreeSet<StoredId>,
    /// Whether the operator agreed to end the pauses of those resources.
    pub ends_pauses: bool,
}

impl ApplyTerms {
    pub const fn protection(&self) -> Protection {
        match self.on_failure {
            OnFailure::Keep => Protection::None,
            OnFailure::Ask | OnFailure::RollBack if self.only_changes_files => Protection::RestorePoint,
            OnFailure::Ask | OnFailure::RollBack => Protection::Rescue,
        }
    }

    /// Whether the plan only revokes people's access, so that health checks cause no rollback.
    pub const fn only_revokes(&self) -> bool {
        self.access.revocations.is_some()
    }

    /// Whether the change is kept only after the operator has proved to have access.
    pub const fn awaits_operator(&self) -> bool {
        matches!(self.login, LoginTerms::Test | LoginTerms::Contact) && self.can_roll_back()
    }

    pub const fn can_roll_back(&self) -> bool {
        !matches!(self.on_failure, OnFailure::Keep)
    }
}
