//! Delays the edit of a file while another program writes it.

use std::time::Duration;

use mgmt_engine::gate::{Gate, GateAnswer, GateQuestion, Stage};
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::Signal;

use crate::safety::open_writers::{NAMED_AFTER, OpenWriter};
use crate::services::HostRef;
use crate::system::blocking::run_blocking;

const WAIT_TIME_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub struct OpenWriterGate(pub HostRef);

impl Gate for OpenWriterGate {
    fn ask(&self, question: &GateQuestion<'_>) -> GateAnswer {
        let Stage::BeforeChange(Some(drift)) = question.stage else { return GateAnswer::Open };
        let Some((path, signal)) = drift.edited_file().zip(question.signal) else { return GateAnswer::Open };
        let (host, path, signal) = (self.0.clone(), path.to_owned(), signal.clone());
        GateAnswer::Slow(Box::pin(async move {
            match host.safety.open_writers.find_at_gate(&path).await {
                Ok(None) => GateAnswer::Open,
                Ok(Some(open)) if open.since.elapsed() >= WAIT_TIME_MAX => GateAnswer::Failed(open.fault()),
                Ok(Some(open)) => GateAnswer::Closed(wait_for(open, &host, &signal)),
                Err(fault) => GateAnswer::Failed(fault),
            }
        }))
    }
}

fn wait_for(open: OpenWriter, host: &HostRef, signal: &Signal) -> Deferral {
    let text = format!("{}, which is writing {}", open.writer.program(), open.writer.path.display());
    let asks_again_after = if open.is_named { WAIT_TIME_MAX } else { NAMED_AFTER };
    host.safety.waiters.add((Reason::OpenWriter, text.clone()), signal, POLL_INTERVAL, move || {
        let open = open.clone();
        async move { open.since.elapsed() < asks_again_after && run_blocking(move || open.is_at_work()).await == Ok(true) }
    });
    Deferral::new(Reason::OpenWriter, text)
}
