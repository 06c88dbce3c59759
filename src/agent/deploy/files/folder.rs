//! Reads the files of a version from the folder of an operator, and refuses what must not reach every host.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use mgmt_base::diagnostic::Printable;
use mgmt_base::failure::{Exit, Failure};
use mgmt_host::system::files::privacy::SiteAccess;
use mgmt_host::system::files::{if_present, paths_in};
use mgmt_site::site_files::{USUAL_GRAPH_FILE, graph_path, is_graph_directory};

use super::private_keys::is_private_key;
use crate::content_hash::ContentHash;
use crate::deploy::signed::manifest::BundleId;
use crate::git_checkout::{COMMIT_DIGITS, GitCheckout, GitState, VERSION_CONTROL_NAMES, is_lfs_pointer};

use super::bundle::{
    BUNDLE_BYTES_MAX, BUNDLE_DEPTH_MAX, BUNDLE_ENTRIES_MAX, BUNDLE_LIST_BYTES_MAX, BundleEntry, BundleList,
    stays_inside,
};

/// A version in memory.
#[derive(Debug)]
pub struct SiteFolder {
    /// The id of its list.
    pub id: BundleId,
    pub list: BundleList,
    /// The list and all files, by hash.
    pub contents: BTreeMap<ContentHash, Vec<u8>>,
    /// The name of the folder, and the commit if it is in git.
    pub source: String,
    /// `None` if the files are not from a commit.
    pub checkout: Option<GitCheckout>,
    /// Whether files differ from that commit.
    pub dirty: bool,
    /// The files that are left out because git does not track them. Ignored ones are not named.
    pub untracked: Vec<String>,
    /// The paths in the list start here.
    top: PathBuf,
}

/// Why a file or directory cannot be a part of a site that is sent to hosts.
#[derive(Debug)]
pub struct FolderRefusal {
    path: PathBuf,
    reason: String,
}

impl FolderRefusal {
    /// The failure of a command. `verb` says what the command does with the site, such as "deploy".
    pub fn into_failure(self, verb: &str) -> Failure {
        Failure::new(Exit::Graph, format!("cannot {verb} {}: {}", Printable(&self.path.to_string_lossy()), self.reason))
    }
}

fn refusal(path: &Path, reason: impl std::fmt::Display) -> FolderRefusal {
    FolderRefusal { path: path.to_owned(), reason: reason.to_string() }
}

