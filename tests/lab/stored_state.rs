//! The agents that release 3a043d3b stored repair their files and go back to an earlier version. Their site writes to a
//! fixed path, so they need a /tmp of their own. tests/program/stored_state.rs checks the rest of what they stored.

#[path = "../program/stored_state/archives.rs"]
mod archives;

use std::fs;

use crate::tools::slots::LIGHT;
use archives::{SITE_FILES, SiteMesh, reserve_addresses};
use mgmt_testkit::host_process::HostProcesses;
use mgmt_testkit::process::copy_program;
use mgmt_testkit::wait::{WAIT_MAX, wait_within};

/// Mounts `$0` on /tmp, and runs the copy of the program in it, because the original may be below /tmp.
const WITH_OWN_TMP: &str = r#"mount --bind "$0" /tmp && shift && exec /tmp/mgmt "$@""#;

#[test]
fn stored_agents_repair_their_files_and_roll_back() {
    needs!(LIGHT);
    let directory = tempfile::tempdir_in("/var/tmp").unwrap();
    let mesh = SiteMesh::unpack(directory.path());
    let files = directory.path().join(SITE_FILES.strip_prefix("/tmp/").unwrap());
    let mut wanted = vec![("d/web".to_owned(), "web\n".to_owned())];
    for host in ["a", "b", "c", "d"] {
        wanted.push((format!("{host}/greeting"), format!("two from {host}\n")));
        wanted.push((format!("{host}/password"), "golden-secret\n".to_owned()));
    }
    wanted.iter().for_each(|(path, _)| fs::remove_file(files.join(path)).unwrap());
    fs::write(files.join("a/peers"), "edited during the pause\n").unwrap();

    copy_program(&directory.path().join("mgmt"));
    let launcher = ["unshare", "--mount", "sh", "-c", WITH_OWN_TMP, directory.path().to_str().unwrap()];
    let _addresses = reserve_addresses(&mesh.agents);
    let mut hosts = HostProcesses::default();
    for agent in &mesh.agents {
        hosts.start(agent.clone().with_launcher(&launcher));
    }
    hosts.wait_until_formed(3, 1);
    let mut wait_for_file = |path: &str, text: &str| {
        let waited = wait_within(WAIT_MAX, || fs::read_to_string(files.join(path)).is_ok_and(|found| found == text));
        assert!(waited.is_some(), "{path} is not {text:?}\n{}", hosts.describe());
    };
    wanted.iter().for_each(|(path, text)| wait_for_file(path, text));

    let a = &mesh.agents[0];
    let key = mesh.root.join("operator");
    let key = key.to_str().unwrap();
    // The stored list of keys ends after a year.
    a.run_command(["deploy", "keys", "renew", "-i", key]).expect_code(0);
    a.run_command(["deploy", "rollback", "1", "--yes", "--soak", "1s", "-i", key]).expect_code(0);
    for host in ["b", "c", "d"] {
        wait_for_file(&format!("{host}/greeting"), &format!("one from {host}\n"));
    }
    assert_eq!(fs::read_to_string(files.join("a/peers")).unwrap(), "edited during the pause\n");
}
