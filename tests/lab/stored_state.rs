//! The agents that earlier releases stored repair their files and go back to an earlier version. Their paths and ports
//! are fixed, so they get a /tmp and a network of their own. tests/program/stored_state.rs checks the rest of what they
//! stored.

#[path = "../program/stored_state/archives.rs"]
mod archives;
mod disks;
mod output;
mod remnants;

use std::fs;
use std::path::{Path, PathBuf};

use mgmt_testkit::host_process::{HostProcesses, HostRecipe};
use mgmt_testkit::process::copy_program;
use mgmt_testkit::wait::{WAIT_MAX, wait_within};
use serde_json::Value;
use tempfile::TempDir;

use crate::etcd::endpoint::when_available;
use crate::tools::network::{LabNetwork, NETWORK_NEEDS};
use crate::tools::slots::LIGHT;
use archives::SiteMesh;

/// Mounts `$0` on /tmp, and runs the copy of the program in it, because the original may be below /tmp.
const WITH_OWN_TMP: &str = r#"mount --bind "$0" /tmp && shift && exec /tmp/mgmt "$@""#;
/// Files that come from a signed label, a script kind and an export.
const FILES_SINCE_FORMAT_3: [(&str, &str); 3] =
    [("b/gold", "gold\n"), ("c/note", "two\n"), ("d/collected/c", "from c\n")];
const PAUSED_EDIT: &str = "edited during the pause\n";

/// Removes the resources that a stored graph marks for removal.
fn remove_marked_resources(graph: &Path) {
    let text = fs::read_to_string(graph).unwrap();
    fs::write(graph, String::from_iter(text.split_inclusive('\n').filter(|line| !line.contains("# leaves")))).unwrap();
}

/// The four agents of a stored mesh, all on host 1 of the network.
struct RunningSiteMesh {
    hosts: HostProcesses,
    network: LabNetwork,
    mesh: SiteMesh,
    /// Runs the binary with the network and the /tmp of the agents.
    launcher: Vec<String>,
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
        let mut running = Self { hosts: HostProcesses::default(), network, mesh, launcher, _directory: directory };

        let mut wanted = vec![("d/web".to_owned(), "web\n".to_owned())];
        wanted.extend(more.iter().map(|&(path, text)| (path.to_owned(), text.to_owned())));
        for host in ["a", "b", "c", "d"] {
            wanted.push((format!("{host}/greeting"), format!("two from {host}\n")));
            wanted.push((format!("{host}/password"), "golden-secret\n".to_owned()));
        }
        wanted.iter().for_each(|(path, _)| fs::remove_file(running.file(path)).unwrap());
        fs::write(running.file("a/peers"), PAUSED_EDIT).unwrap();

