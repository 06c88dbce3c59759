//! Delays the repair of what another program borrows for a moment, as certbot does with a site of nginx.

use std::time::Duration;

use mgmt_engine::gate::{Gate, GateAnswer, GateQuestion, Stage};
use mgmt_engine::reason::{Deferral, Reason};

use crate::services::HostRef;

/// No event tells of a released lock.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Every resource has it, because the settings may come to cover any of them while the graph runs.
#[derive(Debug)]
pub struct ProgramGate(pub HostRef);

impl Gate for ProgramGate {
    fn ask(&self, question: &GateQuestion<'_>) -> GateAnswer {
        let is_asked = !matches!(question.stage, Stage::BeforeCheck);
        let Some(signal) = question.signal.filter(|_| is_asked) else { return GateAnswer::Open };
        let Some(wait) = self.0.safety.programs.wait_of(question.id, question.observation_age_max()) else {
            return GateAnswer::Open;
        };
        let (host, deferral) = (self.0.clone(), Deferral::new(Reason::Program, &*wait.text));
        self.0.safety.waiters.add((Reason::Program, wait.text.clone()), signal, POLL_INTERVAL, move || {
            std::future::ready(host.safety.programs.continues(&wait))
        });
        GateAnswer::Closed(deferral)
    }
}
