//! How the resources of a graph relate to each other: what each owns, uses, provides and wants.
//!
//! Automatic edges, conflicts and the limits of a purge follow from this. Must not know any kind.

mod copied_tree;
pub(crate) mod ignored_members;
pub(crate) mod resolved_paths;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{Hash as _, Hasher};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use mgmt_host::HostServices;
use mgmt_host::gates::MountExemption;
use mgmt_host::system::accounts::shadow::PasswordHash;
use mgmt_host::system::lines::change::TextChange;
use mgmt_host::system::lines::pattern::EditedLines;
use tokio::time::Instant;

use crate::objects::DeclaredObjects;
use crate::privacy::DeclaredMode;
use crate::traits::{KindTraits, Subject};

pub use copied_tree::CopiedTree;
pub(crate) use copied_tree::TreeAttributes;
use resolved_paths::{DeclaredPaths, LastResolution, ResolvedPaths};

/// How a resource relates to the others of its graph. Automatic edges and conflicts are derived from this.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResourceRelations {
    /// Those of its kind. They are filled in when the resource enters the graph.
    pub traits: &'static KindTraits,
    /// What it puts on the host. Without any, [`KindTraits::leaves_remnants`] decides.
    pub objects: DeclaredObjects,
    /// Whether a mistake hides some of its things, so that none of its earlier ones counts as having left.
    pub has_unknown_objects: bool,
    /// Whether no event tells of its drift, so that only its poll finds it.
    pub only_polled: bool,
    /// The path that this resource owns, normalised, without a trailing slash. Only resources that
    /// [fill one directory](Self::fills_directory_with) may own the same path.
    pub owns: Option<PathBuf>,
    /// Further paths that no other resource may own.
    pub also_owns: Vec<PathBuf>,
    /// The state that it wants at that path. Another resource may reach the path through a symbolic link if it wants
    /// the same state. `None` if no other resource may.
    pub owned_state: Option<OwnedState>,
    /// The contents that it gives to that path.
    pub writes: Option<WrittenContents>,
    /// A file of which it manages a part, without owning the file.
    pub edited_file: Option<EditedFile>,
    /// Further files that its repair may write, itself or through a tool. A pause of one of them pauses the resource.
    pub also_writes: Vec<PathBuf>,
    /// The directories that it writes into, besides those in which its paths are.
    pub writes_into: Vec<PathBuf>,
    /// The paths that a script or tool opens for it. They are checked for untrusted symbolic links before each use.
    pub tool_paths: Vec<PathBuf>,
    /// The disks that it mounts, or may mount.
    pub mount_exemption: Option<Box<MountExemption>>,
    /// Whether a command has to accept each new version of its file.
    pub has_check: bool,
    /// Whether it overwrites its file instead of replacing it.
    pub writes_in_place: bool,
    /// Why it is sensitive, by its own declaration. Filled in when the resource enters the graph.
    pub secrecy: Secrecy,
    /// The lines that it edits in a file. Resources that edit the same file must not contradict each other.
    pub edits: Option<Arc<EditedLines>>,
    /// Something other than a path that only one resource may own, such as `the unit nginx.service`.
    pub exclusive_name: Option<String>,
    /// Like `exclusive_name`, but only against exports: old graphs may have two resources for it.
    pub closed_to_exports: Option<Box<str>>,
    /// The states in which it keeps things that other resources may manage as well.
    pub keeps: Vec<KeptState>,
    /// The directory from which it removes entries that no resource manages.
    pub purges: Option<PathBuf>,
    /// The directory whose members it copies into the one that it owns.
    pub copied_tree: Option<Arc<CopiedTree>>,
    pub declared_mode: DeclaredMode,
    /// Whether it leaves copies alone that somebody has edited.
    pub keeps_edited_copies: bool,
    /// Whether it changes members of the directory that it owns, so that it has to know the paths of other resources.
    pub manages_members: bool,
    /// Whether it replaces the whole directory that it owns, with everything that others have put there.
    pub replaces_directory: bool,
    /// Whether it has to know the paths of other resources, to tell their work in its directory from that of people.
    pub shares_directory: bool,
    /// Whether it decides the owner, group or mode of all that is in the directory that it owns.
    pub decides_member_attributes: bool,
    /// The target of the symbolic link that it creates at `owns`, as the link has it.
    pub links_to: Option<PathBuf>,
    /// Paths that it uses or provides without owning them, normalised. No purge removes them or anything below them. The
    /// paths in `provides` and `wants` need not be repeated.
    pub uses: Vec<PathBuf>,
    /// The home directory of the user that it provides.
    pub home: Option<PathBuf>,
    /// What it declares about the login of the user that it provides.
    pub login: Option<Box<DeclaredLogin>>,
    /// The only users that may want the group which it provides.
    pub only_members: Option<Box<[DependencyKey]>>,
    /// What it provides to the resources that want it.
    pub provides: Vec<DependencyKey>,
    /// What has to come before it. An item that no resource provides adds no edge.
    pub wants: Vec<DependencyKey>,
    /// Set if it removes or stops more than the path that it owns.
    pub teardown: Option<Box<Teardown>>,
    /// The package that it installs.
    pub package: Option<PackageFiles>,
    /// For a unit that a refresh never restarts: its environment files, by its files on the host.
    pub unread_environment: Option<Box<[PathBuf]>>,
    /// Whether it has ticks, which check its successors and refresh none of them.
    pub ticks: bool,
    /// Whether it acts only when it is refreshed.
    pub needs_refresh: bool,
    /// Whether its repair only asks for work that is done later. Times and semaphores of `meta` would not cover that.
    pub acts_later: bool,
    /// Whether it works on data that hosts share. A graph with such a resource needs a mesh.
    pub needs_mesh: bool,
    /// The map in which it keeps an entry that lives only while the host is healthy.
    pub health_map: Option<Box<str>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Secrecy {
    #[default]
    NotSensitive,
    /// It uses a secret.
    HasSecret,
    /// It is declared with `sensitive: true`.
    Explicit,
}

