//! Makes the plan of this host for a version, or for the graph that runs.

mod disclosure;
mod forecast;
mod restarts;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use mgmt_base::diagnostic::Severity;
use mgmt_base::failure::Failure;
use mgmt_base::json::json_size;
use mgmt_base::verdict::{Consumer, Grade, ResourceFacts, verdict};
use mgmt_base::wording::without_word;
use mgmt_engine::failed_repairs::DeclarationDigest;
use mgmt_engine::graph::diff::{VertexDiff, diff_graphs};
use mgmt_engine::reason::Reason;
use mgmt_engine::{Graph, Id, Vertex};
use mgmt_mesh::messages::printable;
use mgmt_resources::remnants::is_removal;
use mgmt_site::assemble::{self, AssembleOptions, AssembledGraph, GraphExchange, GraphSite, KnownExports};
use mgmt_store::ExportView;
use tokio::task::block_in_place;

use crate::change::baseline::notified_services;
use crate::change::risks::{PlanRisks, unloaded_warnings};
use crate::change::unloaded_files::unloaded_sshd_config;
use crate::content_hash::ContentHash;
use crate::deploy::agent_state::HostDeploys;
use crate::deploy::host::labels::change_labels;
use crate::deploy::messages::{HostPlan, PlanAdditions, PlannedLine, PlannedOutcome};
use crate::deploy::signed::command::{LabelChanges, SHARED_BYTES_MAX, SharedChanges};
use crate::deploy::signed::manifest::{BundleId, ServiceRestart};
use crate::graph_choice::GraphChoice;
use crate::handover::applies::LocalApplies;
use crate::kinds::{KINDS, is_command};
use crate::plan::entries::{PlanEntry, PlanMark};
use crate::plan::{
    EarlierRuns, Plan, PlanAnswer, PlanInput, PlannedResult, agent_fingerprint, plan_graph, takes_agents_answer,
};
use crate::prune::{self, Occasion, Operator, PruneOptions, RemnantList};
use crate::run::control::pruning::prune_options;
use crate::run::running_graph::RunningGraph;
use crate::service::index::HostIndex;
use crate::service::pauses::paused_vertices;
use crate::service::pending_refreshes::RefreshOwner;
use crate::service::program::RUNNING_PROGRAM;

pub(super) use disclosure::{PlanReader, without_diffs};
use forecast::PlannedGraph;
pub(super) use restarts::restarted_service;

/// The items of each list in a plan. With them an answer stays within its limit.
const LINES_MAX: usize = 60;
const NAMES_MAX: usize = 10;
/// Collected values may decide what else a graph collects.
const MESH_READS_MAX: usize = 3;
const PATTERNS_BYTES_MAX: usize = 16 << 10;
/// The room that the disk needs besides that for copies, and for the copy of the program.
const ROOM_BYTES_MIN: u64 = 16 << 20;

/// What a plan assumes besides the files.
#[derive(Clone, Copy, Default)]
pub(super) struct PlanTerms<'t> {
    /// The changes of other hosts that count as made.
    pub(super) shared: Option<&'t SharedChanges>,
    pub(super) restart: Option<&'t ServiceRestart>,
    /// Whether new guards may run.
    pub(super) guards: bool,
    /// The earlier version that this one redeploys.
    pub(super) rollback_target: Option<u64>,
}

pub(super) fn first_names(names: impl IntoIterator<Item = String>) -> BTreeSet<String> {
    names.into_iter().take(NAMES_MAX).map(|name| printable(&name)).collect()
}

fn share_entry(name: &str) -> PlanEntry {
    let text = "the values shared with other hosts change".to_owned();
    PlanEntry { resource: format!("export[{name}]"), mark: PlanMark::Change, text, diff: None, unsent_lines: 0 }
}

fn share_line(name: &str) -> PlannedLine {
    let PlanEntry { resource, text, .. } = share_entry(name);
    PlannedLine { resource, outcome: PlannedOutcome::Changes, text, is_removal: false }
}

