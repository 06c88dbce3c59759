//! A group on the real platform: tokio, files and QUIC. Each host has its own runtime, and is killed by dropping it.

use std::assert_matches;
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use mgmt_consensus::autopilot::{MasterProfile, MastersPolicy};
use mgmt_consensus::disk::files::FsDisk;
use mgmt_consensus::log_store::LogStoreOptions as LogOptions;
use mgmt_consensus::log_store::index::memory::MemoryIndexOpener;
use mgmt_consensus::machine::{ApplyError, FrozenState, StateMachine};
use mgmt_consensus::platform::NativePlatform;
use mgmt_consensus::quic::{Endpoint, QuicOptions, QuicTransport};
use mgmt_consensus::replica::autopilot::{AutopilotHooks, run_autopilot};
use mgmt_consensus::replica::startup::{NewMemberMode, ReplicaStartup};
use mgmt_consensus::transport::{Lane, Transport};
use mgmt_consensus::types::Vote;
use mgmt_consensus::wire::envelope::Envelope;
use mgmt_consensus::wire::{self, AppendMessage, WireAnswer, WireRequest};
use mgmt_consensus::{PeerId, RaftId, RaftMember, RaftSettings, Replica};
use mgmt_testkit::wait::{WAIT_MAX, wait_until};
use tokio::runtime::{Builder, Runtime};

use crate::quic_support::{CLUSTER, Mesh, loopback};

/// A state machine that counts commands.
#[derive(Clone, Default)]
struct Counter(Arc<AtomicU64>);

struct Count(Option<u64>);

impl FrozenState for Count {
    fn next_chunk(&mut self) -> Option<Bytes> {
        self.0.take().map(|count| Bytes::copy_from_slice(&count.to_le_bytes()))
    }
}

impl StateMachine for Counter {
    type Frozen = Count;

    fn apply(&mut self, _: u64, _: &[u8]) -> Result<Bytes, ApplyError> {
        let count = self.0.fetch_add(1, Ordering::SeqCst) + 1;
        Ok(Bytes::copy_from_slice(&count.to_le_bytes()))
    }

    fn batch_applied(&mut self, _: u64) {}

    fn freeze(&self) -> Count {
        Count(Some(self.0.load(Ordering::SeqCst)))
    }

    fn restore(&mut self, _: u64, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> io::Result<()> {
        for chunk in chunks {
            self.0.store(u64::from_le_bytes(chunk?[..].try_into().unwrap()), Ordering::SeqCst);
        }
        Ok(())
    }
}

struct Everybody;

impl AutopilotHooks for Everybody {
    fn profiles(&self, members: &BTreeMap<RaftId, RaftMember>) -> BTreeMap<RaftId, MasterProfile> {
        members.keys().map(|id| (*id, MasterProfile { eligible: Some(true), ..MasterProfile::default() })).collect()
    }

    fn target_masters(&self) -> usize {
        3
    }
}

struct Host {
    runtime: Runtime,
    replica: Replica<NativePlatform, Counter>,
    counter: Counter,
    quic: QuicTransport,
    address: SocketAddr,
    _endpoint: Endpoint,
}

impl Host {
    fn up(mesh: &Mesh, peer: PeerId, folder: &std::path::Path, listen: SocketAddr) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let counter = Counter::default();
        let (endpoint, quic, replica) = runtime.block_on(async {
            let options = QuicOptions { reset_secret: Some([peer.0 as u8; 32]), ..QuicOptions::lan(listen) };
            let (endpoint, quic) = mesh.join_with(peer, options);
            let mut options = LogOptions::new(Arc::new(MemoryIndexOpener));
            options.segment_bytes = 1 << 20;
            options.reserved_bytes = 0;
            options.low_space_bytes = 0;
            let host = ReplicaStartup::<NativePlatform> {
                settings: RaftSettings::LAN,
                log_options: options,
                disk: FsDisk::open(folder).unwrap(),
                transport: quic.clone(),
                host: format!("h{}", peer.0),
                request_handler: Arc::new(()),
            };
            let otherwise = match peer.0 {
                1 => NewMemberMode::Bootstrap(CLUSTER),
                _ => NewMemberMode::Join { cluster: CLUSTER, seeds: (1..4).map(PeerId).collect(), timeout: WAIT_MAX },
            };
            let machine = counter.clone();
            let replica = host.start(otherwise, move || machine.clone()).await.unwrap();
            tokio::spawn(run_autopilot(replica.clone(), Arc::new(Everybody), MastersPolicy::LAN));
            (endpoint, quic, replica)
        });
        let address = endpoint.local_address();
        Self { runtime, replica, counter, quic, address, _endpoint: endpoint }
    }

