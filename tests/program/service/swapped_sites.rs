//! A site that is replaced by hand: the old graph never installs the files of the new one.

use mgmt_testkit::process::TestProcess;

use super::handover::host_with;
use crate::site::{SiteDirectory, assert_has};

/// The agent runs `one` as `live`. The graph in `two` has a check, which its source fails.
fn running_one() -> (SiteDirectory, TestProcess) {
    let (host, agent) = host_with(
        "== etc/agent.yaml
graph: ../live
== live/graph.yaml
resources: {file: [{path: OUT/app, source: app.conf}, {path: OUT/same, source: same}]}
== live/app.conf
good
== live/same
same
== two/graph.yaml
resources: {file: [{path: OUT/app, source: app.conf, check: 'grep -q good %'}, {path: OUT/same, source: same}]}
== two/app.conf
broken
== two/same
same",
    );
    host.wait_for_file("out/app", "good\n");
    (host, agent)
}

#[test]
fn the_new_check_judges_the_new_source() {
    for swap in ["mv live old; mv two live", "mv two/graph.yaml two/app.conf live/"] {
        let (host, agent) = running_one();
        host.shell(swap);
        agent.wait_for_log("failed: the check", 1);
        assert_eq!(host.read("out/app"), "good\n", "{swap}");
    }
}

#[test]
fn an_invalid_graph_holds_only_the_sources_that_changed_with_it() {
    let (host, _agent) = running_one();
    host.shell("echo 'resources: [' >two/graph.yaml; mv live old; mv two live");
    host.wait_for_output("status", "the edited graph to load");
    host.shell("rm out/same");
    host.wait_for_file("out/same", "same\n");
    assert_eq!(host.read("out/app"), "good\n");

    // With the old graph on disk, the source is an ordinary edit.
    host.shell("cp old/graph.yaml live/");
    host.wait_for_file("out/app", "broken\n");
    host.write("live/app.conf", "edited\n");
    host.wait_for_file("out/app", "edited\n");
    host.wait_until_idle();
    assert_has(&host.ok("status --check"), &["OK"]);
}