/// The keys that a host would write differently. Empty if they do not fit into a signed command.
fn shared_changes(old: &GraphExchange, new: &GraphExchange, hostname: &str) -> SharedChanges {
    let entries = |exchange: &GraphExchange| -> SharedChanges {
        let maps = exchange.announcements.iter().flatten();
        let maps = maps.map(|(map, value)| (format!("m/{map}/{hostname}"), value.clone()));
        maps.chain(exchange.written_keys.iter().map(|(key, value)| (format!("k/{key}"), value.clone()))).collect()
    };
    let before = entries(old);
    let after = entries(new);
    let may_withdraw = !new.is_partial && new.announcements.is_some();
    let withdrawn = before.keys().filter(|key| may_withdraw && key.starts_with("m/") && !after.contains_key(*key));
    let mut changes: SharedChanges = withdrawn.map(|key| (key.clone(), None)).collect();
    changes.extend(after.into_iter().filter(|(key, value)| value.is_some() && before.get(key) != Some(value)));
    if json_size(&changes) > SHARED_BYTES_MAX { SharedChanges::new() } else { changes }
}

/// The changes that count for a rollout.
fn rollout_lines<'g>(
    planned: &PlannedGraph<'g>,
    plan: &Plan,
    unverified: &BTreeSet<String>,
) -> Vec<(&'g Id, PlannedLine)> {
    let mut lines = Vec::new();
    for number in planned.graph.order() {
        let Vertex { id, resource, .. } = &planned.graph.vertices()[number];
        let result = &plan.results[number];
        let (outcome, text) = match result {
            _ if let Some(reason) = planned.exchange.waiting.get(id) => {
                (PlannedOutcome::Unknown, format!("it waits for {reason}"))
            }
            _ if let Some(line) = PlannedOutcome::of(result) => line,
            PlannedResult::Deferred(_) if unverified.contains(&id.to_string()) => {
                (PlannedOutcome::Unknown, result.text())
            }
            _ => continue,
        };
        let text = printable(&text);
        let is_removal = is_removal(resource);
        lines.push((id, PlannedLine { resource: printable(&id.to_string()), outcome, text, is_removal }));
    }
    lines
}

impl PlannedOutcome {
    /// What a plan says about a result, with the difference or the reason. `None` if nothing would happen.
    pub fn of(result: &PlannedResult) -> Option<(Self, String)> {
        let outcome = match (result, result.answer()) {
            (_, PlanAnswer::Ok) | (PlannedResult::WouldChange { noop: true, .. }, _) => return None,
            (PlannedResult::Deferred(it), _) if it.reason == Reason::Removals => {
                return Some((Self::Held, it.to_string()));
            }
            (PlannedResult::Deferred(it), PlanAnswer::WouldChange) => {
                return Some((Self::Unknown, format!("drift is reported only: {it}")));
            }
            (_, PlanAnswer::WouldChange) => Self::Changes,
            (_, PlanAnswer::Unknown) => Self::Unknown,
            (_, PlanAnswer::WouldFail) => Self::Fails,
        };
        Some((outcome, result.text()))
    }
}

impl HostPlan {
    #[must_use]
    pub fn with_remnants(mut self, remnants: &RemnantList) -> Self {
        let released: BTreeSet<_> = remnants.left().map(|remnant| remnant.resource.clone()).collect();
        self.warnings.extend(first_names(remnants.warnings()));
        Self { released_count: released.len(), released: first_names(released), ..self }
    }

    /// The plan with the first of these lines: failures, then removals, then the rest.
    pub fn of_lines(mut lines: Vec<PlannedLine>, hostname: &str, lines_max: usize) -> Self {
        lines.sort_by_key(|line| (line.outcome.min(PlannedOutcome::Changes), !line.is_removal));
        // Hosts of 0.4.0 have to arrive at the same group.
        let name = |line: &PlannedLine| without_word(&line.resource, hostname) + if line.is_removal { "-" } else { "" };
        let likeness: BTreeSet<_> = lines.iter().map(|line| (name(line), line.outcome)).collect();
        let (group, changes) = (format!("{:.12}", ContentHash::of(format!("{likeness:?}"))), lines.len());
        lines.truncate(lines_max);
        Self { lines, changes, group, ..Self::default() }
    }
}

