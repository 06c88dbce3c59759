//! All resources of a graph, as Puppet's types see them. A purge spares what it finds here.

use std::fmt;

use mgmt_engine::Id;
use mgmt_host::system::checksum::short_digest;
use mgmt_resources::kind::{DependencyKey, ResourceRelations};
use serde_json::{Value, json};

/// The types that Puppet has for our kinds whose name is that of the thing itself.
const TYPES_OF_KINDS: [(&str, &str); 7] = [
    ("pkg", "Package"),
    ("svc", "Service"),
    ("user", "User"),
    ("group", "Group"),
    ("mount", "Mount"),
    ("cron", "Cron"),
    ("sysctl", "Sysctl"),
];

/// A list of declarations. Of two with one reference, the first counts.
#[derive(Eq)]
pub(crate) struct KnownResources {
    pub(super) json: String,
    pub(super) digest: String,
}

impl KnownResources {
    pub(super) fn new(declarations: impl IntoIterator<Item = Value>) -> Self {
        let texts: Vec<_> = declarations.into_iter().map(|declaration| declaration.to_string()).collect();
        let json = format!("[{}]", texts.join(","));
        Self { digest: short_digest(&json), json }
    }
}

impl PartialEq for KnownResources {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

/// The declarations may have secrets.
impl fmt::Debug for KnownResources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.digest)
    }
}

/// A resource without parameters.
pub(super) fn mention(type_name: &str, title: &str) -> Value {
    json!({"type": type_name, "title": title, "parameters": {}})
}

/// What a resource of one of our kinds is to Puppet.
pub(super) fn counterparts(id: &Id, relations: &ResourceRelations) -> Vec<Value> {
    let type_name = TYPES_OF_KINDS.iter().find(|(kind, _)| *kind == id.kind.as_str()).map(|(_, name)| *name);
    let provided = relations.provides.iter().filter_map(|key| match key {
        DependencyKey::Path(path) => Some(path),
        _ => None,
    });
    let mut paths: Vec<_> = relations.owns.iter().chain(provided).filter_map(|path| path.to_str()).collect();
    paths.dedup();
    // A mount may have a name beside its path.
    let titles = paths.iter().copied().filter(|_| type_name == Some("Mount")).chain([&*id.name]);
    let named = titles.filter_map(|title| Some(mention(type_name?, title)));
    named.chain(paths.iter().map(|path| mention("File", path))).collect()
}
