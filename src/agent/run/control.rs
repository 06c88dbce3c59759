//! Answers requests on the control socket of a running agent, by handing each to the part that owns it.

pub(super) mod etcd_listener;
pub(super) mod grader;
pub(super) mod guards;
pub(super) mod host_report;
pub(super) mod operations;
pub(super) mod pruning;
pub(super) mod status;

use std::sync::Arc;

use mgmt_base::control::{ControlConnection, ControlRequest};
use mgmt_engine::Clock;

use self::grader::HealthGrader;
use self::host_report::HostReporter;
use self::operations::HostOperations;
use self::pruning::RemnantPruning;
use self::status::StatusReporter;
use super::changes::front::agent::server::HandoverServer;
use super::deploys::{FleetQuestions, FleetRequests, VersionPlanner};
use super::running_graph::RunningGraph;
use crate::deploy::agent_state::HostDeploys;
use crate::handover::applies::LocalApplies;

pub(super) struct ControlServer {
    running: Arc<RunningGraph>,
    pub(super) grader: Arc<HealthGrader>,
    pub(super) status: Arc<StatusReporter>,
    pub(super) pruning: Arc<RemnantPruning>,
    pub(super) planner: Arc<VersionPlanner>,
    pub(super) fleet: Arc<FleetRequests>,
    operations: Arc<HostOperations>,
    handover: HandoverServer,
}

impl ControlServer {
    pub(super) fn new(running: &Arc<RunningGraph>, deploys: &Arc<HostDeploys>, applies: &Arc<LocalApplies>) -> Self {
        let running = || Arc::clone(running);
        let deploys = || Arc::clone(deploys);
        let applies = || Arc::clone(applies);
        let grader = Arc::new(HealthGrader::new(running(), deploys(), applies()));
        let reporter = Arc::new(HostReporter { running: running(), deploys: deploys(), grader: Arc::clone(&grader) });
        let status = Arc::new(StatusReporter {
            running: running(),
            deploys: deploys(),
            applies: applies(),
            grader: Arc::clone(&grader),
            reporter: Arc::clone(&reporter),
            started: Clock::wall(),
        });
        let pruning = Arc::new(RemnantPruning::new(running(), deploys(), applies()));
        let planner = Arc::new(VersionPlanner { running: running(), deploys: deploys(), applies: applies() });
        let operations = Arc::new(HostOperations {
            running: running(),
            deploys: deploys(),
            applies: applies(),
            status: Arc::clone(&status),
            pruning: Arc::clone(&pruning),
        });
        let questions = Arc::new(FleetQuestions {
            running: running(),
            deploys: deploys(),
            planner: Arc::clone(&planner),
            status: Arc::clone(&status),
            operations: Arc::clone(&operations),
        });
        let fleet = Arc::new(FleetRequests { deploys: deploys(), questions, reporter });
        let handover = HandoverServer { running: running(), applies: applies(), turn: tokio::sync::Mutex::default() };
        Self { running: running(), grader, status, pruning, planner, fleet, operations, handover }
    }

    /// # Errors
    /// The connection broke. All other errors are part of the answer.
    pub(super) async fn answer(
        &self,
        request: ControlRequest,
        mut connection: ControlConnection,
    ) -> std::io::Result<()> {
        let RunningGraph { mesh, events, hostname, .. } = &*self.running;
        match request {
            ControlRequest::Status { all, local } => {
                self.pruning.probe_remnants_for_status().await;
                let mut status = self.status.host_status(all);
                if !local {
                    status.peers = Some(mesh.peers().await);
                }
                connection.send_line(&status).await
            }
            ControlRequest::Events { last, follow, local } => {
                match if local { None } else { mesh.stream_events(events, last, follow) } {
                    Some(events) => connection.send_mesh_events(events).await,
                    None => connection.send_host_events(events, hostname, last, follow).await,
                }
            }
            ControlRequest::Host { question } => connection.reply(self.operations.answer(question).await).await,
            ControlRequest::Fleet { question } => {
                connection.reply(Box::pin(self.fleet.answer_operator(question)).await).await
            }
            ControlRequest::Site { question } => match Box::pin(self.handover.serve(question, &mut connection)).await {
                Ok(()) => Ok(()),
                Err(failure) => connection.reply(Err(failure)).await,
            },
            ControlRequest::Mesh { question } => mesh.answer(question, connection).await,
        }
    }
}
