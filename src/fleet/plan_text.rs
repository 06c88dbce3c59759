//! Formats the plan of one host, or the plans of many hosts in groups. Pure.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_agent::deploy::messages::{HostPlan, PlannedOutcome};
use mgmt_agent::plan::entries::{PlanEntry, PlanMark};
use mgmt_base::diff::{DIFF_LINES_MAX, shorten_diff};
use mgmt_base::plural::{counted, some_of};
use mgmt_base::wording::without_word;

use crate::console::{PlanRow, StatusLine, Tone};

/// The groups that are shown with their entries. Further groups get only a heading.
const DETAILED_GROUPS_MAX: usize = 10;
/// The different diffs of one resource in one group. A template may render differently on every host.
const DIFF_VARIANTS_MAX: usize = 5;
/// The files of one resource, such as a tree, whose diffs are shown.
const MEMBER_DIFFS_MAX: usize = 50;
const GROUP_INDENT: &str = "  ";

/// How much of a long plan is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    Usual,
    /// With `--full-diff`.
    Full,
}

impl Extent {
    pub const fn of(full_diff: bool) -> Self {
        if full_diff { Self::Full } else { Self::Usual }
    }

    const fn limit(self, usual: usize) -> usize {
        match self {
            Self::Usual => usual,
            Self::Full => usize::MAX,
        }
    }
}

/// What a graph calls a kind of export, a map or a key of the mesh.
pub(crate) fn shared_name(key: &str) -> &str {
    match key {
        "_/peers/" => "the list of hosts",
        _ => key.strip_prefix("m/").or_else(|| key.strip_prefix("k/")).unwrap_or(key).trim_end_matches('/'),
    }
}

/// The plan of one host.
pub fn entry_rows(entries: &[PlanEntry], extent: Extent) -> Vec<PlanRow> {
    let rows = |entry: &PlanEntry| [Some(entry_row(entry, "")), entry.diff.as_ref().map(|it| diff_row(it, "", extent))];
    entries.iter().flat_map(rows).flatten().collect()
}

fn entry_row(entry: &PlanEntry, indent: &str) -> PlanRow {
    let (tone, sign) = match entry.mark {
        PlanMark::Failure => (Tone::Failure, '!'),
        PlanMark::Removal => (Tone::Failure, '-'),
        PlanMark::Change => (Tone::Warning, '~'),
        PlanMark::ProvisionalChange => (Tone::Warning, '?'),
        PlanMark::ReportedOnly => (Tone::Warning, '!'),
        PlanMark::Unknown => (Tone::Active, '?'),
    };
    let mark = match entry.resource.strip_circumfix("export[", ']') {
        Some(key) => format!("{sign} shared data '{}'", shared_name(key)),
        None => format!("{sign} {}", entry.resource),
    };
    PlanRow::Entry(StatusLine { tone, prefix: indent.to_owned(), mark, text: format!(": {}", entry.text) })
}

fn diff_row(diff: &str, indent: &'static str, extent: Extent) -> PlanRow {
    // The diff of each member starts with its path.
    let lines: Vec<_> = diff.lines().collect();
    let mut files = lines.chunk_by(|_, next| !next.starts_with('/'));
    let shorten = |lines: &[&str]| shorten_diff(&lines.join("\n"), extent.limit(DIFF_LINES_MAX));
    let mut texts: Vec<_> = files.by_ref().take(extent.limit(MEMBER_DIFFS_MAX)).map(shorten).collect();
    if let more @ 1.. = files.count() {
        texts.push(format!("(… {}; --full-diff shows them)", counted(more as u64, "more file")));
    }
    PlanRow::Diff { indent, text: texts.join("\n") }
}

/// A host's plan, with an index of its entries.
struct ShownPlan<'p> {
    host: &'p str,
    plan: &'p HostPlan,
    /// The position of each entry, by its resource without the name of the host.
    positions: BTreeMap<String, usize>,
}

impl<'p> ShownPlan<'p> {
    fn new(host: &'p str, plan: &'p HostPlan) -> Self {
        let positions =
            plan.entries.iter().enumerate().map(|(at, it)| (without_word(&it.resource, host), at)).collect();
        Self { host, plan, positions }
    }

    fn fails(&self) -> bool {
        !self.plan.errors.is_empty() || self.plan.resources(PlannedOutcome::Fails).next().is_some()
    }

    /// Equal for hosts that are shown together.
    fn likeness(&self) -> impl Ord + use<'p> {
        let HostPlan { errors, group, warnings, .. } = self.plan;
        let marks: Vec<_> =
            self.positions.iter().map(|(name, at)| (name.clone(), self.plan.entries[*at].mark)).collect();
        (errors.is_empty(), group, errors, warnings, marks)
    }
}

/// The plans of many hosts: failing groups first, then the largest. Each diff is printed once.
pub fn host_rows(plans: &BTreeMap<String, HostPlan>, extent: Extent) -> Vec<PlanRow> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for shown in plans.iter().map(|(host, plan)| ShownPlan::new(host, plan)) {
        groups.entry(shown.likeness()).or_default().push(shown);
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|group| (!group[0].fails(), group[0].plan.changes == 0, std::cmp::Reverse(group.len())));
    let mut layout = Layout { extent, rows: Vec::new(), printed: BTreeMap::new() };
    let detailed = extent.limit(DETAILED_GROUPS_MAX);
    for (number, group) in groups.iter().enumerate() {
        layout.rows.push(PlanRow::Text(heading(group)));
        if number < detailed {
            layout.add_group(group);
        }
    }
    if groups.iter().skip(detailed).any(|group| !group[0].plan.entries.is_empty()) {
        layout.rows.push(PlanRow::Text(format!("Only the first {detailed} groups are listed; --full-diff lists all.")));
    }
    layout.rows
}

