//! Selects the cases that the command line asks for, runs them on all cores, and reports in the form of libtest.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;

use tokio::time::Instant;

use crate::arguments::{Arguments, Selection};
use crate::case::{Case, Expectation, Mode, Passed, defect_named, defects};
use crate::host_runtime::capture_panics;
use crate::run_record::RunStatistics;

/// New seeds of each of the three modes with random faults, in each commit.
const COMMIT_SEEDS: u64 = 34;
/// Seeds of a campaign that run a second time, to compare the traces.
const REPEATED_SEEDS: u64 = 20;
/// The stack of a main thread. Without optimization, the futures of a host are copied through many frames.
const STACK_BYTES: usize = 8 << 20;

/// Does what the arguments ask for. The error is a mistake in them or in a file of seeds.
pub(crate) fn execute(arguments: &Arguments) -> Result<ExitCode, String> {
    if let Some(seed) = arguments.traced_seed {
        return Ok(trace_seed(arguments, seed));
    }
    let mut cases = select(arguments)?;
    let all = cases.len();
    cases.retain(|case| arguments.filter.selects(&case.to_string()));
    if arguments.only_lists {
        cases.iter().for_each(|case| println!("{case}: test"));
        return Ok(ExitCode::SUCCESS);
    }
    Ok(run_and_report(&cases, all - cases.len(), arguments.threads))
}

fn trace_seed(arguments: &Arguments, seed: u64) -> ExitCode {
    capture_panics();
    if let Some(plan) = arguments.mode.plan(seed) {
        eprintln!("{plan:#?}");
    }
    let result = arguments.mode.run(seed, arguments.defect, true);
    println!("sum {:016x} of {} events; {:?}", result.sum.0, result.sum.1, result.tally);
    let Some(violation) = result.broken else { return ExitCode::SUCCESS };
    println!("BROKEN {violation}");
    ExitCode::FAILURE
}

fn select(arguments: &Arguments) -> Result<Vec<Case>, String> {
    let new_seeds = |mode: Mode, count: u64, repeated: u64| {
        (0..count).map(move |number| Case {
            mode,
            seed: arguments.first_seed.wrapping_add(number),
            expectation: if number < repeated { Expectation::Repeats } else { Expectation::Passes },
        })
    };
    let scripts = |count| Mode::scripts().flat_map(move |mode| new_seeds(mode, count, 0));
    let mut cases = Vec::new();
    match arguments.selection {
        Selection::Short => cases.extend(Mode::RANDOM.into_iter().flat_map(|mode| new_seeds(mode, 1, 0))),
        Selection::EachCommit => {
            // First, because the search for one of them can take longer than everything else.
            cases.extend(defect_cases(arguments)?);
            cases.extend(failed_seeds()?);
            let count = arguments.seeds.unwrap_or(COMMIT_SEEDS);
            cases.extend(Mode::RANDOM.into_iter().flat_map(|mode| new_seeds(mode, count, 1)));
            cases.extend(scripts(1));
        }
        Selection::Campaign => cases.extend(new_seeds(arguments.mode, arguments.seeds.unwrap_or(500), REPEATED_SEEDS)),
        Selection::Scripts => {
            cases.extend(defect_cases(arguments)?.into_iter().filter(|case| matches!(case.mode, Mode::Script(_))));
            cases.extend(scripts(arguments.seeds.unwrap_or(10)));
        }
        Selection::Mutants => cases.extend(defect_cases(arguments)?),
    }
    Ok(cases)
}

fn failed_seeds() -> Result<Vec<Case>, String> {
    let seeds = read_seeds("failed-seeds.txt", include_str!("failed-seeds.txt"), Mode::named)?;
    Ok(seeds.into_iter().map(|(mode, seed)| Case { mode, seed, expectation: Expectation::Passes }).collect())
}

/// A defect without a recorded seed is searched for from 0.
fn defect_cases(arguments: &Arguments) -> Result<Vec<Case>, String> {
    let seeds = BTreeMap::from_iter(read_seeds("defect-seeds.txt", include_str!("defect-seeds.txt"), defect_named)?);
    let chosen = defects().filter(|(defect, _)| arguments.defect.is_none_or(|only| only == *defect));
    let trusts_seed = arguments.selection == Selection::EachCommit;
    let case = |(defect, mode)| Case {
        mode,
        seed: seeds.get(&defect).copied().unwrap_or(0),
        expectation: Expectation::Catches { defect, search_limit: arguments.search_limit, trusts_seed },
    };
    Ok(chosen.map(case).collect())
}

/// Reads lines of `NAME SEED`. `#` begins a comment.
fn read_seeds<T>(file: &str, text: &str, named: fn(&str) -> Result<T, String>) -> Result<Vec<(T, u64)>, String> {
    let read_line = |line: &str| {
        let (name, seed) = line.split_once(' ').ok_or("expected a name and a seed")?;
        Ok::<_, String>((named(name)?, seed.trim().parse::<u64>().map_err(|error| error.to_string())?))
    };
    let lines = text.lines().map(|line| line.split_once('#').map_or(line, |(data, _)| data).trim());
    let lines = lines.filter(|line| !line.is_empty());
    lines.map(|line| read_line(line).map_err(|why| format!("{file}: '{line}': {why}"))).collect()
}

/// Runs the cases in parallel, and passes on each result as soon as it is known.
fn run_in_parallel(cases: &[Case], threads: u64, mut report: impl FnMut(&Case, Result<Passed, String>)) {
    let next = AtomicUsize::new(0);
    let (sender, results) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..threads {
            let next = &next;
            let sender = sender.clone();
            let work = move || {
                while let Some(case) = cases.get(next.fetch_add(1, Ordering::Relaxed)) {
                    sender.send((case, case.run())).expect("the receiver waits for all threads");
                }
            };
            thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, work).expect("a thread starts");
        }
        drop(sender);
        results.into_iter().for_each(|(case, result)| report(case, result));
    });
}

fn run_and_report(cases: &[Case], filtered_out: usize, threads: u64) -> ExitCode {
    capture_panics();
    let start = Instant::now();
    let mut statistics = RunStatistics::default();
    let mut failures = Vec::new();
    println!("\nrunning {} tests", cases.len());
    run_in_parallel(cases, threads, |case, result| match result {
        Ok(passed) => {
            println!("test {case} ... ok{}", passed.remark);
            statistics.add(&passed.statistics);
        }
        Err(why) => {
            println!("test {case} ... FAILED\n\n{why}\n");
            failures.push(case.to_string());
        }
    });
    if statistics.nanos > 0 {
        print_statistics(&statistics);
    }
    if !failures.is_empty() {
        println!("\nfailures:\n    {}", failures.join("\n    "));
    }
    println!(
        "\ntest result: {}. {} passed; {} failed; 0 ignored; 0 measured; {filtered_out} filtered out; finished in {:.2}s\n",
        if failures.is_empty() { "ok" } else { "FAILED" },
        cases.len() - failures.len(),
        failures.len(),
        start.elapsed().as_secs_f64()
    );
    if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn print_statistics(statistics: &RunStatistics) {
    let RunStatistics { faults, acknowledged, unknown, repeated, watched, leaders, steps, role_changes, nanos } =
        statistics;
    println!("\n{} faults in {} s of virtual time: {faults:?}", faults.values().sum::<u64>(), nanos / 1_000_000_000);
    println!("{leaders} leaders, {steps} changes of voters, {role_changes} changes of role");
    println!("operations: {acknowledged} acknowledged, {unknown} unknown, {repeated} in the log more than once");
    println!("{watched} events shown to watchers");
}
