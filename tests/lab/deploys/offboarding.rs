//! Versions that revoke the access of a user.

use mgmt_testkit::wait::wait_until;

use crate::tools::one_host_site::{DEPLOY_NEEDS, deploy, deploying_host};
use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

const MEMBER: &str = "  user: [{name: bela, groups: [adm]}]\n";
const LEAVER: &str = "  user: [{name: bela, state: absent}]\n  group: [{name: bela, state: absent}]\n";
const ACCESS: &str = "echo $(id -nG bela) expires=$(getent shadow bela | cut -d: -f8)";

fn host_with_a_process_of(resources: &str) -> SystemdHost {
    let host = deploying_host();
    deploy(&host, resources).expect_code(0);
    host.sh("systemd-run -u job --uid bela sleep 1000");
    wait_until("bela runs something", || !host.shell("pgrep -u bela sleep").is_empty());
    host
}

#[test]
fn a_disabled_account_with_processes_is_unverified_and_stays_disabled() {
    needs!(LIGHT, SYSTEMD_NEEDS, DEPLOY_NEEDS);
    let host = host_with_a_process_of(MEMBER);
    deploy(&host, LEAVER)
        .shows(0, &["without automatic rollback): group[bela], user[bela]", "All hosts run version 2"]);
    assert_eq!(host.sh(ACCESS), "bela expires=2\n");
    host.wait_for("mgmt status --check", "CRITICAL: 1 failed: user[bela]");
    deploy(&host, &format!("{LEAVER}  exec: [{{name: other, cmd: 'true'}}]\n")).expect_code(0);
    host.sh("systemctl stop job");
    host.wait_for("mgmt recheck; mgmt status --check", "MGMT OK");
    assert_eq!(host.shell("getent passwd bela; getent group bela"), "");
}

#[test]
fn an_account_that_cannot_be_disabled_fails_the_deploy() {
    needs!(LIGHT, SYSTEMD_NEEDS, DEPLOY_NEEDS);
    let host = host_with_a_process_of(MEMBER);
    host.sh("ln -sf /bin/false $(command -v usermod)");
    deploy(&host, LEAVER).shows(5, &["FAILED  user[bela]", "rolled back to version 1"]);
}

#[test]
fn a_rollback_reports_the_access_that_it_restores() {
    needs!(LIGHT, SYSTEMD_NEEDS, DEPLOY_NEEDS);
    let (host, broken) = (deploying_host(), "  exec: [{name: broken, cmd: 'false'}]\n");
    let with_keys = |keys: &str| MEMBER.replace("}]", &format!(", exact_keys: true, authorized_keys: [{keys}]}}]"));
    let member = with_keys(host.sh("cat /srv/anna/.ssh/id_ed25519.pub").trim());
    deploy(&host, &member).expect_code(0);
    let unrelated = deploy(&host, &format!("{member}{broken}")).shows(5, &["rolled back"]).out;
    assert!(!unrelated.contains("revoked"), "{unrelated}");
    deploy(&host, &format!("{}{broken}", with_keys(""))).shows(5, &["revoked ones: /", "bela/.ssh/authorized_keys"]);
    deploy(&host, &format!("{LEAVER}{broken}")).shows(5, &["with any revoked access: user[bela]"]);
    assert_eq!(host.sh(ACCESS), "bela adm expires=\n");
}
