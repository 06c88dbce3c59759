//! The programs of `yield_to`: which of them run, what they cover, and how long repairs have waited for them.
//!
//! While none runs, a question costs one look-up of a path for each program. What a program covers is worked out only
//! when it is met at work, so loading a graph costs nothing, and symbolic links count as they are then.

mod sign;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::Id;
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::time::Instant;

use crate::machine::Machine;
use crate::system::observation::SharedObservation;

pub use sign::{ProgramSign, lock_refusal};
use sign::{RunIdentity, SignProbe};

/// One entry of `yield_to`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProgramRule {
    pub name: String,
    pub sign: ProgramSign,
    /// Targets as `mgmt pause` takes them.
    pub covers: Vec<String>,
    /// For each run of the program, from its first deferral.
    pub limit: Duration,
}

/// Whether a program covers a resource.
pub type ProgramCoverage = Box<dyn Fn(&Id) -> bool + Send>;
type CoverageFinder = Box<dyn Fn(&[String]) -> ProgramCoverage + Send + Sync>;

pub struct YieldedPrograms {
    machine: Machine,
    table: RwLock<ProgramTable>,
}

#[derive(Default)]
struct ProgramTable {
    programs: Vec<YieldedProgram>,
    is_any_running: SharedObservation<bool>,
    /// `None` until a graph runs.
    find_coverage: Option<CoverageFinder>,
}

struct YieldedProgram {
    rule: Arc<ProgramRule>,
    probe: SignProbe,
    run: Mutex<Option<ObservedRun>>,
}

struct ObservedRun {
    identity: RunIdentity,
    coverage: Option<ProgramCoverage>,
    patience: Patience,
}

#[derive(Clone, Copy)]
enum Patience {
    /// Nothing that it covers has needed a repair yet.
    Unused,
    WaitingSince(Instant),
    /// Repairs no longer wait for this run.
    Over,
}

/// The wait for one run of a program.
pub(crate) struct ProgramWait {
    /// A fragment that follows "waits for".
    pub(crate) text: String,
    rule: Arc<ProgramRule>,
}

impl YieldedPrograms {
    pub(super) fn new(machine: &Machine) -> Self {
        Self { machine: machine.clone(), table: RwLock::default() }
    }

    /// Replaces the programs. The time that repairs have waited for one still counts.
    pub fn set_rules(&self, rules: Vec<ProgramRule>) {
        let mut table = self.table.write();
        table.is_any_running = SharedObservation::default();
        let earlier = std::mem::take(&mut table.programs);
        table.programs.extend(rules.into_iter().map(|rule| {
            let same = earlier.iter().find(|old| old.rule.name == rule.name && old.rule.sign == rule.sign);
            let run = same.and_then(|old| old.run.lock().take()).map(|run| ObservedRun { coverage: None, ..run });
            YieldedProgram { probe: SignProbe::new(&rule.sign, &self.machine), rule: rule.into(), run: run.into() }
        }));
    }

    /// Announces a new graph, with the way to find the resources that some targets mean in it.
    pub fn set_graph(&self, find_coverage: impl Fn(&[String]) -> ProgramCoverage + Send + Sync + 'static) {
        let mut table = self.table.write();
        table.find_coverage = Some(Box::new(find_coverage));
        for program in &table.programs {
            program.run.lock().iter_mut().for_each(|run| run.coverage = None);
        }
    }

    /// What a change of this resource has to wait for.
    pub(crate) fn wait_of(&self, id: &Id, age_max: Duration) -> Option<ProgramWait> {
        let table = self.table.read();
        let find_coverage = table.find_coverage.as_ref()?;
        let is_any_running = || table.programs.iter().any(|program| program.present_run().is_some());
        if !table.is_any_running.get(age_max, is_any_running) {
            return None;
        }
        table.programs.iter().find_map(|program| {
            let mut run = program.present_run();
            let run = run.as_mut()?;
            let covers = run.coverage.get_or_insert_with(|| find_coverage(&program.rule.covers));
            covers(id).then(|| program.wait_for(run, id, &self.machine))?
        })
    }

    /// False once the run has ended, its limit is over, or its settings have changed.
    pub(crate) fn continues(&self, wait: &ProgramWait) -> bool {
        let table = self.table.read();
        let program = table.programs.iter().find(|program| program.rule == wait.rule);
        let patience = program.and_then(|program| Some(program.present_run().as_ref()?.patience));
        matches!(patience, Some(Patience::WaitingSince(start)) if start.elapsed() < wait.rule.limit)
    }
}

impl YieldedProgram {
    fn present_run(&self) -> MutexGuard<'_, Option<ObservedRun>> {
        let (identity, mut run) = (self.probe.find_run(), self.run.lock());
        if run.as_ref().map(|run| &run.identity) != identity.as_ref() {
            *run = identity.map(|identity| ObservedRun { identity, coverage: None, patience: Patience::Unused });
        }
        run
    }

    fn wait_for(&self, run: &mut ObservedRun, id: &Id, machine: &Machine) -> Option<ProgramWait> {
        let ProgramRule { name, sign, limit, .. } = &*self.rule;
        let text = format!("{name} ({})", run.identity);
        run.patience = match run.patience {
            Patience::Unused if run.identity.includes_this_process() => Patience::Over,
            Patience::Unused => match sign.refusal(machine) {
                Some(why) => {
                    tracing::warn!("not waiting for {name}: {why}");
                    Patience::Over
                }
                None => {
                    tracing::warn!(
                        "waiting for {text}, {limit:?} at most: repairs of the affected resources are postponed"
                    );
                    Patience::WaitingSince(Instant::now())
                }
            },
            Patience::WaitingSince(start) if start.elapsed() >= *limit => {
                tracing::warn!(
                    id = id.to_string(),
                    "{text} is still running after {limit:?}, so repairs no longer wait for it. If it needs longer, \
                     raise yield_to.{name}.limit in the settings"
                );
                Patience::Over
            }
            unchanged => unchanged,
        };
        matches!(run.patience, Patience::WaitingSince(_)).then(|| ProgramWait { text, rule: Arc::clone(&self.rule) })
    }
}

impl fmt::Debug for YieldedPrograms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("YieldedPrograms")
    }
}
