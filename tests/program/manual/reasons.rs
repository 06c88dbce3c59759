//! The table of the reasons why a resource is not repaired. Only the words for people are written here.

use mgmt_base::verdict::{Consumer, Grade, grade_of};
use mgmt_engine::reason::Reason;

/// What it means, and what ends it.
const fn words(reason: Reason) -> (&'static str, &'static str) {
    match reason {
        Reason::UnknownKey => ("an [unknown key](../reference/first-format.md#unknown-keys)", "you correct the graph"),
        Reason::UpgradeHold => (
            "an [upgrade of mgmt](../upgrades.md#resources-that-are-held) would change it",
            "`mgmt resume --accept`, or an edit",
        ),
        Reason::Value => (
            "a [value](../reference/authoring.md#values-that-are-not-there-yet) of another host is missing",
            "the value is there",
        ),
        Reason::Secret => ("the host cannot open a [secret](../reference/secrets.md)", "`mgmt secret rekey`"),
        Reason::HostFile => ("the file of a `file(PATH)` is missing", "the file is there"),
        Reason::Window => ("[`meta.window`](../kinds/every-resource.md)", "the window opens"),
        Reason::Period => ("[`meta.period`](../kinds/every-resource.md)", "the period ends, or a refresh comes"),
        Reason::Mount => ("its [disk](#a-disk-is-not-mounted) is not mounted", "it is mounted"),
        Reason::AgentRestart => {
            ("the agent is [about to restart](../reference/service.md#upgrade-and-stop)", "the restart")
        }
        Reason::Semaphore => ("a semaphore in `meta.sema`", "it is free"),
        Reason::ClusterSemaphore => ("a semaphore that hosts share", "it is free"),
        Reason::NotReady => ("a [`wait`](../kinds/wait.md), or something that is starting", "it is ready"),
        Reason::LeftAloneError => ("it is wrong, and mgmt must not repair it", "a check finds it right"),
        Reason::LeftAloneWarning => ("the same, where that may be intended", "a check finds it right"),
        Reason::Noop => ("[`noop`](#only-watching)", "you remove it"),
        Reason::Unreadable => ("[unreadable settings or pauses](#only-watching)", "you correct the file"),
        Reason::Pause => ("a [pause](../reference/pauses.md)", "`mgmt resume`, or its end"),
        Reason::OwnPackages => (
            "[packages of the graph](../reference/graphs.md#packages-that-are-not-installed-yet)",
            "they are installed",
        ),
        Reason::PackageTool => ("a [package tool](#package-upgrades-and-shutdown) is at work", "it has finished"),
        Reason::Program => ("a program of `yield_to` is at work", "it has finished, or its `limit`"),
        Reason::Shutdown => ("a [shutdown](#package-upgrades-and-shutdown)", "the next boot, or it is cancelled"),
        Reason::OpenWriter => ("a program is writing the file that it edits", "a close, or 30 s of silence"),
        Reason::Removals => {
            ("the [limit on removals](../reference/removals.md#limit-on-removals)", "`mgmt resume RESOURCE --accept`")
        }
        Reason::RunsLast => ("it is `pkg[mgmt]`", "no other resource is at work"),
        Reason::Contest => ("it is [contested](#another-program-changes-it)", "1 s to 5 min have passed"),
        Reason::Failed => ("a [failure](#failures)", "a repair succeeds, or a check finds it right"),
        Reason::Unfinished => (
            "a [failure](#failures) that its check cannot see",
            "a repair succeeds, an edit, or `mgmt resume RESOURCE --accept`",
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
        (Consumer::Trial, Grade::Ok) => "passes",
        (Consumer::Trial, Grade::Untried) => "passes, as untried",
        (Consumer::Trial, Grade::Unmet) => "is not good; the version stays",
        (Consumer::Trial, Grade::Suspends) => "stands still, if a change is due",
        (Consumer::Trial, Grade::Critical) => "fails",
        other => panic!("{reason:?}: {other:?} has no meaning"),
    }
}

pub(super) fn table() -> String {
    let row = |&reason: &Reason| {
        let ((meaning, until), rule) = (words(reason), reason.rule());
        let later = if rule.successors_run { "run" } else { "wait" };
        let refresh = if rule.keeps_refresh { "kept" } else { "dropped" };
        let [run, check, trial] = [Consumer::Run, Consumer::Check, Consumer::Trial].map(|it| cell(reason, it));
        [&*super::code(reason.word()), meaning, until, later, refresh, run, check, trial].map(str::to_owned)
    };
    let head = ["`reason`", "meaning", "until", "later resources", "refresh", "`apply`", "`--check`", "trial"];
    super::table(head, Reason::ALL.iter().map(row))
}
