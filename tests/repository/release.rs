//! Which results of `.ci/release` and `.ci/run` hold after a change, and which tests they choose. The real scripts run
//! in a small repository, with a stand-in for Cargo.

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::process::{ProgramOutput, clean_command};
use mgmt_testkit::repository_path;

/// The tests that the part `lab` runs.
const GATE_LAB: &str = "services::starts masters::vote ssh::applies ssh::rollbacks::undo ssh::lockout";
/// Leaves only the smallest budget, which holds one of the three optional tests.
const LATE_RUN: &str = "sed -i 's/^RUN_MINUTES=.*/RUN_MINUTES=0/' .ci/run; git commit -qam late";

struct SmallRepository(ProgramDirectory);

impl SmallRepository {
    fn new() -> Self {
        let directory = ProgramDirectory::new();
        let arguments = [repository_path("tests/repository/release/set-up"), repository_path("")];
        ProgramOutput::run(&mut directory.command_of(&["bash"], arguments)).expect_code(0);
        Self(directory)
    }

    fn shell(&self, lines: &str) -> ProgramOutput {
        let setup = r#"unset "${!MGMT_@}"; export XDG_CACHE_HOME=$PWD/cache PATH=$PWD/bin:$PATH; : >ran; cd clone"#;
        ProgramOutput::run(&mut self.0.command_of(&["bash", "-euo", "pipefail", "-c"], [format!("{setup}\n{lines}")]))
    }

    /// The builds and tests that the last shell started.
    fn ran(&self) -> String {
        self.0.read("ran").trim().replace('\n', " ")
    }

    #[track_caller]
    fn expect_run(&self, lines: &str, tests: &str) {
        self.shell(lines).expect_code(0);
        assert_eq!(self.ran(), tests, "after `{lines}`");
    }

    /// Runs `.ci/run lab`, and returns the tests that ran besides those that always do.
    fn optional_tests(&self, change: &str) -> String {
        self.shell(&format!("{change}\nMGMT_BASE=HEAD .ci/run lab")).expect_code(0);
        let ran = self.ran();
        assert!(ran.starts_with("services::starts ") && ran.ends_with(" ssh::rollbacks::undo"), "{ran}");
        ran.replace("services::starts", "").replace("ssh::rollbacks::undo", "").trim().to_owned()
    }
}

#[test]
fn parts_run_after_a_failure_and_only_the_failed_test_is_repeated() {
    let repository = SmallRepository::new();
    repository.0.write("hook", "[[ $name != ssh::enrolls ]] || result=FAILED");
    repository
        .shell(".ci/release ssh program | tr -s ' '")
        .shows(1, &["ssh failed", "program passed", "minutes in all"]);
    assert_eq!(repository.ran(), "build ssh::enrolls ssh::retires cli::works");
    repository.expect_run(": >../hook; .ci/release ssh program", "ssh::enrolls");
    repository.shell(".ci/release --table ssh life | tr -s ' '").shows(1, &["ssh passed", "life not run"]);
}

#[test]
fn a_later_failure_withdraws_a_pass() {
    let repository = SmallRepository::new();
    repository.shell(".ci/release program; echo result=FAILED >../hook; .ci/release --again program").expect_code(1);
    repository.shell(".ci/release --table program").expect_code(1);
    repository.expect_run(": >../hook; .ci/release program", "cli::works");
}

#[test]
fn a_killed_run_resumes_on_another_machine_from_a_copy_of_the_file() {
    let repository = SmallRepository::new();
    let kill = "until grep -q ssh::enrolls $MGMT_RESULTS; do sleep 0.1; done; kill -KILL 0";
    repository.0.write("hook", format!("if [[ $name == ssh::retires ]]; then {kill}; fi"));
    repository.shell("setsid .ci/release ssh || .ci/release --table ssh").shows(1, &["unfinished"]);
    let move_file = ": >../hook; cp ../cache/mgmt-ci/results.txt ../copy; rm -r ../cache target";
    repository.expect_run(&format!("{move_file}; MGMT_RESULTS=$PWD/../copy .ci/release ssh"), "build ssh::retires");
}

#[test]
fn a_test_that_did_not_run_on_these_sources_has_not_passed() {
    let repository = SmallRepository::new();
    for (hook, message) in [
        ("result=ignored", "NOT PASSED: program::cli::works: it did not run"),
        ("exit 0", "NOT PASSED: program::cli::works: it did not run"),
        ("exit 101", "ended with exit code 101"),
        ("echo >>tests/program/cli.rs", "its sources were edited during the run"),
    ] {
        repository.0.write("hook", hook);
        repository.shell("git checkout -q .; .ci/release program").shows(1, &[message]);
    }
    repository.shell("sed -i /^program/d ../tests; .ci/release program").shows(1, &["no test of program matches"]);
    assert!(!repository.0.read("cache/mgmt-ci/results.txt").contains("passed"));
}

#[test]
fn a_pass_whose_line_another_process_split_is_recorded() {
    let repository = SmallRepository::new();
    repository.0.write("hook", r"result=$'noise\nok'");
    repository.shell(".ci/release program").expect_code(0);
    assert!(repository.0.read("cache/mgmt-ci/results.txt").contains(" passed program program::cli::works "));
}

