//! Package sources, the options of packages, upgrades, and the plans of fresh hosts, with the real apt and dnf. Each story
//! is a script in `package_stories` that runs on a host of its own.

use std::path::Path;
use std::process::Command;

use crate::debian_releases::{DEBIAN_13, RELEASE_NEEDS};
use crate::packages::with_dnf;
use crate::tools::requirements::Requirement;
use crate::tools::slots::{HEAVY, MEDIUM};
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost, script};

const STORY_NEEDS: &[Requirement] =
    &[Requirement::Program("gpg", "gnupg"), Requirement::Program("dpkg-scanpackages", "dpkg-dev")];

/// The stories share their sources, which take seconds to make.
fn run_stories(boot: impl Fn() -> SystemdHost, stories: &[&str]) {
    let (sources, project) = (tempfile::tempdir().unwrap(), Path::new(env!("CARGO_MANIFEST_DIR")));
    script("maker-repo", &[sources.path().to_str().unwrap()]);
    for story in stories {
        let host = boot();
        for (from, to) in [
            (sources.path().to_owned(), "/srv/maker"),
            (project.join("tests/lab/package_stories"), "/srv/stories"),
            (project.join("examples/package-source"), "/srv/example"),
        ] {
            assert!(Command::new("cp").arg("-a").arg(from).arg(host.path(to)).status().unwrap().success());
        }
        host.run(&["bash", "-c", &format!(". /srv/stories/common.sh; . /srv/stories/{story}.sh")]);
    }
}

#[test]
fn a_plan_answers_for_a_fresh_host_and_asks_apt_once() {
    needs!(MEDIUM, SYSTEMD_NEEDS, STORY_NEEDS);
    run_stories(SystemdHost::boot, &["plans"]);
}

#[test]
fn the_example_of_a_source_is_applied_repaired_and_taken_over() {
    needs!(MEDIUM, SYSTEMD_NEEDS, STORY_NEEDS);
    run_stories(SystemdHost::boot, &["fresh", "by-hand"]);
}

#[test]
fn a_wrong_source_leaves_apt_as_it_was() {
    needs!(MEDIUM, SYSTEMD_NEEDS, STORY_NEEDS);
    run_stories(SystemdHost::boot, &["wrong-sources"]);
}

#[test]
fn packages_are_held_purged_answered_and_upgraded() {
    needs!(MEDIUM, SYSTEMD_NEEDS, STORY_NEEDS);
    run_stories(SystemdHost::boot, &["options", "upgrades"]);
}

#[test]
fn a_failed_repair_is_finished_and_notifies_unless_it_has_touched_nothing() {
    needs!(MEDIUM, SYSTEMD_NEEDS, STORY_NEEDS);
    run_stories(SystemdHost::boot, &["failures"]);
}

#[test]
fn no_run_removes_an_unselected_package_or_the_last_provider_of_a_declared_one() {
    needs!(MEDIUM, SYSTEMD_NEEDS, STORY_NEEDS);
    run_stories(SystemdHost::boot, &["removals"]);
}

#[test]
fn later_packages_are_downloaded_while_the_first_installs() {
    needs!(MEDIUM, SYSTEMD_NEEDS, STORY_NEEDS);
    run_stories(SystemdHost::boot, &["downloads"]);
}

#[test]
#[ignore = "long: .ci/release setups"]
fn setups_of_packages_work_on_debian_13() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, STORY_NEEDS, RELEASE_NEEDS);
    run_stories(
        || SystemdHost::boot_release(DEBIAN_13),
        &["plans", "fresh", "by-hand", "wrong-sources", "options", "upgrades", "old-lists"],
    );
}

#[test]
#[ignore = "long: .ci/release setups"]
fn setups_of_packages_work_with_dnf() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, STORY_NEEDS);
    run_stories(with_dnf, &["dnf"]);
}
