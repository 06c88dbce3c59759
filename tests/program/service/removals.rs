//! The limit on removals.

use mgmt_testkit::wait::wait_until;

use crate::site::{assert_has, site};

const PURGING: &str = "
resources:
  file:
  - {name: site, path: site/, source: source/, recurse: true, purge: true}
  - {path: later, content: x, after: ['file[site]']}
== source/index";

#[test]
fn more_than_twenty_wait_and_consent_covers_only_the_shown_list() {
    let host = site(PURGING);
    host.shell("mkdir -p site/old; cp source/index site; cd site/old; touch $(seq 21)");
    let agent = host.service();
    assert_has(&host.ok("status"), &["not converged", "would remove 21 files", "mgmt confirm 'file[site]'"]);
    assert_eq!((host.count("site/old"), &*host.read("later")), (21, "x"));
    host.ends(2, "status --check");
    host.ends(1, "resume file[site]");
    assert_eq!(agent.stop(), 0);
    assert_has(&host.ok("resume file[site] --accept"), &["site/old/21", "the next run"]);
    host.write("site/old/unseen", "");
    let _agent = host.service();
    assert_eq!(host.count("site/old"), 22);
    host.ok("resume file[site] --accept");
    wait_until("they are removed", || host.count("site") == 1);
    host.wait_until_idle();
    host.shell("mkdir old; (cd old; touch $(seq 21)); mv old site");
    host.wait_for_output("status", "would remove 21");
    host.shell("rm site/old/1");
    wait_until("twenty are removed", || host.count("site") == 1);
}

#[test]
fn a_release_is_no_removal_and_the_limit_can_be_set() {
    let host = site(PURGING);
    host.shell("mkdir site; (cd site; touch $(seq 200)); cd source; touch $(seq 201 400)");
    host.service().stop();
    assert_eq!((host.count("site"), host.path("site/1").exists()), (201, false));
    host.shell("rm source/2*");
    assert_has(&host.ends(1, "apply graph.yaml").out, &["would remove 99 files", "mgmt confirm 'file[site]'"]);
    assert_eq!(host.count("site"), 201);
    host.ok("confirm file[site] --yes");
    host.ok("apply graph.yaml");
    host.shell("rm source/400");
    host.edit("graph.yaml", "purge: true", "purge: true, meta: {removals: 0}");
    assert_has(&host.ends(1, "apply graph.yaml").out, &["1 held"]);
    host.shell("rm source/3*");
    host.edit("graph.yaml", "removals: 0", "removals: .inf");
    host.service().stop();
    assert_eq!(host.count("site"), 1);
}

#[test]
fn a_source_that_became_empty_holds_every_run() {
    let host = site(PURGING);
    host.ok("apply graph.yaml");
    host.shell("rm source/index; head -c 2000000 /dev/zero >site/large");
    assert_has(&host.ok("plan graph.yaml"), &["needs confirmation", "is empty (not mounted?)"]);
    host.ends(1, "apply graph.yaml");
    host.ends(1, "run --converged-timeout 0 graph.yaml");
    assert_eq!(host.count("site"), 2);
    host.ok("resume --accept");
    host.ok("apply graph.yaml");
    // From now on the source is known to be empty.
    host.write("site/foreign", "");
    host.ok("apply graph.yaml");
    assert_eq!(host.count("site"), 0);
}
