//! Holds every kind against every reason not to repair.
//!
//! The real assembler builds each resource of a kind's example, with its real traits and gates, and the real engine runs
//! it. Only its check and its repair are replaced, by a recorder. Where a reason does not apply, the repair has to run.
//! `reasons/matrix.txt` shows which applies where.

mod bus;
mod examples;
mod recorder;
mod scene;

use std::fmt::Write as _;

use mgmt_consensus::mutant::{self, Mutant};
use mgmt_engine::reason::Reason;
use mgmt_engine::report::VertexState;

use examples::{EXAMPLES, Example};
use recorder::Observation;
use scene::Scene;

const YES: bool = true;
const NO: bool = false;

/// What must be seen while a reason lasts. It is written by hand, and must never be derived from `Reason::rule`.
fn while_it_lasts(reason: Reason, example: &Example) -> Observation {
    use VertexState::{Busy, Clean, Contested, Failed, Held, Paused, Waiting, WouldChange};
    let (state, is_checked, successor_runs, is_converged) = match reason {
        Reason::UnknownKey => (Failed, NO, NO, YES),
        Reason::Value | Reason::Secret | Reason::HostFile => (Waiting, NO, NO, YES),
        Reason::Window | Reason::Period => (Clean, NO, YES, YES),
        Reason::Mount | Reason::AgentRestart | Reason::ClusterSemaphore => (Waiting, NO, NO, NO),
        Reason::Semaphore => (Busy, NO, NO, NO),
        Reason::NotReady | Reason::RunsLast => (Waiting, YES, NO, NO),
        Reason::ReportedOnlyError => (Failed, YES, YES, YES),
        Reason::ReportedOnlyWarning | Reason::FailedJob | Reason::Noop => (WouldChange, YES, YES, YES),
        Reason::Unreadable => (Paused, YES, NO, YES),
        Reason::Pause => (Paused, YES, YES, YES),
        Reason::OwnPackages => (Waiting, !example.traits.uses_shipped_objects, NO, NO),
        Reason::PackageTool | Reason::Program | Reason::Shutdown => (Waiting, YES, NO, NO),
        Reason::OpenWriter => (Busy, YES, NO, NO),
        Reason::Removals => (Held, YES, YES, YES),
        // The rival is always faster than the successor.
        Reason::Contested => (Contested, YES, NO, NO),
        Reason::Failed | Reason::Unfinished | Reason::InUse => (Failed, YES, NO, YES),
    };
    Observation {
        state: Some(state).filter(|state| !state.is_right()),
        // The agent pauses everything, and gives that its own name.
        reason: Some(if reason == Reason::Unreadable { Reason::Pause } else { reason }),
        is_checked,
        repairs: matches!(reason, Reason::Failed | Reason::Unfinished | Reason::InUse).into(),
        refreshes: (reason == Reason::Contested).into(),
        successor_runs,
        successor_refreshes: 0,
        is_converged,
    }
}

const REPAIRED: Observation = Observation {
    state: None,
    reason: None,
    is_checked: true,
    repairs: 1,
    refreshes: 1,
    successor_runs: true,
    successor_refreshes: 1,
    is_converged: true,
};

fn after_its_end(reason: Reason, example: &Example) -> Observation {
    let repairs = while_it_lasts(reason, example).repairs + 1;
    match reason {
        Reason::Noop => Observation { refreshes: 0, ..REPAIRED },
        // The mark stays until it has been quiet for a minute.
        Reason::Contested => Observation { state: Some(VertexState::Contested), reason: Some(reason), ..REPAIRED },
        _ => Observation { repairs, ..REPAIRED },
    }
}

/// Brings a reason about, and ends it. Returns a text for each example that does not follow the table.
fn violations(reason: Reason, examples: &[&'static Example]) -> Vec<String> {
    let compare = |scene: &Scene, when: &str, row: fn(Reason, &Example) -> Observation| {
        let differences = scene.observe().into_iter().filter_map(|(example, seen)| {
            let unaffected = Observation { is_converged: seen.is_converged, ..REPAIRED };
            let wanted = if example.is_subject_to(reason) { row(reason, example) } else { unaffected };
            let (id, word) = (&example.id, reason.word());
            (seen != wanted).then(|| format!("{id} {when} `{word}`:\n  seen   {seen:?}\n  wanted {wanted:?}"))
        });
        Vec::from_iter(differences)
    };
    let mut scene = Scene::begin(reason, examples);
    let found = compare(&scene, "during", while_it_lasts);
    if !found.is_empty() {
        return found;
    }
    scene.end();
    compare(&scene, "after", after_its_end)
}

#[test]
fn every_kind_follows_every_reason() {
    scene::hold_lock_if_asked();
    let examples = &Vec::from_iter(&*EXAMPLES);
    // Closed gates are asked again only after seconds, so several reasons wait at once.
    let found: Vec<_> = std::thread::scope(|scope| {
        let judge = |reasons: &[Reason]| Vec::from_iter(reasons.iter().flat_map(|it| violations(*it, examples)));
        let threads: Vec<_> = Reason::ALL.chunks(4).map(|reasons| scope.spawn(move || judge(reasons))).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(found.is_empty(), "{}\nMend the kind, or list it as an exception in reasons/examples.rs", found.join("\n"));
}

#[test]
fn the_table_catches_the_defect_of_each_gate() {
    for (defect, reason) in [
        (Mutant::WindowIgnored, Reason::Window),
        (Mutant::PeriodIgnored, Reason::Period),
        (Mutant::MountIgnored, Reason::Mount),
        (Mutant::RestartIgnored, Reason::AgentRestart),
        (Mutant::PackageToolIgnored, Reason::PackageTool),
        (Mutant::ProgramIgnored, Reason::Program),
        (Mutant::ShutdownIgnored, Reason::Shutdown),
        (Mutant::OpenWriterIgnored, Reason::OpenWriter),
        (Mutant::RemovalLimitIgnored, Reason::Removals),
    ] {
        let examples = Vec::from_iter(EXAMPLES.iter().filter(|example| example.is_subject_to(reason)));
        let _active = mutant::activate(Some(defect));
        let found = violations(reason, &examples);
        assert_eq!(found.len(), examples.len(), "{defect:?} shows only in {found:#?}");
    }
}

#[test]
fn the_matrix_is_current_and_has_no_empty_column() {
    let mut text = "# x: the reason applies. Generated: UPDATE_EXPECT=1 cargo test --test program reasons\n".to_owned();
    for (column, reason) in Reason::ALL.iter().enumerate() {
        assert!(EXAMPLES.iter().any(|example| example.is_subject_to(*reason)), "{reason:?} applies to nothing");
        writeln!(text, "{}{}", "| ".repeat(column), reason.word()).unwrap();
    }
    for example in &*EXAMPLES {
        text.extend(Reason::ALL.iter().map(|reason| if example.is_subject_to(*reason) { "x " } else { ". " }));
        writeln!(text, "{}", example.id).unwrap();
    }
    expect_test::expect_file![mgmt_testkit::repository_path("tests/program/reasons/matrix.txt")].assert_eq(&text);
}
