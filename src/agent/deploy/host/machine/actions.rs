//! What the machine of a host asks for, and what it learns.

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
    /// By a clock that cannot be set.
    pub elapsed: Duration,
    /// In milliseconds since 1970.
    pub unix_ms: u64,
}

/// One step for the host. Those that can fail yield [`DeployEvent::Failed`] then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeployAction {
    /// Wait until the offer changes, or for this time. Yields [`DeployEvent::Offer`] or [`DeployEvent::NoSite`].
    AwaitOffer(Option<Duration>),
    /// Store the report of the host, with this one about a version that it has not tried.
    Report(Option<OfferReport>),
    /// Show this in the status until the next offer is read.
    Warn(String),
    /// Fetch the files of a version and plan it. Yields [`DeployEvent::Planned`].
    Plan(Box<Signed<DeployManifest>>),
    /// Run the checks, and tell the leader that the host begins, unless the store no longer has this offer. Yields
    /// [`DeployEvent::Claimed`], and can fail.
    Claim(Box<(Signed<DeployManifest>, OfferReport, SiteOffer)>),
    /// Change the state, durably. Can fail if [`StateChange::must_be_saved`].
    Save(StateChange),
    /// Keep the restore point of the version with this hash, and make room for the next. Can fail.
    ShelveRestorePoint(ContentHash),
    /// Remove all restore points. Can fail.
    DiscardRestorePoints,
    /// Remove the files of the versions that the state does not name.
    DiscardFiles,
    /// Record what repairs replace, after what is recorded already. Can fail.
    OpenRestorePoint,
    /// Record nothing more.
    CloseRestorePoint,
    /// Start the timer that goes back for an agent which does not answer. Can fail.
    ArmRescue,
    /// Remove that timer.
    DisarmRescue,
    /// Run the version on trial. Yields [`DeployEvent::Loaded`].
    LoadNewVersion,
    /// Wait this long, report, and look at the host. Yields [`DeployEvent::Sampled`].
    Sample(Duration),
    /// Have the failed resources tried again.
    RetryFailed,
    /// Yields [`DeployEvent::Checked`].
    RunChecks,
    /// Find out whether a member answers, without a new connection. Yields [`DeployEvent::Called`].
    CallMembers,
    /// Ask other hosts to connect. Yields [`DeployEvent::Probed`].
    ProbeReach,
    /// Read the program and the settings again. Yields [`DeployEvent::ProgramChecked`].
    CheckProgram,
    /// Wait for the end of a pause of everything, stop the graph, and wait until its work has ended.
    StopRepairs,
    /// Restore what the version on trial has changed, and remove its restore point. Without one, do nothing.
    Restore,
    /// Run the last good version, or the host's own graph, without repeating its commands.
    LoadPreviousVersion,
    /// Run the host's own graph.
    LoadOwnGraph,
}

/// The host on trial, at one moment.
#[derive(Debug, Clone, Default)]
pub struct VerificationSample {
    /// `None` if the store was not asked.
    pub offer: Option<SiteOffer>,
    /// Why its graph or its settings are refused.
    pub refusal: Option<String>,
    /// `None` while a pause keeps the version from being applied.
    pub health: Option<ResourceHealth>,
    /// The services that have stopped by themselves since the last sample, each with its state.
    pub stopped: Vec<(String, RecordedDrift)>,
    /// What follows from the operator's login, if one is awaited.
    pub login: LoginVerdict,
}

/// The result of a list of actions.
#[derive(Debug, Clone)]
pub enum DeployEvent {
    /// All of them are carried out.
    Done,
    /// One has failed, for this reason.
    Failed(String),
    /// What the store has for the site that the host obeys.
    Offer(Box<(ObeyedSite, SiteOffer)>),
    /// The host obeys no site, and its state is not empty.
    NoSite,
    /// An operator wants the version that is done to be tried again. It ends the wait for an offer.
    Recheck,
    /// Whether the host could take the version.
    Planned(OfferReport),
    /// How the host is before the change; `None` if the offer has changed.
    Claimed(Option<VerificationBaseline>),
    /// The graph of the version was read.
    Loaded {
        /// The resources that are new or have other parameters.
        changed: BTreeSet<String>,
        /// Why it does not run.
        problem: Option<String>,
    },
    /// How the host is now.
    Sampled(Box<VerificationSample>),
    /// The first check that fails.
    Checked(Result<(), String>),
    /// Whether a member has answered.
    Called(bool),
    /// What other hosts have reached, and the port of the mesh if that is closed now.
    Probed(ReachOutcome, Option<u16>),
    /// Whether the service is about to start again, or why the program or the settings cannot be used.
    ProgramChecked(Result<bool, String>),
}