        for mut agent in running.mesh.agents.clone() {
            agent.launcher.clone_from(&running.launcher);
            running.hosts.start(agent);
        }
        running.hosts.wait_until_formed(3, 1);
        wanted.iter().for_each(|(path, text)| running.wait_for_file(path, text));
        running
    }

    fn file(&self, path: &str) -> PathBuf {
        self.mesh.root.join("files").join(path)
    }

    /// The path by which the agents know a member of the archive.
    fn stored_path(&self, path: &str) -> String {
        format!("/tmp/{}/{path}", self.mesh.root.file_name().unwrap().display())
    }

    fn wait_for_file(&mut self, path: &str, text: &str) {
        let waited = wait_within(WAIT_MAX, || fs::read_to_string(self.file(path)).is_ok_and(|found| found == text));
        assert!(waited.is_some(), "{path} is not {text:?}\n{}", self.hosts.describe());
    }

    fn check_etcd_key(&self, created: i64) {
        let key = when_available(&self.network, 1, |api| api.get("/etcd/k")).kvs.remove(0);
        assert_eq!(key.value, [0, 0xff, 0].as_slice());
        assert_eq!((key.create_revision, key.mod_revision, key.version), (created, created + 1, 2));
    }

    fn check_large_value(&self) {
        let large = when_available(&self.network, 1, |api| api.get([0xff, 0, 1])).kvs.remove(0);
        assert!(large.value == vec![b'x'; 1_200_000], "the large value differs, and has {} bytes", large.value.len());
    }

    /// An application wrote this file into a directory of version 3, before that version was rolled back.
    fn check_application_data(&self) {
        assert_eq!(fs::read_to_string(self.file("b/data/upload")).unwrap(), "precious\n");
    }

    /// Removes three resources from the graph of the host without a mesh, and returns that host.
    fn check_ledger_and_unfinished_command(&self) -> HostRecipe {
        let solo = self.mesh.root.join("solo");
        remove_marked_resources(&solo.join("site/graph.yaml"));
        let host = HostRecipe { launcher: self.launcher.clone(), ..HostRecipe::new(&solo.join("p"), "solo") };

        // The file that the command `creates` exists, so only the stored failure makes it run again.
        host.run_command(["apply", &self.stored_path("solo/site")]).shows(1, &["exec[half]"]);
        assert!(!solo.join("files/made").exists());
        assert_eq!(fs::read_to_string(solo.join("files/found")).unwrap(), "found\n");
        assert_eq!(fs::read_to_string(solo.join("files/conf")).unwrap(), "foreign\nstays\n");
        host
    }

    /// Starts the agent without a mesh, which got its site from `apply --agent`, and gives it a new version.
    ///
    /// `drift_pid` is the process that its history blames for a drift. `versions` are the results of its applies.
    fn check_agent_with_copied_site(&self, drift_pid: u32, versions: &[&str]) {
        let root = self.mesh.root.join("handed");
        let mut host = HostRecipe::new(&root.join("p"), "handed");
        host.launcher.clone_from(&self.launcher);
        host.run_command = "agent".to_owned();
        host.args = vec!["--config".to_owned(), self.stored_path("handed/etc/agent.yaml")];
        // The stored history is older than the default retention.
        fs::write(root.join("etc/agent.yaml"), "history: {days: 36500}\n").unwrap();
        fs::remove_file(root.join("files/stays")).unwrap();
        let mut agents = HostProcesses::default();
        let is_repaired = || fs::read_to_string(root.join("files/stays")).is_ok_and(|text| text == "copied\n");
        agents.start(host.clone()).process().wait_until("the stored site is enforced", is_repaired);
        host.run_command(["who", &self.stored_path("handed/files/stays"), "--json"])
            .shows(0, &[&format!(r#""pid": {drift_pid}"#)]);
        let listed = host.run_command(["rollback", "--list", "--json"]).expect_code(0).out;
        let listed: Value = serde_json::from_str(&listed).unwrap();
        let results: Vec<_> = listed["versions"].as_array().unwrap().iter().map(|it| it["result"].clone()).collect();
        assert_eq!(results, versions);

        remove_marked_resources(&root.join("site/graph.yaml"));
        host.run_command(["apply", &self.stored_path("handed/site"), "--agent", "--yes"]).expect_code(0);
        assert!(!root.join("files/made").exists());
        host.run_command(["rollback", "--yes"]).expect_code(0);
        assert!(root.join("files/made").exists(), "the stored site is kept");
    }

    /// An application wrote a file into the directory of an `archive` resource.
    fn check_file_in_archive(&self) {
        let read = |name| fs::read_to_string(self.mesh.root.join("handed/files/app").join(name)).unwrap();
        assert_eq!(["app", "upload"].map(read), ["v1\n", "upload\n"]);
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
fn agents_of_format_3_repair_their_files_and_roll_back() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut running = RunningSiteMesh::start_and_repair(3, &FILES_SINCE_FORMAT_3);
    running.check_etcd_key(156);
    running.check_rollback();
    running.check_application_data();
}

#[test]
fn agents_of_format_4_repair_their_files_prune_and_roll_back() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut running = RunningSiteMesh::start_and_repair(4, &FILES_SINCE_FORMAT_3);
    running.check_etcd_key(162);
    running.check_large_value();
    running.check_ledger_and_unfinished_command();
    running.check_rollback();
    running.check_application_data();
}

#[test]
fn agents_of_format_5_repair_their_files_prune_and_roll_back() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut running = RunningSiteMesh::start_and_repair(5, &FILES_SINCE_FORMAT_3);
    running.check_etcd_key(158);
    running.check_large_value();
    running.check_ledger_and_unfinished_command();
    running.check_agent_with_copied_site(548, &[]);
    running.check_rollback();
    running.check_application_data();
}

#[test]
fn agents_of_format_6_repair_their_files_prune_answer_as_before_and_roll_back() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut running = RunningSiteMesh::start_and_repair(6, &FILES_SINCE_FORMAT_3);
    running.check_etcd_key(155);
    running.check_large_value();
    let solo = running.check_ledger_and_unfinished_command();
    running.check_agent_with_copied_site(579, &["verified", "verified", "rolled-back"]);
    running.check_file_in_archive();
    output::check_fields(&running.mesh.agents[0], &solo);
    running.check_rollback();
    running.check_application_data();
}
