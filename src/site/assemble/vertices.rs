//! Builds vertices from declared resources, merges duplicates, and adds the collected resources of other hosts.

mod announcements;
mod differences;
pub(super) mod gates;
pub(super) mod outline;
mod private_files;
mod rejected;
pub(super) mod sensitive_files;
pub(super) mod timetable;
mod waiting;

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use foldhash::{HashMap, HashMapExt as _};
use mgmt_base::diagnostic::{GraphProblem, GraphProblems, SourceLocation};
use mgmt_engine::failed_repairs::DeclarationDigest;
use mgmt_engine::graph::meta::Meta;
use mgmt_engine::graph::{Graph, Vertex};
use mgmt_engine::id::Id;
use mgmt_resources::kind::{
    BuildContext, BuiltResource, GraphPaths, NO_PATHS, ParamProblem, ParamType, ParamValue, Params, ResourceRelations,
};
use mgmt_resources::kinds::file_readers;
use mgmt_resources::kinds::script::show_graph;
use mgmt_resources::privacy::WrittenSecrets;
use mgmt_resources::traits::{Sharing, Subject};

use super::expand::Expansion;
use crate::assemble::builder::VertexBuilder;
use crate::assemble::claims::{Claimant, Claims};
use crate::assemble::collect::{CollectItem, not_shared};
use crate::assemble::collect_exports::ExportCollector;
use crate::assemble::collect_exports::kept::KeptExports;
use crate::assemble::convert;
use crate::assemble::meta::{AllowedTimes, SemaphoreCounts};
use crate::assemble::model::{
    BuiltDeclaration, BuiltDeclarations, DeclaredResource, GraphFormat, MissingVertex, ParameterOrigin, VertexTable,
};
use crate::assemble::resources::{ResourceReader, defaults};
use crate::exports::ExportedResource;
use crate::front_end::{self, FOREIGN_KIND};

