//! The topic `reasons`, and one topic for each [`Reason`]. The manual's tables are generated from the same texts.

use serde::Serialize;

use mgmt_base::verdict::{Consumer, Grade, grade_of};
use mgmt_engine::reason::Reason;

use super::topics::paragraph;
use crate::cli::print;

/// The column at which the descriptions start.
const COLUMN: usize = 22;

const INTRODUCTION: &str = "reasons: why a resource is not repaired now. `mgmt status --json` shows one of these words \
    as the resource's `reason`.";

/// The reasons, grouped by what the operator has to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReasonGroup {
    /// mgmt continues as soon as the cause ends.
    Waiting,
    /// Repairs are suspended.
    Paused,
    /// The operator must approve the change.
    NeedsConfirmation,
    /// The operator must fix the cause.
    Failed,
}

impl ReasonGroup {
    /// All groups, from the least to the most urgent.
    pub const ALL: [Self; 4] = [Self::Waiting, Self::Paused, Self::NeedsConfirmation, Self::Failed];

    /// The group's heading.
    pub const fn title(self) -> &'static str {
        match self {
            Self::Waiting => "Waiting",
            Self::Paused => "Paused",
            Self::NeedsConfirmation => "Needs confirmation",
            Self::Failed => "Failed",
        }
    }

    /// The group's reasons.
    pub fn reasons(self) -> impl Iterator<Item = Reason> {
        Reason::ALL.iter().copied().filter(move |reason| describe(*reason).group == self)
    }
}

/// What a reason means, and what follows from it.
#[derive(Debug, Serialize)]
pub struct ReasonDoc {
    /// The word in the status.
    pub reason: &'static str,
    /// Where it is listed.
    pub group: ReasonGroup,
    /// A clause about the cause.
    pub meaning: &'static str,
    /// A clause that follows "until".
    pub until: &'static str,
    /// What the resources that depend on this one do.
    pub dependents: &'static str,
    /// What happens to a notification that arrives meanwhile.
    pub refresh: &'static str,
    /// The result of `mgmt apply`.
    pub apply: &'static str,
    /// The result of `mgmt status --check`.
    pub check: &'static str,
    /// The result of verifying a new version.
    pub verification: &'static str,
}

/// Describes a reason.
pub fn describe(reason: Reason) -> ReasonDoc {
    let (group, meaning, until) = cause(reason);
    let rule = reason.rule();
    ReasonDoc {
        reason: reason.word(),
        group,
        meaning,
        until,
        dependents: if rule.successors_run { "run" } else { "wait" },
        refresh: if rule.keeps_refresh { "kept" } else { "dropped" },
        apply: outcome(reason, Consumer::Run),
        check: outcome(reason, Consumer::Check),
        verification: outcome(reason, Consumer::Verification),
    }
}

