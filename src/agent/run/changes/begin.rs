//! Takes an apply from its finished copy to the moment when its graph runs. After a failure, everything is as it was.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use mgmt_base::failure::{Exit, Failure};
use mgmt_base::time::unix_ms;
use mgmt_engine::graph::diff::changed_declarations;
use tokio::task::block_in_place;

use super::health::is_existing_problem;
use super::host::ChangedHost;
use super::local::LocalChange;
use crate::change::login_groups::LoginGroups;
use crate::change::machine::{ChangeMachine, HostStep, Protection};
use crate::handover::applies::{ApplyExecution, ApplyOrder};
use crate::handover::history::ApplyHistory;
use crate::handover::installed_site::DirectoryId;
use crate::handover::open_apply::{OpenApply, PreviousSite};
use crate::handover::site_directory::StagedSite;
use crate::handover::site_policy::SitePolicy;
use crate::handover::steps::HandoverStep;
use crate::handover::terms::{ApplyTerms, SiteSource};
use crate::handover::version::{SiteVersion, VersionResult};
use crate::run::control_handler::AgentControlHandler;

pub(super) async fn begin(control: &Arc<AgentControlHandler>, order: ApplyOrder) -> Result<LocalChange, Failure> {
    let applies = &control.applies;
    let host = ChangedHost(Arc::clone(control));
    let policy = read_policy(control, &order).await?;
    let history = block_in_place(|| with_next_apply(control, &order, policy))?;
    let serial = history.serial;
    let open = history.open.clone().expect("it was just opened");
    let previous_graph = control.engine.graph();
    let switch = async {
        prepare(&host, history).await?;
        control.records.change_log.open(&control.host);
        let install = |reply| HandoverStep::Install(order.offer.clone(), open.staged.clone(), reply);
        control.handovers.ask(install).await
    };
    let result = switch.await;
    block_in_place(|| drop(order.scratch));
    if let Err(failure) = result {
        control.records.change_log.close(&control.host);
        host.close_restore_point();
        applies.abandon();
        host.disarm_rescue().await;
        return Err(failure);
    }
    *applies.execution.lock() = ApplyExecution { serial, is_running: true, ..ApplyExecution::default() };
    let note =
        format!("{} applied the site {} as version {}", order.by, order.offer.origin.display(), open.version.number);
    control.records.note("graph", note);
    let changed = changed_declarations(&previous_graph, &control.engine.graph());
    if changed.iter().any(|id| open.ignored.contains(&id.to_string())) {
        applies.update_or_warn(|open| changed.iter().for_each(|id| _ = open.ignored.remove(&id.to_string())));
    }
    if let Err(failure) = block_in_place(|| correct_pauses(control, &order.terms)) {
        applies.add_remarks(vec![format!("the pauses were not changed: {failure}")]);
    }
    Ok(LocalChange::new(control, changed))
}

/// Reads the health checks of the new site, and finds those that already fail.
async fn read_policy(control: &AgentControlHandler, order: &ApplyOrder) -> Result<SitePolicy, Failure> {
    let labels = control.options().site.facts.labels;
    let read = |graph: &Path| block_in_place(|| SitePolicy::read(graph, &control.hostname, &labels));
    let mut policy = read(&order.copy.join(&order.offer.graph))?;
    let previous = || read(&order.site.path.join(control.running_graph_in(&order.site.path)?)).ok();
    policy.prepare_checks(&order.terms, previous).await;
    Ok(policy)
}

/// Stages the copy, and returns the history in which its apply is open. Blocks.
fn with_next_apply(
    control: &AgentControlHandler,
    order: &ApplyOrder,
    policy: SitePolicy,
) -> Result<ApplyHistory, Failure> {
    let ApplyOrder { offer, terms, site, .. } = order;
    let account = offer.operator.account.as_ref().filter(|_| terms.can_roll_back());
    let login_groups = account.map_or(Ok(None), |account| LoginGroups::read(&control.host.accounts, account));
    let previous = PreviousSite {
        directory: DirectoryId::of(&site.path).ok(),
        managed: order.managed.clone(),
        setting: site.setting_line()?,
        pauses: Vec::new(),
        login_groups: login_groups.map_err(|fault| Failure::new(Exit::Failed, fault))?,
        refreshes: BTreeSet::new(),
    };
    let mut history = control.applies.history();
    adopt_running_site(&mut history, control, &site.path);
    let is_unedited = control.applies.hand_edits(&order.managed).is_empty();
    let staged = site.stage(&order.copy, &control.state_dir)?;
    let problems = control.health().resources.into_iter().filter(is_existing_problem);
    history.serial += 1;
    let version = next_version(&history, order, &staged, is_unedited);
    history.open = Some(OpenApply {
        is_manual_rollback: offer.restores.is_some(),
        ignored: problems.map(|resource| resource.name).collect(),
        ..OpenApply::new(version, terms.clone(), policy, site.clone(), staged.path, previous)
    });
    Ok(history)
}

