//! What the resources of a graph have claimed of the host so far. A resource that comes from another host, or is made
//! from its values, is added only if it contradicts none of them. So local resources win, and nothing fights.
//!
//! Paths are compared by where they lead on this host. Contradictions among local resources are errors, which `owners`
//! reports.

mod lines;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use foldhash::{HashMap, HashSet};
use mgmt_engine::id::Id;
use mgmt_host::system::paths::{RealPaths, is_within, split_path};
use mgmt_resources::kind::{DependencyKey, EditedFile, KeptState, OwnedState, ResourceRelations, WrittenContents};

pub(super) use lines::Claimant;
use lines::LineIndex;

/// Resolves paths with the symbolic links of this host and those that the graph creates.
pub fn real_paths_of<'a>(relations: impl IntoIterator<Item = &'a ResourceRelations>) -> RealPaths {
    let links = relations.into_iter().filter_map(|found| Some((found.links_to.as_ref()?, found.owns.as_ref()?)));
    RealPaths::with_planned_links(links.map(|(target, path)| (path.clone(), target.clone())).collect())
}

/// Each table leads to numbers in `owners`. Paths are sorted as bytes, because splitting them would dominate the cost.
#[derive(Default)]
pub(super) struct Claims {
    real_paths: RealPaths,
    /// After [`Claims::shrink`]: the links that these paths lead through, with their targets on the host.
    links: Vec<(PathBuf, Option<PathBuf>)>,
    owners: Vec<Id>,
    paths: BTreeMap<OsString, (usize, PathClaim)>,
    edited_files: HashMap<OsString, FileEditors>,
    also_written: HashMap<OsString, usize>,
    homes: BTreeMap<OsString, usize>,
    exclusive_names: HashMap<String, usize>,
    closed_to_exports: HashMap<Box<str>, usize>,
    kept_states: HashMap<String, (&'static str, usize)>,
    /// Paths at which the contents that one resource wants may decide whether another one fits.
    disputed_paths: HashSet<OsString>,
}

#[derive(Default)]
struct FileEditors {
    lines: LineIndex,
    /// The parts that are in that index, and those of other kinds.
    line_parts: Vec<(usize, EditedFile)>,
    other_parts: Vec<(usize, EditedFile)>,
}

/// What a resource wants at the path that it owns.
struct PathClaim {
    as_written: Option<PathBuf>,
    state: Option<OwnedState>,
    contents: Option<WrittenContents>,
    /// The paths that it needs. Its contents may come from them.
    sources: Vec<PathBuf>,
    removes: bool,
    replaces_directory: bool,
}

impl PathClaim {
    fn of(relations: &ResourceRelations) -> Self {
        let path = |key: &DependencyKey| if let DependencyKey::Path(path) = key { Some(path.clone()) } else { None };
        Self {
            as_written: relations.owns.clone(),
            state: relations.owned_state.clone(),
            contents: relations.writes.clone(),
            sources: relations.wants.iter().filter_map(path).collect(),
            removes: relations.removes_path(),
            replaces_directory: relations.replaces_directory,
        }
    }

    const fn decides_contents(&self) -> bool {
        self.contents.is_some() || self.removes
    }

    const fn empties(&self) -> bool {
        self.removes || self.replaces_directory
    }
}

/// The first entry below a directory.
fn first_below<'a, T>(table: &'a BTreeMap<OsString, T>, directory: &Path) -> Option<(&'a OsString, &'a T)> {
    table.range(directory.join("").into_os_string()..).next().filter(|(path, _)| is_within(Path::new(path), directory))
}

