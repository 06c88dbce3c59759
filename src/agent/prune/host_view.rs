//! Answers the questions of the decision from this host and its new graph. It changes nothing.

mod outlook;
mod path_users;
pub(super) mod references;
mod search;
mod switched_links;

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::Graph;
use mgmt_host::HostServices;
use mgmt_host::system::files::{FileStamp, is_world_readable};
use mgmt_host::system::lines::change::TextChange;
use mgmt_host::system::paths::{RealPaths, paths_in_text, remote_mounts};
use mgmt_resources::kind::{DependencyKey, FilePart, ResourceRelations};
use mgmt_resources::kinds::file::closed_path;
use mgmt_resources::objects::{Declaration, Evidence, ManagedObject, Presence, StoredValue, line_digest};
use mgmt_resources::remnants;
use mgmt_resources::remnants::administrators::AccessOutlook;
use mgmt_resources::traits::Subject;

use self::outlook::{FutureContents, Outlook};
use self::path_users::{PathUsers, is_trigger};
use self::references::{Targets, managed_lines, paths_in_line};
use self::switched_links::switched_links;
use super::decide::{HostChange, HostView, Postponement, Reference, Remnant, SearchGap, Verdict};
use super::described::PruneInput;
use super::ledger::{Entry, Origin, Usage};
use crate::service::index::StoredId;

/// Stands for the unknown directory at which the relative paths of a text start.
const RELATIVE: &str = "/\0";

/// The texts that describe a line. Each follows its field, so that `#include` does not count as a comment.
fn texts_of(line: &Declaration) -> String {
    let text = |(field, value): (&String, &StoredValue)| match value {
        StoredValue::Text(text) => format!("{field} {text}\n"),
        StoredValue::Texts(texts) => format!("{field} {}\n", texts.join(" ")),
        StoredValue::Bool(_) | StoredValue::Count(_) => String::new(),
    };
    line.params.iter().map(text).collect()
}

pub(super) struct LocalView<'a> {
    pub(super) host: &'a Arc<HostServices>,
    pub(super) graph: &'a Graph,
    pub(super) relations: &'a [ResourceRelations],
    real: RefCell<RealPaths>,
    /// The directory of the last new path that was missing, and whether it has no entries at all.
    last_directory: RefCell<Option<(String, bool)>>,
    /// A decision asks for each part several times, and each answer takes the whole file. A removal looks again.
    parts: RefCell<foldhash::HashMap<ManagedObject, Presence>>,
    /// Most graphs have no remnants.
    paths: OnceCell<PathUsers>,
    /// Only a run looks at its site again, and only if it has something to prune.
    pub(super) postponement: &'a dyn Fn() -> Option<Postponement>,
}

/// A file that is missing or cannot be examined may have been private.
pub(super) fn is_public_now(file: &Path) -> bool {
    !remote_mounts::is_remote(file) && file.exists() && is_world_readable(file)
}

fn has_no_entries(directory: &str) -> bool {
    std::fs::read_dir(directory).map_or_else(|error| error.kind() == ErrorKind::NotFound, |mut it| it.next().is_none())
}

/// The names of the parts that are not pruned themselves, but whose lines go with another part. That happens when two
/// resources declared the same line.
pub(super) fn parts_taken_along<'r>(all: &'r [Remnant], host: &Arc<HostServices>) -> BTreeSet<&'r str> {
    let mut by_file = BTreeMap::<_, (Vec<_>, Vec<_>)>::new();
    for remnant in all {
        let Some(file) = remnant.entry.object.evidence.edited_file() else { continue };
        let Some(removal) = remnants::part_removal(&remnant.entry.object, host) else { continue };
        let (going, staying) = by_file.entry(file).or_default();
        match remnant.verdict {
            Verdict::Prune => going.push(removal),
            _ => staying.push((remnant.name(), removal)),
        }
    }
    let mut names = BTreeSet::new();
    for (file, (going, staying)) in by_file.into_iter().filter(|(_, it)| !it.0.is_empty() && !it.1.is_empty()) {
        let Ok(Some(before)) = remnants::read_edited(file) else { continue };
        let after = going.iter().fold(before.clone(), |text, removal| removal.edit(&text).unwrap_or(text));
        let goes_too = |removal: &dyn FilePart| removal.edit(&before).is_some() && removal.try_edit(&after) == Ok(None);
        names.extend(staying.into_iter().filter(|(_, removal)| goes_too(&**removal)).map(|(name, _)| name));
    }
    names
}

