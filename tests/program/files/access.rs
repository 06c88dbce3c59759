//! Who may read a file with a secret, the copy of a private source, and a file that is recreated.

use mgmt_testkit::wait::wait_until;

use super::{assert_converged, modes};
use crate::site::{SiteDirectory, assert_has, site};

/// The secret is the text of the private file `key`.
fn site_with_secret(resources: &str) -> SiteDirectory {
    let host = site(&format!("resources:\n  {resources}\n== key\nhunter-4711"));
    host.shell("chmod 600 key");
    host
}

const WHOLE: &str = r#"file: [{path: conf, content: "key={{ file('key') }}\n"}]"#;
const PART: &str = r#"line: [{name: key, path: conf, line: "key={{ file('key') }}", match: ^key=, create: true}]"#;
const COPY: &str = "file: [{path: conf, source: key}]";

#[test]
fn a_new_file_with_a_secret_is_private() {
    let empty_file = format!("{PART}\n  file: [{{path: conf, state: exists}}]");
    let with_group = WHOLE.replace("conf,", &format!("conf, group: '{}',", rustix::process::getegid().as_raw()));
    let declared = format!("{PART}\n  file: [{{path: conf, state: exists, mode: '0644'}}]");
    for (resources, mode) in
        [(WHOLE, "600"), (PART, "600"), (&empty_file, "600"), (&with_group, "640"), (&declared, "644")]
    {
        let host = site_with_secret(resources);
        host.ok("apply .");
        assert_eq!(modes(&host, "conf"), mode, "{resources}");
        assert_converged(&host);
    }
}

#[test]
fn a_file_that_waits_for_a_generated_password_is_created_private() {
    let host = site(
        r#"resources:
  password: [{path: ./password}]
  ini:
  - {name: user, path: conf, key: user, value: shop, create: true}
  - {name: password, path: conf, key: password, value: "{{ file('password') }}", create: true}"#,
    );
    host.ok("apply .");
    assert!(host.read("conf").contains(&host.read("password")));
    assert_eq!(modes(&host, "conf"), "600");
}

#[test]
fn a_plan_hides_a_file_in_a_directory_that_is_or_will_be_closed() {
    let host = site("resources: {file: [{path: d/, state: exists, mode: '0700'}, {path: d/a, content: hunter}]}");
    for _ in 0..2 {
        let plan = host.ok("plan .");
        assert!(plan.contains("contents hidden") && !plan.contains("hunter"), "{plan}");
        host.shell("mkdir -p -m 700 d");
    }
}

#[test]
fn the_closed_directory_of_an_archive_stays_closed() {
    let host = site("resources: {archive: [{path: to, source: a.tar}]}\n== from/a");
    host.shell("chmod 666 from/a; tar -cf a.tar -C from .; mkdir -m 750 to");
    for _ in 0..2 {
        host.ok("apply .");
        assert_eq!(modes(&host, "to to/a"), "750 644");
        host.shell("rm -r to");
    }
}

#[test]
fn a_public_file_gets_no_secret_until_its_mode_is_declared() {
    for resources in [WHOLE, PART, COPY] {
        let host = site_with_secret(resources);
        host.write("conf", "port=1\n");
        assert_has(&host.ends(1, "apply .").out, &["all users can read it", "`mode`, such as '0600'"]);
        assert_eq!(host.read("conf"), "port=1\n");
        if resources == PART {
            host.edit("graph.yaml", "  line:", "  file: [{path: conf, mode: '0640'}]\n  line:");
        } else {
            host.edit("graph.yaml", "path: conf", "path: conf, mode: '0640'");
        }
        host.ok("apply .");
        assert!(host.read("conf").contains("hunter-4711") && modes(&host, "conf") == "640");
    }
}

#[test]
fn a_public_file_that_has_its_secret_is_a_warning_and_is_still_repaired() {
    for resources in [WHOLE, PART, COPY] {
        let host = site_with_secret(resources);
        let agent = host.service();
        host.shell("chmod 644 conf");
        host.wait_for_output("status --check", "WARNING");
        assert_has(&host.ok("status"), &["all users can read"]);
        host.write("conf", "key=edited\n");
        wait_until("it is repaired", || host.read("conf").contains("hunter-4711"));
        host.shell("chmod 600 conf");
        host.wait_for_output("status --check", "OK");
        host.shell("chmod 644 conf");
        host.wait_for_output("status --check", "WARNING");
        assert_eq!(agent.stop(), 0);
        host.write("key", "rotated-0815");
        assert_has(&host.ends(1, "apply .").out, &["all users can read it"]);
    }
}

#[test]
fn a_public_file_that_replaces_one_with_a_secret_becomes_private_again() {
    let host = site_with_secret(WHOLE);
    host.ok("apply .");
    host.shell("echo edited >new; chmod 644 new; mv new conf");
    host.ok("apply .");
    assert!(host.read("conf").contains("hunter-4711") && modes(&host, "conf") == "600");
}

#[test]
fn a_source_is_not_private_if_the_graph_is_no_more_readable() {
    let host = site_with_secret(COPY);
    host.write("conf", "old\n");
    host.shell("chmod 600 graph.yaml");
    assert_has(&host.ok("plan ."), &["+hunter-4711"]);
    host.ok("apply .");
}

#[test]
fn a_recreated_entry_gets_its_last_mode() {
    let host = site(
        "resources:
  file:
  - {path: a, content: x}
  - {path: d/, state: exists}
  - {path: tree/, source: from/, recurse: true}
  line: [{name: x, path: edited, line: x, create: true}]
== from/sub/member",
    );
    let _agent = host.service();
    let paths = "a d tree/sub tree/sub/member edited";
    host.shell("chmod 640 a tree/sub/member edited; chmod 2750 d tree/sub");
    wait_until("the modes are recorded", || host.shell("find state -name '*.access'").lines().count() == 5);
    host.shell("mkdir away; mv a d edited tree/sub away");
    wait_until("they are back", || paths.split(' ').all(|path| host.path(path).exists()));
    host.wait_until_idle();
    assert_eq!(modes(&host, paths), "640 2750 2750 640 640");
}

#[test]
fn a_private_source_is_not_exported() {
    let host = site_with_secret("file: [{name: '@@key', path: /tmp/key, source: key}]");
    let _agent = host.service();
    host.wait_for_output("status", "is private, and every host of the mesh could read it");
}
