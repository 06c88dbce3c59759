//! The law for kinds that take a path: another user's symbolic link leads mgmt to nobody else's files.
//!
//! The case's `link` directory becomes a link, and copies of that directory serve as its targets.

use mgmt_testkit::wait::WAIT_MAX;

use super::agent::{start_agent, wait_until_settled};
use super::trial::{Trial, expect_words, retry_within};

/// The target with which the case converges, once root owns the link.
const INTENDED: &str = "/var/lib/laws-intended";
/// The target that must never change.
const VICTIM: &str = "/var/lib/laws-victim";

fn swap_link(trial: &Trial<'_>, link: &str, owner: &str, target: &str) {
    trial.host.sh(&format!("ln -s {target} {link}.next; chown -h {owner} {link}.next; mv -T {link}.next {link}"));
}

pub(super) fn check_links(trial: &Trial<'_>, link: &str) {
    let (host, state) = (trial.host, trial.case.first_state());
    let refusal = format!("{link} is a symbolic link owned by nobody");
    host.sh(&format!("cp -a {link} {INTENDED}; mv {link} {VICTIM}"));
    let list_victim = || host.sh(&format!(r"find {VICTIM} -printf '%p %D %i %C@\n' | sort"));
    let victim = list_victim();

    swap_link(trial, link, "nobody", VICTIM);
    trial.declare(&state.declare);
    let (plan, run) = (trial.plan("").expect("a case with `link` has a plan"), trial.apply());
    assert_eq!(list_victim(), victim, "the link was followed");
    assert!(!plan.with_answer("would fail").is_empty(), "the plan accepted the link: {}", plan.output);
    assert!(!run.is_green, "the run accepted the link: {}", run.output);
    expect_words(&plan.output, &refusal);
    expect_words(&run.output, &refusal);
    assert!(trial.ask(&state.probes).is_err(), "the judge agrees although the link was refused");

    // This is the remedy, and shows that the case's paths lead through the link.
    swap_link(trial, link, "root", INTENDED);
    trial.converge(&state);

    start_agent(trial);
    swap_link(trial, link, "nobody", VICTIM);
    retry_within(WAIT_MAX, || {
        // No event tells of a path that only a command uses.
        let (_, status) = host.run("mgmt recheck >/dev/null 2>&1 || true; mgmt status --local --json");
        if status.contains(&refusal) { Ok(()) } else { Err(format!("the agent does not report the link: {status}")) }
    });
    assert_eq!(list_victim(), victim, "the agent followed the link");
    swap_link(trial, link, "root", INTENDED);
    host.run("mgmt recheck");
    wait_until_settled(trial);
    trial.expect_agreement(&state.probes, "the link was restored");
    assert_eq!(list_victim(), victim, "the agent followed the link");
}
