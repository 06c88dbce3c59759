//! The things that a resource puts on a host, and how each is removed when it has left the graph.
//!
//! Plain values without secrets. The ledger stores them, so their JSON is a stored format: a host can be downgraded
//! only if it gains optional fields, and no variants. Must not know any kind.

mod prune_rule;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_host::system::checksum::short_digest;
use mgmt_host::system::files::FileStamp;
use mgmt_host::system::paths::RealPaths;
use serde::{Deserialize, Serialize};

use crate::params::{ParamValue, Params};

pub use prune_rule::{ByNameReason, PruneRule, Remedy};

/// For `skip_serializing_if`.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// One thing on a host. A resource may have several, and another resource may take one over.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ManagedObject {
    /// Tells it from all others: a path, or words such as `the unit app.service`. What follows a NUL is never shown.
    pub name: String,
    #[serde(rename = "sign")]
    pub evidence: Evidence,
    #[serde(default, skip_serializing_if = "is_default")]
    pub rule: PruneRule,
    #[serde(default, skip_serializing_if = "is_default")]
    pub role: ObjectRole,
    /// The resource that removes it, and whose check can find it. Paths and accounts need none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removal: Option<SharedDeclaration>,
    /// The given parameters whose values stay in force when they are dropped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<Cow<'static, str>>,
    /// Whether it lets somebody in. Accounts and files need not say so, because the host shows that.
    #[serde(default, skip_serializing_if = "is_default")]
    pub grants_access: bool,
    /// For a member of a copied tree: the top of the copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_into: Option<Box<Path>>,
}

/// How the host shows that a thing is there, as mgmt has left it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Evidence {
    /// A file with this size and digest.
    Contents(u64, String),
    /// A file whose contents the graph does not have. The stamp is taken whenever its resource is right.
    Stamp(Option<FileStamp>),
    Link(PathBuf),
    Directory,
    /// A file that was created for its parts.
    Container,
    /// Anything at the path.
    Entry,
    /// One line of this file, which its removal would take out.
    Line(PathBuf),
    /// The same for lines between markers.
    Block(PathBuf),
    /// This line in one of these files.
    Marker(String, Vec<PathBuf>),
    /// The same, above a line with this digest and no other but variables.
    Job(String, Vec<PathBuf>, String),
    /// A sensitive line with this digest in this file.
    HiddenLine(PathBuf, String),
    /// Anything at the path, which was copied into this directory, and is not tracked further.
    Copy(PathBuf),
    /// A thing with another name, which has this path.
    Exists(PathBuf),
    /// A unit that is active or enabled.
    Unit(String),
    Key {
        user: String,
        fingerprint: String,
        comment: String,
    },
    Member {
        user: String,
        group: String,
    },
    /// The account of a person, unless it has expired.
    Login(String),
    User(String),
    Group(String),
    Package(String),
    Mount(PathBuf),
    /// A file of the kernel that has these words.
    Value(PathBuf, String),
    /// Only the check of its resource could tell.
    #[serde(rename = "unseen")]
    CheckOnly,
}

/// What a resource says about a thing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ObjectRole {
    #[default]
    Wanted,
    /// It comes along, as a parent directory does. It is not named if it has to stay.
    Implied,
    /// The resource removes it.
    Unwanted,
}

/// Enough to build a resource without its graph.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Declaration {
    pub kind: String,
    pub name: String,
    /// Those that say which thing is meant, and how it is checked.
    pub params: BTreeMap<String, StoredValue>,
    /// Those that ask for its end.
    pub ending: BTreeMap<String, String>,
}

/// Cheap to clone and to hash. Each new graph does both for all collected lines.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "Declaration")]
pub struct SharedDeclaration {
    hash: u64,
    declaration: Arc<Declaration>,
}

impl From<Declaration> for SharedDeclaration {
    fn from(declaration: Declaration) -> Self {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&declaration);
        Self { hash, declaration: Arc::new(declaration) }
    }
}

impl std::ops::Deref for SharedDeclaration {
    type Target = Declaration;