/// The properties of an account that decide whether it can log in, apart from its groups and keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct DeclaredLogin {
    pub user: String,
    pub shell: Option<PathBuf>,
    /// By name or number.
    pub primary_group: Option<String>,
    pub password: Option<PasswordState>,
    /// The day on which the account expires, counted from 1970-01-01.
    pub expiry_day: Option<i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PasswordState {
    Usable,
    /// No password matches.
    Unusable,
    /// The same, and without PAM, sshd refuses keys too.
    Locked,
}

impl PasswordState {
    pub fn of(hash: &PasswordHash) -> Self {
        if hash.is_usable() {
            Self::Usable
        } else if hash.is_locked() {
            Self::Locked
        } else {
            Self::Unusable
        }
    }
}

/// What orders a resource that removes or stops something. It comes before the removal of all that it wants or releases.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Teardown {
    /// The account that it removes.
    pub removes: Option<DependencyKey>,
    /// The paths and accounts that are in use until it has succeeded, besides those that it wants.
    pub releases: Vec<DependencyKey>,
    /// Whether it removes a directory with all members, so that these need not go first.
    pub removes_members: bool,
}

impl Teardown {
    pub(crate) fn removing(account: DependencyKey) -> Box<Self> {
        Box::new(Self { removes: Some(account), ..Self::default() })
    }

    pub(crate) fn releasing(releases: Vec<DependencyKey>) -> Box<Self> {
        Box::new(Self { releases, ..Self::default() })
    }
}

/// The state that a resource gives to the path that it owns. Equal if the type is, because the rest repeats the resource.
#[derive(Clone)]
pub struct OwnedState {
    /// [`DIRECTORY`], [`NOTHING`] or another word.
    pub(crate) entry_type: &'static str,
    pub(crate) details: Arc<dyn StateDetails>,
}

/// Lists what a resource decides about its path. Few graphs need that list.
pub(crate) trait StateDetails: Send + Sync {
    /// The decisions, by name.
    fn decisions(&self) -> BTreeMap<&'static str, String>;
}

impl StateDetails for BTreeMap<&'static str, String> {
    fn decisions(&self) -> Self {
        self.clone()
    }
}

impl fmt::Debug for OwnedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.entry_type)
    }
}

impl PartialEq for OwnedState {
    fn eq(&self, other: &Self) -> bool {
        self.entry_type == other.entry_type
    }
}

impl Eq for OwnedState {}

/// The type of a directory.
pub(crate) const DIRECTORY: &str = "a directory";
/// The decision on the mode of the directories in a tree.
pub(crate) const DIRECTORY_MODE_DECISION: &str = "directory_mode";
/// The type of a path that is removed.
pub(crate) const NOTHING: &str = "nothing";

impl ResourceRelations {
    /// All paths that its repair is known to write.
    pub fn written_paths(&self) -> impl Iterator<Item = &Path> {
        let edited = self.edited_file.iter().map(|file| &file.path);
        self.owns.iter().chain(edited).chain(&self.also_writes).map(PathBuf::as_path)
    }