#[test]
fn a_change_repeats_only_the_tests_that_depend_on_it() {
    let repository = SmallRepository::new();
    let everything = format!("build {GATE_LAB} cli::works");
    for (change, repeated) in [
        ("", &*everything),
        ("git commit -q --allow-empty -m nothing; rm -r ../cache/mgmt-ci/builds", ""),
        ("echo >>README.md", "build services::starts"),
        ("echo >>tests/lab/tools.rs", "services::starts"),
        ("mkdir tests/lab/masters; echo >tests/lab/masters/untracked.rs", "masters::vote"),
        ("echo >>tests/program/cli.rs", "cli::works"),
        ("echo >>tests/lab/main.rs", GATE_LAB),
        ("echo >>src/site/puppet.rs", &everything),
        ("git checkout -q src", ""),
        ("echo 2 >../compiler", &everything),
    ] {
        repository.expect_run(&format!("{change}\n.ci/release lab program"), repeated);
    }
}

#[test]
fn the_gate_counts_no_debug_binary_no_other_binary_and_no_narrowed_run() {
    let repository = SmallRepository::new();
    repository.shell(".ci/run lab").expect_code(0);
    repository.expect_run("MGMT_BIN=/bin/true .ci/release lab", GATE_LAB);
    repository.expect_run("cp /bin/true ../moved; MGMT_BIN=../moved .ci/release lab", "");
    repository.expect_run("MGMT_BIN=/bin/false .ci/release lab", GATE_LAB);
    repository.expect_run("MGMT_CASES=file .ci/release lab", &format!("build {GATE_LAB}"));
    repository.0.write("hook", "[[ $MGMT_SLOW == 1 ]]");
    repository.expect_run(".ci/release lab", GATE_LAB);
}

#[test]
fn the_next_rotating_check_is_the_one_with_the_oldest_result() {
    let repository = SmallRepository::new();
    let setup = "export MGMT_RESULTS=$PWD/../results";
    let next = |lines: &str| {
        let table = repository.shell(&format!("{setup}\n{lines}\n.ci/release --table next")).shows(1, &["result"]).out;
        table.lines().last().unwrap().split(' ').next().unwrap().to_owned()
    };
    let lines = r#"
        for part in $(.ci/release --table all | awk '/not run/ { print $1 }'); do
            [[ $part == fuzz || $part == rustdoc ]] || echo "2021 passed $part all commit key"
        done >../older
        echo '2020 failed rustdoc all commit key' | cat ../older - >../results"#;
    assert_eq!(next(lines), "fuzz");
    assert_eq!(next(".ci/results.py record unfinished fuzz key"), "fuzz");
    assert_eq!(next(".ci/results.py record failed fuzz key"), "rustdoc");
    assert_eq!(next(".ci/release next"), "other-lab");
}

#[test]
fn the_budget_goes_to_failed_tests_then_to_changed_areas_then_to_the_oldest_result() {
    let repository = SmallRepository::new();
    assert_eq!(repository.optional_tests(""), "masters::vote puppet::agrees ssh::applies");
    repository.expect_run(".ci/run lab", "");
    repository.shell(LATE_RUN).expect_code(0);
    assert_eq!(repository.optional_tests(""), "masters::vote");
    assert_eq!(repository.optional_tests("echo >unrelated"), "puppet::agrees");
    assert_eq!(repository.optional_tests("echo >>src/site/puppet.rs"), "puppet::agrees");

    repository.0.write("hook", "[[ $name != ssh::applies ]] || result=FAILED");
    let output = repository.shell("git checkout -q src; echo >>unrelated; .ci/run lab");
    output.shows(1, &["Left out: 2 of 3", "  masters::vote\n", "FAILED: the lab"]);
    assert_eq!(repository.optional_tests(": >../hook; echo 2 >>src/site/puppet.rs"), "ssh::applies");
}

#[test]
fn editing_the_ssh_rollback_selects_its_tests_on_a_new_machine() {
    let repository = SmallRepository::new();
    repository.shell(LATE_RUN).expect_code(0);
    for seed in 1..=3 {
        let change = format!("export MGMT_SEED={seed}; echo >>src/agent/run/changes/executor.rs");
        assert_eq!(repository.optional_tests(&change), "ssh::applies");
        assert!(repository.ran().contains("ssh::rollbacks::undo"));
    }
}

#[test]
fn the_conformance_case_of_a_changed_kind_is_not_left_out() {
    let repository = SmallRepository::new();
    let skips_locale = |seed: u32| {
        let kinds = repository.shell(&format!("MGMT_BASE=HEAD MGMT_SEED={seed} .ci/lab_budget.py kinds"));
        kinds.expect_code(0).out.lines().any(|kind| kind == "locale")
    };
    assert!((0..6).any(skips_locale));
    repository.0.write("clone/resources/library/locale/run", "");
    assert!(!(0..6).any(skips_locale));
}

#[test]
fn the_lists_of_the_scripts_name_only_what_exists() {
    let lines = r#"
        list() { PYTHONPATH=.ci /usr/bin/python3 -Bc "from lab_budget import *; print($1)"; }
        paths=$(list '*AREAS, DEFAULT_AREA') modules=$(list '*AREAS.values()') always=$(list '*ALWAYS')
        for path in $paths; do [[ -n $(git ls-files "$path*") ]] || echo "no file matches $path"; done
        for module in $modules; do [[ -f tests/lab/$module.rs ]] || echo "the lab has no $module"; done
        for test in $always; do grep -q " $test" tests/lab/durations.txt || echo "no test matches $test"; done
        comm -23 <(sed -E 's/.*::(\w+).*/\1/' tests/lab/durations.txt | sort -u) \
            <(git grep -ohP '^ *fn \K\w+' tests/lab | sort -u) | sed 's/^/remove from durations.txt: /'"#;
    let mut command = clean_command(["bash", "-ec", lines]);
    assert_eq!(ProgramOutput::run(command.current_dir(repository_path(""))).expect_code(0).out, "");
}
