//! All sets of exports that hosts have published, and the rules for other hosts. A host uses only complete sets, never
//! an older one after a newer one. It removes a file only if the exporter has withdrawn it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

use mgmt_site::assemble::KnownExports;
use mgmt_store::{Key, ValueBytes};

use crate::checks::{RuleResult, Violation, violated};
use crate::run_record::RunRecord;

/// All exports of a host at one time, as the store has them.
pub(crate) type PublishedSet = BTreeMap<Key, ValueBytes>;
/// For each exporter, the position of the set that a host uses, among all sets of that exporter.
pub(crate) type UsedSets = BTreeMap<usize, usize>;

/// The sets that each host wanted to publish, with the edition that their contents name.
pub(crate) struct ExportLedger {
    book: RunRecord,
    sets: Mutex<BTreeMap<usize, Vec<(u64, PublishedSet)>>>,
    /// Hosts whose cache was restored from an old image, which they cannot detect.
    set_restored_cache: Mutex<BTreeSet<usize>>,
}

impl ExportLedger {
    pub(crate) fn new(book: RunRecord) -> Self {
        Self { book, sets: Mutex::default(), set_restored_cache: Mutex::default() }
    }

    fn sets(&self) -> MutexGuard<'_, BTreeMap<usize, Vec<(u64, PublishedSet)>>> {
        self.sets.lock().expect("held for a moment only")
    }

    /// Virtual time, in nanoseconds.
    pub(crate) fn now(&self) -> u64 {
        self.book.trace().now()
    }

    pub(crate) fn say(&self, host: usize, what: impl std::fmt::Display) {
        self.book.trace().line(Some(host), what);
    }

    pub(crate) fn broke(&self, violation: Violation) {
        self.book.report_violation(violation);
    }

    /// Records that a host wants to publish this set.
    pub(crate) fn record_set(&self, host: usize, number: u64, set: &PublishedSet) {
        let mut sets = self.sets();
        // Before its first set, a host exports nothing.
        let known = sets.entry(host).or_insert_with(|| vec![(0, PublishedSet::new())]);
        if known.last().is_none_or(|(last, _)| *last < number) {
            known.push((number, set.clone()));
        }
    }

    /// Checks the exports that a host uses: for each exporter one of its sets, and none before the last used one.
    pub(crate) fn check_used(&self, here: usize, floors: &mut UsedSets, known: &KnownExports) -> RuleResult {
        let mut seen: BTreeMap<usize, PublishedSet> = BTreeMap::new();
        for (key, value) in known.view.entries() {
            if let Some(host) = key.host().and_then(number_of) {
                seen.entry(host).or_default().insert(key.clone(), value.clone());
            }
        }
        for (host, sets) in self.sets().iter().filter(|(host, _)| **host != here) {
            let got = seen.remove(host).unwrap_or_default();
            let floor = floors.get(host).copied().unwrap_or_default();
            let place = (floor..sets.len()).find(|place| sets[*place].1 == got);
            let Some(place) = place else {
                let what = format!("h{here} of h{host}, of which it has seen {}: {}", sets[floor].0, words(&got));
                return match sets[..floor].iter().any(|(_, set)| *set == got) {
                    true => violated("known exports never go back", what),
                    false => violated("sets of exports are complete", what),
                };
            };
            floors.insert(*host, place);
        }
        match seen.keys().find(|host| **host != here) {
            None => Ok(()),
            Some(host) => violated("sets of exports are complete", format!("h{here} sees h{host}, which wants none")),
        }
    }

    /// An old cache was restored on a host, or the host has read the store since then.
    pub(crate) fn misled(&self, host: usize, misled: bool) {
        let mut all = self.set_restored_cache.lock().expect("held for a moment only");
        if misled {
            all.insert(host);
        } else {
            all.remove(&host);
        }
    }

    /// Checks the removal of a file that a host's graph does not have.
    pub(crate) fn check_removal(&self, here: usize, path: &Path, content: &str) {
        self.say(here, format_args!("removes {}: {content:?}", path.display()));
        let Some((host, name)) = path.file_name().and_then(|name| name.to_str()).and_then(exported) else { return };
        let number: u64 = content.rsplit(' ').next().and_then(|number| number.parse().ok()).unwrap_or_default();
        let key = format!("x/h{host}/file/{name}");
        let sets = self.sets();
        let lacks = |set: &PublishedSet| !set.keys().any(|known| known.as_str() == key);
        let withdrawn = sets.get(&host).is_some_and(|sets| sets.iter().any(|(at, set)| *at > number && lacks(set)));
        drop(sets);
        let misled = self.set_restored_cache.lock().expect("held for a moment only").contains(&here);
        if !withdrawn && !misled {
            let what = format!("h{here} removes {} with {content:?}, and h{host} exports it", path.display());
            self.broke(Violation { rule: "only withdrawn files are removed", evidence: what });
        }
    }

    /// Whether a host has ever wanted to publish this set.
    pub(crate) fn is_a_set(&self, host: usize, set: &PublishedSet) -> bool {
        self.sets().get(&host).is_some_and(|sets| sets.iter().any(|(_, known)| known == set))
    }
}

/// The number of a host with this name. Clients have none.
pub(crate) fn number_of(name: &str) -> Option<usize> {
    name.strip_prefix('h')?.parse().ok()
}

/// The exporter of a collected file, and the name of the export.
fn exported(file: &str) -> Option<(usize, &str)> {
    let (host, name) = file.split_once('-')?;
    Some((number_of(host)?, name))
}

fn words(set: &PublishedSet) -> String {
    let words = set.iter().map(|(key, value)| format!("{key} {}", String::from_utf8_lossy(value)));
    words.collect::<Vec<_>>().join("; ")
}
