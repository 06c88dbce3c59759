//! The resources of the last graph, with their paths and places. Commands read it from disk while no agent runs.

mod inputs;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use foldhash::HashMap;
use mgmt_engine::{Graph, Id, Vertex};
use mgmt_host::system::files::Durability;
use mgmt_host::system::files::state::{Damage, StateFile};
use mgmt_resources::kind::ResourceRelations;
use mgmt_resources::traits::{KindTraits, Subject};
use serde::{Deserialize, Serialize};

use mgmt_site::exports::GraphExchange;

/// The place of a resource that prunes something. No file declares it.
pub const REMOVAL_PLACE: &str = "the ledger";

/// An id that is stored and sent as `kind[name]`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(try_from = "String")]
pub struct StoredId(pub Id);

impl TryFrom<String> for StoredId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Id::parse(&text).map(Self).ok_or("expected kind[name]")
    }
}

impl Serialize for StoredId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&[self.0.kind.as_str(), "[", &self.0.name, "]"].concat())
    }
}

/// How a resource treats the paths below its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberUse {
    /// It copies, purges or changes those that no other resource manages.
    Manages,
    /// It replaces or removes all of them.
    Replaces,
}

/// One resource, without its parameters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexedResource {
    /// Its kind and name.
    pub id: StoredId,
    /// The file and line that declare it.
    pub at: Box<str>,
    /// The paths that it writes.
    pub paths: Box<[PathBuf]>,
    /// The unit, package or account that it manages.
    #[serde(rename = "thing", skip_serializing_if = "Option::is_none")]
    pub object: Option<Box<str>>,
    /// How it treats the paths below its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<MemberUse>,
    /// Whether its contents must be neither shown nor kept.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sensitive: bool,
    /// Whether a command has to accept each new version of its file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_check: bool,
    /// Whether its file has to keep its inode.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_place: bool,
    /// The resources that its changes refresh.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notifies: Vec<StoredId>,
    /// Those of its kind. Only the process that has loaded the graph knows them.
    #[serde(skip)]
    pub traits: &'static KindTraits,
    /// Whether only a poll finds its drift.
    #[serde(skip)]
    pub only_polled: bool,
}

impl IndexedResource {
    fn new(vertex: &Vertex, relations: ResourceRelations, at: String) -> Self {
        let members = match relations.replaces_directory || relations.removes_path() {
            true => Some(MemberUse::Replaces),
            false => relations.manages_members.then_some(MemberUse::Manages),
        };
        let mut paths = relations.owns.map_or_else(Vec::new, |path| vec![path]);
        paths.extend(relations.edited_file.map(|file| file.path));
        paths.extend(relations.also_writes);
        let (id, object) = (StoredId(vertex.id.clone()), relations.exclusive_name.map(Into::into));
        Self {
            id,
            at: at.into(),
            paths: paths.into(),
            object,
            members,
            sensitive: vertex.meta.sensitive,
            has_check: relations.has_check,
            in_place: relations.writes_in_place,
            notifies: Vec::new(),
            traits: relations.traits,
            only_polled: relations.only_polled,
        }
    }

    /// Equal for two resources of a kind that manage the same subject. Several resources may edit different parts of one
    /// file, so those have none.
    pub(crate) fn subject_key(&self) -> Option<String> {
        let subject = self.subject().filter(|_| self.traits.subject != Subject::FilePart)?;
        Some(format!("{} {subject}", self.id.0.kind.as_str()))
    }

    /// The thing or path by which it is recognised under another name.
    pub fn subject(&self) -> Option<&str> {
        self.object.as_deref().or_else(|| self.paths.first()?.to_str())
    }
}

/// mgmt 0.4.0 takes an index without these fields for that of an older release, and then holds changes. It may run
/// again after this release, as the rescue program.
#[derive(Debug, Serialize)]
struct RulesOfRelease04 {
    rules: &'static str,
    kind_rules: u32,
}

