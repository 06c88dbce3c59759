//! The saved state of an apply that is not yet kept or rolled back. It has all that a restarted agent or the rescue timer
//! needs. Pure.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use mgmt_base::failure::{Exit, Failure};
use mgmt_base::time::rough_duration;
use serde::{Deserialize, Serialize};

use super::installed_site::{DirectoryId, site_hash};
use super::site_directory::SiteDirectory;
use super::site_policy::SitePolicy;
use super::terms::{ApplyTerms, LoginTerms, OnFailure};
use super::version::{LoginOutcome, SiteVersion};
use crate::change::baseline::Baseline;
use crate::change::login_groups::LoginGroups;
use crate::change::machine::ChangeStage;
use crate::change::notes::{LoginState, LoginVerdict};
use crate::service::index::StoredId;
use crate::service::pauses::{BootMoment, HostPause};

/// How long "Roll back?" waits for an answer.
pub(crate) const QUESTION_TIME: Duration = Duration::from_secs(60);
/// How long the operator has to log in again.
pub const LOGIN_TIME: Duration = Duration::from_secs(120);

/// What a rollback returns to, besides the restore point.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PreviousSite {
    /// `None` before the first apply.
    pub(crate) directory: Option<DirectoryId>,
    /// The paths that its graph managed within the site.
    pub(crate) managed: Vec<PathBuf>,
    /// The `graph` line of the agent's own settings file.
    pub(crate) setting: Option<String>,
    /// The pauses that the apply ended or marked, as they were before.
    pub(crate) pauses: Vec<HostPause>,
    pub(crate) login_groups: Option<LoginGroups>,
    /// Over SSH: the refreshes that were pending.
    #[serde(default)]
    pub(crate) refreshes: BTreeSet<StoredId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenApply {
    pub version: SiteVersion,
    pub by: String,
    pub terms: ApplyTerms,
    /// Whether `mgmt rollback` began it.
    pub(crate) is_manual_rollback: bool,
    pub(crate) policy: SitePolicy,
    pub(crate) site: SiteDirectory,
    /// Where the site that is not active waits: the new one before the switch, and the previous one afterwards.
    pub(crate) staged: PathBuf,
    pub(crate) previous: PreviousSite,
    #[serde(flatten)]
    pub(crate) baseline: Baseline,
    pub(crate) stage: ChangeStage,
    pub(crate) began: BootMoment,
    /// How often the agent has started since then.
    pub(crate) starts: u32,
    /// When the last resource finished.
    pub(crate) applied: Option<BootMoment>,
    /// How long the host must stay healthy, once that is known.
    pub(crate) soak: Option<Duration>,
    pub(crate) login: Option<LoginState>,
    pub(crate) is_login_confirmed: bool,
    /// Why the login of `mgmt apply --ssh` failed.
    #[serde(default)]
    pub(crate) login_failure: Option<String>,
    /// The start and the length of the present wait for the operator.
    pub(crate) deadline: Option<(BootMoment, Duration)>,
    /// Why verification failed.
    pub(crate) reason: Option<String>,
    pub(crate) remarks: Vec<String>,
}

/// What an open apply is doing, for the operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ApplyProgress {
    Applying,
    Verifying { soak: Duration, checks: usize },
    AwaitsLogin { left: Duration },
    AwaitsDecision { reason: String, left: Duration },
    RollingBack { reason: String },
}

impl ApplyProgress {
    pub const fn word(&self) -> &'static str {
        match self {
            Self::Applying => "applying",
            Self::Verifying { .. } => "verifying",
            Self::AwaitsLogin { .. } => "awaiting-login",
            Self::AwaitsDecision { .. } => "awaiting-decision",
            Self::RollingBack { .. } => "rolling-back",
        }
    }
}

/// A short duration, rounded up to whole seconds.
pub fn time_left_text(left: Duration) -> String {
    let seconds = left.as_secs() + u64::from(left.subsec_nanos() > 0);
    if seconds < 120 { format!("{seconds} s") } else { rough_duration(seconds * 1000) }
}

impl OpenApply {
    /// An apply that is about to switch from `previous` to the site at `staged`.
    pub(crate) fn new(
        version: SiteVersion,
        terms: ApplyTerms,
        policy: SitePolicy,
        site: SiteDirectory,
        staged: PathBuf,
        previous: PreviousSite,
        baseline: Baseline,
    ) -> Self {
        Self {
            by: version.by.clone().unwrap_or_default(),
            version,
            login: terms.awaits_operator().then_some(LoginState::Expected),
            baseline: Baseline { revocations: terms.access.revocations.clone(), ..baseline },
            terms,
            is_manual_rollback: false,
            policy,
            site,
            staged,
            previous,
            stage: ChangeStage::Applying,
            began: BootMoment::now(),
            starts: 0,
            applied: None,
            soak: None,
            is_login_confirmed: false,
            login_failure: None,
            deadline: None,
            reason: None,
            remarks: Vec::new(),
        }
    }

    /// Whether the site directory holds the new version. Blocks.
    pub(crate) fn is_switched(&self) -> bool {
        let SiteVersion { directory, hash, .. } = self.version;
        let is_known =
            || directory.is_at(&self.staged) || self.previous.directory.is_some_and(|it| it.is_at(&self.site.path));
        // A host from a backup has other directories.
        directory.is_at(&self.site.path) || (!is_known() && hash.is_some() && site_hash(&self.site.path) == hash)
    }

