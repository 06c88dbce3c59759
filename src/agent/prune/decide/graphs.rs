//! Which graph of the ledger a run continues, and what it takes over from others.

use super::model::{Completeness, Descriptions, GraphRun, Runner};
use crate::prune::ledger::{ConfirmationReason, Departure, Entry, GraphNumber, GraphRecord, Ledger};

/// Each file that was ever applied would stay otherwise. Those that have changed last are kept.
const UNNAMED_GRAPHS_MAX: usize = 100;

/// Returns whether the host rolls back. If 0.3.0 applied the failed version, this also restores the entries that it saved.
pub(super) fn follow_version(ledger: &mut Ledger, run: &GraphRun) -> bool {
    let Some(version) = run.version.filter(|version| *version != ledger.version) else { return false };
    let is_rollback = version < std::mem::replace(&mut ledger.version, version);
    let own = ledger.graphs.iter().find(|(number, graph)| is_replaced(**number, graph, run)).map(|(number, _)| *number);
    let before = std::mem::take(&mut ledger.before_version);
    let Some(own) = own.filter(|_| is_rollback) else { return is_rollback };
    for mut entry in before {
        // The version may have had another name.
        entry.claims.iter_mut().filter(|it| !ledger.graphs.contains_key(&it.graph)).for_each(|claim| claim.graph = own);
        // A setting that only the version has had may still be in force.
        if let Some(present) = ledger.entries.get(&entry.object.name).filter(|it| it.object.file().is_none()) {
            entry.object.settings.clone_from(&present.object.settings);
        }
        ledger.entries.insert(entry.object.name.clone(), entry);
    }
    true
}

fn is_replaced(number: GraphNumber, graph: &GraphRecord, run: &GraphRun) -> bool {
    run.replaces == Some(number) || (graph.is_service && run.runner == Runner::Service)
}

/// The graph that has the name or path of a run, and whether the run prunes.
fn find(ledger: &Ledger, run: &GraphRun) -> (Option<GraphNumber>, bool) {
    let has_name = |graph: &GraphRecord| graph.prunes && graph.name == run.name;
    // The plan of one file says nothing about the other files of `graph.d`.
    let is_fragment = |of: &GraphRecord| {
        let members = of
            .inputs
            .files
            .keys()
            .filter(|file| file.iter().count() == 1 && file.extension().is_some_and(|it| it == "yaml"));
        run.runner == Runner::Preview && of.path == of.directory && run.path != run.directory && members.count() > 1
    };
    let is_taken = ledger
        .graphs
        .values()
        .any(|it| it.is_service && has_name(it) && (run.runner == Runner::Command || is_fragment(it)));
    let prunes = run.name.is_some() && !is_taken;
    let is_same = |graph: &GraphRecord| if prunes { has_name(graph) } else { !graph.prunes && graph.path == run.path };
    (ledger.graphs.iter().find(|(_, graph)| is_same(graph)).map(|(number, _)| *number), prunes)
}

/// The graph of a run, unless that is new, takes over from another one, or brings another version.
pub(in crate::prune) fn continued_graph(ledger: &Ledger, run: &GraphRun) -> Option<GraphNumber> {
    let own = find(ledger, run).0.filter(|_| run.version.is_none_or(|version| version == ledger.version))?;
    ledger.graphs.iter().all(|(number, graph)| *number == own || !is_replaced(*number, graph, run)).then_some(own)
}

pub(super) fn identify(ledger: &mut Ledger, run: &GraphRun, described: &Descriptions<'_>) -> GraphNumber {
    let (known, prunes) = find(ledger, run);
    let own = known.unwrap_or_else(|| GraphNumber(ledger.graphs.keys().last().map_or(0, |last| last.0 + 1)));
    let is_described = |entry: &Entry| described.contains_key(&*entry.object.name);
    for (number, other) in ledger.graphs.clone().into_iter().filter(|(number, _)| *number != own) {
        // `apply --ssh` puts all sites at one path.
        let is_alike = || {
            let objects = ledger.entries.values().filter(|entry| entry.is_described_by(number));
            objects.clone().filter(|entry| is_described(entry)).count() * 2 > objects.count()
        };
        let is_renamed = known.is_none()
            && other.path == run.path
            && !(other.is_service && run.runner == Runner::Command)
            && (!other.prunes || is_alike());
        if is_renamed || is_replaced(number, &other, run) {
            ledger.graphs.remove(&number);
            for entry in ledger.entries.values_mut().filter(|it| it.claim(number).is_some() && it.claim(own).is_none())
            {
                let stays = entry.is_described_by(number) && is_described(entry);
                let is_recent = entry.departure(number).is_none_or(|it| it.is_recent);
                let departure = Departure {
                    confirmation_reason: Some(ConfirmationReason::NoPruneKey),
                    is_recent,
                    ..Departure::default()
                };
                entry.set_claim(own, (!stays).then_some(departure));
            }
        } else if prunes && known.is_none() && !other.prunes && !other.is_service {
            for entry in
                ledger.entries.values_mut().filter(|entry| entry.is_described_by(number) && is_described(entry))
            {
                entry.drop_claim(number);
                entry.set_claim(own, None);
            }
        }
    }
    let record = ledger
        .graphs
        .entry(own)
        .or_insert_with(|| GraphRecord { inputs: run.inputs.clone(), ..GraphRecord::default() });
    if run.runner == Runner::Preview && record.is_service {
        // The edit will be copied to the place of the service.
        record.inputs.checkout.clone_from(&run.inputs.checkout);
    }
    (record.name, record.prunes) = (run.name.clone(), prunes);
    if run.runner == Runner::Service && !std::mem::replace(&mut record.is_service, true) {
        ledger.graphs.values_mut().for_each(|graph| graph.shortcut = None);
    }
    own
}

/// Makes this run the last one of its graph.
pub(super) fn finish(ledger: &mut Ledger, own: GraphNumber, run: &GraphRun) {
    let size = ledger.entries.values().filter(|entry| entry.claim(own).is_some()).count() + ledger.unloaded_of(own);
    let record = ledger.graphs.entry(own).or_default();
    if std::mem::replace(&mut record.size, size) != size {
        record.recorded_ms = run.now_ms;
    }
    (record.path, record.directory) = (run.path.clone(), run.directory.clone());
    if run.completeness != Completeness::Partial {
        record.is_complete = run.completeness == Completeness::Complete;
    }
    if run.completeness == Completeness::Complete {
        record.inputs = run.inputs.clone();
    } else if record.inputs.options != run.inputs.options {
        // It now has things from runs with two sets of options.
        record.inputs.options.clear();
    }
    let unnamed = ledger.graphs.iter().filter(|(number, graph)| **number != own && !graph.prunes && !graph.is_service);
    if unnamed.clone().count() >= UNNAMED_GRAPHS_MAX
        && let Some((&oldest, _)) = unnamed.min_by_key(|(_, graph)| graph.recorded_ms)
    {
        ledger.graphs.remove(&oldest);
    }
    ledger.tidy();
}
