//! The files of this host that one expansion reads with `file(PATH)`, or asks for with `exists(PATH)`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_host::system::checksum::short_digest;
use mgmt_host::system::files::privacy::SiteAccess;
use mgmt_host::system::paths::resolver;
use parking_lot::Mutex;

use crate::document;

/// The text of a file, without its last newline.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct HostFileText {
    pub(super) text: Arc<str>,
    /// Whether some users may not read it.
    pub(super) is_private: bool,
}

/// The text of a file, or why it is not there yet.
type HostFileResult = Result<HostFileText, String>;

/// The files that were read. Each is read once, so that all resources see the same version.
#[derive(Default)]
pub(super) struct HostFiles {
    read: Mutex<BTreeMap<PathBuf, HostFileResult>>,
    asked: Mutex<BTreeMap<PathBuf, Result<bool, String>>>,
    /// The files of another host. With them, nothing on this host is read.
    given: Option<BTreeMap<PathBuf, String>>,
    /// The directory of the graph. A directory that hides the graph too does not make a file private.
    site: PathBuf,
}

impl HostFiles {
    pub(super) fn new(given: Option<BTreeMap<PathBuf, String>>, site: PathBuf) -> Self {
        Self { given, site, read: Mutex::default(), asked: Mutex::default() }
    }

    pub(super) fn get(&self, path: &Path) -> HostFileResult {
        if let Some(given) = &self.given {
            let text = given.get(path).ok_or("it is on another host")?;
            return Ok(HostFileText { text: without_last_newline(text), is_private: false });
        }
        self.read.lock().entry(path.to_owned()).or_insert_with(|| read(path, &self.site)).clone()
    }

    /// Whether a path exists, or why that is unknown. On another host, only its given files and their directories do.
    pub(super) fn exists(&self, path: &Path) -> Result<bool, String> {
        match &self.given {
            Some(given) => Ok(given.keys().any(|file| file.starts_with(path))),
            None => self.asked.lock().entry(path.to_owned()).or_insert_with(|| exists(path)).clone(),
        }
    }

    /// The texts of the private files that were read so far.
    pub(super) fn private_texts(&self) -> Vec<Arc<str>> {
        self.read.lock().values().flatten().filter(|file| file.is_private).map(|file| Arc::clone(&file.text)).collect()
    }

    pub(super) fn count(&self) -> usize {
        self.read.lock().len() + self.asked.lock().len()
    }

    pub(super) fn paths(&self) -> BTreeSet<PathBuf> {
        self.read.lock().keys().cloned().collect()
    }

    pub(super) fn asked_paths(&self) -> BTreeSet<PathBuf> {
        self.asked.lock().keys().cloned().collect()
    }

    /// A hash of what was found at each path. It is empty for a missing file.
    pub(super) fn digests(&self) -> BTreeMap<PathBuf, String> {
        let mut digests = BTreeMap::new();
        for (path, answer) in &*self.asked.lock() {
            digests.insert(path.clone(), if *answer == Ok(true) { "exists" } else { "" }.to_owned());
        }
        for (path, file) in &*self.read.lock() {
            digests.insert(path.clone(), file.as_ref().map(|it| short_digest(it.text.as_bytes())).unwrap_or_default());
        }
        digests
    }

    /// Whether a file has changed since it was read. Files of the kernel may differ at each read, and do not count.
    pub(super) fn are_outdated(&self) -> bool {
        let is_of_kernel = |path: &Path| path.starts_with("/proc") || path.starts_with("/sys");
        self.read.lock().iter().any(|(path, text)| !is_of_kernel(path) && read(path, &self.site) != *text)
            || self.asked.lock().iter().any(|(path, answer)| exists(path) != *answer)
    }
}

/// A directory that this user may not search gives no answer: false could remove what another user's run has made.
fn exists(path: &Path) -> Result<bool, String> {
    match path.try_exists() {
        Err(error) if error.kind() == std::io::ErrorKind::NotADirectory => Ok(false),
        answer => answer.map_err(|error| error.to_string()),
    }
}

fn read(path: &Path, site: &Path) -> HostFileResult {
    let bytes = document::read_opened(resolver::open_file(path))
        .map_err(|problem| if path.is_dir() { "is a directory".to_owned() } else { problem.message })?;
    let text = document::decode(&bytes).map_err(|problem| problem.message)?;
    let is_private = path.canonicalize().map_or(true, |real| SiteAccess::public(site).is_private(&real));
    Ok(HostFileText { text: without_last_newline(&text), is_private })
}

fn without_last_newline(text: &str) -> Arc<str> {
    text.strip_suffix("\r\n").or_else(|| text.strip_suffix('\n')).unwrap_or(text).into()
}
