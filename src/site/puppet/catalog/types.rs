//! Decides which tool applies each resource, and translates those that our kinds can express.

mod accounts;
mod concat;
mod exec;
mod file;
mod lines;
mod schedule;
mod system;

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::format::CatalogResource;
use super::index::{CatalogIndex, managed_path};
use super::item::{CatalogItem, CatalogProblem, ResourceFate};
use super::parameters::{ParameterReader, Unsupported, has_secret};
use super::sources::ModuleFiles;
use crate::puppet::equivalence::Refusals;
use crate::puppet::values::any_part;

pub(super) use concat::FragmentTable;
pub(super) use schedule::set_metaparameters;

/// Parameters that have no effect here. Each is reported once.
const DROPPED: [(&str, &str); 3] = [
    ("backup", "`mgmt undo` has the replaced files"),
    ("audit", "`mgmt events` shows all changes"),
    ("loglevel", "all changes are logged alike"),
];

/// The fate of each resource.
pub(super) fn translate_all(
    index: &CatalogIndex<'_>,
    modules: &ModuleFiles,
    chosen: &[bool],
    refused: &BTreeMap<usize, String>,
    problems: &mut Vec<CatalogProblem>,
) -> Vec<ResourceFate> {
    report_problems(index, chosen, problems);
    let fragments = FragmentTable::new(index);
    let is_only_listed = |mount: &&CatalogResource| {
        mount.type_name == "Mount" && matches!(mount.text("ensure"), Some("present" | "defined"))
    };
    let points = index.resources.iter().filter(is_only_listed).map(|mount| mount.text("name").unwrap_or(&mount.title));
    let points: Vec<_> = points.collect();
    let fate = |number: usize| match &*index.resources[number].type_name {
        _ if index.is_container[number] => ResourceFate::Relay { passes_refresh: true },
        "Anchor" | "Whit" => ResourceFate::Relay { passes_refresh: true },
        "Concat_fragment" | "Schedule" | "Filebucket" => ResourceFate::Relay { passes_refresh: false },
        _ if !chosen[number] => ResourceFate::NotChosen,
        _ if refused.contains_key(&number) => ResourceFate::Foreign(refused.get(&number).cloned()),
        _ => match translate_one(index, number, modules, &fragments) {
            Ok(Some(mut item)) => {
                // Our kind writes nothing below a file system of /etc/fstab until that is mounted.
                let is_below = |point: &&str| {
                    managed_path(&index.resources[number]).is_some_and(|path| Path::new(&path).starts_with(point))
                };
                if points.iter().any(is_below) {
                    item.equivalence.refusals = Refusals::Ask;
                }
                ResourceFate::Item(Box::new(item))
            }
            Ok(None) => ResourceFate::Foreign(None),
            Err(reason) => ResourceFate::Foreign(Some(reason)),
        },
    };
    (0..index.resources.len()).map(fate).collect()
}

/// Returns `None` for a type that resembles none of our kinds.
fn translate_one(
    index: &CatalogIndex<'_>,
    number: usize,
    modules: &ModuleFiles,
    fragments: &FragmentTable<'_>,
) -> Result<Option<CatalogItem>, Unsupported> {
    let resource = &index.resources[number];
    let mut reader = ParameterReader::new(resource);
    let translated = match &*resource.type_name {
        "File" => file::translate(&mut reader, modules),
        "Concat_file" => concat::translate(&mut reader, modules, fragments),
        "Exec" => exec::translate(&mut reader),
        "Package" => system::package(&mut reader),
        "Service" => system::service(&mut reader),
        "Mount" => system::mount(&mut reader),
        "Sysctl" => system::sysctl(&mut reader),
        "Cron" => system::cron(&mut reader),
        "Notify" => system::notify(&mut reader),
        "User" => accounts::user(&mut reader),
        "Group" => accounts::group(&mut reader),
        "File_line" => lines::file_line(&mut reader),
        "Ini_setting" => lines::ini_setting(&mut reader),
        "Host" => lines::host(&mut reader),
        "Sshkey" => lines::ssh_key(&mut reader),
        _ => return Ok(None),
    };
    let mut item = translated?;
    reader.finish()?;
    item.is_sensitive |= has_secret(resource);
    set_metaparameters(index, number, &mut item)?;
    Ok(Some(item))
}

fn report_problems(index: &CatalogIndex<'_>, chosen: &[bool], problems: &mut Vec<CatalogProblem>) {
    for (number, _) in &index.duplicates {
        problems.push(CatalogProblem::error(index.subject(*number), "is declared twice"));
    }
    let is_deferred_text = |value: &Value| value.as_str().is_some_and(|text| text.starts_with("Deferred({"));
    let mut dropped = DROPPED.to_vec();
    for (number, resource) in index.resources.iter().enumerate().filter(|(number, _)| !index.is_container[*number]) {
        if let Some((name, _)) = resource.parameters.iter().find(|(_, value)| any_part(value, &is_deferred_text)) {
            let message = format!(
                "`{name}` is a deferred value that was converted to a string: compile the catalog with --render-as \
                 rich_data_json"
            );
            problems.push(CatalogProblem::error(index.subject(number), message));
        }
        // The module concat gives every file the default bucket.
        let is_given = |(name, _): &(&str, &str)| {
            resource.parameters.get(*name).is_some_and(|value| *value != false && value != "false")
                && (*name != "backup"
                    || (resource.type_name == "File" && file::skip_bucket(&mut ParameterReader::new(resource)).is_ok()))
        };
        if let Some(position) = dropped.iter().position(is_given).filter(|_| chosen[number]) {
            let (name, instead) = dropped.remove(position);
            let message = format!("`{name}` has no effect, here or on any other resource: {instead}");
            problems.push(CatalogProblem::warning(index.subject(number), message));
        }
    }
}