/// A reason's group, its meaning, and what ends it.
const fn cause(reason: Reason) -> (ReasonGroup, &'static str, &'static str) {
    use ReasonGroup::{Failed, NeedsConfirmation, Paused, Waiting};
    match reason {
        Reason::Value => (Waiting, "a value from another host is missing", "the value arrives"),
        Reason::Secret => (Waiting, "the host cannot decrypt a secret", "you run `mgmt secret rekey` and deploy"),
        Reason::HostFile => (Waiting, "a file read by `file(PATH)` is missing", "the file exists"),
        Reason::Window => (Waiting, "its maintenance window (`meta.window`) is closed", "the window opens"),
        Reason::Period => (Waiting, "it already ran in this `meta.period`", "the period ends, or a refresh arrives"),
        Reason::Mount => (Waiting, "its disk is not mounted", "the disk is mounted"),
        Reason::AgentRestart => (Waiting, "the agent is about to restart", "the agent has restarted"),
        Reason::Semaphore => (Waiting, "a semaphore in `meta.sema` is taken", "the semaphore is free"),
        Reason::ClusterSemaphore => (Waiting, "a mesh-wide semaphore is taken", "the semaphore is free"),
        Reason::NotReady => (
            Waiting,
            "a `wait` is not satisfied, something is starting, or a `source` changed with the graph",
            "it is ready",
        ),
        Reason::OwnPackages => (Waiting, "mgmt is installing packages of the same graph", "they are installed"),
        Reason::PackageTool => (Waiting, "a package manager is running outside mgmt", "it finishes"),
        Reason::Program => (Waiting, "a `yield_to` program is running", "it finishes or reaches its `limit`"),
        Reason::Shutdown => (Waiting, "the host is shutting down", "the next boot, or the shutdown is cancelled"),
        Reason::OpenWriter => (Waiting, "another program is writing the file", "the file is closed, or idle for 30 s"),
        Reason::RunsLast => (Waiting, "it is `pkg[mgmt]`, which runs last", "the other resources are idle"),
        Reason::Contested => (Waiting, "it is contested (flapping): something keeps changing it", "the backoff ends"),
        Reason::Noop => (Paused, "`noop` is set, so drift is only reported", "you remove `noop`"),
        Reason::Unreadable => (Paused, "the agent cannot read its settings or pauses", "you correct the file"),
        Reason::Pause => (Paused, "someone paused it", "you run `mgmt resume`, or the pause expires"),
        Reason::Removals => {
            (NeedsConfirmation, "the repair exceeds the limit on removals", "you run `mgmt confirm RESOURCE`")
        }
        Reason::ReportedOnlyWarning => (
            NeedsConfirmation,
            "it has drift that may be intended and that mgmt does not repair, or a database was recreated empty",
            "a check passes or, for a database, you run `mgmt confirm RESOURCE`",
        ),
        Reason::UnknownKey => (Failed, "its declaration has an unknown key", "you correct the graph"),
        Reason::ReportedOnlyError => (Failed, "it has drift that mgmt must not repair", "a check passes"),
        Reason::FailedJob => {
            (Failed, "the last run of a `cron` job failed", "a run succeeds, or you run `mgmt confirm RESOURCE`")
        }
        Reason::Failed => (Failed, "its check or repair failed", "a repair or check succeeds"),
        Reason::InUse => (Failed, "an absent `user` is disabled, but still has processes", "the processes end"),
        Reason::Unfinished => (
            Failed,
            "a repair failed halfway, and the check cannot tell what is left to do",
            "a repair succeeds, you edit the resource, or you run `mgmt confirm RESOURCE`",
        ),
    }
}

/// What a reason means for an exit code, a monitoring check or a verification.
fn outcome(reason: Reason, consumer: Consumer) -> &'static str {
    match (consumer, grade_of(reason, consumer)) {
        (_, Grade::Waits) => "waits",
        (Consumer::Run, Grade::Unmet | Grade::Critical) => "exits with 1",
        (Consumer::Run, _) => "exits with 0",
        (Consumer::Check, Grade::Ok) => "OK",
        (Consumer::Check, Grade::Note) => "OK, with a note",
        (Consumer::Check, Grade::Critical) => "CRITICAL",
        (Consumer::Check, _) => "WARNING",
        (Consumer::Verification, Grade::Unverified) => "passes, unverified",
        (Consumer::Verification, Grade::Unmet) => "unhealthy, but no rollback",
        (Consumer::Verification, Grade::Suspends) => "suspended if a change is pending",
        (Consumer::Verification, Grade::Critical) => "fails",
        (Consumer::Verification | Consumer::Reboot, _) => "passes",
    }
}

/// The text of the topic `reasons`.
pub(super) fn list(width: usize) -> String {
    let mut text = paragraph(INTRODUCTION, width);
    for group in ReasonGroup::ALL {
        text += &format!("\n{}:\n", group.title());
        text.extend(group.reasons().map(|reason| print::row(reason.word(), COLUMN, describe(reason).meaning, width)));
    }
    text + "\nDetails:  mgmt explain in-use\n"
}

/// The text about one reason.
pub(super) fn text(reason: Reason, width: usize) -> String {
    let doc = describe(reason);
    let summary = format!("{}: a resource is not repaired because {}.", doc.reason, doc.meaning);
    let rows = [
        ("Group", doc.group.title()),
        ("Lasts until", doc.until),
        ("Dependents", doc.dependents),
        ("Notifications", doc.refresh),
        ("mgmt apply", doc.apply),
        ("status --check", doc.check),
        ("Verification", doc.verification),
    ];
    let rows = rows.map(|(name, value)| print::row(name, COLUMN, value, width));
    format!("{}\n{}\nAll reasons:  mgmt explain reasons\n", paragraph(&summary, width), rows.concat())
}

#[derive(Serialize)]
struct ReasonsRecord {
    reasons: Vec<ReasonDoc>,
}

/// The JSON output for some reasons.
pub(super) fn record(reasons: &[Reason]) -> impl Serialize + use<> {
    print::versioned(ReasonsRecord { reasons: reasons.iter().copied().map(describe).collect() })
}
