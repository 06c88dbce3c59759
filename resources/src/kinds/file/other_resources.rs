//! The members of a managed directory that other resources of the graph own or use.
//!
//! Paths are compared by where they lead, so a member is found although another resource reaches it through a symbolic
//! link. This module must not know what happens to the members.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use mgmt_host::HostServices;
use mgmt_host::system::paths::RealPaths;

use crate::kind::GraphPaths;

/// How much of a unit file is read to find the units that are enabled together with it.
const UNIT_FILE_BYTES_MAX: u64 = 64 << 10;

/// Members of a directory, relative to it.
#[derive(Debug, Default)]
pub(super) struct MembersOfOthers {
    /// The directory with all symbolic links resolved.
    real_root: PathBuf,
    /// Members whose type, contents and attributes another resource decides.
    owned: BTreeSet<PathBuf>,
    /// Directories among them whose members another resource copies from a source.
    filled: BTreeSet<PathBuf>,
    /// Directories whose members arrive here because a resource copies a tree further up.
    outer_sources: Vec<PathBuf>,
    /// Directories in which another resource, or the user who lives there, decides the owner and mode of all members.
    attributed: BTreeSet<PathBuf>,
    /// All members that a purge keeps.
    kept: BTreeSet<PathBuf>,
    /// Members that a purge keeps with everything below them.
    kept_trees: BTreeSet<PathBuf>,
    /// Homes of users, who own what is in them.
    homes: BTreeSet<PathBuf>,
    /// The systemd units that resources use. Links with these names enable them.
    units: BTreeSet<OsString>,
    lookups: HostLookups,
}

/// What the members depend on, besides the graph.
#[derive(Debug, Default)]
struct HostLookups {
    real: RealPaths,
    paused: Vec<PathBuf>,
    present_homes: Vec<PathBuf>,
    /// The path of each unit, and where it leads.
    unit_files: Vec<(PathBuf, PathBuf)>,
}

impl MembersOfOthers {
    /// Finds the members of `root`, a normalised path, among the paths of the graph.
    pub(super) fn find(root: &Path, graph: &GraphPaths, host: &HostServices) -> Self {
        let mut real = RealPaths::with_planned_links(graph.links.clone());
        let real_root = real.of_target(root);
        let below = |real: PathBuf| {
            let relative = real.strip_prefix(&real_root).ok()?;
            (!relative.as_os_str().is_empty()).then(|| relative.to_path_buf())
        };
        let (mut members, mut unit_files) = (Self::default(), Vec::new());
        let (paused, present_homes) = (host.safety.paused_paths(), present_homes(graph, host));
        let mut add_unit = |path: &Path, target: &Path| {
            if path.parent().is_some_and(is_unit_directory) {
                unit_files.push((path.to_owned(), target.to_owned()));
            }
        };
        for path in &graph.owned {
            members.owned.extend(below(real.of_entry(path)));
            add_unit(path, path);
        }
        members.filled = graph.filled.keys().filter_map(|path| below(real.of_target(path))).collect();
        // A directory with a source of its own gets nothing from the one above it.
        if !graph.filled.contains_key(root) {
            let sources = graph
                .filled
                .iter()
                .filter_map(|(path, source)| Some(source.join(real_root.strip_prefix(real.of_target(path)).ok()?)));
            members.outer_sources = sources.collect();
        }
        members.attributed = graph.attributed.iter().filter_map(|path| below(real.of_target(path))).collect();
        for path in &graph.used {
            let target = real.of_target(path);
            add_unit(path, &target);
            members.kept_trees.extend([real.of_entry(path), target].into_iter().filter_map(below));
        }
        for member in paused.iter().filter_map(|path| below(real.of_entry(path))) {
            members.owned.insert(member.clone());
            members.attributed.insert(member.clone());
            members.filled.insert(member);
        }
        let homes = graph.homes.iter().chain(&present_homes);
        members.homes = homes.filter_map(|path| below(real.of_target(path))).collect();
        members.attributed.extend(members.homes.iter().cloned());
        members.kept_trees.extend(members.homes.iter().chain(&members.filled).cloned());
        members.kept.extend(members.owned.iter().chain(&members.kept_trees).cloned());
        members.kept.extend(real.followed().iter().cloned().filter_map(below));
        let units = unit_names(&unit_files);
        Self { real_root, units, lookups: HostLookups { real, paused, present_homes, unit_files }, ..members }
    }