    /// Whether verification has no result yet.
    pub(crate) const fn is_undecided(&self) -> bool {
        matches!(self.stage, ChangeStage::Applying | ChangeStage::Soaking)
    }

    /// The time until the present wait for the operator ends.
    pub(crate) fn time_left(&self, now: &BootMoment) -> Option<Duration> {
        self.deadline.as_ref().map(|(start, length)| length.saturating_sub(now.since(start)))
    }

    pub fn progress(&self, now: &BootMoment) -> ApplyProgress {
        let reason = self.reason.clone().unwrap_or_default();
        match (self.stage, self.time_left(now), self.soak) {
            (ChangeStage::RollingBack, ..) => ApplyProgress::RollingBack { reason },
            (ChangeStage::Failed, Some(left), _) => ApplyProgress::AwaitsDecision { reason, left },
            (_, Some(left), _) if !self.is_login_confirmed => ApplyProgress::AwaitsLogin { left },
            (.., Some(soak)) => ApplyProgress::Verifying { soak, checks: self.policy.checks.len() },
            (.., None) => ApplyProgress::Applying,
        }
    }

    /// Whether `mgmt confirm` would count as the login test now.
    pub fn awaits_login(&self) -> bool {
        self.is_undecided()
            && matches!(self.login, Some(LoginState::Expected | LoginState::Due))
            && !self.is_login_confirmed
    }

    /// The failure of anything that would interfere with a rollback. `None` if this change cannot be rolled back.
    pub fn lock_failure(&self, now: &BootMoment) -> Option<Failure> {
        let activity = match self.progress(now) {
            ApplyProgress::Applying => "being applied".to_owned(),
            ApplyProgress::Verifying { .. } => "being verified".to_owned(),
            ApplyProgress::AwaitsLogin { left } => format!("waiting up to {} for a new login", time_left_text(left)),
            ApplyProgress::AwaitsDecision { left, .. } => {
                format!("waiting up to {} for the decision to roll back", time_left_text(left))
            }
            ApplyProgress::RollingBack { .. } => "being rolled back".to_owned(),
        };
        let message = format!(
            "version {} of the site, applied by {}, is {activity}: try again when `mgmt status` shows its result",
            self.version.number, self.by
        );
        self.terms.can_roll_back().then(|| Failure::new(Exit::TryAgain, message))
    }

    /// Checks that a login proves what it should: that the same operator can open a new connection after the change.
    pub(crate) fn check_login(&self, by: &str, connected_at: Duration) -> Result<(), Failure> {
        let number = self.version.number;
        if !self.awaits_login() {
            return Err(Failure::new(Exit::Failed, format!("version {number} is not waiting for a login")));
        }
        if by != self.by {
            let message = format!("only {} can confirm version {number}, because it tests that login", self.by);
            return Err(Failure::new(Exit::NotAllowed, message));
        }
        let Some(applied) = &self.applied else {
            let message = format!("version {number} is still being applied: log in again when it asks you to");
            return Err(Failure::new(Exit::TryAgain, message));
        };
        if connected_at < applied.uptime() {
            let message = "this SSH connection was opened before the change, so it proves nothing. Open a new one with \
                `ssh -o ControlPath=none`, and run `sudo mgmt confirm` there";
            return Err(Failure::new(Exit::Failed, message));
        }
        Ok(())
    }

    pub(crate) fn login_verdict(&self, now: &BootMoment) -> LoginVerdict {
        match &self.deadline {
            _ if self.is_login_confirmed => LoginVerdict::Released(LoginState::Works),
            _ if let Some(why) = &self.login_failure => LoginVerdict::Lost(format!("a new SSH login failed: {why}")),
            Some((start, length)) if now.since(start) >= *length => {
                let time = time_left_text(*length);
                LoginVerdict::Lost(match self.terms.login {
                    LoginTerms::Contact => format!("the SSH connection was lost, and did not return within {time}"),
                    _ => format!("no new SSH login was confirmed within {time}"),
                })
            }
            _ => LoginVerdict::Pending,
        }
    }

    pub(crate) const fn login_outcome(&self) -> LoginOutcome {
        match (self.terms.login, self.login) {
            (LoginTerms::Unaffected, _) => LoginOutcome::Unaffected,
            (LoginTerms::LockoutAccepted, _) => LoginOutcome::LockoutAccepted,
            (_, Some(LoginState::Lost)) => LoginOutcome::Lost,
            (LoginTerms::Contact, _) => LoginOutcome::Unaffected,
            (_, Some(LoginState::Works)) => LoginOutcome::Tested,
            _ => LoginOutcome::Untested,
        }
    }

    /// Records a failed verification. The operator gets `question_time` to object to the rollback. The first reason
    /// stays.
    pub(crate) fn fail(&mut self, reason: String, question_time: Duration) {
        self.stage = ChangeStage::Failed;
        self.reason.get_or_insert(reason);
        self.deadline = (self.terms.on_failure == OnFailure::Ask).then(|| (BootMoment::now(), question_time));
    }

    /// Starts the rollback. The first reason stays.
    pub(crate) fn start_rollback(&mut self, reason: Option<String>) {
        self.stage = ChangeStage::RollingBack;
        self.reason = self.reason.take().or(reason);
        self.deadline = None;
    }
}
