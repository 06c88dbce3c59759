//! Handles the inputs that come from running a host.

mod reboots;
mod service;

use std::ops::ControlFlow;
use std::sync::Arc;

use mgmt_engine::report::VertexState;
use mgmt_etcd::server::EtcdServer;

use super::control::etcd_listener::EtcdListener;
use super::control::guards::GUARD_INTERVAL;
use crate::run::control::pruning::PROBE_INTERVAL;
use crate::service::http::HttpServer;

use super::Agent;
use super::file_watches::FileSetWatch;
use super::operator_inputs::OperatorInput;

const FREE_PORT: &str = "Free the port or choose another one, then run `systemctl reload mgmt`";

impl Agent {
    /// Call it before the first graph.
    pub(super) async fn start_operator_inputs(&mut self) {
        if !self.settings.exit_when_converged {
            self.host.safety.mounts.allow_waiting();
        }
        // Each watched directory causes wake-ups, so an idle `run` learns of pauses through its socket alone.
        if self.host.is_service || !self.settings.serve_control {
            self.operator.pauses = FileSetWatch::of_paths(&self.host, [self.running.pauses.file.0.clone()]);
        }
        self.running.pauses.review();
        self.open_listeners().await;
    }

    pub(super) fn ask_guards_regularly(&mut self) {
        if self.settings.exit_when_converged {
            return;
        }
        let grader = Arc::clone(&self.control.grader);
        let running = Arc::clone(&self.running);
        let interval = self.settings.timer_divisor.shorten(GUARD_INTERVAL);
        self.upkeep.spawn(async move { grader.guards.follow(&running.engine, &running.host, interval).await });
    }

    pub(super) fn probe_remnants_regularly(&mut self) {
        let (control, interval) = (Arc::clone(&self.control), self.settings.timer_divisor.shorten(PROBE_INTERVAL));
        self.upkeep.spawn(async move { control.pruning.follow_remnants(interval).await });
    }

    /// Call it after the first graph.
    pub(super) fn reboot_on_request(&mut self) {
        if self.host.is_service && !self.host.noop {
            self.upkeep.spawn(
                reboots::RebootTask::new(
                    Arc::clone(&self.running),
                    Arc::clone(&self.deploys),
                    Arc::clone(&self.applies),
                )
                .run(),
            );
        }
    }

    /// Breaks if the service has to start again.
    pub(super) async fn handle_operator_input(&mut self, input: OperatorInput) -> ControlFlow<()> {
        match input {
            OperatorInput::Pauses => {
                tokio::task::block_in_place(|| self.running.pauses.review());
            }
            OperatorInput::Settings => {
                self.operator.settings.changes.settled().await;
                self.reload_settings().await;
            }
            OperatorInput::Tick => {
                self.operator.settings_gate.notice_writes();
                self.site_watch.notice_writes();
                self.retry_refused().await;
            }
        }
        if self.exchange.is_paused != self.running.pauses.state().paused.everything {
            self.update_requests();
        }
        self.tend_service()
    }

    async fn open_listeners(&mut self) {
        self.listen_for_scrapes().await;
        self.offer_etcd_api().await;
    }

    async fn listen_for_scrapes(&mut self) {
        let mut problem = None;
        self.operator.metrics.take_if(|(address, _)| Some(*address) != self.settings.metrics);
        if let (Some(address), None) = (self.settings.metrics, &self.operator.metrics) {
            match HttpServer::bind(address).await {
                Ok(server) => {
                    tracing::info!("metrics: http://{}/metrics", server.address);
                    self.operator.metrics = Some((address, server));
                }
                Err(error) => problem = Some(format!("no metrics: cannot listen on {address}: {error}. {FREE_PORT}")),
            }
        }
        self.running.set_warning("metrics", problem);
    }

    /// Makes the listener of the etcd API match the settings. A port that is in use is not tried again by itself: a
    /// restart of the etcd that has it would move its clients to another store.
    async fn offer_etcd_api(&mut self) {
        let (settings, mut problem) = (&self.settings.etcd, None);
        if let Some((_, server)) = self.operator.etcd.take_if(|(address, _)| Some(*address) != settings.listen) {
            server.stop().await;
        }
        match (&self.operator.etcd, settings.listen) {
            (Some((_, server)), _) => server.configure(settings),
            (None, Some(address)) => match EtcdServer::start(address, settings, Arc::clone(&self.host)) {
                Ok(server) => {
                    tracing::info!("etcd API: http://{}", server.address);
                    self.operator.etcd = Some((address, server));
                }
                Err(error) => {
                    problem =
                        Some(format!("no etcd API until a reload: cannot listen on {address}: {error}. {FREE_PORT}"))
                }
            },
            (None, None) => {}
        }
        self.running.set_warning("etcd", problem);
        // Blocking starts a thread, which an agent without the listener does not need.
        let describe = |address| tokio::task::block_in_place(|| EtcdListener::new(address, settings, &self.host));
        let listener = self.operator.etcd.as_ref().map(|(_, server)| describe(server.address));
        *self.control.grader.etcd_listener.lock() = listener;
    }

    /// Asks once about each held removal, if there is an operator to ask. Returns whether one was accepted.
    pub(super) async fn ask_for_confirmation(&mut self) -> bool {
        let Some(prompt) = &self.settings.confirmation else { return false };
        let held = self.engine.snapshot().vertices.into_iter().filter(|vertex| vertex.state == VertexState::Held);
        let mut is_confirmed = false;
        for vertex in held.filter(|vertex| self.operator.asked.insert(vertex.id.clone())) {
            self.engine.flush();
            let prompt = Arc::clone(prompt);
            let answer = tokio::select! {
                biased;
                _ = self.signals.next() => return false,
                answer = tokio::task::spawn_blocking(move || prompt(&vertex.id)) => answer,
            };
            match answer.expect("a question does not panic") {
                Ok(is_accepted) => is_confirmed |= is_accepted,
                Err(failure) => tracing::error!("{failure}"),
            }
        }
        if is_confirmed {
            self.running.pauses.recheck_held();
        }
        is_confirmed
    }
}
