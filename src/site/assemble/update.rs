//! Brings an assembled graph up to date at the cost of what has changed.
//!
//! The readers of a changed value, edited declarations and changed exports are built again, each alone. If all keep their
//! [outlines](outline), and their new contents contradict nothing, they take the places of their earlier versions. The
//! result then equals a new assembly, as far as the host is still the same: of that, only links are looked at.

use std::fmt;
use std::sync::Arc;

use mgmt_base::diagnostic::GraphProblems;
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_engine::graph::{Graph, Vertex};
use mgmt_engine::id::Id;
use mgmt_host::HostServices;
use mgmt_resources::KindInfo;
use mgmt_resources::kind::{BuiltResource, ResourceRelations};
use mgmt_store::Key;

use crate::assemble::builder::VertexBuilder;
use crate::assemble::claims::Claims;
use crate::assemble::collect::CollectItem;
use crate::assemble::collect_exports::{ExportCandidate, ExportSource};
use crate::assemble::expand::{ChangedInputs, ExpansionTrail, GraphSite};
use crate::assemble::kinds::{FoundKinds, KindTable};
use crate::assemble::model::{DeclaredResource, GraphFormat, VertexTable};
use crate::assemble::options::AssembleOptions;
use crate::assemble::resources::ResourceReader;
use crate::assemble::vertices::{outline, timetable};
use crate::known_exports::KnownExports;

/// Each changed part of a file is looked up among the others. Beyond this, a whole assembly costs less.
const CHANGED_MAX: usize = 1_000;

/// What an assembly leaves for the updates of its graph. A refused update uses it up.
#[derive(Default)]
pub struct GraphUpdater {
    pub(super) known: KnownExports,
    pub(super) items: Vec<CollectItem>,
    pub(super) claims: Claims,
    /// By vertex number. One without an outline cannot change alone.
    pub(super) outlines: Vec<Option<u64>>,
    pub(super) trail: Option<ExpansionTrail>,
    pub(super) kinds: FoundKinds,
}

/// A graph, with what it was assembled from.
#[derive(Clone, Copy)]
pub struct UpdateTarget<'a> {
    pub graph: &'a Graph,
    pub options: &'a AssembleOptions,
    pub kinds: &'a [&'static KindInfo],
    pub host: &'a Arc<HostServices>,
}

/// The changes of a graph whose ids, edges, exports and warnings stay.
pub struct GraphUpdate {
    /// In the order of their numbers.
    pub changed: Vec<ChangedVertex>,
    /// The number of resources that were built, also those that have turned out equal.
    pub built: usize,
    pub rendered_templates: usize,
    /// For the next update.
    pub updater: GraphUpdater,
}

#[derive(Debug)]
pub struct ChangedVertex {
    pub number: usize,
    pub vertex: Vertex,
    pub relations: ResourceRelations,
    pub is_collected: bool,
}

impl fmt::Debug for GraphUpdater {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("GraphUpdater").field(&self.items).finish()
    }
}

impl GraphUpdater {
    pub(super) fn new(vertices: &mut VertexTable, builder: &VertexBuilder<'_>) -> Self {
        // The engine of a partial run has other numbers.
        let outlines = if builder.options.is_partial() { Vec::new() } else { std::mem::take(&mut vertices.outlines) };
        let (items, claims) = (std::mem::take(&mut vertices.items), std::mem::take(&mut vertices.claims));
        Self { known: builder.known_exports.clone(), items, claims, outlines, ..Self::default() }
    }

    /// Follows what other hosts share. `None` if the graph has to be assembled again.
    #[must_use]
    pub fn follow_mesh(
        mut self,
        site: &mut GraphSite,
        now: &KnownExports,
        to: UpdateTarget<'_>,
    ) -> Option<GraphUpdate> {
        let KnownExports { mesh, view, earlier, unconfirmed, may_be_old, gone } =
            std::mem::replace(&mut self.known, now.clone());
        if (mesh, view.kinds(), &earlier) != (now.mesh, now.view.kinds(), &now.earlier)
            || (unconfirmed, may_be_old, &gone) != (now.unconfirmed, now.may_be_old, &now.gone)
        {
            return None;
        }
        let (mut update, mut has_other_keys) = (GraphUpdate::new(self), false);
        for key in view.differing_keys(&now.view) {
            match key.export() {
                Some(_) => update.build_export(key, now, to)?,
                None => has_other_keys = true,
            }
        }
        if has_other_keys {
            update.build_readers(site, ChangedInputs::Mesh, to)?;
        }
        Some(update)
    }

