//! The table of the reasons why a resource is not repaired. Only the words for people are written here.

use mgmt_base::verdict::{Consumer, Grade, grade_of};
use mgmt_engine::reason::Reason;

/// What it means, and what ends it.
const fn words(reason: Reason) -> (&'static str, &'static str) {
    match reason {
        Reason::UnknownKey => ("an [unknown key](legacy-format.md#unknown-keys)", "you correct the graph"),
        Reason::UpgradeHold => {
            ("an [mgmt upgrade](../upgrades.md#resources-that-are-held) would change it", "`mgmt confirm`, or an edit")
        }
        Reason::Value => (
            "a [value](authoring.md#waiting-for-unavailable-values) from another host is missing",
            "the value arrives",
        ),
        Reason::Secret => ("the host cannot decrypt a [secret](secrets.md)", "`mgmt secret rekey`"),
        Reason::HostFile => ("a file read by `file(PATH)` is missing", "the file exists"),
        Reason::Window => ("[`meta.window`](../kinds/every-resource.md)", "the window opens"),
        Reason::Period => ("[`meta.period`](../kinds/every-resource.md)", "the period ends, or a refresh arrives"),
        Reason::Mount => ("its [disk](#a-disk-is-not-mounted) is not mounted", "it is mounted"),
        Reason::AgentRestart => {
            ("the agent is [about to restart](service.md#upgrade-and-stop)", "the restart")
        }
        Reason::Semaphore => ("a semaphore in `meta.sema`", "it is free"),
        Reason::ClusterSemaphore => ("a mesh-wide semaphore", "it is free"),
        Reason::NotReady => (
            "a [`wait`](../kinds/wait.md), something that is starting, or a [`source` that changed with the \
             graph](apply-to-agent.md#copy-a-site-by-hand)",
            "it is ready",
        ),
        Reason::ReportedOnlyError => ("drift that mgmt must not repair", "a check passes"),
        Reason::ReportedOnlyWarning => (
            "the same, but possibly intended; or a [recreated database](#a-database-was-recreated-empty)",
            "a check passes; for a database, `mgmt confirm RESOURCE`",
        ),
        Reason::FailedJob => (
            "the last run of a [`cron`](../kinds/cron.md#failed-runs) job failed",
            "a run succeeds, or `mgmt confirm RESOURCE`",
        ),
        Reason::Noop => ("[`noop`](#drift-is-reported-but-not-repaired)", "you remove it"),
        Reason::Unreadable => {
            ("[unreadable settings or pauses](#drift-is-reported-but-not-repaired)", "you correct the file")
        }
        Reason::Pause => ("a [pause](pauses.md)", "`mgmt resume`, or expiry"),
        Reason::OwnPackages => (
            "[packages that the graph installs](graphs.md#packages-that-are-not-installed-yet)",
            "they are installed",
        ),
        Reason::PackageTool => ("a [package manager](#package-upgrades-and-shutdown) is running", "it finishes"),
        Reason::Program => ("a `yield_to` program is running", "it finishes or reaches its `limit`"),
        Reason::Shutdown => ("a [shutdown](#package-upgrades-and-shutdown)", "the next boot, or it is cancelled"),
        Reason::OpenWriter => ("another program is writing the file", "the file is closed, or idle for 30 s"),
        Reason::Removals => {
            ("the [limit on removals](pruning.md#limit-on-removals)", "`mgmt confirm RESOURCE`")
        }
        Reason::RunsLast => ("it is `pkg[mgmt]`", "other resources are idle"),
        Reason::Contested => ("it is [contested](#a-resource-keeps-changing)", "the backoff ends"),
        Reason::Failed => ("a [failure](#a-resource-failed)", "a repair or check succeeds"),
        Reason::InUse => ("an absent `user` is disabled, but has processes", "they end"),
        Reason::Unfinished => (
            "an [unfinished repair](#a-resource-stays-failed-after-an-unfinished-repair)",
            "a successful repair, an edit, or `mgmt confirm RESOURCE`",
        ),
    }
}

fn cell(reason: Reason, consumer: Consumer) -> &'static str {
    match (consumer, grade_of(reason, consumer)) {
        (_, Grade::Waits) => "waits",
        (Consumer::Run, Grade::Ok | Grade::Note) => "0",
        (Consumer::Run, Grade::Unmet | Grade::Critical) => "1",
        (Consumer::Check, Grade::Ok) => "OK",
        (Consumer::Check, Grade::Note) => "OK, with a note",
        (Consumer::Check, Grade::Warning) => "WARNING",
        (Consumer::Check, Grade::Critical) => "CRITICAL",
        (Consumer::Verification, Grade::Ok) => "passes",
        (Consumer::Verification, Grade::Unverified) => "passes, unverified",
        (Consumer::Verification, Grade::Unmet) => "unhealthy, but no rollback",
        (Consumer::Verification, Grade::Suspends) => "suspended if a change is pending",
        (Consumer::Verification, Grade::Critical) => "fails",
        other => panic!("{reason:?}: {other:?} has no meaning"),
    }
}

pub(super) fn table() -> String {
    let row = |&reason: &Reason| {
        let ((meaning, until), rule) = (words(reason), reason.rule());
        let later = if rule.successors_run { "run" } else { "wait" };
        let refresh = if rule.keeps_refresh { "kept" } else { "dropped" };
        let [run, check, trial] = [Consumer::Run, Consumer::Check, Consumer::Verification].map(|it| cell(reason, it));
        [&*super::code(reason.word()), meaning, until, later, refresh, run, check, trial].map(str::to_owned)
    };
    let head = ["`reason`", "meaning", "until", "dependents", "refresh", "`apply`", "`--check`", "verification"];
    super::table(head, Reason::ALL.iter().map(row))
}
