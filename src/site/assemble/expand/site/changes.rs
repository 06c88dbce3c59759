//! Expands only those resources of a site that have other contents now.

use std::sync::Arc;

use mgmt_base::diagnostic::GraphProblems;
use mgmt_host::HostServices;

use super::{ExpandedFiles, GraphSite};
use crate::assemble::expand::module_order::has_reference;
use crate::assemble::expand::output::{Expansion, HostInputs};
use crate::assemble::expand::trail::{ExpansionTrail, PassKind, TrailWalk};
use crate::assemble::expand::typos::find_typos;
use crate::assemble::expand::write::write_document;
use crate::assemble::kinds::KindTable;
use crate::assemble::options::AssembleOptions;
use crate::document::Document;
use crate::known_exports::KnownExports;

/// What may have changed since an expansion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::assemble) enum ChangedInputs {
    Mesh,
    /// The files of the site, and the facts and files of the host.
    Files,
}

pub(in crate::assemble) struct ExpandedChanges {
    /// The changed resources. Their edges are as before, and of no use here.
    pub(in crate::assemble) document: Document,
    pub(in crate::assemble) expansion: Expansion,
    trail: ExpansionTrail,
    host: HostInputs,
}

impl GraphSite {
    /// `None` if more than the contents of resources may have changed since the trail was left.
    pub(in crate::assemble) fn expand_changes(
        &self,
        (options, services): (&AssembleOptions, &HostServices),
        known_exports: &KnownExports,
        kinds: KindTable<'_>,
        (trail, inputs): (ExpansionTrail, ChangedInputs),
    ) -> Option<ExpandedChanges> {
        let (kind, host) = match inputs {
            ChangedInputs::Mesh => (PassKind::Mesh, self.host_inputs.clone()?),
            ChangedInputs::Files => (PassKind::Files, HostInputs::new(options)),
        };
        let inputs_read = || (self.files.count(), host.files.count(), host.facts.used().len());
        let (read_before, mut problems) = (inputs_read(), GraphProblems::for_file(&options.file));
        let (input, walk) =
            (self.input((options, &host), known_exports, kinds), TrailWalk { kind, trail, ..TrailWalk::default() });
        let ExpandedFiles { mut pass, walk, is_stopped, .. } = self.expand_roots(input, walk, &mut problems);
        // After a change in the mesh, nothing would begin to watch a further file.
        if is_stopped || problems.errors() > 0 || (kind == PassKind::Mesh && inputs_read() != read_before) {
            return None;
        }
        pass.items = walk.changed_items.into_iter().map(|(_, item)| item).collect();
        for item in pass.items.iter_mut().filter(|item| has_reference(item)) {
            // A `line` would take it for its own parameter.
            Arc::make_mut(item).fields.retain(|field| field.name() != "after");
        }
        let are_resources = pass.items.iter().all(|item| item.is_local_resource());
        (are_resources && find_typos(&pass, options, &services.machine).is_empty()).then(|| {
            let document = write_document(&pass.items, &mut pass.result);
            ExpandedChanges { document, expansion: pass.result, trail: walk.trail, host }
        })
    }

    /// Remembers these changes as in force, and returns the trail after them.
    pub(in crate::assemble) fn remember_changes(&mut self, changes: ExpandedChanges) -> ExpansionTrail {
        Arc::make_mut(&mut self.memory).extend(changes.expansion.memory);
        self.host_inputs = Some(changes.host);
        changes.trail
    }
}
