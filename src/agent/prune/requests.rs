//! What `mgmt prune` does to the ledger. It only notes consent: a run makes the removals.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use mgmt_base::failure::Failure;
use mgmt_base::time::unix_ms;
use mgmt_engine::Graph;
use mgmt_host::HostServices;
use mgmt_host::system::files::FileStamp;
use mgmt_host::system::paths::{RealPaths, glob, normalize_path};
use mgmt_resources::objects::{Evidence, ObjectRole, Presence};
use serde::{Deserialize, Serialize};

use super::advice::Advisor;
use super::decide::{HostView, KeepReason, Remnant, Verdict, departed, judge};
use super::host_view::LocalView;
use super::ledger::{Confirmation, GraphNumber, Ledger};
use super::ledger_file::LedgerFile;
use super::probes::{ProbeAnswers, Probes, SiteKinds};
use super::report::{RemnantList, RemnantRecord};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PruneRequest {
    /// Resources and things, with wildcards. Without any, all remnants are meant.
    pub patterns: Vec<String>,
    pub step: PruneStep,
    /// The things that the operator has seen. One that has left since then is not meant.
    pub shown: Option<Vec<String>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PruneStep {
    /// Change nothing.
    List,
    Prune,
    /// Forget them.
    Keep,
}

impl PruneRequest {
    /// No pattern matches the text of a private file, which could otherwise be guessed letter by letter.
    fn confirmation_of(&self, remnant: &Remnant) -> Option<Confirmation> {
        let entry = &remnant.entry;
        let (resource, object) = (entry.resource.0.to_string(), &entry.object);
        let own_names = [remnant.shown_name(), entry.name_without_text()];
        let by = |pattern: &String| {
            let path =
                pattern.starts_with('/').then(|| RealPaths::default().of_entry(&normalize_path(Path::new(pattern))));
            if *pattern == resource
                || own_names.contains(pattern)
                || (path.is_some() && path.as_deref() == object.path())
            {
                return Some(Confirmation::ExactName);
            }
            let is_below = path.zip(object.file()).is_some_and(|(top, file)| file.starts_with(top));
            let mut names = [&*resource, &entry.resource.0.name, &own_names[0]].into_iter();
            (is_below || names.any(|name| glob::matches(pattern, name))).then_some(Confirmation::Pattern)
        };
        let confirmation = if self.patterns.is_empty() {
            Some(Confirmation::Pattern)
        } else {
            self.patterns.iter().filter_map(by).max()
        };
        confirmation.filter(|_| self.shown.as_ref().is_none_or(|shown| shown.iter().any(|it| own_names.contains(it))))
    }

    /// The consent to each entry that is meant and has left one of these graphs.
    fn consents(&self, ledger: &Ledger, graphs: &[GraphNumber], host: &dyn HostView) -> BTreeMap<String, Confirmation> {
        let departed = departed(ledger, graphs, host);
        departed.iter().filter_map(|it| Some((it.name().to_owned(), self.confirmation_of(it)?))).collect()
    }

    /// The remnants that are meant, with the verdicts that they have after the consent.
    fn preview(&self, mut ledger: Ledger, graphs: &[GraphNumber], host: &dyn HostView) -> Vec<Remnant> {
        for (name, confirmation) in self.consents(&ledger, graphs, host) {
            let Some(entry) = ledger.entries.get_mut(&name) else { continue };
            entry
                .claims
                .iter_mut()
                .filter(|it| graphs.contains(&it.graph))
                .flat_map(|it| &mut it.left)
                .for_each(|it| it.confirmation = it.confirmation.max(Some(confirmation)));
            let object = &mut entry.object;
            // The consent is to the file as it is now.
            if let Some(path) =
                object.path().filter(|_| confirmation == Confirmation::ExactName && object.role == ObjectRole::Wanted)
                && object.evidence != Evidence::Directory
                && host.presence(object) != Presence::Unreadable
                && path.symlink_metadata().is_ok_and(|file| !file.is_dir())
            {
                object.evidence = Evidence::Stamp(FileStamp::of(path));
            } else if let (Evidence::Job(marker, files, _), Confirmation::ExactName) = (&object.evidence, confirmation)
            {
                object.evidence = Evidence::Marker(marker.clone(), files.clone());
            }
        }
        let remnants = graphs.iter().flat_map(|graph| judge(&ledger, *graph, unix_ms(), host));
        remnants.filter(|remnant| self.confirmation_of(remnant).is_some()).collect()
    }

    /// Asks the scripts of the remnants that are meant.
    fn probe(&self, ledger: &Ledger, graphs: &[GraphNumber], host: &Arc<HostServices>) -> ProbeAnswers {
        let consents = self.consents(ledger, graphs, &LocalView::new(host, &Graph::default(), &[]));
        let ask = |graph: &GraphNumber| {
            let meant = consents.keys().map(|name| &ledger.entries[name]).filter(|it| it.departure(*graph).is_some());
            Probes::new(meant, (&ledger.graphs[graph].directory, SiteKinds::Untrusted), host).ask()
        };
        graphs.iter().flat_map(ask).collect()
    }

    fn note(&self, ledger: &mut Ledger, remnant: &Remnant) {
        let Some(entry) = ledger.entries.get_mut(remnant.name()) else { return };
        match self.step {
            PruneStep::Prune if remnant.verdict == Verdict::Prune => entry.clone_from(&remnant.entry),
            PruneStep::Keep if entry.is_described_by(remnant.graph) => entry.dropped.clear(),
            // Its entry knows how it is refreshed.
            PruneStep::Keep
                if matches!(
                    (&entry.object.evidence, &remnant.verdict),
                    (Evidence::Unit(_), Verdict::Keep(_) | Verdict::Silent)
                ) =>
            {
                entry.object.role = ObjectRole::Implied;
            }
            PruneStep::Keep => entry.drop_claim(remnant.graph),
            PruneStep::List | PruneStep::Prune => {}
        }
    }

    fn is_exact_for(&self, remnant: &Remnant) -> bool {
        self.confirmation_of(remnant) == Some(Confirmation::ExactName)
    }

    /// Accepting access ends its warning, so it takes the exact name, as revoking it does.
    fn needs_exact_name(&self, remnant: &Remnant, host: &Arc<HostServices>) -> bool {
        !self.is_exact_for(remnant) && remnant.grants_access(host)
    }

    /// Forgets the remnants that stay only for those which are kept. The next run would prune them otherwise.
    fn keep_needs(&self, ledger: &mut Ledger, graphs: &[GraphNumber], kept: &[Remnant], view: &LocalView<'_>) {
        let mut others: Vec<_> = graphs.iter().flat_map(|graph| judge(ledger, *graph, unix_ms(), view)).collect();
        let mut unvisited: Vec<_> =
            kept.iter().map(|it| (it.entry.name_without_text(), self.is_exact_for(it))).collect();
        while let Some((name, is_exact)) = unvisited.pop() {
            let is_needed = |it: &mut Remnant| {
                matches!(&it.verdict, Verdict::Keep(KeepReason::Together(by) | KeepReason::Linked(by)) if *by == name)
                    && (is_exact || !it.grants_access(view.host))
            };
            for needed in others.extract_if(.., is_needed) {
                ledger.entries.entry(needed.name().to_owned()).and_modify(|entry| entry.drop_claim(needed.graph));
                unvisited.push((needed.entry.name_without_text(), is_exact));
            }
        }
    }

    /// Returns the remnants that are meant, of one graph or of all. Those that consent removes are `pruning`.
    ///
    /// # Errors
    /// The ledger cannot be read or written.
    pub fn enter(
        &self,
        file: &LedgerFile,
        only: Option<GraphNumber>,
        host: &Arc<HostServices>,
    ) -> Result<Vec<RemnantRecord>, Failure> {
        let no_graph = Graph::default();
        let meant_graphs = |ledger: &Ledger| {
            Vec::from_iter(ledger.graphs.keys().copied().filter(|it| only.is_none_or(|only| only == *it)))
        };
        // The ledger is not locked while scripts run.
        let mut unlocked = file.load()?;
        let answers = self.probe(&unlocked, &meant_graphs(&unlocked), host);
        let work = |ledger: &mut Ledger| {
            // An earlier release has stored no ordinals.
            ledger.number_parts();
            let graphs = meant_graphs(ledger);
            let mut remnants = self.preview(ledger.clone(), &graphs, &LocalView::new(host, &no_graph, &[]));
            remnants.retain_mut(|remnant| apply_answer(remnant, &answers));
            if self.step == PruneStep::Keep {
                remnants.retain(|remnant| !self.needs_exact_name(remnant, host));
                self.keep_needs(ledger, &graphs, &remnants, &LocalView::new(host, &no_graph, &[]));
            }
            remnants.iter().for_each(|remnant| self.note(ledger, remnant));
            let advisor = Advisor::new(host, remnants.iter());
            let record = |it: &Remnant| {
                let needs_exact_name = self.needs_exact_name(it, host);
                Some(RemnantRecord { needs_exact_name, ..RemnantRecord::new(it, &advisor)? })
            };
            RemnantList::of_records(remnants.iter().filter_map(record).collect()).records
        };
        if self.step == PruneStep::List { Ok(work(&mut unlocked)) } else { file.change(work) }
    }
}

/// Returns whether the remnant still exists. A script may refuse to end an access, such as the last rule for SSH.
fn apply_answer(remnant: &mut Remnant, answers: &ProbeAnswers) -> bool {
    match answers.get(remnant.name()).filter(|_| remnant.has_left()) {
        Some(Ok(is_present)) => return *is_present,
        Some(Err(why)) if remnant.entry.object.grants_access && remnant.verdict == Verdict::Prune => {
            remnant.verdict = Verdict::Keep(KeepReason::NoRemoval(why.clone()));
        }
        _ => {}
    }
    true
}

/// How far an agent has come with the removals of its graph.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PruneProgress {
    pub graph: Option<GraphNumber>,
    /// Each removal that has not succeeded, with the reason.
    pub problems: Vec<String>,
}
