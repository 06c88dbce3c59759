//! Edits the graph files of hosts and damages their files while faults happen.

use std::path::Path;
use std::time::Duration;

use mgmt_consensus::testing::SimRuntime;
use mgmt_testkit::random::Random;
use openraft::AsyncRuntime as _;

use super::COLLECTED;
use crate::run::SimulationRun;

/// The number of different names of exports.
const NAMES: usize = 5;

/// Makes random edits.
pub(crate) struct GraphEditor {
    stage: SimulationRun,
    random: Random,
    /// The longest pause between two edits.
    pause_max: Duration,
}

impl GraphEditor {
    pub(crate) fn new(stage: SimulationRun, random: Random, pause_max: Duration) -> Self {
        Self { stage, random, pause_max }
    }

    /// Makes edits until the workload ends.
    pub(crate) async fn run(mut self) {
        while !self.stage.is_over() {
            let pause = self.random.millis(5, self.pause_max.as_millis() as u64);
            SimRuntime::sleep(pause).await;
            self.act();
        }
    }

    fn act(&mut self) {
        let stay: Vec<usize> = self.stage.all().iter().filter(|host| !host.gone).map(|host| host.number).collect();
        let Some(whole) = self.stage.site().agents.clone().filter(|_| !stay.is_empty()) else { return };
        let number = self.random.pick(&stay);
        let estate = whole.agent_state(number);
        if self.random.chance(15) {
            return self.damage_files(&estate);
        }
        let changes = 1 + self.random.below(3);
        let random = &mut self.random;
        estate.edit(|exports, edition| {
            for _ in 0..changes {
                let name = random.below(NAMES);
                if random.chance(70) {
                    exports.insert(name, edition);
                } else {
                    exports.remove(&name);
                }
            }
        });
    }

    /// Changes, removes or adds a file in the directory for collected files.
    fn damage_files(&mut self, estate: &super::SimAgentState) {
        let there: Vec<_> = estate.files.all().into_keys().collect();
        match self.random.below(3) {
            0 => estate.files.write(&Path::new(COLLECTED).join("stray"), Some("nobody's")),
            _ if there.is_empty() => {}
            1 => estate.files.write(&there[self.random.below(there.len())], None),
            _ => {
                let path = &there[self.random.below(there.len())];
                let content = estate.files.all()[path].replace(' ', "_ ");
                estate.files.write(path, Some(&content));
            }
        }
    }
}
