//! The law of pruning: what leaves the graph is pruned or named. It leaves the host in the first state of the case.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::case::{DeclaredState, merged};
use super::host::quoted;
use super::trial::{Run, Trial, expect_words};

pub(super) fn check_pruning(trial: &Trial<'_>) {
    let (case, state) = (trial.case, trial.case.first_state());
    let described = trial.apply().ids();
    trial.withdraw();
    let unpruned = trial.expect_no_change("the run without `prune:`");
    trial.expect_agreement(&state.probes, &unpruned.output);
    let named = &(&unpruned.remnants() & &described) - &unpruned.ids();
    assert!(named.len() >= case.lasting_count(), "only {named:?} are named as remnants: {}", unpruned.output);
    trial.declare(&state.declare);
    // A manifest has no switch.
    if !state.declare.is_string() {
        set_switch(trial);
        trial.expect_no_change("the run that adds `prune:`");
        check_new_spellings(trial);
        check_removal(trial, &named);
        check_revocation(trial, &named);
        trial.declare(&state.declare);
    }
    if case.pruned.is_some() || case.revoked.is_some() {
        trial.converge(&DeclaredState { plan_says: String::new(), ..state });
    }
}

fn set_switch(trial: &Trial<'_>) {
    trial.host.sh(&format!(r#"sed -i '1s/^{{/{{"prune": "laws", /' {}"#, trial.graph()));
}

/// The thing is still there when its old spelling has left the graph.
fn check_new_spellings(trial: &Trial<'_>) {
    let case = trial.case;
    // An emptied list takes its items out of the graph.
    let keeps_lists =
        |spelling: &&Value| !spelling.as_object().is_some_and(|it| it.values().any(|it| *it == json!([])));
    for spelling in case.spellings.iter().filter(|_| case.pruned.is_some()).filter(keeps_lists) {
        for declared in [&merged(&case.declare, spelling), &case.declare] {
            trial.declare(declared);
            set_switch(trial);
            let run = trial.apply();
            assert!(run.is_green, "the new spelling {declared} fails: {}", run.output);
            trial.expect_agreement(&case.first_state().probes, &run.output);
        }
    }
    trial.was_notified();
}

fn check_removal(trial: &Trial<'_>, leaving: &BTreeSet<String>) {
    let case = trial.case;
    trial.withdraw();
    set_switch(trial);
    let plan = trial.plan("");
    let run = match &case.pruned {
        Some(pruned) => expect_pruned(trial, &case.other_state(pruned)),
        None => {
            let run = trial.expect_no_change("without `pruned` in the case, the run with `prune:`");
            trial.expect_agreement(&case.first_state().probes, &run.output);
            run
        }
    };
    let (changed, named) = (run.with_answer("changed"), run.remnants());
    assert!(leaving.is_subset(&(&changed | &named)), "{leaving:?} are neither pruned nor named: {}", run.output);
    if let Some(plan) = plan {
        let is_true = plan.is_green && plan.with_answer("would change") == &changed - &plan.with_answer("unknown");
        assert!(is_true && plan.remnants() == named, "the plan was false: {}\nThe run: {}", plan.output, run.output);
    }
    trial.expect_kept();
}

/// Access that remains is a warning, and ends only by its exact name.
fn check_revocation(trial: &Trial<'_>, remnants: &BTreeSet<String>) {
    let (case, state) = (trial.case, trial.case.first_state());
    if case.revoked.is_none() && case.revocation_refused.is_none() {
        return;
    }
    let apply = || trial.host.sh(&format!("mgmt apply {}", trial.graph()));
    expect_words(&apply(), "warning: remnant");
    let output = trial.host.sh("mgmt prune --yes; mgmt prune '*' --yes");
    trial.expect_agreement(&state.probes, &output);
    let names = Vec::from_iter(trial.apply().full_ids_of(remnants).map(quoted)).join(" ");
    let (code, output) = trial.host.run(&format!("mgmt prune --yes {names}"));
    assert_eq!(code == 0, case.revoked.is_some(), "{output}");
    expect_words(&output, case.revocation_refused.as_deref().unwrap_or("pruned:"));
    let probes = case.revoked.as_ref().map_or(state.probes, |revoked| case.other_state(revoked).probes);
    trial.expect_agreement(&probes, &output);
    assert_eq!(apply().contains("warning: remnant"), case.revoked.is_none());
    trial.expect_kept();
}

fn expect_pruned(trial: &Trial<'_>, pruned: &DeclaredState) -> Run {
    assert!(trial.ask(&pruned.probes).is_err(), "the judge finds the thing pruned before its removal");
    let run = trial.apply();
    assert!(run.is_green && !run.with_answer("changed").is_empty(), "it is not pruned: {}", run.output);
    trial.expect_agreement(&pruned.probes, &run.output);
    assert!(trial.was_notified(), "the removal has not notified: {}", run.output);
    let second = trial.expect_no_change("the run after the removal");
    assert_eq!(second.remnants(), run.remnants(), "{}", second.output);
    run
}
