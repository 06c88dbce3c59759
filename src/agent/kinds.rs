//! The table of all kinds: those of the resources crate, and those that need the mesh or a front end.

pub mod kv;
mod once;
pub mod per_boot;
pub mod reboot;

use mgmt_engine::resource::CheckEffect;
use mgmt_engine::{Graph, Id};
use mgmt_resources::KindInfo;
use mgmt_resources::traits::Subject;

/// All kinds, in the order that `mgmt explain` lists them.
pub static KINDS: &[&KindInfo] = &ALL_KINDS;

static ALL_KINDS: [&KindInfo; SYSTEM_KINDS + 3] = {
    let mut all = [&crate::kinds::kv::INFO; SYSTEM_KINDS + 3];
    all[SYSTEM_KINDS + 1] = &reboot::INFO;
    all[SYSTEM_KINDS + 2] = &mgmt_site::front_end::FOREIGN_KIND;
    let mut number = 0;
    while number < SYSTEM_KINDS {
        let info = mgmt_resources::KINDS[number];
        all[number] = if matches!(info.traits.subject, Subject::Command) { &once::EXEC_INFO } else { info };
        number += 1;
    }
    all
};

const SYSTEM_KINDS: usize = mgmt_resources::KINDS.len();

/// Whether a further check of this resource may run a command again.
pub(crate) fn is_command(graph: &Graph, id: &Id) -> bool {
    let always_runs = |number: usize| graph.vertices()[number].resource.traits().check_effect == CheckEffect::Runs;
    subject_of(id) == Subject::Command || graph.number(id).is_some_and(always_runs)
}

/// The sort of thing that a resource manages. It needs no graph, because all kinds of sites have [`Subject::Other`].
pub fn subject_of(id: &Id) -> Subject {
    KINDS.iter().find(|info| info.name == id.kind.as_str()).map_or(Subject::Other, |info| info.traits.subject)
}
