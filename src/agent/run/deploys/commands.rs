//! Answers the questions of `mgmt on` and `mgmt deploy --plan`, and carries out signed commands, each of them once.

use std::sync::Arc;

use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::{json_size, to_json};
use mgmt_base::time::unix_ms;
use mgmt_consensus::RaftMember;
use mgmt_mesh::messages::printable;
use mgmt_mesh::node::Node;
use mgmt_mesh::queries::server::StatusProvider as _;
use serde_json::Value;
use tokio::task::block_in_place;

use super::planning::{PlanReader, VersionPlanner, without_diffs};
use crate::action::{Carrier, HostAction, NEEDS_ADMIN};
use crate::content_hash::ContentHash;
use crate::deploy::agent_state::HostDeploys;
use crate::deploy::agent_state::command_results::{COMMANDS_MAX, still_counts};
use crate::deploy::messages::{FleetAnswer, FleetQuestion, HOST_ANSWER_BYTES_MAX};
use crate::deploy::peers::fetch_bundle;
use crate::deploy::signed::command::{OperatorAction, OperatorCommand};
use crate::deploy::signed::text::Signed;
use crate::run::control::operations::HostOperations;
use crate::run::control::status::StatusReporter;
use crate::run::running_graph::RunningGraph;

pub(in crate::run) struct FleetQuestions {
    pub(in crate::run) running: Arc<RunningGraph>,
    pub(in crate::run) deploys: Arc<HostDeploys>,
    pub(in crate::run) planner: Arc<VersionPlanner>,
    pub(in crate::run) status: Arc<StatusReporter>,
    pub(in crate::run) operations: Arc<HostOperations>,
}

impl FleetQuestions {
    pub(super) async fn answer_question(
        self: &Arc<Self>,
        node: &Arc<Node>,
        from: &RaftMember,
        question: FleetQuestion,
    ) -> FleetAnswer {
        if !question.hosts().matches(&self.running.hostname, &self.running.options().site.facts.labels) {
            return FleetAnswer::NotMeant;
        }
        let answer = match question {
            FleetQuestion::Status(_) => {
                let is_admin = node.setup.query_server.is_admin(from);
                FleetAnswer::Answer(to_json(block_in_place(|| self.status.brief_status(is_admin))))
            }
            FleetQuestion::Facts(..) if !node.setup.query_server.is_admin(from) => {
                FleetAnswer::Refused(NEEDS_ADMIN.to_owned())
            }
            FleetQuestion::Facts(_, None) => FleetAnswer::Answer(block_in_place(|| self.status.facts())),
            FleetQuestion::Facts(_, Some(name)) => match block_in_place(|| self.status.facts())
                .pointer(&format!("/{}", name.replace('.', "/")))
            {
                Some(fact) => FleetAnswer::Answer(fact.clone()),
                None => FleetAnswer::Refused(format!("there is no fact {}: `mgmt facts` lists them", printable(&name))),
            },
            FleetQuestion::Command(command) => {
                self.answer_command(node, from, command).await.unwrap_or_else(FleetAnswer::Refused)
            }
            FleetQuestion::Act { action, time_ms, .. } => {
                let carrier = if node.setup.query_server.is_admin(from) { Carrier::Admin } else { Carrier::Member };
                self.answer_unsigned(from, action, carrier, time_ms).await
            }
        };
        match json_size(&answer) {
            ..=HOST_ANSWER_BYTES_MAX => answer,
            _ => FleetAnswer::Refused(format!(
                "the response exceeds {} KiB: run the command on the host",
                HOST_ANSWER_BYTES_MAX >> 10
            )),
        }
    }