    /// The source of its copied tree.
    pub fn copies_from(&self) -> Option<&PathBuf> {
        self.copied_tree.as_ref().map(|tree| &tree.source)
    }

    /// Hashes all that stays the same when a resource only wants other contents.
    pub fn hash_without_contents(&self, state: &mut impl Hasher) {
        #[rustfmt::skip]
        let Self {
            traits: _, objects: _, has_unknown_objects, only_polled, owns, also_owns, owned_state, writes, edited_file,
            also_writes, writes_into, mount_exemption, has_check, edits, exclusive_name, closed_to_exports, keeps,
            purges, copied_tree: _, manages_members, replaces_directory, shares_directory, decides_member_attributes,
            links_to, uses, home, only_members, provides, wants, teardown, package, unread_environment, ticks,
            needs_refresh, acts_later, needs_mesh, health_map, keeps_edited_copies, tool_paths, login,
            writes_in_place, secrecy, declared_mode,
        } = self;
        (has_unknown_objects, only_polled, owns, also_owns, also_writes).hash(state);
        (writes_into, tool_paths, mount_exemption, has_check, exclusive_name, closed_to_exports).hash(state);
        (keeps, purges, self.copies_from(), keeps_edited_copies, manages_members, replaces_directory).hash(state);
        (shares_directory, decides_member_attributes, links_to, uses, home, login).hash(state);
        (only_members, provides, wants, teardown, unread_environment, declared_mode).hash(state);
        (ticks, needs_refresh, acts_later, needs_mesh, health_map, writes_in_place, secrecy).hash(state);
        (owned_state.as_ref().map(|it| it.entry_type), writes.is_some(), edits.is_some()).hash(state);
        (edited_file.as_ref().map(|it| &it.path), package.as_ref().map(|it| (&it.name, it.paths.len()))).hash(state);
    }

    /// Whether it is built a second time, with [`GraphPaths`].
    pub const fn needs_graph_paths(&self) -> bool {
        self.manages_members || self.shares_directory
    }

    fn owned_type(&self) -> Option<&str> {
        self.owned_state.as_ref().map(|state| state.entry_type)
    }

    /// Whether it owns a directory. A symbolic link to a directory serves as one.
    pub fn owns_directory(&self) -> bool {
        self.owned_type() == Some(DIRECTORY)
    }

    /// Whether it removes the path that it owns.
    pub fn removes_path(&self) -> bool {
        self.owned_type() == Some(NOTHING)
    }

    /// Whether it removes or stops its thing.
    pub fn tears_down(&self) -> bool {
        self.teardown.is_some() || self.removes_path()
    }

    /// Whether both manage a directory into which they copy different trees, or only one of them copies a tree.
    pub fn fills_directory_with(&self, other: &Self) -> bool {
        let is_directory = |it: &Self| it.traits.subject == Subject::File && it.owns_directory();
        is_directory(self) && is_directory(other) && self.copies_from() != other.copies_from()
    }

    /// Whether two resources that [fill one directory](Self::fills_directory_with) would undo each other's changes.
    pub fn contradicts_in_directory(&self, other: &Self) -> bool {
        let decides_for_other = |one: &Self, two: &Self| {
            one.decides_member_attributes && (one.copied_tree.is_none() || two.decides_member_attributes)
        };
        if decides_for_other(self, other) || decides_for_other(other, self) {
            return self.contradicts_owner(other.owned_state.as_ref());
        }
        let directory_mode = |it: &Self| {
            it.copied_tree.as_ref().and(it.owned_state.as_ref())?.details.decisions().remove(DIRECTORY_MODE_DECISION)
        };
        directory_mode(self).zip(directory_mode(other)).is_some_and(|(own, others)| own != others)
    }

    /// Whether it cannot own an entry that another resource reaches by another path, and wants in that state.
    pub fn contradicts_owner(&self, other: Option<&OwnedState>) -> bool {
        let (Some(own), Some(other)) = (&self.owned_state, other) else { return true };
        let others = other.details.decisions();
        let differs = |(part, wanted): (&&str, &String)| others.get(*part).is_some_and(|other| other != wanted);
        own.entry_type != other.entry_type || own.details.decisions().iter().any(differs)
    }
}

/// A state in which a resource keeps something. Other resources may keep the same thing in the same state, but not in
/// another one.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct KeptState {
    /// The thing and its property, such as `the state of the unit ssh.service`.
    pub property: String,
    /// The state, in one word.
    pub value: &'static str,
}

