//! Turns `ordered`, the `after` and `notify` of a `use`, and references to `module[NAME]` into plain edges.
//!
//! A module that others wait for gets a `noop` that comes after all its resources, so two modules need as many edges as
//! they have resources, and not their product.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use indexmap::IndexMap;
use mgmt_base::diagnostic::{GraphProblem, Printable, SourceLocation, suggest_word};
use mgmt_engine::Id;
use mgmt_resources::traits::Subject;

use super::expander::ExpansionPass;
use super::merge::objects;
use super::output::{ExpandedItem, ItemOrigin, ItemSection, ListStep, ModuleEdge, ModuleUse};
use crate::assemble::kinds::{JUNCTION, KindTable};
use crate::assemble::model::{EmptyModuleOrder, OrderedList, SkippedModuleOrder};
use crate::jinja::{DataEntry, Datum};

struct ModuleOrder<'p> {
    pass: &'p ExpansionPass,
    /// The names that its edges use are those of the whole graph.
    root: Arc<ModuleUse>,
    /// The modules that have their `noop`.
    finished: BTreeSet<String>,
    /// Each `after` of a `use`.
    waits: Vec<ModuleWait<'p>>,
    skipped: Vec<SkippedModuleOrder>,
    added: Vec<Arc<ExpandedItem>>,
    problems: Vec<GraphProblem>,
}

struct ModuleWait<'p> {
    edge: &'p ModuleEdge,
    awaited: Id,
    /// The things that the awaited side declares too. Their resources do not wait.
    shared: HashSet<(&'static str, String)>,
}

/// What the name of a module refers to on this host, with the module's prefix.
enum NamedModule {
    Used(String),
    Skipped(String),
    Unknown,
}

/// The module that an `after` of a `use` names. `module[…]` is optional there.
fn awaited_module(reference: &str) -> Option<&str> {
    module_name(reference).or(Some(reference).filter(|text| !text.is_empty() && !text.contains('[')))
}

fn end_of(prefix: &str) -> Id {
    Id::new(JUNCTION.name, &format!("module {}", prefix.trim_end_matches('/')))
}

fn module_name(reference: &str) -> Option<&str> {
    reference.strip_circumfix("module[", ']')
}

/// Whether an item comes after a `module[NAME]`.
pub(super) fn has_reference(item: &ExpandedItem) -> bool {
    let names_module = |reference: &Datum| reference.text().is_some_and(|text| module_name(&text).is_some());
    item.get("after").is_some_and(|after| after.as_list().iter().any(names_module))
}

/// Adds the edges, and returns the references that are wrong.
pub(super) fn order_modules(pass: &mut ExpansionPass) -> Vec<GraphProblem> {
    let root = ModuleUse { directory: "/".into(), ..ModuleUse::default() };
    let mut order = ModuleOrder {
        pass,
        root: Arc::new(root),
        finished: BTreeSet::new(),
        waits: Vec::new(),
        skipped: Vec::new(),
        added: Vec::new(),
        problems: Vec::new(),
    };
    order.pass.module_edges.iter().for_each(|edge| order.add_edges(edge));
    let mut replaced = HashMap::new();
    for (number, item) in order.pass.items.iter().enumerate().filter(|(_, item)| has_reference(item)) {
        let resolve = |reference: &Datum| match reference.text().as_deref().and_then(module_name) {
            Some(_) if item.note.is_elsewhere => None,
            Some(name) => order
                .module_end(&item.module, name, reference, || ends(item).map(|(end, _)| end).collect())
                .map(|prefix| reference.with_text(&end_of(&prefix).to_string())),
            None => Some(reference.clone()),
        };
        let after = item.get("after").map_or(&[][..], Datum::as_list);
        replaced.insert(number, Datum::list(after.iter().filter_map(resolve).collect(), item.place));
    }
    let empty_module_order = order.empty_module_order();
    let ordered_lists = order.order_lists();
    let ModuleOrder { added, problems, skipped, .. } = order;
    pass.result.gaps.ordered_lists = ordered_lists;
    pass.result.gaps.skipped_module_order = skipped;
    pass.result.gaps.empty_module_order = empty_module_order;
    replaced.into_iter().for_each(|(number, after)| Arc::make_mut(&mut pass.items[number]).set("after", after));
    let edges = added.iter().filter(|item| matches!(item.section, ItemSection::Edges));
    pass.result.gaps.module_order_places.extend(edges.map(|edge| edge.place));
    pass.items.extend(added);
    problems
}

