//! The resources of a catalog after their translation.

use std::collections::HashSet;

use mgmt_base::diagnostic::Severity;
use mgmt_engine::Id;
use serde_json::{Map, Value};

use crate::puppet::equivalence::Equivalence;
use crate::translation::OrderRole;

/// Longest name in bytes. A title may be a whole script.
const NAME_BYTES_MAX: usize = 240;

/// Puppet checks everything this often. Resources that cannot be watched do the same.
pub(super) const POLL_SECONDS: u64 = 1800;

/// A resource of one of our kinds.
#[derive(Debug, Clone)]
pub(in crate::puppet) struct CatalogItem {
    /// Its kind and name.
    pub id: Id,
    /// Its parameters: texts, numbers, booleans, and lists and maps of texts.
    pub fields: Vec<(&'static str, Value)>,
    /// The keys of its `meta`.
    pub meta: Map<String, Value>,
    /// Whether it has a secret.
    pub is_sensitive: bool,
    /// Whether its type takes a refresh. Puppet then hands that on, whether or not it has done anything.
    pub(super) is_refreshable: bool,
    /// Its part in the order of the manifest.
    pub(in crate::puppet) role: OrderRole,
    /// The states of the host in which it means what its resource means.
    pub(super) equivalence: Equivalence,
    /// The number of its resource in the catalog.
    pub resource: usize,
}

impl CatalogItem {
    pub(super) fn new(kind: &str, name: &str) -> Self {
        let role = match kind {
            "noop" => OrderRole::Relay,
            "pkg" => OrderRole::Package,
            "puppet" => OrderRole::Foreign,
            // The variables of a job hold for those below it too.
            "exec" | "svc" | "cron" => OrderRole::Alone,
            _ => OrderRole::Plain,
        };
        Self {
            id: Id::new(kind, &one_line(name)),
            fields: Vec::new(),
            meta: Map::new(),
            is_sensitive: false,
            is_refreshable: matches!(kind, "exec" | "svc" | "pkg" | "mount"),
            role,
            equivalence: Equivalence::default(),
            resource: 0,
        }
    }

    /// Sets a parameter, unless the value is `None`.
    pub(super) fn set(&mut self, field: &'static str, value: impl Into<Value>) {
        let value = value.into();
        if !value.is_null() {
            self.fields.retain(|(name, _)| *name != field);
            self.fields.push((field, value));
        }
    }

    /// Sets a parameter whose default is `false`.
    pub(super) fn flag(&mut self, field: &'static str, is_set: bool) {
        self.set(field, is_set.then_some(true));
    }

    /// A parameter.
    pub(in crate::puppet) fn get(&self, field: &str) -> Option<&Value> {
        self.fields.iter().find(|(name, _)| *name == field).map(|(_, value)| value)
    }

    /// Sets a parameter whose default is the name.
    pub(super) fn set_unless_named(&mut self, field: &'static str, value: &str) {
        self.set(field, (*self.id.name != *value).then_some(value));
    }
}

/// A title as a name: in one line, not too long, and not the mark of an export.
fn one_line(title: &str) -> String {
    let mut name = title.replace(char::is_control, " ");
    if name.len() > NAME_BYTES_MAX {
        name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
        name.push('…');
    }
    if name.is_empty() || name.starts_with("@@") { format!("'{name}'") } else { name }
}

/// Numbers the items whose names are taken. Only for kinds whose name is not that of the thing itself.
pub(super) fn make_names_unique(items: &mut [CatalogItem]) {
    let mut taken = HashSet::with_capacity(items.len());
    for item in items {
        let has_free_name = ["exec", "noop", "msg", "line", "ini", "cron", "puppet"].contains(&item.id.kind.as_str());
        if has_free_name && !taken.insert(item.id.clone()) {
            if item.id.kind.as_str() == "puppet" && item.get("resource").is_none() {
                item.set("resource", item.id.name.to_string());
            }
            item.id.name = format!("{} #{}", item.id.name, item.resource).into();
        }
    }
}

#[derive(Debug)]
pub(super) enum ResourceFate {
    /// It changes nothing, and keeps what comes before it apart from what comes after it: a class, for example.
    Relay {
        passes_refresh: bool,
    },
    /// It is not chosen: Puppet itself applies it.
    NotChosen,
    /// Only Puppet can apply it: for this reason, or because of its type.
    Foreign(Option<String>),
    Item(Box<CatalogItem>),
}

/// An error or a warning.
#[derive(Debug, Clone)]
pub(in crate::puppet) struct CatalogProblem {
    /// The number of the resource that has it.
    pub resource: Option<usize>,
    /// The reference of that resource.
    pub subject: String,
    /// Whether the catalog is invalid.
    pub severity: Severity,
    /// Whether the resource will fail. That makes the catalog invalid for `mgmt validate`.
    pub is_refusal: bool,
    /// The fault, with its remedy.
    pub message: String,
}

impl CatalogProblem {
    pub(super) fn error(about: Option<(usize, String)>, message: impl Into<String>) -> Self {
        let (resource, subject) = about.unzip();
        let (subject, message) = (subject.unwrap_or_default(), message.into());
        Self { resource, subject, severity: Severity::Error, is_refusal: false, message }
    }

    pub(super) fn warning(about: Option<(usize, String)>, message: impl Into<String>) -> Self {
        Self { severity: Severity::Warning, ..Self::error(about, message) }
    }
}
