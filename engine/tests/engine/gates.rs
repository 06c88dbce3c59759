//! What the gates of a batch may share.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mgmt_engine::gate::{Gate, GateAnswer, GateQuestion, Stage};
use mgmt_engine::resource::{Applied, ApplyContext, CheckContext, CheckResult, Fault, Resource, ResourceWatch, Signal};
use mgmt_engine::runner::core::EngineState;
use mgmt_engine::{Id, Meta, Vertex};
use tokio::time::Instant;

use crate::runner::TestEngine;
use crate::schedule::Nothing;

/// A resource that always has drift, and is its own gate.
#[derive(Debug, Default)]
struct TimedResource {
    checked_at: Mutex<Option<Instant>>,
    /// For each question before a change: the age that it allowed, and the time since the check.
    ages: Mutex<Vec<(Duration, Duration)>>,
}

impl PartialEq for TimedResource {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Resource for TimedResource {
    type Drift = Nothing;

    fn watch(&self, _: &Signal) -> Result<ResourceWatch, Fault> {
        Ok(ResourceWatch::Nothing)
    }

    async fn check(&self, _: &CheckContext) -> Result<CheckResult<Nothing>, Fault> {
        *self.checked_at.lock().expect("no panic here") = Some(Instant::now());
        Ok(CheckResult::Drifted(Nothing))
    }

    async fn apply(&self, _: Nothing, _: &ApplyContext) -> Result<Applied, Fault> {
        Ok(Applied::changed("repaired"))
    }
}

impl Gate for TimedResource {
    fn ask(&self, question: &GateQuestion<'_>) -> GateAnswer {
        if let Stage::BeforeChange(_) = question.stage {
            let age_max = question.observation_age_max();
            let checked_at = self.checked_at.lock().expect("no panic here").expect("a check comes first");
            self.ages.lock().expect("no panic here").push((age_max, checked_at.elapsed()));
        }
        GateAnswer::Open
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_change_relies_on_an_observation_from_before_its_check() {
    let mut test = TestEngine::new();
    let resources: Vec<Arc<TimedResource>> = std::iter::repeat_with(Arc::default).take(500).collect();
    for (number, resource) in resources.iter().enumerate() {
        let id = Id::new("test", &number.to_string());
        test.graph.add(Vertex::new(id, Arc::<TimedResource>::clone(resource), Meta::default())).unwrap();
        test.graph.set_gates(number, [Arc::clone(resource) as Arc<dyn Gate>].into_iter().collect());
    }
    test.run();
    test.wait_for_state(EngineState::Converged).await;
    for resource in resources {
        let ages = resource.ages.lock().unwrap();
        assert_matches!(ages[..], [(allowed, since_check)] if allowed <= since_check);
    }
}
