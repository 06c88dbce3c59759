//! Which resources of a graph own, edit, use or mention each path.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use mgmt_host::system::paths::RealPaths;
use mgmt_resources::kind::{DependencyKey, ResourceRelations};
use mgmt_site::assemble::real_paths_of;

use super::references::{managed_lines, paths_in_line};

/// Vertex numbers by resolved path.
#[derive(Default)]
pub(super) struct PathUsers {
    /// Only a directory can have several.
    pub(super) owners: BTreeMap<PathBuf, Vec<usize>>,
    /// Of the files that a resource writes beside the one that it owns, such as the service of a timer.
    pub(super) generators: BTreeMap<PathBuf, usize>,
    pub(super) editors: BTreeMap<PathBuf, Vec<usize>>,
    pub(super) users: BTreeMap<PathBuf, usize>,
    /// In the text of a managed file, such as `ExecStart` or `include`.
    pub(super) mentions: BTreeMap<PathBuf, usize>,
    pub(super) job_users: BTreeMap<String, usize>,
}

/// Whether a unit starts the service of its name.
pub(super) fn is_trigger(unit: &Path) -> bool {
    unit.extension().is_some_and(|ending| ["timer", "socket", "path"].iter().any(|it| ending == *it))
}

impl PathUsers {
    pub(super) fn new(all: &[ResourceRelations]) -> Self {
        let (mut paths, mut real) = (Self::default(), real_paths_of(all));
        for (number, relations) in all.iter().enumerate() {
            let owned = relations.owns.iter().chain(&relations.also_owns);
            owned.for_each(|path| paths.owners.entry(real.of_entry(path)).or_default().push(number));
            let is_provided = |path: &&PathBuf| relations.provides.contains(&DependencyKey::Path((*path).clone()));
            let generated = relations.also_writes.iter().filter(is_provided);
            paths.generators.extend(generated.map(|path| (real.of_entry(path), number)));
            if let Some(file) = &relations.edited_file {
                paths.editors.entry(real.of_entry(&file.path)).or_default().push(number);
            }
            if !relations.tears_down() {
                paths.add_uses(number, relations, &mut real);
            }
            paths.add_mentions(number, relations, &mut real);
        }
        paths
    }

    pub(super) fn owners_of(&self, path: &Path) -> impl Iterator<Item = usize> + use<'_> {
        self.owners.get(path).into_iter().flatten().copied()
    }

    /// The owners of a path and of the directories above it, the nearest first.
    pub(super) fn owners_above<'p>(&self, path: &'p Path) -> impl Iterator<Item = (&'p Path, usize)> {
        path.ancestors().flat_map(|above| self.owners_of(above).map(move |number| (above, number)))
    }

    /// The resource whose purge reaches a path. A directory with its own resource ends the purges above it.
    pub(super) fn purge_of(&self, path: &Path, all: &[ResourceRelations]) -> Option<usize> {
        let (nearest, _) = self.owners_above(path).next()?;
        self.owners_of(nearest).find(|number| all[*number].purges.is_some())
    }

    fn add_uses(&mut self, number: usize, relations: &ResourceRelations, real: &mut RealPaths) {
        let keys = relations.wants.iter().chain(&relations.provides);
        let named = keys.filter_map(|key| if let DependencyKey::Path(path) = key { Some(&**path) } else { None });
        let used = relations.uses.iter().chain(&relations.home).map(PathBuf::as_path);
        for path in named.chain(used).chain(relations.written_paths()) {
            // A link on the way is used too.
            self.users.extend([(real.of_entry(path), number), (path.to_owned(), number)]);
        }
        if let Some(unit) = relations.owns.as_ref().filter(|it| is_trigger(it)) {
            self.users.insert(real.of_entry(&unit.with_extension("service")), number);
        }
    }

    fn add_mentions(&mut self, number: usize, relations: &ResourceRelations, real: &mut RealPaths) {
        let is_crontab =
            relations.written_paths().any(|it| it.starts_with("/etc/cron.d") || it.ends_with("etc/crontab"));
        // The text of a part is what it would write into an empty file.
        let of_part = || relations.edited_file.as_ref()?.part.edit(b"");
        let contents = relations.writes.as_ref().and_then(|it| it.0.read()).or_else(of_part);
        let parts = relations.edits.iter().flat_map(|edits| &edits.wanted).map(String::as_bytes);
        for line in contents.as_deref().into_iter().chain(parts).flat_map(managed_lines) {
            self.mentions.extend(paths_in_line(&line, None).map(|path| (real.of_entry(&path), number)));
            let user = line.split_whitespace().nth(if line.starts_with('@') { 1 } else { 5 }).filter(|_| is_crontab);
            self.job_users.extend(user.map(|user| (user.to_owned(), number)));
        }
    }
}
