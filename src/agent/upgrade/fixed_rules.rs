//! Finds the resources that an earlier release has run. The upgrade gate holds what a mended rule of their kinds finds.
//!
//! Such a difference shows only in a check, and maybe much later. So a graph stays covered until it is edited or replaced.

use std::path::{Path, PathBuf};

use mgmt_engine::Graph;
use mgmt_engine::failed_repairs::DeclarationDigest;
use mgmt_host::safety::held_change::{HoldKind, UpgradeCause};
use mgmt_host::safety::inherited::Inheritance;
use mgmt_host::safety::removals::RemovalGuard;
use mgmt_host::system::checksum::short_digest;
use mgmt_site::assemble::GraphSite;
use parking_lot::Mutex;

use super::record::{FileDigests, GraphUpgrade, UpgradeRecord, digests_of, is_unedited};
use crate::service::compiler::CodeCompiler;
use crate::service::index::{HostIndex, KindRules, RuleSet};

/// The numbers of deployed versions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DeployedVersions {
    /// That of the graph. It is on trial if it is not the last good one.
    pub(crate) active: u64,
    /// 0 if there is none.
    pub(crate) last_verified: u64,
}

/// The hold of one run.
#[derive(Debug, Default)]
pub(crate) struct FixedRuleHold {
    /// The state directory, if an earlier release has used it.
    directory: Option<PathBuf>,
    /// The path of the graph and what it has inherited, once the record says that it is not held. That is final.
    ended: Mutex<Option<(String, Inheritance)>>,
}

impl FixedRuleHold {
    pub(crate) fn open(host_directory: &Path) -> Self {
        let record = UpgradeRecord::load(host_directory, RuleSet::Kinds);
        // A run without a valid graph may replace the list that tells of the earlier release.
        Self {
            directory: record.inspect(|record| _ = save(record, host_directory)).map(|_| host_directory.to_owned()),
            ..Self::default()
        }
    }

    /// Notes that this graph is about to run.
    pub(crate) fn note_graph(
        &self,
        site: &GraphSite,
        graph: &Graph,
        versions: Option<DeployedVersions>,
        index: &mut HostIndex,
    ) -> Inheritance {
        let Some(directory) = &self.directory else { return Inheritance::default() };
        let (mut ended, path) = (self.ended.lock(), path_of(site));
        if let Some((_, inheritance)) = ended.as_ref().filter(|(known, _)| *known == path) {
            return inheritance.clone();
        }
        *ended = None;
        let Some(mut record) = UpgradeRecord::load(directory, RuleSet::Kinds) else { return Inheritance::default() };
        let was_held = matches!(record.get(&path), Some(GraphUpgrade::Held(_)));
        let inheritance = decide(&mut record, site, graph, versions);
        if was_held && inheritance.held.is_empty() {
            withdraw_all(&RemovalGuard::in_directory(directory));
        }
        if !save(&record, directory) {
            // The list of resources then tells the next run of the upgrade.
            index.kind_rules = record.kind_rules();
        } else if record.get(&path) == Some(&GraphUpgrade::Ended) {
            *ended = Some((path, inheritance.clone()));
        }
        inheritance
    }
}

/// What a run of this graph would inherit. It writes nothing.
pub fn planned_inheritance(host_directory: &Path, site: &GraphSite, graph: &Graph) -> Inheritance {
    let record = UpgradeRecord::load(host_directory, RuleSet::Kinds);
    record.map(|mut record| decide(&mut record, site, graph, None)).unwrap_or_default()
}

fn path_of(site: &GraphSite) -> String {
    site.path().map(Path::to_string_lossy).unwrap_or_default().into_owned()
}

/// Each compilation gives a catalog another serial number, so only its declarations tell of an edit.
fn digests(site: &GraphSite, graph: &Graph) -> FileDigests {
    let is_catalog = |path: &&Path| path.parent().is_some_and(|directory| CodeCompiler::file_in(directory) == *path);
    let Some(catalog) = site.path().filter(is_catalog) else { return digests_of(site) };
    let lines = graph.vertices().iter().map(|vertex| format!("{} {}", vertex.id, vertex.declaration.0));
    [(catalog.to_owned(), short_digest(lines.collect::<Vec<_>>().join("\n")))].into()
}

fn decide(
    record: &mut UpgradeRecord,
    site: &GraphSite,
    graph: &Graph,
    versions: Option<DeployedVersions>,
) -> Inheritance {
    let (path, mut files) = (path_of(site), digests(site, graph));
    let new_version =
        versions.filter(|versions| *record.version.get_or_insert(versions.last_verified) != versions.active);
    let is_held = match record.get(&path).cloned() {
        _ if new_version.is_some() => false,
        Some(GraphUpgrade::Ended) => false,
        Some(GraphUpgrade::Held(known)) => {
            let is_same = is_unedited(&known, &files);
            files.extend(known);
            is_same
        }
        None => {
            if record.is_newer_than(&files) {
                record.managed.extend(graph.vertices().iter().map(|vertex| vertex.id.to_string()));
            }
            // Its resources may all be collected later.
            graph.vertices().is_empty() || record.may_have_run(graph, &files)
        }
    };
    let mut inheritance = Inheritance { kind_rules: record.kind_rules().0, ..Inheritance::default() };
    // Later releases already record which declarations they have run.
    let lacks_records = record.kind_rules() == KindRules::EARLIEST;
    if is_held {
        record.set(&path, GraphUpgrade::Held(files), graph);
        let vertices = graph.vertices().iter().map(|vertex| (vertex.id.to_string(), vertex));
        for (id, vertex) in vertices.filter(|(id, _)| record.managed.contains(id)) {
            if lacks_records && vertex.declaration != DeclarationDigest::default() && !vertex.is_stand_in() {
                record.declarations.entry(id.clone()).or_insert(vertex.declaration.0);
            }
            inheritance.held.insert(id);
        }
    } else if new_version.is_none_or(|versions| record.version != Some(versions.last_verified)) {
        // A trial ends nothing, because the host may go back to the version that is held.
        record.set(&path, GraphUpgrade::Ended, graph);
    }
    inheritance.declarations = record.declarations.clone().into();
    inheritance
}

fn save(record: &UpgradeRecord, directory: &Path) -> bool {
    let saved = UpgradeRecord::file(directory, RuleSet::Kinds).save_if_changed(record);
    saved.inspect_err(|error| tracing::warn!("cannot record the upgrade: {error}")).is_ok()
}

/// The next check of a resource that is still held writes its record again.
fn withdraw_all(guard: &RemovalGuard) {
    match guard.held() {
        Ok(all) => {
            for held in all.iter().filter(|held| held.kind == HoldKind::Upgrade(UpgradeCause::FixedRule)) {
                guard.withdraw(&held.name());
            }
        }
        Err(error) => tracing::warn!("cannot read which resources are held after the upgrade: {error}"),
    }
}