impl SiteFolder {
    /// Reads a graph file alone, or a directory with everything in it. With `root`, all of that directory is taken.
    /// With `may_be_empty`, a directory without files is a graph without resources.
    ///
    /// # Errors
    /// It is no site, is too large, or has something that must not be sent.
    pub fn read(path: &Path, root: Option<&Path>, may_be_empty: bool) -> Result<Self, FolderRefusal> {
        if path.try_exists().is_ok_and(|exists| !exists) {
            return Err(refusal(path, "there is no such file or directory (for past deploys, run `mgmt deploy list`)"));
        }
        let real = |path: &Path| path.canonicalize().map_err(|error| refusal(path, error));
        let (given, graph) = (real(path)?, graph_path(&real(path)?));
        let top = root.map_or_else(|| Ok(graph.parent().unwrap_or(Path::new("/")).to_owned()), real)?;
        let taken = if root.is_some() { &top } else { &given };
        let relative = graph.strip_prefix(&top).map_err(|_| refusal(path, "it is outside --root"))?;
        let mut reader = FolderReader {
            top: &top,
            taken,
            access: SiteAccess::of_graph(&graph),
            tracked: None,
            private_modes: BTreeMap::new(),
            entries: BTreeMap::new(),
            contents: BTreeMap::new(),
            size: 0,
        };
        let is_empty = given.is_dir() && paths_in(&given).is_ok_and(|paths| paths.iter().all(|path| is_skipped(path)));
        if is_empty && !may_be_empty {
            return Err(refusal(path, "it is empty. To let the hosts manage nothing, add --empty"));
        } else if !graph.exists() && !is_empty {
            let remedy = "specify the site's directory, or its graph file together with --root FOLDER";
            return Err(refusal(path, format!("it has no {USUAL_GRAPH_FILE}, so it is not a site: {remedy}")));
        }
        let git = if taken.is_dir() { GitState::read(taken).map_err(|why| refusal(taken, why))? } else { None };
        reader.tracked = git.as_ref().map(|git| {
            git.tracked
                .iter()
                .flat_map(|path| taken.join(path).ancestors().map(Path::to_owned).collect::<Vec<_>>())
                .collect()
        });
        reader.add(taken, 0)?;
        let graph_name = relative.to_string_lossy().into_owned();
        if is_empty && !is_graph_directory(&graph) {
            reader.add_file(graph_name.clone(), b"resources: {}\n".to_vec(), false);
        } else if !reader.entries.contains_key(&graph_name) {
            return Err(refusal(&graph, "git does not track it, and only tracked files are sent: run `git add`"));
        }
        let list = BundleList { graph: graph_name, entries: reader.entries, private_modes: reader.private_modes };
        let mut contents = reader.contents;
        let bytes = serde_json::to_vec(&list).expect("a list has only texts and numbers");
        BundleList::parse(&bytes).map_err(|reason| refusal(path, reason))?;
        let id = BundleId { hash: ContentHash::of(&bytes), size: bytes.len() as u64 };
        if id.size > BUNDLE_LIST_BYTES_MAX {
            return Err(refusal(path, format!("its file list exceeds {} MiB", BUNDLE_LIST_BYTES_MAX >> 20)));
        }
        contents.insert(id.hash, bytes);
        let name = taken.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let git = if taken.is_dir() { git } else { GitState::of_file(taken) }.unwrap_or_default();
        let commit = git.checkout.as_ref().map_or("", |checkout| &checkout.commit);
        Ok(Self {
            id,
            list,
            contents,
            source: format!("{name} {commit}").trim().to_owned(),
            checkout: git.checkout,
            dirty: git.dirty,
            untracked: git.untracked,
            top,
        })
    }

    /// For a version that the mesh stores.
    ///
    /// # Errors
    /// It has a private file.
    pub fn require_public(self) -> Result<Self, FolderRefusal> {
        let Some(name) = self.list.private_modes.keys().next() else { return Ok(self) };
        let reason = "it is more private than the graph file, and every host of the mesh could read it. Put it into a \
                      secret (`mgmt explain secrets`), or make it as readable as the graph file";
        Err(refusal(&self.top.join(name), reason))
    }

    /// The commit in the `source` of a version.
    pub fn commit_of_source(source: &str) -> Option<&str> {
        let (_, word) = source.rsplit_once(' ')?;
        (word.len() >= COMMIT_DIGITS && word.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(word)
    }
}

/// Whether it is a secret file, or one of Ansible Vault.
fn is_encrypted(path: &Path, bytes: &[u8]) -> bool {
    path.extension().is_some_and(|extension| extension == "age") || bytes.starts_with(b"$ANSIBLE_VAULT;")
}

fn is_skipped(path: &Path) -> bool {
    path.file_name().is_some_and(|name| VERSION_CONTROL_NAMES.iter().any(|skipped| name == *skipped))
}

struct FolderReader<'p> {
    /// Paths in the list start here.
    top: &'p Path,
    /// The file or directory that is taken.
    taken: &'p Path,
    access: SiteAccess,
    private_modes: BTreeMap<String, u32>,
    /// The files that git tracks, and their directories.
    tracked: Option<BTreeSet<PathBuf>>,
    entries: BTreeMap<String, BundleEntry>,
    contents: BTreeMap<ContentHash, Vec<u8>>,
    size: u64,
}

