//! Starts the mesh of a run, with the exchange of exports: at the start, or at the first reload whose graph needs one.

pub(super) mod health_entries;

use std::sync::Arc;

use mgmt_base::failure::{Exit, Failure};
use mgmt_mesh::MeshSettings;
use mgmt_mesh::control::handle::MeshHandle;
use mgmt_mesh::join::fresh_token::JoinInstruction;
use mgmt_mesh::settings::GraphMeshUse;
use mgmt_mesh::startup::start_decision::StartDecision;
use mgmt_mesh::state::Mesh;

use crate::exchange::Exchange;
use crate::exchange::cache_file::ExportCacheFile;
use crate::run::Agent;
use crate::settings::GraphSource;

impl Agent {
    /// Decides whether this run takes part in a mesh, and how. Starts the mesh, and the exchange of exports on it.
    ///
    /// # Errors
    /// The flags contradict each other or the state of this host.
    pub(super) fn start_mesh_if_needed(&mut self, graph_needs_mesh: bool) -> Result<(), Failure> {
        let mesh_handle = MeshHandle::from_host_extensions(&self.host);
        let Some(mut settings) = self.settings.mesh.clone() else {
            if self.mesh.is_none() {
                mesh_handle.set(None);
            }
            return Ok(());
        };
        // Settings that cannot be read may name the mesh to join, so this host must not found another one.
        let graph_needs_mesh = (graph_needs_mesh || self.settings.etcd.creates_mesh())
            && self.settings.service.as_ref().is_none_or(|start| start.settings.is_some());
        settings.graph = match self.settings.source {
            GraphSource::Empty => GraphMeshUse::NoGraph,
            GraphSource::File(_) if graph_needs_mesh => GraphMeshUse::UsesMesh,
            GraphSource::File(_) => GraphMeshUse::NoMeshUse,
        };
        let decision = settings
            .decide_start()
            .map_err(|error| Failure::new(Exit::CannotCreate, format!("cannot read the mesh state: {error}")))?;
        match decision {
            StartDecision::NoMesh { .. } => {
                mesh_handle.set(None);
                Ok(())
            }
            // The handle stays undecided, so resources wait for the mesh.
            StartDecision::AwaitJoin { why } => {
                tracing::error!("mesh: {why}");
                Ok(())
            }
            StartDecision::Refuse(failure) => Err(failure),
            decision => self.start_mesh(settings, decision, mesh_handle),
        }
    }

    /// Starts the mesh of a run that has none, for `mgmt join`.
    pub(super) fn join_mesh(&mut self, instruction: JoinInstruction) -> Result<(), Failure> {
        let mut settings = self
            .settings
            .mesh
            .clone()
            .ok_or_else(|| Failure::new(Exit::TryAgain, "the agent is already joining a mesh"))?;
        if settings.flags.no_network {
            return Err(Failure::new(Exit::Usage, "the agent runs with --no-network: restart it without that option"));
        }
        let JoinInstruction { seeds, token } = instruction;
        (settings.flags.seeds, settings.flags.token) = (seeds.clone(), Some(Ok(token.to_string())));
        settings.flags.is_of_command = true;
        self.start_mesh(
            settings,
            StartDecision::JoinSeeds { seeds, token },
            MeshHandle::from_host_extensions(&self.host),
        )?;
        self.running.set_warning("mesh", None);
        self.update_requests();
        Ok(())
    }

    fn start_mesh(
        &mut self,
        settings: MeshSettings,
        decision: StartDecision,
        mesh_handle: MeshHandle,
    ) -> Result<(), Failure> {
        let is_alone = matches!(decision, StartDecision::CreateMesh | StartDecision::Wait { .. });
        if settings.isolated && is_alone && settings.graph == GraphMeshUse::UsesMesh {
            tracing::warn!(
                "--tmp-prefix isolates this run from the other hosts on this machine, so it exchanges nothing with \
                 them. To connect to them, use --hostname NAME instead of --tmp-prefix, or add --seeds 127.0.0.1:PORT"
            );
        }
        // A run starts at most one mesh.
        self.settings.mesh = None;
        let mesh = Mesh::start(settings, Some(decision))
            .map_err(|error| Failure::new(Exit::Unavailable, format!("cannot start threads: {error}")))?;
        mesh_handle.set(Some(&mesh));
        let status_provider = Arc::downgrade(&self.control.status);
        self.running.mesh.set_status_provider(status_provider);
        mesh.query_server().set_fleet_responder(self.control.fleet.fleet_responder());
        let state = self.exchange.state.clone();
        let (probed_state, probed_mesh) = (state.clone(), mesh_handle.clone());
        mesh.query_server()
            .exchanged()
            .set_probe(Box::new(move || Some(probed_state.progress(&probed_mesh.node()?.store))));
        if !self.settings.options.noop {
            let (report, wake) = (Arc::clone(&self.exchange.report), Arc::clone(&self.exchange.has_health_entries));
            self.upkeep.spawn(health_entries::keep_alive(
                Arc::clone(&self.host),
                Arc::clone(&self.engine),
                report,
                wake,
            ));
        }
        let cache_file = ExportCacheFile::in_directory(self.settings.state.directory());
        self.exchange.mesh_exchange = Some(Exchange::start(&mesh, mesh_handle, state, cache_file));
        self.mesh = Some(mesh);
        Ok(())
    }
}
