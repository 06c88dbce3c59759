//! Compares what the present rules make of a site with what those of earlier releases made, and holds the differences.

use std::sync::Arc;

use indexmap::IndexMap;
use mgmt_base::diagnostic::{GraphProblems, Severity, SourceLocation};
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_resources::traits::Subject;

use crate::assemble::expand::expander::ExpansionPass;
use crate::assemble::expand::output::{ExpandedItem, ItemSection, RuleChange};
use crate::jinja::Datum;

/// An expansion with the places of its files.
pub(super) type PlacedPass<'p> = (&'p ExpansionPass, &'p GraphProblems);

fn label(item: &ExpandedItem) -> String {
    let name = match item.section {
        ItemSection::Resources(_) => item.names().filter_map(Datum::text).collect::<Vec<_>>().join(", "),
        _ => {
            let end = |field: &str| item.get(field).map(|end| end.get("name").unwrap_or(end));
            ["from", "to", "kind", "name"].into_iter().filter_map(|key| end(key)?.text()).collect::<Vec<_>>().join(" ")
        }
    };
    format!("{}[{name}]", item.section.name())
}

fn by_label(pass: &ExpansionPass) -> IndexMap<String, Vec<&ExpandedItem>> {
    let mut items = IndexMap::<_, Vec<_>>::new();
    for item in pass.items.iter().filter(|item| !item.note.is_elsewhere && !item.note.is_placeholder) {
        items.entry(label(item)).or_default().push(&**item);
    }
    items
}

/// The keys whose values differ. What waits for a value is compared when that is there.
fn changed_keys<'i>(earlier: &'i ExpandedItem, current: &'i ExpandedItem) -> Vec<&'i str> {
    let differs = |key: &&str| match (earlier.get(key), current.get(key)) {
        _ if earlier.note.waits_for.is_some() && current.note.waits_for.is_some() => false,
        (Some(earlier), Some(current)) => !earlier.has_same_text(current),
        (earlier, current) => earlier.is_some() != current.is_some(),
    };
    let keys: indexmap::IndexSet<_> = earlier.fields.iter().chain(&current.fields).map(|field| field.name()).collect();
    keys.into_iter().filter(differs).collect()
}

pub(super) fn find_changes(
    (earlier, earlier_files): PlacedPass<'_>,
    (current, current_files): PlacedPass<'_>,
) -> Vec<RuleChange> {
    let (before, now, mut changes) = (by_label(earlier), by_label(current), Vec::new());
    for (resource, items) in &before {
        let difference = match now.get(resource) {
            None => "it is no longer made on this host".to_owned(),
            Some(others) if others.len() != items.len() => "it has other declarations on this host".to_owned(),
            Some(others) => {
                match &items.iter().zip(others).flat_map(|(a, b)| changed_keys(a, b)).collect::<Vec<_>>()[..] {
                    [] => continue,
                    keys => format!("another {}", keys.join(" and ")),
                }
            }
        };
        changes.push(RuleChange {
            resource: resource.clone(),
            at: earlier_files.file_and_line(items[0].place),
            difference,
        });
    }
    for (resource, items) in now.iter().filter(|(resource, _)| !before.contains_key(*resource)) {
        let (at, difference) = (current_files.file_and_line(items[0].place), "it is new on this host".to_owned());
        changes.push(RuleChange { resource: resource.clone(), at, difference });
    }
    if let Some(error) = current_files.iter().find(|problem| problem.severity == Severity::Error) {
        let (at, difference) =
            (current_files.file().to_owned(), format!("it has an error now: {}", current_files.headline(error)));
        changes.push(RuleChange { resource: "the graph".to_owned(), at, difference });
    }
    changes
}

/// Marks the changed resources of the earlier expansion as held, and adds the new ones as held too. Edges, exports and
/// announcements stay as they were.
pub(super) fn hold(earlier: &mut ExpansionPass, current: &ExpansionPass, changes: &[RuleChange]) {
    let differences: std::collections::HashMap<_, _> =
        changes.iter().map(|change| (&change.resource, &change.difference)).collect();
    let known: std::collections::HashSet<_> = by_label(earlier).into_keys().collect();
    let new_items = current
        .items
        .iter()
        .filter(|item| item.is_local_resource() && !item.note.is_placeholder && !known.contains(&label(item)));
    earlier.items.extend(new_items.map(|item| {
        // Its positions are those of the other expansion.
        let mut item = ExpandedItem { is_kept: true, place: SourceLocation::START, ..(**item).clone() };
        item.fields.retain(|field| matches!(field.name(), "name" | "names" | "path"));
        item.note.is_incomplete = true;
        Arc::new(item)
    }));
    for item in earlier.items.iter_mut().filter(|item| item.is_local_resource()) {
        let is_announced = item.section.is_about(Subject::MeshKey) && !item.note.is_incomplete;
        let Some(difference) = differences.get(&label(item)).filter(|_| !is_announced) else { continue };
        let reason = format!(
            "the upgrade of mgmt changed how this resource is evaluated ({difference}). See `mgmt plan`. To \
             continue: mgmt confirm"
        );
        earlier.result.gaps.unknown_directories.extend(item.path());
        Arc::make_mut(item).note.waits_for = Some(Deferral::new(Reason::UpgradeHold, reason));
    }
}
