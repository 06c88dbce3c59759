//! Ends a run: drains the engine, leaves the mesh, and collects the result.

use std::sync::Arc;
use std::time::Duration;

use mgmt_base::diagnostic::{Escaped, PROBLEMS_SHOWN_MAX};
use mgmt_base::verdict::{Consumer, Grade, HealthFacts, grade_of};
use mgmt_engine::report::VertexState;
use mgmt_engine::resource::Urgency;
use mgmt_engine::runner::EngineSnapshot;
use mgmt_engine::runner::core::EngineState;
use mgmt_host::system::reaper;
use mgmt_resources::traits::Subject;

use crate::kinds::subject_of;
use crate::run::signals::{ProcessSignals, SignalRequest};
use crate::run::{Agent, RunOutcome};

/// Longest wait for child processes after the engine is drained.
const CHILD_EXIT_TIMEOUT: Duration = Duration::from_secs(11);
/// After this time the service cancels its commands, well before systemd would kill it and leave them running.
const SERVICE_STOP_TIME: Duration = Duration::from_secs(60);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Agent {
    /// Ends the run in an orderly way, unless further signals demand more haste, and returns the result.
    pub(super) async fn shut_down(mut self) -> RunOutcome {
        // An event from the last repair may have arrived since. The check that it would cause no longer matters.
        let engine_converged = *self.engine.subscribe_state().borrow() == EngineState::Converged;
        let converged = self.converged_at_end || (engine_converged && !self.mesh_wait.is_enabled());
        self.mesh_wait.stop();
        self.deploy_tasks.shutdown().await;
        let (graph, exchange) = (self.engine.graph(), self.exchange.report.graph_exchange());
        if self.settings.exit_when_converged {
            for (id, reason) in exchange.waiting.iter().take(PROBLEMS_SHOWN_MAX) {
                tracing::warn!("{}", Escaped(&format!("{id}: not applied: it waits for {reason}")));
            }
        }
        // Taken before draining, to report what was still unfinished.
        let before = self.has_vertex(|state| state == VertexState::Retrying).then(|| self.engine.snapshot());
        self.drain_engine().await;
        self.settings.progress.hide();
        if let Some((_, server)) = self.operator.etcd.take() {
            server.stop().await;
        }
        self.stop_mesh().await;
        let snapshot = merge_snapshots(before, self.running.snapshot(), converged);
        let remnants = tokio::task::block_in_place(|| self.running.pruner.close(&snapshot));
        let counters = Arc::clone(&self.running.counters);
        let records = Arc::clone(&self.running.records);
        let health = HealthFacts::new(self.control.grader.conditions(), &snapshot.vertices);
        let restarts = self.operator.restart.is_certain && !self.outdated;
        let Self { engine, running, control, socket, settings, mut signals, operator, upkeep, .. } = self;
        self.host.watches.stop_before_exit();
        drop((socket, control, running, operator, upkeep));
        tokio::task::block_in_place(|| engine.stop_before_exit());
        wait_for_children(&mut signals).await;
        records.close(!self.converged_at_end);
        let restart = match &settings.service {
            Some(start) if restarts => Some(start.program.other_version().await.is_ok()),
            _ => None,
        };
        // Another run may use the state directory from now on.
        drop(settings.state);
        RunOutcome {
            health,
            remnants,
            restart: restart.filter(|_| !signals.is_stopping()),
            graph,
            part: self.part,
            exchange,
            snapshot,
            counters,
            timed_out: self.timed_out,
            outdated: self.outdated,
            exchange_problem: self.exchange_problem,
            converged,
            duration: self.program_start.elapsed(),
        }
    }

    /// Lets running resources finish, and starts no others.
    async fn drain_engine(&mut self) {
        self.engine.drain(if self.timed_out { Urgency::Cancel } else { Urgency::None });
        let mut engine_state = self.engine.subscribe_state();
        let cancel_at = tokio::time::Instant::now() + SERVICE_STOP_TIME;
        // Under systemd a package tool has a scope of its own, and one of its scripts may be waiting for this agent.
        let leaves_packages = !self.settings.exit_when_converged && matches!(sd_notify::booted(), Ok(true));
        loop {
            tokio::select! {
                biased;
                request = self.signals.next() => self.drain_faster(request),
                result = engine_state.wait_for(|state| *state == EngineState::Drained) => {
                    result.expect("the agent still owns the engine");
                    return;
                }
                () = tokio::time::sleep(DRAIN_POLL_INTERVAL) => {}
            }
            let working = self.engine.working();
            if leaves_packages
                && !working.is_empty()
                && working.iter().all(|(id, _)| subject_of(id) == Subject::Package)
            {
                return tracing::info!("a running package transaction continues without the agent");
            } else if self.host.is_service && tokio::time::Instant::now() >= cancel_at {
                self.engine.drain(Urgency::Cancel);
            }
        }
    }

    fn drain_faster(&self, request: SignalRequest) {
        let SignalRequest::Stop { count, signal } = request else { return };
        // After --max-runtime, running commands are already cancelled when the first signal arrives.
        if count <= 2 {
            tracing::warn!("{signal}: cancelling running resources; repeat to kill them");
            self.engine.drain(Urgency::Cancel);
        } else {
            tracing::warn!("{signal}: killing all running commands");
            self.engine.drain(Urgency::Kill);
            reaper::kill_all_commands();
        }
    }

    /// Ends this host's participation in the mesh. A further signal interrupts this.
    async fn stop_mesh(&mut self) {
        let Some(mesh) = self.mesh.take() else { return };
        if let Some(exchange) = self.exchange.mesh_exchange.take() {
            exchange.stop().await;
        }
        let leaves =
            self.settings.service.iter().flat_map(|start| &start.settings).any(|settings| settings.mesh.leave_on_exit);
        if leaves && self.operator.restart.is_certain && !self.signals.is_stopping() {
            // An orderly stop would end the membership. To the others, the restart is then like a short crash.
            return std::mem::forget(mesh);
        }
        let shutdown = mesh.stop();
        tokio::pin!(shutdown);
        loop {
            tokio::select! {
                biased;
                request = self.signals.next() => if let SignalRequest::Stop { count: 2.., signal } = request {
                    tracing::warn!("{signal}: leaving the mesh without a clean shutdown");
                    self.drain_faster(request);
                    return;
                },
                () = &mut shutdown => return,
            }
        }
    }
}

