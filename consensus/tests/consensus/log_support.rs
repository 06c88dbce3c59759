//! Platforms without a network, and helpers for tests of the log.
#![allow(dead_code, unreachable_pub, reason = "each test uses some of it")]

use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mgmt_consensus::disk::files::FsDisk;
use mgmt_consensus::disk::simulated::SimulatedDisk;
use mgmt_consensus::log_store::index::{EntryIndexOpener, memory::MemoryIndexOpener};
use mgmt_consensus::log_store::{LogOpenError, LogStore, LogStoreOptions};
use mgmt_consensus::platform::run_on_thread;
use mgmt_consensus::testing::SimRuntime;
pub use mgmt_consensus::testing::SimulatedPlatform;
use mgmt_consensus::transport::memory::MemoryTransport;
use mgmt_consensus::types::{CommittedLeaderId, LeaderId, LogEntry, LogId, OpaqueBytes, Payload, RaftTypes, Vote};
use mgmt_consensus::{Incarnation, Platform};
use openraft::AsyncRuntime;
use openraft::async_runtime::Oneshot;
use openraft::storage::{IOFlushed, RaftLogReader as _, RaftLogStorage as _};
use openraft_rt_tokio::TokioRuntime;

/// Tokio and real files; a log needs no transport.
pub struct RealDiskPlatform;

impl Platform for RealDiskPlatform {
    type Runtime = TokioRuntime;
    type Disk = FsDisk;
    type Transport = MemoryTransport<TokioRuntime>;

    fn run_blocking<F>(name: &'static str, work: F) -> impl Future<Output = Option<F::Output>> + Send + 'static
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        run_on_thread(name, work)
    }
}

pub type Disk = SimulatedDisk<SimRuntime>;
pub type Log = LogStore<SimulatedPlatform>;

pub const ME: Incarnation = Incarnation(7);

/// Options with small segments, so that a test uses many of them.
pub fn small(index: Arc<dyn EntryIndexOpener>) -> LogStoreOptions {
    LogStoreOptions { segment_bytes: 32 << 10, reserved_bytes: 4096, low_space_bytes: 128 << 10, index }
}

pub fn options() -> LogStoreOptions {
    small(Arc::new(MemoryIndexOpener))
}

pub fn disk(seed: u64) -> Disk {
    Disk::new(seed, 16 << 20)
}

pub async fn create(disk: &Disk) -> Log {
    Log::create(disk.clone(), ME, options()).await.unwrap()
}

pub async fn open(disk: &Disk) -> Result<Log, LogOpenError> {
    Log::open(disk.clone(), ME, options()).await
}

/// Runs a test on the simulated platform.
pub fn run<T>(seed: u64, work: impl Future<Output = T>) -> T {
    SimRuntime::with_seed(seed).block_on(work)
}

pub fn log_id(term: u64, index: u64) -> LogId {
    LogId { leader_id: CommittedLeaderId { term, node_id: 1 }, index }
}

pub fn entry(term: u64, index: u64, command: impl Into<Bytes>) -> LogEntry {
    LogEntry { log_id: log_id(term, index), payload: Payload::Normal(OpaqueBytes(command.into())) }
}

pub fn vote(term: u64) -> Vote {
    Vote { leader_id: LeaderId { term, node_id: 1 }, committed: true }
}

/// Starts to append. The returned receiver gets the result once the entries are durable.
pub async fn begin<G: Platform>(
    log: &LogStore<G>,
    entries: Vec<LogEntry>,
) -> io::Result<impl Future<Output = io::Result<()>> + use<G>> {
    let (done, told) = <G::Runtime as AsyncRuntime>::Oneshot::channel();
    log.clone().append(entries, IOFlushed::signal(done)).await?;
    Ok(async { told.await.unwrap_or_else(|_| Err(io::Error::other("nobody tells"))) })
}

/// Appends entries, and waits until they are durable.
pub async fn append<G: Platform>(log: &LogStore<G>, entries: Vec<LogEntry>) -> io::Result<()> {
    begin(log, entries).await?.await
}

pub async fn read<G: Platform>(log: &LogStore<G>, range: std::ops::Range<u64>) -> Vec<LogEntry> {
    log.clone().try_get_log_entries(range).await.unwrap()
}

pub async fn last<G: Platform>(log: &LogStore<G>) -> Option<LogId> {
    log.clone().get_log_state().await.unwrap().last_log_id
}

/// The commands of a log as text, for comparisons.
pub async fn commands<G: Platform>(log: &LogStore<G>) -> Vec<(u64, String)> {
    let entries = read(log, 0..u64::MAX).await;
    let command = |entry: LogEntry| match entry.payload {
        Payload::Normal(OpaqueBytes(bytes)) => (entry.log_id.index, String::from_utf8(bytes.to_vec()).unwrap()),
        _ => (entry.log_id.index, String::new()),
    };
    entries.into_iter().map(command).collect()
}

/// Prints a line, also when the test passes.
pub fn say(text: &str) {
    use std::io::Write as _;
    io::stderr().write_all(format!("log: {text}\n").as_bytes()).unwrap();
}

pub type Set = BTreeSet<u64>;
pub type Raft = RaftTypes<SimulatedPlatform>;

/// Waits until all tasks are idle. Virtual time passes only then, and this is longer than any wait in the code.
pub async fn idle() {
    SimRuntime::sleep(Duration::from_secs(60)).await;
}
