//! Turns exports of all hosts into resources of this host: which item collects what, under which name and path.
//!
//! Exports of other hosts never change this host's own resources and never prevent a graph. An export that cannot be
//! collected is skipped, with the reason. The same exports give the same vertices in the same order.

pub(super) mod kept;
mod trust;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use foldhash::{HashSet, HashSetExt as _};
use mgmt_base::diagnostic::Printable;
use mgmt_engine::graph::meta::Meta;
use mgmt_engine::id::Id;
use mgmt_host::system::paths::{normalize_path, overlap};
use mgmt_resources::KindInfo;
use mgmt_resources::kind::{BuiltResource, ParamValue, Params};
use mgmt_resources::traits::Subject;
use mgmt_store::ValueBytes;

use crate::assemble::builder::VertexBuilder;
use crate::assemble::claims::{Claimant, Claims};
use crate::assemble::collect::CollectItem;
use crate::assemble::convert::text_parameter;
use crate::assemble::meta;
use crate::assemble::model::{BuiltDeclarations, DeclaredResource, ParameterOrigin};
use crate::export_record;
use crate::exports::{CollectedResource, ExportedResource, SkippedExport};
use kept::{KeptExport, KeptExports};

/// Longest name of a collected vertex: the exported name and its host.
const NAME_MAX: usize = 1024;
/// Skipped exports that are listed individually; a longer list would not help.
const SKIPPED_MAX: usize = 1_000;
/// Longest reason, in characters. Reasons quote data from other hosts.
const WHY_CHARS_MAX: usize = 400;
/// Number of vertices that exports can add to a graph, so that other hosts cannot fill this host's memory.
const COLLECTED_MAX: usize = 100_000;

/// Collects exports without touching this host's own resources.
pub(super) struct ExportCollector<'a, 'd> {
    builder: &'a VertexBuilder<'a>,
    items: &'a [CollectItem],
    pub(super) claims: Claims,
    /// What the last assembly has kept, and what this one keeps.
    earlier: KeptExports,
    kept: Option<&'a mut KeptExports>,
    ids: HashSet<Id>,
    /// The own ones, to which it adds.
    declarations: &'a mut BuiltDeclarations<'d>,
    pub(super) collected: Vec<CollectedResource>,
    pub(super) skipped: Vec<SkippedExport>,
    /// Paths of exports that cannot be collected now. Files that exist there are not purged.
    pub(super) unpurged_paths: BTreeSet<PathBuf>,
}

/// An export that may be collected.
pub(super) struct ExportCandidate<'o> {
    pub(super) host: &'o str,
    pub(super) id: &'o Id,
    pub(super) source: ExportSource<'o>,
}

/// An export as a resource of this host.
pub(super) struct BuiltExport {
    pub(super) declared: DeclaredResource<'static>,
    pub(super) built: BuiltResource,
    pub(super) dropped_parameters: Vec<String>,
}

