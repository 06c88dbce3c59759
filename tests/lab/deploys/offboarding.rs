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

const BROKEN: &str = "  exec: [{name: broken, cmd: 'false'}]\n";

fn member_with_keys(keys: &str) -> String {
    MEMBER.replace("}]", &format!(", exact_keys: true, authorized_keys: [{keys}]}}]"))
}

#[test]
fn a_host_warns_of_the_access_that_a_rollback_restored() {
    needs!(LIGHT, SYSTEMD_NEEDS, DEPLOY_NEEDS);
    let host = deploying_host();
    let member = member_with_keys(host.sh("cat /srv/anna/.ssh/id_ed25519.pub").trim());
    let check = || host.run_any(&["mgmt", "status", "--check"]);
    deploy(&host, &member).expect_code(0);
    let unrelated = deploy(&host, &format!("{member}{BROKEN}")).shows(5, &["rolled back"]).out;
    assert!(!unrelated.contains("revoked"), "{unrelated}");
    check().expect_code(0);

    deploy(&host, &format!("{}{BROKEN}", member_with_keys("")))
        .shows(5, &["revoked access is back: bela (", "SSH key"]);
    host.sh("systemctl restart mgmt");
    host.wait_for("mgmt status --check", "WARNING: a rollback restored revoked access: bela (");
    // Deploying the old site again decides nothing.
    deploy(&host, &member).expect_code(0);
    check().shows(1, &["a rollback restored revoked access"]);
    host.sh("mgmt confirm 'user[bela]' --yes");
    check().expect_code(0);

    deploy(&host, &format!("{LEAVER}{BROKEN}")).shows(5, &["revoked access is back: bela (login", "group adm"]);
    assert_eq!(host.sh(ACCESS), "bela adm expires=\n");
    check().shows(1, &["mgmt confirm 'user[bela]'"]);
    deploy(&host, &member_with_keys("")).expect_code(0);
    check().expect_code(0);
    let rollback = host.shell("HOME=/srv/anna mgmt deploy rollback 1 --yes");
    assert!(rollback.contains("warning: this rollback restores revoked access: bela ("), "{rollback}");
    assert!(!rollback.contains("cannot be undone"), "{rollback}");
    check().shows(1, &["a rollback restored revoked access: bela ("]);
    host.sh("HOME=/srv/anna mgmt on '*' -- confirm 'user[bela]' --yes");
    check().expect_code(0);
}

/// A site that manages these users, and whose application is down.
fn site_with_outage(users: &str, rest: &str) -> String {
    let checks = "checks: [test ! -e /run/down, {cmd: test ! -e /run/down, before: false}]";
    let probe = "wait: [{name: app, path: /run/up, timeout: 1, interval: 1}]";
    format!("prune: shop\ndeploy: {{site: prod, soak: 1, {checks}}}\nresources:\n  {probe}\n  user: [{users}]\n{rest}")
}

#[test]
fn a_version_that_only_revokes_access_stays_despite_an_outage() {
    needs!(LIGHT, SYSTEMD_NEEDS, DEPLOY_NEEDS);
    let host = deploying_host();
    let key = host.sh("touch /run/up; ssh-keygen -qt ed25519 -N '' -f /run/key; cat /run/key.pub");
    let user = |name: &str| format!("{{name: {name}, groups: [adm], authorized_keys: ['{}']}}", key.trim());
    let [anna, bela, carl] = ["anna", "bela", "carl"].map(user);
    let write = |users: &[&str], rest| host.write("/srv/site/graph.yaml", &site_with_outage(&users.join(", "), rest));
    write(&[&anna, &bela, &carl], "");
    host.deploy_site("").expect_code(0);
    host.sh("touch /run/down; rm /run/up");

    write(&[&anna, &carl], "");
    host.deploy_site("").shows(0, &["only revokes access stays: the check `test ! -e /run/down` failed"]);
    assert_eq!(host.sh(ACCESS), "bela expires=2\n");
    // Any further change gets the usual verification.
    write(&[&anna], "  file: [{path: /etc/motd, content: new}]\n");
    assert!(!host.deploy_site("--plan").expect_code(0).out.contains("only revokes"));
    // So does a change to an account to which nobody can log in, because it may be an application's.
    host.sh("useradd -G adm app");
    write(&[&anna, &carl, "{name: app, groups: []}"], "");
    assert!(!host.deploy_site("--plan").shows(0, &["user[app]"]).out.contains("only revokes"));

    host.sh("rm /run/down; touch /run/up; mgmt obey --none --yes; rm /etc/mgmt/graph.d/a.yaml");
    write(&[&anna, &bela, &carl], "");
    host.wait_for("mgmt apply /srv/site --agent", "is verified");
    host.sh("touch /run/down");
    write(&[&anna, &carl], "");
    let apply = host.run_any(&["mgmt", "apply", "/srv/site", "--agent", "--rollback"]);
    apply.shows(1, &["only revokes access", "failed, but stays active"]);
    assert_eq!(host.sh(ACCESS), "bela expires=2\n");

    host.sh("rm /run/down; mgmt rollback --yes");
    host.wait_for("mgmt status --check", "a rollback restored revoked access: bela (");
}

#[test]
fn a_key_that_is_added_back_during_verification_is_revoked_again() {
    needs!(LIGHT, SYSTEMD_NEEDS, DEPLOY_NEEDS);
    let host = deploying_host();
    let key = host.sh("cat /srv/anna/.ssh/id_ed25519.pub");
    deploy(&host, &member_with_keys(key.trim())).expect_code(0);
    // The check adds the key in place, and then as a new file of root. It passes once mgmt has removed both.
    host.write(
        "/run/add-back",
        "cd ~bela/.ssh; removed() { while grep -q ssh- authorized_keys; do sleep 0.1; done; }
        cat /srv/anna/.ssh/id_ed25519.pub >>authorized_keys; removed
        cp /srv/anna/.ssh/id_ed25519.pub new; mv new authorized_keys; removed; touch /run/removed",
    );
    let checks =
        "deploy: {site: prod, soak: 1, checks: [{cmd: 'test -e /run/removed || sh /run/add-back', before: false}]}";
    let user = "{name: bela, exact_keys: true, authorized_keys: []}";
    host.write("/srv/site/graph.yaml", &format!("prune: shop\n{checks}\nresources: {{user: [{user}]}}"));
    host.deploy_site("").shows(0, &["All hosts run version 2"]);
    assert_eq!(host.sh("ls /run/removed; cat ~bela/.ssh/authorized_keys"), "/run/removed\n");
}

#[test]
fn a_deployed_rollback_keeps_access_that_is_older_than_mgmt() {
    needs!(LIGHT, SYSTEMD_NEEDS, DEPLOY_NEEDS);
    let host = deploying_host();
    host.sh("useradd -m -G adm bela");
    let motd = "  file: [{path: /etc/motd, content: new}]\n";
    deploy(&host, &format!("{motd}prune: shop\n")).expect_code(0);
    deploy(&host, &format!("{motd}{}prune: shop\n", MEMBER.replace("}]", ", append: true}]"))).expect_code(0);
    let rollback = host.sh("HOME=/srv/anna mgmt deploy rollback 1 --yes 2>&1");
    assert!(!rollback.contains("would be removed"), "{rollback}");
    assert_eq!(host.sh(ACCESS), "bela adm expires=\n");
}
