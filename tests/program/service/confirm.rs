//! `mgmt confirm` for holds and remnants. The lab has the login test.

use mgmt_testkit::process::TestProcess;

use super::handover::{at_terminal, host_with};
use crate::site::{SiteDirectory, assert_has};

/// Two limits were exceeded: that of a purge, and that of pruning. A pre-existing file was dropped too.
fn host_with_held_removals() -> (SiteDirectory, TestProcess) {
    let (host, agent) = host_with(
        "== etc/agent.yaml
removals: 1
== work/graph.yaml
prune: web
resources:
  file:
  - {path: OUT/purged/, purge: true, recurse: true}
  - {path: OUT/stays, content: x}
  - {path: OUT/a, content: x}
  - {path: OUT/b, content: x}
  - {path: OUT/system.conf, content: x}",
    );
    host.shell("mkdir out/purged; touch out/purged/1 out/purged/2 out/purged/3; echo shipped >out/system.conf");
    assert_has(&host.ends(1, "apply work --agent --rollback").out, &["mgmt confirm", "(needs confirmation)"]);
    host.shell("sed -i '/out.[ab],/d; /system.conf/d' work/graph.yaml");
    host.ends(1, "apply work --agent");
    (host, agent)
}

fn files(host: &SiteDirectory) -> String {
    host.shell("cd out; find . -type f | LC_ALL=C sort | xargs").trim().to_owned()
}

#[test]
fn without_a_terminal_it_only_lists_and_yes_needs_an_item() {
    let (host, _agent) = host_with_held_removals();
    let before = files(&host);
    let out = host.ok("confirm");
    assert_has(&out, &["out/purged/1", "out/a]", "out/b]", "nothing was confirmed"]);
    assert!(!out.contains("system.conf"), "{out}");
    host.ends(64, "confirm --yes");
    // Unlike `mgmt prune`, not even its exact name deletes a pre-existing file.
    assert_has(&host.ends(1, &format!("confirm {} --yes", host.path("out/system.conf").display())).err, &["needs no"]);
    assert_eq!(files(&host), before);

    host.ok(&format!("confirm {} --yes", host.path("out/a").display()));
    host.ok("confirm out/purged --yes");
    mgmt_testkit::wait::wait_until("both are removed", || files(&host) == "./b ./stays ./system.conf");
}

#[mgmt_testkit::needs("script")]
#[test]
fn each_item_gets_a_question() {
    let (host, _agent) = host_with_held_removals();
    let mut terminal = at_terminal(&host, "confirm");
    terminal.wait_for("Remove them? [y/N] ").type_line("n").wait_for("Remove 2 remnants? [y/N] ").type_line("y");
    terminal.finish().shows(0, &["pruned: 2 of 2"]);
    assert_eq!(files(&host), "./purged/1 ./purged/2 ./purged/3 ./stays ./system.conf");

    at_terminal(&host, "confirm").wait_for("Remove them? [y/N] ").type_line("y").finish().expect_code(0);
    host.wait_for_output("status --check", "OK");
    assert_eq!(files(&host), "./stays ./system.conf");
    assert_has(&host.ok("confirm"), &["nothing needs confirmation"]);
}
