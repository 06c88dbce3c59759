//! The actions that read the history: `mgmt events --since` and `mgmt who`.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

use mgmt_base::control::status::PauseStatus;
use mgmt_base::failure::Failure;
use mgmt_base::json::{json_size, keep_within};
use mgmt_host::system::paths::RealPaths;
use mgmt_mesh::messages::printable;
use mgmt_resources::objects::is_default;
use serde::{Deserialize, Serialize};

use super::host::ActionHost;
use crate::service::history::entry::HistoryEntry;
use crate::service::history::files::HistoryFiles;
use crate::service::index::{HostIndex, IndexedResource, StoredId};
use crate::service::pauses::{HostPause, PauseFile};
use crate::service::selector::ResourceSelector;

const LAST_CHANGES_SHOWN: usize = 10;

/// A choice of lines of the history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HistoryQuery {
    pub target: ResourceSelector,
    /// In the format of [`HistoryEntry::time`].
    pub since: Option<String>,
    /// Only lines with a lower number, for the next page.
    pub before: Option<u64>,
    /// Only this many, the latest.
    pub last: Option<usize>,
}

/// The latest lines of a query that fit into an answer.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryPage {
    /// The oldest first.
    pub entries: VecDeque<HistoryEntry>,
    /// The number of earlier lines of the query, for which there was no room.
    pub omitted: u64,
    /// The number of lines that cannot be read.
    pub damaged: u64,
}

impl HistoryQuery {
    /// Passes each line to `visit`, whatever `last` says. Returns the number of damaged lines.
    pub fn for_each(
        &self,
        directory: &Path,
        index: &HostIndex,
        mut visit: impl FnMut(HistoryEntry) -> Result<(), Failure>,
    ) -> Result<u64, Failure> {
        let selected = self.target.select(index);
        let paths = selected.iter().flat_map(|resource| &resource.paths).map(|path| path.display().to_string());
        let names: BTreeSet<_> = selected.iter().map(|resource| resource.id.0.to_string()).chain(paths).collect();
        let mut real = RealPaths::default();
        let mut damaged = 0;
        HistoryFiles::open(directory)?.for_each_line(|_, _, line| {
            let Ok(entry) = serde_json::from_slice::<HistoryEntry>(line).inspect_err(|_| damaged += 1) else {
                return Ok(());
            };
            let resource = entry.resource.as_deref().unwrap_or("");
            let paths = entry.paths.as_deref().unwrap_or(&[]);
            // Lines that were missed may have been about any resource.
            let is_chosen = Some(&entry.time) >= self.since.as_ref()
                && self.before.is_none_or(|before| entry.seq < before)
                && (entry.missed.is_some()
                    || names.contains(resource)
                    || self.target.names(resource, paths, &mut real));
            if is_chosen { visit(entry) } else { Ok(()) }
        })?;
        Ok(damaged)
    }

    pub fn page(&self, host: &impl ActionHost) -> Result<HistoryPage, Failure> {
        self.page_within(host.directory(), &*host.index()?, host.list_bytes_max())
    }

    fn page_within(&self, directory: &Path, index: &HostIndex, bytes_max: usize) -> Result<HistoryPage, Failure> {
        // No line is shorter, so more than this many never fit.
        const LINE_BYTES_MIN: usize = 32;
        let wanted = self.last.unwrap_or(usize::MAX);
        let kept_max = wanted.min(bytes_max / LINE_BYTES_MIN);
        let mut latest = VecDeque::new();
        let mut count = 0;
        let damaged = self.for_each(directory, index, |entry| {
            count += 1;
            latest.push_front(entry);
            latest.truncate(kept_max);
            Ok(())
        })?;
        let mut latest: Vec<_> = latest.into_iter().map(|entry| shortened_to(entry, bytes_max)).collect();
        keep_within(&mut latest, bytes_max);
        let omitted = (wanted.min(count) - latest.len()) as u64;
        Ok(HistoryPage { entries: latest.into_iter().rev().collect(), omitted, damaged })
    }
}

/// A line that is longer than a page would hide all earlier ones.
fn shortened_to(mut entry: HistoryEntry, bytes_max: usize) -> HistoryEntry {
    if json_size(&entry) >= bytes_max {
        entry.paths = None;
        let limit = |text: &mut String| *text = printable(text);
        let texts = [&mut entry.resource, &mut entry.at, &mut entry.after, &mut entry.by, &mut entry.text];
        texts.into_iter().flatten().for_each(limit);
        entry.before.iter_mut().for_each(|drift| drift.shorten(limit));
    }
    entry
}

