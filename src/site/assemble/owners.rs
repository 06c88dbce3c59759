//! Checks that every path, and every other part of the host, belongs to a single resource, and that resources which share
//! something want it in the same state.
//!
//! Paths are compared as written first, and then by where they lead on this host: the same file may be reached through a
//! symbolic link, which exists already or is created by the graph.

pub(super) mod edited_lines;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use foldhash::{HashMap, HashMapExt as _, HashSet, HashSetExt as _};
use mgmt_base::diagnostic::{GraphProblem, GraphProblems};
use mgmt_engine::graph::Graph;
use mgmt_host::system::paths::{RealPaths, split_path};
use mgmt_resources::kind::{DependencyKey, FilePart, KeptState, ResourceRelations};
use mgmt_resources::traits::Subject;

use crate::assemble::claims::real_paths_of;
use crate::assemble::model::VertexTable;

/// Reports each vertex that manages what already belongs to an earlier vertex, or contradicts it.
pub(super) fn check_owners(graph: &Graph, vertices: &VertexTable, problems: &mut GraphProblems) {
    let mut check = OwnerCheck { graph, vertices, problems };
    check.check_names();
    let mut real_paths = real_paths_of(vertices.own_relations()).for_managed_paths();
    check.check_real_paths(&mut real_paths);
    check.check_edited_files(&mut real_paths);
    check.check_homes();
    check.check_members();
}

struct OwnerCheck<'a> {
    graph: &'a Graph,
    vertices: &'a VertexTable,
    problems: &'a mut GraphProblems,
}