pub(in crate::run) struct VersionPlanner {
    pub(in crate::run) running: Arc<RunningGraph>,
    pub(in crate::run) deploys: Arc<HostDeploys>,
    pub(in crate::run) applies: Arc<LocalApplies>,
}

impl VersionPlanner {
    /// Why this host changes nothing at all now.
    pub(super) fn standstill(&self) -> Option<String> {
        self.running
            .total_pause()
            .or_else(|| self.running.pauses.state().problem())
            .or_else(|| self.applies.check_unlocked().err().map(|failure| failure.to_string()))
            .or_else(|| self.running.host.noop.then(|| "the agent runs in dry-run mode (`noop`)".to_owned()))
    }

    /// The plan for the graph that runs. Guards run, as they do at any event.
    pub(super) async fn plan_present(&self, reader: PlanReader) -> Result<HostPlan, Failure> {
        let _planning = self.deploys.planning.lock().await;
        let (index, exchange) = (self.running.records.index(), self.running.exchange_report.graph_exchange());
        let graph = self.running.engine.graph();
        let planned = PlannedGraph {
            graph: &graph,
            index: &index,
            exchange: &exchange,
            changed: None,
            access: None,
            values: BTreeMap::new(),
            restarted: None,
        };
        let plan = self.plan_graph(&planned, &[], true, reader).await?;
        Ok(disclosure::fit(plan.with_remnants(&block_in_place(|| self.running.pruner.remnants()))))
    }

    /// The plan for a version whose files are here. `keys` are the fingerprints of its operators.
    pub(super) async fn plan_version(
        &self,
        bundle: BundleId,
        keys: Vec<String>,
        terms: PlanTerms<'_>,
        reader: PlanReader,
    ) -> Result<HostPlan, Failure> {
        let given = PruneOptions {
            operator: Operator { account: None, keys },
            is_deployed_rollback: terms.rollback_target.is_some(),
            undoes_version: self.deploys.state().is_undone_by(terms.rollback_target),
            ..prune_options(&self.running, &self.deploys, PruneOptions::default())
        };
        self.plan_files(Some(bundle), self.running.options(), given, terms, reader).await
    }

    /// The plan for the graph that runs, with other labels.
    pub(super) async fn plan_labels(&self, changes: &LabelChanges, reader: PlanReader) -> Result<HostPlan, Failure> {
        let (mut labels, mut options) =
            (self.deploys.directory.labels()?.unwrap_or_default().labels, self.running.options());
        change_labels(&mut labels, changes);
        options.site.facts.labels = self.deploys.own_labels.clone().into_iter().chain(labels).collect();
        let given = prune_options(
            &self.running,
            &self.deploys,
            PruneOptions { occasion: Occasion::Labels, ..PruneOptions::default() },
        );
        let files = self.deploys.state().active().map(|manifest| manifest.files);
        self.plan_files(files, options, given, PlanTerms::default(), reader).await
    }

