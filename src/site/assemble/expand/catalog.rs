//! Writes a Puppet catalog as a plain document. No value of it is an expression.

use std::collections::BTreeMap;
use std::sync::Arc;

use mgmt_base::diagnostic::{GraphProblem, GraphProblems, ProblemSource, Severity, SourceLocation};
use serde_json::Value;

use super::output::Expansion;
use crate::assemble::convert::glob_matches_host;
use crate::assemble::kinds::KindTable;
use crate::assemble::options::AssembleOptions;
use crate::catalog::exports::{EXPORT_KIND, collectable, fingerprint};
use crate::catalog::{self, Catalog, CatalogItem, TranslatedCatalog};
use crate::document::{Document, DocumentWriter};
use crate::known_exports::KnownExports;

/// A catalog, and those of its resources that our kinds have refused, with the reasons.
pub(super) struct OpenedCatalog {
    pub(super) catalog: Catalog,
    pub(super) refused: BTreeMap<usize, String>,
    /// The refused resources whose path another resource manages, with that resource.
    pub(super) conflicts: BTreeMap<usize, usize>,
}

impl AssembleOptions {
    /// Whether Puppet code on this host may collect what a host exports. Puppet finds the host's own exports itself.
    pub fn collects_from(&self, host: &str) -> bool {
        let patterns = &self.site.catalog.collect_from;
        host != self.hostname
            && (patterns.is_empty() || patterns.iter().any(|pattern| glob_matches_host(pattern, host)))
    }
}

impl OpenedCatalog {
    pub(super) fn expand(
        &self,
        options: &AssembleOptions,
        known: &KnownExports,
        kinds: KindTable<'_>,
        problems: &mut GraphProblems,
    ) -> Expansion {
        let translated = catalog::translate(&self.catalog, &options.site.catalog, &options.directory, &self.refused);
        let places = add_sources(&translated, problems);
        for (resource, first) in &self.conflicts {
            let message = format!("manages the same path as {}", self.catalog.reference(*first));
            let hint = format!("also at {}", problems.place(places[*first]));
            problems
                .push(GraphProblem::error(places[*resource], self.catalog.reference(*resource), message).hint(hint));
        }
        let has_conflict = |resource: usize| self.conflicts.contains_key(&resource);
        for problem in translated.problems.iter().filter(|problem| !problem.resource.is_some_and(has_conflict)) {
            let is_error = problem.severity == Severity::Error || (problem.is_refusal && options.site.is_review);
            let report = if is_error { GraphProblem::error } else { GraphProblem::warning };
            problems.push(report(
                problem.resource.map(|resource| places[resource]),
                &problem.subject,
                &problem.message,
            ));
        }
        let mut expansion = Expansion::default();
        let secret_items = translated.items.iter().filter(|item| item.is_sensitive);
        expansion.secret_places = secret_items.map(|item| secret_place(places[item.resource])).collect();
        expansion.documents.push(Arc::new(write_document(&translated, &places)));
        expansion.catalog = Some(translated);
        let notes = &self.catalog.notes;
        if !notes.collects.is_empty() {
            expansion.key_prefixes.insert(EXPORT_KIND.to_owned());
            let exports = || collectable(known, kinds.0, |host| options.collects_from(host));
            let is_current =
                known.view.kinds().contains(EXPORT_KIND) && fingerprint(&exports(), &notes.collects) == notes.collected;
            // Until the next compilation, a purge could remove what another host exports.
            expansion.gaps.unknown_directories.extend((options.site.follows_mesh && !is_current).then(|| "/".into()));
        }
        expansion
    }

