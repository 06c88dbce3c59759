//! The law for the kinds of the library: if a program that a check runs fails or prints nothing, the check fails too.
//! The programs are those that the check is seen to run, so a new one is covered without a list.

use std::collections::BTreeSet;

use serde_json::Value;

use super::case::{Case, Outcome};
use super::trial::Trial;

/// A broken program prints nothing, and exits with this status. Many programs use 0 and 1 as regular answers.
/// With `later`, it works for the first time in each call of the script.
const DEFECTS: [&str; 3] = ["0", "1", "99 later"];

/// Whether the case has states in which a wrong "absent" or a wrong "OK" would show.
pub(super) fn suits(case: &Case) -> bool {
    case.expect == Outcome::Change && !case.needs_mesh && case.link.is_none()
}

/// What a plan says about the resources, or `None` if one would fail.
fn verdict(trial: &Trial<'_>) -> Option<Value> {
    let output = trial.host.run(&format!("mgmt plan --json {} 2>/dev/null", trial.graph())).1;
    let plan: Value = serde_json::from_str(&output).unwrap_or_else(|error| panic!("{error}: {output}"));
    let fails = plan["resources"].as_array().unwrap().iter().any(|resource| resource["answer"] == "would fail");
    (!fails).then(|| plan["resources"].clone())
}

/// Returns the broken programs that changed the verdict, although the plan succeeded.
fn find_false_answers(trial: &Trial<'_>, situation: &str) -> Vec<String> {
    let host = trial.host;
    host.sh(": >/run/laws/helpers");
    let truth = verdict(trial).unwrap_or_else(|| panic!("the plan fails {situation}"));
    let helpers: BTreeSet<_> = host.sh("cat /run/laws/helpers").lines().map(str::to_owned).collect();
    let mut false_answers = Vec::new();
    for helper in &helpers {
        for status in DEFECTS {
            host.sh(&format!("echo {status} >/run/laws/broken/{helper}"));
            if let Some(answer) = verdict(trial).filter(|answer| *answer != truth) {
                false_answers.push(format!("{situation}, if {helper} exits with {status}: {answer}, not {truth}"));
            }
        }
        host.sh(&format!("rm /run/laws/broken/{helper}"));
    }
    false_answers
}

pub(super) fn check_broken_helpers(trial: &Trial<'_>) {
    let case = trial.case;
    trial.host.sh("laws_wrap_helpers");
    trial.declare(&case.declare);
    let mut false_answers = find_false_answers(trial, "before the repair");
    let run = trial.apply();
    assert!(run.is_green, "{}", run.output);
    assert_ne!(trial.host.sh("cat /run/laws/helpers"), "", "no program of the script was seen");
    false_answers.extend(find_false_answers(trial, "after the repair"));
    if let Some(absent) = &case.absent {
        trial.declare(&case.other_state(absent).declare);
        false_answers.extend(find_false_answers(trial, "before the removal"));
    }
    assert!(false_answers.is_empty(), "{}", false_answers.join("\n"));
}