    /// Without files, it plans the host's own graph.
    async fn plan_files(
        &self,
        bundle: Option<BundleId>,
        mut options: AssembleOptions,
        given: PruneOptions,
        terms: PlanTerms<'_>,
        reader: PlanReader,
    ) -> Result<HostPlan, Failure> {
        let (_planning, directory) = (self.deploys.planning.lock().await, &self.deploys.directory);
        let unusable = |error| Failure::path("unpack the version in", &directory.path("scratch"), &error);
        let scratch = directory.scratch().map_err(unusable)?;
        let top = scratch.path().join("site");
        let unpacked = bundle.map(|bundle| block_in_place(|| self.deploys.blobs.unpack(bundle, &top))).transpose();
        let choice = unpacked
            .map_err(unusable)?
            .map_or_else(|| self.running.load.own_graph.lock().clone(), GraphChoice::unpacked);
        choice.point(&mut options);
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_default().display().to_string();
        options.site.later_move = Some([absolute(&top), absolute(&directory.path("site"))]);
        let mut site = choice.source.open();
        let mut assembled = block_in_place(|| {
            self.assemble_with_mesh(&mut site, &options, terms.shared.unwrap_or(&SharedChanges::new()))
        });
        let graph = site.path().and_then(|path| path.strip_prefix(absolute(&top)).ok());
        let given = PruneOptions {
            applied_as: graph.map(|it| Path::new(&absolute(&directory.path("site"))).join(it)),
            ..given
        };
        block_in_place(|| self.running.pruner.record_creations());
        let (remnants, access) = block_in_place(|| {
            prune::plan(&self.running.pruner.file, &mut assembled, (&site, &options), &self.running.host, &given)
        })?;
        let mut plan = match &assembled.graph {
            Some(graph) => {
                let index = HostIndex::new(
                    graph,
                    assembled.relations.iter().cloned().zip(std::iter::repeat(String::new())),
                    &assembled.exchange,
                );
                let files = || bundle.map_or_else(Vec::new, |it| block_in_place(|| self.deploys.changed_files(it)));
                let changed = Some(&self.redeclared(graph) | &index.inputs.readers_of(&top, files));
                let file = given.applied_as.as_deref().or(site.path());
                let owner = RefreshOwner::new(assembled.declares_name.then(|| graph.name()), file);
                let access = Some((&access, &assembled.relations[..]));
                let planned = PlannedGraph {
                    graph,
                    index: &index,
                    exchange: &assembled.exchange,
                    changed,
                    access,
                    values: assembled.expansion.used_values(),
                    restarted: terms
                        .restart
                        .and_then(|restart| restarted_service(&self.running, restart, &index))
                        .map(|it| it.id.0.clone()),
                };
                self.plan_graph(&planned, &[owner], terms.guards, reader).await?
            }
            None => {
                let errors = assembled.problems.shown().iter().filter(|problem| problem.severity == Severity::Error);
                HostPlan {
                    errors: errors
                        .take(NAMES_MAX)
                        .map(|problem| printable(&assembled.problems.headline(problem)))
                        .collect(),
                    ..HostPlan::default()
                }
            }
        };
        let prefix = format!("{}/", absolute(&top));
        plan.patterns =
            Some(assembled.expansion.host_patterns(&assembled.problems).within(&prefix, PATTERNS_BYTES_MAX));
        plan.errors
            .iter_mut()
            .chain(plan.lines.iter_mut().map(|line| &mut line.text))
            .chain(plan.entries.iter_mut().map(|entry| &mut entry.text))
            .for_each(|text| *text = text.replace(&prefix, ""));
        block_in_place(|| drop(scratch));
        plan.additions = Some(self.additions(&remnants, &assembled.exchange));
        Ok(disclosure::fit(plan.with_remnants(&remnants)))
    }

    /// Also reads those keys of the mesh that the running graph does not follow. Blocks.
    fn assemble_with_mesh(
        &self,
        site: &mut GraphSite,
        options: &AssembleOptions,
        shared: &SharedChanges,
    ) -> AssembledGraph {
        let mut known = KnownExports::clone(&self.deploys.exchange.status().exports.known);
        let mut rounds = 0..MESH_READS_MAX;
        loop {
            let assembled = assemble::assemble(site, options, &known.with_changes(shared), KINDS, &self.running.host);
            let wanted = &assembled.exchange.collected_kinds;
            let lacks_keys = assembled.graph.is_some() && !wanted.is_subset(known.view.kinds());
            match self.deploys.mesh.node() {
                Some(node) if lacks_keys && rounds.next().is_some() => {
                    known.view = ExportView::read(&node.store, wanted | known.view.kinds());
                }
                _ => return assembled,
            }
        }
    }