    async fn answer_command(
        self: &Arc<Self>,
        node: &Arc<Node>,
        from: &RaftMember,
        command: Signed<OperatorCommand>,
    ) -> Result<FleetAnswer, String> {
        let (deploys, is_deploy) =
            (&self.deploys, matches!(command.action, OperatorAction::Plan { files: Some(_), .. }));
        let site = match deploys.obedience() {
            Some(site) if site.id == command.site && (deploys.applies_versions || !is_deploy) => site,
            _ if is_deploy => return Ok(FleetAnswer::NotMeant),
            Some(site) => return Err(format!("the host obeys another site, {}", site.name)),
            None => return Err("the host obeys no site: run `mgmt obey SITE` there".to_owned()),
        };
        deploys.read_offer(node, &site).map_err(|failure| failure.to_string())?;
        // The keys may be a moment old.
        let Some(trust) = deploys.state().trust.filter(|trust| trust.list().version >= site.lowest_keys) else {
            return Ok(FleetAnswer::Pending);
        };
        let by = trust.check_command(&command, unix_ms())?;
        let reader = if trust.is_from_deployer(&command) { PlanReader::Deployer } else { PlanReader::Other };
        let key = command.hash();
        let time_ms = command.time_ms;
        let questions = Arc::clone(self);
        let node = Arc::clone(node);
        let work = async move {
            Box::pin(questions.carry_out(&node, &command, by, reader)).await.map_err(|it| it.to_string())
        };
        let answer = deploys.commands.answer(key, time_ms, from.peer, Box::pin(work)).await;
        let answer =
            answer.ok_or_else(|| format!("the host accepts at most {COMMANDS_MAX} signed commands in 10 minutes"))?;
        Ok(if deploys.commands.relay(key) == Some(from.peer) { answer } else { without_diffs(answer) })
    }

    /// Reading a long history may take several rounds of questions.
    async fn answer_unsigned(
        self: &Arc<Self>,
        from: &RaftMember,
        action: HostAction,
        carrier: Carrier,
        time_ms: u64,
    ) -> FleetAnswer {
        // A member without the permission must not take room.
        if let Some(why) = action.refusal(carrier) {
            return FleetAnswer::Refused(why.to_owned());
        }
        let key = ContentHash::of(to_json((&action, time_ms)).to_string());
        let operations = Arc::clone(&self.operations);
        let work = async move { operations.act(&action, carrier, "").await.map_err(|failure| failure.to_string()) };
        let answer = self.deploys.queries.answer(key, unix_ms(), from.peer, work).await;
        if answer != Some(FleetAnswer::Pending) {
            self.deploys.queries.forget(key);
        }
        answer.unwrap_or_else(|| FleetAnswer::Refused("the host has too many open queries: try again later".to_owned()))
    }

    async fn carry_out(
        &self,
        node: &Node,
        command: &Signed<OperatorCommand>,
        by: String,
        reader: PlanReader,
    ) -> Result<Value, Failure> {
        match &command.action {
            OperatorAction::Plan { files: None, .. } => self.planner.plan_present(reader).await.map(to_json),
            OperatorAction::Plan { files: Some(bundle), guards, shared, restart, rollback_target } => {
                let terms = super::planning::PlanTerms {
                    shared: Some(shared),
                    restart: restart.as_ref(),
                    guards: *guards,
                    rollback_target: *rollback_target,
                };
                fetch_bundle(node, &self.deploys.blobs, *bundle).await?;
                let plan = self.planner.plan_version(*bundle, command.fingerprints(), terms, reader).await;
                self.deploys.tidy(node).await;
                let mut plan = plan?;
                plan.failing_check = super::runner::repeat_blocking_check(&self.deploys).await;
                Ok(to_json(plan))
            }
            OperatorAction::Label { changes, plan: true } => {
                self.planner.plan_labels(changes, reader).await.map(to_json)
            }
            other => {
                let action = other
                    .host_action()
                    .ok_or_else(|| Failure::new(Exit::Usage, "this signed command is for the leader"))?;
                if action.is_decision() {
                    self.use_up(command)?;
                }
                self.operations.act(&action, Carrier::Signed, &by).await
            }
        }
    }

    /// Saves that a command has been carried out, so that a restart does not let anybody repeat it.
    fn use_up(&self, command: &Signed<OperatorCommand>) -> Result<(), Failure> {
        if self.deploys.state().commands.contains_key(&command.hash()) {
            return Err(Failure::new(Exit::NotAllowed, "this signed command already ran before the agent restarted"));
        }
        self.deploys.update(|state| {
            state.commands.retain(|_, time_ms| still_counts(*time_ms));
            state.commands.insert(command.hash(), command.time_ms);
        })
    }
}
