//! Holds every kind, and the examples of everyday setups, to the same laws. The cases are data, and the real tools are the
//! judges. `docs/internals/conformance.md` has the laws and the format.

mod agent;
mod case;
mod helpers;
mod host;
mod layout;
mod links;
mod pruning;
pub(crate) mod roots;
mod runs;
mod selection;
mod trial;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

use mgmt_testkit::process::MGMT;
use mgmt_testkit::random::first_seed;

use self::case::{Case, CaseFile, DeclaredState, Law, all_files, kind_files, load_file};
use self::host::LawHost;
use self::layout::Layout;
use self::roots::{Root, System};
use self::selection::{DEBIAN_12, DEBIAN_13, Round};
use self::trial::Trial;
use crate::debian_releases::RELEASE_NEEDS;
use crate::tools::requirements::{Requirement, print_result, require};
use crate::tools::slots::{HEAVY, LIGHT, MEDIUM, TakenSlots, raise_priority};
use crate::tools::systemd_host::SYSTEMD_NEEDS;
use crate::tools::traits::Profile;

/// Each host keeps its disk in memory.
const HOSTS_AT_ONCE: usize = 6;
/// `docs/reference/pruning.md` promises it. So it does for `svc`,
/// whose unit file leaves with it in `tests/lab/pruning.rs`.
const PRUNED_KINDS: &str = "file download line ini cron user sysctl pkg_source diversion kernel_module swap_file";

type CaseCheck = fn(&LawHost, &CaseFile, &Case, &Mutex<Vec<String>>);

fn is_selected(law: Law) -> bool {
    let parse = |word| serde_yaml::from_str::<Law>(word).expect("MGMT_LAWS lists laws");
    let list = std::env::var("MGMT_LAWS").ok();
    list.as_deref().is_none_or(|list| list.split(',').map(parse).any(|it| it == law))
}

/// Runs a step, and notes its failure, so that one does not hide the others.
fn attempt<T>(failures: &Mutex<Vec<String>>, name: String, step: impl FnOnce() -> T) -> Option<T> {
    let result = catch_unwind(AssertUnwindSafe(step));
    if let Err(panic) = &result {
        let message = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
        let failure = format!("{name}: {}", message.unwrap_or("a panic"));
        print_result(&format!("BROKEN {failure}"));
        failures.lock().unwrap().push(failure);
    }
    result.ok()
}

fn check_case(host: &LawHost, file: &CaseFile, case: &Case, failures: &Mutex<Vec<String>>) {
    let layout = Layout::choose(file, case);
    let in_modules = if layout == Layout::Flat { "" } else { ", in modules" };
    let name = |part: &str| format!("{}/{}: {part}{in_modules}", file.name, case.name);
    let applies = |law| case.is_held_to(law) && is_selected(law);
    let start = || Trial::start(host, file, case, layout);
    let go_back = || {
        if applies(Law::GoingBack) {
            // Its witness has to run after the declared resources, also without a notification.
            let check = || agent::check_rollback(&Trial::start(host, file, case, Layout::Flat));
            attempt(failures, name("going_back"), check);
        }
    };
    if let Some(link) = &case.link {
        attempt(failures, name("links"), || links::check_links(&start(), link));
        return;
    }
    if case.needs_mesh {
        attempt(failures, name("in a mesh"), || agent::check_in_mesh(&start()));
        return go_back();
    }
    let first_run = || {
        assert_eq!(case.defect(), None);
        let trial = start();
        runs::check_first_run(&trial);
        trial
    };
    let Some(trial) = attempt(failures, name("the first run"), first_run) else { return };

    // These steps share a host for as long as they leave it in the first state.
    let mut converged = Some(trial);
    let mut continue_with = |part: &str, is_due: bool, is_host_reusable: bool, check: &dyn Fn(&Trial<'_>)| {
        if is_due {
            let step = || Some(converged.take().unwrap_or_else(first_run)).inspect(check);
            converged = attempt(failures, name(part), step).flatten().filter(|_| is_host_reusable);
        }
    };
    // It comes first, because a repair after a damage turns a found thing into a made one.
    continue_with("pruning", applies(Law::Pruning), true, &pruning::check_pruning);
    continue_with("others", applies(Law::Others) && case.converges(), true, &runs::check_spellings);
    continue_with("transitions", applies(Law::Transitions), true, &runs::check_transitions);
    // A damage may destroy what `kept` prints.
    let is_kept = !applies(Law::Damage) || case.kept.is_none();
    continue_with("rest and damage", applies(Law::Rest) || applies(Law::Damage), is_kept, &|trial| {
        agent::start_agent(trial);
        if applies(Law::Damage) {
            agent::check_damages(trial);
        }
        if applies(Law::Rest) {
            agent::check_rest(trial);
        }
        host.sh("systemctl stop mgmt");
        trial.was_notified();
    });
    continue_with("reboot", case.reboot && is_selected(Law::Success), case.kept.is_none(), &runs::check_reboot);
    continue_with("absent", applies(Law::Absent), false, &runs::check_absent);

    for other in case.states.iter().filter(|_| applies(Law::Transitions)) {
        let alone = || start().converge(&DeclaredState { plan_says: String::new(), ..case.other_state(other) });
        attempt(failures, name("transitions, a state alone"), alone);
    }
    if applies(Law::Interruption) {
        attempt(failures, name("interruption"), || runs::check_interruption(&start()));
    }
    go_back();
}