    fn deref(&self) -> &Declaration {
        &self.declaration
    }
}

impl Hash for SharedDeclaration {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.hash);
    }
}

impl Serialize for SharedDeclaration {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Declaration::serialize(self, serializer)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum StoredValue {
    Bool(bool),
    Count(u64),
    Text(String),
    Texts(Vec<String>),
}

impl Declaration {
    /// A resource with `state: absent`, and with those of these parameters that are given.
    pub fn absent(kind: &str, name: &str, params: &Params, fields: &[&str]) -> Self {
        let store = |(field, value): (&str, &ParamValue)| {
            let value = match value.clone() {
                ParamValue::Bool(flag) => StoredValue::Bool(flag),
                ParamValue::Count(count) => StoredValue::Count(count),
                ParamValue::Text(text) => StoredValue::Text(text),
                ParamValue::Texts(texts) => StoredValue::Texts(texts),
                ParamValue::Bytes(_) | ParamValue::Seconds(_) | ParamValue::Map(_) => return None,
            };
            Some((field.to_owned(), value))
        };
        let params = params.iter().filter(|(field, _)| fields.contains(field)).filter_map(store).collect();
        Self { kind: kind.into(), name: name.into(), params, ending: [("state".into(), "absent".into())].into() }
    }

    #[must_use]
    pub fn with_text(mut self, field: &str, text: impl Into<String>) -> Self {
        self.params.insert(field.to_owned(), StoredValue::Text(text.into()));
        self
    }
}

impl From<StoredValue> for ParamValue {
    fn from(value: StoredValue) -> Self {
        match value {
            StoredValue::Bool(flag) => Self::Bool(flag),
            StoredValue::Count(count) => Self::Count(count),
            StoredValue::Text(text) => Self::Text(text),
            StoredValue::Texts(texts) => Self::Texts(texts),
        }
    }
}

/// Equal for lines that differ only in their blanks.
pub fn line_digest(line: &[u8]) -> String {
    short_digest(line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect::<Vec<_>>().join(&b' '))
}

impl Evidence {
    pub fn of_contents(bytes: &[u8]) -> Self {
        Self::Contents(bytes.len() as u64, short_digest(bytes))
    }

    /// The account to which it gives access.
    pub fn account(&self) -> Option<&str> {
        match self {
            Self::Key { user, .. } | Self::Member { user, .. } | Self::Login(user) => Some(user),
            _ => None,
        }
    }

    /// The file of which it is a part.
    pub fn edited_file(&self) -> Option<&Path> {
        if let Self::Line(path) | Self::Block(path) = self { Some(path) } else { None }
    }
}

impl ManagedObject {
    /// Ends a setting whose value a fresh host has too. Dropping it leaves no difference.
    pub const USUAL: char = '=';
    /// Starts the name of a sensitive part, which goes on with `KIND[NAME] in FILE`.
    pub(crate) const HIDDEN_PART: &str = "the sensitive part ";
    /// The setting of a link. It is in force for as long as the link serves as a directory.
    pub const LINK: &str = "symlink";
    /// The setting of an account whose password the graph sets.
    pub const PASSWORD: &str = "password";
    /// The setting of an account whose primary group the graph sets.
    pub const PRIMARY_GROUP: &str = "group";
    /// The setting of a key that can only run one command.
    pub(crate) const FORCED_COMMAND: &str = "command=";

    pub fn new(name: impl Into<String>, evidence: Evidence, rule: PruneRule) -> Self {
        Self {
            name: name.into(),
            evidence,
            rule,
            role: ObjectRole::Wanted,
            removal: None,
            settings: Vec::new(),
            grants_access: false,
            copied_into: None,
        }
    }

    /// A path that is pruned if mgmt has made it.
    pub fn at(path: &Path, evidence: Evidence) -> Self {
        Self::new(path.to_string_lossy(), evidence, PruneRule::IfCreated)
    }

    /// A thing that is only named.
    pub fn named(name: impl Into<String>, evidence: Evidence, remedy: Remedy) -> Self {
        Self::new(name, evidence, PruneRule::Never(remedy))
    }

