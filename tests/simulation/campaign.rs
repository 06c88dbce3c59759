//! The command line of the simulation, and runs of many seeds.

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, mpsc};
use std::thread;

use mgmt_consensus::mutant::{self, Mutant};
use tokio::time::Instant;

use crate::phases::{RunResult, run};
use crate::plan::SimulationPlan;
use crate::run_record::RunStatistics;

/// Seeds of an ordinary test run.
const DEFAULT_SEEDS: u64 = 4;
/// Seeds of an ordinary test run in which hosts have agents. These runs are longer.
const DEFAULT_AGENT_SEEDS: u64 = 2;
/// Seeds of a campaign that run a second time, to compare the traces.
const REPEATED_SEEDS: u64 = 20;
/// Seeds between two lines of progress.
const PROGRESS_SEEDS: u64 = 25;

/// What a run simulates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SimulationScope {
    /// The consensus group and its store.
    Group,
    /// Hosts that also have agents, with exports, collected files and engines.
    WithAgents,
    /// A small group, and hosts that are attached to it.
    Attached,
}

impl SimulationScope {
    fn plan(self, seed: u64) -> SimulationPlan {
        match self {
            Self::Group => SimulationPlan::from_seed(seed),
            Self::Attached => SimulationPlan::with_attached_hosts(seed),
            Self::WithAgents => SimulationPlan::with_agents(seed),
        }
    }

    /// The flag that selects it.
    const fn flag(self) -> &'static str {
        match self {
            Self::Group => "",
            Self::Attached => " --attached",
            Self::WithAgents => " --whole",
        }
    }

    /// The simulation in which a defect shows.
    fn of(mutant: Mutant) -> Self {
        if Mutant::EXCHANGE_MUTANTS.contains(&mutant) {
            Self::WithAgents
        } else if Mutant::FEED_MUTANTS.contains(&mutant) {
            Self::Attached
        } else {
            Self::Group
        }
    }
}

/// What the command line asks for.
#[derive(Debug)]
pub(crate) enum CampaignCommand {
    /// A few seeds, each run twice.
    Default,
    /// One seed, with its trace.
    Seed { world: SimulationScope, seed: u64, mutant: Option<Mutant> },
    /// The scripts for attached hosts, each also with its deliberate defects.
    Scripts { from: u64, seeds: u64 },
    /// Many seeds.
    Campaign { world: SimulationScope, from: u64, seeds: u64 },
    /// Every deliberate defect, each with seeds until it is caught.
    Mutants { from: u64, limit: u64, only: Option<Mutant> },
}

/// Reads the command line. Arguments for an ordinary test harness, such as `--nocapture`, are ignored.
pub(crate) fn parse_arguments(arguments: &[String]) -> Result<CampaignCommand, String> {
    let value = |name: &str| -> Result<Option<&String>, String> {
        match arguments.iter().position(|argument| argument == name) {
            Some(at) => arguments.get(at + 1).map(Some).ok_or_else(|| format!("{name} needs a value")),
            None => Ok(None),
        }
    };
    let number = |name: &str| -> Result<Option<u64>, String> {
        let parse = |text: &String| text.parse().map_err(|_| format!("{name}: '{text}' is not a number"));
        value(name)?.map(parse).transpose()
    };
    let chosen = match value("--mutant")? {
        None => None,
        Some(name) => {
            let known = Mutant::ALL.into_iter().find(|mutant| format!("{mutant:?}") == *name);
            Some(known.ok_or_else(|| format!("there is no mutant '{name}': use one of {:?}", Mutant::ALL))?)
        }
    };
    let from = number("--from")?.unwrap_or(0);
    let world = if arguments.iter().any(|argument| argument == "--whole") {
        SimulationScope::WithAgents
    } else if arguments.iter().any(|argument| argument == "--attached") {
        SimulationScope::Attached
    } else {
        SimulationScope::Group
    };
    Ok(match arguments.first().map(String::as_str) {
        Some("campaign") => CampaignCommand::Campaign { world, from, seeds: number("--seeds")?.unwrap_or(500) },
        Some("scripts") => CampaignCommand::Scripts { from, seeds: number("--seeds")?.unwrap_or(10) },
        Some("mutants") => CampaignCommand::Mutants { from, limit: number("--limit")?.unwrap_or(600), only: chosen },
        _ => match number("--seed")? {
            Some(seed) => CampaignCommand::Seed { world, seed, mutant: chosen },
            None => CampaignCommand::Default,
        },
    })
}

