//! Setups that live in the kernel come back after a reboot, without an agent. Modules and swap need a virtual machine.

use std::fs;
use std::process::Command;

use mgmt_testkit::process::MGMT;
use mgmt_testkit::wait::WAIT_MAX;

use super::case::load_cases;
use super::host::{EXAMPLE, SetupHost};
use crate::debian_releases::RELEASE_NEEDS;
use crate::tools::requirements::Requirement;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, script};

const REBOOTED_SETUPS: [&str; 4] = ["container", "firewalld", "nftables", "ufw"];
/// The packages of the example are installed already, because apt is slow under emulation.
const MACHINE_PACKAGES: &[&str] =
    &["udev", "kmod", "locales", "nano", "vim-tiny", "linux-image-cloud-amd64", "qemu-system-x86"];
const MACHINE_NEEDS: &[Requirement] = &[Requirement::Program("mke2fs", "e2fsprogs")];

#[test]
#[ignore = "long: .ci/release setups"]
fn firewalls_and_containers_come_back_after_a_reboot() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    for (name, case) in load_cases("trixie").iter().filter(|(name, _)| REBOOTED_SETUPS.contains(&name.as_str())) {
        let host = SetupHost::boot("trixie", name, case);
        host.system.sh(&format!("mgmt apply {EXAMPLE}"));
        if name == "nftables" {
            // The file of this service begins with `flush ruleset`.
            host.system.sh("systemctl enable nftables");
        }
        host.system.reboot();
        host.wait_for_probes(&case.probes, WAIT_MAX, "the reboot");
        host.system.sh(&format!("mgmt plan --detailed-exitcode {EXAMPLE}"));
    }
}

fn check_modules_and_swap(suite: &str) {
    let root = script("make-root", &[&[suite], MACHINE_PACKAGES].concat());
    let files = tempfile::tempdir().unwrap();
    let path = |below: &str| files.path().join(below);
    fs::create_dir_all(path("srv/lab")).unwrap();
    fs::create_dir_all(path("usr/local/bin")).unwrap();
    fs::write(path("srv/lab/test.sh"), include_str!("kernel.sh")).unwrap();
    fs::copy(&*MGMT, path("usr/local/bin/mgmt")).unwrap();
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/base-system");
    assert!(Command::new("cp").args(["-r", example]).arg(path("srv/site")).status().unwrap().success());

    let output = script("kernel-host", &[root.trim(), files.path().to_str().unwrap(), "fresh", "rebooted"]);
    let passed: Vec<_> = output.lines().filter_map(|line| line.strip_prefix("passed: ")).collect();
    assert_eq!(passed, ["fresh", "rebooted"], "{output}");
}

#[test]
#[ignore = "long: .ci/release setups"]
fn modules_and_swap_are_kept_on_debian_12() {
    needs!(HEAVY.long(), RELEASE_NEEDS, MACHINE_NEEDS);
    check_modules_and_swap("bookworm");
}

#[test]
#[ignore = "long: .ci/release setups"]
fn modules_and_swap_are_kept_on_debian_13() {
    needs!(HEAVY.long(), RELEASE_NEEDS, MACHINE_NEEDS);
    check_modules_and_swap("trixie");
}