    #[must_use]
    pub fn removed_by(self, removal: Declaration) -> Self {
        Self { removal: Some(removal.into()), ..self }
    }

    #[must_use]
    pub fn implied(self) -> Self {
        Self { role: ObjectRole::Implied, ..self }
    }

    #[must_use]
    pub fn unwanted_if(self, is_unwanted: bool) -> Self {
        if is_unwanted { Self { role: ObjectRole::Unwanted, ..self } } else { self }
    }

    /// Takes each parameter, and whether it is in force.
    #[must_use]
    pub fn with_settings(mut self, settings: impl IntoIterator<Item = (impl Into<Cow<'static, str>>, bool)>) -> Self {
        self.settings.reserve_exact(1);
        self.settings.extend(settings.into_iter().filter(|(_, is_set)| *is_set).map(|(it, _)| it.into()));
        self
    }

    /// That of a part may quote its file, so reports first ask whether the file is private.
    pub fn shown_name(&self) -> &str {
        self.name.split_once('\0').map_or(&self.name, |(shown, _)| shown)
    }

    /// The path that it is.
    pub fn path(&self) -> Option<&Path> {
        self.name.starts_with('/').then(|| Path::new(&self.name))
    }

    /// The path that it is, has, or is a part of.
    pub fn file(&self) -> Option<&Path> {
        if let Evidence::Exists(path) = &self.evidence {
            Some(path)
        } else {
            self.evidence.edited_file().or(self.path())
        }
    }

    /// The file of a line, block or setting that mgmt can find in it, whether that is sensitive or not.
    pub fn file_of_part(&self) -> Option<&Path> {
        if let Evidence::HiddenLine(file, _) = &self.evidence { Some(file) } else { self.evidence.edited_file() }
    }

    /// The top of the copied tree of which it is a member.
    pub fn tree(&self) -> Option<&Path> {
        if let Evidence::Copy(top) = &self.evidence { Some(top) } else { self.copied_into.as_deref() }
    }

    pub fn has_setting(&self, name: &str) -> bool {
        self.settings.iter().any(|setting| setting == name)
    }

    /// The file of a sensitive part, of which the ledger has only the name.
    pub fn file_of_hidden_part(&self) -> Option<&Path> {
        Some(Path::new(self.name.strip_prefix(Self::HIDDEN_PART)?.rsplit_once("] in ")?.1))
    }

    /// Gives it the name that all spellings of its path share. A part gets its file into the name.
    pub fn resolve(&mut self, real: &mut RealPaths) {
        if let Evidence::Line(path) | Evidence::Block(path) = &mut self.evidence {
            if !real.has_real_parent(path) {
                *path = real.of_entry(path);
            }
            self.name = [&self.name, " in ", &path.to_string_lossy()].concat();
        } else if let Some(path) = self.path().filter(|path| !real.has_real_parent(path)) {
            self.name = real.of_entry(path).to_string_lossy().into_owned();
        } else if let (Evidence::CheckOnly, PruneRule::IfCreated, Some(start)) =
            (&self.evidence, &self.rule, self.name.find(" /"))
        {
            // The name ends with a key that is a path.
            let (words, path) = self.name.split_at(start + 1);
            self.name = format!("{words}{}", real.of_entry(Path::new(path)).display());
        }
    }
}

/// The things of a resource; `None` if its kind declares none. Always equal, because they repeat the resource.
#[derive(Debug, Clone, Default)]
pub struct DeclaredObjects(pub Option<Vec<ManagedObject>>);

impl<I: IntoIterator<Item = ManagedObject>> From<I> for DeclaredObjects {
    fn from(objects: I) -> Self {
        // Most resources have one, and `collect` would make room for four.
        let mut all = Vec::with_capacity(1);
        all.extend(objects);
        Self(Some(all))
    }
}

impl PartialEq for DeclaredObjects {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for DeclaredObjects {}

/// What the host shows of a thing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    Gone,
    /// As its sign says.
    Intact,
    /// Something else is in its place.
    Changed,
    /// It cannot be looked at now.
    Unreadable,
}
