//! Managed objects: what a resource puts on a host, and how to remove it once the resource is removed from the graph.
//!
//! One resource can manage several objects. A `user`, for example, manages an account, its group memberships and its
//! SSH keys. The ledger records each object, so that the agent can later report it as a remnant (an orphaned object),
//! or prune it, without the graph.
//!
//! These types are plain values without secrets, and do not depend on the code of any kind. Their JSON is a stored
//! format: to keep downgrades possible, add only optional fields, and no variants.

mod declaration;
mod prune_rule;

use std::borrow::Cow;
use std::path::{Path, PathBuf};

use mgmt_host::system::checksum::short_digest;
use mgmt_host::system::files::FileStamp;
use mgmt_host::system::paths::RealPaths;
use serde::{Deserialize, Serialize};

pub use declaration::{Declaration, SharedDeclaration, StoredValue};
pub use prune_rule::{ByNameReason, PruneRule, Remedy};

/// For `skip_serializing_if`.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// One object on a host, such as a file, a unit or an SSH key. Another resource can take it over by declaring an object
/// with the same name.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ManagedObject {
    /// The object's key in the ledger: an absolute path, or words such as `the unit app.service`. Anything after a NUL
    /// character only makes the name unique, and is never shown.
    pub name: String,
    /// How to tell whether the object still exists unchanged.
    #[serde(rename = "sign")]
    pub evidence: Evidence,
    /// When the object may be pruned.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rule: PruneRule,
    #[serde(default, skip_serializing_if = "is_default")]
    pub role: ObjectRole,
    /// A resource that removes the object, and whose check can find it. Paths and accounts need none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removal: Option<SharedDeclaration>,
    /// The declared parameters that stay in effect if the graph stops declaring them, such as a file's `mode`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<Cow<'static, str>>,
    /// Whether the object lets someone log in. Accounts and files leave this unset, because mgmt examines them on the
    /// host.
    #[serde(default, skip_serializing_if = "is_default")]
    pub grants_access: bool,
    /// For a file of a copied tree: the root of the copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_into: Option<Box<Path>>,
}

/// How to recognize an object on the host, and whether it is still as mgmt left it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Evidence {
    /// A file with this size and digest.
    Contents(u64, String),
    /// A file whose contents are not in the graph. The stamp is updated whenever the file's resource is OK.
    Stamp(Option<FileStamp>),
    /// A symbolic link with this target.
    Link(PathBuf),
    Directory,
    /// A file that mgmt created only to hold managed lines or blocks.
    Container,
    /// Any file, directory or link at the object's path.
    Entry,
    /// A line in this file. The object's removal finds the line.
    Line(PathBuf),
    /// A block between markers in this file. The object's removal finds the block.
    Block(PathBuf),
    /// This marker line, in any of these files.
    Marker(String, Vec<PathBuf>),
    /// A cron job: this marker line, in any of these files, above a line with this digest. Only variable assignments
    /// may come between the two.
    Job(String, Vec<PathBuf>, String),
    /// A sensitive line in this file, identified by its digest.
    HiddenLine(PathBuf, String),
    /// Anything at the object's path. It was copied into this directory, and its contents are not tracked.
    Copy(PathBuf),
    /// An object whose name is not a path, and which exists if this path does.
    Exists(PathBuf),
    /// A systemd unit that is active or enabled.
    Unit(String),
    /// An authorized SSH key.
    Key {
        user: String,
        fingerprint: String,
        comment: String,
    },
    /// A user's membership in a group.
    Member {
        user: String,
        group: String,
    },
    /// A person's account that has not expired.
    Login(String),
    User(String),
    Group(String),
    Package(String),
    Mount(PathBuf),
    /// A kernel file, such as one in `/proc/sys`, that contains this value.
    Value(PathBuf, String),
    /// Only the check of the object's resource can find the object.
    #[serde(rename = "unseen")]
    CheckOnly,
}

/// How a resource relates to one of its objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ObjectRole {
    /// The resource declares the object.
    #[default]
    Wanted,
    /// The object is created as a side effect, as a parent directory is. It is not reported if it cannot be pruned.
    Implied,
    /// The resource removes the object.
    Unwanted,
}

/// A digest that is equal for lines that differ only in whitespace.
pub fn line_digest(line: &[u8]) -> String {
    let words: Vec<_> = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect();
    short_digest(words.join(&b' '))
}

impl Evidence {
    pub fn of_contents(bytes: &[u8]) -> Self {
        Self::Contents(bytes.len() as u64, short_digest(bytes))
    }

    /// The account to which the object grants access.
    pub fn account(&self) -> Option<&str> {
        match self {
            Self::Key { user, .. } | Self::Member { user, .. } | Self::Login(user) => Some(user),
            _ => None,
        }
    }

    /// The file that contains the line or block.
    pub fn edited_file(&self) -> Option<&Path> {
        match self {
            Self::Line(path) | Self::Block(path) => Some(path),
            _ => None,
        }
    }
}

