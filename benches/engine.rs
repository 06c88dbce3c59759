//! The engine with resources that do nothing, beside a floor: counting in-degrees of the same graph.
//!
//! `cargo bench --bench engine`

#![allow(clippy::disallowed_methods, clippy::print_stdout, reason = "a bench measures and prints")]

use std::collections::{BTreeSet, VecDeque};
use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mgmt_engine::report::Report;
use mgmt_engine::resource::{Applied, ApplyContext, CheckContext, CheckResult, Drift, Fault, Resource};
use mgmt_engine::runner::core::EngineState;
use mgmt_engine::runner::{Config, Engine, Observer, PendingRefreshStore};
use mgmt_engine::schedule::ScheduleOptions;
use mgmt_engine::{Graph, Id, Meta, Vertex};

const VERTICES: usize = 100_000;
const RUNS: usize = 7;

#[derive(Debug, PartialEq)]
struct Noop(u32);

#[derive(Debug)]
struct ImpossibleDrift;
impl std::fmt::Display for ImpossibleDrift {
    fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        Ok(())
    }
}
impl Drift for ImpossibleDrift {}

impl Resource for Noop {
    type Drift = ImpossibleDrift;
    async fn check(&self, _: &CheckContext) -> Result<CheckResult<ImpossibleDrift>, Fault> {
        Ok(CheckResult::Converged)
    }
    async fn apply(&self, _: ImpossibleDrift, _: &ApplyContext) -> Result<Applied, Fault> {
        Ok(Applied::Unchanged)
    }
}

struct NullObserver;
impl Observer for NullObserver {
    fn report(&self, _: &Report) {}
    fn converged(&self, _: bool) {}
}
impl PendingRefreshStore for NullObserver {
    fn persist(&self, _: &[Id], _: bool) -> std::io::Result<()> {
        Ok(())
    }
    fn persist_failed(&self, _: &std::io::Error) {}
}

fn graph(count: usize, version: impl Fn(usize) -> u32, edges: &[(usize, usize)]) -> Graph {
    let mut graph = Graph::new("bench");
    for n in 0..count {
        let resource = Arc::new(Noop(version(n)));
        graph.add(Vertex::new(Id::new("noop", &format!("n{n}")), resource, Meta::default())).expect("new names");
    }
    for (from, to) in edges {
        graph.connect(*from, *to, false);
    }
    graph.finish(&[]).expect("edges go upwards");
    graph
}

/// The edges of 100 layers. Each vertex depends on three of the layer before, with fixed pseudorandom choices.
fn layered_edges(count: usize) -> Vec<(usize, usize)> {
    let width = count / 100;
    let mut seed = 1_u64;
    let mut edges = Vec::new();
    for n in width..count {
        for _ in 0..3 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let back = usize::try_from(seed >> 33).expect("31 bits") % width;
            edges.push(((n / width - 1) * width + back, n));
        }
    }
    edges
}

/// The floor: a topological order by in-degrees on one thread.
fn time_in_degree_order(count: usize, edges: &[(usize, usize)]) -> Duration {
    let began = Instant::now();
    let mut waits = vec![0_u32; count];
    let mut after = vec![Vec::new(); count];
    for (from, to) in edges {
        after[*from].push(*to);
        waits[*to] += 1;
    }
    let mut ready: VecDeque<usize> = (0..count).filter(|n| waits[*n] == 0).collect();
    let mut done = 0;
    while let Some(n) = ready.pop_front() {
        done += 1;
        for next in &after[n] {
            waits[*next] -= 1;
            if waits[*next] == 0 {
                ready.push_back(*next);
            }
        }
    }
    assert_eq!(black_box(done), count);
    began.elapsed()
}

fn engine(runtime: &tokio::runtime::Runtime) -> Engine {
    let options = ScheduleOptions { noop: false, recheck: true, converged: Duration::ZERO };
    Engine::start(
        Config { options, workers: None, clock: mgmt_engine::Clock::start() },
        runtime.handle().clone(),
        Box::new(NullObserver),
        Box::new(NullObserver),
    )
    .expect("threads")
}

fn converged(runtime: &tokio::runtime::Runtime, engine: &Engine) {
    let mut state = engine.subscribe_state();
    runtime.block_on(state.wait_for(|state| *state == EngineState::Converged)).expect("the engine runs");
}

fn median(mut times: Vec<Duration>) -> String {
    times.sort_unstable();
    format!("{:>8.2} ms (best {:.2})", times[times.len() / 2].as_secs_f64() * 1e3, times[0].as_secs_f64() * 1e3)
}

fn main() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    let chain: Vec<_> = (1..VERTICES).map(|n| (n - 1, n)).collect();
    for (shape, edges) in
        [("one layer", vec![]), ("chain", chain), ("100 random layers, 3 edges each", layered_edges(VERTICES))]
    {
        let graph = graph(VERTICES, |_| 0, &edges);
        let (mut floor_command, mut ours) = (Vec::new(), Vec::new());
        for _ in 0..RUNS {
            floor_command.push(time_in_degree_order(VERTICES, &edges));
            let (engine, graph) = (engine(&runtime), graph.clone());
            let began = Instant::now();
            engine.replace(graph, &BTreeSet::new());
            converged(&runtime, &engine);
            ours.push(began.elapsed());
        }
        println!(
            "{VERTICES} noop vertices, {shape:<32} engine {}   in-degree count {}",
            median(ours),
            median(floor_command)
        );
    }
    for (what, version) in [("equal", 0), ("1 % different", 100), ("all different", 1)] {
        let mut times = Vec::new();
        let edges = layered_edges(10_000);
        for _ in 0..RUNS {
            let engine = engine(&runtime);
            engine.replace(graph(10_000, |_| 0, &edges), &BTreeSet::new());
            converged(&runtime, &engine);
            let next = graph(10_000, |n| u32::from(version > 0 && n % version == 0), &edges);
            let began = Instant::now();
            engine.replace(next, &BTreeSet::new());
            converged(&runtime, &engine);
            times.push(began.elapsed());
        }
        println!("10000 vertices replaced by a graph that is {what:<16} {}", median(times));
    }
}
