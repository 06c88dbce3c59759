//! Copies a site from the directory of its author into the directory that the agent provides.

use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use mgmt_base::diagnostic::{GraphProblems, Printable};
use mgmt_base::failure::{Exit, Failure};
use mgmt_host::shell::quoted_if_needed;
use mgmt_host::system::files::{if_present, paths_in, sync_directory};
use mgmt_host::system::paths::normalize_path;
use mgmt_site::assemble::expand::NamedFiles;
use mgmt_site::site_files::{USUAL_GRAPH_FILE, graph_path, prune_name, syntax_problem};

use super::site_directory::PRIVATE_MODE;
use super::{CopyDestination, SiteOffer};
use crate::git_checkout::VERSION_CONTROL_NAMES;
use crate::prune::Operator;

/// The part of an author's files that is copied. All paths are real ones.
#[derive(Debug)]
pub struct SiteOrigin {
    /// The directory that becomes the agent's site directory.
    pub top: PathBuf,
    /// `top`, or its only member that is copied.
    taken: PathBuf,
    graph: PathBuf,
}

fn shown(path: &Path) -> String {
    Printable(&path.to_string_lossy()).to_string()
}

impl SiteOrigin {
    /// A `graph.yaml` is copied with its directory. A graph with another name may be one of many, and is copied alone.
    ///
    /// # Errors
    /// There is no such graph, or it is outside `root`.
    pub fn find(graph: &Path, root: Option<&Path>) -> Result<Self, Failure> {
        let real = |path: &Path| {
            path.canonicalize()
                .map_err(|error| Failure::new(Exit::Graph, format!("cannot read {}: {error}", shown(path))))
        };
        let given = graph_path(&std::path::absolute(graph).unwrap_or_else(|_| graph.to_owned()));
        real(&given)?;
        // Relative paths start beside the graph file, even if that is a link.
        let graph = match given.parent().zip(given.file_name()).filter(|_| !given.is_dir()) {
            Some((directory, name)) => real(directory)?.join(name),
            None => real(&given)?,
        };
        let top = root.map_or_else(|| Ok(graph.parent().unwrap_or(&graph).to_owned()), real)?;
        if !graph.starts_with(&top) || graph == top {
            let message = format!("--root must be a directory above {}, but is {}", shown(&graph), shown(&top));
            return Err(Failure::new(Exit::Usage, message));
        }
        let taken = if root.is_some() || graph.ends_with(USUAL_GRAPH_FILE) { &top } else { &graph }.clone();
        Ok(Self { top, taken, graph })
    }

    /// The path of the graph within the copy.
    pub fn relative_graph(&self) -> &Path {
        self.graph.strip_prefix(&self.top).expect("`find` has checked that")
    }

    /// # Errors
    /// The graph file has a syntax error, so the agent could not recognize the site by its name.
    pub fn offer(&self, operator: Operator) -> Result<SiteOffer, GraphProblems> {
        if let Some(problem) = syntax_problem(&self.graph) {
            let mut problems = GraphProblems::for_file(shown(&self.graph));
            problems.push(problem);
            return Err(problems);
        }
        Ok(SiteOffer {
            origin: self.taken.clone(),
            origin_graph: self.graph.clone(),
            graph: self.relative_graph().to_owned(),
            name: prune_name(&self.graph),
            operator,
            restores: None,
        })
    }

    /// Makes the copy, and syncs it to disk.
    ///
    /// # Errors
    /// A file cannot be read or written, or the site needs files that were not copied.
    pub fn copy_to(&self, destination: &CopyDestination) -> Result<(), Failure> {
        let copy = &destination.copy;
        let unwritable = |error| Failure::path("write", copy, &error);
        fs::create_dir(copy).map_err(unwritable)?;
        let members = if self.taken == self.top { self.members(&self.top)? } else { vec![self.taken.clone()] };
        members.iter().try_for_each(|member| self.copy_entry(member, copy))?;
        for path in &destination.managed {
            let (from, to) = (destination.site.join(path), copy.join(path));
            carry_over(&from, &to).map_err(|error| Failure::path("copy", &from, &error))?;
        }
        fs::set_permissions(copy, Permissions::from_mode(PRIVATE_MODE)).map_err(unwritable)?;
        sync_directory(copy).map_err(unwritable)?;
        // Both graphs name a file if its path is absolute. That is a file of the host.
        let named = |graph: PathBuf| {
            let paths = NamedFiles::of([graph]).with_includes_and_kinds();
            paths.map_err(|error| Failure::new(Exit::Unavailable, format!("cannot start a thread: {error}")))
        };
        let of_host = named(copy.join(self.relative_graph()))?;
        let left_behind = named(self.graph.clone())?.into_iter().filter(|it| !it.starts_with(&self.taken));
        match Vec::from_iter(left_behind.filter(|path| !of_host.contains(path))).as_slice() {
            [] => Ok(()),
            paths => Err(self.needs_root(paths)),
        }
    }