impl FolderReader<'_> {
    fn add(&mut self, path: &Path, depth: usize) -> Result<(), FolderRefusal> {
        let unreadable = |error| refusal(path, error);
        let name = path
            .strip_prefix(self.top)
            .ok()
            .and_then(Path::to_str)
            .ok_or_else(|| refusal(path, "its name is not UTF-8"))?
            .to_owned();
        let file = path.symlink_metadata().map_err(unreadable)?;
        if self.entries.len() >= BUNDLE_ENTRIES_MAX || depth >= BUNDLE_DEPTH_MAX {
            return Err(refusal(
                self.taken,
                format!(
                    "it has more than {BUNDLE_ENTRIES_MAX} files, or {BUNDLE_DEPTH_MAX} levels. Is it the right folder?"
                ),
            ));
        } else if file.is_dir() {
            self.entries.extend((!name.is_empty()).then_some((name, BundleEntry::Directory)));
            for member in paths_in(path).map_err(unreadable)? {
                if !is_skipped(&member) && self.tracked.as_ref().is_none_or(|tracked| tracked.contains(&member)) {
                    self.add(&member, depth + 1)?;
                }
            }
        } else if file.is_symlink() {
            let target = path.read_link().map_err(unreadable)?.to_string_lossy().into_owned();
            let leads_to = if_present(path.canonicalize()).map_err(unreadable)?;
            if !stays_inside(&name, &target) || leads_to.is_some_and(|real| !real.starts_with(self.taken)) {
                return Err(refusal(
                    path,
                    format!(
                        "it is a link to {}, which is absolute or points outside the site: copy the file into the site",
                        Printable(&target)
                    ),
                ));
            }
            self.entries.insert(name, BundleEntry::Link(target));
        } else if file.is_file() {
            let (mut bytes, room) = (Vec::new(), BUNDLE_BYTES_MAX - self.size);
            std::fs::File::open(path)
                .and_then(|file| file.take(room + 1).read_to_end(&mut bytes))
                .map_err(unreadable)?;
            if bytes.len() as u64 > room {
                return Err(refusal(
                    path,
                    format!(
                        "this file makes the site larger than {} MiB: let hosts fetch large files with `download`",
                        BUNDLE_BYTES_MAX >> 20
                    ),
                ));
            } else if is_lfs_pointer(&bytes) {
                return Err(refusal(path, "it is a Git LFS pointer, not the file: run `git lfs pull`"));
            } else if is_private_key(path, &bytes) {
                return Err(refusal(
                    path,
                    "it is a private key, which every host could read: move it out, or put it into a secret \
                     (`mgmt explain secrets`)",
                ));
            }
            if !is_encrypted(path, &bytes) {
                self.note_private_modes(path)?;
            }
            self.add_file(name, bytes, file.mode() & 0o100 != 0);
        } else {
            return Err(refusal(path, "it is a device, pipe or socket: a site has only files, directories and links"));
        }
        Ok(())
    }

    /// Notes the modes that make a file private: its own, and those of its directories.
    fn note_private_modes(&mut self, file: &Path) -> Result<(), FolderRefusal> {
        for path in file.ancestors().take_while(|path| *path != self.top && self.access.is_private(path)) {
            let entry = path.metadata().map_err(|error| refusal(path, error))?;
            if let Some(name) = path.strip_prefix(self.top).ok().and_then(Path::to_str)
                && self.access.is_private_mode(path, entry.mode(), entry.is_dir())
            {
                self.private_modes.insert(name.to_owned(), entry.mode() & 0o770);
            }
        }
        Ok(())
    }

    fn add_file(&mut self, name: String, bytes: Vec<u8>, executable: bool) {
        let (hash, size) = (ContentHash::of(&bytes), bytes.len() as u64);
        self.size += size;
        self.entries.insert(name, BundleEntry::File { hash, size, executable });
        self.contents.insert(hash, bytes);
    }
}