    fn additions(&self, remnants: &RemnantList, exchange: &GraphExchange) -> PlanAdditions {
        let names = |list: &RemnantList| list.left().map(|it| it.resource.clone()).collect::<BTreeSet<_>>();
        let released = &names(remnants) - &names(&block_in_place(|| self.running.pruner.remnants()));
        let running = self.running.exchange_report.graph_exchange();
        let collects = exchange.collected_kinds.iter().filter(|kind| !running.collected_kinds.contains(*kind));
        PlanAdditions {
            released_count: released.len(),
            released: first_names(released),
            collects: first_names(collects.cloned()),
            shared: shared_changes(&running, exchange, &self.running.hostname),
        }
    }

    /// The resources that are new or declared differently. Their built forms would differ by the place of the site.
    fn redeclared(&self, graph: &Graph) -> BTreeSet<Id> {
        let running = self.running.engine.graph();
        let is_known = |new: &Vertex| {
            running.number(&new.id).map(|number| &running.vertices()[number]).is_some_and(|old| {
                let has_digest = new.declaration != DeclarationDigest::default();
                let is_same = if has_digest { old.declaration == new.declaration } else { old.equals(new) };
                is_same && old.gates.declared().eq(new.gates.declared()) && old.meta == new.meta
            })
        };
        graph.vertices().iter().filter(|vertex| !is_known(vertex)).map(|vertex| vertex.id.clone()).collect()
    }

    async fn plan_graph(
        &self,
        planned: &PlannedGraph<'_>,
        owners: &[RefreshOwner],
        guards: bool,
        reader: PlanReader,
    ) -> Result<HostPlan, Failure> {
        let &PlannedGraph { graph, index, exchange, .. } = planned;
        let snapshot = self.running.engine.snapshot();
        let present = snapshot.vertices.iter().filter_map(|it| Some((&it.id, ResourceFacts::of_vertex(it)?)));
        let present: BTreeMap<_, _> = present.collect();
        let (earlier, old_failures) = self.earlier_runs(planned, owners, &present)?;
        let paused = paused_vertices(&self.running.pauses.in_force(), index);
        let failed_exports =
            block_in_place(|| crate::exchange::embed_sources::find_failures(&self.running.hostname, &exchange.exports));
        let input = PlanInput {
            guards,
            earlier,
            waiting: exchange.waiting.clone(),
            paused,
            values: planned.values.clone(),
            failed_exports,
        };
        let mut plan = plan_graph(graph, &input).await;
        planned.describe_restart(&mut plan.results);
        let forecast = planned.forecast(&plan.results, &present, &self.deploys.state().baseline(present.values()));
        let verdict = verdict(&forecast, Consumer::Verification);
        let [unverified, lacking] = [Grade::Unverified, Grade::Unmet]
            .map(|grade| verdict.resources_with(grade).map(|it| it.name.clone()).collect::<BTreeSet<_>>());
        let mut lines = rollout_lines(planned, &plan, &unverified);
        lines.retain(|(id, _)| !old_failures.contains(id));
        let changed: Vec<&Id> = lines.iter().map(|(id, _)| *id).collect();
        let waits = self
            .standstill()
            .or_else(|| self.paused_change(&changed, index))
            .or_else(|| self.lack_of_room(&changed, index));
        let shares = self.changed_shares(exchange);
        let lines = lines.into_iter().map(|(_, line)| line).chain(shares.iter().map(|name| share_line(name))).collect();
        let private = crate::plan::files::private_paths(graph);
        let mut entries =
            block_in_place(|| plan.entries(graph, |id, file| reader.disclosure(index, id, file, &private)));
        let mut old_names: BTreeSet<_> = old_failures.iter().map(ToString::to_string).collect();
        if !old_names.is_empty() {
            let changed: BTreeSet<_> = changed.iter().copied().collect();
            old_names = &old_names - &notified_services(graph, |id| changed.contains(id));
        }
        for entry in entries.iter_mut().filter(|entry| old_names.contains(&entry.resource)) {
            entry.text.push_str(" (not caused by this version)");
        }
        entries.extend(shares.iter().map(|name| share_entry(name)));
        let PlanRisks { access: review, irreversible, .. } =
            block_in_place(|| self.review_version(planned, &plan, &old_failures));
        let irreversible = irreversible.iter().map(|id| &id.0).filter(|id| changed.contains(id));
        Ok(HostPlan {
            waits,
            is_quiet: snapshot.quiet_since.is_some() && !present.values().any(ResourceFacts::is_wrong),
            irreversible: first_names(irreversible.map(ToString::to_string)),
            shares,
            collects: first_names(exchange.collected_kinds.iter().cloned()),
            awaits_login: true,
            unloaded_sshd_config: unloaded_sshd_config(&changed, index),
            lacks_secret: exchange.lack(&lacking).as_deref().map(printable),
            unverified: unverified.iter().collect(),
            has_forecast: true,
            warnings: review.warnings.into_iter().chain(plan.remote_warnings(graph)).take(NAMES_MAX).collect(),
            lockout: review.lockout.as_deref().map(printable),
            only_revokes: review.effects.revocations.is_some(),
            gains_access: first_names(review.effects.gains()).into_iter().collect(),
            access: review.effects,
            entries,
            interrupts: first_names(planned.interrupted(&plan.results).flat_map(|it| self.running.drainer.maps_of(it))),
            restarts: planned.restarted.is_some(),
            ..HostPlan::of_lines(lines, &self.running.hostname, LINES_MAX)
        })
    }