impl VertexBuilder<'_> {
    /// Builds all resources, and adds those for this host to the graph. With `kept`, the graph will be updated.
    pub(super) fn build(
        &self,
        resources: ResourceReader<'_, '_>,
        items: Vec<CollectItem>,
        (expansion, kept): (&Expansion, Option<&mut KeptExports>),
        graph: &mut Graph,
        problems: &mut GraphProblems,
    ) -> VertexTable {
        let mut vertices = VertexTable {
            for_other_hosts: resources.invalid.iter().filter(|(_, why)| *why == MissingVertex::OtherHost).count(),
            gaps: expansion.gaps.clone(),
            missing: resources.invalid.into_iter().collect(),
            items,
            ..VertexTable::default()
        };
        for (name, members) in resources.groups {
            vertices.groups.entry(name).or_default().extend(members);
        }
        let mut declarations = self.build_declared(resources.declared, &mut vertices, problems);
        declarations.extend(self.check_exports(resources.exported, &mut vertices, problems));
        declarations.extend(vertices.items.iter().filter_map(rejected_item));
        let own_count = declarations.built.len();
        let unpurged_paths = self.add_collected(&mut declarations, kept, &mut vertices, problems);
        self.rebuild_private_files(&mut declarations, &mut vertices);
        self.rebuild_directories(&mut declarations, unpurged_paths, &mut vertices, problems);
        sensitive_files::mark_editors(&mut declarations);
        vertices.forget_outlines(file_readers::connect(&mut declarations.built));
        vertices
            .forget_outlines(show_graph(&mut declarations.built, |number| known_kind(&declarations.declared[number])));
        let translation = expansion.translation.as_ref();
        if translation.is_some() || declarations.declared.iter().any(|declared| declared.info.name == FOREIGN_KIND.name)
        {
            let ids = declarations.declared.iter().map(|declared| &declared.id);
            front_end::complete_graph(ids.zip(&mut declarations.built), translation, self.host);
            // They know the whole graph, so no part of it can change alone.
            vertices.outlines.clear();
        }
        vertices.rejected = declarations.iter().filter(|(declared, _)| !declared.rejections.is_empty()).count();
        graph.reserve(declarations.built.len());
        let add_vertex = |(built, declared): (BuiltResource, DeclaredResource<'_>)| {
            let DeclaredResource { id, info, location, mut meta, note, times, digest, .. } = declared;
            meta.origin = problems.origin(location).map(Into::into);
            let timetable = timetable::gate(times, &id, &mut meta, self.host);
            vertices.timetables.extend(timetable.map(|gate| (vertices.locations.len(), gate)));
            vertices.duplicates.extend(note.has_duplicate.then_some(vertices.locations.len()));
            vertices.placeholders.extend(note.is_placeholder.then_some(vertices.locations.len()));
            vertices.exchange.waiting.extend(note.waits_for.map(|reason| (id.clone(), reason)));
            vertices.exchange.health_entries.extend(built.relations.health_map.clone().map(|map| (id.clone(), map)));
            let result = graph.add(Vertex { declaration: digest, ..Vertex::new(id, built.resource, meta) });
            result.expect("duplicate ids were merged before");
            vertices.locations.push(location);
            ResourceRelations { traits: &info.traits, ..built.relations }
        };
        // This reuses the memory of the first list.
        let relations = declarations.built.into_iter().zip(declarations.declared).map(add_vertex).collect();
        vertices.relations = relations;
        for (number, collected) in (own_count..).zip(&vertices.exchange.collected) {
            let exported_id = Id { kind: collected.id.kind.clone(), name: collected.name.as_str().into() };
            vertices.collected.entry(exported_id).or_default().push(number);
        }
        vertices.exchange.collected_kinds = vertices.items.iter().map(|item| item.kind.as_str().to_owned()).collect();
        vertices
    }

    /// Settles contradictions, adds the exports that fit, and takes the outlines. Returns the paths of the other exports.
    fn add_collected(
        &self,
        declarations: &mut BuiltDeclarations<'_>,
        kept: Option<&mut KeptExports>,
        vertices: &mut VertexTable,
        problems: &mut GraphProblems,
    ) -> BTreeSet<PathBuf> {
        let is_updated = kept.is_some() && declarations.declared.iter().any(|it| it.format == GraphFormat::Second);
        let claims = settle_claims(declarations, is_updated || !vertices.items.is_empty(), problems);
        let own_outline = |(declared, built)| if is_updated { outline::of(declared, built, &[]) } else { None };
        vertices.outlines = declarations.iter().map(own_outline).collect();
        let mut collector = ExportCollector::new(declarations, self, &vertices.items, claims, kept);
        collector.collect_all(&vertices.exchange.exports);
        let ExportCollector { collected, skipped, unpurged_paths, claims, .. } = collector;
        let added = declarations.declared.iter_mut().zip(&declarations.built).skip(vertices.outlines.len());
        for ((declared, built), collected) in added.zip(&collected) {
            declared.meta.noop |= vertices.gaps.noop_sources.contains(&declared.location.source);
            vertices.outlines.push(outline::of(declared, built, &collected.dropped_parameters));
        }
        (vertices.claims, vertices.exchange.collected, vertices.exchange.skipped) =
            (claims.shrink(), collected, skipped);
        unpurged_paths
    }

    /// Builds the resources that the file declares.
    fn build_declared<'d>(
        &self,
        mut all: Vec<DeclaredResource<'d>>,
        vertices: &mut VertexTable,
        problems: &mut GraphProblems,
    ) -> BuiltDeclarations<'d> {
        let mut semaphores = SemaphoreCounts::new(self.options);
        // The resources that get a vertex move to the front of `all`, in the order of this list.
        let mut kept: Vec<BuiltResource> = Vec::with_capacity(all.len());
        let mut numbers: HashMap<Id, usize> = HashMap::with_capacity(all.len());
        let mut owners: HashMap<OsString, usize> = HashMap::new();
        let merges_equal = all.iter().any(|declared| declared.format == GraphFormat::Second);
        for position in 0..all.len() {
            let (earlier, rest) = all.split_at_mut(position);
            let declared = &mut rest[0];
            let entry = announcements::MeshEntry::of(declared);
            let built = self.build_or_wait(declared, problems);
            declared.params = Params::default();
            let Some(mut built) = built else {
                vertices.missing.insert(declared.id.clone(), MissingVertex::Invalid);
                continue;
            };
            timetable::check_meta_applies(declared, &built, problems);
            if !declared.applies_here {
                vertices.for_other_hosts += 1;
                vertices.edges_elsewhere.append(&mut declared.edges);
                vertices.missing.insert(declared.id.clone(), MissingVertex::OtherHost);
                continue;
            }
            if let Some(entry) = entry {
                entry.record(declared, &mut built, &mut vertices.exchange);
            }
            vertices.edges.append(&mut declared.edges);
            for (semaphore, location) in &declared.semaphores {
                semaphores.check(semaphore, *location, &declared.id, problems);
            }
            let (namesake, owner) = (numbers.get(&declared.id).copied(), same_owner(declared, &built, &owners));
            if let Some(number) = namesake.or(owner) {
                (earlier[number].note.has_duplicate, declared.note.has_duplicate) = (true, true);
            }
            let kept_at = |number: usize| (&earlier[number], &kept[number]);
            if let Some(number) = namesake {
                if !may_be_equal(kept_at(number), (declared, &built)) {
                    // A local resource wins over one that uses values of other hosts. Otherwise the first one wins.
                    if earlier[number].note.is_from_outside && !declared.note.is_from_outside {
                        std::mem::swap(&mut earlier[number], declared);
                        kept[number] = built;
                    }
                    let keys = differences::differing_keys(&earlier[number], declared);
                    let problem = duplicate_problem(declared, &problems.place(earlier[number].location), &keys);
                    problems.push(declared.excuse(problem));
                }
            } else if let Some(number) = owner.filter(|number| {
                earlier[*number].id.kind == declared.id.kind && may_be_equal(kept_at(*number), (declared, &built))
            }) {
                vertices.other_names.insert(declared.id.clone(), number);
            } else {
                let number = kept.len();
                numbers.insert(declared.id.clone(), number);
                owned_names(&built).filter(|_| merges_equal).for_each(|name| {
                    owners.entry(name.to_owned()).or_insert(number);
                });
                kept.push(built);
                all.swap(number, position);
            }
        }
        all.truncate(kept.len());
        BuiltDeclarations { declared: all, built: kept }
    }

    /// Checks the exports of the file by building them as if they were for this host. Returns a failing resource for
    /// each that must not be exported.
    fn check_exports<'d>(
        &self,
        exported: Vec<DeclaredResource<'d>>,
        vertices: &mut VertexTable,
        problems: &mut GraphProblems,
    ) -> Vec<BuiltDeclaration<'d>> {
        let exports = &mut vertices.exchange.exports;
        let mut numbers: HashMap<Id, usize> = HashMap::with_capacity(exported.len());
        let mut rejected_exports: Vec<BuiltDeclaration<'d>> = Vec::new();
        for mut declared in exported {
            let params = declared.params.clone();
            let error = export_error(&declared);
            let built = self.build_and_report(&mut declared, problems);
            if let Some(message) = &error {
                problems.push(GraphProblem::error(declared.location, declared.id.to_string(), message.clone()));
            }
            let Some(built) = built.filter(|_| error.is_none() && !declared.note.is_incomplete) else {
                vertices.gaps.may_share_more = true;
                vertices.missing.insert(declared.id, MissingVertex::Invalid);
                continue;
            };
            if !declared.edges.is_empty() {
                let message = "edges of an export are dropped: write them where it is collected";
                problems.push(GraphProblem::warning(declared.location, declared.id.to_string(), message));
            }
            if !declared.applies_here {
                vertices.for_other_hosts += 1;
                vertices.missing.entry(declared.id).or_insert(MissingVertex::OtherHost);
                continue;
            }
            // The exported path is on another host, but its source is on this one.
            let sources = ResourceRelations { wants: built.relations.wants, ..ResourceRelations::default() };
            vertices.export_paths.add(&sources);
            vertices.missing.insert(declared.id.clone(), MissingVertex::Exported);
            if !declared.rejections.is_empty() {
                declared.id.name = format!("@@{}", declared.id.name).into();
                let built = rejected::rejected(&declared.rejections, ResourceRelations::default());
                if rejected_exports.iter().all(|(other, _)| other.id != declared.id) {
                    rejected_exports.push((declared, built));
                }
                continue;
            }
            let export = ExportedResource {
                id: declared.id.clone(),
                params,
                sensitive: declared.meta.sensitive,
                location: declared.location,
                site_access: self.site_access.cloned(),
            };
            match exports.get(*numbers.entry(export.id.clone()).or_insert(exports.len())) {
                Some(first) if !first.is_equal_to(&export) => {
                    let keys = differences::differing_params(&first.params, &export.params);
                    problems.push(duplicate_problem(&declared, &problems.place(first.location), &keys));
                }
                Some(_) => {}
                None => exports.push(export),
            }
        }
        rejected_exports
    }

    /// Builds again the resources of a file with a secret, if what the others declare matters to them.
    fn rebuild_private_files(&self, declarations: &mut BuiltDeclarations<'_>, vertices: &mut VertexTable) {
        let numbers = private_files::complete_privacy(declarations);
        for number in &numbers {
            let declared = &mut declarations.declared[*number];
            if declared.note.is_incomplete {
                continue;
            }
            declared.params = self.reread_params(declared);
            if declared.exported_name.is_none() {
                // Problems were reported the first time.
                drop(defaults::set_defaults(declared));
            }
            if let Some(rebuilt) = self.build_or_wait(declared, &mut GraphProblems::default()) {
                declarations.built[*number] = rebuilt;
            }
        }
        vertices.forget_outlines(numbers);
    }

    /// Builds again the resources that purge or fill a directory, now that the paths of all other resources are known.
    /// `unpurged_paths` are paths of exports that cannot be collected now; they are left alone too.
    fn rebuild_directories(
        &self,
        declarations: &mut BuiltDeclarations<'_>,
        unpurged_paths: BTreeSet<PathBuf>,
        vertices: &mut VertexTable,
        problems: &GraphProblems,
    ) {
        if !declarations.iter().any(|(_, built)| built.relations.needs_graph_paths()) {
            return;
        }
        let mut graph_paths = std::mem::take(&mut vertices.export_paths);
        graph_paths.owned.extend(unpurged_paths);
        declarations.iter().for_each(|(_, built)| graph_paths.add(&built.relations));
        let purged = declarations.iter().filter_map(|(_, built)| built.relations.purges.clone());
        graph_paths.waiting_purges = purged.filter(|directory| self.purge_must_wait(directory, vertices)).collect();
        // A resource stays the same if others change their order.
        graph_paths.edited.sort_by(|one, other| one.path.cmp(&other.path));
        let graph_paths = Arc::new(graph_paths);
        let all = declarations.declared.iter_mut().zip(&mut declarations.built);
        for (declared, built) in all.filter(|(_, built)| built.relations.needs_graph_paths()) {
            declared.params = self.reread_params(declared);
            // Problems were reported the first time.
            drop(defaults::set_defaults(declared));
            // Exports of other hosts into this directory are not known yet, so a purge could remove their files.
            if built.relations.purges.as_ref().is_some_and(|directory| graph_paths.waiting_purges.contains(directory)) {
                declared.params.set("purge", ParamValue::Bool(false));
                vertices.exchange.waiting_purges.push(declared.id.clone());
            }
            // Warnings were reported the first time.
            if let (Some(rebuilt), _) = self.build_one(declared, &graph_paths) {
                *built = rebuilt;
            }
        }
        if !vertices.exchange.waiting_purges.is_empty() {
            tracing::trace!(file = problems.file(), "a purge waits until the exports of other hosts are known");
        }
    }

    /// Whether a purge of this directory has to wait because unknown exports or items may belong there.
    fn purge_must_wait(&self, directory: &Path, VertexTable { items, gaps, .. }: &VertexTable) -> bool {
        let overlaps = |pattern: &Path| pattern.starts_with(directory) || directory.starts_with(pattern);
        let is_unknown =
            |item: &&CollectItem| !item.rejections.is_empty() || !self.known_exports.covers(item.kind.as_str());
        gaps.unknown_directories.iter().any(|unknown| overlaps(unknown))
            || items
                .iter()
                .filter(is_unknown)
                .any(|item| item.pattern.as_deref().map_or(item.info.traits.subject == Subject::File, overlaps))
    }

    fn reread_params(&self, declared: &DeclaredResource<'_>) -> Params {
        let node = match &declared.origin {
            ParameterOrigin::Export(params) => return params.clone(),
            ParameterOrigin::File(node) => node,
        };
        let mut params = Params::default();
        for pair in convert::pairs(*node) {
            let field = declared.info.fields.iter().find(|field| field.name == pair.key);
            if let Some(field) = field.filter(|field| field.param_type != ParamType::Ignored)
                && let Ok(Some(value)) = convert::convert(pair.value, field.param_type, &self.options.directory)
            {
                params.set(field.name, value);
            }
        }
        params
    }

    /// Builds a resource of the file, or what takes its place while a value is not there yet.
    fn build_or_wait(
        &self,
        declared: &mut DeclaredResource<'_>,
        problems: &mut GraphProblems,
    ) -> Option<BuiltResource> {
        let may_wait = declared.note.is_from_outside || declared.note.waits_for.is_some();
        let paths = if may_wait { waiting::known_paths(declared) } else { Vec::new() };
        let built = match &declared.note {
            note if note.is_placeholder => None,
            // Its problems may come from the parameters that it lacks.
            note if note.is_incomplete => self.build_one(declared, &NO_PATHS).0,
            _ => self.build_and_report(declared, problems),
        };
        match declared.note.waits_for.clone() {
            Some(reason) => Some(waiting::waiting(declared, built, paths, reason)),
            None => built,
        }
    }

    /// Builds a resource of the file, and reports its problems.
    pub(super) fn build_and_report(
        &self,
        declared: &mut DeclaredResource<'_>,
        problems: &mut GraphProblems,
    ) -> Option<BuiltResource> {
        let (built, build_problems) = self.build_one(declared, &NO_PATHS);
        for problem in build_problems {
            let location = value_location(declared, problem.field);
            let message = match problem.field {
                "" => problem.message,
                field => format!("{field}: {}", problem.message),
            };
            let id = declared.id.to_string();
            let strict = self.options.strict || declared.format == GraphFormat::Second;
            problems.push(match built {
                Some(_) if !(problem.is_mistake && strict) => GraphProblem::warning(location, id, message),
                _ => declared.excuse(GraphProblem::error(location, id, message)),
            });
        }
        built
    }

    /// Builds one resource. Returns warnings if it succeeds, and errors otherwise.
    pub(super) fn build_one(
        &self,
        declared: &mut DeclaredResource<'_>,
        graph_paths: &Arc<GraphPaths>,
    ) -> (Option<BuiltResource>, Vec<ParamProblem>) {
        // Contents may be large, and a file is never unfinished. Only behind a window does its failure outlast a check.
        let needs_digest = !declared.info.traits.writes_contents() || declared.times != AllowedTimes::default();
        if needs_digest || self.options.site.digests_files {
            let digest = declared.params.digest_after_move(self.options.site.later_move.as_ref());
            let digits = u64::from_str_radix(&digest[..16], 16);
            declared.digest = DeclarationDigest(digits.expect("a digest is hexadecimal"));
        }
        let is_first_format = declared.format == GraphFormat::First;
        declared.privacy.secrets = declared.note.secrets.clone().or_else(|| collected_secrets(declared));
        let DeclaredResource {
            id,
            info,
            first_dialect,
            params,
            meta,
            confined_to,
            exported_name,
            rejections,
            privacy,
            ..
        } = declared;
        let context = BuildContext {
            host: self.host,
            kind: Some(*info),
            name: &id.name,
            original_name: exported_name.as_deref().unwrap_or(&id.name),
            original_format: *first_dialect,
            is_first_format,
            sensitive: meta.sensitive,
            privacy,
            site_access: self.site_access,
            wants_absence: params.is("state", "absent"),
            autogroup: meta.autogroup,
            removals: meta.removals,
            graph_paths,
            confined_to: confined_to.as_deref(),
        };
        match (info.build)(params, &context) {
            Ok(built) => {
                let mut built = file_readers::with_reader(built, self.host);
                let warnings = std::mem::take(&mut built.warnings);
                if !rejections.is_empty() {
                    built = rejected::rejected(rejections, built.relations);
                }
                (Some(built), warnings)
            }
            // A required parameter may hide behind a misspelled key.
            Err(errors) if !rejections.is_empty() => {
                (Some(rejected::rejected(rejections, ResourceRelations::default())), errors)
            }
            Err(errors) => (None, errors),
        }
    }
}