/// Something that one resource provides and another one depends on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DependencyKey {
    /// Exactly this path.
    Path(PathBuf),
    /// The nearest directory above this path that a resource provides. Only wanted, never provided.
    NearestParent(PathBuf),
    /// Everything that is provided directly inside this directory. Only wanted, never provided.
    ChildrenOf(PathBuf),
    /// The other resources of this directory, if they copy no tree or [an earlier one](CopiedTree::precedes). Only
    /// wanted, never provided.
    DirectoryOf(PathBuf),
    /// The package that ships this path, or else the nearest directory above it. Only wanted, never provided. Wanting
    /// [`DependencyKey::NearestParent`] of a path implies it.
    PackageOf(PathBuf),
    /// A step of the work on packages.
    PackageStep(PackageStep),
    /// A systemd unit, with its suffix. Provided by the resource that creates it or the package that ships it.
    Unit(String),
    /// The user with this name.
    User(String),
    /// The group with this name.
    Group(String),
    /// The group that is created with the user of this name. Only provided: it stands in for a [`DependencyKey::Group`]
    /// that no resource provides.
    OwnGroup(String),
    /// Only provided: the resources that write this file come later.
    Precedes(PathBuf),
    /// The removal of a user from the group with this name. Wanted by the resource that deletes the group.
    MemberRemoval(String),
    /// The resources with this kind, this id, or this [`ResourceRelations::exclusive_name`], and those that provide it.
    Named(String),
}

impl DependencyKey {
    /// Provided by a resource that removes the undeclared things of another kind.
    pub fn purge_of(kind: &str) -> Self {
        Self::Named(format!("the purge of {kind}"))
    }

    /// Provided by a resource that removes this user from all groups that it does not list.
    pub fn exact_groups_of(user: &str) -> Self {
        Self::purge_of(&format!("the groups of {user}"))
    }

    /// The same for SSH keys.
    pub fn exact_keys_of(user: &str) -> Self {
        Self::purge_of(&format!("the keys of {user}"))
    }
}

/// The steps of the work on packages, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PackageStep {
    /// The sources that can be read without TLS.
    PlainSources,
    /// The packages that TLS needs.
    TlsSupport,
    /// The other sources.
    TlsSources,
    /// The refresh of the lists. It only sets an order: a mirror that is down must not block all repairs.
    Lists,
    /// The packages that resources name.
    Packages,
}

impl PackageStep {
    /// What a resource of this step wants.
    pub(crate) fn earlier(self) -> Vec<DependencyKey> {
        let steps: &[Self] = match self {
            Self::PlainSources => &[],
            Self::TlsSupport => &[Self::PlainSources],
            Self::TlsSources => &[Self::TlsSupport],
            Self::Lists => &[Self::PlainSources, Self::TlsSupport, Self::TlsSources],
            Self::Packages => &[Self::PlainSources, Self::TlsSources, Self::Lists],
        };
        steps.iter().copied().map(DependencyKey::PackageStep).collect()
    }
}

/// A package and the files that it is known to ship.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackageFiles {
    /// The package's name.
    pub name: String,
    /// The package's list of files. Empty while the package is not installed: then it is assumed to ship what packages
    /// of its name usually ship.
    pub paths: Arc<[Box<Path>]>,
}

/// The contents that a resource gives to the path that it owns.
pub trait WholeContents: Send + Sync {
    /// The contents, if they are known already and not too large to be compared.
    fn read(&self) -> Option<Vec<u8>>;
}

/// A part of a file that a resource keeps as it wants it.
pub trait FilePart: fmt::Debug + Send + Sync {
    /// The contents after a repair; `None` if nothing is to be repaired.
    ///
    /// # Errors
    /// The place of the part is not there.
    fn try_edit(&self, contents: &[u8]) -> Result<Option<Vec<u8>>, mgmt_engine::resource::Fault>;

    /// The same, but `None` without that place too.
    fn edit(&self, contents: &[u8]) -> Option<Vec<u8>> {
        self.try_edit(contents).ok()?
    }

    /// Whether these changed lines may matter to it. The answer does not read the whole text.
    fn is_concerned_by(&self, _: &TextChange<'_>) -> bool {
        true
    }

    /// Whether its declaration says where in the file it belongs.
    fn has_anchor(&self) -> bool {
        false
    }

    /// Offers it the position of a block that is no longer declared. Returns whether it is that block under a new name.
    fn take_place_of(&self, _: &FormerBlock, _contents: &[u8]) -> bool {
        false
    }
}

/// A block that is no longer declared, but is still in its file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormerBlock {
    /// Its marker lines.
    pub(crate) begin: String,
    pub(crate) end: String,
    /// Whether it is pruned now, so that one write can replace it.
    pub(crate) is_pruned: bool,
}