pub(super) enum ExportSource<'o> {
    /// An export of this host, from its own graph file.
    OwnFile(&'o ExportedResource),
    /// The stored record of another host's export.
    StoredRecord(&'o ValueBytes),
}

/// Why an export is not collected, and the path it would have had.
pub(super) struct SkipReason(String, Option<PathBuf>);

impl<'a, 'd> ExportCollector<'a, 'd> {
    pub(super) fn new(
        declarations: &'a mut BuiltDeclarations<'d>,
        builder: &'a VertexBuilder<'a>,
        items: &'a [CollectItem],
        claims: Claims,
        mut kept: Option<&'a mut KeptExports>,
    ) -> Self {
        let own_ids = declarations.declared.iter().map(|declared| declared.id.clone());
        let ids = if items.is_empty() { HashSet::new() } else { own_ids.collect() };
        let (collected, skipped, unpurged_paths) = Default::default();
        let begin = |kept| std::mem::replace(kept, KeptExports { items: items.to_vec(), ..KeptExports::default() });
        let earlier = kept.as_deref_mut().map(begin).filter(|earlier| earlier.items == items).unwrap_or_default();
        Self { builder, items, claims, earlier, kept, ids, declarations, collected, skipped, unpurged_paths }
    }

    /// Collects what the items ask for, host by host in alphabetical order, and members before hosts that are gone. If
    /// two exports contradict each other, the first one wins.
    pub(super) fn collect_all(&mut self, own_exports: &[ExportedResource]) {
        if self.items.is_empty() {
            return;
        }
        let options = self.builder.options;
        let own_host = options.hostname.as_str();
        let mut hosts: BTreeMap<&str, Vec<(Id, ExportSource<'_>)>> = BTreeMap::new();
        // The file of this host counts, not what it has published earlier.
        let others = self.builder.known_exports.exports().filter(|export| export.host != own_host);
        for export in others.filter(|export| self.items.iter().any(|item| item.matches_name(export.name))) {
            let candidate = (Id::new(export.kind, export.name), ExportSource::StoredRecord(export.value));
            hosts.entry(export.host).or_default().push(candidate);
        }
        let mut own_exports: Vec<_> =
            own_exports.iter().map(|export| (export.id.clone(), ExportSource::OwnFile(export))).collect();
        own_exports.sort_by(|a, b| a.0.cmp(&b.0));
        hosts.insert(own_host, own_exports);
        // Most exports are collected once.
        let count = hosts.values().map(Vec::len).sum::<usize>().min(COLLECTED_MAX);
        self.declarations.reserve(count);
        self.kept.iter_mut().for_each(|kept| kept.by_vertex.reserve(count));
        self.ids.reserve(count);
        let mut hosts = Vec::from_iter(hosts);
        hosts.sort_by_key(|(host, _)| self.builder.known_exports.departure(host).filter(|_| *host != own_host));
        for (host, candidates) in hosts {
            for (id, source) in candidates {
                self.collect_for_items(&ExportCandidate { host, id: &id, source });
            }
        }
    }

    /// Lets every matching item collect the export.
    fn collect_for_items(&mut self, candidate: &ExportCandidate<'_>) {
        for (index, item) in CollectItem::all_for(self.items, candidate.id, candidate.host).iter().enumerate() {
            if let Err(SkipReason(why, path)) = self.collect(candidate, item, index > 0) {
                self.unpurged_paths.extend(path);
                if self.skipped.len() < SKIPPED_MAX {
                    let (host, id) = (candidate.host.to_owned(), candidate.id.clone());
                    self.skipped.push(SkippedExport { host, id, item_location: item.location, reason: shorten(why) });
                }
            }
        }
    }

    /// Builds an export unless the last assembly has. Also returns what the next one can use.
    fn build(
        &mut self,
        candidate: &ExportCandidate<'_>,
        item: &CollectItem,
        add_directory: bool,
    ) -> Result<(BuiltExport, Claimant, Option<Box<KeptExport>>), SkipReason> {
        let may_keep = self.kept.is_some() && item.info.traits.writes_contents();
        let (&ExportSource::StoredRecord(record), true) = (&candidate.source, may_keep) else {
            return Ok((candidate.build(self.builder, item, add_directory)?, Claimant::New, None));
        };
        let earlier = self.earlier.by_vertex.remove_entry(&candidate.vertex_id(item, add_directory));
        if let Some((id, kept)) = earlier.filter(|(_, kept)| kept.is_for(candidate.id, record)) {
            let meta = meta::default_meta(self.builder.options);
            let declared = candidate.declare(id, item, Params::default(), meta);
            let built = BuiltResource {
                resource: kept.resource.clone(),
                relations: kept.relations.clone(),
                warnings: Vec::new(),
            };
            return Ok((
                BuiltExport { declared, built, dropped_parameters: kept.dropped_parameters.clone() },
                Claimant::Kept,
                Some(kept),
            ));
        }
        let export = candidate.build(self.builder, item, add_directory)?;
        let may_be_rebuilt = export.built.relations.needs_graph_paths() || export.declared.meta.sensitive;
        let kept = (!may_be_rebuilt).then(|| KeptExport {
            exported: candidate.id.clone(),
            record: record.clone(),
            resource: export.built.resource.clone(),
            relations: export.built.relations.clone(),
            dropped_parameters: export.dropped_parameters.clone(),
        });
        Ok((export, Claimant::New, kept.map(Box::new)))
    }

    fn collect(
        &mut self,
        candidate: &ExportCandidate<'_>,
        item: &CollectItem,
        add_directory: bool,
    ) -> Result<(), SkipReason> {
        let (BuiltExport { declared, built, dropped_parameters }, claimant, kept) =
            self.build(candidate, item, add_directory)?;
        let (id, path) = (declared.id.clone(), built.relations.owns.clone());
        if self.collected.len() == COLLECTED_MAX {
            return Err(SkipReason(format!("this host collects at most {COLLECTED_MAX} resources"), path));
        }
        if self.ids.contains(&id) {
            return Err(SkipReason(format!("this host has its own {id}"), path));
        }
        if let Some(why) = self.claims.export_contradiction(&built.relations, claimant) {
            self.claims.note_refused(&built.relations);
            return Err(SkipReason(why, path));
        }
        let protected = &self.builder.host.protected_paths;
        if let Some(path) = path.as_ref().filter(|path| protected.iter().any(|protected| overlap(path, protected))) {
            return Err(SkipReason(format!("its path {} is used by mgmt itself", path.display()), None));
        }
        self.claims.add(&id, &built.relations, claimant);
        self.ids.insert(id.clone());
        let (host, name) = (candidate.host.to_owned(), candidate.id.name.to_string());
        if let Some((all, kept)) = self.kept.as_deref_mut().zip(kept) {
            all.by_vertex.insert(id.clone(), kept);
        }
        self.collected.push(CollectedResource { id, host, name, path, dropped_parameters });
        self.declarations.extend([(declared, built)]);
        Ok(())
    }
}

impl ExportCandidate<'_> {
    /// With `add_directory`, its name also has the directory of the item.
    fn vertex_id(&self, item: &CollectItem, add_directory: bool) -> Id {
        let mut name = [&self.id.name, "@", self.host].concat();
        if let Some(directory) = item.pattern.as_ref().filter(|_| add_directory) {
            name = format!("{name}#{}", directory.display());
        }
        Id { kind: item.kind.clone(), name: name.into() }
    }

    fn declare(&self, id: Id, item: &CollectItem, params: Params, meta: Meta) -> DeclaredResource<'static> {
        let declared =
            DeclaredResource::new(id, item.info, ParameterOrigin::Export(params.clone()), item.location, meta);
        DeclaredResource {
            params,
            exported_name: Some(self.id.name.to_string()),
            confined_to: item.pattern.clone(),
            ..declared
        }
    }

    /// Builds it for one item.
    pub(super) fn build(
        &self,
        builder: &VertexBuilder<'_>,
        item: &CollectItem,
        add_directory: bool,
    ) -> Result<BuiltExport, SkipReason> {
        let directory = item.pattern.as_deref();
        let (params, dropped_parameters, sensitive) = match &self.source {
            ExportSource::OwnFile(export) => (export.params.clone(), Vec::new(), export.sensitive),
            ExportSource::StoredRecord(bytes) => {
                let probable_path = || directory.and_then(|directory| guess_path(directory, bytes));
                let record =
                    export_record::decode_export(bytes, item.info).map_err(|why| SkipReason(why, probable_path()))?;
                let (params, dropped_parameters) =
                    trust::filter_parameters(item, &record.params).map_err(|why| SkipReason(why, probable_path()))?;
                (params, dropped_parameters.into_iter().map(shorten).collect(), record.sensitive)
            }
        };
        let params =
            with_local_path(item.info, params, &self.id.name, directory).map_err(|why| SkipReason(why, None))?;
        let id = self.vertex_id(item, add_directory);
        if id.name.len() > NAME_MAX || id.name.chars().any(char::is_control) {
            let why = "its name is too long, or has control characters".to_owned();
            return Err(SkipReason(why, path_parameter(&params)));
        }
        let meta = Meta { sensitive, ..meta::default_meta(builder.options) };
        let mut declared = self.declare(id, item, params, meta);
        match builder.build_one(&mut declared, &mgmt_resources::kind::NO_PATHS) {
            (Some(built), _) => Ok(BuiltExport { declared, built, dropped_parameters }),
            (None, problems) => {
                let messages = problems.iter().map(|problem| match problem.field {
                    "" => problem.message.clone(),
                    field => format!("{field}: {}", problem.message),
                });
                Err(SkipReason(messages.collect::<Vec<_>>().join("; "), path_parameter(&declared.params)))
            }
        }
    }
}

