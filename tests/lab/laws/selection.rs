//! Chooses the cases of each run: a sample for every commit, each case once for the release gate, and the rest for the
//! extended checks.

use std::collections::BTreeSet;

use mgmt_testkit::random::{Random, first_seed};

use super::case::{CaseFile, all_files, kind_files, load_file};
use super::roots::Root;

pub(super) const DEBIAN_12: &str = "bookworm";
pub(super) const DEBIAN_13: &str = "trixie";
const SUITES: [&str; 2] = [DEBIAN_12, DEBIAN_13];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReleaseStage {
    Gate,
    Extended,
}

fn seed() -> usize {
    usize::try_from(first_seed()).unwrap()
}

/// One case of each kind that needs no large root, except for the kinds in `MGMT_SKIPPED_KINDS`.
pub(super) fn sample() -> Vec<CaseFile> {
    let skipped = std::env::var("MGMT_SKIPPED_KINDS").unwrap_or_default();
    let mut files: Vec<_> = kind_files().iter().map(|name| load_file(name)).collect();
    files.retain(|file| !file.root.is_large_download() && !skipped.split_whitespace().any(|kind| kind == file.name));
    // Scrambled, because the same seed decides which kinds are skipped.
    let mut random = Random::new(first_seed());
    for file in &mut files {
        let chosen = random.below(file.cases.len());
        file.cases = vec![file.cases.swap_remove(chosen)];
    }
    files
}

/// The cases that a stage runs on one Debian release. `MGMT_CASES` overrides the choice.
pub(super) fn for_release(stage: ReleaseStage, suite: &str) -> Vec<CaseFile> {
    std::env::var("MGMT_CASES").map_or_else(|_| by_seed(stage, suite, seed()), |list| named(&list))
}

/// The gate runs each file on one release, and only one case of a file that needs emulation.
fn by_seed(stage: ReleaseStage, suite: &str, seed: usize) -> Vec<CaseFile> {
    let mut files: Vec<_> = all_files().iter().map(|name| load_file(name)).collect();
    for (number, file) in files.iter_mut().enumerate() {
        let gate_suite = file.only_on.as_deref().unwrap_or(SUITES[(number ^ seed) % SUITES.len()]);
        let emulated_case = file.cases[seed % file.cases.len()].name.clone();
        file.cases.retain(|case| {
            let is_in_gate = suite == gate_suite && (file.root != Root::Kernel || case.name == emulated_case);
            is_in_gate == (stage == ReleaseStage::Gate)
        });
    }
    files.retain(|file| !file.cases.is_empty());
    files
}

fn named(list: &str) -> Vec<CaseFile> {
    let wishes: Vec<_> = list.split(',').map(|wish| wish.split_once('/').unwrap_or((wish, ""))).collect();
    let select = |name| {
        let mut file = load_file(name);
        file.cases.retain(|case| wishes.iter().any(|(wished, part)| *wished == name && case.name.contains(part)));
        assert!(!file.cases.is_empty(), "{name} has no such case");
        file
    };
    wishes.iter().map(|(name, _)| *name).collect::<BTreeSet<_>>().into_iter().map(select).collect()
}

#[test]
fn the_gate_runs_each_case_once_and_the_extended_checks_run_the_rest() {
    let count = |runs: &[Vec<CaseFile>], file: &str, case: &str| {
        let files = runs.iter().flatten().filter(|chosen| chosen.name == file);
        files.flat_map(|chosen| &chosen.cases).filter(|chosen| chosen.name == case).count()
    };
    let gate = SUITES.map(|suite| by_seed(ReleaseStage::Gate, suite, seed()));
    let extended = SUITES.map(|suite| by_seed(ReleaseStage::Extended, suite, seed()));
    for file in all_files().iter().map(|name| load_file(name)) {
        let mut cases_in_gate = 0;
        for case in &file.cases {
            let in_gate = count(&gate, &file.name, &case.name);
            let in_extended = count(&extended, &file.name, &case.name);
            assert!(in_gate <= 1 && in_gate + in_extended == SUITES.len(), "{}/{}", file.name, case.name);
            cases_in_gate += in_gate;
        }
        assert_eq!(cases_in_gate, if file.root == Root::Kernel { 1 } else { file.cases.len() }, "{}", file.name);
    }
}
