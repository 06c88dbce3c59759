//! The peer of the mesh: etcd with its default settings, on loopback, and a client for it.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use mgmt_testkit::process::TestProcess;

use crate::cluster::{MEMBERS, StoreConnection};
use crate::grpc::{GrpcConnection, encode_field, find_field};
use crate::tools::free_addresses;

/// etcd forwards a put to a dead leader and waits for seconds. A client with this timeout soon tries again.
const RETRY_TIMEOUT: &str = "50m";

pub(crate) fn find_etcd() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|directory| directory.join("etcd")).find(|file| file.is_file())
}

/// The name and version, such as `etcd 3.4.23`.
pub(crate) fn describe_etcd(program: &Path) -> String {
    let output = Command::new(program).arg("--version").output().expect("it can be started");
    let text = String::from_utf8_lossy(&output.stdout);
    format!("etcd {}", text.lines().next().and_then(|line| line.split(' ').next_back()).expect("a version"))
}

/// Starts the members, and returns them with their addresses for clients.
pub(crate) fn start_etcd(program: &Path, directory: &Path) -> (Vec<TestProcess>, Vec<String>) {
    let mut clients = free_addresses(2 * MEMBERS.len());
    let peers = clients.split_off(MEMBERS.len());
    let cluster: Vec<_> = MEMBERS.iter().zip(&peers).map(|(name, peer)| format!("{name}=http://{peer}")).collect();
    let start = |(at, name): (usize, &&str)| {
        let (client, peer) = (format!("http://{}", clients[at]), format!("http://{}", peers[at]));
        let mut command = Command::new(program);
        command.args(["--name", name, "--initial-cluster", &cluster.join(","), "--data-dir"]).arg(directory.join(name));
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        // Variables of the caller could change its settings.
        TestProcess::spawn(command.env_clear().stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()))
    };
    (MEMBERS.iter().enumerate().map(start).collect(), clients)
}

/// Whether the member at this address leads. `None` while it does not listen, or knows no leader.
pub(crate) fn is_etcd_leader(address: &str) -> Option<bool> {
    let mut connection = GrpcConnection::open(address).ok()?;
    connection.send("/etcdserverpb.Maintenance/Status", None, false, &[]);
    let status = connection.receive()?;
    // The fields are `leader` and `header.member_id`.
    Some(find_field(&status, &[4])? == find_field(&status, &[1, 2])?)
}

pub(crate) struct EtcdClient(GrpcConnection);

impl EtcdClient {
    pub(crate) fn connect(address: &str) -> Self {
        Self(GrpcConnection::open(address).expect("etcd listens"))
    }

    fn send_put_within(&mut self, timeout: Option<&'static str>, key: &str, value: &str) {
        let request = [encode_field(1, key.as_bytes()), encode_field(2, value.as_bytes())].concat();
        self.0.send("/etcdserverpb.KV/Put", timeout, false, &request);
    }

    /// The text in the next message, at this path of field numbers.
    fn receive_text(&mut self, path: &[usize]) -> String {
        let message = self.0.receive().expect("etcd answers");
        String::from_utf8_lossy(find_field(&message, path).expect("the answer has a value")).into_owned()
    }
}

impl StoreConnection for EtcdClient {
    fn send_put(&mut self, key: &str, value: &str) {
        self.send_put_within(None, key, value);
    }

    fn finish_put(&mut self) {
        self.0.receive().expect("etcd accepts the put");
    }

    fn try_put(&mut self, key: &str, value: &str) -> bool {
        self.send_put_within(Some(RETRY_TIMEOUT), key, value);
        self.0.receive().is_some()
    }

    fn get(&mut self, key: &str) -> String {
        self.0.send("/etcdserverpb.KV/Range", None, false, &encode_field(1, key.as_bytes()));
        // `kvs.value`
        self.receive_text(&[2, 5])
    }

    fn watch(&mut self, key: &str) {
        self.0.send("/etcdserverpb.Watch/Watch", None, true, &encode_field(1, &encode_field(1, key.as_bytes())));
        self.0.receive().expect("etcd confirms the watch");
    }

    fn next_event(&mut self) -> String {
        // `events.kv.value`
        self.receive_text(&[11, 2, 5])
    }
}