    /// The risks of a new version, with the warnings about files that no service would load. Blocks.
    fn review_version(&self, planned: &PlannedGraph<'_>, plan: &Plan, old_failures: &BTreeSet<Id>) -> PlanRisks {
        let Some((access, relations)) = planned.access else { return PlanRisks::default() };
        let changing = plan.changing(planned.graph);
        let mut risks =
            PlanRisks::of((plan, planned.graph), (planned.graph, relations), access, old_failures, &self.running.host);
        // The login test has a warning of its own about sshd.
        let sshd_config = unloaded_sshd_config(&changing, planned.index);
        let mut others = changing;
        others.retain(|id| sshd_config != Some(printable(&id.to_string())));
        risks.access.warnings.extend(unloaded_warnings(&others, planned.index, &self.running.host));
        risks
    }

    /// What the running engine leaves to the planned graph. Also returns the resources that already fail and that a new
    /// version does not change: they do not count as changes of that version.
    fn earlier_runs(
        &self,
        planned: &PlannedGraph<'_>,
        owners: &[RefreshOwner],
        present: &BTreeMap<&Id, ResourceFacts>,
    ) -> Result<(EarlierRuns, BTreeSet<Id>), Failure> {
        let graph = planned.graph;
        let is_new = planned.changed.is_some();
        let mut earlier =
            block_in_place(|| EarlierRuns::load(&self.running.state_dir, owners, graph, Some(&self.running.engine)))?;
        earlier.refreshes.extend(planned.restarted.clone());
        let difference = diff_graphs(&self.running.engine.graph(), graph);
        let kept =
            graph.vertices().iter().zip(&difference.vertices).filter(|(_, diff)| matches!(diff, VertexDiff::Kept(_)));
        let kept: BTreeSet<Id> = kept.map(|(vertex, _)| vertex.id.clone()).collect();
        let is_wrong = |id: &Id| present.get(id).is_some_and(ResourceFacts::is_wrong);
        let old_failures: BTreeSet<Id> = kept
            .iter()
            .filter(|id| {
                is_new && is_wrong(id) && !self.running.pauses.is_paused(id) && planned.restarted.as_ref() != Some(id)
            })
            .cloned()
            .collect();
        let is_settled =
            |id: &Id| old_failures.contains(id) || (!earlier.refreshes.contains(id) && (is_new || !is_wrong(id)));
        let mut settled: BTreeSet<_> =
            kept.iter().filter(|id| is_command(graph, id) && is_settled(id)).cloned().collect();
        // A resource that refers to a file of the site is built differently in the copy, and yet unchanged.
        let unchanged =
            graph.vertices().iter().filter(|it| planned.changed.as_ref().is_none_or(|ids| !ids.contains(&it.id)));
        let healthy = unchanged.filter(|it| !present.contains_key(&it.id) && !earlier.refreshes.contains(&it.id));
        settled.extend(healthy.filter(|it| takes_agents_answer(graph, it)).map(|it| it.id.clone()));
        Ok((EarlierRuns { kept: Some(kept), settled, has_restore_point: is_new, ..earlier }, old_failures))
    }

