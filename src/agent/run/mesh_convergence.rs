//! Implements `--mesh-converged`: this run counts as converged only while all hosts of the mesh have converged.

use std::path::PathBuf;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use mgmt_engine::runner::core::EngineState;
use mgmt_host::HostServices;
use mgmt_mesh::control::convergence::{self, MeshConvergence};
use mgmt_mesh::control::handle::MeshHandle;

use crate::run::event_reporter::append_status;
use crate::settings::RunSettings;

/// The wait for other hosts; `None` without the option.
pub(super) struct MeshConvergenceWait(Option<MeshWaitState>);

struct MeshWaitState {
    mesh_state: watch::Receiver<MeshConvergence>,
    query_task: AbortHandle,
    status_file: Option<PathBuf>,
    /// The last reported state.
    reported: Option<bool>,
    /// Whether the reason for waiting was logged since this host converged.
    reason_logged: bool,
}

impl MeshConvergenceWait {
    /// Starts to query the other hosts if the settings ask for it. Takes over the status file from the settings.
    pub(super) fn start(
        settings: &mut RunSettings,
        host: &HostServices,
        engine_state: watch::Receiver<EngineState>,
        runtime: &Handle,
    ) -> Self {
        if !settings.mesh_converged {
            return Self(None);
        }
        let (sender, mesh_state) =
            watch::channel(MeshConvergence::NotConverged("the other hosts have not been asked yet".to_owned()));
        let queries = convergence::run_convergence_watch(
            MeshHandle::from_host_extensions(host),
            settings.idle_time,
            engine_state,
            sender,
        );
        let query_task = runtime.spawn(queries).abort_handle();
        let status_file = settings.status_file.take();
        Self(Some(MeshWaitState { mesh_state, query_task, status_file, reported: None, reason_logged: false }))
    }

    /// Whether the option is set.
    pub(super) fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Whether all hosts have converged. Always true without the option.
    pub(super) fn is_converged(&self) -> bool {
        self.0.as_ref().is_none_or(|wait| *wait.mesh_state.borrow() == MeshConvergence::Converged)
    }

    /// Why the mesh cannot be seen to converge, if waiting is useless.
    pub(super) fn failure_reason(&self) -> Option<String> {
        match &*self.0.as_ref()?.mesh_state.borrow() {
            MeshConvergence::NoLongerMember(why) => Some(why.clone()),
            _ => None,
        }
    }

    /// Waits for a change of the other hosts' state and reports it. Never returns without the option. Cancel safe.
    pub(super) async fn changed(&mut self) {
        let Some(wait) = &mut self.0 else { return std::future::pending().await };
        if wait.mesh_state.changed().await.is_err() {
            // The engine has stopped, and this run is about to end.
            return std::future::pending().await;
        }
        wait.report();
    }

    /// Stops the queries.
    pub(super) fn stop(&mut self) {
        if let Some(wait) = self.0.take() {
            wait.query_task.abort();
        }
    }
}

impl MeshWaitState {
    fn report(&mut self) {
        let mesh_state = self.mesh_state.borrow_and_update().clone();
        let converged = mesh_state == MeshConvergence::Converged;
        match &mesh_state {
            MeshConvergence::NotConverged(why) if !self.reason_logged => {
                self.reason_logged = true;
                tracing::info!("converged here, waiting for the mesh: {why}");
            }
            // The state of this host is already logged elsewhere.
            MeshConvergence::NotConvergedHere(_)
            | MeshConvergence::NotConverged(_)
            | MeshConvergence::ConvergedAfter(_) => {}
            MeshConvergence::NoLongerMember(why) => tracing::warn!("cannot wait for the mesh to converge: {why}"),
            MeshConvergence::Converged => {
                self.reason_logged = false;
                tracing::info!("the mesh has converged");
            }
        }
        if self.reported != Some(converged) && (converged || self.reported.is_some()) {
            if self.reported == Some(true) {
                tracing::info!("the mesh is no longer converged");
            }
            self.reported = Some(converged);
            if let Some(path) = &self.status_file {
                append_status(path, converged);
            }
        }
    }
}
