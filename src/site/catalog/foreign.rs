//! Resources that only Puppet can apply. Puppet is asked what it knows about them.

use std::collections::HashSet;

use serde_json::{Map, Value, json};

use super::format::CatalogResource;
use super::index::{CatalogIndex, managed_path};
use super::item::{CatalogItem, CatalogProblem, POLL_SECONDS, ResourceFate};
use super::parameters::{RELATIONS, has_secret};
use super::relations::Relation;
use super::sources::ModuleFiles;
use super::types::{FragmentTable, set_metaparameters};
use crate::puppet::program::{BASE_MODULE_PATH, NOT_INSTALLED, find_puppet};
use crate::puppet::resident::{TypeDescription, describe};
use crate::puppet::values::{contains_type, rich_type, sensitive, to_parameter};

/// The parameters that mgmt carries out itself, besides relations.
const OWN_PARAMETERS: [&str; 6] = ["alias", "audit", "loglevel", "noop", "schedule", "stage"];
/// The parameters by which a purge recognises a resource.
const NAMING_PARAMETERS: [&str; 5] = ["name", "path", "target", "type", "user"];

/// The parameters of a resource, with those that are secret marked in place.
pub(super) fn marked_parameters(resource: &CatalogResource) -> Map<String, Value> {
    let mark = |(name, value): (&String, &Value)| {
        let is_secret = resource.sensitive_parameters.contains(name) && rich_type(value) != Some("Sensitive");
        (name.clone(), if is_secret { sensitive(value) } else { value.clone() })
    };
    resource.parameters.iter().map(mark).collect()
}

/// A resource of the kind `puppet`.
pub(super) fn puppet_item(resource: &CatalogResource, parameters: &Map<String, Value>) -> CatalogItem {
    let reference = resource.reference();
    let mut item = CatalogItem::new("puppet", &reference);
    item.set_unless_named("resource", &reference);
    let texts: Map<_, _> = parameters.iter().map(|(name, value)| (name.clone(), to_parameter(value).into())).collect();
    item.set("parameters", Some(texts).filter(|texts| !texts.is_empty()));
    item.is_sensitive = has_secret(resource);
    item
}

fn applied_parameters(resource: &CatalogResource) -> Map<String, Value> {
    let mut parameters = marked_parameters(resource);
    // Fragments are found by their tag.
    let is_tag = |name: &str| name == "tag" && !resource.type_name.starts_with("Concat_");
    parameters.retain(|name, _| !RELATIONS.contains(&&**name) && !OWN_PARAMETERS.contains(&&**name) && !is_tag(name));
    parameters
}

fn declaration(resource: &CatalogResource, parameters: &Map<String, Value>) -> Value {
    json!({"type": resource.type_name, "title": resource.title, "parameters": parameters})
}

/// Turns foreign resources into items. Returns their automatic relations.
pub(super) fn leave_to_puppet(
    index: &CatalogIndex<'_>,
    modules: &ModuleFiles,
    fates: &mut [ResourceFate],
    problems: &mut Vec<CatalogProblem>,
) -> Vec<Relation> {
    let reason = |(number, fate): (usize, &ResourceFate)| match fate {
        ResourceFate::Foreign(reason) => Some((number, reason.clone())),
        _ => None,
    };
    let foreign: Vec<_> = fates.iter().enumerate().filter_map(reason).collect();
    if foreign.is_empty() {
        return Vec::new();
    }
    let descriptions = ask_puppet(index, modules, &foreign);
    let (fragments, mut relations) = (FragmentTable::new(index), Vec::new());
    for (position, (number, reason)) in foreign.into_iter().enumerate() {
        let (resource, description) = (&index.resources[number], descriptions.as_ref().map(|all| &all[position]));
        problems.extend(judge(index, number, reason, description));
        let mut item = puppet_item(resource, &applied_parameters(resource));
        let module_path: Vec<_> = modules.0.iter().map(|path| path.to_string_lossy()).collect();
        item.set("modulepath", Some(module_path).filter(|paths| !paths.is_empty()));
        item.meta.insert("poll".to_owned(), POLL_SECONDS.into());
        if let Err(reason) = set_metaparameters(index, number, &mut item) {
            problems.push(CatalogProblem::error(index.subject(number), reason));
        }
        let description = description.ok();
        item.is_refreshable = description.is_none_or(|description| description.refreshes);
        // Puppet may be installed later, and a purge must never run without its context.
        if description.is_none_or(|description| description.generates || description.unknown) {
            set_context(index, number, &fragments, &mut item);
        }
        for (word, reference) in description.iter().flat_map(|description| &description.relations) {
            let other = index.find(reference).filter(|other| *other != number);
            relations.extend(other.map(|other| Relation::new(number, word, other)));
        }
        fates[number] = ResourceFate::Item(Box::new(item));
    }
    relations
}

