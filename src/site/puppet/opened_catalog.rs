//! Writes a Puppet catalog as a plain document. No value of it is an expression.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use mgmt_base::diagnostic::{GraphProblem, GraphProblems, ProblemSource, Severity, SourceLocation};
use mgmt_resources::KindInfo;
use serde_json::Value;

use super::catalog::exports::{EXPORT_KIND, collectable, fingerprint};
use super::catalog::{self, Catalog, CatalogItem, CatalogOptions, TranslatedCatalog};
use crate::document::{Document, DocumentWriter};
use crate::known_exports::KnownExports;
use crate::translation::{TranslatedVertex, Translation};

/// A catalog, and those of its resources that our kinds have refused, with the reasons.
pub(crate) struct OpenedCatalog {
    catalog: Catalog,
    refused: BTreeMap<usize, String>,
    /// The refused resources whose path another resource manages, with that resource.
    conflicts: BTreeMap<usize, usize>,
}

/// What a translation depends on besides its file.
pub(crate) struct TranslationInput<'a> {
    pub(crate) options: &'a CatalogOptions,
    /// The directory of the file.
    pub(crate) directory: &'a Path,
    pub(crate) hostname: &'a str,
    /// Whether a resource that is going to fail is an error.
    pub(crate) is_review: bool,
    pub(crate) known: &'a KnownExports,
    pub(crate) kinds: &'a [&'static KindInfo],
    pub(crate) host: &'a mgmt_host::HostServices,
}

impl OpenedCatalog {
    /// Returns `None` for a file that is no catalog, unless the options ask for one.
    pub(crate) fn open(bytes: Option<&[u8]>, options: &CatalogOptions) -> Result<Option<Self>, GraphProblem> {
        match bytes.and_then(Catalog::parse).transpose()? {
            Some(catalog) => Ok(Some(Self { catalog, refused: BTreeMap::new(), conflicts: BTreeMap::new() })),
            None if options.chooses_once || (options.only.is_empty() && options.except.is_empty()) => Ok(None),
            None => Err(GraphProblem::error(
                None,
                "",
                "is not a Puppet catalog, so --only and --except work only with `plan` and `apply`",
            )),
        }
    }

    /// The types that the catalog may lack, because other hosts may export more than its compilation has seen.
    fn awaited_types(&self, input: &TranslationInput<'_>) -> Vec<String> {
        let (notes, options) = (&self.catalog.notes, input.options);
        let exports = || collectable(input.known, input.kinds, options, input.hostname);
        let is_current = || {
            input.known.view.kinds().contains(EXPORT_KIND)
                && fingerprint(&exports(), &notes.collects) == notes.collected
        };
        match notes.collects.is_empty() || options.collects_nothing() || options.is_for_import || is_current() {
            true => Vec::new(),
            false => notes.brings.clone().unwrap_or_else(|| vec![catalog::ANY_TYPE.to_owned()]),
        }
    }

    pub(crate) fn translate(
        &self,
        input: &TranslationInput<'_>,
        problems: &mut GraphProblems,
    ) -> Translation<TranslatedCatalog> {
        let (place, awaited) = ((input.directory, input.host), self.awaited_types(input));
        let mut translated = catalog::translate(&self.catalog, input.options, place, &self.refused, &awaited);
        let places = add_sources(&translated, problems);
        for (resource, first) in &self.conflicts {
            let message = format!("manages the same path as {}", self.catalog.reference(*first));
            let hint = format!("also at {}", problems.place(places[*first]));
            problems
                .push(GraphProblem::error(places[*resource], self.catalog.reference(*resource), message).hint(hint));
        }
        let has_conflict = |resource: usize| self.conflicts.contains_key(&resource);
        for problem in translated.problems.iter().filter(|problem| !problem.resource.is_some_and(has_conflict)) {
            let is_error = problem.severity == Severity::Error || (problem.is_refusal && input.is_review);
            let report = if is_error { GraphProblem::error } else { GraphProblem::warning };
            problems.push(report(
                problem.resource.map(|resource| places[resource]),
                &problem.subject,
                &problem.message,
            ));
        }
        let secret_items = translated.items.iter().filter(|item| item.is_sensitive);
        let vertex =
            |item: &CatalogItem| TranslatedVertex { id: item.id.clone(), position: item.resource, role: item.role };
        Translation {
            document: Arc::new(write_document(&translated, &places)),
            secret_places: secret_items.map(|item| secret_place(places[item.resource])).collect(),
            collected_kind: (!self.catalog.notes.collects.is_empty()).then_some(EXPORT_KIND),
            unknown_directories: translated.awaits_files.then(|| "/".into()).into_iter().collect(),
            vertices: translated.items.iter().map(vertex).collect(),
            edges: std::mem::take(&mut translated.edges),
            details: translated,
        }
    }

    /// Notes the resources that have an error of one of our kinds. Returns whether there is a new one.
    ///
    /// Two resources for one path stay an error: Puppet and mgmt would undo each other's changes.
    pub(crate) fn note_refused(
        &mut self,
        translation: &Translation<TranslatedCatalog>,
        problems: &GraphProblems,
    ) -> bool {
        if problems.errors() == 0 {
            return false;
        }
        let own = translation.details.items.iter().filter(|item| item.id.kind.as_str() != "puppet");
        let mut by_id: BTreeMap<String, Vec<&CatalogItem>> = BTreeMap::new();
        own.for_each(|item| by_id.entry(item.id.to_string()).or_default().push(item));
        let before = self.refused.len();
        for problem in problems.iter().filter(|it| it.severity == Severity::Error && !it.is_path_conflict) {
            let Some([earlier @ .., item]) = by_id.get(&problem.subject).map(Vec::as_slice) else { continue };
            self.refused.entry(item.resource).or_insert_with(|| format!("{}: {}", problem.subject, problem.message));
            // Our kind would undo Puppet's edit at once.
            let edited = item.get("path").and_then(|path| by_id.get(&format!("file[{}]", path.as_str()?)));
            for file in edited.into_iter().flatten().filter(|file| file.get("content").or(file.get("source")).is_some())
            {
                self.refused.entry(file.resource).or_insert_with(|| format!("{} edits it", problem.subject));
            }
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
