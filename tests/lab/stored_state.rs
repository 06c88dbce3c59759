//! The agents that earlier releases stored repair their files and go back to an earlier version. Their paths and ports
//! are fixed, so they get a /tmp and a network of their own. tests/program/stored_state.rs checks the rest of what they
//! stored.

#[path = "../program/stored_state/archives.rs"]
mod archives;
mod output;

use std::fs;
use std::path::PathBuf;

use mgmt_testkit::host_process::HostProcesses;
use mgmt_testkit::process::copy_program;
use mgmt_testkit::wait::{WAIT_MAX, wait_within};
use tempfile::TempDir;

use crate::etcd::endpoint::when_available;
use crate::tools::network::{LabNetwork, NETWORK_NEEDS};
use crate::tools::slots::LIGHT;
use archives::SiteMesh;

/// Mounts `$0` on /tmp, and runs the copy of the program in it, because the original may be below /tmp.
const WITH_OWN_TMP: &str = r#"mount --bind "$0" /tmp && shift && exec /tmp/mgmt "$@""#;
const PAUSED_EDIT: &str = "edited during the pause\n";

/// The four agents of a stored mesh, all on host 1 of the network.
struct RunningSiteMesh {
    hosts: HostProcesses,
    network: LabNetwork,
    mesh: SiteMesh,
    _directory: TempDir,
}

impl RunningSiteMesh {
    /// Removes the files that all stored sites have, and `more`. Starts the agents, and waits until the files are back.
    fn start_and_repair(format_version: u32, more: &[(&str, &str)]) -> Self {
        let directory = tempfile::tempdir_in("/var/tmp").unwrap();
        let (mesh, network) = (SiteMesh::unpack(format_version, directory.path()), LabNetwork::new(1));
        copy_program(&directory.path().join("mgmt"));
        let own_tmp = ["unshare", "--mount", "sh", "-c", WITH_OWN_TMP, directory.path().to_str().unwrap()];
        let launcher = [network.launcher(1), own_tmp.map(str::to_owned).into()].concat();
        let mut running = Self { hosts: HostProcesses::default(), network, mesh, _directory: directory };

        let mut wanted = vec![("d/web".to_owned(), "web\n".to_owned())];
        wanted.extend(more.iter().map(|&(path, text)| (path.to_owned(), text.to_owned())));
        for host in ["a", "b", "c", "d"] {
            wanted.push((format!("{host}/greeting"), format!("two from {host}\n")));
            wanted.push((format!("{host}/password"), "golden-secret\n".to_owned()));
        }
        wanted.iter().for_each(|(path, _)| fs::remove_file(running.file(path)).unwrap());
        fs::write(running.file("a/peers"), PAUSED_EDIT).unwrap();

        for mut agent in running.mesh.agents.clone() {
            agent.launcher.clone_from(&launcher);
            running.hosts.start(agent);
        }
        running.hosts.wait_until_formed(3, 1);
        wanted.iter().for_each(|(path, text)| running.wait_for_file(path, text));
        running
    }

    fn file(&self, path: &str) -> PathBuf {
        self.mesh.root.join("files").join(path)
    }

    fn wait_for_file(&mut self, path: &str, text: &str) {
        let waited = wait_within(WAIT_MAX, || fs::read_to_string(self.file(path)).is_ok_and(|found| found == text));
        assert!(waited.is_some(), "{path} is not {text:?}\n{}", self.hosts.describe());
    }

    fn check_rollback(&mut self) {
        let a = &self.mesh.agents[0];
        let key = self.mesh.root.join("operator");
        let key = key.to_str().unwrap();
        // The stored list of keys ends after a year.
        a.run_command(["deploy", "keys", "renew", "-i", key]).expect_code(0);
        a.run_command(["deploy", "rollback", "1", "--yes", "--soak", "1s", "-i", key]).expect_code(0);
        for host in ["b", "c", "d"] {
            self.wait_for_file(&format!("{host}/greeting"), &format!("one from {host}\n"));
        }
        assert_eq!(fs::read_to_string(self.file("a/peers")).unwrap(), PAUSED_EDIT);
    }
}

#[test]
fn agents_of_format_2_repair_their_files_and_roll_back() {
    needs!(LIGHT, NETWORK_NEEDS);
    RunningSiteMesh::start_and_repair(2, &[]).check_rollback();
}

#[test]
fn agents_of_format_3_repair_their_files_answer_as_before_and_roll_back() {
    needs!(LIGHT, NETWORK_NEEDS);
    // They come from a signed label, a script kind and an export.
    let files = [("b/gold", "gold\n"), ("c/note", "two\n"), ("d/collected/c", "from c\n")];
    let mut running = RunningSiteMesh::start_and_repair(3, &files);
    let key = when_available(&running.network, 1, |api| api.get("/etcd/k")).kvs.remove(0);
    assert_eq!(key.value, [0, 0xff, 0].as_slice());
    assert_eq!((key.create_revision, key.mod_revision, key.version), (156, 157, 2));
    output::check_fields_and_metrics(&running.mesh.agents[0]);
    running.check_rollback();
    // A program wrote this into a directory of version 3, before that version went back.
    assert_eq!(fs::read_to_string(running.file("b/data/upload")).unwrap(), "precious\n");
}