/// Gathers the claims of the resources of the file. One that is made from values of other hosts, and contradicts
/// another one, waits for a value that fits.
fn settle_claims(declarations: &mut BuiltDeclarations<'_>, are_needed: bool, problems: &mut GraphProblems) -> Claims {
    let is_local = |declared: &DeclaredResource<'_>| !declared.note.is_from_outside;
    if !are_needed && declarations.declared.iter().all(is_local) {
        return Claims::default();
    }
    let mut claims = Claims::with_links_of(declarations.built.iter().map(|built| &built.relations));
    for (declared, built) in declarations.iter().filter(|(declared, _)| is_local(declared)) {
        claims.add(&declared.id, &built.relations, Claimant::New);
    }
    let all = declarations.declared.iter_mut().zip(&mut declarations.built);
    for (declared, built) in all.filter(|(declared, _)| !is_local(declared)) {
        let Some(why) = claims.contradiction(&built.relations, Claimant::New) else {
            claims.add(&declared.id, &built.relations, Claimant::New);
            continue;
        };
        claims.note_refused(&built.relations);
        let problem = GraphProblem::error(declared.location, declared.id.to_string(), why);
        problems.push(declared.excuse(problem));
        let reason = declared.note.waits_for.clone().expect("an excused resource waits");
        let path = built.relations.owns.take();
        *built = waiting::waiting(declared, None, Vec::new(), reason);
        built.relations.uses.extend(path);
    }
    claims
}

