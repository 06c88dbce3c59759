//! Which replaced and removed files get a backup, and when a repair waits for a confirmation instead.

use crate::site::{SiteDirectory, assert_has, site};

const WRITE_LARGE: &str = "head -c 2000000 /dev/urandom >";

fn backups(host: &SiteDirectory, path: &str) -> usize {
    host.ok(&format!("undo {path} --list")).matches(" bytes ").count()
}

#[test]
fn a_large_file_gets_a_backup_unless_mgmt_wrote_it() {
    let host =
        site("resources: {file: [{path: to/copy, source: from/a}, {path: to/tree/, source: from/, recurse: true}]}");
    host.shell(&format!("mkdir from to; {WRITE_LARGE}from/a"));
    host.ok("apply .");
    host.shell(&format!("{WRITE_LARGE}from/a"));
    host.ok("apply .");
    assert_eq!(backups(&host, "to"), 0);
    host.shell("echo edit | tee -a to/copy >>to/tree/a; cp to/copy edited");
    host.ok("apply .");
    host.ok("undo to/copy --yes");
    host.ok("undo to/tree --yes");
    host.shell("cmp edited to/copy; cmp edited to/tree/a");
}

#[test]
fn a_backup_does_not_follow_another_hard_link() {
    let host = site("resources: {file: [{path: a, content: x}]}");
    host.shell(&format!("{WRITE_LARGE}a; ln a other; cp a before"));
    host.ok("apply .");
    host.write("other", "");
    host.ok("undo a --yes");
    host.shell("cmp a before");
}

#[test]
fn a_sensitive_file_gets_no_backup_and_is_not_held() {
    let host = site("resources: {file: [{path: a, content: x, sensitive: true}]}");
    host.shell(&format!("{WRITE_LARGE}a"));
    host.ok("apply .");
    assert_eq!((backups(&host, "a"), &*host.read("a")), (0, "x"));
}

#[test]
fn an_archive_keeps_no_copy_of_a_sensitive_file_in_its_directory() {
    let host = site(
        "resources:
  archive: [{path: app, source: app.tar}]
  file: [{path: app/key, content: hunter-4711, sensitive: true}]",
    );
    for version in [1, 2] {
        host.shell(&format!("echo {version} >member; tar cf app.tar member"));
        host.ok("apply .");
    }
    assert_eq!(host.read("app/member") + &host.read("app/key"), "2\nhunter-4711");
    assert_eq!(host.shell("grep -rl hunter-4711 state || true"), "");
}

#[test]
fn without_undo_a_loss_needs_confirmation_unless_it_is_declared_or_revokes_access() {
    let host = site(
        "resources:
  file:
  - {name: large, path: large, content: x}
  - {name: purge, path: purged/, recurse: true, purge: true}
  - {path: gone, state: absent}
  - {path: authorized_keys, content: ''}
== agent.d/undo.yaml
undo: {versions: 0}",
    );
    host.shell(&format!(
        "mkdir purged; touch purged/a; for file in large gone authorized_keys; do {WRITE_LARGE}$file; done"
    ));
    let _agent = host.service();
    assert_has(&host.ok("status"), &["undo is disabled", "mgmt confirm 'file[large]'", "mgmt confirm 'file[purge]'"]);
    assert!(host.path("purged/a").exists() && host.path("large").metadata().unwrap().len() > 1);
    assert!(!host.path("gone").exists() && host.read("authorized_keys").is_empty());
    host.ok("confirm file[large] --yes");
    host.wait_for_file("large", "x");
}
