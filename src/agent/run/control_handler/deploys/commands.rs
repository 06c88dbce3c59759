//! Answers the questions of `mgmt on` and `mgmt deploy --plan`, and carries out signed commands, each of them once.

use std::sync::Arc;
use std::time::Duration;

use mgmt_base::failure::Failure;
use mgmt_base::json::to_json;
use mgmt_base::time::unix_ms;
use mgmt_consensus::RaftMember;
use mgmt_mesh::messages::printable;
use mgmt_mesh::node::Node;
use mgmt_mesh::queries::server::StatusProvider as _;
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::block_in_place;

use super::planning::{PlanReader, without_diffs};
use crate::deploy::agent_state::command_results::CommandResult;
use crate::deploy::messages::{
    BriefPause, BriefStatus, FleetAnswer, FleetQuestion, HOST_ANSWER_BYTES_MAX, PausesBegun, PausesEnded,
};
use crate::deploy::peers::fetch_bundle;
use crate::deploy::signed::command::{COMMAND_LIFE_MS, OperatorAction, OperatorCommand};
use crate::deploy::signed::text::Signed;
use crate::prune::{PruneAnswer, PruneRequest, PruneStep};
use crate::run::control_handler::AgentControlHandler;
use crate::service::history::entry::HistoryEntry;
use crate::service::pauses::HostPause;
use crate::service::selector::ResourceSelector;

/// The most signed commands in the time that one counts.
const COMMANDS_MAX: usize = 200;
/// How long a question waits for the result of its signed command, before the answer is "pending".
const RESULT_WAIT: Duration = Duration::from_millis(400);
/// With these two, the list of remnants and the result of pruning them each fit into an answer.
const REMNANTS_BYTES_MAX: usize = HOST_ANSWER_BYTES_MAX / 2;
const PROBLEMS_MAX: usize = 20;

fn still_counts(time_ms: u64) -> bool {
    unix_ms() <= time_ms.saturating_add(COMMAND_LIFE_MS)
}

impl AgentControlHandler {
    pub(super) async fn answer_question(
        self: &Arc<Self>,
        node: &Arc<Node>,
        from: &RaftMember,
        question: FleetQuestion,
    ) -> FleetAnswer {
        if !question.hosts().matches(&self.hostname, &self.options().site.facts.labels) {
            return FleetAnswer::NotMeant;
        }
        let answer = match question {
            FleetQuestion::Status(_) => {
                let is_admin = node.setup.query_server.is_admin(from);
                FleetAnswer::Answer(to_json(block_in_place(|| self.brief_status(is_admin))))
            }
            FleetQuestion::Facts(..) if !node.setup.query_server.is_admin(from) => FleetAnswer::Refused(
                "this query requires a host with the admin role: specify one with --via".to_owned(),
            ),
            FleetQuestion::Facts(_, None) => FleetAnswer::Answer(block_in_place(|| self.facts())),
            FleetQuestion::Facts(_, Some(name)) => match block_in_place(|| self.facts())
                .pointer(&format!("/{}", name.replace('.', "/")))
            {
                Some(fact) => FleetAnswer::Answer(fact.clone()),
                None => FleetAnswer::Refused(format!("there is no fact {}: `mgmt facts` lists them", printable(&name))),
            },
            FleetQuestion::Command(command) => {
                self.answer_command(node, from, command).await.unwrap_or_else(FleetAnswer::Refused)
            }
        };
        match to_json(&answer).to_string().len() {
            ..=HOST_ANSWER_BYTES_MAX => answer,
            _ => FleetAnswer::Refused(format!(
                "the response exceeds {} KiB: run the command on the host",
                HOST_ANSWER_BYTES_MAX >> 10
            )),
        }
    }