/// Waits for cancelled commands, which may still be exiting after the engine has stopped.
async fn wait_for_children(signals: &mut ProcessSignals) {
    let all_exited = tokio::time::timeout(CHILD_EXIT_TIMEOUT, reaper::wait_for_stopping_groups());
    tokio::pin!(all_exited);
    loop {
        tokio::select! {
            biased;
            all_exited = &mut all_exited => {
                if all_exited.is_err() {
                    tracing::warn!("some child processes did not exit in time");
                }
                return;
            }
            request = signals.next() => if let SignalRequest::Stop { count: 3.., signal } = request {
                tracing::warn!("{signal}: killing all running commands");
                reaper::kill_all_commands();
            },
        }
    }
}

/// Combines the states before and after draining, because pending retries are no longer visible afterwards. If the
/// graph had converged, pending checks were only caused by its own last repair and count as done.
fn merge_snapshots(before: Option<EngineSnapshot>, mut after: EngineSnapshot, converged: bool) -> EngineSnapshot {
    let converged = converged
        && after
            .vertices
            .iter()
            .filter_map(|vertex| vertex.reason)
            .all(|reason| grade_of(reason, Consumer::Run) != Grade::Unmet);
    let mut earlier = before.into_iter().flat_map(|snapshot| snapshot.vertices);
    for vertex in &mut after.vertices {
        if let Some(retrying) = earlier.next().filter(|earlier| earlier.state == VertexState::Retrying) {
            *vertex = retrying;
        } else if converged && matches!(vertex.state, VertexState::Busy | VertexState::Waiting) {
            vertex.state = if vertex.changes > 0 { VertexState::Changed } else { VertexState::Clean };
        }
    }
    after
}
