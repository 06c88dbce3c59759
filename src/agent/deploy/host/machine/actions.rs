//! The actions that a host's deploy state machine requests, and the events that it receives.

use std::collections::BTreeSet;
use std::time::Duration;

use mgmt_base::wording::RecordedDrift;

use crate::content_hash::ContentHash;
use crate::deploy::host::choice::SiteOffer;
use crate::deploy::host::login::LoginVerdict;
use crate::deploy::host::state::{StateChange, VerificationBaseline};
use crate::deploy::host::verification::{ReachOutcome, ResourceHealth};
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
    /// Start or resume saving whatever repairs replace. Can fail.
    OpenRestorePoint,
    /// Stop saving what repairs replace.
    CloseRestorePoint,
    /// Start the rescue timer, which rolls back if the agent stops responding. Can fail.
    ArmRescue,
    /// Remove the rescue timer.
    DisarmRescue,
    /// Run the graph of the version that is being verified. Yields [`DeployEvent::Loaded`].
    LoadNewVersion,
    /// Wait this long, publish the report, and sample the host's health. Yields [`DeployEvent::Sampled`].
    Sample(Duration),
    /// Retry the failed resources.
    RetryFailed,
    /// Run the manifest's health checks. Yields [`DeployEvent::Checked`].
    RunChecks,
    /// Test whether any mesh member answers on an existing connection. Yields [`DeployEvent::Called`].
    CallMembers,
    /// Ask other hosts to connect to this host's ports. Yields [`DeployEvent::Probed`].
    ProbeReach,
    /// Check whether the version changed mgmt's binary or settings. Yields [`DeployEvent::ProgramChecked`].
    CheckProgram,
    /// Wait until the whole host is no longer paused, stop the graph, and wait for running repairs to end.
    StopRepairs,
    /// Restore what the failed version changed, and remove its restore point. Without a restore point, do nothing.
    Restore,
    /// Run the last verified version, or the host's local graph, without repeating its commands.
    LoadPreviousVersion,
    /// Run the host's local graph.
    LoadOwnGraph,
}

/// The host's condition at one moment of a verification.
#[derive(Debug, Clone, Default)]
pub struct VerificationSample {
    /// `None` if the store was not asked.
    pub offer: Option<SiteOffer>,
    /// Why the agent rejects the graph or its own settings.
    pub refusal: Option<String>,
    /// `None` while a pause keeps the version from being applied.
    pub health: Option<ResourceHealth>,
    /// The services that stopped unexpectedly since the last sample, each with its drift.
    pub stopped: Vec<(String, RecordedDrift)>,
    /// The result of the SSH login test, if one is expected.
    pub login: LoginVerdict,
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
    Sampled(Box<VerificationSample>),
    /// The result of the health checks, with the first failure.
    Checked(Result<(), String>),
    /// Whether a member answered.
    Called(bool),
    /// Which ports other hosts reached, and the mesh's port if it is now closed.
    Probed(ReachOutcome, Option<u16>),
    /// Whether the agent is about to restart, or why the new binary or settings cannot be used.
    ProgramChecked(Result<bool, String>),
}