impl CampaignCommand {
    /// Runs the order. The exit code tells whether all rules held.
    pub(crate) fn execute(self) -> ExitCode {
        let kept = match self {
            Self::Default => crate::scripts::run_all(0..1, false) && run_default_seeds(),
            Self::Scripts { from, seeds } => crate::scripts::run_all(from..from + seeds, true),
            Self::Seed { world, seed, mutant } => run_seed(world, seed, mutant),
            Self::Campaign { world, from, seeds } => campaign(world, from, seeds),
            Self::Mutants { from, limit, only } => mutants(from, limit, only),
        };
        if kept { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

fn run_seed(world: SimulationScope, seed: u64, chosen: Option<Mutant>) -> bool {
    let _chosen = mutant::activate(chosen);
    let plan = world.plan(seed);
    eprintln!("{plan:#?}");
    let outcome = run(plan, true);
    println!("sum {:016x} of {} events; {:?}", outcome.sum.0, outcome.sum.1, outcome.tally);
    match outcome.broken {
        None => true,
        Some(violation) => {
            println!("BROKEN {violation}");
            false
        }
    }
}

/// Prints the broken rule, the end of the trace, and the command that replays the seed.
fn print_failure(world: SimulationScope, seed: u64, outcome: &RunResult) {
    if let Some(violation) = &outcome.broken {
        println!("\nseed {seed} BROKEN {violation}\n\nthe end of its trace:");
        outcome.last.iter().for_each(|line| println!("{line}"));
        println!("\ncargo test --release --test simulation -- --seed {seed}{}\n", world.flag());
    }
}

/// Whether two runs of a seed have the same trace, or `None` if a rule was broken.
fn has_same_trace_twice(world: SimulationScope, seed: u64) -> Option<bool> {
    let (first, second) = (run(world.plan(seed), false), run(world.plan(seed), false));
    if first.broken.is_some() {
        print_failure(world, seed, &first);
        return None;
    }
    if first.sum != second.sum {
        println!("seed {seed} has different traces: {:?} and {:?}", first.sum, second.sum);
        let differs = first.last.iter().zip(&second.last).find(|(one, other)| one != other);
        println!("first difference in the last lines: {differs:#?}");
    }
    Some(first.sum == second.sum)
}

fn run_default_seeds() -> bool {
    let all = |(world, seeds)| (0..seeds).all(|seed| has_same_trace_twice(world, seed) == Some(true));
    let kept = [
        (SimulationScope::Group, DEFAULT_SEEDS),
        (SimulationScope::WithAgents, DEFAULT_AGENT_SEEDS),
        (SimulationScope::Attached, DEFAULT_AGENT_SEEDS),
    ]
    .into_iter()
    .all(all);
    if kept {
        println!(
            "simulation: {DEFAULT_SEEDS} seeds of the group and {DEFAULT_AGENT_SEEDS} each of whole nodes and attached hosts, all twice with the same trace; no rule broken"
        );
    }
    kept
}

/// Runs seeds in parallel on all cores, and passes on each result in any order.
fn on_all_cores(world: SimulationScope, from: u64, seeds: u64, mut hear: impl FnMut(u64, RunResult)) {
    let next = AtomicU64::new(from);
    let (told, heard) = mpsc::channel();
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..cores {
            let (next, told) = (&next, told.clone());
            scope.spawn(move || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= from + seeds || told.send((seed, run(world.plan(seed), false))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(told);
        for (seed, outcome) in heard {
            hear(seed, outcome);
        }
    });
}

fn campaign(world: SimulationScope, from: u64, seeds: u64) -> bool {
    let start = Instant::now();
    let (mut tally, mut broken, mut done, mut events) = (RunStatistics::default(), Vec::new(), 0, 0);
    on_all_cores(world, from, seeds, |seed, outcome| {
        done += 1;
        events += outcome.sum.1;
        tally.add(&outcome.tally);
        if outcome.broken.is_some() {
            print_failure(world, seed, &outcome);
            broken.push(seed);
        }
        if done % PROGRESS_SEEDS == 0 {
            let seconds = start.elapsed().as_secs_f64();
            println!("{done} of {seeds} seeds, {:.1} a second, {} broken", done as f64 / seconds, broken.len());
        }
    });
    let twice = Mutex::new(Vec::new());
    let again = REPEATED_SEEDS.min(seeds);
    thread::scope(|scope| {
        for half in 0..2 {
            let twice = &twice;
            scope.spawn(move || {
                for seed in (from + half..from + again)
                    .step_by(2)
                    .filter(|seed| has_same_trace_twice(world, *seed) == Some(false))
                {
                    twice.lock().expect("pushed to only").push(seed);
                }
            });
        }
    });
    let differ = twice.into_inner().expect("pushed to only");
    let seconds = start.elapsed().as_secs_f64();
    println!("\nseeds {from}..{}: {} broken {broken:?}", from + seeds, broken.len());
    println!("run again: {again}, with a different trace: {differ:?}");
    println!("faults: {}", tally.faults.values().sum::<u64>());
    tally.faults.iter().for_each(|(fault, count)| println!("  {count:>8} {fault:?}"));
    println!("leaders {}, changes of voters {}", tally.leaders, tally.steps);
    println!("changes of role {}", tally.role_changes);
    println!(
        "operations: {} acknowledged, {} unknown, {} in the log more than once",
        tally.acknowledged, tally.unknown, tally.repeated
    );
    println!("events shown to watchers {}, lines of trace {events}", tally.watched);
    println!(
        "virtual time {:.0} s in {seconds:.1} s, {:.2} seeds a second",
        tally.nanos as f64 / 1e9,
        seeds as f64 / seconds
    );
    broken.is_empty() && differ.is_empty()
}

/// Runs seeds with each defect until it is caught. Defects run in parallel, the seeds of one defect in order.
fn mutants(from: u64, limit: u64, only: Option<Mutant>) -> bool {
    let start = Instant::now();
    let left: Vec<Mutant> = Mutant::ALL.into_iter().filter(|mutant| only.is_none_or(|only| only == *mutant)).collect();
    let (next, caught) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                loop {
                    let at = usize::try_from(next.fetch_add(1, Ordering::Relaxed)).expect("small");
                    let Some(mutant) = left.get(at) else { return };
                    let _chosen = mutant::activate(Some(*mutant));
                    let begun = Instant::now();
                    let catch = (from..from + limit).find_map(|seed| {
                        let broken = run(SimulationScope::of(*mutant).plan(seed), false).broken?;
                        Some((seed, broken))
                    });
                    match &catch {
                        Some((seed, broken)) => print!("{mutant:?}: seed {seed}, {}", broken.rule),
                        None => print!("{mutant:?}: NOT CAUGHT by {limit} seeds"),
                    }
                    println!(", {:.1} s", begun.elapsed().as_secs_f64());
                    caught.lock().expect("pushed to only").push((*mutant, catch));
                }
            });
        }
    });
    let mut caught = caught.into_inner().expect("pushed to only");
    caught.sort_by_key(|(mutant, _)| *mutant);
    println!("\n{:<26} {:>5}  caught by", "mutant", "seeds");
    for (mutant, catch) in &caught {
        match catch {
            Some((seed, broken)) => println!("{:<26} {:>5}  {}", format!("{mutant:?}"), seed - from + 1, broken.rule),
            None => println!("{:<26} {:>5}  nothing", format!("{mutant:?}"), "-"),
        }
    }
    println!("{:.1} s", start.elapsed().as_secs_f64());
    caught.iter().all(|(_, catch)| catch.is_some())
}
