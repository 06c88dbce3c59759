//! Tells people on their terminals that their change was reverted, and how to make it anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use mgmt_base::diagnostic::Printable;
use mgmt_base::host_dir::system_prefix;
use mgmt_host::safety::undo::UndoStore;
use mgmt_host::shell::quoted_if_needed;
use mgmt_host::system::paths::RealPaths;
use mgmt_host::system::watches::origins::Terminal;
use mgmt_resources::traits::Subject;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::service::index::IndexedResource;
use crate::service::selector::is_within;

/// An editor saves a file in several steps, and each may be repaired. One notice covers the repairs of this time.
const GATHER_TIME: Duration = Duration::from_millis(100);
/// A terminal gets at most this many notices in [`LIMIT_TIME`].
const NOTICES_MAX: usize = 3;
const LIMIT_TIME: Duration = Duration::from_secs(60);
/// Each notice has a thread, which a shell with hanging memory can block for good.
const THREADS_MAX: usize = 32;

/// How much of a change a repair has reverted.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Extent {
    Whole,
    /// The change of this resource, which shares its file with other contents.
    Part(String),
    /// Whatever differed from this resource, which manages a directory above the path.
    Member(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RevertedChange {
    /// What commands select it by: a path, or else a resource.
    target: String,
    path: Option<PathBuf>,
    extent: Extent,
    repair_start: SystemTime,
}

impl RevertedChange {
    pub(super) fn new(resource: &IndexedResource, changed: &BTreeSet<PathBuf>, repair_start: SystemTime) -> Self {
        let id = resource.id.0.to_string();
        // In a command, `*` and `?` would make a pattern of a path.
        let is_plain = |path: &&PathBuf| path.to_str().is_some_and(|text| !text.contains(['*', '?']));
        let own = resource.paths.iter().find(|path| changed.contains(*path));
        let (path, extent) = match (own, changed.first()) {
            (None, Some(member)) if resource.members.is_some() && changed.len() == 1 => {
                (Some(member), Extent::Member(id.clone()))
            }
            (None, Some(_)) if resource.members.is_some() => (resource.paths.first(), Extent::Member(id.clone())),
            _ if resource.traits.subject == Subject::File => (resource.paths.first(), Extent::Whole),
            _ if resource.traits.subject == Subject::FilePart => (resource.paths.first(), Extent::Part(id.clone())),
            (Some(path), _) => (Some(path), Extent::Part(id.clone())),
            (None, _) => (None, Extent::Whole),
        };
        match path.filter(is_plain) {
            Some(path) => Self { target: path.display().to_string(), path: Some(path.clone()), extent, repair_start },
            None => Self { target: id, path: None, extent: Extent::Whole, repair_start },
        }
    }

    /// `command` turns a verb into the start of a command line.
    fn text(&self, has_copy: bool, command: impl Fn(&str) -> String) -> String {
        let (target, argument) = (&self.target, quoted_if_needed(&self.target));
        let outcome = match &self.extent {
            Extent::Whole => format!("{target} is managed, so your change was reverted."),
            Extent::Part(id) => format!("{target} is managed by {id}, so your change to that resource was reverted."),
            Extent::Member(id) => format!("{target} is managed by {id}, so mgmt repaired it after your change."),
        };
        let advice = match has_copy {
            true => format!("To restore it and pause repairs: {} {argument}", command("undo")),
            false => format!("To change it by hand, pause repairs first: {} {argument}", command("pause")),
        };
        format!("mgmt: {}\n      {}", Printable(&outcome), Printable(&advice))
    }
}

#[derive(Debug)]
pub(super) struct TerminalNotices {
    state_directory: PathBuf,
    /// The time and target of the notices in the last [`LIMIT_TIME`].
    recent: Mutex<BTreeMap<Terminal, Vec<(Instant, String)>>>,
}

impl TerminalNotices {
    pub(super) fn new(state_directory: &Path) -> Self {
        Self { state_directory: state_directory.to_owned(), recent: Mutex::default() }
    }

    /// Returns immediately. A notice that cannot be written is dropped.
    pub(super) fn send(self: &Arc<Self>, terminal: Terminal, change: RevertedChange) {
        if Arc::strong_count(self) > THREADS_MAX {
            return;
        }
        let Some(number) = self.admit(terminal, &change.target, Instant::now()) else { return };
        let notices = Arc::clone(self);
        let write = move || {
            std::thread::sleep(GATHER_TIME);
            if let Err(error) = terminal.write(|owner| notices.compose(&change, owner, number)) {
                tracing::debug!("cannot write a notice to a terminal: {error}");
            }
        };
        if let Err(error) = std::thread::Builder::new().name("notice".into()).spawn(write) {
            tracing::debug!("cannot start a thread for a notice: {error}");
        }
    }

    /// Counts a notice, and returns its number within the limit. `None`: it is not to be sent.
    fn admit(&self, terminal: Terminal, target: &str, now: Instant) -> Option<usize> {
        let mut recent = self.recent.lock();
        recent.retain(|_, notices| {
            notices.retain(|(at, _)| now - *at < LIMIT_TIME);
            !notices.is_empty()
        });
        let notices = recent.entry(terminal).or_default();
        let is_covered = notices.iter().any(|(at, other)| other == target && now - *at < GATHER_TIME);
        (!is_covered && notices.len() < NOTICES_MAX).then(|| {
            notices.push((now, target.to_owned()));
            notices.len()
        })
    }

    fn compose(&self, change: &RevertedChange, owner: u32, number: usize) -> String {
        let sudo = if owner == rustix::process::geteuid().as_raw() { "" } else { "sudo " };
        let prefix = self.state_directory.parent().filter(|prefix| *prefix != system_prefix());
        let option = prefix.map(|prefix| format!(" --prefix {}", quoted_if_needed(&prefix.to_string_lossy())));
        let command = |verb: &str| format!("{sudo}mgmt {verb}{}", option.as_deref().unwrap_or_default());
        let mut text = change.text(self.has_copy(change), command);
        if number == NOTICES_MAX {
            text += &format!(
                "\n      Further notices are limited to {NOTICES_MAX} a minute. See all repairs: {}",
                command("events")
            );
        }
        text
    }

    /// Whether the repair has saved what it replaced.
    fn has_copy(&self, change: &RevertedChange) -> bool {
        let Some(path) = &change.path else { return false };
        let (versions, real) = (UndoStore::in_directory(&self.state_directory).versions(), &mut RealPaths::default());
        let mut recent = versions.iter().flatten().filter(|version| version.replaced_at >= change.repair_start);
        recent.any(|version| is_within(&version.path, path, real))
    }
}