    /// Notes the resources that have an error of one of our kinds. Returns whether there is a new one.
    ///
    /// Two resources for one path stay an error: Puppet and mgmt would undo each other's changes.
    pub(super) fn note_refused(&mut self, translated: &TranslatedCatalog, problems: &GraphProblems) -> bool {
        if problems.errors() == 0 {
            return false;
        }
        let own = translated.items.iter().filter(|item| item.id.kind.as_str() != "puppet");
        let mut by_id: BTreeMap<String, Vec<&CatalogItem>> = BTreeMap::new();
        own.for_each(|item| by_id.entry(item.id.to_string()).or_default().push(item));
        let before = self.refused.len();
        for problem in problems.iter().filter(|it| it.severity == Severity::Error && !it.is_path_conflict) {
            let Some([earlier @ .., item]) = by_id.get(&problem.subject).map(Vec::as_slice) else { continue };
            self.refused.entry(item.resource).or_insert_with(|| format!("{}: {}", problem.subject, problem.message));
            // The name of a file is its path.
            if let Some(first) = earlier.first().filter(|_| item.id.kind.as_str() == "file") {
                self.conflicts.insert(item.resource, first.resource);
            }
        }
        self.refused.len() > before
    }
}

/// Registers the manifests, and returns the position of each resource.
fn add_sources(translated: &TranslatedCatalog, problems: &mut GraphProblems) -> Vec<SourceLocation> {
    let own_file = problems.file().to_owned();
    // The first source is the catalog itself.
    problems.add_source(ProblemSource { file: own_file.clone(), ..ProblemSource::default() });
    for (file, origin) in &translated.origins.sources {
        let file = file.clone().unwrap_or_else(|| own_file.clone());
        problems.add_source(ProblemSource { file, origin: Some(Arc::clone(origin)), ..ProblemSource::default() });
    }
    let place = |(source, line): &(usize, u32)| SourceLocation::new(*line, 1).in_source(*source as u32 + 1);
    translated.origins.places.iter().map(place).collect()
}

/// The position of the values of a sensitive resource. A catalog has no columns, so one can mark them.
const fn secret_place(place: SourceLocation) -> SourceLocation {
    SourceLocation { column: 2, ..place }
}

fn write_document(translated: &TranslatedCatalog, places: &[SourceLocation]) -> Document {
    let mut kinds: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for item in &translated.items {
        kinds.entry(item.id.kind.as_str()).or_default().push((item, "", places[item.resource]));
    }
    for export in &translated.exports {
        kinds.entry(EXPORT_KIND).or_default().push((export, "@@", SourceLocation::START));
    }
    let (mut writer, start) = (DocumentWriter::default(), SourceLocation::START);
    writer.map(start, |writer| {
        writer.scalar("resources", true, start);
        writer.map(start, |writer| {
            for (kind, items) in kinds {
                writer.scalar(kind, true, start);
                writer.list(start, |writer| {
                    items.into_iter().for_each(|(item, mark, place)| write_item(item, mark, place, writer))
                });
            }
        });
    });
    writer.finish()
}

fn write_item(item: &CatalogItem, mark: &str, place: SourceLocation, writer: &mut DocumentWriter) {
    writer.map(place, |writer| {
        writer.scalar("name", true, place);
        writer.scalar(&format!("{mark}{}", item.id.name), false, place);
        let meta = (!item.meta.is_empty()).then(|| ("meta", Value::from(item.meta.clone())));
        let sensitive = item.is_sensitive.then_some(("sensitive", Value::Bool(true)));
        for (key, value) in item.fields.iter().chain(&meta).chain(&sensitive) {
            writer.scalar(key, true, place);
            write_value(value, if item.is_sensitive { secret_place(place) } else { place }, writer);
        }
    });
}

fn write_value(value: &Value, place: SourceLocation, writer: &mut DocumentWriter) {
    match value {
        Value::String(text) => writer.scalar(text, false, place),
        Value::Array(items) => {
            writer.list(place, |writer| items.iter().for_each(|item| write_value(item, place, writer)))
        }
        Value::Object(entries) => {
            writer.map(place, |writer| {
                for (key, value) in entries {
                    writer.scalar(key, false, place);
                    write_value(value, place, writer);
                }
            });
        }
        other => writer.scalar(&other.to_string(), true, place),
    }
}