/// A shared [`WholeContents`]. Always equal, because it repeats what other fields decide.
#[derive(Clone)]
pub struct WrittenContents(pub Arc<dyn WholeContents>);

/// A file and the part of it that a resource manages. Equal if the file is the same.
#[derive(Clone)]
pub struct EditedFile {
    /// The file, normalised.
    pub path: PathBuf,
    pub part: Arc<dyn FilePart>,
    /// The graph sets it if another resource has sensitive contents in the file.
    pub has_secrets: Arc<OnceLock<()>>,
}

impl fmt::Debug for WrittenContents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WrittenContents")
    }
}

impl PartialEq for WrittenContents {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for WrittenContents {}

impl fmt::Debug for EditedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("EditedFile").field(&self.path).finish()
    }
}

impl PartialEq for EditedFile {
    fn eq(&self, other: &Self) -> bool {
        self.path == other.path
    }
}

impl Eq for EditedFile {}

/// The directory in which `useradd` creates homes.
const HOMES: &str = "/home";

/// The paths that the resources of a graph own or use, as written in the graph and normalised.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GraphPaths {
    /// Paths that belong to one resource.
    pub owned: BTreeSet<PathBuf>,
    /// The subset of them whose whole contents a resource decides, or which it removes.
    pub written: BTreeSet<PathBuf>,
    /// The parts of files that resources manage.
    pub edited: Vec<EditedFile>,
    /// The subset of `owned` into which resources copy trees.
    pub filled: BTreeMap<PathBuf, Vec<Arc<CopiedTree>>>,
    /// The subset of `owned` that a resource manages as a directory, without copying a tree.
    pub directories: BTreeSet<PathBuf>,
    /// The subset of `owned` in which a resource decides the owner, group or mode of all members.
    pub attributed: BTreeSet<PathBuf>,
    /// Paths that a resource uses or provides, with everything below them.
    pub used: BTreeSet<PathBuf>,
    /// The home directories of the users.
    pub homes: BTreeSet<PathBuf>,
    /// The users, whose present homes may be elsewhere.
    pub users: BTreeSet<String>,
    /// The symbolic links that resources create, with their targets.
    pub links: BTreeMap<PathBuf, PathBuf>,
    /// Directories whose purge waits until the exports of other hosts are known.
    pub waiting_purges: BTreeSet<PathBuf>,
    last_resolution: LastResolution,
}

impl GraphPaths {
    /// Where the paths led at some time after `since`. It is the same [`Arc`] as long as nothing has changed. Blocks.
    pub(crate) fn resolve(&self, host: &HostServices, since: Instant) -> Arc<ResolvedPaths> {
        let Self { owned, filled, directories, attributed, used, homes, users, links, .. } = self;
        self.last_resolution.resolve(
            DeclaredPaths { owned, filled, directories, attributed, used, homes, users, links },
            host,
            since,
        )
    }

    /// Adds the paths of one resource.
    pub fn add(&mut self, relations: &ResourceRelations) {
        self.owned.extend(relations.owns.clone());
        if relations.writes.is_some() || relations.links_to.is_some() || relations.removes_path() {
            self.written.extend(relations.owns.clone());
        }
        self.edited.extend(relations.edited_file.clone());
        match (&relations.owns, &relations.copied_tree) {
            (Some(path), Some(tree)) => self.filled.entry(path.clone()).or_default().push(Arc::clone(tree)),
            (Some(path), None) if relations.owns_directory() => _ = self.directories.insert(path.clone()),
            _ => {}
        }
        self.attributed.extend(relations.owns.clone().filter(|_| relations.decides_member_attributes));
        self.used.extend(relations.uses.iter().cloned());
        self.homes.extend(relations.home.clone());
        if let (Some(path), Some(target)) = (&relations.owns, &relations.links_to) {
            self.links.insert(path.clone(), target.clone());
        }
        for wanted in &relations.wants {
            if let DependencyKey::Path(path) | DependencyKey::ChildrenOf(path) = wanted {
                self.used.insert(path.clone());
            }
        }
        for provided in &relations.provides {
            match provided {
                DependencyKey::Path(path) if relations.owns.as_ref() != Some(path) => {
                    self.used.insert(path.clone());
                }
                // A user can also be provided by its number, which is not the name of a home.
                DependencyKey::User(name) if !name.starts_with(|first: char| first.is_ascii_digit()) => {
                    self.users.insert(name.clone());
                    if relations.home.is_none() {
                        self.homes.insert(Path::new(HOMES).join(name));
                    }
                }
                _ => {}
            }
        }
    }
}
