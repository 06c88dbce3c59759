//! Where the paths of a graph lead on this host. All trees of the graph share the result, which would otherwise cost each
//! of them as much as the whole graph.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_host::HostServices;
use mgmt_host::system::paths::RealPaths;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::CopiedTree;

/// How much of a unit file is read to find the units that are enabled together with it.
const UNIT_FILE_BYTES_MAX: u64 = 64 << 10;

/// The paths of a graph that symbolic links can redirect, as written.
#[derive(Debug, Clone, Copy)]
pub(super) struct DeclaredPaths<'a> {
    pub(super) owned: &'a BTreeSet<PathBuf>,
    pub(super) filled: &'a BTreeMap<PathBuf, Vec<Arc<CopiedTree>>>,
    pub(super) directories: &'a BTreeSet<PathBuf>,
    pub(super) attributed: &'a BTreeSet<PathBuf>,
    pub(super) used: &'a BTreeSet<PathBuf>,
    pub(super) homes: &'a BTreeSet<PathBuf>,
    pub(super) users: &'a BTreeSet<String>,
    pub(super) links: &'a BTreeMap<PathBuf, PathBuf>,
}

/// The paths of a graph, with symbolic links resolved.
#[derive(Debug, Default)]
pub(crate) struct ResolvedPaths {
    pub(crate) owned: BTreeSet<PathBuf>,
    /// Each with the trees that are copied there.
    pub(crate) filled: BTreeMap<PathBuf, Vec<Arc<CopiedTree>>>,
    pub(crate) attributed: BTreeSet<PathBuf>,
    /// Each both as an entry and as its target.
    pub(crate) used: BTreeSet<PathBuf>,
    pub(crate) paused: BTreeSet<PathBuf>,
    /// The declared and the present homes.
    pub(crate) homes: BTreeSet<PathBuf>,
    /// The systemd units that resources use. Links with these names enable them.
    pub(crate) units: BTreeSet<OsString>,
    pub(crate) real: RealPaths,
    paused_as_written: Vec<PathBuf>,
    present_homes: Vec<PathBuf>,
    /// The path of each unit, and where it leads.
    unit_files: Vec<(PathBuf, PathBuf)>,
}

/// The last result for a graph, and when it was last found to hold. It is no parameter, so all are equal.
#[derive(Debug, Default)]
pub(super) struct LastResolution(Mutex<Option<(Arc<ResolvedPaths>, Instant)>>);

impl Clone for LastResolution {
    /// The copy may get other paths.
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for LastResolution {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for LastResolution {}

impl LastResolution {
    pub(super) fn resolve(&self, graph: DeclaredPaths<'_>, host: &HostServices, since: Instant) -> Arc<ResolvedPaths> {
        let mut last = self.0.lock();
        let now = Instant::now();
        let (resolved, verified_at) = match last.take() {
            Some((resolved, verified_at)) if verified_at > since => (resolved, verified_at),
            Some((resolved, _)) if resolved.is_current(graph, host) => (resolved, now),
            _ => (Arc::new(ResolvedPaths::find(graph, host)), now),
        };
        Arc::clone(&last.insert((resolved, verified_at)).0)
    }
}

impl ResolvedPaths {
    fn find(graph: DeclaredPaths<'_>, host: &HostServices) -> Self {
        let mut real = RealPaths::with_planned_links(graph.links.clone());
        let mut paths = Self {
            paused_as_written: host.safety.paused_paths(),
            present_homes: present_homes(graph, host),
            ..Self::default()
        };
        let is_unit = |path: &Path| path.parent().is_some_and(is_unit_directory);
        for path in graph.owned {
            paths.owned.insert(real.of_entry(path));
            paths.unit_files.extend(is_unit(path).then(|| (path.clone(), path.clone())));
        }
        // A link to a directory stands for that directory.
        paths.owned.extend(graph.directories.iter().map(|path| real.of_target(path)));
        for (path, trees) in graph.filled {
            paths.filled.entry(real.of_target(path)).or_default().extend_from_slice(trees);
        }
        for path in graph.used {
            let target = real.of_target(path);
            paths.unit_files.extend(is_unit(path).then(|| (path.clone(), target.clone())));
            paths.used.extend([real.of_entry(path), target]);
        }
        paths.attributed = graph.attributed.iter().map(|path| real.of_target(path)).collect();
        paths.paused = paths.paused_as_written.iter().map(|path| real.of_entry(path)).collect();
        paths.homes = graph.homes.iter().chain(&paths.present_homes).map(|path| real.of_target(path)).collect();
        Self { units: unit_names(&paths.unit_files), real, ..paths }
    }

    /// Whether [`Self::find`] would find the same now. It looks at directories and used paths, not at each owned one.
    fn is_current(&self, graph: DeclaredPaths<'_>, host: &HostServices) -> bool {
        self.real.is_current()
            && self.paused_as_written == host.safety.paused_paths()
            && self.present_homes == present_homes(graph, host)
            && self.units == unit_names(&self.unit_files)
    }
}

fn present_homes(graph: DeclaredPaths<'_>, host: &HostServices) -> Vec<PathBuf> {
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
pub(crate) fn is_unit_directory(path: &Path) -> bool {
    path.ends_with("systemd/system") || path.ends_with("systemd/user")
}
