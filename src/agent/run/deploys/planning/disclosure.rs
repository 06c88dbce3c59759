//! Decides which diffs leave this host with a plan, and keeps the plan within the limit of an answer.

use std::collections::BTreeSet;
use std::path::PathBuf;

use mgmt_base::json::{json_size, to_json};
use mgmt_engine::Id;
use mgmt_host::system::files::is_world_readable;
use mgmt_resources::traits::Subject;
use serde::Deserialize as _;

use crate::deploy::messages::{FleetAnswer, HOST_ANSWER_BYTES_MAX, HostPlan};
use crate::kinds::subject_of;
use crate::plan::entries::{PlanEntry, PlanMark};
use crate::plan::files::{Disclosure, PlannedFile};
use crate::service::index::HostIndex;

/// Leaves room for what surrounds the plan in an answer.
const PLAN_BYTES_MAX: usize = HOST_ANSWER_BYTES_MAX - 256;
const TEXT_CHARS_MAX: usize = 1000;

/// Who reads a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PlanReader {
    /// An operator whose key has the `deploy` permission.
    Deployer,
    Other,
}

impl PlanReader {
    /// Nothing at or below the paths in `private` is sent.
    pub(super) fn disclosure(
        self,
        index: &HostIndex,
        id: &Id,
        file: &PlannedFile,
        private: &BTreeSet<PathBuf>,
    ) -> Disclosure {
        let is_public = |path: &PathBuf| !path.ancestors().any(|it| private.contains(it)) && is_world_readable(path);
        let own_paths = || index.get(id).map(|resource| &resource.paths[..]).unwrap_or_default();
        let paths = file.member.as_ref().map_or_else(own_paths, std::slice::from_ref);
        match self {
            Self::Other => Disclosure::Nothing,
            Self::Deployer if file.is_in_private_directory => Disclosure::Summary,
            // Every member can read the mesh's keys.
            Self::Deployer if subject_of(id) == Subject::MeshKey => Disclosure::Diff,
            Self::Deployer if !paths.is_empty() && paths.iter().all(is_public) => Disclosure::Diff,
            Self::Deployer => Disclosure::Summary,
        }
    }
}

/// Every host that is asked sees the signed command, and could repeat it to the others. Such a member gets no diffs.
pub(crate) fn without_diffs(answer: FleetAnswer) -> FleetAnswer {
    let FleetAnswer::Answer(value) = &answer else { return answer };
    let Ok(mut plan) = HostPlan::deserialize(value) else { return answer };
    plan.entries.iter_mut().for_each(|entry| entry.diff = None);
    FleetAnswer::Answer(to_json(plan))
}

/// Shortens the longest diffs first, and leaves out entries only if they do not fit even without diffs.
pub(super) fn fit(mut plan: HostPlan) -> HostPlan {
    let mut entries = std::mem::take(&mut plan.entries);
    for entry in &mut entries {
        entry.text = entry.text.chars().take(TEXT_CHARS_MAX).collect();
    }
    let room = PLAN_BYTES_MAX.saturating_sub(json_size(&plan));
    let mut diff_bytes_max = room;
    loop {
        let shortened: Vec<_> = entries.iter().map(|entry| with_diff_within(entry, diff_bytes_max)).collect();
        if json_size(&shortened) <= room || diff_bytes_max == 0 {
            let fitting = first_within(shortened, room);
            return HostPlan { more_entries: entries.len() - fitting.len(), entries: fitting, ..plan };
        }
        diff_bytes_max /= 2;
    }
}

fn with_diff_within(entry: &PlanEntry, bytes_max: usize) -> PlanEntry {
    let Some(diff) = entry.diff.as_ref().filter(|diff| diff.len() > bytes_max) else { return entry.clone() };
    let end = diff.as_bytes()[..bytes_max].iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    let (sent, rest) = diff.split_at(end);
    PlanEntry {
        resource: entry.resource.clone(),
        mark: entry.mark,
        text: entry.text.clone(),
        diff: Some(sent.to_owned()),
        unsent_lines: rest.lines().count(),
    }
}

/// The entries that fit, in their order. Failures and removals get their room first.
fn first_within(entries: Vec<PlanEntry>, mut room: usize) -> Vec<PlanEntry> {
    let mut numbered: Vec<_> = entries.into_iter().enumerate().collect();
    numbered.sort_by_key(|(_, entry)| entry.mark.min(PlanMark::Change));
    numbered.retain(|(_, entry)| room.checked_sub(json_size(entry) + 1).inspect(|rest| room = *rest).is_some());
    numbered.sort_by_key(|(number, _)| *number);
    numbered.into_iter().map(|(_, entry)| entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(number: usize, diff_lines: usize) -> PlanEntry {
        let diff = Some(vec!["+a line of the diff, with \"quotes\" and ü"; diff_lines].join("\n"));
        PlanEntry { diff, ..PlanEntry::change(format!("file[{number}]"), "content differs", false) }
    }

    fn fitted(entries: Vec<PlanEntry>) -> HostPlan {
        let plan = fit(HostPlan { entries, ..HostPlan::default() });
        assert!(json_size(&FleetAnswer::Answer(to_json(&plan))) <= HOST_ANSWER_BYTES_MAX);
        plan
    }

    #[test]
    fn a_long_diff_is_cut_and_a_short_one_stays() {
        let plan = fitted(vec![entry(0, 100_000), entry(1, 3)]);
        let entries = plan.entries;
        assert_eq!(entries[0].diff.as_ref().unwrap().lines().count() + entries[0].unsent_lines, 100_000);
        assert_eq!((&entries[1], plan.more_entries), (&entry(1, 3), 0));
    }

    #[test]
    fn failures_stay_when_entries_are_left_out() {
        let failure = PlanEntry::failure("file[last]".to_owned(), "no such user");
        let plan = fitted((0..5000).map(|number| entry(number, 5)).chain([failure.clone()]).collect());
        let entries = plan.entries;
        assert_eq!((entries.last(), entries.len() + plan.more_entries), (Some(&failure), 5001));
    }

    #[test]
    fn another_member_gets_the_plan_without_diffs() {
        let plan = |entry| FleetAnswer::Answer(to_json(HostPlan { entries: vec![entry], ..HostPlan::default() }));
        assert_eq!(without_diffs(plan(entry(0, 1))), plan(PlanEntry { diff: None, ..entry(0, 1) }));
    }
}
