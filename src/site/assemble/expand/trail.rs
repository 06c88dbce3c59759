//! What each value and declaration of an expansion has read and caused. With it, a later pass evaluates only the readers
//! of what has changed.
//!
//! *Effects* are all that a step contributes besides the contents of resources: names, paths, edges, modules, warnings.
//! They are kept as fingerprints. A pass that finds other effects gives up, and everything is expanded again.

use std::collections::BTreeSet;
use std::sync::Arc;

use foldhash::HashMap;

use super::output::{ExpandedItem, ItemSection};
use crate::document::{YamlNode, YamlValue};
use crate::jinja::{Binding, DataEntry, Marks, TemplateVersion, Unavailable, fingerprint};

/// The keys of a resource that the expansion compares with those of other resources.
const LINKING_KEYS: [&str; 11] =
    ["name", "names", "path", "creates", "create", "mode", "meta", "sensitive", "after", "order_after", "notify"];

/// What a pass evaluates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum PassKind {
    /// Everything, without a trail.
    #[default]
    Plain,
    /// Everything, and it leaves a trail.
    Record,
    /// The readers of changed values of the mesh. Files and facts are those of the trail.
    Mesh,
    /// All values and modules; of the other declarations, those that may come to something else now.
    Files,
    /// The dry run after that: the declarations to which sample values matter. It leaves the trail as it is.
    Samples,
}

impl PassKind {
    pub(super) const fn is_update(self) -> bool {
        matches!(self, Self::Mesh | Self::Files)
    }
}

/// Something that a declaration has read.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) enum ReadInput {
    Name(Box<str>),
    /// What the layers of its file assign to modules.
    ModuleValues,
    /// Through the `collect` of a module.
    Mesh,
    /// A module, a fact, a file of the host, or a template that has given no result.
    Surroundings,
}

/// The trail of a whole site.
#[derive(Debug, Default)]
pub(in crate::assemble) struct ExpansionTrail {
    /// By the identity of each use of a graph file.
    pub(super) files: HashMap<String, FileTrail>,
    /// Those outside of these files.
    pub(super) effects: u64,
    pub(super) needs_dry_run: bool,
    pub(super) has_dry_run_problems: bool,
    /// Each update adds to both, so they are upper bounds. At a limit, a whole expansion counts again.
    pub(super) nodes: usize,
    pub(super) bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct FileTrail {
    /// Those of `hosts`, `layers` and the other keys that are read before the declarations.
    pub(super) head_effects: u64,
    /// Those of the lists in which the declarations stand.
    pub(super) list_effects: u64,
    pub(super) applies: bool,
    pub(super) reads_mesh: bool,
    pub(super) module_values: u64,
    pub(super) values: HashMap<Box<str>, Arc<ValueTrail>>,
    pub(super) declarations: Vec<DeclarationTrail>,
    /// The fingerprints of their items. Many small lists would keep the freed memory around them from the kernel.
    pub(super) contents: Vec<u64>,
    /// Numbers in `declarations`. One that has stopped reading something may still be listed.
    pub(super) readers: HashMap<ReadInput, BTreeSet<usize>>,
}

#[derive(Debug)]
pub(super) struct ValueTrail {
    pub(super) binding: Binding,
    pub(super) assignments: u64,
    /// Each name that it has read, with the fingerprint of its binding.
    pub(super) names: Vec<(Box<str>, Option<u64>)>,
    pub(super) step: StepResult,
}

#[derive(Debug)]
pub(super) struct DeclarationTrail {
    pub(super) section: ItemSection,
    pub(super) node: u32,
    pub(super) text: Option<u64>,
    pub(super) step: StepResult,
    pub(super) templates: Box<[TemplateVersion]>,
    /// Where its items begin in [`FileTrail::contents`]. Those of a module are in the trail of its file.
    pub(super) contents_start: usize,
}

impl DeclarationTrail {
    pub(super) fn new(section: ItemSection) -> Self {
        Self { section, node: 0, text: None, step: StepResult::default(), templates: Box::default(), contents_start: 0 }
    }
}

/// What one step has caused, without the steps inside it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct StepResult {
    pub(super) effects: u64,
    /// This one includes the steps inside it.
    pub(super) reads_mesh: bool,
    /// Of a declaration: the number of its first item among all, and its number among those with the same identity.
    pub(super) first_item: usize,
    pub(super) occurrence: usize,
}

/// The trail while a pass follows or records it.
#[derive(Default)]
pub(super) struct TrailWalk {
    pub(super) kind: PassKind,
    pub(super) trail: ExpansionTrail,
    /// That of the present file. It is not in `trail` meanwhile.
    pub(super) file: FileTrail,
    pub(super) changed_inputs: Vec<ReadInput>,
    pub(super) step: StepResult,
    /// The resources with other contents, each with its number among all items.
    pub(super) changed_items: Vec<(usize, Arc<ExpandedItem>)>,
}

impl TrailWalk {
    /// Adds to the effects of the present step.
    pub(super) fn note(&mut self, effect: impl std::hash::Hash) {
        if self.kind != PassKind::Plain {
            self.step.effects = fingerprint((self.step.effects, effect));
        }
    }

    /// Notes the effects of an item, and returns the fingerprint of its contents.
    pub(super) fn note_item(&mut self, item: &ExpandedItem) -> u64 {
        let (has_contents, mut contents) = (item.is_local_resource() && item.note.waits_for.is_none(), 0);
        self.note((item.section, item.place.line, item.place.column, &item.note, item.is_kept));
        for field @ DataEntry { datum, .. } in &item.fields {
            let (value, links) = (datum.fingerprint(), !has_contents || LINKING_KEYS.contains(&field.name()));
            self.note((
                field.name(),
                datum.totals().marks.only(Marks::SENSITIVE),
                datum.is_nothing(),
                links.then_some(value),
            ));
            contents = fingerprint((contents, value, datum.place.line, datum.place.column));
        }
        contents
    }
}

pub(super) fn binding_fingerprint(binding: &Binding) -> u64 {
    match binding {
        Ok(datum) => datum.fingerprint(),
        Err(Unavailable::Waiting(reason)) => fingerprint(reason),
        Err(Unavailable::NotGiven(missing)) => fingerprint((&missing.name, missing.is_null)),
        Err(Unavailable::Reported) => 0,
    }
}

/// Hashes a node with its members and their positions.
pub(super) struct NodeText<'d>(pub(super) YamlNode<'d>);

impl std::hash::Hash for NodeText<'_> {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        let (place, value) = (self.0.place(), self.0.value());
        (place.line, place.column, self.0.is_literal(), std::mem::discriminant(&value)).hash(state);
        match value {
            YamlValue::Scalar(scalar) => (scalar.text, scalar.plain).hash(state),
            YamlValue::List(items) => items.for_each(|item| (true, Self(item)).hash(state)),
            YamlValue::Map(pairs) => pairs.for_each(|it| (true, it.key, it.is_plain, Self(it.value)).hash(state)),
        }
        false.hash(state);
    }
}
