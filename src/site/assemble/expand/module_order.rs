//! Turns `after` and `notify` of a `use`, and references to `module[NAME]`, into plain edges.
//!
//! A module that others wait for gets a `noop` that comes after all its resources, so two modules need as many edges as
//! they have resources, and not their product.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use mgmt_base::diagnostic::{GraphProblem, Printable, SourceLocation, suggest_word};
use mgmt_engine::Id;
use mgmt_resources::traits::Subject;

use super::expander::ExpansionPass;
use super::merge::objects;
use super::output::{ExpandedItem, ItemOrigin, ItemSection, ModuleEdge, ModuleUse};
use crate::assemble::kinds::{JUNCTION, KindTable};
use crate::assemble::model::EmptyModuleOrder;
use crate::jinja::{DataEntry, Datum};

/// The kind and the name of a resource.
type EdgeEnd = (String, String);

struct ModuleOrder<'p> {
    pass: &'p ExpansionPass,
    noop: ItemSection,
    /// The names that its edges use are those of the whole graph.
    root: Arc<ModuleUse>,
    /// The modules that have their `noop`.
    finished: BTreeSet<String>,
    /// Each `after` of a `use`.
    waits: Vec<ModuleWait<'p>>,
    added: Vec<Arc<ExpandedItem>>,
    problems: Vec<GraphProblem>,
}

struct ModuleWait<'p> {
    edge: &'p ModuleEdge,
    awaited: EdgeEnd,
    /// The things that the awaited side declares too. Their resources do not wait.
    shared: HashSet<(&'static str, String)>,
}

fn module_name(reference: &str) -> Option<&str> {
    reference.strip_prefix("module[")?.strip_suffix(']')
}

fn end_name(prefix: &str) -> String {
    format!("module {}", prefix.trim_end_matches('/'))
}

/// Whether an item comes after a `module[NAME]`.
pub(super) fn has_reference(item: &ExpandedItem) -> bool {
    let names_module = |reference: &Datum| reference.text().is_some_and(|text| module_name(&text).is_some());
    item.get("after").is_some_and(|after| after.as_list().iter().any(names_module))
}