fn ask_puppet(
    index: &CatalogIndex<'_>,
    modules: &ModuleFiles,
    foreign: &[(usize, Option<String>)],
) -> Result<Vec<TypeDescription>, String> {
    find_puppet().ok_or(NOT_INSTALLED)?;
    let resources = foreign.iter().map(|(number, _)| &index.resources[*number]);
    let resources: Vec<_> = resources.map(|resource| declaration(resource, &applied_parameters(resource))).collect();
    describe(&[modules.0.clone(), BASE_MODULE_PATH.map(Into::into).into()].concat(), &resources)
}

/// What the user has to know about a foreign resource.
fn judge(
    index: &CatalogIndex<'_>,
    number: usize,
    reason: Option<String>,
    description: Result<&TypeDescription, &String>,
) -> Option<CatalogProblem> {
    let (subject, resource) = (index.subject(number), &index.resources[number]);
    let refusal = |why: &str| {
        let reason = reason.clone().unwrap_or_else(|| format!("only Puppet knows the type {}", resource.type_name));
        let message = format!("cannot be applied: {reason}. {why}");
        Some(CatalogProblem { is_refusal: true, ..CatalogProblem::warning(subject.clone(), message) })
    };
    match description {
        Err(why) => refusal(why),
        Ok(TypeDescription { unknown: true, .. }) => {
            refusal("No module here has it: name its directory with --modulepath")
        }
        Ok(TypeDescription { error: Some(_), .. }) if has_secret(resource) => Some(CatalogProblem::error(
            subject,
            "Puppet refuses it; the reason is hidden because it may contain a secret",
        )),
        Ok(TypeDescription { error: Some(error), .. }) => Some(CatalogProblem::error(subject, error)),
        Ok(_) => {
            let message = format!("is left to Puppet, which checks it every 30 minutes: {}", reason?);
            Some(CatalogProblem::warning(subject, message))
        }
    }
}

/// Gives a resource that makes further ones the others that it has to know.
fn set_context(index: &CatalogIndex<'_>, number: usize, fragments: &FragmentTable<'_>, item: &mut CatalogItem) {
    let resource = &index.resources[number];
    let is_off = |name: &str| resource.parameters.get(name).is_none_or(|value| *value == false || value == "false");
    let of_type = |type_name: &str| {
        let others = index.resources.iter().filter(|other| !std::ptr::eq(*other, resource));
        others.filter(|other| other.type_name.eq_ignore_ascii_case(type_name)).collect::<Vec<_>>()
    };
    let others = match &*resource.type_name {
        "Concat_file" => fragments.of(resource),
        "File" if is_off("recurse") => return,
        "File" | "Tidy" => return item.set("context", json!(files_below(index, resource)).to_string()),
        "User" if !is_off("purge_ssh_keys") => of_type("Ssh_authorized_key"),
        "Resources" => of_type(resource.text("name").unwrap_or(&resource.title)),
        "Firewallchain" => of_type("Firewall"),
        _ if resource.parameters.keys().any(|name| name.starts_with("purge") && !is_off(name)) => {
            let module = resource.type_name.split('_').next().unwrap_or_default();
            let others =
                index.resources.iter().enumerate().filter(|(other, _)| *other != number && !index.is_container[*other]);
            others.map(|(_, other)| other).filter(|other| other.type_name.starts_with(module)).collect()
        }
        _ => return,
    };
    let needs_only_names = resource.type_name == "Resources";
    let declare = |other: &&CatalogResource| {
        let mut parameters = applied_parameters(other);
        if needs_only_names && ["User", "Group", "Host", "Sshkey", "Package", "Service"].contains(&&*other.type_name) {
            parameters.retain(|name, _| NAMING_PARAMETERS.contains(&&**name));
        }
        item.is_sensitive |= parameters.values().any(|value| contains_type(value, "Sensitive"));
        declaration(other, &parameters)
    };
    let context = Value::from_iter(others.iter().map(declare)).to_string();
    item.set("context", context);
}

/// The files that the catalog manages below the path of a resource, without their parameters.
fn files_below(index: &CatalogIndex<'_>, resource: &CatalogResource) -> Vec<Value> {
    let directory = format!("{}/", resource.text("path").unwrap_or(&resource.title).trim_end_matches('/'));
    let (paths, mut seen) = (index.resources.iter().filter_map(managed_path), HashSet::new());
    let below = paths.filter(|path| path.starts_with(&directory) && *path != directory && seen.insert(path.clone()));
    below.map(|path| json!({"type": "File", "title": path, "parameters": {}})).collect()
}
