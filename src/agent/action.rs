//! What an operator asks of one host: the actions, the permission that each needs, and their one handler.
//!
//! The control socket, signed commands, an admin's questions and the SSH worker all carry a [`HostAction`]. The handler
//! must not know which of them did, nor whether it runs in the agent or in a command.

pub mod history;
pub mod holds;
mod host;
pub mod pauses;

use futures_util::FutureExt as _;
use mgmt_base::control::health::{HealthGrade, HealthReason, HealthTopic};
use mgmt_base::control::status::AgentStatus;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::verdict::health_of_agent;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::task::block_in_place;

use self::history::HistoryQuery;
use crate::prune::{PruneRequest, PruneStep};
use crate::service::selector::ResourceSelector;

pub use host::ActionHost;

pub(crate) const NEEDS_ADMIN: &str = "this query requires a host with the admin role: specify one with --via";

/// An action, with the type of its answer. Hosts of other releases read this, so variants and fields are only added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum HostAction {
    /// → [`history::HistoryPage`]
    History(HistoryQuery),
    /// → [`history::WhoAnswer`]
    Who { target: ResourceSelector },
    /// → `RecheckAnswer`
    Recheck,
    /// Pause resources, or else everything → [`pauses::PausesBegun`]
    Pause { targets: Vec<String>, length_ms: u64, message: Option<String> },
    /// End the pauses that were set by `Pause` → [`pauses::PausesEnded`]
    Resume { targets: Vec<String> },
    /// List what waits for confirmation → [`holds::HoldList`]
    Holds { targets: Vec<ResourceSelector> },
    /// Confirm the holds that have these digests → [`holds::AcceptedHolds`]
    Accept { targets: Vec<ResourceSelector>, shown: Vec<String> },
    /// List remnants, or remove or forget the named ones → `PruneAnswer`
    Prune(PruneRequest),
    /// Remove or forget the listed remnants, if `shown` has the digest of this host's list → `PruneAnswer`
    PruneListed { patterns: Vec<String>, keep: bool, shown: Vec<String> },
}

/// What an operator needs for an action on another host of the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// The request comes from a host with the admin role. Nothing is signed.
    Admin,
    /// One key with the `order` permission.
    Order,
    /// One key with the `deploy` permission.
    DeployKey,
    /// As many keys with the `deploy` permission as a version needs.
    Deploy,
}

/// How an action has reached the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Carrier {
    /// The control socket. Its client may be an SSH key that is restricted to the relay.
    Socket,
    /// An unsigned question from an admin host.
    Admin,
    /// An unsigned question from any other member.
    Member,
    /// A command with the signatures that the action's permission requires.
    Signed,
}

impl HostAction {
    pub const fn permission(&self) -> Permission {
        match self {
            Self::History(_) | Self::Who { .. } => Permission::Admin,
            Self::Recheck | Self::Pause { .. } | Self::Resume { .. } => Permission::Order,
            Self::Prune(PruneRequest { step: PruneStep::List, .. }) => Permission::Order,
            // The first half of accepting must not need a permission that the second half does not need.
            Self::Holds { .. } => Permission::DeployKey,
            Self::Accept { .. } | Self::Prune(_) | Self::PruneListed { .. } => Permission::Deploy,
        }
    }

    /// Whether it stores a decision in an operator's name. A signed decision counts only once.
    pub const fn is_decision(&self) -> bool {
        match self {
            Self::History(_) | Self::Who { .. } | Self::Recheck | Self::Holds { .. } => false,
            Self::Prune(request) => !matches!(request.step, PruneStep::List),
            Self::Pause { .. } | Self::Resume { .. } | Self::Accept { .. } | Self::PruneListed { .. } => true,
        }
    }

    /// Why the agent refuses this action from this carrier.
    pub const fn refusal(&self, carrier: Carrier) -> Option<&'static str> {
        const NEEDS_SIGNATURE: &str = "this action requires a signed command: use `mgmt on`";
        match (carrier, self.permission()) {
            (Carrier::Socket, _) if self.is_decision() => Some(NEEDS_SIGNATURE),
            (Carrier::Socket, _) | (Carrier::Admin, Permission::Admin) => None,
            (Carrier::Member | Carrier::Signed, Permission::Admin) => Some(NEEDS_ADMIN),
            (Carrier::Admin | Carrier::Member, _) => Some(NEEDS_SIGNATURE),
            (Carrier::Signed, _) => None,
        }
    }
}

/// Carries out an action whose permission was checked. `operator` is for the history.
pub async fn perform(host: &impl ActionHost, action: &HostAction, operator: &str) -> Result<Value, Failure> {
    match action {
        HostAction::History(query) => encode(block_in_place(|| query.page(host))?),
        HostAction::Who { target } => encode(block_in_place(|| history::who(host, target))?),
        HostAction::Recheck => host.recheck().await,
        HostAction::Pause { targets, length_ms, message } => {
            encode(block_in_place(|| pauses::begin(host, targets, *length_ms, message.as_deref(), operator))?)
        }
        HostAction::Resume { targets } => encode(block_in_place(|| pauses::end(host, targets, operator))?),
        HostAction::Holds { targets } => encode(block_in_place(|| holds::list(host, targets))?),
        HostAction::Accept { targets, shown } => {
            encode(block_in_place(|| holds::accept_shown(host, targets, shown, operator))?)
        }
        HostAction::Prune(request) => encode(host.prune(request, operator).await?),
        HostAction::PruneListed { patterns, keep, shown } => {
            let listed = host.prune(&PruneRequest::listing(patterns), operator).await?;
            if !shown.contains(&listed.digest(host.name(), *keep)) {
                return Err(Failure::new(
                    Exit::TryAgain,
                    "the host's remnants changed after they were listed: try again",
                ));
            }
            encode(host.prune(&listed.request(patterns, *keep), operator).await?)
        }
    }
}

/// [`perform`] for a command, whose host blocks instead of waiting.
pub fn perform_blocking(host: &impl ActionHost, action: &HostAction, operator: &str) -> Result<Value, Failure> {
    perform(host, action, operator).now_or_never().expect("the host of a command never waits")
}

/// Whether a recheck that left the host in this state counts as failed.
pub fn has_recheck_failed(status: &AgentStatus) -> bool {
    // Rechecking cannot restore a quorum.
    let is_failure =
        |reason: &HealthReason| reason.grade == HealthGrade::Critical && reason.topic != HealthTopic::Quorum;
    let is_critical = health_of_agent(status).reasons.iter().any(is_failure);
    is_critical || status.deploy.as_ref().is_some_and(|deploy| deploy.lacks.is_some())
}

/// A path may not be UTF-8.
fn encode(answer: impl Serialize) -> Result<Value, Failure> {
    serde_json::to_value(answer).map_err(|error| Failure::new(Exit::Failed, format!("cannot send the answer: {error}")))
}
