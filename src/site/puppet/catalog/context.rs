//! What Puppet needs to know of a catalog when it applies a part of it.

use std::path::PathBuf;
use std::sync::Arc;

use mgmt_engine::Id;
use mgmt_host::HostServices;
use serde_json::{Map, Value, json};

use super::format::CatalogResource;
use super::index::{CatalogIndex, managed_path};
use super::item::{CatalogItem, ResourceFate};
use super::parameters::{METAPARAMETERS, RELATIONS};
use super::sources::ModuleFiles;
use super::types::FragmentTable;
use crate::puppet::equivalence::{Difference, HostState};
use crate::puppet::fallback::Fallback;
use crate::puppet::known::{KnownResources, mention};
use crate::puppet::values::{rich_type, sensitive};

/// The parameters of a resource, with those that are secret marked in place.
pub(super) fn marked_parameters(resource: &CatalogResource) -> Map<String, Value> {
    let mark = |(name, value): (&String, &Value)| {
        let is_secret = resource.sensitive_parameters.contains(name) && rich_type(value) != Some("Sensitive");
        (name.clone(), if is_secret { sensitive(value) } else { value.clone() })
    };
    resource.parameters.iter().map(mark).collect()
}

pub(super) fn applied_parameters(resource: &CatalogResource) -> Map<String, Value> {
    let mut parameters = marked_parameters(resource);
    // Fragments are found by their tag.
    let is_concat_tag = |name: &str| name == "tag" && resource.type_name.starts_with("Concat_");
    parameters
        .retain(|name, _| is_concat_tag(name) || !(RELATIONS.contains(&&**name) || METAPARAMETERS.contains(&&**name)));
    parameters
}

pub(super) fn declaration(resource: &CatalogResource, parameters: &Map<String, Value>) -> Value {
    json!({"type": resource.type_name, "title": resource.title, "parameters": parameters})
}

/// The `File` that a `Concat_file` makes.
fn made_file(resource: &CatalogResource) -> Option<Value> {
    managed_path(resource).filter(|_| resource.type_name != "File").map(|path| mention("File", &path))
}

/// A resource in the `context` of an imported graph. It lacks the contents of a file, which are most of a catalog.
fn known_as(resource: &CatalogResource) -> Vec<Value> {
    let mut parameters = applied_parameters(resource);
    if resource.type_name == "File" {
        parameters.remove("content");
    }
    [declaration(resource, &parameters)].into_iter().chain(made_file(resource)).collect()
}

/// All of a catalog, also what is not chosen. A type may read any part of it.
pub(super) fn whole_catalog(index: &CatalogIndex<'_>) -> KnownResources {
    let whole = |(number, resource): (usize, &CatalogResource)| {
        let mut data = declaration(resource, &marked_parameters(resource));
        data["tags"] = json!(resource.tags);
        data["is_container"] = index.is_container[number].into();
        data["containers"] = index.parents[number].iter().map(|parent| index.resources[*parent].reference()).collect();
        let made = made_file(resource).map(|mut file| {
            let mut parameters = marked_parameters(resource);
            parameters.retain(|name, _| ["ensure", "owner", "group", "mode", "tag"].contains(&&**name));
            file["parameters"] = parameters.into();
            (file["tags"], file["containers"]) = (data["tags"].clone(), data["containers"].clone());
            file
        });
        [data].into_iter().chain(made)
    };
    KnownResources::new(index.resources.iter().enumerate().flat_map(whole))
}

/// Takes the conditions from the items, and adds what Puppet needs if one does not hold.
pub(super) fn fallbacks(
    index: &CatalogIndex<'_>,
    modules: &ModuleFiles,
    known: &Arc<KnownResources>,
    items: &mut [CatalogItem],
) -> Vec<(Id, Arc<Fallback>)> {
    let modules: Arc<[PathBuf]> = modules.0.clone().into();
    let fallback = |item: &mut CatalogItem| {
        let (resource, equivalence) = (&index.resources[item.resource], std::mem::take(&mut item.equivalence));
        let declaration = declaration(resource, &applied_parameters(resource));
        let (modules, known) = (Arc::clone(&modules), Arc::clone(known));
        (item.id.clone(), Arc::new(Fallback { equivalence, declaration, modules, known }))
    };
    items.iter_mut().filter(|item| !item.equivalence.is_unconditional()).map(fallback).collect()
}

/// A graph file has no fallbacks. So what our kinds could harm on this host stays with Puppet.
pub(super) fn settle_for_import(fates: &mut [ResourceFate], host: &HostServices) {
    let state = HostState { needs_repair: true, refresh_pending: false, is_import: true, host };
    for fate in fates {
        if let ResourceFate::Item(item) = fate
            && let Some(Difference::Harmful(reason)) = item.equivalence.difference(&state)
        {
            *fate = ResourceFate::Foreign(Some(reason));
        }
    }
}

/// What a resource that makes further ones has to know, and would not find in an imported graph.
pub(super) fn missing_in_graph(
    index: &CatalogIndex<'_>,
    number: usize,
    fates: &[ResourceFate],
    fragments: &FragmentTable<'_>,
) -> Vec<Value> {
    let resource = &index.resources[number];
    let purged_type = match &*resource.type_name {
        "Concat_file" => return fragments.of(resource).into_iter().flat_map(known_as).collect(),
        "Resources" => Some(resource.text("name").unwrap_or(&resource.title)),
        "File" | "Tidy" => Some("File"),
        "User" => Some("Ssh_authorized_key"),
        _ => None,
    };
    let is_missing = |(other, fate): &(&CatalogResource, &ResourceFate)| match fate {
        ResourceFate::NotChosen => true,
        // A line does not say which type it was.
        ResourceFate::Item(item) => item.id.kind.as_str() == "line" && ["Host", "Sshkey"].contains(&&*other.type_name),
        _ => false,
    };
    let missing = index.resources.iter().zip(fates).filter(is_missing).flat_map(|(other, _)| known_as(other));
    let is_purged = |data: &Value| {
        purged_type.is_none_or(|purged| data["type"].as_str().is_some_and(|name| name.eq_ignore_ascii_case(purged)))
    };
    missing.filter(is_purged).collect()
}
