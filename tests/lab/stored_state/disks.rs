//! A change that 0.4.0 opened is still finished or rolled back, and a host that it managed over SSH is still known.
//!
//! tests/golden/README.md describes the disks, and tests/golden/make-disks has the two versions of their site.

use std::fs;

use mgmt_testkit::repository_path;
use serde_json::{Value, json};

use crate::tools::requirements::Requirement;
use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost, scripts};

const DISK_NEEDS: &[Requirement] = &[Requirement::Loop, Requirement::Program("xz", "xz-utils")];

/// Whether the host has rebooted since the disk was stored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Boot {
    Same,
    Later,
}

/// A lab host with a stored disk. Its application runs, and mgmt does not.
struct StoredHost(SystemdHost);

impl StoredHost {
    fn boot(name: &str, boot: Boot) -> Self {
        Self::attach(SystemdHost::boot(), name, boot)
    }

    /// The host has sshd installed. `stored-host sshd` starts it.
    fn boot_with_sshd(name: &str, boot: Boot) -> Self {
        let host = SystemdHost::boot_with_traits(&[], &["openssh-server"]);
        host.sh("systemctl stop ssh");
        Self::attach(host, name, boot)
    }

    fn attach(host: SystemdHost, name: &str, boot: Boot) -> Self {
        let archive = repository_path("tests/golden").join(format!("disk-v6-{name}.tar.xz"));
        fs::copy(archive, host.path("/tmp/disk.tar.xz")).unwrap();
        fs::copy(scripts("stored-host"), host.path("/usr/local/bin/stored-host")).unwrap();
        host.sh("tar -C /tmp -xf /tmp/disk.tar.xz; stored-host attach /tmp/disk; systemctl start app");
        if boot == Boot::Same {
            host.sh("stored-host same-boot");
        }
        Self(host)
    }

    /// Lets the site's health check pass from now on.
    fn make_healthy(&self) {
        self.0.write("/run/healthy", "");
    }

    /// Runs the command that 0.4.0 wrote into the unit of a rescue timer, with the tested binary in place of 0.4.0's.
    fn run_rescue_unit(&self, name: &str) {
        let unit = self.0.read(&format!("/etc/systemd/system/{name}.service")).unwrap();
        let binary = unit.split('"').find(|word| word.starts_with("/var/lib/mgmt/")).unwrap();
        self.0.run(&["cp", "/usr/local/bin/mgmt", binary]);
        self.0.run(&["systemctl", "start", name]);
    }

    #[track_caller]
    fn json(&self, command: &str) -> Value {
        serde_json::from_str(&self.0.sh(&format!("mgmt {command} --json"))).unwrap()
    }

    /// Checks the files that the site manages, and the version that its application has loaded.
    #[track_caller]
    fn assert_version(&self, version: u32) {
        let files = self.0.sh("cd /srv/app; grep -r '' . | LC_ALL=C sort -s -t: -k1,1");
        let expected = format!(
            "./conf:version {version}\n./only-{version}:created by version {version}\n\
             ./shared:pre-existing\n./shared:added by version {version}\n"
        );
        assert_eq!(files, expected);
        self.0.wait_for("systemctl is-active --quiet app && cat /run/loaded", &format!("version {version}\n"));
    }

    /// Checks that the copy of the site in this directory is that of this version.
    #[track_caller]
    fn assert_site(&self, directory: &str, version: u32) {
        self.0.run(&["diff", &format!("/srv/site-{version}/graph.yaml"), &format!("{directory}/graph.yaml")]);
    }

    fn wait_until_rescue_timer_is_removed(&self) {
        self.0.wait_for("echo units: $(find /etc/systemd/system -name '*rescue*')", "units:\n");
    }

    #[track_caller]
    fn assert_kept(&self) {
        self.wait_until_rescue_timer_is_removed();
        self.assert_version(2);
        assert!(!self.0.path("/run/undone").exists(), "the `deploy.undo` command ran");
    }

