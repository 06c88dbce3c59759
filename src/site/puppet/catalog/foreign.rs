//! Resources that only Puppet can apply. Puppet is asked what it knows about them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use super::choice::CatalogOptions;
use super::context::{applied_parameters, declaration, missing_in_graph};
use super::format::CatalogResource;
use super::index::{CatalogIndex, flatten};
use super::item::{CatalogItem, CatalogProblem, POLL_SECONDS, ResourceFate};
use super::parameters::has_secret;
use super::relations::Relation;
use super::sources::ModuleFiles;
use super::types::{FragmentTable, set_metaparameters};
use crate::puppet::program::{BASE_MODULE_PATH, NOT_INSTALLED, find_puppet};
use crate::puppet::resident::{TypeDescription, describe};
use crate::puppet::values::{contains_type, to_parameter};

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

/// Turns foreign resources into items. Returns their automatic relations.
pub(super) fn leave_to_puppet(
    index: &CatalogIndex<'_>,
    modules: &ModuleFiles,
    options: &CatalogOptions,
    fates: &mut [ResourceFate],
    problems: &mut Vec<CatalogProblem>,
) -> Vec<Relation> {
    let helpers = find_helpers(index, fates);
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
    let mut searching_types = BTreeSet::new();
    for (position, (number, reason)) in foreign.into_iter().enumerate() {
        let (resource, description) = (&index.resources[number], descriptions.as_ref().map(|all| &all[position]));
        let searches = options.is_for_import && reason.is_none() && description.is_ok_and(|it| it.searches);
        if searches && searching_types.insert(&resource.type_name) {
            let message = "its type searches the catalog. In a graph file, the search finds no tags or classes, and \
                           only the names of native mgmt resources. Check `mgmt plan` before the first run";
            problems.push(CatalogProblem::warning(index.subject(number), message));
        }
        problems.extend(judge(index, number, reason, description));
        let mut item = puppet_item(resource, &applied_parameters(resource));
        let module_path: Vec<_> = modules.0.iter().map(|path| path.to_string_lossy()).collect();
        item.set("modulepath", Some(module_path).filter(|paths| !paths.is_empty()));
        item.set("with", helpers.get(&number).cloned());
        item.meta.insert("poll".to_owned(), POLL_SECONDS.into());
        if let Err(reason) = set_metaparameters(index, number, &mut item) {
            problems.push(CatalogProblem::error(index.subject(number), reason));
        }
        let description = description.ok();
        item.is_refreshable = description.is_none_or(|description| description.refreshes);
        // Puppet may be installed later, and a purge must never run without its context.
        if options.is_for_import && description.is_none_or(|description| description.generates || description.unknown) {
            let context = Value::from(missing_in_graph(index, number, fates, &fragments));
            item.is_sensitive |= contains_type(&context, "Sensitive");
            item.set("context", (context != json!([])).then(|| context.to_string()));
        }
        for (word, reference) in description.iter().flat_map(|description| &description.relations) {
            let other = index.find(reference).filter(|other| *other != number);
            relations.extend(other.map(|other| Relation::new(number, word, other)));
        }
        fates[number] = ResourceFate::Item(Box::new(item));
    }
    relations
}

/// Finds the resources that a type of a module names in a parameter. It may change them, as datacat
/// fills a `File`, so Puppet has to apply them. Returns each with the references of those that name it.
fn find_helpers(index: &CatalogIndex<'_>, fates: &mut [ResourceFate]) -> BTreeMap<usize, Vec<String>> {
    let mut helpers: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    for (resource, _) in
        index.resources.iter().zip(&*fates).filter(|(_, fate)| matches!(fate, ResourceFate::Foreign(None)))
    {
        let parameters = applied_parameters(resource);
        let named = parameters.values().flat_map(flatten).filter_map(|value| index.find(value.as_str()?));
        for other in named.filter(|other| !std::ptr::eq(&index.resources[*other], resource)) {
            helpers.entry(other).or_default().push(resource.reference());
        }
    }
    helpers.retain(|number, _| matches!(fates[*number], ResourceFate::Item(_) | ResourceFate::Foreign(_)));
    for (number, references) in &mut helpers {
        references.dedup();
        fates[*number] = ResourceFate::Foreign(Some(format!("{} may change it", references[0])));
    }
    helpers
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
            refusal("No installed module provides the type: pass the module's directory with --modulepath")
        }
        Ok(TypeDescription { error: Some(_), .. }) if has_secret(resource) => Some(CatalogProblem::error(
            subject,
            "Puppet rejected it; the reason is hidden because it may contain a secret",
        )),
        Ok(TypeDescription { error: Some(error), .. }) => Some(CatalogProblem::error(subject, error)),
        Ok(_) => {
            let message = format!("is left to Puppet, which checks it every 30 minutes: {}", reason?);
            Some(CatalogProblem::warning(subject, message))
        }
    }
}