impl<'a> OwnerCheck<'a> {
    /// The relations of each vertex of the file, with its number.
    fn relations(&self) -> impl Iterator<Item = (usize, &'a ResourceRelations)> + use<'a> {
        self.vertices.own_relations().iter().enumerate()
    }

    fn report(&mut self, number: usize, first: usize, message: String) {
        self.problems.push(self.problem(number, first, message));
    }

    fn report_path(&mut self, number: usize, first: usize, message: String) {
        self.problems.push(GraphProblem { is_path_conflict: true, ..self.problem(number, first, message) });
    }

    /// The problem that `number` contradicts `first`.
    fn problem(&self, number: usize, first: usize, message: String) -> GraphProblem {
        let hint = format!("also at {}", self.problems.place(self.vertices.locations[first]));
        let subject = self.graph.vertices()[number].id.to_string();
        GraphProblem::error(self.vertices.locations[number], subject, message).hint(hint)
    }

    /// Compares paths as written, exclusive names, and the states of shared things.
    fn check_names(&mut self) {
        let mut owners: HashMap<&[u8], usize> = HashMap::with_capacity(self.vertices.relations.len());
        let mut shared_paths: HashMap<usize, Vec<usize>> = HashMap::new();
        let mut exclusive_names: HashMap<&str, usize> = HashMap::new();
        let mut kept_states: HashMap<&str, (usize, &str)> = HashMap::new();
        for (number, relations) in self.relations() {
            for path in relations.owns.iter().chain(&relations.also_owns) {
                let first = *owners.entry(path.as_os_str().as_bytes()).or_insert(number);
                if first != number {
                    let earlier = shared_paths.entry(first).or_insert_with(|| vec![first]);
                    self.check_shared_path(number, path, earlier);
                    earlier.push(number);
                }
            }
            if let Some(name) = &relations.exclusive_name {
                let first = *exclusive_names.entry(name).or_insert(number);
                if first != number {
                    self.report(number, first, self.describe_owner(first, name));
                }
            }
            for KeptState { property, value } in &relations.keeps {
                let (first, first_value) = *kept_states.entry(property).or_insert((number, value));
                if first_value != *value {
                    let id = &self.graph.vertices()[first].id;
                    let message = format!("wants {property} to be '{value}', but it is '{first_value}' in {id}");
                    self.report(number, first, message);
                }
            }
        }
    }

    /// Compares a resource with the earlier ones that own the same path.
    fn check_shared_path(&mut self, number: usize, path: &Path, earlier: &[usize]) {
        let all = self.vertices.own_relations();
        let relations = &all[number];
        if let Some(first) = earlier.iter().find(|other| !relations.fills_directory_with(&all[**other])) {
            self.report_path(number, *first, self.describe_owner(*first, &format!("its path {}", path.display())));
        } else if let Some(first) = earlier.iter().find(|other| relations.contradicts_in_directory(&all[**other])) {
            let id = &self.graph.vertices()[*first].id;
            self.report_path(number, *first, format!("wants another owner or mode in {} than {id}", path.display()));
        }
    }

    /// Reports each user that joins a group which would remove it again.
    fn check_members(&mut self) {
        for (first, group) in self.relations() {
            let Some(allowed) = &group.only_members else { continue };
            for (number, user) in self.relations().filter(|(_, it)| it.traits.subject == Subject::Account) {
                let joins = user.wants.iter().any(|key| group.provides.contains(key));
                if joins && !user.provides.iter().any(|key| allowed.contains(key)) {
                    let id = &self.graph.vertices()[first].id;
                    self.report(number, first, format!("joins {id}, but is not in its `only_members`"));
                }
            }
        }
    }

    fn describe_owner(&self, owner: usize, claimed: &str) -> String {
        format!("{claimed} already belongs to {}", self.graph.vertices()[owner].id)
    }

    /// Compares paths by where they lead.
    fn check_real_paths(&mut self, real_paths: &mut RealPaths) {
        // Few graphs use paths with links, so the directories are looked up first, each of them once.
        let mut directories: HashSet<&[u8]> = HashSet::new();
        for (_, relations) in self.relations() {
            let Some(path) = &relations.owns else { continue };
            let directory = if relations.owns_directory() { path.as_path() } else { split_path(path).0 };
            if directories.insert(directory.as_os_str().as_bytes()) {
                real_paths.of_target(directory);
            }
        }
        if real_paths.followed().is_empty() {
            return;
        }
        let mut owners: HashMap<PathBuf, usize> = HashMap::new();
        for (number, relations) in self.relations() {
            let Some(path) = &relations.owns else { continue };
            let real = match relations.owns_directory() {
                true => real_paths.of_target(path),
                false => real_paths.of_entry(path),
            };
            let first = *owners.entry(real).or_insert(number);
            let first_relations = &self.vertices.relations[first];
            if let Some(first_path) = first_relations.owns.as_ref().filter(|first_path| *first_path != path)
                && relations.contradicts_owner(first_relations.owned_state.as_ref())
            {
                let (id, first_path) = (&self.graph.vertices()[first].id, first_path.display());
                let message =
                    format!("its path {} is the same as {first_path}, which already belongs to {id}", path.display());
                self.report_path(number, first, message);
            }
        }
    }

    /// Compares the resources that manage parts of a file with the one that writes the whole file.
    fn check_edited_files(&mut self, real_paths: &mut RealPaths) {
        let mut editors: BTreeMap<PathBuf, Vec<(usize, &dyn FilePart)>> = BTreeMap::new();
        for (number, relations) in self.relations() {
            if let Some(edited) = &relations.edited_file {
                editors.entry(real_paths.of_entry(&edited.path)).or_default().push((number, &*edited.part));
            }
        }
        if editors.is_empty() {
            return;
        }
        for (path, parts) in &editors {
            self.check_write_modes(path, parts);
        }
        for (owner, relations) in self.relations() {
            let Some(path) = &relations.owns else { continue };
            let Some(parts) = editors.get(&real_paths.of_entry(path)) else { continue };
            let Some(contents) = self.written_contents(relations) else { continue };
            for (number, _) in parts.iter().filter(|(_, part)| part.edit(&contents).is_some()) {
                let id = &self.graph.vertices()[owner].id;
                let message = format!("contradicts {id}, which manages all of {}", path.display());
                self.report(*number, owner, message);
            }
        }
    }

    /// One editor that replaces the file would detach the bind mount that another preserves.
    fn check_write_modes(&mut self, path: &Path, parts: &[(usize, &dyn FilePart)]) {
        let relations = self.vertices.own_relations();
        let first_with = |in_place| parts.iter().find(|(number, _)| relations[*number].writes_in_place == in_place);
        if let (Some((replacing, _)), Some((preserving, _))) = (first_with(false), first_with(true)) {
            let id = &self.graph.vertices()[*preserving].id;
            let message =
                format!("would replace {}, which {id} writes in place: set `unsafe_writes` on both", path.display());
            self.report(*replacing, *preserving, message);
        }
    }

    /// Finds homes of users in directories that are removed or replaced.
    fn check_homes(&mut self) {
        let homes: BTreeMap<&Path, usize> =
            self.relations().filter_map(|(number, relations)| Some((relations.home.as_deref()?, number))).collect();
        if homes.is_empty() {
            return;
        }
        for (number, relations) in self.relations() {
            let what = match relations {
                _ if relations.removes_path() => "removes",
                _ if relations.replaces_directory => "replaces all of",
                _ => continue,
            };
            let Some(path) = relations.owns.as_deref() else { continue };
            let below = homes.range::<Path, _>((Bound::Excluded(path), Bound::Unbounded)).next();
            if let Some((home, user)) = below.filter(|(home, _)| home.starts_with(path)) {
                let (path, user_id) = (path.display(), &self.graph.vertices()[*user].id);
                let message = format!("{what} {path}, including {}, the home directory of {user_id}", home.display());
                self.report(number, *user, message);
            }
        }
    }

    /// The whole contents that a resource gives to its path; empty if it removes the path. `None` if they are not known,
    /// or if another resource changes their source first.
    fn written_contents(&self, relations: &ResourceRelations) -> Option<Vec<u8>> {
        if relations.removes_path() {
            return Some(Vec::new());
        }
        let is_source = |path: &PathBuf| relations.wants.contains(&DependencyKey::Path(path.clone()));
        let changes_source = |(_, other): (usize, &ResourceRelations)| {
            other.owns.iter().chain(other.edited_file.as_ref().map(|edited| &edited.path)).any(is_source)
        };
        let contents = relations.writes.as_ref()?;
        if self.relations().any(changes_source) { None } else { contents.0.read() }
    }
}