    #[track_caller]
    fn assert_rolled_back(&self) {
        self.wait_until_rescue_timer_is_removed();
        self.assert_version(1);
        assert!(self.0.path("/run/undone").exists(), "the `deploy.undo` command did not run");
    }

    /// Runs a command on a site without resources. That prunes only what the ledger says that mgmt created.
    #[track_caller]
    fn assert_ledger_prunes(&self, command: &str) {
        self.0.write("/srv/empty/graph.yaml", "prune: golden\nresources: {noop: [{name: nothing}]}\n");
        self.0.sh(&format!("mgmt {command} /srv/empty --yes"));
        self.0.wait_for("echo $(ls /srv/app) $(cat /srv/app/shared).", "conf shared pre-existing.\n");
    }
}

mod over_ssh {
    use super::*;

    const SITE: &str = "/var/lib/mgmt/golden/ssh/site";
    const APPLY: &str = "apply --ssh golden --rollback --soak 1s";

    #[test]
    fn a_managed_host_has_no_changes_rolls_back_to_its_site_and_prunes() {
        needs!(LIGHT, SYSTEMD_NEEDS, DISK_NEEDS, REPOSITORY_NEEDS);
        let host = StoredHost::boot_with_sshd("ssh", Boot::Later);
        host.0.sh("stored-host sshd; mgmt plan /srv/site-2 --ssh golden --detailed-exitcode");

        host.0.sh("echo '  exec: [{name: fails, cmd: \"false\", after: [\"svc[app]\"]}]' >>/srv/site-1/graph.yaml");
        let failed = host.0.run_any(&["sh", "-c", &format!("mgmt {APPLY} /srv/site-1 --yes 2>&1")]);
        failed.shows(1, &["rolled back on golden"]);
        host.assert_version(2);
        host.assert_site(SITE, 2);
        host.assert_ledger_prunes(APPLY);
    }

    #[test]
    fn the_timer_rolls_back_an_open_change_after_a_reboot() {
        needs!(LIGHT, SYSTEMD_NEEDS, DISK_NEEDS, REPOSITORY_NEEDS);
        let host = StoredHost::boot_with_sshd("open-ssh", Boot::Later);
        host.assert_version(2);
        host.run_rescue_unit("mgmt-apply-rescue");
        host.0.wait_for("journalctl -u mgmt-apply-rescue", "rolled back: the host rebooted");
        host.assert_rolled_back();
        host.assert_site(SITE, 1);
        host.0.sh("stored-host sshd");
        host.assert_ledger_prunes(APPLY);
    }

    #[test]
    fn the_next_apply_rolls_back_an_open_change_first() {
        needs!(LIGHT, SYSTEMD_NEEDS, DISK_NEEDS, REPOSITORY_NEEDS);
        let host = StoredHost::boot_with_sshd("open-ssh", Boot::Same);
        host.make_healthy();
        // This site leaves the application alone, so only the rollback can bring its first version back.
        host.0.write("/srv/other/graph.yaml", "resources: {file: [{path: /srv/later, content: applied}]}\n");
        let output = host.0.sh(&format!("stored-host sshd; mgmt {APPLY} /srv/other --yes 2>&1"));
        assert!(output.contains("the apply was killed before the change was verified"), "{output}");
        host.assert_rolled_back();
        assert_eq!(host.0.read("/srv/later").as_deref(), Some("applied"));
    }
}

mod to_the_agent {
    use super::*;

    const SITE: &str = "/etc/mgmt/site";

    #[track_caller]
    fn assert_first_version_is_back(host: &StoredHost, reason: &str) {
        host.0.wait_for("mgmt status --local --json", reason);
        host.assert_rolled_back();
        host.assert_site(SITE, 1);
        let site = &host.json("status --local")["site"];
        assert_eq!((&site["version"], &site["result"]), (&json!(1), &json!("verified")));
        host.assert_ledger_prunes("apply --agent");
    }