    fn brief_status(&self, is_for_admin: bool) -> BriefStatus {
        let status = self.status();
        let mut health = status.summary.and_then(|summary| summary.health);
        health.iter_mut().filter(|_| !is_for_admin).for_each(|health| health.restrict());
        let brief = |pause: &HostPause| BriefPause { target: pause.target.to_string(), by: pause.by.clone() };
        let pauses = self.pauses.in_force().iter().map(brief).collect();
        BriefStatus {
            health,
            version: status.version,
            deployed: self.deploys.status().and_then(|deploy| deploy.runs),
            converged: status.converged,
            resources: status.vertices,
            error: self.conditions().first().map(|condition| printable(&condition.to_string())),
            problems: status.troubles,
            more_problems: status.more_troubles,
            pauses,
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
            Some(site) if site.id == command.site && (deploys.takes_versions || !is_deploy) => site,
            _ if is_deploy => return Ok(FleetAnswer::NotMeant),
            Some(site) => return Err(format!("the host obeys another site, {}", site.name)),
            None => return Err("the host obeys no site: run `mgmt obey SITE` there".to_owned()),
        };
        deploys.read_offer(node, &site).map_err(|failure| failure.message)?;
        // The keys may be a moment old.
        let Some(trust) = deploys.state().trust.filter(|trust| trust.list().version >= site.lowest_keys) else {
            return Ok(FleetAnswer::Pending);
        };
        let by = trust.check_command(&command, unix_ms())?;
        let reader = if trust.is_from_deployer(&command) { PlanReader::Deployer } else { PlanReader::Other };
        let (mut answer, relay) = {
            let mut results = deploys.commands.0.lock();
            results.retain(|_, result| still_counts(result.time_ms));
            if results.len() >= COMMANDS_MAX && !results.contains_key(&command.hash()) {
                return Err(format!("the host accepts at most {COMMANDS_MAX} signed commands in 10 minutes"));
            }
            let result = results.entry(command.hash()).or_insert_with(|| {
                let ((sender, answer), control, node, time_ms) =
                    (watch::channel(FleetAnswer::Pending), Arc::clone(self), Arc::clone(node), command.time_ms);
                let work = async move {
                    sender.send_replace(
                        Box::pin(control.carry_out(&node, &command, by, reader))
                            .await
                            .map_or_else(FleetAnswer::Refused, FleetAnswer::Answer),
                    )
                };
                CommandResult { time_ms, relay: from.peer, answer, task: tokio::spawn(work).abort_handle() }
            });
            (result.answer.clone(), result.relay)
        };
        let _done_or_pending =
            tokio::time::timeout(RESULT_WAIT, answer.wait_for(|answer| *answer != FleetAnswer::Pending)).await.is_ok();
        let answer = answer.borrow().clone();
        Ok(if relay == from.peer { answer } else { without_diffs(answer) })
    }

    async fn carry_out(
        &self,
        node: &Node,
        command: &Signed<OperatorCommand>,
        by: String,
        reader: PlanReader,
    ) -> Result<Value, String> {
        match &command.action {
            OperatorAction::Plan { files: None, .. } => {
                self.plan_present(reader).await.map(to_json).map_err(|failure| failure.message)
            }
            OperatorAction::Plan { files: Some(bundle), guards } => {
                fetch_bundle(node, &self.deploys.blobs, *bundle).await.map_err(|failure| failure.message)?;
                let plan = self
                    .plan_version(*bundle, command.fingerprints(), *guards, reader)
                    .await
                    .map_err(|failure| failure.message);
                self.deploys.tidy(node).await;
                plan.map(to_json)
            }
            OperatorAction::Label { changes, plan: true } => {
                self.plan_labels(changes, reader).await.map(to_json).map_err(|failure| failure.message)
            }
            OperatorAction::Pause { targets, length_ms, message } => {
                let index = self.records.index();
                let pause = |target: ResourceSelector| match target.select(&index).is_empty()
                    && target != ResourceSelector::Everything
                {
                    true => Err(format!("the host has no resource {}", printable(&target.to_string()))),
                    false => Ok(HostPause::new(
                        target,
                        Duration::from_millis(*length_ms),
                        by.clone(),
                        message.clone(),
                        &index,
                    )),
                };
                let pauses = parse_targets(targets)?.into_iter().map(pause).collect::<Result<Vec<_>, _>>()?;
                let targets: Vec<_> = pauses.iter().map(|pause| pause.target.clone()).collect();
                let (paused, kept) =
                    self.change_pauses(command, &by, "paused", |pause| targets.contains(&pause.target), pauses)?;
                Ok(to_json(PausesBegun { paused, kept, by }))
            }
            OperatorAction::Resume { targets } => {
                let targets = parse_targets(targets)?;
                let is_meant = |pause: &HostPause| {
                    targets.contains(&ResourceSelector::Everything) || targets.contains(&pause.target)
                };
                let (resumed, kept) = self.change_pauses(command, &by, "resumed", is_meant, Vec::new())?;
                Ok(to_json(PausesEnded { resumed, kept }))
            }
            OperatorAction::Remnants { patterns } => self.list_remnants(patterns).map(to_json),
            OperatorAction::Prune { patterns, keep, shown } => {
                self.use_up(command)?;
                let listed = self.list_remnants(patterns)?;
                if self.deploys.state().trial.is_some() {
                    // Going back would restore the ledger.
                    return Err(
                        "the host is verifying a new version: try again when `mgmt deploy status` shows that it \
                         has finished"
                            .to_owned(),
                    );
                } else if !shown.contains(&listed.digest(&self.hostname, *keep)) {
                    return Err("the host's remnants changed after they were listed: try again".to_owned());
                }
                self.prune_for(&by, listed.request(patterns, *keep))
                    .await
                    .map(to_json)
                    .map_err(|failure| failure.message)
            }
            OperatorAction::Decide { .. } | OperatorAction::Label { .. } => {
                Err("this signed command is for the leader".to_owned())
            }
        }
    }