    /// The failure of a site that uses these paths, which are not copied.
    pub fn needs_root(&self, paths: &[PathBuf]) -> Failure {
        let contains_all = |directory: &&Path| paths.iter().all(|path| path.starts_with(directory));
        let root = self.top.ancestors().find(contains_all).unwrap_or(&self.top);
        let message = format!(
            "the site uses {}, but only {} would be copied. Add `--root {}` to copy that whole directory, or \
             use an absolute path for a file of this host",
            mgmt_base::plural::some_of(paths.iter().map(|path| shown(path))),
            shown(&self.taken),
            quoted_if_needed(&shown(root))
        );
        Failure::new(Exit::Graph, message)
    }

    fn members(&self, directory: &Path) -> Result<Vec<PathBuf>, Failure> {
        let mut members = paths_in(directory).map_err(|error| Failure::path("read", directory, &error))?;
        members.retain(|path| !VERSION_CONTROL_NAMES.iter().any(|name| path.ends_with(name)));
        Ok(members)
    }

    fn copy_entry(&self, from: &Path, copy: &Path) -> Result<(), Failure> {
        let to = copy.join(from.strip_prefix(&self.top).expect("the walk stays below the top"));
        let failed = |error| Failure::path(&format!("copy {} to", shown(from)), copy.parent().unwrap_or(copy), &error);
        let entry = from.symlink_metadata().map_err(failed)?;
        if entry.is_dir() {
            fs::create_dir(&to).map_err(failed)?;
            self.members(from)?.iter().try_for_each(|member| self.copy_entry(member, copy))?;
            sync_directory(&to).and_then(|()| fs::set_permissions(&to, entry.permissions())).map_err(failed)
        } else if entry.is_symlink() {
            let target = from.read_link().map_err(failed)?;
            let reached = normalize_path(&from.parent().unwrap_or(from).join(&target));
            if target.is_relative() && !reached.starts_with(&self.taken) && from.exists() {
                return Err(self.needs_root(&[reached]));
            }
            symlink(target, &to).map_err(failed)
        } else if entry.is_file() {
            copy_file(from, &to, &entry).map_err(failed)
        } else {
            tracing::warn!("{} is not copied, because it is a device, pipe or socket", shown(from));
            Ok(())
        }
    }
}

/// The copy has another owner, so it loses the setuid and setgid bits, as with `cp -p`.
fn copy_file(from: &Path, to: &Path, entry: &Metadata) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(to)?;
    io::copy(&mut File::open(from)?, &mut file)?;
    file.set_permissions(Permissions::from_mode(entry.mode() & 0o777))?;
    file.set_modified(entry.modified()?)?;
    file.sync_all()
}

/// Copies a path that the running graph manages within its own directory, so that it need not be created again.
fn carry_over(from: &Path, to: &Path) -> io::Result<()> {
    let is_free = if_present(to.symlink_metadata()).is_ok_and(|found| found.is_none());
    // The parent may be a link that leads out of the copy.
    let has_parent = to.parent().is_some_and(|parent| parent.symlink_metadata().is_ok_and(|found| found.is_dir()));
    let Some(entry) = if_present(from.symlink_metadata())?.filter(|_| is_free && has_parent) else { return Ok(()) };
    if entry.is_dir() {
        fs::create_dir(to)?;
        lchown(to, Some(entry.uid()), Some(entry.gid()))?;
        fs::set_permissions(to, entry.permissions())
    } else {
        fs::hard_link(from, to)
    }
}
