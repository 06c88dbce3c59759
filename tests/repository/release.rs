//! Which results of `.ci/release` still hold after a change, and which lab tests `.ci/run` selects.

use std::collections::BTreeSet;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::process::ProgramOutput;
use mgmt_testkit::repository_path;

/// Copies the working tree into a new repository. There, the release's parts only log their names, and run `hook`.
const COPY: &str = r#"
    mkdir clone; cp /bin/true binary; : >hook
    git -C "$0" ls-files -z --cached --others --exclude-standard | tar -C "$0" -c --null --ignore-failed-read -T - | tar -xC clone
    cd clone
    cat >>.ci/steps.sh <<'END'
install_packages() { :; }
replace_parts() {
  for part in "${parts[@]}"; do eval "part_$part() { echo $part >>../ran; source ../hook; }"; done
}
END
    sed -i 's/^if \[\[ $mode != table/replace_parts\n&/' .ci/release; grep -qx replace_parts .ci/release
    git init -q; git config user.name a; git config user.email a@b; git config gc.auto 0; git add -A; git commit -qm copy"#;

struct RepositoryCopy(ProgramDirectory);

impl RepositoryCopy {
    fn new() -> Self {
        let directory = ProgramDirectory::new();
        ProgramOutput::run(&mut directory.command_of(&["bash", "-ec", COPY], [repository_path("")])).expect_code(0);
        Self(directory)
    }

    fn shell(&self, lines: &str) -> ProgramOutput {
        let setup = "export XDG_CACHE_HOME=$PWD/cache MGMT_BIN=$PWD/binary; : >ran; cd clone";
        ProgramOutput::run(&mut self.0.command_of(&["bash", "-euo", "pipefail", "-c"], [format!("{setup}\n{lines}")]))
    }

    /// The parts that the last shell ran.
    fn ran(&self) -> String {
        self.0.read("ran").trim().replace('\n', " ")
    }

    /// The lab tests and the kinds that are skipped with this seed.
    fn skipped(&self, seed: u32) -> BTreeSet<String> {
        let lines = format!("MGMT_SEED={seed}; source .ci/rotation.sh; skipped_tests HEAD; skipped_kinds HEAD");
        self.shell(&lines).expect_code(0).out.lines().map(str::to_owned).collect()
    }
}

#[test]
fn parts_run_after_a_failure_and_only_the_failed_one_is_repeated() {
    let copy = RepositoryCopy::new();
    copy.0.write("hook", "[[ $part != binary ]]; echo continued >>../ran");
    copy.shell(".ci/release binary ssh | tr -s ' '").shows(1, &["binary FAILED", "ssh passed"]);
    assert_eq!(copy.ran(), "binary ssh continued");
    copy.shell(": >../hook; .ci/release binary ssh").expect_code(0);
    assert_eq!(copy.ran(), "binary");
    copy.shell(".ci/release --table binary life | tr -s ' '").shows(1, &["binary passed", "life not run"]);
    copy.0.write("hook", "echo >>tests/lab/ssh.rs");
    copy.shell(".ci/release --again ssh").shows(1, &["EDITED-DURING-RUN"]);
}

#[test]
fn a_part_does_not_run_twice_at_the_same_time() {
    let copy = RepositoryCopy::new();
    copy.0.write("hook", ": >../hook; .ci/release ssh");
    copy.shell(".ci/release ssh").shows(1, &["another process is running the part ssh"]);
    assert_eq!(copy.ran(), "ssh");
}

#[test]
fn a_change_repeats_only_the_parts_that_depend_on_it() {
    const PARTS: &str = "manual program life puppet simulation";
    let copy = RepositoryCopy::new();
    for (change, repeated) in [
        ("", PARTS),
        ("echo >>README.md; git commit -qam page", "manual"),
        ("echo >>docs/reference/puppet.md", "manual puppet"),
        ("echo >>docs/how-to/write-a-kind.md", "manual program"),
        ("echo >tests/lab/life/untracked.rs", "life"),
        ("echo >>consensus/src/lib.rs", "simulation"),
        ("echo >>Cargo.lock", "simulation"),
        ("cp /bin/false $MGMT_BIN", "manual program life puppet"),
        ("export MGMT_SEED=2", PARTS),
        ("export MGMT_CASES=file", PARTS),
        ("cp $MGMT_BIN ../moved; MGMT_BIN=$PWD/../moved", ""),
    ] {
        copy.shell(&format!("{change}\n.ci/release {PARTS}")).expect_code(0);
        assert_eq!(copy.ran(), repeated, "after `{change}`");
    }
}

#[test]
fn long_lab_tests_rotate_unless_their_area_changed() {
    let copy = RepositoryCopy::new();
    let runs = [0, 1, 2, 3].map(|seed| copy.skipped(seed));
    let rotating: BTreeSet<_> = runs.iter().flatten().collect();
    for name in &rotating {
        assert_eq!(runs.iter().filter(|skipped| !skipped.contains(*name)).count(), 1, "{name}");
        assert!(
            !["rolling_upgrade::", "tutorial::the_tutorial", "deploys::"].iter().any(|always| name.starts_with(always))
        );
    }

    copy.shell("echo >>src/site/puppet.rs; echo >resources/library/locale/untracked").expect_code(0);
    let still_rotating: BTreeSet<_> = (0..4).flat_map(|seed| copy.skipped(seed)).collect();
    for (prefix, is_changed) in [("puppet::", true), ("locale", true), ("ssh::", false), ("cron", false)] {
        assert!(rotating.iter().any(|name| name.starts_with(prefix)), "{prefix}");
        assert_eq!(still_rotating.iter().any(|name| name.starts_with(prefix)), !is_changed, "{prefix}");
    }
}

#[test]
fn a_lab_test_rotates_again_once_it_passed_on_the_changed_area() {
    let copy = RepositoryCopy::new();
    let lines = r#"
        source .ci/rotation.sh
        rotating() { for MGMT_SEED in 0 1; do skipped_tests HEAD~; done | sort -u; }
        echo >>src/site/puppet.rs; git commit -qam change
        passed=puppet::judge::all_types_agree failed=$(rotating | sed -n 1p)
        printf 'test %s ... %s\n' $passed ok "$failed" FAILED >../log
        (save_results ../results ../log "$(git rev-parse HEAD)")
        load_results ../results
        rotating | grep -e ^puppet:: -e "^$failed$"
        echo >>src/site/puppet.rs
        rotating | sed -n /^puppet::/p"#;
    assert_eq!(copy.shell(lines).expect_code(0).out, "puppet::judge::all_types_agree\n");
}

#[test]
fn the_areas_cover_the_product_and_name_only_what_exists() {
    let lines = r#"
        source .ci/areas.sh; set -f
        for path in ${AREA_PATHS[@]}; do [[ -n $(git ls-files "$path") ]] || echo "no file matches $path"; done
        for module in ${AREA_TESTS[@]}; do [[ -f tests/lab/$module.rs ]] || echo "the lab has no $module"; done
        git ls-files src consensus store engine resources $(printf ':!%s ' ${AREA_PATHS[@]})
        comm -23 <(sed -E 's/.*::(\w+).*/\1/' tests/lab/durations.txt | sort -u) \
            <(git grep -ohP '^fn \K\w+' tests/lab | sort -u) | sed 's/^/remove from durations.txt: /'"#;
    assert_eq!(RepositoryCopy::new().shell(lines).expect_code(0).out, "");
}
