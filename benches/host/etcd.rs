//! The peer of the mesh: etcd with its default settings, on loopback, and a client for its API.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use mgmt_etcd::messages::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, StatusResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use mgmt_testkit::grpc::{GrpcCall, GrpcClient};

use crate::cluster::{MEMBERS, StoreConnection};
use crate::supervisor::BenchProcess;
use crate::tools::{BenchRun, MgmtBinary, STEP_TIME_MAX, free_addresses};

/// etcd forwards a put to a dead leader and waits for seconds. A client with this timeout soon tries again.
const RETRY_TIMEOUT: &str = "50m";

pub(crate) fn find_etcd() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|directory| directory.join("etcd")).find(|file| file.is_file())
}

/// Whether all binaries have the API. It says so if not.
pub(crate) fn has_etcd_api(bench: &BenchRun) -> bool {
    let has_api = |binary: &MgmtBinary| {
        let help = binary
            .command_for(&["run", "--help"], "a", Path::new("."))
            .stdout(Stdio::piped())
            .output()
            .expect("it can be started");
        String::from_utf8_lossy(&help.stdout).contains("--etcd-listen")
    };
    let all_have = bench.binaries.iter().all(has_api);
    if !all_have {
        println!("this row is left out, because a binary has no etcd API");
    }
    all_have
}

/// The name and version, such as `etcd 3.4.23`.
pub(crate) fn describe_etcd(program: &Path) -> String {
    let output = Command::new(program).arg("--version").output().expect("it can be started");
    let text = String::from_utf8_lossy(&output.stdout);
    format!("etcd {}", text.lines().next().and_then(|line| line.split(' ').next_back()).expect("a version"))
}

/// Starts the members, and returns them with their addresses for clients.
pub(crate) fn start_etcd(program: &Path, directory: &Path) -> (Vec<BenchProcess>, Vec<String>) {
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
        BenchProcess::spawn(command.env_clear().stdin(Stdio::null()).stdout(Stdio::null()))
    };
    (MEMBERS.iter().enumerate().map(start).collect(), clients)
}

/// Whether the member at this address leads. `None` while it does not listen, or knows no leader.
pub(crate) fn is_etcd_leader(address: &str) -> Option<bool> {
    let status: StatusResponse =
        GrpcClient::connect(address).ok()?.call("/etcdserverpb.Maintenance/Status", &()).ok()?;
    (status.leader != 0).then_some(status.leader == status.header?.member_id)
}

pub(crate) struct EtcdClient {
    client: GrpcClient,
    /// The put that has no answer yet, or the watch.
    open_call: Option<GrpcCall>,
}

impl EtcdClient {
    pub(crate) fn connect(address: &str) -> Self {
        let mut client = GrpcClient::connect(address).expect("the member listens");
        client.timeout = STEP_TIME_MAX;
        Self { client, open_call: None }
    }
}

pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";

pub(crate) fn put_request(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..PutRequest::default() }
}

impl StoreConnection for EtcdClient {
    fn send_put(&mut self, key: &str, value: &str) {
        let call = self.open_call.insert(self.client.open(PUT).expect("the connection is open"));
        call.send_last(&put_request(key, value)).expect("the call is open");
        call.flush();
    }

    fn finish_put(&mut self) {
        self.open_call.take().expect("a put was sent").receive_last::<PutResponse>().expect("the put is accepted");
    }

    fn put(&mut self, key: &str, value: &str) {
        self.client.call::<PutResponse>(PUT, &put_request(key, value)).expect("the put is accepted");
    }

    fn try_put(&mut self, key: &str, value: &str) -> bool {
        self.client.metadata.push(("grpc-timeout", RETRY_TIMEOUT));
        let result = self.client.call::<PutResponse>(PUT, &put_request(key, value));
        self.client.metadata.clear();
        result.is_ok()
    }

    fn get(&mut self, key: &str) -> String {
        let request = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
        let found: RangeResponse = self.client.call("/etcdserverpb.KV/Range", &request).expect("the member answers");
        String::from_utf8_lossy(&found.kvs[0].value).into_owned()
    }

    fn watch(&mut self, key: &str) {
        let create_request = Some(WatchCreateRequest { key: key.to_owned().into(), ..WatchCreateRequest::default() });
        let call =
            self.open_call.insert(self.client.open("/etcdserverpb.Watch/Watch").expect("the connection is open"));
        call.send(&WatchRequest { create_request, ..WatchRequest::default() }).expect("the call is open");
        call.receive::<WatchResponse>().expect("the watch is confirmed");
    }

    fn next_event(&mut self) -> String {
        let answer: WatchResponse = self.open_call.as_mut().expect("a watch is open").receive().expect("an event");
        String::from_utf8_lossy(&answer.events[0].kv.as_ref().expect("an event has a key").value).into_owned()
    }
}