    /// Whether [`Self::find`] would find the same now. It looks at directories and used paths, not at each owned one.
    pub(super) fn is_current(&self, graph: &GraphPaths, host: &HostServices) -> bool {
        let HostLookups { real, paused, present_homes: homes, unit_files } = &self.lookups;
        real.is_current()
            && *paused == host.safety.paused_paths()
            && *homes == present_homes(graph, host)
            && self.units == unit_names(unit_files)
    }

    /// Whether another resource decides the type, contents and attributes of a member.
    pub(super) fn own(&self, member: &Path) -> bool {
        self.owned.contains(member)
    }

    /// Whether another resource copies the members of this directory from a source.
    pub(super) fn fill(&self, member: &Path) -> bool {
        self.filled.contains(member)
    }

    /// Whether another resource, or a user, decides the owner and mode of everything in this directory.
    pub(super) fn decide_attributes_in(&self, member: &Path) -> bool {
        self.attributed.contains(member)
    }

    /// Whether a member is the home of a user.
    pub(super) fn live_in(&self, member: &Path) -> bool {
        self.homes.contains(member)
    }

    /// Whether a purge keeps a member, or anything below it.
    pub(super) fn need(&self, member: &Path) -> bool {
        self.kept.range(member.to_path_buf()..).next().is_some_and(|kept| kept.starts_with(member))
            || self.copy_from_above(member)
    }

    /// Whether a member is in the source of a resource further up.
    pub(super) fn copy_from_above(&self, member: &Path) -> bool {
        self.outer_sources.iter().any(|source| source.join(member).symlink_metadata().is_ok())
    }

    /// Whether a purge keeps everything below a member.
    pub(super) fn need_all_of(&self, member: &Path) -> bool {
        self.kept_trees.contains(member)
    }

    /// Whether a member belongs to a systemd unit that a resource uses: a link that enables the unit or is another name
    /// of it, a directory for such links, or the directory of the unit's drop-ins.
    pub(super) fn need_for_unit(&self, member: &Path) -> bool {
        let path = self.real_root.join(member);
        let Some(directory) = path.parent() else { return false };
        let is_needed = |path: &Path| {
            let target = std::fs::read_link(path).ok();
            [Some(path), target.as_deref()]
                .into_iter()
                .flatten()
                .filter_map(Path::file_name)
                .any(|name| self.units.contains(name))
        };
        if is_link_directory(directory) {
            return is_needed(&path);
        }
        if self.has_drop_ins_of_unit(directory) {
            return true;
        }
        if !is_unit_directory(directory) {
            return false;
        }
        if is_link_directory(&path) {
            // A unit may be enabled between this check and the removal.
            return !self.units.is_empty();
        }
        is_needed(&path) || self.has_drop_ins_of_unit(&path)
    }

    /// Whether this directory contains the drop-ins of a unit that a resource uses.
    fn has_drop_ins_of_unit(&self, path: &Path) -> bool {
        let unit = path.file_name().and_then(|name| name.as_bytes().strip_suffix(b".d"));
        path.parent().is_some_and(is_unit_directory)
            && unit.is_some_and(|unit| self.units.contains(OsStr::from_bytes(unit)))
    }
}

fn present_homes(graph: &GraphPaths, host: &HostServices) -> Vec<PathBuf> {
    graph.users.iter().filter_map(|user| Some(host.accounts.local_user(user).ok()??.home)).collect()
}

/// The names of these units, at both paths, and of the units that are enabled together with them.
fn unit_names(unit_files: &[(PathBuf, PathBuf)]) -> BTreeSet<OsString> {
    let mut units = BTreeSet::new();
    for (path, target) in unit_files {
        units.extend([path, target].into_iter().filter_map(|path| path.file_name()).map(OsStr::to_os_string));
        let mut text = Vec::new();
        let file = std::fs::File::open(target).ok().filter(|file| file.metadata().is_ok_and(|file| file.is_file()));
        if file.is_some_and(|file| file.take(UNIT_FILE_BYTES_MAX).read_to_end(&mut text).is_ok()) {
            let text = String::from_utf8_lossy(&text);
            let together =
                text.lines().filter_map(|line| line.trim().strip_prefix("Also=")).flat_map(str::split_whitespace);
            units.extend(together.map(OsString::from));
        }
    }
    units
}

/// Whether systemd reads units from this directory.
fn is_unit_directory(path: &Path) -> bool {
    path.ends_with("systemd/system") || path.ends_with("systemd/user")
}

/// Whether systemd reads links from this directory that make one unit start another.
fn is_link_directory(path: &Path) -> bool {
    let suffixes = [".wants", ".requires", ".upholds"];
    path.parent().is_some_and(is_unit_directory)
        && path.to_str().is_some_and(|path| suffixes.iter().any(|suffix| path.ends_with(suffix)))
}
