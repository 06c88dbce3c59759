//! The program on imitations of Ubuntu, Red Hat and hardened hosts, and on the oldest kernel. `laws` runs the conformance
//! cases on the same profiles.

mod limits;
mod old_kernel;

use mgmt_testkit::repository_path;

use crate::debian_releases::RELEASE_NEEDS;
use crate::installation::{PACKAGES, PACKAGING_NEEDS};
use crate::laws::roots::profile_root;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};
use crate::tools::traits::Profile;

/// Debian has no RPMs, so this empty one only tells dnf about the nginx that is there already.
const OFFER_RPMS: &str = r#"
    printf '%s\n' 'Name: nginx' 'Version: 1' 'Release: 1' 'Summary: nginx' 'License: none' 'BuildArch: noarch' \
        '%description' '%files' >/tmp/spec
    rpmbuild -bb --quiet --define '_rpmdir /srv/rpm' /tmp/spec; createrepo_c --quiet /srv/rpm"#;

/// Boots a host of the profile, with these packages of Debian.
fn boot(profile: Profile, packages: &str) -> SystemdHost {
    let host = SystemdHost::boot_with(&["--root", &profile_root(profile), "--size", "3G"]);
    host.sh(&format!("apt-get update -qq; apt-get install -qq --no-install-recommends {packages}"));
    host.apply_profile(profile);
    host
}

/// Runs the script of the GitHub workflow, which includes the README's example.
fn check_host(profile: Profile) {
    let (preinstalled, preparation, package) = match profile {
        Profile::RedHat9 => ("nginx tzdata", format!("systemctl disable --now nginx; {OFFER_RPMS}"), "*.rpm"),
        _ => ("", String::new(), "*.deb"),
    };
    let host = boot(profile, preinstalled);
    for file in [".ci/check-host", "README.md"] {
        host.write(&format!("/srv/project/{file}"), &std::fs::read_to_string(repository_path(file)).unwrap());
    }
    let mut copy = std::process::Command::new("cp");
    assert!(copy.arg("-r").arg(format!("{}/1", *PACKAGES)).arg(host.path("/srv/packages")).status().unwrap().success());
    host.sh(&format!("rm /usr/local/bin/mgmt; {preparation}"));
    // A login shell, for the umask of the profile.
    let line = format!("bash /srv/project/.ci/check-host --disposable /srv/packages/{package}");
    host.run_any(&["env", "-i", "HOME=/root", "bash", "-lc", &line]).shows(0, &["All checks passed."]);
}

#[test]
#[ignore = "long: .ci/release profiles"]
fn a_new_user_succeeds_on_ubuntu_24_04() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS, PACKAGING_NEEDS);
    check_host(Profile::Ubuntu2404);
}

#[test]
#[ignore = "long: .ci/release profiles"]
fn a_new_user_succeeds_on_ubuntu_26_04() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS, PACKAGING_NEEDS);
    check_host(Profile::Ubuntu2604);
}

#[test]
#[ignore = "long: .ci/release profiles"]
fn a_new_user_succeeds_on_red_hat_9() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS, PACKAGING_NEEDS);
    check_host(Profile::RedHat9);
}

#[test]
#[ignore = "long: .ci/release profiles"]
fn a_new_user_succeeds_on_a_hardened_host() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS, PACKAGING_NEEDS);
    check_host(Profile::Hardened);
}
