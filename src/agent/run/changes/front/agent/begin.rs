//! Takes an apply from its finished copy to the moment when its graph runs. After a failure, everything is as it was.

use std::path::Path;

use mgmt_base::failure::Failure;
use mgmt_engine::graph::diff::changed_declarations;
use tokio::task::block_in_place;

use super::{AgentApplies, AgentChange};
use crate::change::baseline::{Baseline, OpenInputs};
use crate::change::login_groups::LoginGroups;
use crate::handover::applies::{ApplyExecution, ApplyOrder, LocalApplies};
use crate::handover::history::ApplyHistory;
use crate::handover::installed_site::DirectoryId;
use crate::handover::open_apply::{OpenApply, PreviousSite};
use crate::handover::site_directory::StagedSite;
use crate::handover::site_policy::SitePolicy;
use crate::handover::terms::ApplyTerms;
use crate::handover::version::SiteVersion;
use crate::run::changes::sampler::{ChangeSampler, ChangeStart};
use crate::run::running_graph::RunningGraph;
use crate::run::site_switch::SiteSwitch;

pub(super) async fn begin(agent: &AgentApplies, order: ApplyOrder) -> Result<AgentChange, Failure> {
    let AgentApplies { running, applies, .. } = agent;
    let policy = read_policy(running, &order).await?;
    let history = block_in_place(|| with_next_apply(running, applies, &order, policy))?;
    let serial = history.serial;
    let open = history.open.clone().expect("it was just opened");
    let previous_graph = running.engine.graph();
    let (mut front, mut executor) = agent.change(open.clone(), ChangeStart::Switch);
    let result = match front.prepare(&mut executor, history).await {
        Ok(()) => running.switch(SiteSwitch::Install(Box::new(order.offer.clone()), open.staged.clone())).await,
        Err(failure) => Err(failure),
    };
    block_in_place(|| drop(order.scratch));
    if let Err(failure) = result {
        front.abandon(&mut executor).await;
        return Err(failure);
    }
    *applies.execution.lock() = ApplyExecution { serial, is_running: true, ..ApplyExecution::default() };
    let note =
        format!("{} applied the site {} as version {}", order.by, order.offer.origin.display(), open.version.number);
    running.records.note("graph", note);
    executor.graph.redeclared = changed_declarations(&previous_graph, &running.engine.graph());
    let mut baseline = open.baseline.clone();
    baseline.remove(&executor.graph.redeclared.iter().map(ToString::to_string).collect());
    if baseline != open.baseline {
        applies.update_or_warn(|open| open.baseline = baseline);
        front.reread();
    }
    if let Err(failure) = block_in_place(|| correct_pauses(running, applies, &order.terms)) {
        applies.add_remarks(vec![format!("the pauses were not changed: {failure}")]);
    }
    Ok((front, executor))
}

/// Reads the health checks of the new site, and finds those that already fail.
async fn read_policy(running: &RunningGraph, order: &ApplyOrder) -> Result<SitePolicy, Failure> {
    let labels = running.options().site.facts.labels;
    let read = |graph: &Path| block_in_place(|| SitePolicy::read(graph, &running.hostname, &labels));
    let mut policy = read(&order.copy.join(&order.offer.graph))?;
    let previous = || read(&order.site.path.join(running.running_graph_in(&order.site.path)?)).ok();
    policy.prepare_checks(&order.terms, previous).await;
    Ok(policy)
}

/// Stages the copy, and returns the history in which its apply is open. Blocks.
fn with_next_apply(
    running: &RunningGraph,
    applies: &LocalApplies,
    order: &ApplyOrder,
    policy: SitePolicy,
) -> Result<ApplyHistory, Failure> {
    let ApplyOrder { offer, terms, site, .. } = order;
    let account = offer.operator.account.as_deref().filter(|_| terms.can_roll_back());
    let previous = PreviousSite {
        directory: DirectoryId::of(&site.path).ok(),
        managed: order.managed.clone(),
        setting: site.setting_line()?,
        login_groups: LoginGroups::of_operator(&running.host.accounts, account)?,
        ..PreviousSite::default()
    };
    let mut history = applies.history();
    adopt_running_site(&mut history, running, &site.path);
    let is_unedited = applies.hand_edits(&order.managed).is_empty();
    let staged = site.stage(&order.copy, history.active_version().and_then(|it| it.hash), &running.state_dir)?;
    let mut baseline = Baseline::of(running.health().resources.iter(), OpenInputs::default());
    baseline.host = ChangeSampler::host_before(running);
    history.serial += 1;
    let version = next_version(&history, order, &staged, is_unedited);
    history.open = Some(OpenApply {
        is_manual_rollback: offer.restores.is_some(),
        ..OpenApply::new(version, terms.clone(), policy, site.clone(), staged.path, previous, baseline)
    });
    Ok(history)
}

/// Gives a version to a site that was copied by hand or by an older release, so that `mgmt rollback` can return to it.
fn adopt_running_site(history: &mut ApplyHistory, running: &RunningGraph, site: &Path) {
    let graph = running.running_graph_in(site).filter(|_| history.active.is_none() && !site.is_symlink());
    let Some((graph, directory)) = graph.zip(DirectoryId::of(site).ok()) else { return };
    history.activate(SiteVersion::new(history.next_number(), graph, directory));
}

/// The same files keep their number.
fn next_version(history: &ApplyHistory, order: &ApplyOrder, staged: &StagedSite, is_unedited: bool) -> SiteVersion {
    let hash = Some(staged.record.hash());
    let restored = order.offer.restores.and_then(|number| history.version(number));
    let repeated =
        history.active_version().filter(|it| is_unedited && it.hash == hash && it.graph == order.offer.graph);
    let number = restored.or(repeated).map_or_else(|| history.next_number(), |version| version.number);
    SiteVersion {
        source: restored.map_or(&order.terms.source, |version| &version.source).clone(),
        by: Some(order.by.clone()),
        is_edited: restored.is_some_and(|version| version.is_edited),
        hash,
        ..SiteVersion::new(number, order.offer.graph.clone(), staged.record.directory())
    }
}

/// Ends the `undo` and `edit` pauses of the corrected resources, or notes in them what they hold back. Blocks.
fn correct_pauses(running: &RunningGraph, applies: &LocalApplies, terms: &ApplyTerms) -> Result<(), Failure> {
    let index = running.records.index();
    let mut affected = running.pauses.in_force();
    affected.retain(|pause| !pause.awaited_among(&terms.corrected, &index).is_empty());
    if affected.is_empty() {
        return Ok(());
    }
    applies.update(|open| open.previous.pauses = affected)?;
    running.pauses.file.change(|pauses| {
        for mut pause in std::mem::take(pauses) {
            if terms.ends_pauses {
                pauses.extend(pause.without_corrected(&terms.corrected, &index));
            } else {
                pause.corrected.extend(pause.awaited_among(&terms.corrected, &index));
                pauses.push(pause);
            }
        }
    })?;
    if terms.ends_pauses {
        running.records.new_graph.expect(terms.corrected.iter().map(|id| id.0.clone()));
    }
    running.pauses.review_and_announce();
    Ok(())
}