impl<'a> LocalView<'a> {
    pub(super) fn new(host: &'a Arc<HostServices>, graph: &'a Graph, relations: &'a [ResourceRelations]) -> Self {
        Self {
            host,
            graph,
            relations,
            real: RefCell::default(),
            last_directory: RefCell::default(),
            parts: RefCell::default(),
            paths: OnceCell::new(),
            postponement: &|| None,
        }
    }

    pub(super) fn of(input: &'a PruneInput<'_>) -> Self {
        Self::new(input.host, input.graph, input.relations)
    }

    fn resolve(&self, path: &Path) -> PathBuf {
        self.real.borrow_mut().of_entry(path)
    }

    fn id(&self, number: usize) -> StoredId {
        StoredId(self.graph.vertices()[number].id.clone())
    }

    fn part_of(&self, described: &Entry) -> Option<&dyn FilePart> {
        Some(&*self.relations[self.graph.number(&described.resource.0)?].edited_file.as_ref()?.part)
    }

    fn paths(&self) -> &PathUsers {
        self.paths.get_or_init(|| PathUsers::new(self.relations))
    }

    fn with_outlook<T>(&self, change: &HostChange<'_>, ask: impl FnOnce(&Outlook<'_>) -> T) -> T {
        let no_graph = PathUsers::default();
        let users = if change.new.is_some() { self.paths() } else { &no_graph };
        ask(&Outlook::new((users, self.relations), change, self.host))
    }

    pub(super) fn with_access<T>(&self, change: &HostChange<'_>, ask: impl FnOnce(&AccessOutlook<'_>) -> T) -> T {
        let ending = &change.going;
        let beginning = change.new.as_deref().unwrap_or_default();
        self.with_outlook(change, |files| {
            ask(&AccessOutlook { host: self.host, files, ending, beginning, declared: &[] })
        })
    }

    /// The file from which a resource copies this member of its tree.
    pub(super) fn source_of(&self, member: &ManagedObject, relations: &ResourceRelations) -> Option<PathBuf> {
        let top = self.real.borrow_mut().of_target(member.copied_into.as_deref()?);
        Some(relations.copies_from()?.join(member.path()?.strip_prefix(top).ok()?))
    }

    /// Whether the member of a copied tree is no longer tracked on its own.
    fn is_left_to_tree(&self, member: &Entry, top: &Path) -> bool {
        let purges = |owner: &usize| self.relations[*owner].purges.is_some();
        match self.paths().owners.get(&self.resolve(top)) {
            // A purge has safeguards of its own.
            Some(owners) => owners.iter().any(purges) && member.object.copied_into.is_some(),
            // The directory is reported in its place.
            None => member.origin != Origin::Created,
        }
    }

    fn path_usage(&self, path: &Path) -> Option<Usage> {
        let (paths, path) = (self.paths(), self.resolve(path));
        for (directory, number) in paths.owners_above(&path) {
            let owner = &self.relations[number];
            let source = owner.copies_from().zip(path.strip_prefix(directory).ok()).map(|(top, rest)| top.join(rest));
            if owner.removes_path() {
                return Some(Usage::Covered(self.id(number)));
            } else if directory == path || source.is_some_and(|source| source.symlink_metadata().is_ok()) {
                return Some(Usage::Wanted);
            }
        }
        let user = paths.users.range(path.clone()..).next().filter(|(used, _)| used.starts_with(&path));
        let user = user.or_else(|| paths.mentions.get_key_value(&path).filter(|_| !path.starts_with("/etc/sudoers.d")));
        let purge = || paths.purge_of(&path, self.relations);
        user.map(|(_, number)| Usage::Needed(self.id(*number))).or_else(|| Some(Usage::Covered(self.id(purge()?))))
    }

    fn is_overwritten(&self, file: &Path) -> bool {
        self.paths().owners_of(&self.resolve(file)).any(|number| self.relations[number].writes.is_some())
    }

    fn editors(&self, file: &Path) -> impl Iterator<Item = (usize, &dyn FilePart)> {
        let numbers = self.paths().editors.get(&self.resolve(file)).into_iter().flatten();
        numbers.filter_map(|number| Some((*number, &*self.relations[*number].edited_file.as_ref()?.part)))
    }

    fn wanted_lines(&self, file: &Path) -> impl Iterator<Item = &String> {
        self.editors(file).flat_map(|(number, _)| &self.relations[number].edits).flat_map(|it| &it.wanted)
    }

    /// The parts that match or want a line that this removal takes out. Each edit reads the whole file, so trying all
    /// parts for all removals would cost the cube of its length.
    fn editors_of_removed_lines(
        &self,
        file: &Path,
        text: &[u8],
        removal: &dyn FilePart,
    ) -> Vec<(usize, &dyn FilePart)> {
        let Some(rest) = removal.edit(text) else { return Vec::new() };
        let change = TextChange::between(text, &rest);
        let is_concerned = |(number, part): &(usize, &dyn FilePart), change: &TextChange<'_>| {
            let mut wanted = self.relations[*number].edits.iter().flat_map(|it| &it.wanted);
            part.is_concerned_by(change)
                || wanted.any(|line| change.changed_lines().iter().any(|removed| removed == line.as_bytes()))
        };
        self.editors(file).filter(|editor| change.as_ref().is_none_or(|change| is_concerned(editor, change))).collect()
    }

    /// Tries the removal on the file as the other parts will leave it.
    fn part_usage(&self, object: &ManagedObject, file: &Path) -> Option<Usage> {
        self.editors(file).next()?;
        let (removal, mut text) = (remnants::part_removal(object, self.host)?, remnants::read_edited(file).ok()??);
        let editors = self.editors_of_removed_lines(file, &text, &*removal);
        for &(number, part) in &editors {
            let Some(edited) = part.edit(&text) else { continue };
            text = edited;
            if removal.edit(&text).is_none() {
                return Some(Usage::Covered(self.id(number)));
            }
        }
        // Its other lines have to go. The event of that brings back the one that is still wanted.
        let rest = removal.edit(&text).filter(|_| !matches!(object.evidence, Evidence::Block(_)))?;
        editors.iter().any(|(_, part)| part.edit(&rest).is_some()).then_some(Usage::Wanted)
    }

    fn covered_by(&self, purge: &DependencyKey) -> Option<Usage> {
        self.relations.iter().position(|it| it.provides.contains(purge)).map(|number| Usage::Covered(self.id(number)))
    }

    fn access_usage(&self, remnant: &Entry, account: &str) -> Option<Usage> {
        // `state: absent` cannot remove a user of a directory service, whose keys would keep working.
        let outlasts_user = matches!(remnant.object.evidence, Evidence::Key { .. })
            && matches!(self.host.accounts.local_user(account), Ok(None));
        let is_removed =
            self.graph.number(&remnant.resource.0).is_some_and(|number| self.relations[number].tears_down());
        if is_removed && !outlasts_user {
            return Some(Usage::Covered(remnant.resource.clone()));
        }
        match &remnant.object.evidence {
            Evidence::Member { .. } => self.covered_by(&DependencyKey::exact_groups_of(account)),
            Evidence::Key { fingerprint, .. } => {
                let file = remnants::keys_file(account, self.host)?;
                let is_wanted =
                    self.wanted_lines(&file).any(|line| remnants::key_fingerprint(line).as_ref() == Some(fingerprint));
                let overwritten = (is_wanted || self.is_overwritten(&file)).then_some(Usage::Overwritten);
                overwritten.or_else(|| self.covered_by(&DependencyKey::exact_keys_of(account)))
            }
            Evidence::Login(_) => {
                // An account that only owns something can expire. cron runs no job for it then.
                let key = DependencyKey::User(account.to_owned());
                let runs_as = |it: &ResourceRelations| {
                    it.wants.contains(&key)
                        && !it.tears_down()
                        && it.owned_state.is_none()
                        && !it.traits.runs_commands
                        && it.traits.subject == Subject::Other
                        && !it.replaces_directory
                };
                self.relations
                    .iter()
                    .position(runs_as)
                    .or_else(|| self.paths().job_users.get(account).copied())
                    .map(|number| Usage::Needed(self.id(number)))
            }
            _ => None,
        }
    }
}