    /// Ends the host as if its process was killed.
    fn die(self) {
        self.runtime.shutdown_timeout(WAIT_MAX);
    }

    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    fn put(&self) {
        self.run(put(&self.replica));
    }

    fn count(&self) -> u64 {
        self.counter.0.load(Ordering::SeqCst)
    }
}

/// Writes once, and returns the number of attempts. A busy machine can change the leader at any time, and an attempt
/// whose result is unknown may have been applied.
async fn put(replica: &Replica<NativePlatform, Counter>) -> u64 {
    let began = Instant::now();
    let mut attempts = 1;
    while let Err(error) = replica.propose(Bytes::from_static(b"x"), WAIT_MAX).await {
        assert!(began.elapsed() < WAIT_MAX, "{error}");
        attempts += 1;
    }
    attempts
}

/// The number of the host that leads.
fn leader(hosts: &BTreeMap<usize, Host>) -> usize {
    let mut found = None;
    wait_until("a host leads", || {
        found = hosts.iter().find(|(_, host)| host.replica.status().leader == Some(host.replica.id()));
        found.is_some()
    });
    *found.unwrap().0
}

#[test]
fn three_hosts_lose_their_leader_and_get_it_back() {
    let mesh = Mesh::new();
    let folders: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
    let up = |number: usize, listen| Host::up(&mesh, PeerId(number as u128 + 1), folders[number].path(), listen);
    let mut hosts: BTreeMap<usize, Host> = (0..3).map(|number| (number, up(number, loopback()))).collect();
    wait_until("three masters", || {
        hosts.values().all(|host| host.replica.status().voters().first().is_some_and(|v| v.len() == 3))
    });
    let writers: Vec<_> = hosts
        .values()
        .flat_map(|host| {
            (0..8).map(|_| {
                let replica = host.replica.clone();
                host.runtime.spawn(async move {
                    let mut attempts = 0;
                    for _ in 0..50 {
                        attempts += put(&replica).await;
                    }
                    attempts
                })
            })
        })
        .collect();
    let attempts: u64 = writers.into_iter().map(|writer| hosts[&0].run(writer).unwrap()).sum();
    wait_until("all hosts have all writes", || hosts.values().all(|host| host.count() >= 1200));
    assert!(hosts.values().all(|host| host.count() <= attempts), "a write was applied twice");
    let dead = leader(&hosts);
    let other = (dead + 1) % 3;
    let killed = hosts.remove(&dead).unwrap();
    let address = killed.address;
    killed.die();
    hosts[&other].put();
    hosts.insert(dead, up(dead, address));
    hosts[&dead].put();
    let most = || hosts.values().map(|host| host.count()).max();
    wait_until("all hosts are equal", || hosts.values().all(|host| Some(host.count()) == most()));
    assert!(most() >= Some(1202));
    who_may_not_lead_is_not_heard(&mesh, &hosts);
    for host in hosts.values() {
        host.run(host.replica.stop());
    }
}

/// A member with the certificate of an agent. It must not be accepted as a leader.
fn who_may_not_lead_is_not_heard(mesh: &Mesh, hosts: &BTreeMap<usize, Host>) {
    let leader = &hosts[&leader(hosts)];
    let agent = hosts.values().find(|host| host.replica.id() != leader.replica.id()).unwrap();
    let peer = agent.quic.local_peer();
    let caller = |may_lead| {
        let mut callers = mesh.book.callers.lock().unwrap();
        callers.values_mut().filter(|caller| caller.peer == peer).for_each(|caller| caller.may_lead = may_lead);
        drop(callers);
        leader.run(leader.quic.recheck());
    };
    caller(false);
    let incarnation = agent.replica.identity().incarnation;
    let envelope = Envelope { cluster: CLUSTER, from: agent.replica.id(), incarnation, to: leader.replica.id() };
    let append =
        AppendMessage { vote: Vote::new_committed(0, envelope.from), prev: None, entries: Vec::new(), commit: None };
    let message = wire::encode_request(&envelope, &WireRequest::Append(append)).unwrap();
    let ask =
        || agent.run(agent.quic.call(leader.quic.local_peer(), Lane::Control, message.clone(), WAIT_MAX)).unwrap();
    let (_, answer) = wire::decode_answer(&ask()).unwrap();
    assert_matches!(answer, WireAnswer::Unavailable { .. });
    agent.put();
    caller(true);
    let (_, answer) = wire::decode_answer(&ask()).unwrap();
    assert_matches!(answer, WireAnswer::Append(_));
}
