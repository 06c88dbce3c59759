//! The tables of the reasons why a resource is not repaired: the texts of `mgmt explain`, with links to the details.

use mgmt::cli::help::explain::reasons::{ReasonGroup, describe};
use mgmt_engine::reason::Reason;

/// The reason's word, linked to the section that has the details.
fn linked_word(reason: Reason) -> String {
    let link = match reason {
        Reason::UnknownKey => "](legacy-format.md#unknown-keys)",
        Reason::Value => "](authoring.md#waiting-for-unavailable-values)",
        Reason::Secret => "](secrets.md)",
        Reason::Window | Reason::Period | Reason::Semaphore | Reason::ClusterSemaphore => {
            "](../kinds/every-resource.md)"
        }
        Reason::Mount => "](#a-disk-is-not-mounted)",
        Reason::AgentRestart | Reason::RunsLast => "](service.md#upgrade-and-stop)",
        Reason::NotReady => "](../kinds/wait.md)",
        Reason::ReportedOnlyWarning => "](#a-database-was-recreated-empty)",
        Reason::FailedJob => "](../kinds/cron.md#failed-runs)",
        Reason::Noop | Reason::Unreadable | Reason::ReportedOnlyError => "](#drift-is-reported-but-not-repaired)",
        Reason::Pause => "](pauses.md)",
        Reason::OwnPackages => "](graphs.md#packages-that-are-not-installed-yet)",
        Reason::PackageTool | Reason::Shutdown | Reason::Program => "](#package-upgrades-and-shutdown)",
        Reason::Removals => "](pruning.md#limit-on-removals)",
        Reason::Contested => "](#a-resource-keeps-changing)",
        Reason::Failed => "](#a-resource-failed)",
        Reason::Unfinished => "](#a-resource-stays-failed-after-an-unfinished-repair)",
        Reason::InUse => "](../kinds/user.md)",
        Reason::HostFile | Reason::OpenWriter => return super::code(reason.word()),
    };
    format!("[{}{link}", super::code(reason.word()))
}

pub(super) fn tables() -> String {
    let row = |reason: Reason| {
        let doc = describe(reason);
        let word = linked_word(reason);
        [&*word, doc.meaning, doc.until, doc.dependents, doc.refresh, doc.apply, doc.check, doc.verification]
            .map(str::to_owned)
    };
    let head = ["`reason`", "meaning", "until", "dependents", "refresh", "`apply`", "`--check`", "verification"];
    let section =
        |group: ReasonGroup| format!("### {}\n\n{}", group.title(), super::table(head, group.reasons().map(row)));
    ReasonGroup::ALL.map(section).join("\n")
}
