//! Signed commands: what an operator asks of hosts or of the leader, besides a new version.

use mgmt_site::host_choice::HostSelector;
use serde::{Deserialize, Serialize};

use super::keys::KeyRight;
use super::manifest::{BundleId, ServiceRestart};
use super::text::SignedKind;
use crate::action::{HostAction, Permission};
use crate::content_hash::ContentHash;
use crate::prune::{PruneRequest, PruneStep};

/// A signed command counts for this long after its time, and before it on a host whose clock is late.
pub const COMMAND_LIFE_MS: u64 = 600_000;
/// The longest pause that can be set from another host.
pub const REMOTE_PAUSE_MS_MAX: u64 = 24 * 3_600_000;

/// A signed command of an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OperatorCommand {
    pub site: ContentHash,
    /// When it was signed, in milliseconds since 1970.
    pub time_ms: u64,
    pub hosts: HostSelector,
    pub action: OperatorAction,
}

/// What a signed command asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum OperatorAction {
    /// Plan these files, or else the graph that runs.
    Plan {
        files: Option<BundleId>,
        guards: bool,
        /// What other hosts would share differently.
        #[serde(default, skip_serializing_if = "SharedChanges::is_empty")]
        shared: SharedChanges,
        /// The version's rolling restart.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        restart: Option<ServiceRestart>,
        /// The earlier version that this one redeploys.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rollback_target: Option<u64>,
    },
    /// Pause resources, or else everything.
    Pause { targets: Vec<String>, length_ms: u64, message: Option<String> },
    /// End the pauses that signed commands have made.
    Resume { targets: Vec<String> },
    /// Decide about the deploy of this manifest. `decisions` counts earlier ones, so that none can be repeated.
    Decide { manifest: ContentHash, decisions: u32, decision: DeployDecision },
    /// Set or remove labels, or only plan the running graph with them.
    Label { changes: LabelChanges, plan: bool },
    /// List the remnants of the graph that runs.
    Remnants { patterns: Vec<String> },
    /// Remove or forget them. `shown` has a digest for each host, of its name and of the list that the operator has seen.
    Prune { patterns: Vec<String>, keep: bool, shown: Vec<String> },
    /// Any other action on a host.
    Act(HostAction),
}

/// New values of the mesh's keys, such as `m/backends/web1`. `None` deletes a key.
pub type SharedChanges = std::collections::BTreeMap<String, Option<String>>;
/// Their size as JSON, which leaves room for the rest of a signed command.
pub const SHARED_BYTES_MAX: usize = 12 << 10;

/// New values of labels, by name. `None` removes a label.
pub type LabelChanges = std::collections::BTreeMap<String, Option<String>>;

/// What a person decides about a deploy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DeployDecision {
    /// No further host takes it.
    Stop,
    /// It continues without the hosts that have failed.
    Continue,
    /// The hosts that have it go back.
    #[serde(rename = "back")]
    RollBack,
}

/// Uses the action's own variant where there is one, as 0.4.0 does.
impl From<HostAction> for OperatorAction {
    fn from(action: HostAction) -> Self {
        match action {
            HostAction::Pause { targets, length_ms, message } => Self::Pause { targets, length_ms, message },
            HostAction::Resume { targets } => Self::Resume { targets },
            HostAction::Prune(PruneRequest { patterns, step: PruneStep::List, shown: None }) => {
                Self::Remnants { patterns }
            }
            HostAction::PruneListed { patterns, keep, shown } => Self::Prune { patterns, keep, shown },
            action => Self::Act(action),
        }
    }
}

impl OperatorAction {
    pub const fn plan(files: Option<BundleId>, guards: bool) -> Self {
        Self::Plan { files, guards, shared: SharedChanges::new(), restart: None, rollback_target: None }
    }

    /// The action on a host that it carries, in either spelling.
    pub fn host_action(&self) -> Option<HostAction> {
        Some(match self.clone() {
            Self::Pause { targets, length_ms, message } => HostAction::Pause { targets, length_ms, message },
            Self::Resume { targets } => HostAction::Resume { targets },
            Self::Remnants { patterns } => HostAction::Prune(PruneRequest::listing(&patterns)),
            Self::Prune { patterns, keep, shown } => HostAction::PruneListed { patterns, keep, shown },
            Self::Act(action) => action,
            Self::Plan { .. } | Self::Decide { .. } | Self::Label { .. } => return None,
        })
    }

    /// The right that it takes, and whether as many keys must sign as for a version: new guards run as root.
    pub fn authority(&self) -> (KeyRight, bool) {
        match self {
            Self::Plan { files: Some(_), guards, .. } => (KeyRight::Deploy, *guards),
            // Labels choose what runs.
            Self::Label { plan, .. } => (KeyRight::Deploy, !*plan),
            Self::Decide { .. } => (KeyRight::Deploy, false),
            Self::Plan { files: None, .. } => (KeyRight::Command, false),
            _ => match self.host_action().map(|action| action.permission()) {
                Some(Permission::Order) => (KeyRight::Command, false),
                Some(Permission::DeployKey) => (KeyRight::Deploy, false),
                // Hosts refuse a signed action that needs an admin, whoever has signed it.
                Some(Permission::Deploy | Permission::Admin) | None => (KeyRight::Deploy, true),
            },
        }
    }
}

impl SignedKind for OperatorCommand {
    const NAMESPACE: &'static str = "order@mgmt";

    fn validate(&self) -> Result<(), String> {
        match self.action.host_action() {
            Some(HostAction::Pause { length_ms, .. }) if length_ms > REMOTE_PAUSE_MS_MAX => {
                Err("a remote pause is limited to 24 hours: use a shorter --for, or run `mgmt pause` on the host"
                    .to_owned())
            }
            _ => Ok(()),
        }
    }
}
