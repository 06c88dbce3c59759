//! What was wrong with a host before a change, and what verification therefore does not blame on the change. Pure.

use std::collections::BTreeSet;

use mgmt_base::verdict::ResourceFacts;
use mgmt_engine::Id;
use mgmt_engine::graph::Graph;
use mgmt_engine::reason::Reason;
use mgmt_engine::report::VertexState;
use mgmt_resources::traits::Subject;
use serde::{Deserialize, Serialize};

use super::rules::HostBefore;
use crate::kinds::subject_of;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Baseline {
    /// The resources that were already failing, and that the change does not redeclare.
    pub ignored: BTreeSet<String>,
    /// The same for those that had not run yet.
    #[serde(rename = "untried", default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unverified: BTreeSet<String>,
    /// The same for those that lacked a host file under a completed version.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub without_file: BTreeSet<String>,
    /// Whether a secret or a file arrived after the previous version's verification, so that its effects were never
    /// verified.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_arrival: bool,
    /// If the change only revokes people's access: the resources that do so. Verification ignores all others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revocations: Option<BTreeSet<String>>,
    #[serde(default, skip_serializing_if = "HostBefore::is_empty")]
    pub host: HostBefore,
}

/// What earlier versions have left open. Only deploys keep track of that.
#[derive(Debug, Clone, Copy, Default)]
pub struct OpenInputs<'a> {
    /// The resources that lacked a secret or a file when the running version passed.
    pub lacking: Option<&'a BTreeSet<String>>,
    /// The baseline of that verification.
    pub baseline: Option<&'a Baseline>,
    /// Whether the rollout of the running version has not completed.
    pub is_incomplete: bool,
}

/// Why verification passes over a resource that is not OK.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Excuse {
    AlreadyFailing,
    UnrelatedToRevocation,
    /// It only waits, as it did before, or has nothing to do. That is not reported.
    Unchanged,
    /// It waits for the operator, whom only a patient verification waits for.
    Awaits(&'static str),
}

impl Excuse {
    pub const fn words(self) -> Option<&'static str> {
        match self {
            Self::AlreadyFailing => Some("was already failing"),
            Self::UnrelatedToRevocation => Some("failing, and unrelated to the revocation"),
            Self::Unchanged => None,
            Self::Awaits(words) => Some(words),
        }
    }

    /// For a verification that does not wait for the operator.
    pub fn of_wait(resource: &ResourceFacts, is_dry_run: bool) -> Option<Self> {
        match resource.reason {
            _ if resource.lasting_state() == VertexState::Held => Some(Self::Awaits("needs confirmation")),
            Some(Reason::Pause) if resource.has_kept_drift || resource.has_kept_refresh => Some(Self::Awaits("paused")),
            Some(Reason::Pause) => Some(Self::Unchanged),
            Some(Reason::Noop) if is_dry_run => Some(Self::Awaits("noop")),
            Some(Reason::Mount) if !resource.is_failing() => Some(Self::Awaits("waiting for a mount")),
            _ => None,
        }
    }
}

impl Baseline {
    /// The baseline of a change that begins with these resources.
    pub fn of<'r>(resources: impl Iterator<Item = &'r ResourceFacts> + Clone, open: OpenInputs<'_>) -> Self {
        let lacking: BTreeSet<_> = resources.clone().filter(|it| it.has_lack()).map(|it| it.name.clone()).collect();
        let has_arrival = open.lacking.is_some_and(|earlier| !earlier.is_subset(&lacking));
        let mut baseline = Self { has_arrival, ..Self::default() };
        for it in resources {
            // An existing problem is ignored, unless a secret or file that came late, or is still missing, may be its
            // cause: the running version was never verified with that input. A problem that the last verification
            // ignored is older than the input, so it stays ignored.
            let was_excused = open.baseline.is_some_and(|last| last.excuse(it).is_some());
            let may_wait_for_input = !lacking.is_empty() && !it.waits_for.is_empty() && !it.is_failing();
            let may_depend_on_input = has_arrival || may_wait_for_input;
            if it.is_wrong() && !it.has_lack() && (was_excused || !may_depend_on_input) {
                baseline.ignored.insert(it.name.clone());
            } else if !it.is_tried {
                baseline.unverified.insert(it.name.clone());
            }
            if it.reason == Some(Reason::HostFile) && (was_excused || !open.is_incomplete) {
                baseline.without_file.insert(it.name.clone());
            }
        }
        baseline
    }

    /// The change declares these resources differently, so their earlier problems are no excuse.
    pub fn remove(&mut self, changed: &BTreeSet<String>) {
        for names in [&mut self.ignored, &mut self.unverified, &mut self.without_file] {
            names.retain(|name| !changed.contains(name));
        }
    }

    pub fn excuse(&self, resource: &ResourceFacts) -> Option<Excuse> {
        let name = &resource.name;
        if self.ignored.contains(name) && is_failing_or_down(resource) {
            Some(Excuse::AlreadyFailing)
        } else if self.ignores(name) && resource.is_failing() {
            Some(Excuse::UnrelatedToRevocation)
        } else {
            let still_lacks_file = resource.reason == Some(Reason::HostFile) && self.without_file.contains(name);
            (self.ignores(name) || still_lacks_file).then_some(Excuse::Unchanged)
        }
    }

    /// Whether a failure of this resource has nothing to do with the change.
    pub fn ignores(&self, resource: &str) -> bool {
        self.ignored.contains(resource) || self.revocations.as_ref().is_some_and(|own| !own.contains(resource))
    }
}

/// Whether a resource is a service whose runs have no verdict yet.
pub(crate) fn is_pending_service(resource: &ResourceFacts) -> bool {
    let is_unit = || Id::parse(&resource.name).is_some_and(|id| subject_of(&id) == Subject::Unit);
    resource.reason == Some(Reason::NotReady) && is_unit()
}

pub(crate) fn is_failing_or_down(resource: &ResourceFacts) -> bool {
    resource.is_failing() || is_pending_service(resource)
}

/// The services that a changed resource notifies. If one of them was failing, the change counts as its fix, and has to
/// work.
pub(crate) fn notified_services(graph: &Graph, is_changed: impl Fn(&Id) -> bool) -> BTreeSet<String> {
    let id = |number: usize| &graph.vertices()[number].id;
    let notified = graph.all_edges().filter(|edge| edge.notify && is_changed(id(edge.from))).map(|edge| id(edge.to));
    notified.filter(|id| subject_of(id) == Subject::Unit).map(Id::to_string).collect()
}
