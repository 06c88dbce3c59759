//! The laws that single runs show: plans, success, others, transitions, `absent` and interruption.

use super::case::{DeclaredState, Law, Outcome, merged};
use super::host::quoted;
use super::trial::{Trial, expect_words};

pub(super) fn check_first_run(trial: &Trial<'_>) {
    let (case, state) = (trial.case, trial.case.first_state());
    let run = if case.expect == Outcome::Change {
        let is_named = case.changes.is_some();
        assert!(is_named || trial.ask(&state.probes).is_err(), "the judge agrees before the first run");
        let run = trial.converge(&state);
        assert!(is_named || !run.with_answer("changed").is_empty(), "no change is reported: {}", run.output);
        run
    } else {
        trial.declare(&state.declare);
        let plan = trial.plan(&state.plan_says);
        let run = if case.expect == Outcome::Same { trial.expect_no_change("the run") } else { trial.apply() };
        let is_failure = case.expect == Outcome::Failure;
        assert!(run.is_green != is_failure, "{:?} was expected: {}", case.expect, run.output);
        if let Some(plan) = plan {
            let is_true = match case.expect {
                Outcome::Failure => plan.with_answer("ok").is_disjoint(&run.with_answer("failed")),
                Outcome::Same => plan.is_green && plan.with_answer("would change").is_empty(),
                _ => plan.is_green,
            };
            assert!(is_true, "the plan was false: {}\nThe run: {}", plan.output, run.output);
        }
        trial.was_notified();
        if is_failure && case.is_held_to(Law::Success) {
            assert!(!trial.apply().is_green, "the run after this failure is green: {}", run.output);
        } else if case.is_held_to(Law::Success) {
            trial.expect_no_change("the second run");
        }
        trial.expect_agreement(&state.probes, &run.output);
        trial.expect_kept();
        run
    };
    expect_words(&run.output, &case.run_says);
    if let Some(changes) = &case.changes {
        assert_eq!(&run.with_answer("changed"), changes, "{}", run.output);
    }
}

pub(super) fn check_spellings(trial: &Trial<'_>) {
    for spelling in &trial.case.spellings {
        trial.declare(&merged(&trial.case.declare, spelling));
        trial.expect_no_change(&format!("the spelling {spelling}"));
    }
    trial.declare(&trial.case.declare);
    trial.expect_kept();
}

/// A walk from state 0 back to it, with each ordered pair of states as one step.
fn tour(count: usize) -> Vec<usize> {
    let outward = (1..count).flat_map(|next| (next + 1..count).flat_map(move |far| [far, next - 1]).chain([next]));
    outward.chain((0..count - 1).rev()).collect()
}

pub(super) fn check_transitions(trial: &Trial<'_>) {
    let case = trial.case;
    let states: Vec<_> =
        [case.first_state()].into_iter().chain(case.states.iter().map(|it| case.other_state(it))).collect();
    let mut from = 0;
    for to in tour(states.len()) {
        // The words of a plan are those for the step from the first state.
        let plan_says = if from == 0 { states[to].plan_says.clone() } else { String::new() };
        trial.converge(&DeclaredState { plan_says, ..states[to].clone() });
        from = to;
    }
}

pub(super) fn check_absent(trial: &Trial<'_>) {
    let state = trial.case.other_state(trial.case.absent.as_ref().unwrap());
    assert!(trial.ask(&state.probes).is_err(), "the judge finds the thing absent before its removal");
    trial.converge(&state);
}

pub(super) fn check_reboot(trial: &Trial<'_>) {
    let state = trial.case.first_state();
    trial.declare(&state.declare);
    assert!(trial.apply().is_green);
    trial.host.reboot();
    trial.expect_agreement(&state.probes, "the reboot");
    trial.expect_no_change("the run after the reboot");
}

pub(super) fn check_interruption(trial: &Trial<'_>) {
    let (host, case, state) = (trial.host, trial.case, trial.case.first_state());
    trial.declare(&state.declare);
    let break_tools = format!("laws_judge() {{\n{}\n}}\nlaws_break_tools {}", trial.judges(), case.tools.join(" "));
    host.sh(case.obstacle.as_ref().unwrap_or(&break_tools));
    let first = trial.apply();
    let (code, tool) = host.run("cat /run/laws/failed-tool");
    assert!(case.obstacle.is_some() || code == 0, "the judge saw no change after any of `tools`: {}", first.output);
    assert!(first.has_failure, "the run hides the obstacle, or the failure of {tool}: {}", first.output);
    if first.is_green {
        // A check that sees all of the repair has ended the failure.
        trial.expect_agreement(&state.probes, &first.output);
    }

    let mut last = trial.apply();
    if !last.is_green {
        host.sh(&case.recovery);
        last = trial.apply();
    }
    if !last.is_green {
        let failed: Vec<_> = last.failed_full_ids().map(quoted).collect();
        let (code, output) = host.run(&format!("mgmt resume --accept --yes {}", failed.join(" ")));
        assert!(code == 0, "nothing ends the failure: {}\n{output}", last.output);
        last = trial.apply();
    }
    let story = format!("{}\nThe last run: {}", first.output, last.output);
    assert!(last.is_green, "nothing ends the failure: {story}");
    trial.expect_agreement(&state.probes, &story);
    assert!(trial.was_notified(), "the notification is lost: {story}");
    trial.expect_kept();
}

#[test]
fn a_tour_has_each_pair_of_states_once() {
    for count in 2..6 {
        let walk = [vec![0], tour(count)].concat();
        let steps: std::collections::BTreeSet<_> = walk.windows(2).filter(|step| step[0] != step[1]).collect();
        assert_eq!((steps.len(), walk.len() - 1, walk.last()), (count * (count - 1), count * (count - 1), Some(&0)));
    }
}