impl Default for RulesOfRelease04 {
    fn default() -> Self {
        Self { rules: "current", kind_rules: 3 }
    }
}

/// All resources of a graph.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct HostIndex {
    #[serde(flatten, skip_deserializing)]
    rules: RulesOfRelease04,
    pub resources: Vec<IndexedResource>,
    /// The resources that it exports.
    pub exports: Vec<StoredId>,
    /// Only the process that has loaded the graph knows them.
    #[serde(skip)]
    pub inputs: inputs::LateInputs,
    #[serde(skip)]
    numbers: OnceLock<HashMap<Id, usize>>,
}

impl HostIndex {
    /// Indexes a graph. `details` has the relations and the place of each vertex.
    pub fn new(
        graph: &Graph,
        details: impl Iterator<Item = (ResourceRelations, String)>,
        exchange: &GraphExchange,
    ) -> Self {
        let vertices = graph.vertices();
        let mut inputs = inputs::LateInputs::new(exchange);
        let mut resources: Vec<_> = vertices
            .iter()
            .zip(details)
            .inspect(|(vertex, (relations, _))| inputs.add(vertex, relations))
            .map(|(vertex, (relations, at))| IndexedResource::new(vertex, relations, at))
            .collect();
        for edge in graph.all_edges().filter(|edge| edge.notify) {
            resources[edge.from].notifies.push(StoredId(vertices[edge.to].id.clone()));
        }
        inputs.add_edges(graph, |number| !resources[number].traits.writes_contents());
        let exports = exchange.exports.iter().map(|export| StoredId(export.id.clone())).collect();
        Self { resources, exports, inputs, ..Self::default() }
    }

    pub fn get(&self, id: &Id) -> Option<&IndexedResource> {
        let numbers =
            self.numbers.get_or_init(|| self.resources.iter().map(|resource| resource.id.0.clone()).zip(0..).collect());
        numbers.get(id).map(|number| &self.resources[*number])
    }

    /// The resource with this exclusive name.
    pub(crate) fn owner_of(&self, object: &str) -> Option<&Id> {
        self.resources.iter().find(|it| it.object.as_deref() == Some(object)).map(|it| &it.id.0)
    }

    /// The traits of a resource. One that has left the graph gets the cautious ones.
    pub fn traits(&self, id: &Id) -> &'static KindTraits {
        self.get(id).map(|resource| resource.traits).unwrap_or_default()
    }

    /// An index of these resources, and of those that they refresh.
    #[must_use]
    pub fn part<'i>(&'i self, chosen: impl Iterator<Item = &'i IndexedResource>) -> Self {
        let refreshed = |resource: &'i IndexedResource| resource.notifies.iter().filter_map(|id| self.get(&id.0));
        let all = chosen.flat_map(|resource| std::iter::once(resource).chain(refreshed(resource)));
        let by_id: BTreeMap<_, _> = all.map(|resource| (&resource.id, resource)).collect();
        Self { resources: by_id.into_values().cloned().collect(), ..Self::default() }
    }

    /// Adds the resources of another graph that this one lacks.
    #[must_use]
    pub fn merged(mut self, mut other: Self) -> Self {
        other.resources.retain(|resource| self.get(&resource.id.0).is_none());
        self.resources.append(&mut other.resources);
        Self { numbers: OnceLock::new(), ..self }
    }

    /// The file in a state directory.
    pub(crate) fn file(directory: &Path) -> StateFile<Self> {
        StateFile::bare(directory.join("resources"), Damage::Discard("The next run writes it again"))
            .durability(Durability::None)
    }

    /// Reads the index in a state directory. A missing or damaged one is empty.
    pub fn load(directory: &Path) -> Self {
        Self::file(directory).load_or_warn().unwrap_or_default()
    }

    /// Writes the index into a state directory, unless it is there.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn save(&self, directory: &Path) -> io::Result<()> {
        Ok(Self::file(directory).save_if_changed(self)?)
    }
}
