//! While the exports of other hosts are unknown, nothing removes what an earlier run has collected.

use std::collections::HashSet;

use serde_json::Value;

use super::format::CatalogResource;
use super::index::{CatalogIndex, managed_path};
use super::item::{CatalogItem, CatalogProblem, ResourceFate};
use crate::puppet::equivalence::{Equivalence, read_text};

/// Stands for all types, where the code does not show which ones a collected resource brings.
pub(in crate::puppet) const ANY_TYPE: &str = "*";
const REMEDY: &str = "Run an agent in the mesh, or pass `--collect-from none`";

/// Whether a new version of a joined file lacks a line that the file has now.
fn loses_lines(resource: &CatalogResource, item: &CatalogItem) -> bool {
    let present = managed_path(resource).and_then(read_text).unwrap_or_default();
    let wanted: HashSet<_> = item.get("content").and_then(Value::as_str).unwrap_or_default().lines().collect();
    present.lines().any(|line| !wanted.contains(line))
}

/// Holds the resources that would remove things of the `awaited` types, which are in lower case. Returns whether our own
/// purges of directories have to wait too.
pub(super) fn hold_removals(
    index: &CatalogIndex<'_>,
    awaited: &[String],
    fates: &mut [ResourceFate],
    problems: &mut Vec<CatalogProblem>,
) -> bool {
    let awaits = |name: &str| awaited.iter().any(|other| other == ANY_TYPE || other.eq_ignore_ascii_case(name));
    let awaits_files = awaits("file") || awaits("concat_file");
    for (number, (fate, resource)) in fates.iter_mut().zip(index.resources).enumerate().filter(|_| !awaited.is_empty())
    {
        let ResourceFate::Item(item) = fate else { continue };
        let is_on = |(name, value): (&String, &Value)| name.starts_with("purge") && *value != false && value != "false";
        let (purges, is_foreign) = (resource.parameters.iter().any(is_on), item.id.kind.as_str() == "puppet");
        let is_held = match &*resource.type_name {
            "Concat_file" => awaits("concat_fragment") && item.get("state").is_none() && loses_lines(resource, item),
            "File" if !is_foreign => {
                // Puppet would purge at once. Our kind continues with the rest.
                if purges && awaits_files {
                    item.equivalence = Equivalence::default();
                }
                false
            }
            "File" => purges && awaits_files,
            "Tidy" => awaits_files,
            "User" => purges && awaits("ssh_authorized_key"),
            "Resources" => purges && awaits(resource.text("name").unwrap_or(&resource.title)),
            _ => is_foreign && (purges || resource.type_name == "Purge"),
        };
        if is_held {
            item.meta.insert("noop".to_owned(), true.into());
            let message = format!(
                "is not applied: it could remove resources that other hosts export, and their exports are \
                     unknown. {REMEDY}"
            );
            problems.push(CatalogProblem::warning(index.subject(number), message));
        }
    }
    awaits_files
}
