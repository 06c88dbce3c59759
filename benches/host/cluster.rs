//! Three members of a replicated store on loopback: a mesh of mgmt, or etcd. Both sync each write on a majority.

use std::fs;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;

use crate::etcd::{EtcdClient, describe_etcd, find_etcd, is_etcd_leader, start_etcd};
use crate::figure::{Figure, FigureUnit};
use crate::kv_pipe::PipeClient;
use crate::process::ThreadCounters;
use crate::supervisor::BenchProcess;
use crate::tools::{BenchRun, MgmtBinary, free_addresses, json_output, text_of, wait_until};

pub(crate) const MEMBERS: [&str; 3] = ["a", "b", "c"];

/// A client's connection to one member. A failure panics, unless stated.
pub(crate) trait StoreConnection: Send {
    fn send_put(&mut self, key: &str, value: &str);
    fn finish_put(&mut self);
    /// A put that may fail, for times without a leader.
    fn try_put(&mut self, key: &str, value: &str) -> bool;
    /// A linearizable read.
    fn get(&mut self, key: &str) -> String;
    /// After this, the connection serves only `next_event`.
    fn watch(&mut self, key: &str);
    /// The next value of the watched key.
    fn next_event(&mut self) -> String;

    fn put(&mut self, key: &str, value: &str) {
        self.send_put(key, value);
        self.finish_put();
    }
}

/// Running members, killed when dropped.
pub(crate) struct BenchCluster<'a> {
    pub(crate) members: Vec<BenchProcess>,
    store: StoreKind<'a>,
    /// The position of the leader, when all members were ready.
    pub(crate) leader: usize,
    directory: TempDir,
}

enum StoreKind<'a> {
    /// With the addresses of its etcd API, if clients use that.
    Mgmt(&'a MgmtBinary, Vec<String>),
    /// With the addresses for clients.
    Etcd(Vec<String>),
}

/// Starts a cluster of each binary, then one of etcd if it is installed. Waits until each has three voters and a leader.
pub(crate) fn start_clusters(bench: &BenchRun) -> Vec<BenchCluster<'_>> {
    start_clusters_with(bench, 0)
}

/// The same, with clients that use the etcd API of each mesh.
pub(crate) fn start_clusters_with_etcd_api(bench: &BenchRun) -> Vec<BenchCluster<'_>> {
    start_clusters_with(bench, MEMBERS.len())
}

fn start_clusters_with(bench: &BenchRun, listeners: usize) -> Vec<BenchCluster<'_>> {
    let start_mesh = |binary| {
        let directory = bench.short_lived_directory();
        let api = free_addresses(listeners);
        let members = start_mesh(binary, directory.path(), &api);
        BenchCluster { members, store: StoreKind::Mgmt(binary, api), leader: 0, directory }
    };
    let mut clusters: Vec<_> = bench.binaries.iter().map(start_mesh).collect();
    clusters.extend(find_etcd().map(|program| {
        let directory = bench.short_lived_directory();
        let (members, addresses) = start_etcd(&program, directory.path());
        BenchCluster { members, store: StoreKind::Etcd(addresses), leader: 0, directory }
    }));
    clusters.iter_mut().for_each(BenchCluster::wait_for_leader);
    rustix::fs::sync();
    clusters
}

/// A figure from one value for each cluster of `start_clusters`.
pub(crate) fn beside_etcd(bench: &BenchRun, what: impl Into<String>, unit: FigureUnit, values: &[f64]) -> Figure {
    let (ours, peer) = values.split_at(bench.binaries.len());
    let figure = Figure::new(what, unit, ours);
    match peer.first().zip(find_etcd()) {
        Some((peer, program)) => figure.beside(&describe_etcd(&program), *peer),
        None => figure.beside_each("etcd is not in `PATH`", &[]),
    }
}

/// The options of `mgmt run` with which each member forms the mesh.
pub(crate) fn bootstrap_options(directory: &Path) -> Vec<Vec<String>> {
    let (addresses, secret) = (free_addresses(MEMBERS.len()), directory.join("secret"));
    // The random name of the directory keeps other programs out.
    fs::write(&secret, format!("secret-of-{}", text_of(directory))).expect("space");
    let seeds = addresses.join(",");
    let options = |address| ["--expect=3", "--listen", address, "--seeds", &seeds, "--token-file", text_of(&secret)];
    addresses.iter().map(|address| options(address.as_str()).map(str::to_owned).into()).collect()
}

fn start_mesh(binary: &MgmtBinary, directory: &Path, api: &[String]) -> Vec<BenchProcess> {
    let start = |(at, options): (usize, Vec<String>)| {
        let mut command = binary.command_for(&["run", "empty"], MEMBERS[at], &directory.join(MEMBERS[at]));
        BenchProcess::spawn(command.args(options).args(api.get(at).map(|address| format!("--etcd-listen={address}"))))
    };
    bootstrap_options(directory).into_iter().enumerate().map(start).collect()
}

impl BenchCluster<'_> {
    pub(crate) fn wait_for_leader(&mut self) {
        wait_until("the cluster has three voters and a leader", Duration::from_millis(50), || {
            let leads: Option<Vec<_>> = (0..MEMBERS.len()).map(|member| self.is_leader(member)).collect();
            let leader = leads.and_then(|leads| leads.iter().position(|leads| *leads));
            leader.inspect(|leader| self.leader = *leader).is_some()
        });
    }

    /// `None` while the member is not ready.
    fn is_leader(&self, member: usize) -> Option<bool> {
        match &self.store {
            StoreKind::Etcd(addresses) => is_etcd_leader(&addresses[member]),
            StoreKind::Mgmt(binary, _) => {
                let mesh = &json_output(self.command(binary, &["status", "--json"], member))?["mesh"];
                let is_ready = mesh["masters"].as_array()?.len() == MEMBERS.len() && mesh["changing"] == false;
                is_ready.then(|| mesh["leads"] == true)
            }
        }
    }

    fn command(&self, binary: &MgmtBinary, words: &[&str], member: usize) -> std::process::Command {
        binary.command_for(words, MEMBERS[member], &self.directory.path().join(MEMBERS[member]))
    }

    /// Connects to the member that comes this many places after the leader.
    pub(crate) fn connect(&self, after_leader: usize) -> Box<dyn StoreConnection> {
        let member = (self.leader + after_leader) % MEMBERS.len();
        match &self.store {
            StoreKind::Etcd(addresses) => Box::new(EtcdClient::connect(&addresses[member])),
            StoreKind::Mgmt(_, api) if !api.is_empty() => Box::new(EtcdClient::connect(&api[member])),
            StoreKind::Mgmt(binary, _) => Box::new(PipeClient::start(self.command(binary, &["kv", "pipe"], member))),
        }
    }

    /// Empty if the clients use `mgmt kv pipe`.
    pub(crate) fn grpc_addresses(&self) -> &[String] {
        let (StoreKind::Etcd(addresses) | StoreKind::Mgmt(_, addresses)) = &self.store;
        addresses
    }

    pub(crate) fn assert_same_leader(&self) {
        assert_eq!(self.is_leader(self.leader), Some(true), "the leader has changed: the machine is too busy");
    }

    pub(crate) fn counters(&self) -> ThreadCounters {
        ThreadCounters::read(&self.members)
    }
}