fn heading(group: &[ShownPlan<'_>]) -> String {
    let first = &group[0];
    let (who, each) = match group.len() {
        1 => (first.host.to_owned(), String::new()),
        count => (
            format!("{} ({})", counted(count as u64, "host"), some_of(group.iter().map(|it| it.host))),
            format!(" each, shown for {}", first.host),
        ),
    };
    match first.plan.changes {
        _ if !first.plan.errors.is_empty() => format!("{who}: the graph has errors"),
        0 => format!("{who}: no changes"),
        changes => {
            format!(
                "{who}{}: {}{each}",
                if first.fails() { " would fail" } else { "" },
                counted(changes as u64, "change")
            )
        }
    }
}

struct Layout<'p> {
    extent: Extent,
    rows: Vec<PlanRow>,
    /// The first host of each resource and diff that has been printed.
    printed: BTreeMap<(String, &'p str), &'p str>,
}

impl<'p> Layout<'p> {
    fn add_text(&mut self, text: &str) {
        self.rows.push(PlanRow::Text(format!("{GROUP_INDENT}{text}")));
    }

    fn add_group(&mut self, group: &'p [ShownPlan<'p>]) {
        let first = &group[0];
        first.plan.errors.iter().for_each(|error| self.add_text(error));
        for entry in &first.plan.entries {
            self.rows.push(entry_row(entry, GROUP_INDENT));
            self.add_diffs(group, entry);
        }
        if let more @ 1.. = first.plan.more_entries {
            self.add_text(&format!("and {more} more"));
        }
        for warning in &first.plan.warnings {
            let line = StatusLine::new(Tone::Warning, "warning:", format!(" {warning}"));
            self.rows.push(PlanRow::Entry(StatusLine { prefix: GROUP_INDENT.to_owned(), ..line }));
        }
    }

    /// A diff that its host has shortened, so that `--full-diff` alone would not show all of it.
    fn add_cut_diff(&mut self, diff: &str, unsent_lines: usize, host: &str) {
        let shown: Vec<_> = diff.lines().take(self.extent.limit(DIFF_LINES_MAX)).collect();
        let more = counted((diff.lines().count() - shown.len() + unsent_lines) as u64, "more line");
        self.rows.push(PlanRow::Diff { indent: GROUP_INDENT, text: shown.join("\n") });
        self.add_text(&format!("    (… {more}; `mgmt plan SITE --ssh {host} --full-diff` shows the whole diff)"));
    }

    /// The diffs of one entry of the group's first host, each with its hosts unless all have the same.
    fn add_diffs(&mut self, group: &'p [ShownPlan<'p>], entry: &'p PlanEntry) {
        let name = without_word(&entry.resource, group[0].host);
        let mut variants = BTreeMap::<_, BTreeSet<_>>::new();
        for (number, shown) in group.iter().enumerate() {
            let own =
                if number == 0 { Some(entry) } else { shown.positions.get(&name).map(|at| &shown.plan.entries[*at]) };
            if let Some(diff) = own.and_then(|entry| entry.diff.as_deref()) {
                let unsent_lines = own.map_or(0, |entry| entry.unsent_lines);
                variants.entry((diff, unsent_lines)).or_default().insert(shown.host);
            }
        }
        let mut variants: Vec<_> = variants.into_iter().collect();
        variants.sort_by_key(|(_, hosts)| (std::cmp::Reverse(hosts.len()), hosts.first().copied()));
        let others = variants.split_off(variants.len().min(self.extent.limit(DIFF_VARIANTS_MAX)));
        for ((diff, unsent_lines), hosts) in variants {
            if hosts.len() < group.len() {
                self.add_text(&format!("  on {}:", some_of(&hosts)));
            }
            let host = *hosts.first().expect("a diff comes from a host");
            match *self.printed.entry((name.clone(), diff)).or_insert(host) {
                earlier if earlier != host && diff.contains('\n') => {
                    self.add_text(&format!("    (same diff as on {earlier})"));
                }
                _ if unsent_lines > 0 => self.add_cut_diff(diff, unsent_lines, host),
                _ => self.rows.push(diff_row(diff, GROUP_INDENT, self.extent)),
            }
        }
        if !others.is_empty() {
            let hosts = some_of(others.iter().flat_map(|(_, hosts)| hosts));
            self.add_text(&format!("  on {hosts}: other diffs, which --full-diff shows"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(group: &str, diff: Option<&str>) -> HostPlan {
        let entry = PlanEntry::change("file[a]".to_owned(), "content differs", false);
        let entries = vec![PlanEntry { diff: diff.map(str::to_owned), ..entry }];
        HostPlan { changes: 1, group: group.to_owned(), entries, ..HostPlan::default() }
    }

    #[test]
    fn each_diff_is_printed_once_with_its_hosts() {
        let plans = [
            ("web1", plan("web", Some("-1\n+2"))),
            ("web2", plan("web", Some("-1\n+2"))),
            ("web3", plan("web", Some("-0\n+2"))),
            ("private", plan("web", None)),
            ("db", plan("db", Some("-1\n+2"))),
        ];
        let rows = host_rows(&plans.map(|(host, plan)| (host.to_owned(), plan)).into(), Extent::Usual);
        let expected = [
            "4 hosts (private, web1, web2, web3): 1 change each, shown for private",
            "  ~ file[a]: would change: content differs",
            "    on web1, web2:",
            "      -1",
            "      +2",
            "    on web3:",
            "      -0",
            "      +2",
            "db: 1 change",
            "  ~ file[a]: would change: content differs",
            "      (same diff as on web1)",
        ];
        assert_eq!(rows.iter().flat_map(PlanRow::lines).collect::<Vec<_>>(), expected);
    }
}
