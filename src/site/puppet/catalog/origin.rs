//! Where a resource was declared: its manifest, and the nearest class or define that the site itself wrote.

use std::collections::HashMap;
use std::sync::Arc;

use super::index::CatalogIndex;

/// Most containers above a resource that are searched. It also ends a circle.
const DEPTH_MAX: usize = 64;

/// The places of all resources, by number.
#[derive(Debug, Default)]
pub(in crate::puppet) struct ResourceOrigins {
    /// Manifests, each with the code of the site that has led to it, such as `in Class[Profile::Web]`.
    pub sources: Vec<(Option<String>, Arc<str>)>,
    /// The number in `sources`, and the line.
    pub places: Vec<(usize, u32)>,
    /// The nearest class or node, such as `class ntp::config`.
    pub classes: Vec<Arc<str>>,
}

/// Whether a manifest is the site's own. Modules from elsewhere are in a directory called `modules`.
fn is_own(file: &str) -> bool {
    let Some((module, _)) = file.rsplit_once("/manifests/") else { return true };
    let mut names = module.rsplit('/');
    let is_role = names.next().is_some_and(|name| ["profile", "profiles", "role", "roles", "site"].contains(&name));
    is_role || !names.next().is_some_and(|name| name.starts_with("modules") || name == "vendor_modules")
}

struct OriginSearch<'i, 'c> {
    index: &'i CatalogIndex<'c>,
    /// Whether the site has written the body of each container.
    has_own_body: Vec<bool>,
}

impl OriginSearch<'_, '_> {
    fn parent(&self, number: usize) -> Option<usize> {
        self.index.parents[number].iter().copied().find(|parent| self.index.resources[*parent].type_name != "Stage")
    }

    fn upwards(&self, number: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(number), |number| self.parent(*number)).take(DEPTH_MAX)
    }

    fn is_declared_by_site(&self, number: usize) -> bool {
        self.index.resources[number].file.as_deref().is_some_and(is_own)
    }

    /// An included class is in no container, but it has the name of the including one as a tag.
    fn includer(&self, class: usize) -> Option<usize> {
        let tags = self.index.resources[class].tags.iter();
        let classes = tags.filter_map(|tag| self.index.find_titled("class", tag)).filter(|other| *other != class);
        let own = classes.filter(|other| self.has_own_body[*other] || self.is_declared_by_site(*other));
        own.max_by_key(|other| (self.index.resources[*other].tags.len(), *other))
    }

    /// Describes how the site has come to have the members of a container.
    fn describe(&self, container: usize) -> String {
        let reference = |number: usize| self.index.resources[number].reference();
        let is_site = |number: &usize| self.has_own_body[*number] || self.is_declared_by_site(*number);
        let found = self.upwards(container).find(is_site);
        let Some(found) = found.or_else(|| self.upwards(container).find_map(|class| self.includer(class))) else {
            return format!("in {}", reference(container));
        };
        let resource = &self.index.resources[found];
        let (Some(file), true) = (&resource.file, self.is_declared_by_site(found)) else {
            return format!("in {}", reference(found));
        };
        let outer = self.parent(found).or_else(|| self.includer(found));
        let outer = outer.map(|outer| format!(" of {}", reference(outer))).unwrap_or_default();
        format!("in {}{outer} at {file}:{}", reference(found), resource.line.unwrap_or(1))
    }
}

impl ResourceOrigins {
    pub(super) fn find(index: &CatalogIndex<'_>) -> Self {
        let mut search = OriginSearch { index, has_own_body: vec![false; index.resources.len()] };
        for number in 0..index.resources.len() {
            if let (Some(parent), true) = (search.parent(number), search.is_declared_by_site(number)) {
                search.has_own_body[parent] = true;
            }
        }
        let (mut origins, mut numbers, mut names) = (Self::default(), HashMap::new(), HashMap::new());
        for (number, resource) in index.resources.iter().enumerate() {
            let container = search.parent(number).or(index.is_container[number].then_some(number));
            let source = *numbers.entry((&resource.file, container)).or_insert_with(|| {
                let description = container.map(|container| search.describe(container)).unwrap_or_default();
                origins.sources.push((resource.file.clone(), description.into()));
                origins.sources.len() - 1
            });
            origins.places.push((source, resource.line.unwrap_or(1).max(1)));
            let class =
                search.upwards(number).find(|class| matches!(&*index.resources[*class].type_name, "Class" | "Node"));
            let name = || match class.map(|class| &index.resources[class]) {
                Some(node) if node.type_name == "Node" => format!("node {}", node.title).into(),
                Some(class) => format!("class {}", class.title.to_lowercase()).into(),
                None => Arc::<str>::from("class main"),
            };
            origins.classes.push(Arc::clone(names.entry(class).or_insert_with(name)));
        }
        origins
    }
}
