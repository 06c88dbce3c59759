//! How `.ci/release` runs its parts, with small parts in a repository of their own.

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::process::{ProgramOutput, run_to_end};
use mgmt_testkit::repository_path;

const PARTS: &str = r#"
    set -euo pipefail
    RECORDS=$PWD/records
    cd clone
    source "$0"
    part_first() { echo first >>../ran; test -e ../mended; echo "a part ends at its first failure" >../continued; }
    part_second() { echo second >>../ran; }
    part_edits() { echo more >>file; }
    trap 'print_parts first second edits | tr -s " "' EXIT
    run_parts $1"#;

fn repository() -> ProgramDirectory {
    let directory = ProgramDirectory::new();
    let line = "git init -q clone && git -C clone -c user.name=a -c user.email=a@b commit -qm a --allow-empty";
    run_to_end(directory.command_of(&["sh", "-c"], [line])).expect_code(0);
    directory
}

fn run(directory: &ProgramDirectory, variables: &[(&str, &str)], parts: &str) -> ProgramOutput {
    let mut command = directory.command_of(&["bash", "-c", PARTS], [repository_path(".ci/parts.sh")]);
    ProgramOutput::run(command.arg(parts).envs(variables.iter().copied()))
}

#[test]
fn parts_run_after_a_failure_and_only_the_failed_one_is_repeated() {
    let directory = repository();
    run(&directory, &[], "first second").shows(1, &["first FAILED", "second passed", "edits not run"]);
    assert!(!directory.path("continued").exists());
    directory.write("mended", "");
    run(&directory, &[], "first second").shows(0, &["first passed", "second passed"]);
    assert_eq!(directory.read("ran"), "first\nsecond\nfirst\n");
}

#[test]
fn a_result_holds_only_for_its_files_and_variables() {
    let directory = repository();
    run(&directory, &[("MGMT_CASES", "file")], "second").expect_code(0);
    run(&directory, &[], "second").expect_code(0);
    directory.write("clone/untracked", "");
    run(&directory, &[], "second").shows(0, &["+edits"]);
    assert_eq!(directory.read("ran"), "second\n".repeat(3));
    run(&directory, &[], "edits").shows(1, &["second passed, before changes", "edits passed, before changes"]);
}