impl<'p> ModuleOrder<'p> {
    fn members(&self, prefix: &str) -> Vec<&'p ExpandedItem> {
        let is_known = self.pass.used_modules.contains_key(prefix);
        // A `use` that waits for a value has only its placeholder.
        let is_member = |item: &&ExpandedItem| {
            item.module.prefix.starts_with(prefix)
                || (!is_known && item.note.is_placeholder && item.section.is_about(Subject::Junction))
        };
        self.pass.items.iter().map(|item| &**item).filter(|item| item.is_local_resource()).filter(is_member).collect()
    }

    fn push_edge(&mut self, module: &Arc<ModuleUse>, ends: [&Id; 2], notifies: bool, place: SourceLocation) {
        let mut edge = ExpandedItem::new(ItemSection::Edges, module, place);
        for (key, end) in ["from", "to"].into_iter().zip(ends) {
            let entry = |key, text: &str| DataEntry::new(key, Datum::new(text, place));
            edge.set(key, Datum::map(vec![entry("kind", end.kind.as_str()), entry("name", &end.name)], place));
        }
        edge.set("notify", Datum::new(notifies, place));
        self.added.push(Arc::new(edge));
    }

    fn find_module(&self, user: &ModuleUse, name: &str) -> NamedModule {
        // A module may name its own modules, and those beside it and above it.
        let outer = user.prefix.rmatch_indices('/').map(|(slash, _)| &user.prefix[..=slash]).chain([""]);
        for prefix in outer.map(|outer| format!("{outer}{name}/")) {
            if self.pass.used_modules.contains_key(&prefix) {
                return NamedModule::Used(prefix);
            }
            if let Some(unused) = self.pass.result.gaps.unused_modules.iter().find(|it| prefix.starts_with(*it)) {
                return NamedModule::Skipped(unused.clone());
            }
        }
        NamedModule::Unknown
    }

    /// The prefix of the module that a file calls `name`, once that has its `noop`. `None` if it is not on this host.
    /// `waiters` returns the resources that wait for the module.
    fn module_end(
        &mut self,
        user: &ModuleUse,
        name: &str,
        reference: &Datum,
        waiters: impl FnOnce() -> Vec<Id>,
    ) -> Option<String> {
        let (pass, place) = (self.pass, reference.place);
        let prefix = match self.find_module(user, name) {
            NamedModule::Used(prefix) => prefix,
            NamedModule::Skipped(prefix) => {
                self.order_through_skipped(prefix, &waiters());
                return None;
            }
            NamedModule::Unknown if pass.result.gaps.has_unnamed_modules || pass.result.gaps.has_errors => {
                format!("{}{name}/", user.prefix)
            }
            NamedModule::Unknown => {
                let hint = suggest_word(
                    name,
                    pass.used_modules.keys().map(|prefix| prefix.trim_end_matches('/')).collect::<BTreeSet<_>>(),
                );
                self.problems.push(
                    GraphProblem::error(place, "after", format!("there is no module[{}]", Printable(name))).hint(hint),
                );
                return None;
            }
        };
        self.add_end(&prefix, place, |this| this.members(&prefix));
        Some(prefix)
    }

    /// Adds the `noop` of a module, unless it has one.
    fn add_end(&mut self, prefix: &str, place: SourceLocation, members: impl FnOnce(&Self) -> Vec<&'p ExpandedItem>) {
        if !self.finished.insert(prefix.to_owned()) {
            return;
        }
        let root = Arc::clone(&self.root);
        let end = end_of(prefix);
        let mut noop = ExpandedItem::new(ItemSection::Resources(JUNCTION), &root, place);
        noop.set("name", Datum::new(&*end.name, place));
        self.added.push(Arc::new(noop));
        for (member, _) in members(self).into_iter().flat_map(ends) {
            self.push_edge(&root, [&member, &end], false, place);
        }
    }

    /// Orders the resources in `later` after all that a skipped module would have waited for.
    fn order_through_skipped(&mut self, prefix: String, later: &[Id]) {
        let mut visited = HashSet::from([prefix.clone()]);
        let mut unvisited = vec![prefix];
        while let Some(prefix) = unvisited.pop() {
            for ModuleEdge { user, reference, .. } in self.pass.skipped_edges.iter().filter(|it| it.prefix == prefix) {
                let text = reference.text().unwrap_or_default();
                let from = match awaited_module(&text).map(|name| self.find_module(user, name)) {
                    Some(NamedModule::Used(earlier)) => {
                        self.add_end(&earlier, reference.place, |this| this.members(&earlier));
                        [end_of(&earlier), end_of(&earlier)]
                    }
                    Some(NamedModule::Skipped(earlier)) => {
                        unvisited.extend(visited.insert(earlier.clone()).then_some(earlier));
                        continue;
                    }
                    // The hosts that use the module report its mistakes.
                    Some(NamedModule::Unknown) => continue,
                    None => {
                        let Some(id) = Id::parse(&text) else { continue };
                        let kind = KindTable::canonical(id.kind.as_str());
                        [Id::new(&kind, &format!("{}{}", user.prefix, id.name)), Id::new(&kind, &id.name)]
                    }
                };
                self.skipped.push(SkippedModuleOrder { from, later: later.to_vec() });
            }
        }
    }

    /// Chains the modules of each ordered list. A module without resources on this host is left out.
    fn order_lists(&mut self) -> Vec<OrderedList> {
        let mut lists = IndexMap::<_, Vec<_>>::new();
        for step in &self.pass.list_steps {
            lists.entry((step.user.prefix.len(), Arc::as_ptr(&step.user))).or_default().push(step);
        }
        lists.sort_by(|one, _, other, _| one.0.cmp(&other.0));
        lists.into_values().filter_map(|steps| self.order_list(&steps)).collect()
    }

    fn order_list(&mut self, steps: &[&ListStep]) -> Option<OrderedList> {
        let user = &steps.first()?.user;
        let place = user.ordered_at?;
        let root = Arc::clone(&self.root);
        let mut list_ends: Vec<Id> = Vec::new();
        for step in steps {
            let items = self.pass.items[step.items.clone()].iter().map(|item| &**item);
            let members: Vec<_> = items.filter(|item| item.is_local_resource()).collect();
            if members.is_empty() {
                continue;
            }
            let end = end_of(&step.prefix);
            if let Some(previous) = list_ends.last() {
                for later in members.iter().flat_map(|member| ends(member)).map(|(it, _)| it).chain([end.clone()]) {
                    self.push_edge(&root, [previous, &later], false, place);
                }
            }
            self.add_end(&step.prefix, place, |_| members);
            list_ends.push(end);
        }
        // A module ends after the list in it, and so after the refreshes that waited for the list.
        let last = list_ends.last()?;
        let outer: Vec<_> =
            self.finished.iter().filter(|it| user.prefix.starts_with(*it)).map(|it| end_of(it)).collect();
        for end in outer {
            self.push_edge(&root, [last, &end], false, place);
        }
        Some(OrderedList { place, ends: list_ends })
    }

    /// The waits that reach the end of a module through none of its resources.
    fn empty_module_order(&self) -> Vec<EmptyModuleOrder> {
        let mut order = Vec::new();
        for ModuleWait { edge, awaited, shared } in &self.waits {
            for finished in &self.finished {
                // One of the two modules may contain the other.
                let (inner, outer) = match finished.len() > edge.prefix.len() {
                    true => (finished, &edge.prefix),
                    false => (&edge.prefix, finished),
                };
                let is_shared = |(_, object)| shared.contains(&object);
                if inner.starts_with(outer) && self.members(inner).into_iter().flat_map(ends).all(is_shared) {
                    let own = Id::new(awaited.kind.as_str(), &format!("{}{}", edge.user.prefix, awaited.name));
                    order.push(EmptyModuleOrder { from: [own, awaited.clone()], end: end_of(finished) });
                }
            }
        }
        order
    }

    fn add_edges(&mut self, edge: &'p ModuleEdge) {
        let ModuleEdge { prefix, user, reference, notifies } = edge;
        let (text, place) = (reference.text().unwrap_or_default(), reference.place);
        let name = awaited_module(&text);
        let members = self.members(prefix);
        // What the other end has too cannot come after itself.
        let (other, shared): (Id, HashSet<_>) = match (name, Id::parse(&text)) {
            (Some(name), _) if !notifies => {
                let own_ends = members.iter().flat_map(|member| ends(member)).map(|(end, _)| end);
                let waiters = || own_ends.chain([end_of(prefix)]).collect();
                let Some(other) = self.module_end(user, name, reference, waiters) else { return };
                (end_of(&other), self.members(&other).into_iter().flat_map(objects).collect())
            }
            (None, Some(id)) => {
                let kind = KindTable::canonical(id.kind.as_str()).into_owned();
                let names = [id.name.to_string(), format!("{}{}", user.prefix, id.name)];
                let is_meant = |(end, object): &(Id, (&str, String))| {
                    end.kind.as_str() == kind && names.iter().any(|name| *name == *end.name || *name == object.1)
                };
                let shared =
                    self.members("").into_iter().flat_map(ends).filter(is_meant).map(|(_, object)| object).collect();
                (Id::new(&kind, &id.name), shared)
            }
            _ => {
                let wanted =
                    if *notifies { "notify: expected a resource" } else { "after: expected a module or a resource" };
                return self
                    .problems
                    .push(GraphProblem::error(place, "use", wanted).hint("such as svc[nginx]".to_owned()));
            }
        };
        for (member, _) in members.into_iter().flat_map(ends).filter(|(_, object)| !shared.contains(object)) {
            self.push_edge(user, if *notifies { [&member, &other] } else { [&other, &member] }, *notifies, place);
        }
        self.waits.extend((!notifies).then_some(ModuleWait { edge, awaited: other, shared }));
    }
}

pub(super) fn item_origin(item: &ExpandedItem) -> ItemOrigin {
    let resources = ends(item).filter(|_| item.is_local_resource()).map(|(end, _)| end);
    ItemOrigin { module: item.module.prefix.clone(), place: item.place, resources: resources.collect() }
}

/// The resources of an item, each with the thing that it is about.
fn ends(item: &ExpandedItem) -> impl Iterator<Item = (Id, (&'static str, String))> {
    let names = item.get("names").or(item.get("name")).map_or(&[][..], Datum::as_list);
    let end = |name: &Datum| Some(Id::new(item.section.name(), &name.text()?));
    names.iter().filter_map(end).zip(objects(item))
}
