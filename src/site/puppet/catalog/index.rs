//! Finds the resources of a catalog by reference, and knows which container has which member.

use std::collections::HashMap;

use serde_json::Value;

use super::format::{Catalog, CatalogResource};

pub(super) struct CatalogIndex<'c> {
    pub(super) resources: &'c [CatalogResource],
    /// The containers of each resource. A class may be in several.
    pub(super) parents: Vec<Vec<usize>>,
    pub(super) is_container: Vec<bool>,
    /// Resources that have the type and title of an earlier one, each with that one.
    pub(super) duplicates: Vec<(usize, usize)>,
    numbers: HashMap<String, usize>,
}

/// A path without `.`, `..`, doubled slashes and one at its end. As in Puppet, no link is read.
pub(super) fn clean_path(path: &str) -> String {
    if path.starts_with('/') && path.contains("/.") {
        let mut parts = Vec::new();
        for part in path.split('/').filter(|part| !["", "."].contains(part)) {
            if part == ".." { parts.truncate(parts.len().saturating_sub(1)) } else { parts.push(part) }
        }
        return format!("/{}", parts.join("/"));
    }
    let mut clean = String::with_capacity(path.len());
    for c in path.chars() {
        if c != '/' || !clean.ends_with('/') {
            clean.push(c);
        }
    }
    if clean.len() > 1 && clean.ends_with('/') {
        clean.pop();
    }
    clean
}

/// The members of a list at any depth, or a single value.
pub(super) fn flatten(value: &Value) -> Vec<&Value> {
    match value {
        Value::Array(items) => items.iter().flat_map(flatten).collect(),
        Value::Null => Vec::new(),
        single => vec![single],
    }
}

/// The path of a `File` or `Concat_file`.
pub(super) fn managed_path(resource: &CatalogResource) -> Option<String> {
    matches!(&*resource.type_name, "File" | "Concat_file")
        .then(|| clean_path(resource.text("path").unwrap_or(&resource.title)))
}

fn key(type_name: &str, title: &str) -> String {
    let mut key = type_name.trim_start_matches("::").to_ascii_lowercase();
    let (is_class, is_file) = (key == "class", key == "file");
    key.push('[');
    match title {
        title if is_class => key.push_str(&title.trim_start_matches("::").to_lowercase()),
        title if is_file => key.push_str(&clean_path(title)),
        title => key.push_str(title),
    }
    key
}

impl<'c> CatalogIndex<'c> {
    pub(super) fn new(catalog: &'c Catalog) -> Self {
        let resources = &catalog.resources[..];
        let is_container = |resource: &CatalogResource| {
            matches!(&*resource.type_name, "Class" | "Stage" | "Node")
                || resource.type_name.contains("::")
                || resource.kind.as_deref() == Some("defined_type")
        };
        let mut index = Self {
            resources,
            parents: vec![Vec::new(); resources.len()],
            is_container: resources.iter().map(is_container).collect(),
            duplicates: Vec::new(),
            numbers: HashMap::with_capacity(resources.len()),
        };
        for (number, resource) in resources.iter().enumerate() {
            let first = *index.numbers.entry(key(&resource.type_name, &resource.title)).or_insert(number);
            index.duplicates.extend((first != number).then_some((number, first)));
        }
        resources.iter().enumerate().for_each(|(number, resource)| index.add_other_names(number, resource));
        for edge in &catalog.edges {
            if let (Some(parent), Some(member)) = (index.find(&edge.source), index.find(&edge.target)) {
                index.parents[member].push(parent);
                index.is_container[parent] = true;
            }
        }
        index
    }

    /// A reference may also name an alias, or the parameter that names the thing itself.
    fn add_other_names(&mut self, number: usize, resource: &CatalogResource) {
        let aliases = resource.parameters.get("alias").map(flatten).unwrap_or_default();
        let own_name = match &*resource.type_name {
            "File" | "Concat_file" => resource.text("path"),
            "Exec" => None,
            _ => resource.text("name"),
        };
        for name in aliases.into_iter().filter_map(Value::as_str).chain(own_name) {
            self.numbers.entry(key(&resource.type_name, name)).or_insert(number);
        }
        if resource.type_name == "Concat_file" {
            self.numbers.entry(key("file", own_name.unwrap_or(&resource.title))).or_insert(number);
        }
    }

    /// The resource that a reference such as `Package[apache2]` names.
    pub(super) fn find(&self, reference: &str) -> Option<usize> {
        let (type_name, title) = reference.strip_suffix(']')?.split_once('[')?;
        let unquoted = || ['\'', '"'].into_iter().find_map(|quote| title.strip_circumfix(quote, quote));
        self.find_titled(type_name, title).or_else(|| self.find_titled(type_name, unquoted()?))
    }

    /// A resource as the subject of a problem.
    pub(super) fn subject(&self, number: usize) -> Option<(usize, String)> {
        self.resources.get(number).map(|resource| (number, resource.reference()))
    }

    pub(super) fn find_titled(&self, type_name: &str, title: &str) -> Option<usize> {
        self.numbers.get(&key(type_name, title)).copied()
    }
}