fn check_helpers(host: &LawHost, file: &CaseFile, case: &Case, failures: &Mutex<Vec<String>>) {
    let check = || helpers::check_broken_helpers(&Trial::start(host, file, case, Layout::Flat));
    attempt(failures, format!("{}/{}: broken helpers", file.name, case.name), check);
}

/// Returns the steps that broke a law.
fn check_files(suite: &'static str, mut files: Vec<CaseFile>) -> Vec<String> {
    files.retain(|file| file.only_on.as_deref().is_none_or(|only| only == suite));
    assert!(!files.is_empty(), "no case is selected for {suite}");
    run_files(System::Debian(suite), &files, check_case)
}

/// Runs a check for each case, and returns its failures.
fn run_files(system: System, files: &[CaseFile], check: CaseCheck) -> Vec<String> {
    require(&[SYSTEMD_NEEDS, RELEASE_NEEDS, &[Requirement::Strace, Requirement::Program("mke2fs", "e2fsprogs")]]);
    let (queue, failures) = (Mutex::new(files.iter()), Mutex::default());
    let next_file = || queue.lock().unwrap().next();
    let work = || {
        while let Some(file) = next_file() {
            // Each case takes its own turn, and so has the lab's time limit to itself.
            let (share, usual_minutes) = match file.root {
                // An emulated machine needs a whole core.
                Root::Kernel => (HEAVY, 10),
                Root::Large => (MEDIUM, 8),
                Root::Small | Root::Machine => (LIGHT, 2),
            };
            let take_turn = |what: &str| {
                let usual = Duration::from_mins(usual_minutes);
                let slots = TakenSlots::take_for(format!("laws: {}/{what}", file.name), share.long(), Some(usual));
                if file.root == Root::Kernel {
                    raise_priority();
                }
                slots
            };
            let prepare = || (take_turn("prepare"), LawHost::prepare(file, system)).1;
            let Some(host) = attempt(&failures, format!("{}: prepare", file.name), prepare) else { continue };
            for case in &file.cases {
                let _slots = take_turn(&case.name);
                check(&host, file, case, &failures);
            }
        }
    };
    std::thread::scope(|scope| (0..HOSTS_AT_ONCE).for_each(|_| drop(scope.spawn(work))));
    failures.into_inner().unwrap()
}

#[test]
fn each_kind_has_a_case_or_a_reason_for_each_law() {
    let output = Command::new(&*MGMT).args(["explain", "--json"]).output().unwrap();
    let explained: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let kinds = explained["kinds"].as_array().unwrap();
    assert_eq!(kind_files(), kinds.iter().map(|kind| kind["name"].as_str().unwrap().to_owned()).collect());
    let takes_path = |name: &str| {
        let mut parameters =
            kinds.iter().filter(|kind| kind["name"] == name).flat_map(|kind| kind["parameters"].as_array().unwrap());
        parameters.any(|parameter| parameter["shape"] == "path" || parameter["shape"] == "paths")
    };
    assert!(takes_path("file") && !takes_path("noop"));
    let mut gaps = Vec::new();
    for CaseFile { name, cases, .. } in all_files().iter().map(|name| load_file(name)) {
        gaps.extend(cases.iter().filter_map(|case| Some(format!("{name}/{}: {}", case.name, case.defect()?))));
        let is_covered = |law: &Law| {
            let is_required = !name.contains('.') && (*law != Law::Links || takes_path(&name));
            !is_required || cases.iter().any(|case| case.is_held_to(*law) || case.except.contains_key(law))
        };
        gaps.extend(Law::ALL.iter().filter(|law| !is_covered(law)).map(|law| format!("{name} lacks {law:?}")));
    }
    let is_pruned = |case: &Case| case.pruned.is_some() && case.is_held_to(Law::Pruning);
    let unpruned = PRUNED_KINDS.split(' ').filter(|kind| !load_file(kind).cases.iter().any(is_pruned));
    gaps.extend(unpruned.map(|kind| format!("{kind} lacks a case with `pruned`")));
    assert_eq!(gaps, [""; 0]);
}

