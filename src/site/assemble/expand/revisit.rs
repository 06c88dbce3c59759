//! Records the trail of an expansion, and skips by it the values and declarations that would come to the same.

use std::collections::BTreeSet;
use std::sync::Arc;

use indexmap::IndexSet;

use super::expander::Expander;
use super::output::{ExpandedItem, ItemSection, ModuleUse};
use super::rounds::ItemRound;
use super::shapes::{AssignedValue, Assignment};
use super::trail::{DeclarationTrail, NodeText, PassKind, ReadInput, StepResult, ValueTrail, binding_fingerprint};
use super::values::ValueTable;
use crate::document::{Document, YamlNode};
use crate::jinja::{Binding, ReadNames, ValueScope, fingerprint, is_host_name};

impl Expander<'_> {
    /// Runs a step that has its own effects. Also returns the names that it has read.
    fn step<T>(&mut self, scope: &ValueScope, work: impl FnOnce(&mut Self) -> T) -> (T, StepResult, ReadNames) {
        let outer = std::mem::take(&mut self.walk.step);
        let (result, names) = scope.recording(|| work(self));
        let step = std::mem::replace(&mut self.walk.step, outer);
        self.walk.step.reads_mesh |= step.reads_mesh;
        (result, step, names)
    }

    /// Ends an update unless this holds.
    pub(super) const fn require(&mut self, is_as_before: bool) {
        self.is_stopped |= self.walk.kind.is_update() && !is_as_before;
    }

    /// Takes the effects so far, compares them with those of the trail, and returns those to keep there.
    pub(super) fn settle_effects(&mut self, kept: u64) -> u64 {
        let effects = std::mem::take(&mut self.walk.step.effects);
        self.require(effects == kept);
        if self.walk.kind == PassKind::Record { effects } else { kept }
    }

    /// No step of the trail has the problems that only a dry run finds, so an update cannot follow them.
    pub(super) fn dry_run(&mut self, expand: impl FnOnce(&mut Self)) {
        let (kind, problems) = (self.walk.kind, self.problems.iter().count());
        self.walk.kind = if kind.is_update() { PassKind::Samples } else { PassKind::Plain };
        expand(self);
        self.walk.kind = kind;
        self.walk.trail.has_dry_run_problems |= self.problems.iter().count() > problems;
        self.require(!self.walk.trail.has_dry_run_problems);
    }

    /// Expands one use of a graph file, with its trail at hand.
    pub(super) fn visit_file(&mut self, module: ModuleUse, expand: impl FnOnce(&mut Self, ModuleUse)) {
        let (kind, kept) = (self.walk.kind, self.walk.trail.files.get(&module.identity));
        let reads_mesh = kept.map(|file| file.reads_mesh);
        match (kind, reads_mesh) {
            (PassKind::Plain, _) | (PassKind::Samples, None) => {
                self.walk.kind = PassKind::Plain;
                expand(self, module);
                return self.walk.kind = kind;
            }
            // Only a module can get values of the mesh from another file.
            (PassKind::Mesh, Some(false)) if module.prefix.is_empty() => return,
            (PassKind::Mesh | PassKind::Files, None) => return self.require(false),
            _ => {}
        }
        let (walk, identity) = (&mut self.walk, module.identity.clone());
        walk.note(&identity);
        walk.trail.files.reserve(1);
        let outer_file = std::mem::replace(&mut walk.file, walk.trail.files.remove(&identity).unwrap_or_default());
        let outer = (std::mem::take(&mut walk.step), std::mem::take(&mut walk.changed_inputs));
        expand(self, module);
        let walk = &mut self.walk;
        let mut file = std::mem::replace(&mut walk.file, outer_file);
        file.reads_mesh |= walk.step.reads_mesh;
        (walk.step, walk.changed_inputs) = outer;
        walk.step.reads_mesh |= file.reads_mesh;
        walk.trail.files.insert(identity, file);
    }

    fn assignments_fingerprint(&self, assignments: &[Assignment]) -> u64 {
        assignments.iter().fold(0, |sum, Assignment { key, place, value }| {
            let value = match value {
                AssignedValue::Evaluated(binding) => binding_fingerprint(binding),
                // Their places tell them apart while the files stay the same.
                AssignedValue::Node(..) | AssignedValue::Argument(..) => fingerprint(self.problems.place(*place)),
            };
            fingerprint((sum, key, value))
        })
    }

    /// Works out a value, or takes it from the trail.
    pub(super) fn visit_value(&mut self, table: &mut ValueTable<'_>, number: usize) -> Binding {
        if self.walk.kind == PassKind::Plain {
            return self.compute_value(table, number);
        }
        let (name, scope): (Box<str>, _) = (table.declared[number].name.as_str().into(), Arc::clone(&table.scope));
        let assignments = self.assignments_fingerprint(&table.declared[number].effective_assignments());
        let kept = self.walk.file.values.get(&name).cloned();
        if let Some(kept) = kept.as_ref().filter(|kept| self.walk.kind == PassKind::Mesh && !kept.step.reads_mesh)
            && kept.assignments == assignments
            && kept.names.iter().all(|(name, then)| {
                self.resolve_names(table, then.map(|_| name.to_string()).as_slice());
                scope.peek(name).as_ref().map(binding_fingerprint) == *then
            })
        {
            return kept.binding.clone();
        }
        let (binding, step, names) = self.step(&scope, |this| this.compute_value(table, number));
        self.require(kept.as_ref().is_some_and(|kept| kept.step.effects == step.effects));
        if kept.is_none_or(|kept| binding_fingerprint(&kept.binding) != binding_fingerprint(&binding)) {
            self.walk.changed_inputs.push(ReadInput::Name(name.clone()));
        }
        if self.walk.kind != PassKind::Samples {
            let as_read = |name: Box<str>| (name.clone(), scope.peek(&name).as_ref().map(binding_fingerprint));
            let names = names.into_iter().map(as_read).collect();
            let trail = ValueTrail { binding: binding.clone(), assignments, names, step };
            self.walk.file.values.insert(name, Arc::new(trail));
        }
        binding
    }

    /// Ends the part of a file that all its declarations depend on.
    pub(super) fn finish_head(&mut self, table: &ValueTable<'_>, module: &ModuleUse, file: &ItemRound) {
        if self.walk.kind == PassKind::Plain {
            return;
        }
        self.walk.note((file.applies, file.scope.marks));
        table.declared.iter().for_each(|it| self.walk.note((&it.name, file.scope.peek(&it.name).is_some())));
        module.meta.iter().for_each(|entry| self.walk.note((entry.name(), entry.datum.fingerprint())));
        module.for_modules.iter().for_each(|assignment| self.walk.note(&assignment.key));
        // Samples may choose the file where the real values have not. The trail then says nothing about its readers.
        self.is_stopped |= self.walk.kind == PassKind::Samples && file.applies && !self.walk.file.applies;
        self.walk.file.head_effects = self.settle_effects(self.walk.file.head_effects);
        let values = self.assignments_fingerprint(&module.for_modules);
        self.walk.changed_inputs.extend((values != self.walk.file.module_values).then_some(ReadInput::ModuleValues));
        if self.walk.kind != PassKind::Samples {
            (self.walk.file.module_values, self.walk.file.applies) = (values, file.applies);
        }
    }

    /// The numbers of the declarations that read a changed value, or this input.
    fn readers_with(&self, input: &ReadInput) -> BTreeSet<usize> {
        let inputs = self.walk.changed_inputs.iter().chain([input]);
        inputs.filter_map(|input| self.walk.file.readers.get(input)).flatten().copied().collect()
    }

    /// Expands the declarations that a change in the mesh may concern, and does not even list the others.
    pub(super) fn visit_readers(&mut self, document: &Document, module: &Arc<ModuleUse>, file: &ItemRound) {
        for number in self.readers_with(&ReadInput::Mesh) {
            self.visit_declaration(number, document.node(self.walk.file.declarations[number].node), module, file);
        }
    }

    /// Expands the declarations of a file, except those that the trail has as they are.
    pub(super) fn visit_declarations(
        &mut self,
        all: Vec<(ItemSection, YamlNode<'_>)>,
        module: &Arc<ModuleUse>,
        file: &ItemRound,
    ) {
        let kind = self.walk.kind;
        if kind == PassKind::Plain {
            return all.into_iter().for_each(|(section, node)| self.expand_declaration(section, node, module, file));
        }
        all.iter().for_each(|(section, _)| self.walk.note(section));
        self.walk.file.list_effects = self.settle_effects(self.walk.file.list_effects);
        let readers = self.readers_with(&ReadInput::Surroundings);
        if kind == PassKind::Record {
            let unvisited = |(section, _): &(ItemSection, _)| DeclarationTrail::new(*section);
            self.walk.file.declarations = all.iter().map(unvisited).collect();
            self.walk.file.contents.reserve(all.len());
        }
        for (number, (section, node)) in all.into_iter().enumerate() {
            if self.is_stopped && kind != PassKind::Record {
                return;
            }
            if kind == PassKind::Samples {
                readers.contains(&number).then(|| self.expand_declaration(section, node, module, file));
                continue;
            }
            let (kept, text) =
                (&mut self.walk.file.declarations[number], fingerprint((NodeText(node), node.last_line())));
            kept.node = node.number();
            if kept.text.replace(text) != Some(text)
                || readers.contains(&number)
                || !kept.templates.iter().all(|it| self.input.templates.has_version(it))
            {
                self.visit_declaration(number, node, module, file);
            }
        }
    }

    fn visit_declaration(&mut self, number: usize, node: YamlNode<'_>, module: &Arc<ModuleUse>, file: &ItemRound) {
        let DeclarationTrail { section, step: kept, .. } = self.walk.file.declarations[number];
        let (start, is_update) = (self.pass.items.len(), self.walk.kind.is_update());
        let (first_item, is_use) =
            (if is_update { kept.first_item } else { start }, matches!(section, ItemSection::Use));
        if is_update && self.is_stopped {
            return;
        }
        let (contents, step, names) = self.step(&file.scope, |this| {
            (this.walk.step.first_item, this.walk.step.occurrence) = (first_item, kept.occurrence);
            this.expand_declaration(section, node, module, file);
            let own = if is_use { &[] } else { &this.pass.items[start..] };
            own.iter().map(|item| this.walk.note_item(item)).collect::<Vec<_>>()
        });
        self.require(step.effects == kept.effects);
        let trail = &mut self.walk.file;
        let with_template = if node.get("template").is_some() { &self.pass.items[start..] } else { &[] };
        let templates = with_template.iter().flat_map(|item| &item.rendered).flat_map(|it| it.templates());
        trail.declarations[number].templates = IndexSet::<_>::from_iter(templates).into_iter().collect();
        let is_rendered = with_template.iter().all(|item| item.rendered.is_some() && !item.is_kept);
        let reads_surroundings = is_use || !is_rendered || names.iter().any(|it| is_host_name(it));
        let others = [
            step.reads_mesh.then_some(ReadInput::Mesh),
            is_use.then_some(ReadInput::ModuleValues),
            reads_surroundings.then_some(ReadInput::Surroundings),
        ];
        for input in names.into_iter().map(ReadInput::Name).chain(others.into_iter().flatten()) {
            trail.readers.entry(input).or_default().insert(number);
        }
        let kept = &mut trail.declarations[number];
        kept.step = step;
        if !is_update {
            kept.contents_start = trail.contents.len();
            return trail.contents.extend(contents);
        }
        for (index, (then, now)) in trail.contents[kept.contents_start..].iter_mut().zip(contents).enumerate() {
            if std::mem::replace(then, now) != now {
                self.walk.changed_items.push((first_item + index, Arc::clone(&self.pass.items[start + index])));
            }
        }
    }

    /// All items of the present declaration. An update makes only some of those of a module, and the others are the `last`.
    pub(super) fn items_to_remember(
        &self,
        section: ItemSection,
        start: usize,
        last: &[Arc<ExpandedItem>],
    ) -> Vec<Arc<ExpandedItem>> {
        if !self.walk.kind.is_update() || !matches!(section, ItemSection::Use) {
            return self.pass.items[start..].to_vec();
        }
        let (mut items, first) = (last.to_vec(), self.walk.step.first_item);
        for (number, item) in self.walk.changed_items.iter().rev().take_while(|(number, _)| *number >= first) {
            items.get_mut(number - first).into_iter().for_each(|last| *last = Arc::clone(item));
        }
        items
    }
}
