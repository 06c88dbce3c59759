//! Tells people on their terminals that their change was reverted, and how to make it anyway.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use mgmt_base::diagnostic::Escaped;
use mgmt_base::host_dir::system_prefix;
use mgmt_host::safety::undo::{KeptVersion, UndoStore};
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
/// Each notice has a thread, which can block forever while it reads the memory of a hung shell.
const THREADS_MAX: usize = 32;

/// How a repair relates to the path that was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Extent {
    File,
    /// The resource shares the file with other contents.
    Part,
    /// The resource manages a directory above the path.
    Member,
    /// The resource is not a file, although it may be stored in one.
    Other,
}

/// What the repair has left behind.
#[derive(Debug, Clone, Copy)]
struct Aftermath {
    has_copy: bool,
    exists: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RevertedChange {
    resource: String,
    /// `None` for a resource without files.
    path: Option<PathBuf>,
    extent: Extent,
    /// Whether the resource's kind produces its file, instead of writing declared contents.
    recreates: bool,
    repair_start: SystemTime,
}

impl RevertedChange {
    pub(super) fn new(resource: &IndexedResource, changed: &BTreeSet<PathBuf>, repair_start: SystemTime) -> Self {
        let (top, own) = (resource.paths.first(), resource.paths.iter().find(|path| changed.contains(*path)));
        let (path, extent) = match (resource.traits.subject, changed.first()) {
            (_, Some(first)) if own.is_none() && resource.members.is_some() => {
                let has_all = changed.iter().all(|other| other.starts_with(first));
                if has_all { (Some(first), Extent::Member) } else { (top, Extent::File) }
            }
            (Subject::File, _) => (top, Extent::File),
            (Subject::FilePart, _) => (top, Extent::Part),
            _ => (own, Extent::Other),
        };
        let recreates = own.is_some() && resource.traits.subject == Subject::Other;
        Self { resource: resource.id.0.to_string(), path: path.cloned(), extent, recreates, repair_start }
    }

    /// What the notice is about, and what `mgmt pause` takes. A pause of `/etc/passwd` would cover all users.
    fn target(&self) -> Cow<'_, str> {
        let path = self.path.as_deref().filter(|_| self.extent != Extent::Other);
        path.map_or(Cow::Borrowed(&self.resource), Path::to_string_lossy)
    }

    /// `command` turns a verb into the start of a command line.
    fn text(&self, aftermath: Aftermath, command: impl Fn(&str) -> String) -> String {
        let (target, resource) = (self.target(), &self.resource);
        let outcome = match self.extent {
            Extent::Member if !aftermath.exists => {
                format!("{target} does not belong in {resource}, so it was removed.")
            }
            Extent::Member if !aftermath.has_copy => {
                format!("{target} is managed, so it was changed to match {resource}.")
            }
            Extent::Part => format!("{target} is partly managed, so your change to {resource} was reverted."),
            // What was there is gone, and the new one may differ, as a generated password does.
            Extent::Other if self.recreates => format!("{target} is managed, so mgmt repaired it after your change."),
            _ => format!("{target} is managed, so your change was reverted."),
        };
        let (purpose, verb, argument) = match self.path.as_deref().filter(|_| aftermath.has_copy) {
            Some(path) => ("To restore it and pause repairs", "undo", path.to_string_lossy()),
            None => ("To change it by hand, pause repairs first", "pause", target),
        };
        // A pattern would select other resources, and an escaped name none.
        let is_inexact =
            |letter: char| letter.is_control() || ['*', '?', char::REPLACEMENT_CHARACTER].contains(&letter);
        let advice = match argument.contains(is_inexact) {
            true => format!("For details: {}", command("events")),
            false => format!("{purpose}: {} {}", command(verb), quoted_if_needed(&argument)),
        };
        format!("mgmt: {}\n      {}", Escaped(&outcome), Escaped(&advice))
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
        let Some(number) = self.admit(terminal, &change.target(), Instant::now()) else { return };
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
        let exists = change.path.as_deref().is_some_and(|path| path.symlink_metadata().is_ok());
        let mut text = change.text(Aftermath { has_copy: self.has_copy(change), exists }, command);
        if number == NOTICES_MAX {
            text += &format!(
                "\n      Further notices are limited to {NOTICES_MAX} a minute. See all repairs: {}",
                command("events")
            );
        }
        text
    }

    /// Whether the repair has saved what it replaced. A new file may be removed, and saved, before anything is written.
    fn has_copy(&self, change: &RevertedChange) -> bool {
        let Some(path) = &change.path else { return false };
        let stores =
            [UndoStore::in_directory(&self.state_directory), UndoStore::for_secret_edits(&self.state_directory)];
        let versions = stores.map(|store| store.versions_where(|version| version.replaced_at >= change.repair_start));
        let real = &mut RealPaths::default();
        let has_contents = |version: &KeptVersion| version.stored.symlink_metadata().is_ok_and(|copy| copy.len() > 0);
        versions.iter().flatten().flatten().any(|version| is_within(&version.path, path, real) && has_contents(version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_offered_command_covers_exactly_what_was_changed() {
        let notice = |resource: &str, path: &str, extent, has_copy, exists| {
            let (resource, path) = (resource.to_owned(), Some(path.into()));
            let change =
                RevertedChange { resource, path, extent, recreates: false, repair_start: SystemTime::UNIX_EPOCH };
            change.text(Aftermath { has_copy, exists }, |verb| format!("mgmt {verb}"))
        };
        let notices = [
            notice("file[motd]", "/etc/it's here", Extent::File, true, true),
            notice("file[/srv/*]", "/srv/*", Extent::File, false, true),
            notice("line[port]", "/etc/app", Extent::Part, true, true),
            notice("file[/www/]", "/www/\u{1b}[2J", Extent::Member, true, false),
            notice("file[/www/]", "/www/upload", Extent::Member, false, true),
            notice("user[dora]", "/etc/passwd", Extent::Other, false, true),
        ];
        assert_eq!(
            Vec::from_iter(notices.iter().flat_map(|notice| notice.lines()).map(str::trim)),
            [
                "mgmt: /etc/it's here is managed, so your change was reverted.",
                r"To restore it and pause repairs: mgmt undo '/etc/it'\''s here'",
                "mgmt: /srv/* is managed, so your change was reverted.",
                "For details: mgmt events",
                "mgmt: /etc/app is partly managed, so your change to line[port] was reverted.",
                "To restore it and pause repairs: mgmt undo /etc/app",
                r"mgmt: /www/\u{1b}[2J does not belong in file[/www/], so it was removed.",
                "For details: mgmt events",
                "mgmt: /www/upload is managed, so it was changed to match file[/www/].",
                "To change it by hand, pause repairs first: mgmt pause /www/upload",
                "mgmt: user[dora] is managed, so your change was reverted.",
                "To change it by hand, pause repairs first: mgmt pause 'user[dora]'",
            ]
        );
    }
}