impl ManagedObject {
    /// Ends the name of a setting whose declared value is also the system's default. Dropping such a setting leaves no
    /// remnant.
    pub const DEFAULT_VALUE_SUFFIX: char = '=';
    /// Starts the name of a sensitive part of a file, before `KIND[NAME] in FILE`. The ledger stores these names.
    pub(crate) const HIDDEN_PART: &str = "the sensitive part ";
    /// The setting of a symbolic link. It stays in effect for as long as the link serves as a directory.
    pub const LINK: &str = "symlink";
    /// The setting of an account whose password the graph sets.
    pub const PASSWORD: &str = "password";
    /// The setting of an account whose primary group the graph sets.
    pub const PRIMARY_GROUP: &str = "group";
    /// The setting of a key that can only run one command.
    pub(crate) const FORCED_COMMAND: &str = "command=";
    /// The setting of a key that works only from some addresses.
    pub(crate) const SOURCE_LIMIT: &str = "from=";
    pub(crate) const EXPIRED_KEY: &str = "expiry-time=";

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

    /// A path that is pruned if mgmt created it.
    pub fn at(path: &Path, evidence: Evidence) -> Self {
        Self::new(path.to_string_lossy(), evidence, PruneRule::IfCreated)
    }

    /// An object that is reported, but never pruned.
    pub fn reported_only(name: impl Into<String>, evidence: Evidence, remedy: Remedy) -> Self {
        Self::new(name, evidence, PruneRule::Never(remedy))
    }

    /// Whether it is one entry in a list of a script kind, such as a role membership. Its resource may still be declared.
    pub fn is_list_entry(&self) -> bool {
        self.evidence == Evidence::CheckOnly && self.removal.as_ref().is_some_and(|removal| removal.ending.is_empty())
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

    /// Adds settings. Each item is a parameter's name, and whether the resource declares that parameter.
    #[must_use]
    pub fn with_settings(mut self, settings: impl IntoIterator<Item = (impl Into<Cow<'static, str>>, bool)>) -> Self {
        // Most objects have one setting, and the first `push` would make room for four.
        self.settings.reserve_exact(1);
        for (name, is_declared) in settings {
            if is_declared {
                self.settings.push(name.into());
            }
        }
        self
    }

    /// The name to show. The name of a line may quote its file, so reports must first check that the file is not
    /// private.
    pub fn shown_name(&self) -> &str {
        self.name.split_once('\0').map_or(&self.name, |(shown, _)| shown)
    }

    /// The object's path, if the object is a file, a directory or a link.
    pub fn path(&self) -> Option<&Path> {
        self.name.starts_with('/').then(|| Path::new(&self.name))
    }

    /// The object's own path, the path of [`Evidence::Exists`], or the file of a line or block that is not sensitive.
    pub fn file(&self) -> Option<&Path> {
        match &self.evidence {
            Evidence::Exists(path) => Some(path),
            _ => self.evidence.edited_file().or(self.path()),
        }
    }

    /// The file that contains the object, if the object is a line, a sensitive line or a block.
    pub fn file_of_part(&self) -> Option<&Path> {
        match &self.evidence {
            Evidence::HiddenLine(file, _) => Some(file),
            _ => self.evidence.edited_file(),
        }
    }

    /// The root of the copied tree that contains the object.
    pub fn tree(&self) -> Option<&Path> {
        match &self.evidence {
            Evidence::Copy(top) => Some(top),
            _ => self.copied_into.as_deref(),
        }
    }

    pub fn has_setting(&self, name: &str) -> bool {
        self.settings.iter().any(|setting| setting == name)
    }

    /// The file of a sensitive part, for which the ledger has only a name.
    pub fn file_of_hidden_part(&self) -> Option<&Path> {
        let resource_and_file = self.name.strip_prefix(Self::HIDDEN_PART)?;
        let (_, file) = resource_and_file.rsplit_once("] in ")?;
        Some(Path::new(file))
    }

    /// Resolves symbolic links in the object's name, so that all spellings of a path share one ledger entry. Call this
    /// only once, because it appends the file to the name of a line or block.
    pub fn resolve(&mut self, real: &mut RealPaths) {
        if let Evidence::Line(path) | Evidence::Block(path) = &mut self.evidence {
            if !real.has_real_parent(path) {
                *path = real.of_entry(path);
            }
            self.name = [&self.name, " in ", &path.to_string_lossy()].concat();
        } else if let Some(path) = self.path()
            && !real.has_real_parent(path)
        {
            self.name = real.of_entry(path).to_string_lossy().into_owned();
        } else if self.evidence == Evidence::CheckOnly
            && self.rule == PruneRule::IfCreated
            && let Some(start) = self.name.find(" /")
        {
            // A script kind's object whose key is a path. The key ends the name.
            let (words, path) = self.name.split_at(start + 1);
            self.name = format!("{words}{}", real.of_entry(Path::new(path)).display());
        }
    }
}

/// A resource's objects, or `None` if its kind declares none. `eq` always returns true, because the objects follow from
/// the resource's parameters, which are compared anyway.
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

/// The state of an object on the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    Gone,
    /// The object matches its [`Evidence`].
    Intact,
    /// The object was changed, or something else is in its place.
    Changed,
    /// The object cannot be examined now.
    Unreadable,
}
