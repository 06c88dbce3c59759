//! Repairs and writes of an agent while clients flood its etcd API. The floor is the same flood at an agent of another mesh, which
//! takes as much of the cores and of the disk.

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use mgmt_etcd::messages::{RangeRequest, RangeResponse, RequestOp, TxnRequest};
use mgmt_testkit::grpc::GrpcClient;

use crate::agent::BenchAgent;
use crate::cluster::{MEMBERS, StoreConnection as _, bootstrap_options};
use crate::drift::{Damage, PROBE_INTERVAL, time_repair};
use crate::etcd::{has_etcd_api, put_request};
use crate::figure::{Figure, FigureUnit};
use crate::kv_pipe::PipeClient;
use crate::supervisor::BenchProcess;
use crate::tools::{
    BenchRun, FileSite, MgmtBinary, NO_LIMIT_LINE, free_addresses, in_turn, json_output, median, millis_since,
    wait_until,
};
use crate::writers::{CLIENTS, Writers, value};

const KEYS: usize = 20_000;
const KEYS_AT_ONCE: usize = 100;

/// Sends requests to an address until a moment.
type Flood = fn(&str, Instant);

fn write_flood(address: &str, end: Instant) {
    Writers::over_grpc(&[address.to_owned()], CLIENTS).write_until(end);
}

/// Much work for the agent, and little for the client: it sorts all keys by value, and asks for the last.
fn read_flood(address: &str, end: Instant) {
    let (key, range_end) = ("many/".into(), "many0".into());
    let request = RangeRequest { key, range_end, limit: 1, sort_order: 2, sort_target: 4, ..RangeRequest::default() };
    let mut client = GrpcClient::connect(address).expect("the agent listens");
    while Instant::now() < end {
        let mut calls = [(); 16].map(|()| client.open("/etcdserverpb.KV/Range").expect("the connection is open"));
        calls.iter_mut().for_each(|call| call.send_last(&request).expect("the call is open"));
        for mut call in calls {
            assert_eq!(call.receive_last::<RangeResponse>().expect("an answer").kvs[0].value, value(KEYS - 1));
        }
    }
}

/// An agent with one file and many keys. It leads two other masters.
struct FloodHost<'a> {
    agent: BenchAgent<'a>,
    _followers: Vec<BenchProcess>,
    site: FileSite,
    address: String,
}

impl<'a> FloodHost<'a> {
    fn start(bench: &BenchRun, binary: &'a MgmtBinary) -> Self {
        let (site, address) = (FileSite::new(bench, 1, NO_LIMIT_LINE), free_addresses(1).remove(0));
        let directory = bench.new_directory();
        let options = bootstrap_options(&directory);
        let follower = |at: usize| {
            let mut command = binary.command_for(&["run", "empty"], MEMBERS[at], &directory.join(MEMBERS[at]));
            BenchProcess::spawn(command.args(&options[at]))
        };
        let _followers = (1..MEMBERS.len()).map(follower).collect();
        let words: Vec<_> =
            ["run", "--etcd-listen", &address].into_iter().chain(options[0].iter().map(String::as_str)).collect();
        let agent = BenchAgent::start_with(binary, &words, &site.graph);
        wait_until("it leads three masters", Duration::from_millis(200), || {
            let mesh = json_output(agent.command(&["status", "--json"])).expect("the agent runs")["mesh"].take();
            mesh["masters"].as_array().is_some_and(|masters| masters.len() == MEMBERS.len())
                && (mesh["leads"] == true
                    || agent.command(&["cluster", "transfer", "bench"]).status().is_ok_and(|it| it.success()))
        });
        let mut client = GrpcClient::connect(&address).expect("the agent listens");
        for first in (0..KEYS).step_by(KEYS_AT_ONCE) {
            let puts = (first..first + KEYS_AT_ONCE).map(|n| Some(put_request(&format!("many/{n}"), &value(n))));
            let success = puts.map(|request_put| RequestOp { request_put, ..RequestOp::default() }).collect();
            client.call::<()>("/etcdserverpb.KV/Txn", &TxnRequest { success, ..TxnRequest::default() }).expect("space");
        }
        Self { agent, _followers, site, address }
    }

    /// The times of repairs and of writes during a flood at an address.
    fn probe(&self, flood: Flood, address: &str, period: Duration) -> Vec<[f64; 2]> {
        let mut pipe = PipeClient::start(self.agent.command(&["kv", "pipe"]));
        pipe.put("probe", "first");
        let (end, mut times) = (Instant::now() + period, Vec::new());
        scope(|scope| {
            scope.spawn(|| flood(address, end));
            while times.is_empty() || Instant::now() + 3 * PROBE_INTERVAL < end {
                sleep(PROBE_INTERVAL);
                let began = Instant::now();
                pipe.put("probe", "next");
                let write = millis_since(began);
                times.push([time_repair(&self.site.file(0), 0, Damage::Delete), write]);
            }
        });
        times
    }
}

pub(crate) fn delays(bench: &BenchRun) -> Vec<Figure> {
    if !has_etcd_api(bench) {
        return Vec::new();
    }
    let hosts: Vec<_> =
        bench.binaries.iter().chain(&bench.binaries[..1]).map(|binary| FloodHost::start(bench, binary)).collect();
    let (period, other) = (Duration::from_millis(bench.size_for(1_500, 300)), bench.binaries.len());
    let floods = [("writes", write_flood as Flood), ("large reads", read_flood)];
    let figures = floods.into_iter().flat_map(|(name, flood)| {
        let results =
            in_turn(bench.size_for(5, 1), hosts.len(), |at| hosts[at % other].probe(flood, &hosts[at].address, period));
        [(0, "deleted file restored"), (1, "put of mgmt itself")].map(|(part, what)| {
            let times = results.iter().map(|rounds| rounds.iter().flatten().map(|times| times[part]));
            let medians: Vec<_> = times.map(|times| median(&times.collect::<Vec<_>>())).collect();
            Figure::new(format!("{what}, in a flood of {name}"), FigureUnit::Millis, &medians[..other])
                .beside("the flood at another agent", medians[other])
        })
    });
    figures.collect()
}
