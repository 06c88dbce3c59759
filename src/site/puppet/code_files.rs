//! The files that a catalog is compiled from: what to watch, and whether any of them has changed.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::compile::PuppetCode;
use super::program::BASE_MODULE_PATH;

/// Most directories that are followed. A change in another one is found by the next regular compilation.
const DIRECTORIES_MAX: usize = 20_000;
/// Directories of a module that no compilation reads.
const UNUSED_DIRECTORIES: [&str; 3] = ["spec", "examples", "locales"];
/// What Puppet reads at the top of a control repository, besides modules.
const CODE_NAMES: [&str; 5] = ["environment.conf", "hiera.yaml", "manifests", "data", "hieradata"];

/// The files of Puppet code at one moment.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CodeFiles {
    /// The files and directories to watch. Some may not exist.
    pub paths: BTreeSet<PathBuf>,
    /// The files in those directories.
    pub files: Vec<PathBuf>,
    /// Changes with the name, size and times of each file.
    pub fingerprint: u64,
}

impl CodeFiles {
    /// Lists the files of this code. `module_path` is that of its last compilation.
    pub fn list(code: &PuppetCode, module_path: &[PathBuf]) -> Self {
        let root = code.root();
        let mut roots: BTreeSet<_> = CODE_NAMES.iter().map(|name| root.join(name)).collect();
        roots.extend([code.path.clone()].into_iter().filter(|_| !code.is_environment()));
        roots.extend(code.own_modules().iter().chain(&code.module_path).chain(module_path).cloned());
        roots.extend(BASE_MODULE_PATH.map(PathBuf::from).into_iter().filter(|path| path.exists()));
        roots.extend(data_directories(&root.join("hiera.yaml")).iter().map(|name| root.join(name)));
        let (mut files, mut hasher, mut visited) = (Self::default(), DefaultHasher::new(), BTreeSet::new());
        let mut unvisited: Vec<_> = roots.iter().cloned().collect();
        while let Some(path) = unvisited.pop() {
            // A path that cannot be read counts as missing. Puppet reports it.
            let Ok(file) = path.metadata() else { continue };
            if !file.is_dir() {
                (&path, file.ino(), file.len(), file.ctime(), file.ctime_nsec()).hash(&mut hasher);
                files.files.push(path);
            } else if visited.len() < DIRECTORIES_MAX && visited.insert((file.dev(), file.ino())) {
                let entries = std::fs::read_dir(&path).into_iter().flatten().flatten();
                unvisited
                    .extend(entries.map(|entry| entry.path()).filter(|path| is_used(path)).collect::<BTreeSet<_>>());
                // A watch does not follow a link at its end.
                files.paths.extend(path.canonicalize());
            }
        }
        files.paths.extend(roots);
        Self { fingerprint: hasher.finish(), ..files }
    }
}

/// Hidden files and those with a tilde belong to editors and to git.
fn is_used(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_in_module = || path.with_file_name("metadata.json").exists();
    !(name.starts_with('.') || name.ends_with('~') || (UNUSED_DIRECTORIES.contains(&&*name) && is_in_module()))
}

/// The values of `datadir` in a configuration of hiera, up to their first variable.
fn data_directories(configuration: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(configuration).unwrap_or_default();
    let values = text.lines().filter_map(|line| line.split_once("datadir:")?.1.split([',', '}', '#', '%']).next());
    let values = values.map(|value| value.trim().trim_matches(['"', '\'']).to_owned());
    values.filter(|value| !["", ".", "/"].contains(&value.as_str())).collect()
}