    /// Follows the facts and files of the host, and the edits in a site that was [reopened](GraphSite::reopen). `None` if
    /// the graph has to be assembled again.
    #[must_use]
    pub fn follow_files(self, site: &mut GraphSite, to: UpdateTarget<'_>) -> Option<GraphUpdate> {
        self.claims.has_same_paths().then_some(())?;
        let mut update = GraphUpdate::new(Self { kinds: FoundKinds::default(), ..self });
        update.build_readers(site, ChangedInputs::Files, to)?;
        Some(update)
    }
}

impl GraphUpdate {
    const fn new(updater: GraphUpdater) -> Self {
        Self { changed: Vec::new(), built: 0, rendered_templates: 0, updater }
    }

    fn build_export(&mut self, key: &Key, known_exports: &KnownExports, to: UpdateTarget<'_>) -> Option<()> {
        let ((kind, name), host) = key.export().zip(key.host())?;
        // The file of this host counts, not what it has published.
        if host == to.options.hostname {
            return Some(());
        }
        let id = &Id::new(kind, name);
        let builder = VertexBuilder { options: to.options, known_exports, host: to.host, site_access: None };
        let build = |(index, item): (usize, &std::borrow::Cow<'_, CollectItem>)| {
            let source = ExportSource::StoredRecord(known_exports.view.get(key)?);
            ExportCandidate { host, id, source }.build(&builder, item, index > 0).ok()
        };
        let items = CollectItem::all_for(&self.updater.items, id, host);
        for export in items.iter().enumerate().map(build).collect::<Option<Vec<_>>>()? {
            self.replace(export.declared, export.built, &export.dropped_parameters, to)?;
        }
        self.changed.retain(|_| !mutant::is(Mutant::ChangedExportIgnored));
        Some(())
    }

    /// This comes last, because the site remembers its result.
    fn build_readers(&mut self, site: &mut GraphSite, inputs: ChangedInputs, to: UpdateTarget<'_>) -> Option<()> {
        let (found, known_exports) = (std::mem::take(&mut self.updater.kinds), &self.updater.known.clone());
        let (kinds, trail) = (KindTable { built_in: to.kinds, found: &found }, self.updater.trail.take()?);
        let changes = site.expand_changes((to.options, to.host), known_exports, kinds, (trail, inputs))?;
        let (strict, mut problems) = (AssembleOptions { strict: true, ..to.options.clone() }, GraphProblems::default());
        let mut reader = ResourceReader::new(&strict, kinds, &changes.expansion.notes);
        reader.format = GraphFormat::Second;
        reader.read_kinds(changes.document.root().get("resources")?, false, true, &mut problems);
        (reader.invalid.is_empty() && reader.exported.is_empty()).then_some(())?;
        let site_access = Some(site.access(to.options));
        let builder = VertexBuilder { options: to.options, known_exports, host: to.host, site_access };
        for mut declared in reader.declared {
            let built = builder.build_and_report(&mut declared, &mut problems)?;
            self.replace(declared, built, &[], to)?;
        }
        (!problems.has_errors_or_warnings()).then_some(())?;
        self.rendered_templates = changes.expansion.rendered_templates;
        (self.updater.trail, self.updater.kinds) = (Some(site.remember_changes(changes)), found);
        Some(())
    }

    /// Puts a resource in the place of its earlier version, if nothing else in the graph depends on the difference.
    fn replace(
        &mut self,
        declared: DeclaredResource<'_>,
        built: BuiltResource,
        dropped_parameters: &[String],
        to: UpdateTarget<'_>,
    ) -> Option<()> {
        let (number, outline) = (to.graph.number(&declared.id)?, outline::of(&declared, &built, dropped_parameters)?);
        let DeclaredResource { id, info, mut meta, times, digest, exported_name, .. } = declared;
        let (old, is_collected) = (&to.graph.vertices()[number], exported_name.is_some());
        // An export gets it from the file that collects it.
        meta.noop |= is_collected && old.meta.noop;
        let gate = timetable::gate(times, &id, &mut meta, to.host);
        self.built += 1;
        let fits = self.built <= CHANGED_MAX
            && (self.built > 1 || self.updater.claims.has_same_links())
            && self.updater.outlines.get(number) == Some(&Some(outline))
            && (&meta, built.resource.traits()) == (&old.meta, old.resource.traits())
            && old.gates.declared().eq(gate.as_ref().and_then(|gate| gate.declared()))
            && self.updater.claims.change_contents(&id, &built.relations);
        if built.resource.equals(&*old.resource) {
            return (fits && digest == old.declaration).then_some(());
        }
        let vertex = Vertex { resource: built.resource, declaration: digest, ..old.clone() };
        let relations = ResourceRelations { traits: &info.traits, ..built.relations };
        let position = self.changed.partition_point(|other| other.number < number);
        fits.then(|| self.changed.insert(position, ChangedVertex { number, vertex, relations, is_collected }))
    }
}
