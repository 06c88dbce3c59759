//! The changes that mgmt 0.4.0 held after an upgrade apply at the first start, and reboot nothing.

use mgmt_host::safety::removals::RemovalGuard;

use super::archives;
use crate::site::{SiteDirectory, assert_has, site};

const HOST: &str = "--prefix p --hostname web1";
const LIST_STATE: &str = "find p -type f | sort | xargs sha256sum";

fn host_with_holds() -> SiteDirectory {
    let host = site("");
    archives::unpack("upgrade-hold-v6.tar.xz", &host.path(""));
    // Only the stored list of resources keeps the reboot, whose check needs systemd.
    host.edit("graph.yaml", "  reboot:\n  - {name: host}\n", "");
    host
}

fn held(host: &SiteDirectory) -> Vec<String> {
    let guard = RemovalGuard::in_directory(&host.path("p/web1"));
    let records = guard.held().unwrap().into_iter().chain(guard.all_accepted().unwrap());
    records.map(|change| change.resource).collect()
}

#[test]
fn the_first_start_applies_what_the_plan_shows_and_pauses_reboots() {
    let host = host_with_holds();
    let before = host.shell(LIST_STATE);
    let plan = host.mgmt(format!("plan . {HOST}").split(' ')).out;
    assert_has(&plan, &["file[ssl]", "line[held]", "line[confirmed]"]);
    assert_eq!(host.shell(LIST_STATE), before);

    host.ends(1, &format!("run . --no-network --converged-timeout 0 {HOST}"));
    assert_eq!(host.read("ssl"), "off");
    assert_eq!(host.read("held.conf"), "k=1\n[b]\nk=1\n");
    assert_eq!(host.read("confirmed.conf"), "k=1\n[b]\nk=1\n");
    assert_eq!(host.shell("ls uploads | xargs"), "a b c\n");
    assert_eq!(held(&host), ["file[uploads/]"]);
    assert!(!host.shell("ls p/web1").contains("upgrade"));
    assert_has(&host.read("p/web1/pauses"), &["reboot[host]", "the upgrade of mgmt"]);
    // Without these fields, 0.4.0 would start another hold.
    assert!(host.read("p/web1/resources").starts_with(r#"{"rules":"current","kind_rules":3,"#));

    host.ok(&format!("resume --yes {HOST}"));
    host.ends(1, &format!("run . --no-network --converged-timeout 0 {HOST}"));
    assert_eq!(host.read("p/web1/pauses").trim(), "");
}

#[test]
fn a_dry_run_keeps_the_holds() {
    let host = host_with_holds();
    host.mgmt(format!("run . --noop --no-network --converged-timeout 0 {HOST}").split(' ')).expect_text("file[ssl]");
    assert_eq!(held(&host).len(), 5);
    assert_eq!(host.read("ssl"), "on");
}

#[test]
fn confirmed_changes_pause_nothing() {
    let host = host_with_holds();
    host.shell("for file in p/web1/held/*.held; do cp $file ${file%.held}.accepted; done");
    host.ends(1, &format!("run . --no-network --converged-timeout 0 {HOST}"));
    assert_eq!(host.read("ssl"), "off");
    assert!(!host.path("p/web1/pauses").exists());
}
