//! One test of the simulation: a seed that must break no rule, or a deliberate defect that must break one.

use std::fmt;

use mgmt_consensus::mutant::{self, Mutant};

use crate::phases::{self, RunResult};
use crate::plan::SimulationPlan;
use crate::run_record::RunStatistics;
use crate::scripts::{SCRIPTS, Script};

/// What a run simulates.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Mode {
    /// The consensus group and its store, under random faults.
    Group,
    /// The same with hosts that also have agents, with exports, collected files and engines.
    Whole,
    /// The same with a small group, and hosts that are attached to it.
    Attached,
    /// A fixed situation, in which the seed only decides the timing.
    Script(&'static Script),
}

impl Mode {
    /// The modes with random faults.
    pub(crate) const RANDOM: [Self; 3] = [Self::Group, Self::Whole, Self::Attached];

    pub(crate) fn scripts() -> impl Iterator<Item = Self> {
        SCRIPTS.iter().map(Self::Script)
    }

    pub(crate) fn named(name: &str) -> Result<Self, String> {
        let mut all = Self::RANDOM.into_iter().chain(Self::scripts());
        all.find(|mode| mode.name() == name).ok_or_else(|| format!("there is no mode or script '{name}'"))
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Group => "group",
            Self::Whole => "whole",
            Self::Attached => "attached",
            Self::Script(script) => script.name,
        }
    }

    /// The plan of a seed. A script has none.
    pub(crate) fn plan(self, seed: u64) -> Option<SimulationPlan> {
        match self {
            Self::Group => Some(SimulationPlan::from_seed(seed)),
            Self::Whole => Some(SimulationPlan::with_agents(seed)),
            Self::Attached => Some(SimulationPlan::with_attached_hosts(seed)),
            Self::Script(_) => None,
        }
    }

    /// Runs a seed. `aloud` prints each line of the trace at once.
    pub(crate) fn run(self, seed: u64, defect: Option<Mutant>, aloud: bool) -> RunResult {
        let _active = mutant::activate(defect);
        match self {
            Self::Script(script) => RunResult { broken: script.run(seed).err(), ..RunResult::default() },
            _ => phases::run(self.plan(seed).expect("only a script has no plan"), aloud),
        }
    }

    fn replay_command(self, seed: u64) -> String {
        let option = match self {
            Self::Group => String::new(),
            Self::Whole | Self::Attached => format!(" --{}", self.name()),
            Self::Script(script) => format!(" --script {}", script.name),
        };
        format!("cargo test --test simulation -- --seed {seed}{option}")
    }
}

/// All deliberate defects, each with the mode in which it shows.
pub(crate) fn defects() -> impl Iterator<Item = (Mutant, Mode)> {
    let random = Mutant::ALL.into_iter().map(|defect| match defect {
        _ if Mutant::EXCHANGE_MUTANTS.contains(&defect) => (defect, Mode::Whole),
        _ if Mutant::FEED_MUTANTS.contains(&defect) => (defect, Mode::Attached),
        _ => (defect, Mode::Group),
    });
    random.chain(SCRIPTS.iter().flat_map(|script| script.defects.iter().map(|defect| (*defect, Mode::Script(script)))))
}

pub(crate) fn defect_named(name: &str) -> Result<Mutant, String> {
    let all: Vec<Mutant> = defects().map(|(defect, _)| defect).collect();
    let found = all.iter().copied().find(|defect| format!("{defect:?}") == name);
    found.ok_or_else(|| format!("there is no mutant '{name}': use one of {all:?}"))
}

/// What a case requires of its seed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Expectation {
    /// It breaks no rule.
    Passes,
    /// It breaks no rule, and a second run has the same trace.
    Repeats,
    /// It breaks a rule only with this defect. If it does not, one of the first `search_limit` seeds must.
    /// `trusts_seed` saves the run without the defect, unless a search was needed.
    Catches { defect: Mutant, search_limit: u64, trusts_seed: bool },
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Case {
    pub(crate) mode: Mode,
    pub(crate) seed: u64,
    pub(crate) expectation: Expectation,
}

/// The result of a case that has passed.
#[derive(Default)]
pub(crate) struct Passed {
    /// Follows the `ok` in its line.
    pub(crate) remark: String,
    pub(crate) statistics: RunStatistics,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.expectation {
            Expectation::Passes => write!(f, "{}::seed_{}", self.mode.name(), self.seed),
            Expectation::Repeats => write!(f, "{}::seed_{}_twice", self.mode.name(), self.seed),
            Expectation::Catches { defect, .. } => write!(f, "defect::{defect:?}"),
        }
    }
}

impl Case {
    /// The error explains the failure, and has the command that repeats it.
    pub(crate) fn run(&self) -> Result<Passed, String> {
        let result = match self.expectation {
            Expectation::Catches { defect, search_limit, trusts_seed } => {
                return self.catch(defect, search_limit, trusts_seed);
            }
            Expectation::Passes => run_without_defect(self.mode, self.seed)?,
            Expectation::Repeats => self.run_twice()?,
        };
        Ok(Passed { statistics: result.tally, ..Passed::default() })
    }

    fn run_twice(&self) -> Result<RunResult, String> {
        let first = run_without_defect(self.mode, self.seed)?;
        let second = run_without_defect(self.mode, self.seed)?;
        if first.sum == second.sum {
            return Ok(first);
        }
        let difference = first.last.iter().zip(&second.last).find(|(one, other)| one != other);
        Err(format!(
            "two runs have different traces; the first difference in their last lines: {difference:#?}\n\
             compare two runs of: {}",
            self.mode.replay_command(self.seed)
        ))
    }

    /// The search starts at 0, not at `MGMT_SEED`, so that the same code always catches the same defects.
    fn catch(&self, defect: Mutant, search_limit: u64, trusts_seed: bool) -> Result<Passed, String> {
        let mut seeds = std::iter::once(self.seed).chain((0..search_limit).filter(|seed| *seed != self.seed));
        let caught = seeds.find_map(|seed| Some((seed, self.mode.run(seed, Some(defect), false).broken?)));
        let Some((seed, violation)) = caught else {
            return Err(format!(
                "neither seed {} nor the first {search_limit} catch it\n\
                 repeat with: cargo test --test simulation -- mutants --mutant {defect:?} --limit {search_limit}",
                self.seed
            ));
        };
        // A seed that fails anyway proves nothing about the defect.
        if !trusts_seed || seed != self.seed {
            run_without_defect(self.mode, seed)?;
        }
        let mut remark = format!(" (seed {seed}: {})", violation.rule);
        if seed != self.seed {
            remark +=
                &format!("\n  to save this search, write `{defect:?} {seed}` in tests/simulation/defect-seeds.txt");
        }
        Ok(Passed { remark, ..Passed::default() })
    }
}

fn run_without_defect(mode: Mode, seed: u64) -> Result<RunResult, String> {
    let result = mode.run(seed, None, false);
    let Some(violation) = &result.broken else { return Ok(result) };
    let trace: String = result.last.iter().flat_map(|line| [line, "\n"]).collect();
    Err(format!(
        "{trace}BROKEN {violation}\nrepeat with: {}\nand add `{} {seed}` to tests/simulation/failed-seeds.txt",
        mode.replay_command(seed),
        mode.name()
    ))
}