/// Shortens a reason.
fn shorten(mut why: String) -> String {
    if let Some((end, _)) = why.char_indices().nth(WHY_CHARS_MAX) {
        why.truncate(end);
        why.push('…');
    }
    why
}

/// The path parameter, normalised.
fn path_parameter(params: &Params) -> Option<PathBuf> {
    text_parameter(params, "path").map(|path| normalize_path(Path::new(path)))
}

/// The parameters, with the path that the file has on this host.
fn with_local_path(info: &KindInfo, params: Params, name: &str, directory: Option<&Path>) -> Result<Params, String> {
    if info.traits.subject != Subject::File {
        return Ok(params);
    }
    let text = |field: &str| text_parameter(&params, field).filter(|text| !text.is_empty());
    let path = match (text("path"), text("dirname"), text("basename")) {
        (Some(path), ..) => path.to_owned(),
        (None, Some(dirname), Some(basename)) => format!("{dirname}/{basename}"),
        _ if name.starts_with('/') => name.to_owned(),
        _ => return Err("it has no path".to_owned()),
    };
    if path.ends_with('/') {
        return Err("it is a directory, but only files are collected".to_owned());
    }
    let Some(directory) = directory else { return Ok(params) };
    let file_name = path.rsplit('/').next().unwrap_or_default();
    if !is_file_name(file_name) {
        return Err(format!("its path {} does not end in a file name", Printable(&path)));
    }
    let mut local_params = Params::default();
    for (field, value) in params.iter().filter(|(field, _)| !["path", "dirname", "basename"].contains(field)) {
        local_params.set(field, value.clone());
    }
    let local_path = directory.join(file_name);
    let local_path = local_path.to_str().ok_or_else(|| "the pattern is not valid UTF-8".to_owned())?;
    local_params.set("path", ParamValue::Text(local_path.to_owned()));
    Ok(local_params)
}

/// Whether this is a plain file name without control characters.
fn is_file_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && !name.contains(char::is_control)
}

/// The path that an unreadable export would probably have. An existing file there is not purged.
fn guess_path(directory: &Path, bytes: &[u8]) -> Option<PathBuf> {
    let value: serde_json::Value = serde_json::from_slice(bytes).ok()?;
    let text = |field: &str| value.get("params")?.get(field)?.as_str();
    let file_name = text("path").or_else(|| text("basename"))?.rsplit('/').next()?;
    is_file_name(file_name).then(|| directory.join(file_name))
}