    #[test]
    fn an_open_change_is_verified_and_kept_with_its_previous_site() {
        needs!(LIGHT, SYSTEMD_NEEDS, DISK_NEEDS);
        let host = StoredHost::boot("open-apply", Boot::Same);
        host.make_healthy();
        host.0.sh("systemctl start mgmt");
        host.assert_kept();
        host.assert_site(SITE, 2);
        let site = &host.json("status --local")["site"];
        assert_eq!((&site["version"], &site["result"]), (&json!(2), &json!("verified")));

        host.0.sh("mgmt rollback --yes");
        host.assert_version(1);
        host.assert_site(SITE, 1);
    }

    #[test]
    fn an_open_change_is_rolled_back_if_its_check_still_fails() {
        needs!(LIGHT, SYSTEMD_NEEDS, DISK_NEEDS);
        let host = StoredHost::boot("open-apply", Boot::Same);
        host.0.sh("systemctl start mgmt");
        assert_first_version_is_back(&host, "test -e /run/healthy");
    }

    #[test]
    fn an_open_change_is_rolled_back_after_a_reboot() {
        needs!(LIGHT, SYSTEMD_NEEDS, DISK_NEEDS);
        let host = StoredHost::boot("open-apply", Boot::Later);
        host.make_healthy();
        host.0.sh("systemctl start mgmt");
        assert_first_version_is_back(&host, "the host rebooted before the change was verified");
    }

    #[test]
    fn the_timer_rolls_back_an_open_change_and_starts_the_agent() {
        needs!(LIGHT, SYSTEMD_NEEDS, DISK_NEEDS);
        let host = StoredHost::boot("open-apply", Boot::Same);
        host.make_healthy();
        host.run_rescue_unit("mgmt-rescue");
        assert_first_version_is_back(&host, "the agent was not running");
    }
}

mod by_a_deploy {
    use super::*;

    #[track_caller]
    fn assert_deploy_ends(host: &StoredHost, state: &str, version: u32) {
        host.0.wait_for("mgmt deploy list | grep '^ *2 '", state);
        // A rollout stops as soon as a host begins its rollback. Removing the timer is the host's last step.
        host.wait_until_rescue_timer_is_removed();
        host.0.wait_until_right();
        assert_eq!(host.json("status --local")["deploy"]["runs"], version);
        host.assert_site("/var/lib/mgmt/golden/deploy/site", version);
    }

    #[test]
    fn an_open_change_is_verified_and_kept_and_a_lock_stays_held() {
        needs!(LIGHT, SYSTEMD_NEEDS, DISK_NEEDS);
        let host = StoredHost::boot("open-deploy", Boot::Same);
        host.make_healthy();
        host.0.sh("systemctl start mgmt");
        assert_deploy_ends(&host, "done", 2);
        host.assert_kept();

        let lock = ["mgmt", "lock", "--wait", "1s", "backup", "--", "true"];
        host.0.run_any(&lock).expect_code(75);
        host.0.sh("mgmt locks --break backup --force --yes");
        host.0.run(&["mgmt", "lock", "--wait", "10m", "backup", "--", "true"]);
    }

    #[test]
    fn an_open_change_is_rolled_back_if_its_check_still_fails_after_a_reboot() {
        needs!(LIGHT, SYSTEMD_NEEDS, DISK_NEEDS);
        let host = StoredHost::boot("open-deploy", Boot::Later);
        host.0.sh("systemctl start mgmt");
        assert_deploy_ends(&host, "stopped", 1);
        host.0.wait_for("mgmt deploy status", "test -e /run/healthy");
        host.assert_rolled_back();
    }

    #[test]
    fn the_timer_rolls_back_an_open_change_and_starts_the_agent() {
        needs!(LIGHT, SYSTEMD_NEEDS, DISK_NEEDS);
        let host = StoredHost::boot("open-deploy", Boot::Same);
        host.make_healthy();
        host.run_rescue_unit("mgmt-rescue");
        assert_deploy_ends(&host, "stopped", 1);
        host.0.wait_for("mgmt deploy status", "the agent did not start");
        host.assert_rolled_back();
    }
}