/// Also what `who --json` prints.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WhoAnswer {
    pub resources: Vec<DeclaredResource>,
    pub pauses: Vec<PauseStatus>,
    pub changes: VecDeque<HistoryEntry>,
    /// The number of resources, pauses and changes for which the answer has no room.
    #[serde(skip_serializing_if = "is_default")]
    pub omitted: u64,
    /// As [`HistoryPage::damaged`].
    #[serde(skip_serializing_if = "is_default")]
    pub damaged: u64,
    /// Why changes have no origin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origins_limitation: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DeclaredResource {
    pub resource: StoredId,
    pub at: Box<str>,
    pub paths: Box<[PathBuf]>,
}

impl WhoAnswer {
    /// Whether the host knows nothing about the target.
    pub fn is_empty(&self) -> bool {
        self.resources.is_empty() && self.changes.is_empty() && self.omitted == 0
    }

    /// The answer for people, not escaped.
    pub fn lines(&self, target: &ResourceSelector) -> Vec<String> {
        let declared = |it: &DeclaredResource| format!("{}, declared at {}", it.resource.0, it.at);
        let mut lines: Vec<_> = self.resources.iter().map(declared).collect();
        if lines.is_empty() {
            lines.push(format!("no resource manages {target} now"));
        }
        lines.extend(self.pauses.iter().map(|pause| format!("{}: {}", pause.target, pause.text)));
        lines.push(if self.changes.is_empty() { "no changes in the history" } else { "last changes:" }.to_owned());
        lines.extend(self.changes.iter().map(|entry| format!("  {entry}")));
        if self.omitted > 0 {
            lines.push(format!("{} more did not fit in the response: specify a single resource", self.omitted));
        }
        lines.extend(self.origins_limitation.clone());
        lines
    }
}

pub fn who(host: &impl ActionHost, target: &ResourceSelector) -> Result<WhoAnswer, Failure> {
    let index = &*host.index()?;
    let room = host.list_bytes_max();
    let query = HistoryQuery { target: target.clone(), since: None, before: None, last: Some(LAST_CHANGES_SHOWN) };
    let HistoryPage { entries: changes, omitted, damaged } = query.page_within(host.directory(), index, room / 2)?;
    let selected = target.select(index);
    let ids: BTreeSet<_> = selected.iter().map(|resource| &resource.id).collect();
    let covers = |pause: &&HostPause| {
        pause.target == *target || pause.covered(index).iter().any(|resource| ids.contains(&resource.id))
    };
    let in_force = PauseFile::in_directory(host.directory()).in_force()?;
    let mut pauses = in_force.iter().filter(covers).map(HostPause::status).collect();
    let declared = |it: &&IndexedResource| DeclaredResource {
        resource: it.id.clone(),
        at: it.at.clone(),
        paths: it.paths.clone(),
    };
    let mut resources = selected.iter().map(declared).collect();
    let omitted = omitted + keep_within(&mut resources, room / 4) + keep_within(&mut pauses, room / 4);
    Ok(WhoAnswer { resources, pauses, changes, omitted, damaged, origins_limitation: host.origins_limitation() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_bounded_and_together_have_every_line() {
        const ROOM: usize = 4000;
        let directory = tempfile::tempdir().unwrap();
        let text = |number| if number == 40 { "\u{1}".repeat(2000) } else { format!("line {number}") };
        let entries = (1..=100).map(|number| HistoryEntry::note("started", text(number))).collect();
        HistoryFiles::open(directory.path()).unwrap().append(entries).unwrap();
        let mut query = HistoryQuery { target: ResourceSelector::Everything, since: None, before: None, last: None };
        let page = |query: &HistoryQuery| query.page_within(directory.path(), &HostIndex::default(), ROOM).unwrap();
        let mut numbers = Vec::new();
        while numbers.len() < 100 {
            let HistoryPage { entries, omitted, .. } = page(&query);
            assert!(json_size(&entries) <= ROOM + 1);
            numbers.extend(entries.iter().rev().map(|entry| entry.seq));
            assert_eq!(omitted, 100 - numbers.len() as u64);
            query.before = Some(entries[0].seq);
        }
        assert_eq!(numbers, Vec::from_iter((1..=100).rev()));
        let last = page(&HistoryQuery { before: None, last: Some(2), ..query });
        assert_eq!((last.entries[0].seq, last.entries.len(), last.omitted), (99, 2, 0));
    }
}