#[test]
fn a_case_of_each_small_kind_keeps_the_laws() {
    assert_eq!(check_files(DEBIAN_12, selection::sample()), [""; 0], "MGMT_SEED={}", first_seed());
}

fn check_round(round: Round, suite: &'static str) {
    assert_eq!(check_files(suite, selection::for_release(round, suite)), [""; 0], "MGMT_SEED={}", first_seed());
}

#[test]
#[ignore = "long: .ci/release setups"]
fn cases_on_debian_12() {
    check_round(Round::First, DEBIAN_12);
}

#[test]
#[ignore = "long: .ci/release setups"]
fn cases_on_debian_13() {
    check_round(Round::First, DEBIAN_13);
}

#[test]
#[ignore = "long: .ci/release other-setups"]
fn other_cases_on_debian_12() {
    check_round(Round::Second, DEBIAN_12);
}

#[test]
#[ignore = "long: .ci/release other-setups"]
fn other_cases_on_debian_13() {
    check_round(Round::Second, DEBIAN_13);
}

/// `MGMT_PROFILE` limits the run to one profile.
fn check_profiles(round: Round) {
    let only = std::env::var("MGMT_PROFILE").ok();
    let profiles = Profile::ALL.into_iter().filter(|profile| only.as_deref().is_none_or(|only| only == profile.name()));
    let (mut failures, mut case_count) = (Vec::new(), 0);
    for profile in profiles {
        let files = selection::for_profile(round, profile);
        let kinds = Vec::from_iter(files.iter().map(|file| &*file.name));
        print_result(&format!("{}: {}", profile.name(), kinds.join(" ")));
        case_count += files.len();
        let broken = run_files(System::Imitation(profile), &files, check_case);
        failures.extend(broken.into_iter().map(|failure| format!("{}: {failure}", profile.name())));
    }
    assert_ne!(case_count, 0, "no case is selected");
    assert_eq!(failures, [""; 0], "MGMT_SEED={}", first_seed());
}

#[test]
#[ignore = "long: .ci/release profiles"]
fn cases_on_profiles() {
    check_profiles(Round::First);
}

#[test]
#[ignore = "long: .ci/release other-profiles"]
fn other_cases_on_profiles() {
    check_profiles(Round::Second);
}

#[test]
fn a_broken_helper_fails_the_check_of_each_small_library_kind() {
    let mut files = selection::for_broken_helpers();
    // The quickest kind is never left out, so that the test always checks something.
    files.retain(|file| selection::is_due_for_each_commit(file) || file.name == "password");
    assert_eq!(run_files(System::Debian(DEBIAN_12), &files, check_helpers), [""; 0]);
}

#[test]
#[ignore = "long: .ci/release setups"]
fn a_broken_helper_fails_the_check_of_each_library_kind() {
    assert_eq!(run_files(System::Debian(DEBIAN_13), &selection::for_broken_helpers(), check_helpers), [""; 0]);
}

#[test]
#[ignore = "long: .ci/release other-setups"]
fn a_deliberate_defect_against_each_law_is_found() {
    let cases = || case::parse(include_str!("laws/flawed.yaml")).unwrap();
    // Most of them wait for a time limit, so each gets a host of its own.
    let files = cases().cases.into_iter().map(|case| CaseFile { name: "flawed".into(), cases: vec![case], ..cases() });
    let failures = check_files(DEBIAN_12, files.collect());
    for Case { name, .. } in cases().cases {
        let mut messages = failures.iter().filter_map(|failure| failure.strip_prefix(&format!("flawed/{name}: ")));
        assert!(messages.any(|message| message.contains(&name)), "no failure says {name:?}");
    }
}