    /// Those of the [fingerprints](agent_fingerprint) that belong to a resource that is OK in the running graph.
    pub(super) fn healthy_among(&self, fingerprints: &BTreeSet<ContentHash>) -> BTreeSet<ContentHash> {
        let graph = self.running.engine.graph();
        let snapshot = self.running.engine.snapshot();
        let healthy = snapshot.vertices.iter().filter(|it| ResourceFacts::of_vertex(it).is_none());
        let vertices = healthy.filter_map(|it| graph.number(&it.id)).map(|number| &graph.vertices()[number]);
        let own = vertices.filter(|vertex| takes_agents_answer(&graph, vertex)).map(agent_fingerprint);
        own.filter(|fingerprint| fingerprints.contains(fingerprint)).collect()
    }

    fn paused_change(&self, changed: &[&Id], index: &HostIndex) -> Option<String> {
        self.running.pauses.in_force().iter().find_map(|pause| {
            let paused = paused_vertices(std::slice::from_ref(pause), index);
            changed.iter().find(|id| paused.contains(id)).map(|id| format!("{id} is {pause}"))
        })
    }

    fn lack_of_room(&self, changed: &[&Id], index: &HostIndex) -> Option<String> {
        let size = |path: &Path| path.metadata().map_or(0, |file| file.len());
        let copies: u64 = changed
            .iter()
            .filter_map(|id| index.get(id))
            .flat_map(|resource| &resource.paths)
            .map(|path| size(path))
            .sum();
        let program = if self.running.host.is_service { size(Path::new(RUNNING_PROGRAM)) } else { 0 };
        let (directory, needed) = (self.deploys.directory.path(""), copies + program + ROOM_BYTES_MIN);
        let free = rustix::fs::statvfs(&directory).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        (free < needed).then(|| {
            format!(
                "{} has {} MiB free, but a deploy needs {} MiB for backups",
                directory.display(),
                free >> 20,
                needed >> 20
            )
        })
    }

    /// The kinds of exports, and the keys, that other hosts would get differently.
    fn changed_shares(&self, new: &GraphExchange) -> BTreeSet<String> {
        let old = self.running.exchange_report.graph_exchange();
        let mut shares = BTreeSet::new();
        for (one, other) in [(&*old, new), (new, &*old)] {
            let differing =
                one.exports.iter().filter(|export| !other.exports.iter().any(|same| same.is_equal_to(export)));
            shares.extend(differing.map(|export| export.id.kind.as_str().to_owned()));
            let announced = one
                .announcements
                .iter()
                .flatten()
                .filter(|(map, value)| other.announcements.as_ref().and_then(|maps| maps.get(*map)) != Some(value));
            shares.extend(announced.map(|(map, _)| format!("m/{map}/")));
            shares.extend(
                one.written_keys
                    .iter()
                    .filter(|(key, value)| other.written_keys.get(*key) != Some(value))
                    .map(|(key, _)| format!("k/{key}")),
            );
        }
        first_names(shares)
    }
}
