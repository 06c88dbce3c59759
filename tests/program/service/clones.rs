//! An enrolled host whose disk starts under another machine id.

use mgmt_testkit::process::{MACHINE_ROOT, TestProcess};

use crate::site::{SiteDirectory, assert_has, site};

/// As 0.2.0 enrolled it: without a saved machine id.
const ENROLLED: &str = "resources: {file: [{path: who, content: '{{ host }}'}]}
== agent.d/00-enroll.yaml
hostname: web1";

fn boot(host: &SiteDirectory, machine_id: &str, options: &str) -> TestProcess {
    host.write("machine/etc/machine-id", machine_id);
    host.write("who", "nobody");
    let mut command = host.command(format!("agent --config . --graph graph.yaml {options}").split_whitespace());
    TestProcess::spawn_logged(command.env(MACHINE_ROOT, host.path("machine")))
}

fn assert_runs_as_web1(host: &SiteDirectory, machine_id: &str, options: &str) {
    let agent = boot(host, machine_id, options);
    host.wait_for_file("who", "web1");
    host.wait_for_output("members", "web1");
    assert_eq!(agent.stop(), 0);
}

#[test]
fn a_new_machine_id_is_critical_and_changes_nothing_until_the_move_is_accepted() {
    let host = site(ENROLLED);
    host.ok("cluster init --hostname web1");
    assert_runs_as_web1(&host, "old", "");
    let checksums = || host.shell("find state/web1 state/.name state/.enrolled agent.d -type f | sort | xargs cksum");
    let (before, accept) = (checksums(), format!("echo web1 >{}", host.path("state/.enrolled").display()));

    let clone = boot(&host, "new", "");
    host.wait_for_output("status --check", "web1 was enrolled under a different machine id");
    assert_has(&host.ends(2, "status --check").out, &["CRITICAL", &accept]);
    assert_eq!(clone.stop(), 0);
    assert_eq!((checksums(), &*host.read("who")), (before, "nobody"));

    assert_runs_as_web1(&host, "new", "--hostname web1");
    assert_runs_as_web1(&host, "", "");
    assert_eq!(host.read("state/.enrolled"), "web1\nold\n");

    host.shell(&accept);
    assert_runs_as_web1(&host, "new", "");
    assert_eq!(host.read("state/.enrolled"), "web1\nnew\n");
}
