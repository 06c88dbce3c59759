//! The process that holds the light hosts. The bench starts itself with `light-hosts SEED TOKEN COUNT`, and sends it
//! requests, one on each line. It ends with its input, and with the first fault of a host.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::process::{ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use mgmt_agent::content_hash::ContentHash;
use mgmt_consensus::pki::token::JoinToken;
use mgmt_store::{Keyspace, LeaseId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::light_deploy::LightFollower;
use crate::light_host::{AdmittedHost, LightHost, LightShared};
use crate::supervisor::BenchProcess;
use crate::tools::STEP_TIME_MAX;

/// Hosts that join, or attach themselves, at the same time. All share one thread, which must answer in time.
const STARTS_MAX: usize = 32;
/// A request that takes longer has failed.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(900);
/// As for an entry with `while_healthy`.
const LEASE_TTL_S: u32 = 12;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(1_500);
/// Masters have machines of their own, so here they go first.
const PRIORITY_BELOW_MASTERS: i32 = 10;

#[derive(Serialize, Deserialize)]
pub(crate) enum LightRequest {
    /// Waits until all hosts were fed this value of a key. → nothing
    AwaitValue { key: String, value: String },
    /// → the number of hosts that follow each feeder, by its name
    CountByFeeder,
    /// Each host opens a lease, and renews it from then on. → nothing
    OpenLeases,
    /// → the number of leases in the store
    CountLeases,
    /// Each host obeys this site from then on. → nothing
    Obey(ContentHash),
}

/// The bench's end of the process.
pub(crate) struct LightHosts {
    process: BenchProcess,
    answers: BufReader<ChildStdout>,
}

impl LightHosts {
    /// Returns when all hosts are attached.
    pub(crate) fn start(seed: &str, token: &str, count: usize) -> Self {
        let mut command = Command::new(std::env::current_exe().expect("the path of this program"));
        command.args(["light-hosts", seed, token, &count.to_string()]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = BenchProcess::spawn(&mut command);
        let answers = BufReader::new(process.stdout.take().expect("it is a pipe"));
        let mut hosts = Self { process, answers };
        hosts.read_answer::<()>();
        hosts
    }

    pub(crate) fn ask<T: DeserializeOwned>(&mut self, request: &LightRequest) -> T {
        writeln!(self.process.stdin.as_ref().expect("it is a pipe"), "{}", json!(request)).expect("it runs");
        self.read_answer()
    }

    fn read_answer<T: DeserializeOwned>(&mut self) -> T {
        let mut line = String::new();
        self.answers.read_line(&mut line).expect("a line");
        serde_json::from_str(&line).unwrap_or_else(|_| panic!("no answer: {}", self.process.log_from(0)))
    }
}

/// The main function of the process.
pub(crate) fn run(words: &[String]) {
    let [seed, token, count] = words else { panic!("it needs a seed, a token and a count") };
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print_panic(panic);
        std::process::exit(1)
    }));
    rustix::process::nice(PRIORITY_BELOW_MASTERS).expect("any process may lower its priority");
    let (seed, token) = (seed.parse().expect("an address"), token.parse().expect("a token"));
    let (lines, mut requests) = tokio::sync::mpsc::channel(1);
    std::thread::spawn(move || std::io::stdin().lines().try_for_each(|line| lines.blocking_send(line)));
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(async {
        let started =
            tokio::time::timeout(REQUEST_TIME_MAX, start_hosts(seed, &token, count.parse().expect("a number")));
        let (shared, hosts) = started.await.expect("the hosts start in time");
        println!("{}", Value::Null);
        while let Some(line) = requests.recv().await {
            let request = serde_json::from_str(&line.expect("a line")).expect("a request");
            let answer = tokio::time::timeout(REQUEST_TIME_MAX, answer(request, &shared, &hosts)).await;
            println!("{}", answer.expect("the request ends in time"));
        }
    });
}

/// All hosts are admitted before any is attached, and start at the present position: otherwise each would be fed the
/// admissions of all others.
async fn start_hosts(seed: SocketAddr, token: &JoinToken, count: usize) -> (Arc<LightShared>, Vec<LightHost>) {
    let joins = stream::iter(0..count).map(|number| AdmittedHost::join(number, seed, token));
    let admitted: Vec<_> = joins.buffer_unordered(STARTS_MAX).collect().await;
    let shared = LightShared::new(&admitted[0]);
    let saved = admitted[0].attach(&shared, None).await.stop().await;
    let starts = stream::iter(&admitted).map(|host| async {
        let host = host.attach(&shared, Some(&saved)).await;
        tokio::spawn(host.clone().run_upkeep());
        host
    });
    let hosts: Vec<_> = starts.buffer_unordered(STARTS_MAX).collect().await;
    stream::iter(&hosts).for_each(|host| host.wait_for_feed(|feed| feed.is_current)).await;
    (shared, hosts)
}

async fn answer(request: LightRequest, shared: &LightShared, hosts: &[LightHost]) -> Value {
    match request {
        LightRequest::AwaitValue { key, value } => {
            let written_at = |keyspace: &Keyspace| {
                Some(keyspace.get(&format!("k/{key}")).filter(|entry| *entry.value == *value.as_bytes())?.mod_revision)
            };
            let mut seen = shared.store.revision();
            let written = loop {
                match shared.store.read(written_at) {
                    Some(written) => break written,
                    None => seen = shared.store.changed_since(seen).await,
                }
            };
            stream::iter(hosts).for_each(|host| host.wait_for_position(written.0)).await;
            Value::Null
        }
        LightRequest::CountByFeeder => {
            let mut counts = BTreeMap::<String, usize>::new();
            for feeder in hosts.iter().filter_map(|host| host.replica.feed()?.feeder) {
                let name = shared.store.read(|keyspace| keyspace.host_of(feeder).expect("a member").0.to_string());
                *counts.entry(name).or_default() += 1;
            }
            json!(counts)
        }
        LightRequest::OpenLeases => {
            let open = |host: LightHost| async move {
                let (lease, _) = host.client.grant(LEASE_TTL_S, STEP_TIME_MAX).await.expect("a quorum");
                tokio::spawn(keep_lease(host, lease));
            };
            stream::iter(hosts.iter().cloned()).for_each_concurrent(STARTS_MAX, open).await;
            Value::Null
        }
        LightRequest::Obey(site) => {
            hosts.iter().for_each(|host| drop(tokio::spawn(LightFollower::run(host.clone(), site))));
            Value::Null
        }
        LightRequest::CountLeases => json!(shared.store.read(|keyspace| keyspace.leases().count())),
    }
}

async fn keep_lease(host: LightHost, lease: LeaseId) {
    loop {
        let next_round = tokio::time::sleep(RENEWAL_INTERVAL);
        let _the_bench_counts_lost_leases = host.client.renew(lease, RENEWAL_INTERVAL).await;
        next_round.await;
    }
}
