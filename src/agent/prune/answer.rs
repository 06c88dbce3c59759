//! What a host answers to `mgmt prune`, on itself, over SSH or through the mesh.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;

use mgmt_base::json::{keep_within, to_json};
use mgmt_resources::objects::is_default;
use serde::{Deserialize, Serialize};

use super::report::{RemnantRecord, RemnantState};
use super::requests::{PruneRequest, PruneStep};
use crate::content_hash::ContentHash;
use crate::service::history::entry::HistoryEntry;

/// Also what `--json` prints.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PruneAnswer {
    pub remnants: Vec<RemnantRecord>,
    /// The things that were removed or forgotten.
    pub done: Vec<String>,
    pub problems: Vec<String>,
    /// The remnants for which the answer has no room.
    #[serde(skip_serializing_if = "is_default")]
    pub unlisted: usize,
    /// The remnants that an agent cannot prune, because they have left another graph than its own.
    #[serde(skip_serializing_if = "is_default")]
    pub of_other_graphs: usize,
}

impl PruneAnswer {
    pub fn listing(remnants: Vec<RemnantRecord>) -> Self {
        Self { remnants, ..Self::default() }
    }

    /// Those that can go have room first, and the members of a directory before it: so each run makes progress.
    pub(crate) fn listing_within(mut remnants: Vec<RemnantRecord>, bytes_max: usize) -> Self {
        remnants.sort_by_cached_key(|it| (it.standing, Reverse(it.object.clone())));
        let unlisted = keep_within(&mut remnants, bytes_max) as usize;
        remnants.sort_by(|a, b| (a.standing, &a.resource).cmp(&(b.standing, &b.resource)));
        Self { unlisted, ..Self::listing(remnants) }
    }

    /// The result of a request for the remnants `before`, of which some are `left`.
    pub fn result(before: &[RemnantRecord], left: &[RemnantRecord], mut problems: Vec<String>) -> Self {
        let staying: BTreeSet<_> = left.iter().map(|it| &it.object).collect();
        let done = before.iter().map(|it| &it.object).filter(|it| !staying.contains(it)).cloned().collect();
        problems.extend(left.iter().map(|it| format!("{}: {} is still present", it.resource, it.object)));
        Self { done, problems, ..Self::default() }
    }

    /// The listed remnants that would be removed, or with `keep` forgotten.
    pub fn meant(&self, keep: bool) -> impl Iterator<Item = &RemnantRecord> {
        self.remnants
            .iter()
            .filter(move |it| if keep { !it.needs_exact_name } else { it.standing == RemnantState::Pruning })
    }

    /// A problem for each exact name of which nothing can be removed.
    pub fn refusals(&self, patterns: &[String]) -> impl Iterator<Item = String> {
        let is_refused = |name: &&String| {
            let is_named = |it: &RemnantRecord| it.resource == **name || Path::new(&it.object) == Path::new(name);
            self.remnants.iter().any(is_named) && !self.meant(false).any(is_named)
        };
        patterns
            .iter()
            .filter(is_refused)
            .map(|name| format!("{name} was not removed: see the list of remnants for the reason"))
    }

    /// The request for exactly the remnants that are meant.
    pub fn request(&self, patterns: &[String], keep: bool) -> PruneRequest {
        let step = if keep { PruneStep::Keep } else { PruneStep::Prune };
        let shown = self.meant(keep).map(|it| it.object.clone()).collect();
        PruneRequest { patterns: patterns.to_vec(), step, shown: Some(shown) }
    }

    /// Stands for those in a signed command, which has no room for their names. It has 96 bits.
    pub fn digest(&self, host: &str, keep: bool) -> String {
        // With `keep`, it covers all remnants, but not their texts, which may count processes.
        let covered = self.remnants.iter().filter(|it| keep || it.standing == RemnantState::Pruning);
        let shown: BTreeSet<_> = covered.map(|it| (&it.resource, &it.object, (!keep).then_some(&it.text))).collect();
        format!("{:.24}", ContentHash::of(to_json((host, shown)).to_string()))
    }
}

impl PruneRequest {
    pub fn listing(patterns: &[String]) -> Self {
        Self { patterns: patterns.to_vec(), step: PruneStep::List, shown: None }
    }

    /// What the history says about the consent of an operator.
    pub fn history_entry(&self, remnant: &RemnantRecord, by: &str) -> HistoryEntry {
        let text = if self.step == PruneStep::Keep {
            "is kept on the host and no longer tracked"
        } else {
            "was confirmed for pruning"
        };
        HistoryEntry {
            resource: Some(remnant.resource.clone()),
            paths: Some(Vec::new()),
            by: Some(by.to_owned()),
            ..HistoryEntry::note("accepted", format!("{} {text}", remnant.object))
        }
    }
}
