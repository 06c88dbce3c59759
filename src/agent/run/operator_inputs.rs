//! The inputs of the agent's loop that come from running a host: pauses, settings, mounts, scrapes and a timer.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use mgmt_engine::Id;
use tokio::time::{Instant, sleep_until};

use crate::run::whole_input::InputGate;
use crate::service::http::HttpServer;

use crate::run::control::status::StatusReporter;
use crate::run::file_watches::FileSetWatch;
use crate::run::running_graph::RunningGraph;

pub(in crate::run) enum OperatorInput {
    /// The file of pauses has changed, or a pause nears its end.
    Pauses,
    Settings,
    /// The timer of the service.
    Tick,
}

/// The reasons for which the service starts again in its own process.
#[derive(Default)]
pub(in crate::run) struct PendingRestart {
    pub(in crate::run) installed_version: Option<String>,
    pub(in crate::run) has_other_settings: bool,
    pub(in crate::run) waiting_since: Option<Instant>,
    /// Commands are withheld or the engine is drained, and only a restart undoes that.
    pub(in crate::run) is_certain: bool,
}

#[derive(Default)]
pub(in crate::run) struct OperatorInputs {
    pub(in crate::run) pauses: FileSetWatch,
    pub(in crate::run) settings: FileSetWatch,
    pub(in crate::run) settings_gate: InputGate,
    /// With the address as it is set.
    pub(in crate::run) metrics: Option<(SocketAddr, HttpServer)>,
    /// With the address as it is set.
    pub(in crate::run) etcd: Option<(SocketAddr, mgmt_etcd::server::EtcdServer)>,
    pub(in crate::run) tick_at: Option<Instant>,
    pub(in crate::run) restart: PendingRestart,
    pub(in crate::run) is_ready: bool,
    /// The held resources about which the operator was asked.
    pub(in crate::run) asked: BTreeSet<Id>,
}

impl OperatorInputs {
    /// Waits for the next input, and serves scrapes meanwhile. Cancel safe.
    pub(in crate::run) async fn next(&mut self, running: &RunningGraph, status: &Arc<StatusReporter>) -> OperatorInput {
        loop {
            let announced = running.pauses.announced.notified();
            let (review_at, status) = (running.pauses.state().review_at, Arc::clone(status));
            let scrape = async {
                let (_, server) = self.metrics.as_mut()?;
                server.serve_next(|request| async move { status.answer_http(request).await }).await;
                Some(())
            };
            let at = |moment: Option<Instant>| sleep_until(moment.unwrap_or_else(Instant::now));
            tokio::select! {
                biased;
                () = at(self.tick_at), if self.tick_at.is_some() => return OperatorInput::Tick,
                () = at(review_at), if review_at.is_some() => return OperatorInput::Pauses,
                () = announced => return OperatorInput::Pauses,
                () = self.pauses.changed() => return OperatorInput::Pauses,
                () = self.settings.changed() => return OperatorInput::Settings,
                () = self.settings_gate.due() => return OperatorInput::Settings,
                // A flood of connections must leave time for the other inputs of the loop.
                Some(()) = scrape => tokio::task::yield_now().await,
            }
        }
    }
}