/// An export only tells that it is sensitive, so all of its contents count as a secret.
fn collected_secrets(declared: &DeclaredResource<'_>) -> Option<WrittenSecrets> {
    let writes = declared.info.traits.content_fields.iter().any(|field| declared.params.has(field))
        && !declared.params.is("state", "absent");
    (declared.exported_name.is_some() && declared.meta.sensitive && writes).then(|| WrittenSecrets::new([]))
}

/// `None` for the placeholder of a whole module.
fn known_kind(declared: &DeclaredResource<'_>) -> Option<&'static str> {
    (!declared.note.is_placeholder || declared.info.traits.subject != Subject::Junction).then_some(declared.info.name)
}

/// The paths and names of which only one resource may be the owner.
fn owned_names(built: &BuiltResource) -> impl Iterator<Item = &OsStr> {
    let exclusive_name = built.relations.exclusive_name.as_ref().map(OsStr::new);
    built.relations.owns.iter().map(|path| path.as_os_str()).chain(exclusive_name)
}

/// The earlier resource for the same path or unit. The second format merges them if they differ only in their names.
fn same_owner(
    declared: &DeclaredResource<'_>,
    built: &BuiltResource,
    owners: &HashMap<OsString, usize>,
) -> Option<usize> {
    owned_names(built).filter(|_| declared.format == GraphFormat::Second).find_map(|name| owners.get(name).copied())
}

/// Whether two resources are equal. One that waits for a value is compared when that is there.
fn may_be_equal(
    (first, first_built): (&DeclaredResource<'_>, &BuiltResource),
    (second, second_built): (&DeclaredResource<'_>, &BuiltResource),
) -> bool {
    first.note.waits_for.is_some()
        || second.note.waits_for.is_some()
        || ((&first.meta, &first.times) == (&second.meta, &second.times)
            && first_built.resource.equals(&*second_built.resource))
}

/// A failing resource for a `collect` item that must not be used.
fn rejected_item<'d>(item: &CollectItem) -> Option<BuiltDeclaration<'d>> {
    if item.rejections.is_empty() {
        return None;
    }
    let id = Id::new("collect", &format!("{} at {}", item.kind, item.location));
    let origin = ParameterOrigin::Export(Params::default());
    let mut declared = DeclaredResource::new(id, item.info, origin, item.location, Meta::default());
    declared.rejections.clone_from(&item.rejections);
    Some((declared, rejected::rejected(&item.rejections, ResourceRelations::default())))
}

fn duplicate_problem(declared: &DeclaredResource<'_>, first: &str, keys: &[&str]) -> GraphProblem {
    let colon = if keys.is_empty() { "" } else { ": " };
    let message = format!("is declared twice with different parameters{colon}{}", keys.join(", "));
    let hint = format!("also at {first}");
    GraphProblem::error(declared.location, declared.id.to_string(), message).hint(hint)
}

/// The reason why a resource cannot be exported, if there is one.
fn export_error(declared: &DeclaredResource<'_>) -> Option<String> {
    if declared.info.traits.sharing == Sharing::Never {
        return Some(not_shared(declared.info.name));
    } else if declared.info.traits.subject != Subject::File {
        return None;
    }
    let unsupported =
        |field: &str| declared.params.has(field).then(|| format!("a file with {field} cannot be exported"));
    let ends_with_slash =
        |field: &str| convert::text_parameter(&declared.params, field).is_some_and(|text| text.ends_with('/'));
    let is_directory = ends_with_slash("path") || ends_with_slash("basename") || ends_with_slash("source");
    unsupported("fragments")
        .or_else(|| unsupported("recurse"))
        .or_else(|| is_directory.then(|| "a directory cannot be exported".to_owned()))
}

/// The position of a parameter's value, or of the resource if the parameter is missing.
fn value_location(declared: &DeclaredResource<'_>, field: &str) -> SourceLocation {
    let ParameterOrigin::File(node) = &declared.origin else { return declared.location };
    convert::pairs(*node).find(|pair| pair.key == field).map_or(node.place(), |pair| pair.value.place())
}
