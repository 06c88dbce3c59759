//! Keeps `mgmt apply` from fighting with the host's agent: each would undo the other's change, and restart services.

use std::collections::BTreeSet;

use mgmt_base::control::connect_to_agent;
use mgmt_base::control::host::{EnforcedGraph, HostControlRequest};
use mgmt_base::diagnostic::Printable;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDirArgs;
use mgmt_base::plural::some_of;
use mgmt_host::shell::quoted_if_needed;
use mgmt_site::site_files::USUAL_GRAPH_FILE;
use tokio::task::block_in_place;

use super::LoadedGraph;
use crate::plan::{PlannedResult, plan_vertex};
use crate::service::index::HostIndex;
use crate::settings::RunSettings;

/// A resource that is OK for the agent, and that this run would change, is declared differently by the two.
///
/// # Errors
/// There is such a resource, or the agent may still roll back a change.
pub(in crate::run) async fn refuse_conflicts(loaded: &LoadedGraph, settings: &RunSettings) -> Result<(), Failure> {
    let is_beside_agent = settings.state.directory() != settings.host_directory && !settings.options.noop;
    let Some(file) = settings.source.file().filter(|_| is_beside_agent) else { return Ok(()) };
    let agent = HostDirArgs {
        hostname: Some(settings.hostname.clone()),
        prefix: settings.host_directory.parent().map(Into::into),
    };
    let answer =
        block_in_place(|| connect_to_agent(&agent)?.request_host::<EnforcedGraph>(HostControlRequest::Enforced));
    let enforced = match answer {
        Ok(enforced) => enforced,
        Err(failure) if failure.exit == Exit::TryAgain => return Err(failure),
        // No agent runs.
        Err(_) => return Ok(()),
    };
    let real = |path: &std::path::Path| path.canonicalize().ok();
    if enforced.graph.as_deref().and_then(real).is_some_and(|own| Some(own) == real(file)) {
        return Ok(());
    }
    let conflicts = conflicts(loaded, &enforced).await;
    if conflicts.is_empty() {
        return Ok(());
    }
    let site =
        file.parent().filter(|it| file.ends_with(USUAL_GRAPH_FILE) && !it.as_os_str().is_empty()).unwrap_or(file);
    let site = quoted_if_needed(&Printable(&site.to_string_lossy()).to_string());
    let remedy = match enforced.graph {
        Some(graph) if !enforced.is_service => format!("Edit the agent's graph, {}, instead", graph.display()),
        Some(_) => format!("To hand this site to the agent, run `mgmt apply {site} --agent` on the host"),
        None => format!("This host receives deploys, so run `mgmt deploy {site}`"),
    };
    let message =
        format!("nothing was changed: the agent manages {} differently, and would undo this apply", some_of(conflicts));
    Err(Failure::new(Exit::Failed, message).with_hint(remedy))
}

async fn conflicts(loaded: &LoadedGraph, enforced: &EnforcedGraph) -> Vec<String> {
    let names: BTreeSet<_> = enforced.resources.iter().flat_map(|(id, key)| key.iter().chain([id])).collect();
    let graph = &loaded.graph;
    let details = loaded.relations.iter().cloned().zip(std::iter::repeat(String::new()));
    let index = HostIndex::new(graph, details, &loaded.exchange);
    let mut conflicts = Vec::new();
    for (number, resource) in index.resources.iter().enumerate() {
        let id = &resource.id.0;
        let is_shared =
            names.contains(&id.to_string()) || resource.subject_key().is_some_and(|key| names.contains(&key));
        if is_shared
            && loaded.part.as_ref().is_none_or(|part| part.contains(id))
            && matches!(plan_vertex(graph, number).await, PlannedResult::WouldChange { noop: false, .. })
        {
            conflicts.push(id.to_string());
        }
    }
    conflicts
}
