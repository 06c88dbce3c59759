//! The actions that a host's deploy state machine requests, and the events that it receives.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::change::machine::{ChangeAction, ChangeEvent, HostStep, Transition, VerificationSample};
use crate::content_hash::ContentHash;
use crate::deploy::host::choice::SiteOffer;
use crate::deploy::host::state::{StateChange, VerificationBaseline};
use crate::deploy::records::OfferReport;
use crate::deploy::signed::manifest::DeployManifest;
use crate::deploy::signed::text::Signed;
use crate::obeyed_site::ObeyedSite;

/// The time of an event.
#[derive(Debug, Clone, Copy)]
pub struct DeployMoment {
    /// By a monotonic clock.
    pub elapsed: Duration,
    /// In milliseconds since 1970.
    pub unix_ms: u64,
}

/// One step for the host to execute. A step that fails yields [`DeployEvent::Failed`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeployAction {
    /// Wait until the offer changes, or for this time. Yields [`DeployEvent::Offer`], [`DeployEvent::NoSite`] or
    /// [`DeployEvent::Recheck`].
    AwaitOffer(Option<Duration>),
    /// Publish the host's report, with this entry for a version that the host has not begun to apply.
    Report(Option<OfferReport>),
    /// Show this in the status until the next offer is read.
    Warn(String),
    /// Fetch the files of a version and plan it. Yields [`DeployEvent::Planned`].
    Plan(Box<Signed<DeployManifest>>),
    /// Run the health checks, and tell the leader that the host is starting, unless the offer has changed. Yields
    /// [`DeployEvent::Claimed`], and can fail.
    Claim(Box<(Signed<DeployManifest>, OfferReport, SiteOffer)>),
    /// Change the state, durably. Can fail if [`StateChange::must_be_saved`].
    Save(StateChange),
    /// Keep the restore point of the version with this hash, and make room for the next. Can fail.
    ShelveRestorePoint(ContentHash),
    /// Remove all restore points. Can fail.
    DiscardRestorePoints,
    /// Remove the files of versions that the state no longer refers to.
    DiscardFiles,
    /// Run the graph of the version that is being verified. Yields [`DeployEvent::Loaded`].
    LoadNewVersion,
    /// A step that all changes have. [`HostStep::Sample`] also publishes the report, and yields [`DeployEvent::Sampled`].
    Host(HostStep),
    /// Run the host's local graph.
    LoadOwnGraph,
}

impl From<ChangeAction> for DeployAction {
    fn from(action: ChangeAction) -> Self {
        match action {
            ChangeAction::Host(step) => Self::Host(step),
            ChangeAction::Save(transition) => Self::Save(match transition {
                Transition::StartSoak => StateChange::StartSoak,
                Transition::Note(notes) => StateChange::Note(notes),
                Transition::Pass(remainder) => StateChange::Pass(remainder),
                Transition::Fail(why) | Transition::LoseLogin(why) => StateChange::RollBack(why),
                Transition::FinishRollback => StateChange::FinishRollback,
                Transition::KeepFailed | Transition::StartRollback => {
                    unreachable!("a deploy rolls back each failure immediately, so it awaits no decision")
                }
            }),
        }
    }
}

/// The result of a list of actions.
#[derive(Debug, Clone)]
pub enum DeployEvent {
    /// All actions succeeded.
    Done,
    /// An action failed, for this reason.
    Failed(String),
    /// What the store has for the site that the host obeys.
    Offer(Box<(ObeyedSite, SiteOffer)>),
    /// The host obeys no site, and its state is not empty.
    NoSite,
    /// An operator asked to retry the completed version. This ends the wait for an offer.
    Recheck,
    /// The plan is ready. The report says whether the host can apply the version.
    Planned(OfferReport),
    /// The host's condition before the change, or `None` if the offer changed.
    Claimed(Option<VerificationBaseline>),
    /// The graph of the version was read.
    Loaded {
        /// The resources that are new or have other parameters.
        changed: BTreeSet<String>,
        /// Why it does not run.
        problem: Option<String>,
    },
    /// The host's condition, and the offer if the store was asked.
    Sampled(Box<(VerificationSample, Option<SiteOffer>)>),
    /// The result of any other [`HostStep`].
    Change(ChangeEvent),
}
