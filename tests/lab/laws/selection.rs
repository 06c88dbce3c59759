//! Chooses the cases of each run: a sample for every commit, each case once in a first round, and the rest in a
//! second one.

use std::collections::BTreeSet;

use mgmt_resources::kinds::script::{LIBRARY, LibraryKind};
use mgmt_testkit::random::{Random, first_seed, scramble};

use super::case::{CaseFile, all_files, kind_files, load_file};
use super::helpers;
use super::roots::Root;
use crate::tools::traits::Profile;

pub(super) const DEBIAN_12: &str = "bookworm";
pub(super) const DEBIAN_13: &str = "trixie";
const SUITES: [&str; 2] = [DEBIAN_12, DEBIAN_13];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Round {
    /// The parts `setups` and `profiles` of `.ci/release`.
    First,
    /// The parts `other-setups` and `other-profiles`.
    Second,
}

fn seed() -> usize {
    usize::try_from(first_seed()).unwrap()
}

/// Whether the kind needs no large root, and is not in `MGMT_SKIPPED_KINDS`.
pub(super) fn is_due_for_each_commit(file: &CaseFile) -> bool {
    let skipped = std::env::var("MGMT_SKIPPED_KINDS").unwrap_or_default();
    !file.root.is_large_download() && !skipped.split_whitespace().any(|kind| kind == file.name)
}

/// One case of each kind that is due for each commit.
pub(super) fn sample() -> Vec<CaseFile> {
    let mut files: Vec<_> = kind_files().iter().map(|name| load_file(name)).collect();
    files.retain(is_due_for_each_commit);
    let mut random = Random::new(first_seed());
    for file in &mut files {
        let chosen = random.below(file.cases.len());
        file.cases = vec![file.cases.swap_remove(chosen)];
    }
    files
}

/// The cases that a round runs on one Debian release. `MGMT_CASES` overrides the choice.
pub(super) fn for_release(round: Round, suite: &str) -> Vec<CaseFile> {
    std::env::var("MGMT_CASES").map_or_else(|_| by_seed(round, suite, seed()), |list| named(&list))
}

/// The first round runs each file on one release, and only one case of a file that needs emulation.
fn by_seed(round: Round, suite: &str, seed: usize) -> Vec<CaseFile> {
    let mut files: Vec<_> = all_files().iter().map(|name| load_file(name)).collect();
    for (number, file) in files.iter_mut().enumerate() {
        let first_suite = file.only_on.as_deref().unwrap_or(SUITES[(number ^ seed) % SUITES.len()]);
        let emulated_case = file.cases[seed % file.cases.len()].name.clone();
        file.cases.retain(|case| {
            let is_in_first = suite == first_suite && (file.root != Root::Kernel || case.name == emulated_case);
            is_in_first == (round == Round::First)
        });
    }
    files.retain(|file| !file.cases.is_empty());
    files
}

/// The first case of each kind of the library that creates something and, if possible, removes it again.
pub(super) fn for_broken_helpers() -> Vec<CaseFile> {
    if let Ok(list) = std::env::var("MGMT_CASES") {
        let mut files = named(&list);
        files.iter_mut().for_each(|file| file.cases.retain(helpers::suits));
        return files;
    }
    let choose = |kind: &LibraryKind| {
        let mut file = load_file(kind.name);
        let best = file.cases.drain(..).filter(helpers::suits).min_by_key(|case| case.absent.is_none());
        file.cases = vec![best.unwrap_or_else(|| panic!("{} has no case that changes the host", kind.name))];
        file
    };
    LIBRARY.iter().map(choose).collect()
}

/// The cases that a round runs on one profile. `MGMT_CASES` overrides the choice.
pub(super) fn for_profile(round: Round, profile: Profile) -> Vec<CaseFile> {
    let Ok(list) = std::env::var("MGMT_CASES") else { return profile_sample(round, profile, first_seed()) };
    let mut files = named(&list);
    files.retain_mut(|file| keep_applicable(file, profile));
    files
}

/// Drops the cases that do not apply to the profile, and returns whether any is left.
fn keep_applicable(file: &mut CaseFile, profile: Profile) -> bool {
    // Of the profiles, only this one has packages that are newer than those of Debian 12.
    let has_packages = file.only_on.is_none() || profile == Profile::Ubuntu2604;
    let has_root = matches!(file.root, Root::Small | Root::Large);
    file.cases.retain(|case| has_packages && has_root && !case.not_on.contains_key(&profile));
    !file.cases.is_empty()
}

/// Each profile gets one case of each kind that applies to it. For each kind, the seed puts one profile into the first round.
fn profile_sample(round: Round, profile: Profile, seed: u64) -> Vec<CaseFile> {
    let mut chosen = Vec::new();
    for (number, name) in (0..).zip(kind_files()) {
        let mut random = Random::new(scramble(seed) ^ number);
        let mut runs = Vec::from_iter(Profile::ALL.map(|profile| (profile, load_file(&name))));
        runs.retain_mut(|(profile, file)| keep_applicable(file, *profile));
        let in_first = random.below(runs.len().max(1));
        for (position, (its_profile, mut file)) in runs.into_iter().enumerate() {
            file.cases = vec![file.cases.swap_remove(random.below(file.cases.len()))];
            if its_profile == profile && (position == in_first) == (round == Round::First) {
                chosen.push(file);
            }
        }
    }
    chosen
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
fn the_first_round_runs_each_case_once_and_the_second_the_rest() {
    let count = |runs: &[Vec<CaseFile>], file: &str, case: &str| {
        let files = runs.iter().flatten().filter(|chosen| chosen.name == file);
        files.flat_map(|chosen| &chosen.cases).filter(|chosen| chosen.name == case).count()
    };
    let first = SUITES.map(|suite| by_seed(Round::First, suite, seed()));
    let second = SUITES.map(|suite| by_seed(Round::Second, suite, seed()));
    for file in all_files().iter().map(|name| load_file(name)) {
        let mut cases_in_first = 0;
        for case in &file.cases {
            let in_first = count(&first, &file.name, &case.name);
            let in_second = count(&second, &file.name, &case.name);
            assert!(in_first <= 1 && in_first + in_second == SUITES.len(), "{}/{}", file.name, case.name);
            cases_in_first += in_first;
        }
        assert_eq!(cases_in_first, if file.root == Root::Kernel { 1 } else { file.cases.len() }, "{}", file.name);
    }
}

#[test]
fn the_first_round_runs_each_kind_on_one_profile_and_the_second_on_the_others() {
    let kinds_of = |round| Profile::ALL.map(|profile| profile_sample(round, profile, first_seed()));
    let (first, second) = (kinds_of(Round::First), kinds_of(Round::Second));
    for name in kind_files() {
        let count = |files: &[CaseFile]| files.iter().filter(|file| file.name == name).count();
        let applies = Profile::ALL.map(|profile| usize::from(keep_applicable(&mut load_file(&name), profile)));
        let runs = [0, 1, 2, 3].map(|profile| count(&first[profile]) + count(&second[profile]));
        assert_eq!(runs, applies, "{name}");
        assert_eq!(first.iter().map(|files| count(files)).sum::<usize>(), usize::from(applies.contains(&1)), "{name}");
    }
}
