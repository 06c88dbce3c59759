//! `events --since` and `who` for other hosts.

use std::collections::BTreeMap;

use mgmt_agent::action::HostAction;
use mgmt_agent::action::history::{HistoryPage, HistoryQuery, WhoAnswer};
use mgmt_agent::service::history::entry::HistoryEntry;
use mgmt_agent::service::selector::ResourceSelector;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::{counted, some_of};

use crate::console::{Console, grouped};

use super::hosts::{ActionOutcome, RemoteHosts, check_size};

/// The pages that one command fetches after each host's first, for all hosts together: about 12 MiB.
const FURTHER_PAGES_MAX: usize = 200;

/// The histories of several hosts.
pub struct FleetHistory {
    hosts: RemoteHosts,
    pages: BTreeMap<String, HistoryPage>,
}

impl FleetHistory {
    /// Each host sends its latest lines first, so a limit costs only the oldest.
    pub fn read(mut hosts: RemoteHosts, query: &HistoryQuery, console: &dyn Console) -> Result<Self, Failure> {
        check_size(&query.target)?;
        let mut pages: BTreeMap<_, HistoryPage> = hosts.ask_all(HostAction::History(query.clone()))?;
        let mut open: Vec<_> = pages.keys().cloned().collect();
        let mut budget = FURTHER_PAGES_MAX;
        while !open.is_empty() {
            let action = |host: String| Some((HostAction::History(next_query(query, &pages[&host])?), [host].into()));
            let actions: Vec<_> = open.drain(..).filter_map(action).take(budget).collect();
            budget -= actions.len();
            for (host, earlier) in hosts.ask_each::<HistoryPage>(actions)? {
                if pages.get_mut(&host).is_some_and(|page| prepend(page, earlier)) {
                    open.push(host);
                }
            }
        }
        let notes = grouped(&pages, |_, page| omission(page).into_iter().chain(damage(page.damaged)).collect());
        notes.into_iter().chain(hosts.take_setbacks()).for_each(|note| console.note(&note));
        Ok(Self { hosts, pages })
    }

    /// The lines of all hosts, by the time that each host gives. Those of one host stay in their order.
    pub fn lines(&self) -> Vec<(&str, &HistoryEntry)> {
        let mut lines = Vec::new();
        for (host, page) in &self.pages {
            let mut latest = "";
            for entry in &page.entries {
                latest = latest.max(entry.time.as_str());
                lines.push((latest, host.as_str(), entry));
            }
        }
        lines.sort_by_key(|(time, ..)| *time);
        lines.into_iter().map(|(_, host, entry)| (host, entry)).collect()
    }

    /// The host comes first, because the rest of a line is that host's text.
    pub fn show(&self, console: &dyn Console) -> Result<(), Failure> {
        self.lines().into_iter().try_for_each(|(host, entry)| console.line(&format!("{host}: {entry}")))
    }

    pub fn outcome(self) -> ActionOutcome {
        self.hosts.outcome(self.pages, Exit::Done)
    }
}

/// The query for the lines before those of `page`, if there are any.
fn next_query(query: &HistoryQuery, page: &HistoryPage) -> Option<HistoryQuery> {
    let first = page.entries.front().filter(|_| page.omitted > 0)?;
    let last = query.last.map(|last| last.saturating_sub(page.entries.len()));
    Some(HistoryQuery { before: Some(first.seq), last, ..query.clone() })
}

/// Returns whether `earlier` had any line. Lines that are not earlier are dropped.
fn prepend(page: &mut HistoryPage, mut earlier: HistoryPage) -> bool {
    earlier.entries.retain(|entry| page.entries.front().is_some_and(|first| entry.seq < first.seq));
    let has_lines = !earlier.entries.is_empty();
    if has_lines {
        earlier.entries.append(&mut page.entries);
        *page = earlier;
    }
    has_lines
}

fn omission(page: &HistoryPage) -> Option<String> {
    let remedy = "select fewer hosts, a later --since, or a --resource";
    (page.omitted > 0).then(|| format!("{} not shown: {remedy}", counted(page.omitted, "earlier event")))
}

/// The warning about lines that cannot be read, if there are any.
pub fn damage(lines: u64) -> Option<String> {
    let remedy = "`mgmt audit verify` on the host shows the first";
    (lines > 0).then(|| format!("skipped {} of the history; {remedy}", counted(lines, "damaged line")))
}

/// Fails if no host knows the target.
pub fn who(mut hosts: RemoteHosts, target: &ResourceSelector, console: &dyn Console) -> Result<ActionOutcome, Failure> {
    check_size(target)?;
    let answers: BTreeMap<_, WhoAnswer> = hosts.ask_all(HostAction::Who { target: target.clone() })?;
    let (unknown, known): (BTreeMap<_, _>, _) =
        answers.iter().map(|(host, answer)| (host.clone(), answer)).partition(|(_, answer)| answer.is_empty());
    console.lines(grouped(&known, |_, it| it.lines(target).into_iter().chain(damage(it.damaged)).collect()))?;
    if !unknown.is_empty() {
        console.line(&format!("{}: no resource matches {target}", some_of(unknown.keys())))?;
    }
    console.lines(hosts.take_setbacks())?;
    let exit = if known.is_empty() { Exit::Failed } else { Exit::Done };
    Ok(hosts.outcome(answers, exit))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(numbers: &[u64], omitted: u64) -> HistoryPage {
        let entries = numbers.iter().map(|seq| HistoryEntry { seq: *seq, ..HistoryEntry::default() }).collect();
        HistoryPage { entries, omitted, damaged: 0 }
    }

    #[test]
    fn a_host_that_repeats_its_page_is_not_asked_again() {
        let mut all = page(&[8, 9], 7);
        assert!(prepend(&mut all, page(&[6, 7], 5)));
        assert!(!prepend(&mut all, page(&[6, 7], 5)));
        assert_eq!(all, page(&[6, 7, 8, 9], 5));
    }
}