    /// Saves that a command has been carried out, so that a restart does not let anybody repeat it.
    fn use_up(&self, command: &Signed<OperatorCommand>) -> Result<(), String> {
        if self.deploys.state().commands.contains_key(&command.hash()) {
            return Err("this signed command already ran before the agent restarted".to_owned());
        }
        let saved = self.deploys.update(|state| {
            state.commands.retain(|_, time_ms| still_counts(*time_ms));
            state.commands.insert(command.hash(), command.time_ms);
        });
        saved.map_err(|failure| failure.message)
    }

    fn list_remnants(&self, patterns: &[String]) -> Result<PruneAnswer, String> {
        let list = |only| {
            block_in_place(|| PruneRequest::listing(patterns).enter(&self.pruner.file, only, &self.host))
                .map_err(|failure| failure.message)
        };
        let graph = self.pruner.graph();
        let own = if graph.is_some() { list(graph)? } else { Vec::new() };
        let of_other_graphs = list(None)?.iter().filter(|it| Some(it.graph) != graph).count();
        Ok(PruneAnswer { of_other_graphs, ..PruneAnswer::listing_within(own, REMNANTS_BYTES_MAX) })
    }

    async fn prune_for(&self, operator: &str, request: PruneRequest) -> Result<PruneAnswer, Failure> {
        let graph = self.pruner.graph();
        let enter = |request: &PruneRequest| block_in_place(|| request.enter(&self.pruner.file, graph, &self.host));
        let remnants = enter(&request)?;
        remnants.iter().for_each(|it| self.records.history.push(request.history_entry(it, operator)));
        let progress = self.prune_now().await?;
        let problems = if request.step == PruneStep::Prune { progress.problems } else { Vec::new() };
        let mut answer =
            PruneAnswer::result(&remnants, &enter(&PruneRequest { step: PruneStep::List, ..request })?, problems);
        let more = answer.problems.len().saturating_sub(PROBLEMS_MAX);
        let first = answer.problems.iter().take(PROBLEMS_MAX).map(|it| printable(it));
        answer.problems = first.chain((more > 0).then(|| format!("and {more} more"))).collect();
        Ok(answer)
    }

    /// Replaces the selected pauses by new ones, except those that were made on this host. Returns the targets of the
    /// pauses that have changed, and descriptions of those that stay.
    fn change_pauses(
        &self,
        command: &Signed<OperatorCommand>,
        by: &str,
        event: &str,
        selects: impl Fn(&HostPause) -> bool,
        mut new: Vec<HostPause>,
    ) -> Result<(Vec<String>, Vec<String>), String> {
        self.use_up(command)?;
        let (mut changed, mut kept) = (Vec::new(), Vec::new());
        let change = |pauses: &mut Vec<HostPause>| {
            // A new pause leaves that of another operator as it is.
            let is_resume = new.is_empty();
            let ends = |pause: &mut HostPause| pause.is_remote && selects(pause) && (is_resume || pause.by == by);
            let ended: Vec<_> = pauses.extract_if(.., ends).collect();
            kept.extend(
                pauses.iter().filter(|pause| selects(pause)).map(|pause| format!("{} by {}", pause.target, pause.by)),
            );
            new.retain(|one| pauses.iter().all(|other| other.is_remote || other.target != one.target));
            new.iter_mut().for_each(|pause| pause.is_remote = true);
            pauses.extend(new.iter().cloned());
            changed = if is_resume { ended } else { new };
        };
        block_in_place(|| self.pauses.file.change(change)).map_err(|failure| failure.message)?;
        block_in_place(|| self.pauses.review_and_announce());
        for pause in &changed {
            let note = HistoryEntry::note(
                event,
                format!(
                    "requested from another host{}",
                    pause.message.as_ref().map_or(String::new(), |message| format!(": {message}"))
                ),
            );
            self.records.history.push(HistoryEntry {
                resource: Some(pause.target.to_string()),
                paths: Some(pause.paths()),
                by: Some(by.to_owned()),
                ..note
            });
        }
        Ok((changed.iter().map(|pause| pause.target.to_string()).collect(), kept))
    }
}

fn parse_targets(targets: &[String]) -> Result<Vec<ResourceSelector>, String> {
    if targets.is_empty() {
        Ok(vec![ResourceSelector::Everything])
    } else {
        targets.iter().map(|target| ResourceSelector::parse(target)).collect()
    }
}
