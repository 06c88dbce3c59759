//! Unchanged programs of others judge whether three masters can stand in for three etcd servers.
//!
//! `MGMT_ETCD_CONTROL=1` puts real etcd servers in the place of the agents. A test that fails then too is wrong itself.
//! Take the etcd of Debian 13 for that: on the one of Debian 12, kube-apiserver refuses streamed lists.

mod check_perf;
mod kubernetes;
mod make_mirror;
mod vip_manager;

use std::collections::BTreeMap;
use std::process::Command;

use mgmt_etcd::messages::StatusResponse;
use mgmt_testkit::process::{ProgramOutput, TestProcess, clean_command};
use mgmt_testkit::wait::wait_until;
use rustix::process::Signal;

use super::endpoint::{ADDRESS, Endpoint, when_available};
use super::name;
use crate::tools::network::LabNetwork;
use crate::tools::requirements::{ETCDCTL_NEEDS, print_result};
use crate::tools::test_mesh::TestMesh;

const MASTERS: [usize; 3] = [1, 2, 3];
/// A host saves a snapshot after 5,000 writes. A restart then cannot replay the earlier ones from its log.
const OTHER_WRITES: usize = 5_600;
const WRITERS: usize = 16;

/// Three hosts, each with a server of the API on its loopback interface.
struct Cluster {
    /// The running etcd servers, if they stand in the place of the agents.
    control: Option<BTreeMap<usize, TestProcess>>,
    field: TestMesh,
}

impl Cluster {
    fn start() -> Self {
        let control = std::env::var_os("MGMT_ETCD_CONTROL").map(|_| BTreeMap::new());
        let mut cluster = Self { control, field: TestMesh::hosts(MASTERS.len()) };
        if cluster.control.is_some() {
            print_result("this is the control: etcd runs, and mgmt does not");
            MASTERS.into_iter().for_each(|host| cluster.launch(host));
        } else {
            form_mesh_of_admins(&mut cluster.field);
        }
        MASTERS.into_iter().for_each(|host| cluster.wait_until_serving(host));
        cluster
    }

    fn network(&self) -> &LabNetwork {
        self.field.network()
    }

    /// A program on a host. It is not started yet.
    fn command(&self, host: usize, program: &str) -> Command {
        let mut command = clean_command(self.network().launcher(host));
        command.arg(program).current_dir(&self.field.scratch.root);
        command
    }

    /// Starts a command, whose output is appended to the log with this name.
    fn spawn(&self, log: &str, command: &mut Command) -> TestProcess {
        TestProcess::spawn_logged_to(command, &self.field.scratch.path(&format!("{log}.log")))
    }

    /// Starts an etcd with its default limits. `members` are the hosts of its cluster.
    fn spawn_etcd(&self, host: usize, address: &str, members: &[usize]) -> TestProcess {
        let peer_url = |host| format!("http://{}:2380", self.network().address(host));
        // A single etcd may run beside one of the control.
        let peer_url = |host| if members.len() == 1 { "http://127.0.0.1:12380".to_owned() } else { peer_url(host) };
        let cluster: Vec<_> = members.iter().map(|&host| format!("{}={}", name(host), peer_url(host))).collect();
        let directory = format!("etcd-{host}-of-{}", members.len());
        let mut etcd = self.command(host, "etcd");
        etcd.args(["--name", &name(host), "--data-dir", &directory, "--initial-cluster", &cluster.join(",")]);
        etcd.args(["--listen-peer-urls", "--initial-advertise-peer-urls"].map(|it| format!("{it}={}", peer_url(host))));
        etcd.args(["--listen-client-urls", "--advertise-client-urls"].map(|it| format!("{it}=http://{address}")));
        self.spawn(&directory, &mut etcd)
    }

    fn launch(&mut self, host: usize) {
        if self.control.is_some() {
            let etcd = self.spawn_etcd(host, ADDRESS, &MASTERS);
            self.control.get_or_insert_default().insert(host, etcd);
        } else {
            self.field.peers.get(&name(host)).restart();
        }
    }

    fn wait_until_serving(&self, host: usize) {
        when_available(self.network(), host, |api| api.get("lab/ready"));
    }

    /// Ends the server of a host with this signal.
    fn stop(&mut self, host: usize, signal: Signal) {
        if let Some(control) = &mut self.control {
            let mut etcd = control.remove(&host).expect("it runs");
            etcd.signal(signal);
            etcd.wait_for_exit();
        } else {
            self.field.peers.get(&name(host)).stop_with(signal);
        }
    }

    /// Starts a stopped server, and waits until it answers.
    fn restart(&mut self, host: usize) {
        self.launch(host);
        self.wait_until_serving(host);
    }

    /// The host of the leader, while all servers run.
    fn leader(&self) -> usize {
        let leads = |host: &usize| {
            let status = |api: &mut Endpoint| api.0.call::<StatusResponse>("/etcdserverpb.Maintenance/Status", &());
            let status = when_available(self.network(), *host, status);
            status.header.is_some_and(|header| header.member_id == status.leader)
        };
        let mut leader = None;
        wait_until("a host leads", || {
            leader = MASTERS.into_iter().find(leads);
            leader.is_some()
        });
        leader.expect("the wait has ended")
    }

    /// Writes keys that no judge watches.
    fn write_other_keys(&self) {
        let (network, leader) = (self.network(), self.leader());
        std::thread::scope(|scope| {
            for writer in 0..WRITERS {
                let key = format!("lab/other/{writer}");
                let write = move |api: &mut Endpoint| {
                    (0..OTHER_WRITES / WRITERS).try_for_each(|number| api.put(&key, &number.to_string(), 0).map(drop))
                };
                scope.spawn(move || when_available(network, leader, write));
            }
        });
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            print_result(&self.field.peers.describe());
        }
    }
}

/// Only an admin may write all keys, and fill the whole store.
fn form_mesh_of_admins(field: &mut TestMesh) {
    let recipe = |field: &TestMesh, host| {
        field.remote(host).with_args(&["--listen", &field.listen(host), "--etcd-listen", ADDRESS])
    };
    field.peers.start(recipe(field, 1));
    field.peers.wait_until_formed(1, 0);
    let token = field.token(&["--role", "admin", "--uses", "2"]);
    for host in [2, 3] {
        field.peers.start(recipe(field, host).with_args(&["--seeds", &field.listen(1), "--token", &token]));
    }
    field.peers.wait_until_settled(MASTERS.len(), 0);
}

/// The master after this one, in a circle.
fn next_host(host: usize) -> usize {
    host % MASTERS.len() + 1
}

/// Prints which version of a program judges.
fn print_version(program: &str, argument: &str) {
    let output = ProgramOutput::run(&mut clean_command([program, argument])).expect_code(0);
    print_result(&format!("the judge is {program}: {}", output.out.lines().next().unwrap_or_default()));
}