/// Gives a version to a site that was copied by hand or by an older release, so that `mgmt rollback` can return to it.
fn adopt_running_site(history: &mut ApplyHistory, control: &AgentControlHandler, site: &Path) {
    let graph = control.running_graph_in(site).filter(|_| history.active.is_none() && !site.is_symlink());
    let Some((graph, directory)) = graph.zip(DirectoryId::of(site).ok()) else { return };
    history.activate(SiteVersion {
        number: history.next_number(),
        source: SiteSource::default(),
        graph,
        by: None,
        time_ms: unix_ms(),
        result: VersionResult::Unverified,
        failed_check: None,
        is_edited: false,
        kept_at: None,
        hash: None,
        directory,
    });
}

/// The same files keep their number.
fn next_version(history: &ApplyHistory, order: &ApplyOrder, staged: &StagedSite, is_unedited: bool) -> SiteVersion {
    let hash = Some(staged.record.hash());
    let restored = order.offer.restores.and_then(|number| history.version(number));
    let repeated =
        history.active_version().filter(|it| is_unedited && it.hash == hash && it.graph == order.offer.graph);
    SiteVersion {
        number: restored.or(repeated).map_or_else(|| history.next_number(), |version| version.number),
        source: restored.map_or(&order.terms.source, |version| &version.source).clone(),
        graph: order.offer.graph.clone(),
        by: Some(order.by.clone()),
        time_ms: unix_ms(),
        result: VersionResult::Unverified,
        failed_check: None,
        is_edited: restored.is_some_and(|version| version.is_edited),
        kept_at: None,
        hash,
        directory: staged.record.directory(),
    }
}

/// Makes the change ready to be rolled back, and saves it.
async fn prepare(host: &ChangedHost, history: ApplyHistory) -> Result<(), Failure> {
    let applies = &host.0.applies;
    let terms = &history.open.as_ref().expect("it was just opened").terms;
    let protection = terms.protection();
    let protected = protect(host, terms).await;
    // The history has to know the staged copy in any case, so that it is cleaned up.
    let saved = applies.replace(history);
    match protected.and(saved) {
        Err(failure) if protection == Protection::None => {
            tracing::warn!("{failure}; `mgmt rollback` may not know this version after a restart");
            Ok(())
        }
        result => {
            result.map_err(|failure| failure.with_hint("To apply the site without a rollback, add --no-rollback"))
        }
    }
}

async fn protect(host: &ChangedHost, terms: &ApplyTerms) -> Result<(), Failure> {
    let directory = &host.0.applies.store.directory;
    let name = host.0.applies.store.restore_point();
    for step in ChangeMachine::prepare(terms.protection()) {
        if step == HostStep::ArmRescue {
            host.arm_rescue().await?;
        } else {
            // A killed agent may have left the restore point of another apply.
            block_in_place(|| directory.discard(name))
                .map_err(|error| Failure::path("remove", &directory.path(name), &error))?;
            host.open_restore_point(name, &terms.access.grants)?;
        }
    }
    Ok(())
}

/// Ends the `undo` and `edit` pauses of the corrected resources, or notes in them what they hold back. Blocks.
fn correct_pauses(control: &AgentControlHandler, terms: &ApplyTerms) -> Result<(), Failure> {
    let index = control.records.index();
    let mut affected = control.pauses.in_force();
    affected.retain(|pause| !pause.awaited_among(&terms.corrected, &index).is_empty());
    if affected.is_empty() {
        return Ok(());
    }
    control.applies.update(|open| open.previous.pauses = affected)?;
    control.pauses.file.change(|pauses| {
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
        control.records.new_graph.expect(terms.corrected.iter().map(|id| id.0.clone()));
    }
    control.pauses.review_and_announce();
    Ok(())
}