impl Claims {
    /// No claims yet. Symbolic links that these resources create count as existing.
    pub(super) fn with_links_of<'a>(relations: impl IntoIterator<Item = &'a ResourceRelations>) -> Self {
        Self { real_paths: real_paths_of(relations).for_managed_paths(), ..Self::default() }
    }

    fn real_path_of(&mut self, relations: &ResourceRelations) -> Option<PathBuf> {
        let path = relations.owns.as_ref()?;
        Some(if relations.owns_directory() { self.real_paths.of_target(path) } else { self.real_paths.of_entry(path) })
    }

    pub(super) fn add(&mut self, id: &Id, relations: &ResourceRelations, claimant: Claimant) {
        let owner = self.owners.len();
        self.owners.push(id.clone());
        if let Some(path) = self.real_path_of(relations) {
            match self.paths.entry(path.into()) {
                Entry::Occupied(entry) => _ = self.disputed_paths.insert(entry.key().clone()),
                Entry::Vacant(entry) => _ = entry.insert((owner, PathClaim::of(relations))),
            }
        }
        self.add_part(owner, relations, claimant);
        for path in &relations.also_writes {
            self.also_written.entry(self.real_paths.of_entry(path).into()).or_insert(owner);
        }
        self.homes.extend(relations.home.clone().map(|home| (home.into(), owner)));
        if let Some(name) = &relations.exclusive_name {
            self.exclusive_names.entry(name.clone()).or_insert(owner);
        }
        if let Some(name) = &relations.closed_to_exports {
            self.closed_to_exports.entry(name.clone()).or_insert(owner);
        }
        for KeptState { property, value } in &relations.keeps {
            self.kept_states.entry(property.clone()).or_insert((*value, owner));
        }
    }

    fn add_part(&mut self, owner: usize, relations: &ResourceRelations, claimant: Claimant) {
        let Some(file) = &relations.edited_file else { return };
        let editors = self.edited_files.entry(self.real_paths.of_entry(&file.path).into()).or_default();
        match &relations.edits {
            Some(edits) => {
                editors.lines.add(edits, owner, claimant);
                editors.line_parts.push((owner, file.clone()));
            }
            None => editors.other_parts.push((owner, file.clone())),
        }
    }

    /// The path that a resource owns and the one that it edits.
    fn written_paths(&mut self, relations: &ResourceRelations) -> impl Iterator<Item = OsString> + use<> {
        let edited = relations.edited_file.as_ref().map(|file| self.real_paths.of_entry(&file.path));
        self.real_path_of(relations).into_iter().chain(edited).map(Into::into)
    }

    /// Notes a resource that was not added because of a contradiction.
    pub(super) fn note_refused(&mut self, relations: &ResourceRelations) {
        let paths = self.written_paths(relations);
        self.disputed_paths.extend(paths);
    }

    /// Keeps only what [`Claims::change_contents`] needs.
    pub(super) fn shrink(self) -> Self {
        let Self { real_paths, mut owners, paths, edited_files, mut disputed_paths, .. } = self;
        let is_decided = |path: &&OsString| paths.get(*path).is_some_and(|(_, owner)| owner.decides_contents());
        disputed_paths.extend(edited_files.keys().filter(is_decided).cloned());
        if edited_files.is_empty() {
            owners = Vec::new();
        }
        let links = real_paths.followed().iter().map(|link| (link.clone(), link.read_link().ok())).collect();
        Self { real_paths, links, owners, edited_files, disputed_paths, ..Self::default() }
    }

    /// Whether the known links are unchanged. There are few, however many directories the graph has.
    pub(super) fn has_same_links(&self) -> bool {
        self.links.iter().all(|(link, target)| link.read_link().ok() == *target)
    }

    /// Whether all paths lead where they did. It looks at each directory.
    pub(super) fn has_same_paths(&self) -> bool {
        self.real_paths.is_current()
    }

    /// Lets a resource want other contents, while its other relations stay. Returns false if that may change which
    /// resources fit; the claims are then of no further use.
    pub(super) fn change_contents(&mut self, id: &Id, relations: &ResourceRelations) -> bool {
        if self.written_paths(relations).any(|path| self.disputed_paths.contains(&path)) {
            return false;
        }
        let Some(file) = &relations.edited_file else { return true };
        let Some(editors) = self.edited_files.get_mut(self.real_paths.of_entry(&file.path).as_os_str()) else {
            return false;
        };
        let parts = if relations.edits.is_some() { &mut editors.line_parts } else { &mut editors.other_parts };
        let Some(position) = parts.iter().position(|(owner, _)| self.owners[*owner] == *id) else { return false };
        let (owner, _) = parts.swap_remove(position);
        editors.lines.remove(owner);
        let fits = self.editor_contradiction(relations, Claimant::New).is_none();
        self.add_part(owner, relations, Claimant::New);
        fits
    }

    /// Why a resource cannot be beside the others, if it would be an error among local ones too.
    pub(super) fn contradiction(&mut self, relations: &ResourceRelations, claimant: Claimant) -> Option<String> {
        if let Some((name, owner)) =
            relations.exclusive_name.as_ref().and_then(|it| self.exclusive_names.get_key_value(it))
        {
            return Some(format!("{name} already belongs to {}", self.owners[*owner]));
        }
        for KeptState { property, value } in &relations.keeps {
            if let Some((other, owner)) = self.kept_states.get(property).filter(|(other, _)| other != value) {
                return Some(format!("{property} would be '{value}', but {} wants '{other}'", self.owners[*owner]));
            }
        }
        self.owner_contradiction(relations)
            .or_else(|| self.editor_contradiction(relations, claimant))
            .or_else(|| self.home_contradiction(relations))
    }

    /// The same for an export. Its author has not seen this graph, so it also yields where a local resource might mean it.
    pub(super) fn export_contradiction(&mut self, relations: &ResourceRelations, claimant: Claimant) -> Option<String> {
        if let Some(why) = self.contradiction(relations, claimant) {
            return Some(why);
        }
        if let Some((name, owner)) =
            relations.closed_to_exports.as_ref().and_then(|it| self.closed_to_exports.get_key_value(it))
        {
            return Some(format!("{name} already belongs to {}", self.owners[*owner]));
        }
        let owned = self.real_path_of(relations);
        if let Some(path) = &owned {
            if let Some((_, (owner, _))) = first_below(&self.paths, path).filter(|_| !relations.owns_directory()) {
                return Some(format!("its path {} has to be a directory for {}", path.display(), self.owners[*owner]));
            }
            if let Some(owner) =
                self.also_written.get(path.as_os_str()).filter(|_| PathClaim::of(relations).decides_contents())
            {
                return Some(format!("its path {} is written by {}", path.display(), self.owners[*owner]));
            }
        }
        for path in &relations.also_writes {
            let claim = self.paths.get(self.real_paths.of_entry(path).as_os_str());
            if let Some((owner, _)) = claim.filter(|(_, other)| other.decides_contents()) {
                return Some(format!("{} manages all of {}", self.owners[*owner], path.display()));
            }
        }
        let edited = relations.edited_file.as_ref().map(|file| self.real_paths.of_entry(&file.path));
        let path = owned.or(edited).filter(|_| !relations.removes_path())?;
        std::iter::successors(Some(&*path), |it| (it.as_os_str().len() > 1).then(|| split_path(it).0)).skip(1).find_map(
            |directory| {
                let (owner, other) = self.paths.get(directory.as_os_str())?;
                let leaves_no_room = other.decides_contents() || other.replaces_directory;
                leaves_no_room.then(|| format!("{} manages all of {}", self.owners[*owner], directory.display()))
            },
        )
    }

    fn owner_contradiction(&mut self, relations: &ResourceRelations) -> Option<String> {
        let (real, path) = (self.real_path_of(relations)?, relations.owns.as_ref()?);
        if let Some((owner, other)) = self.paths.get(real.as_os_str())
            && (other.as_written == relations.owns || relations.contradicts_owner(other.state.as_ref()))
        {
            return Some(format!("its path {} already belongs to {}", path.display(), self.owners[*owner]));
        }
        let editors = self.edited_files.get(real.as_os_str())?;
        let contents = self.written_contents(&PathClaim::of(relations))?;
        let mut parts = editors.line_parts.iter().chain(&editors.other_parts);
        let (owner, _) = parts.find(|(_, file)| file.part.edit(&contents).is_some())?;
        Some(format!("it would undo the change of {} in {}", self.owners[*owner], path.display()))
    }

    fn editor_contradiction(&mut self, relations: &ResourceRelations, claimant: Claimant) -> Option<String> {
        let file = relations.edited_file.as_ref()?;
        let (real, path) = (self.real_paths.of_entry(&file.path), file.path.display());
        if let Some((owner, other)) = self.paths.get(real.as_os_str())
            && self.written_contents(other).is_some_and(|contents| file.part.edit(&contents).is_some())
        {
            return Some(format!("{} manages all of {path}", self.owners[*owner]));
        }
        let editors = self.edited_files.get_mut(real.as_os_str())?;
        // Parts of different kinds have no common description, so they are tried on an empty file.
        let undoes = |first: &EditedFile, second: &EditedFile| {
            let both = first.part.edit(b"").and_then(|contents| second.part.edit(&contents));
            both.is_some_and(|contents| first.part.edit(&contents).is_some())
        };
        let other_kinds = if relations.edits.is_some() { &editors.other_parts } else { &editors.line_parts };
        let owner =
            relations.edits.as_ref().and_then(|edits| editors.lines.opponent(edits, claimant)).or_else(|| {
                other_kinds
                    .iter()
                    .find(|(_, other)| undoes(file, other) || undoes(other, file))
                    .map(|(owner, _)| *owner)
            })?;
        Some(format!("it contradicts {}: each would undo the change of the other in {path}", self.owners[owner]))
    }

    fn home_contradiction(&self, relations: &ResourceRelations) -> Option<String> {
        if let Some(path) =
            relations.owns.as_ref().filter(|_| !self.homes.is_empty() && PathClaim::of(relations).empties())
            && let Some((_, user)) = first_below(&self.homes, path)
        {
            return Some(format!("it would remove the home directory of {}", self.owners[*user]));
        }
        let mut above_home = relations.home.as_ref()?.ancestors().skip(1);
        let (owner, _) = above_home.find_map(|path| self.paths.get(path.as_os_str()).filter(|(_, it)| it.empties()))?;
        Some(format!("{} would remove the user's home directory", self.owners[*owner]))
    }

    /// The whole contents that a resource gives to its path; empty if it removes the path. `None` if they are not known,
    /// or if another resource changes their source first.
    fn written_contents(&self, claim: &PathClaim) -> Option<Vec<u8>> {
        if claim.removes {
            return Some(Vec::new());
        }
        let is_changed = |path: &PathBuf| {
            self.paths.contains_key(path.as_os_str()) || self.edited_files.contains_key(path.as_os_str())
        };
        claim.contents.as_ref().filter(|_| !claim.sources.iter().any(is_changed))?.0.read()
    }
}