impl HostView for LocalView<'_> {
    fn presence(&self, object: &ManagedObject) -> Presence {
        let look = || match remnants::presence(object, self.host) {
            Presence::Gone if object.file().is_some_and(|file| self.host.safety.mounts.hides(file)) => {
                Presence::Unreadable
            }
            presence => presence,
        };
        match object.evidence.edited_file() {
            Some(_) => *self.parts.borrow_mut().entry(object.clone()).or_insert_with(look),
            None => look(),
        }
    }

    fn presence_before(&self, described: &Entry) -> Presence {
        // The files of a new tree need no lookup each.
        let directory = described.object.path().and(described.object.name.rsplit_once('/')).map(|(it, _)| it);
        let mut last = self.last_directory.borrow_mut();
        let is_empty = last.as_ref().filter(|(last, _)| Some(&**last) == directory).map(|(_, is_empty)| *is_empty);
        if is_empty == Some(true) {
            return Presence::Gone;
        }
        let presence = remnants::presence_before(&described.object, self.part_of(described), self.host);
        if (presence, is_empty) == (Presence::Gone, None) {
            *last = directory.map(|it| (it.to_owned(), has_no_entries(&format!("{it}/"))));
        }
        presence
    }

    fn line_takeover(&self, former: &ManagedObject, described: &Entry) -> Option<remnants::LineTakeover> {
        remnants::line_takeover(former, self.part_of(described)?, self.host)
    }

    fn usage(&self, remnant: &Entry) -> Option<Usage> {
        let object = &remnant.object;
        match (object.evidence.edited_file(), object.evidence.account(), &object.evidence) {
            (Some(file), ..) if self.is_overwritten(file) => Some(Usage::Overwritten),
            (Some(file), ..) => self.part_usage(object, file),
            (_, Some(account), _) => self.access_usage(remnant, account),
            _ if object.tree().is_some_and(|top| self.is_left_to_tree(remnant, top)) => Some(Usage::Overwritten),
            _ if object.is_list_entry() => self.covered_by(&DependencyKey::purge_of(&remnant.resource.0.to_string())),
            (_, _, Evidence::CheckOnly) if object.grants_access => {
                self.covered_by(&DependencyKey::purge_of(remnant.resource.0.kind.as_str()))
            }
            (_, _, Evidence::HiddenLine(file, digest)) => {
                let is_wanted = self.wanted_lines(file).any(|line| line_digest(line.as_bytes()) == *digest);
                (is_wanted || self.is_overwritten(file)).then_some(Usage::Overwritten)
            }
            (_, _, Evidence::Job(_, files, _)) => {
                files.iter().any(|file| self.is_overwritten(file)).then_some(Usage::Overwritten)
            }
            _ => self.path_usage(object.file()?),
        }
    }

    fn is_waiting(&self, resource: &StoredId) -> bool {
        self.graph.number(&resource.0).is_some_and(|number| {
            self.graph.vertices()[number].is_stand_in() || self.relations[number].has_unknown_objects
        })
    }

    fn is_behind_switched_link(&self, remnant: &Entry) -> bool {
        let Some((number, former)) = self.graph.number(&remnant.resource.0).zip(remnant.object.file()) else {
            return false;
        };
        let is_declared =
            |link: &Path| self.paths().owners_of(link).any(|owner| self.relations[owner].links_to.is_some());
        self.relations[number].written_paths().any(|declared| {
            let links = switched_links(declared, former, &mut self.real.borrow_mut());
            links.iter().any(|link| !is_declared(link))
        })
    }

    fn is_empty_without(&self, container: &ManagedObject, going: &[&ManagedObject]) -> bool {
        let path = Path::new(&container.name);
        if container.evidence == Evidence::Directory {
            let going: foldhash::HashSet<_> = going.iter().filter_map(|object| object.file()).collect();
            let members = remnants::members(path, going.len());
            return members
                .map_or_else(|_| !self.exists(path), |members| members.iter().all(|it| going.contains(&**it)));
        }
        let removals = going.iter().filter_map(|part| remnants::part_removal(part, self.host));
        let is_emptied = |text: Vec<u8>| removals.fold(text, |text, it| it.edit(&text).unwrap_or(text)).is_empty();
        remnants::read_edited(path).is_ok_and(|text| text.is_none_or(is_emptied))
    }

    fn unit_files(&self, unit: &str) -> Vec<PathBuf> {
        remnants::unit_files(unit).iter().map(|file| self.resolve(file)).collect()
    }

    fn units_of(&self, file: &Path) -> Vec<String> {
        let in_systemd = file.parent().is_some_and(|directory| directory.ends_with("systemd/system"));
        let Some(stem) = file.file_stem().and_then(|stem| stem.to_str()).filter(|_| in_systemd) else {
            return Vec::new();
        };
        let needs_file = |unit: &String| {
            let service =
                is_trigger(unit.as_ref()).then(|| Path::new(unit).with_extension("service").display().to_string());
            unit.starts_with(stem)
                && service.iter().chain([unit]).flat_map(|it| self.unit_files(it)).any(|it| it == file)
        };
        match remnants::active_units(self.host) {
            Ok(units) => units.into_iter().filter(needs_file).collect(),
            Err(error) => vec![format!("that cannot be read ({error})")],
        }
    }

    fn package_owners(&self, paths: &[&Path]) -> Option<BTreeMap<PathBuf, String>> {
        let warn = |error: &_| tracing::warn!("no files are pruned: cannot list the files of packages: {error}");
        self.host.packages.owners_of(paths).inspect_err(warn).ok()
    }

    fn file_stamp(&self, object: &ManagedObject) -> Option<FileStamp> {
        remnants::file_stamp(object)
    }

    fn real_path(&self, path: &Path) -> PathBuf {
        self.resolve(path)
    }

    fn is_public(&self, file: &Path) -> bool {
        let mut closed = self.graph.vertices().iter().filter_map(|vertex| closed_path(&vertex.resource));
        is_public_now(file) && !closed.any(|path| file.starts_with(self.real.borrow_mut().of_target(path)))
    }

    fn gives_sudo(&self, rule: &ManagedObject, account: &str) -> bool {
        let text = match (&rule.evidence, rule.file().map(remnants::read_edited)) {
            (Evidence::Line(_), _) => rule.removal.as_deref().map_or_else(String::new, texts_of),
            (_, Some(Ok(Some(text)))) => String::from_utf8_lossy_owned(text),
            (_, unread) => return matches!(unread, Some(Err(_))),
        };
        let accounts = &self.host.accounts;
        let groups = accounts.local_user(account).into_iter().flatten().flat_map(|user| user.groups);
        let groups: Vec<_> = groups.filter_map(|gid| Some(format!("%{}", accounts.group_name(gid)?))).collect();
        let mut words = text.split(|evidence: char| evidence.is_whitespace() || ",=\"".contains(evidence));
        account != "root" && words.any(|word| word == account || groups.iter().any(|group| group == word))
    }

    fn paths_in(&self, object: &ManagedObject) -> Option<Vec<PathBuf>> {
        let text = match (&object.evidence, object.file()) {
            (Evidence::Line(_), _) => texts_of(object.removal.as_ref()?),
            (Evidence::HiddenLine(file, digest), _) => {
                let text = String::from_utf8_lossy(&remnants::read_edited(file).ok()??).into_owned();
                text.lines().find(|line| line_digest(line.as_bytes()) == *digest)?.to_owned()
            }
            _ if self.presence(object) == Presence::Unreadable => return None,
            (_, Some(file)) if !file.is_file() => String::new(),
            (_, file) => managed_lines(&remnants::read_edited(file?).ok()?.unwrap_or_default()).join("\n"),
        };
        let words = text.lines().flat_map(|line| paths_in_line(line, Some(RELATIVE.as_ref())));
        let path = |word: PathBuf| {
            let plain = word.ancestors().find(|it| !it.as_os_str().as_encoded_bytes().contains(&b'*'))?;
            if plain.starts_with(RELATIVE) { plain.file_name().map(PathBuf::from) } else { Some(self.resolve(plain)) }
        };
        let mut paths: Vec<_> = words.filter_map(path).collect();
        // A whole file has too many words that only look like the name of a file beside it.
        if let Evidence::Line(file) | Evidence::HiddenLine(file, _) = &object.evidence {
            let beside = paths_in_text(&text, file.parent()).filter(|path| path.extension().is_some());
            paths.extend(beside.map(|path| self.resolve(&path)));
        }
        Some(paths)
    }

    fn exists(&self, path: &Path) -> bool {
        path.symlink_metadata().is_ok()
    }

    fn grants_access(&self, object: &ManagedObject) -> bool {
        remnants::access::grants_access(object, self.host)
    }

    fn references(&self, paths: &BTreeSet<&Path>, sites: &[&Path]) -> Result<Vec<Reference>, SearchGap> {
        let mut references = search::search(self.host, paths, sites)?;
        references.retain(|it| !remnants::access::grants_through(&it.file, &it.target, self.host));
        Ok(references)
    }

    fn reference_ends(&self, references: &[Reference], change: &HostChange<'_>) -> Vec<Option<Vec<StoredId>>> {
        let end = |outlook: &Outlook<'_>, Reference { file, target, .. }: &Reference| {
            let (contents, writers) = outlook.contents(file).ok()?;
            let lasts = match contents {
                FutureContents::Gone | FutureContents::Unknown => false,
                FutureContents::Text(text) => !Targets::new(&BTreeSet::from([&**target])).in_text(&text).is_empty(),
                FutureContents::Unchanged => true,
            };
            (!lasts).then(|| writers.into_iter().map(|number| self.id(number)).collect())
        };
        if references.is_empty() {
            return Vec::new();
        }
        self.with_outlook(change, |outlook| references.iter().map(|reference| end(outlook, reference)).collect())
    }

    fn administrators(&self, change: &HostChange<'_>) -> Option<BTreeSet<String>> {
        self.with_access(change, |access| access.administrators().ok())
    }

    fn keeps_credentials(&self, account: &str, counts_password: bool, change: &HostChange<'_>) -> bool {
        self.with_access(change, |access| access.keeps_credentials(account, counts_password).unwrap_or(true))
    }

    fn postponement(&self) -> Option<Postponement> {
        (self.postponement)()
    }
}
