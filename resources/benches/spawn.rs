//! Compares 1,000 runs of `true` by the exec kind (check and apply) with a bare `posix_spawn` and wait, equally
//! concurrent.
//!
//! `cargo bench -p mgmt-resources --bench spawn [-- BALLAST_MIB]`. Ballast is allocated memory: it would slow down a
//! fork.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark that prints its results")]

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::time::Instant;

use mgmt_engine::dyn_resource::AnyResource;
use mgmt_engine::resource::{ApplyContext, Cause, CheckContext, CheckResult};
use mgmt_host::HostServices;
use mgmt_host::Machine;
use mgmt_host::system::saved_state::SavedState;
use mgmt_host::system::watches::FileWatches;
use mgmt_resources::kind::{BuildContext, ParamValue, Params};
use mgmt_resources::kinds::exec::declaration::INFO;

const RUNS: usize = 1_000;
const THREADS: usize = 2;
const IN_FLIGHT: usize = 8;
const ROUNDS: usize = 7;

fn main() {
    let ballast: usize = std::env::args().skip(1).find_map(|arg| arg.parse().ok()).unwrap_or(0);
    let ballast = vec![1_u8; ballast << 20];
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(THREADS).enable_all().build().unwrap();
    let (plain, in_directory) = (resource(None), resource(Some("/tmp")));
    let mut rows: Vec<[Cost; 4]> = Vec::new();
    for _ in 0..ROUNDS {
        // Interleaved, so that other load on the machine disturbs all variants alike.
        rows.push([
            cost(|| bare(false)),
            cost(|| bare(true)),
            cost(|| runtime.block_on(exec(&plain))),
            cost(|| runtime.block_on(exec(&in_directory))),
        ]);
    }
    println!("{RUNS} runs, {IN_FLIGHT} in flight, ballast {} MiB, {ROUNDS} rounds:", ballast.len() >> 20);
    let names = ["bare spawn and wait", "bare, output piped", "exec: check and apply", "exec with cwd"];
    for (column, name) in names.into_iter().enumerate() {
        let median = |column: usize| {
            let mut walls: Vec<u128> = rows.iter().map(|row| row[column].wall_ms).collect();
            walls.sort_unstable();
            walls[ROUNDS / 2]
        };
        let cpu = |column: usize| rows.iter().map(|row| row[column].cpu_ms).sum::<u64>() / ROUNDS as u64;
        let (wall, busy) = (median(column), cpu(column));
        let (wall_ratio, cpu_ratio) = (wall as f64 / median(0) as f64, busy as f64 / cpu(0) as f64);
        println!("  {name:22} median {wall} ms, {wall_ratio:.2} x bare; CPU {busy} ms, {cpu_ratio:.2} x bare");
    }
}

#[derive(Clone, Copy)]
struct Cost {
    wall_ms: u128,
    cpu_ms: u64,
}

/// Measures wall-clock time, and the CPU time of this process and its finished children.
fn cost(work: impl FnOnce()) -> Cost {
    let (start, busy) = (Instant::now(), cpu_ms());
    work();
    Cost { wall_ms: start.elapsed().as_millis(), cpu_ms: cpu_ms() - busy }
}

/// The CPU time from /proc, which counts in hundredths of a second: precise enough for a thousand runs.
fn cpu_ms() -> u64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields = stat.rsplit(')').next().unwrap().split_whitespace().skip(11).take(4);
    fields.map(|ticks| ticks.parse::<u64>().unwrap() * 10).sum()
}

fn bare(piped: bool) {
    let left = AtomicUsize::new(RUNS);
    std::thread::scope(|scope| {
        for _ in 0..IN_FLIGHT {
            scope.spawn(|| {
                while left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok() {
                    let mut command = Command::new("/bin/true");
                    command.stdin(Stdio::null());
                    if piped {
                        command.stdout(Stdio::piped()).stderr(Stdio::piped());
                        command.output().unwrap();
                    } else {
                        command.status().unwrap();
                    }
                }
            });
        }
    });
}

fn resource(cwd: Option<&str>) -> AnyResource {
    let host = Arc::new(HostServices {
        saved_state: SavedState::new(PathBuf::from("/nonexistent")),
        ..HostServices::new(Machine::of_process(), FileWatches::start().unwrap())
    });
    let mut params = Params::default();
    params.set("cmd", ParamValue::Text("true".to_owned()));
    params.set("env", ParamValue::Map(BTreeMap::new()));
    if let Some(cwd) = cwd {
        params.set("cwd", ParamValue::Text(cwd.to_owned()));
    }
    let context = BuildContext::new(&host, "bench");
    (INFO.build)(&mut params, &context).unwrap().resource
}

async fn exec(resource: &AnyResource) {
    let left = Arc::new(AtomicUsize::new(RUNS));
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..IN_FLIGHT {
        let (resource, left) = (Arc::clone(resource), Arc::clone(&left));
        tasks.spawn(async move {
            while left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok() {
                let look = CheckContext::for_cause(Cause::First);
                let CheckResult::Drifted(fix) = Arc::clone(&resource).check(look).await.unwrap() else {
                    panic!("clean")
                };
                fix.apply(ApplyContext::for_cause(Cause::First)).await.unwrap();
            }
        });
    }
    while let Some(done) = tasks.join_next().await {
        done.unwrap();
    }
}