/// Adds the edges, and returns the references that are wrong.
pub(super) fn order_modules(pass: &mut ExpansionPass) -> Vec<GraphProblem> {
    let noop = ItemSection::Resources(JUNCTION);
    let root = ModuleUse {
        prefix: String::new(),
        directory: "/".into(),
        identity: String::new(),
        meta: Vec::new(),
        for_modules: Vec::new(),
    };
    let mut order = ModuleOrder {
        pass,
        noop,
        root: Arc::new(root),
        finished: BTreeSet::new(),
        waits: Vec::new(),
        added: Vec::new(),
        problems: Vec::new(),
    };
    order.pass.module_edges.iter().for_each(|edge| order.add_edges(edge));
    let mut replaced = HashMap::new();
    for (number, item) in order.pass.items.iter().enumerate().filter(|(_, item)| has_reference(item)) {
        let resolve = |reference: &Datum| match reference.text().as_deref().and_then(module_name) {
            Some(_) if item.note.is_elsewhere => None,
            Some(name) => order
                .module_end(&item.module, name, reference)
                .map(|prefix| reference.with_text(&format!("noop[{}]", end_name(&prefix)))),
            None => Some(reference.clone()),
        };
        let after = item.get("after").map_or(&[][..], Datum::as_list);
        replaced.insert(number, Datum::list(after.iter().filter_map(resolve).collect(), item.place));
    }
    let empty_module_order = order.empty_module_order();
    let ModuleOrder { added, problems, .. } = order;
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

    fn push_edge(&mut self, module: &Arc<ModuleUse>, ends: [&EdgeEnd; 2], notifies: bool, place: SourceLocation) {
        let mut edge = ExpandedItem::new(ItemSection::Edges, module, place);
        for (key, (kind, name)) in ["from", "to"].into_iter().zip(ends) {
            let entry = |key, text: &str| DataEntry::new(key, Datum::new(text, place));
            edge.set(key, Datum::map(vec![entry("kind", kind), entry("name", name)], place));
        }
        edge.set("notify", Datum::new(notifies, place));
        self.added.push(Arc::new(edge));
    }

    /// The prefix of the module that a file calls `name`, once that has its `noop`. `None` if it is not on this host.
    fn module_end(&mut self, user: &ModuleUse, name: &str, reference: &Datum) -> Option<String> {
        let (pass, place) = (self.pass, reference.place);
        // A module may name its own modules, and those beside it and above it.
        let outer = user.prefix.rmatch_indices('/').map(|(slash, _)| &user.prefix[..=slash]).chain([""]);
        let is_unused =
            |prefix: &String| pass.result.gaps.unused_modules.iter().any(|unused| prefix.starts_with(unused));
        let prefix = outer
            .map(|outer| format!("{outer}{name}/"))
            .find(|prefix| pass.used_modules.contains_key(prefix) || is_unused(prefix));
        let prefix = match prefix {
            Some(prefix) => Some(prefix).filter(|prefix| pass.used_modules.contains_key(prefix))?,
            None if pass.result.gaps.has_unnamed_modules || pass.result.gaps.has_errors => {
                format!("{}{name}/", user.prefix)
            }
            None => {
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
        if self.finished.insert(prefix.clone()) {
            let (root, end) = (Arc::clone(&self.root), (JUNCTION.name.to_owned(), end_name(&prefix)));
            let mut noop = ExpandedItem::new(self.noop, &root, place);
            noop.set("name", Datum::new(end.1.as_str(), place));
            self.added.push(Arc::new(noop));
            for member in self.members(&prefix).into_iter().flat_map(|member| ends(member).map(|(end, _)| end)) {
                self.push_edge(&root, [&member, &end], false, place);
            }
        }
        Some(prefix)
    }

    /// The waits that reach the end of a module through none of its resources.
    fn empty_module_order(&self) -> Vec<EmptyModuleOrder> {
        let mut order = Vec::new();
        for ModuleWait { edge, awaited: (kind, name), shared } in &self.waits {
            for finished in &self.finished {
                // One of the two modules may contain the other.
                let (inner, outer) = match finished.len() > edge.prefix.len() {
                    true => (finished, &edge.prefix),
                    false => (&edge.prefix, finished),
                };
                let is_shared = |(_, object)| shared.contains(&object);
                if inner.starts_with(outer) && self.members(inner).into_iter().flat_map(ends).all(is_shared) {
                    let from = [&format!("{}{name}", edge.user.prefix), name].map(|name| Id::new(kind, name));
                    order.push(EmptyModuleOrder { from, end: Id::new(JUNCTION.name, &end_name(finished)) });
                }
            }
        }
        order
    }

    fn add_edges(&mut self, edge: &'p ModuleEdge) {
        let ModuleEdge { prefix, user, reference, notifies } = edge;
        let (text, place) = (reference.text().unwrap_or_default(), reference.place);
        let name = module_name(&text)
            .or(Some(&text).filter(|text| !text.is_empty() && !text.contains('[')).map(|text| &**text));
        // What the other end has too cannot come after itself.
        let (other, shared): (EdgeEnd, HashSet<_>) = match (name, Id::parse(&text)) {
            (Some(name), _) if !notifies => {
                let Some(other) = self.module_end(user, name, reference) else { return };
                (
                    (JUNCTION.name.to_owned(), end_name(&other)),
                    self.members(&other).into_iter().flat_map(objects).collect(),
                )
            }
            (None, Some(id)) => {
                let kind = KindTable::canonical(id.kind.as_str()).into_owned();
                let names = [id.name.to_string(), format!("{}{}", user.prefix, id.name)];
                let is_meant = |((own_kind, name), object): &(EdgeEnd, (&str, String))| {
                    *own_kind == kind && (names.contains(name) || names.contains(&object.1))
                };
                let shared =
                    self.members("").into_iter().flat_map(ends).filter(is_meant).map(|(_, object)| object).collect();
                ((kind, id.name.to_string()), shared)
            }
            _ => {
                let wanted =
                    if *notifies { "notify: expected a resource" } else { "after: expected a module or a resource" };
                return self
                    .problems
                    .push(GraphProblem::error(place, "use", wanted).hint("such as svc[nginx]".to_owned()));
            }
        };
        for (member, _) in
            self.members(prefix).into_iter().flat_map(ends).filter(|(_, object)| !shared.contains(object))
        {
            self.push_edge(user, if *notifies { [&member, &other] } else { [&other, &member] }, *notifies, place);
        }
        self.waits.extend((!notifies).then_some(ModuleWait { edge, awaited: other, shared }));
    }
}

pub(super) fn item_origin(item: &ExpandedItem) -> ItemOrigin {
    let resources = ends(item).filter(|_| item.is_local_resource()).map(|((kind, name), _)| Id::new(&kind, &name));
    ItemOrigin { module: item.module.prefix.clone(), place: item.place, resources: resources.collect() }
}

/// The resources of an item, each with the thing that it is about.
fn ends(item: &ExpandedItem) -> impl Iterator<Item = (EdgeEnd, (&'static str, String))> {
    let names = item.get("names").or(item.get("name")).map_or(&[][..], Datum::as_list);
    let end = |name: &Datum| Some((item.section.name().to_owned(), name.text()?.into_owned()));
    names.iter().filter_map(end).zip(objects(item))
}
