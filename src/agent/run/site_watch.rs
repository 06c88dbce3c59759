//! Follows everything that the graph is made of: the files of the site, and the facts and files of the host that it uses.

mod fact_events;
mod paths;
pub(super) mod source_code;
mod source_gate;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::Graph;
use mgmt_host::HostServices;
use mgmt_host::system::paths::normalize_path;
use mgmt_resources::kind::ResourceRelations;
use mgmt_site::assemble::GraphSite;

use self::fact_events::FactEvents;
use self::paths::PathWatcher;
use self::source_gate::{COPY_TIME, SourceGate};
use super::file_watches::{ChangeSignal, FileSetWatch};
use super::whole_input::InputGate;
use crate::settings::RunSettings;

/// The longest wait for the writer of a file of the host. Daemons keep some of theirs open for good.
const HOST_FILE_PATIENCE: Duration = Duration::from_secs(30);

/// The kind of input that has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SiteChange {
    /// A graph file, module, template or value file.
    Edit,
    /// Perhaps a fact, or a file that `file(PATH)` has read.
    Host,
}

pub(super) struct SiteWatch {
    pub(super) edits: InputGate,
    pub(super) host_files: InputGate,
    /// For a file with `graph:`. It uses no other files, and needs no further thread.
    single_file: FileSetWatch,
    watcher: Option<PathWatcher>,
    host_changes: Arc<ChangeSignal>,
    fact_events: FactEvents,
    /// The catalog of source code. Only the agent writes it, so it is not watched.
    pub(super) compiled_file: Option<std::path::PathBuf>,
    /// The last edit, while it has errors. The remedy may be in a file that only it names.
    pub(super) rejected_site: Option<GraphSite>,
    /// Why another user could change that edit. No event tells of the permissions of all directories.
    pub(super) distrust: Option<String>,
    pub(super) sources: Arc<SourceGate>,
}

impl SiteWatch {
    /// Has to come before the first graph is assembled, which gets its gate.
    pub(super) fn new(host: &HostServices) -> Self {
        let sources = Arc::new(SourceGate::new(if host.is_service { COPY_TIME } else { Duration::ZERO }));
        host.safety.site_sources.get_or_init(|| Arc::clone(&sources) as _);
        Self {
            sources,
            edits: InputGate::default(),
            host_files: InputGate::with_patience(HOST_FILE_PATIENCE),
            single_file: FileSetWatch::default(),
            watcher: None,
            host_changes: Arc::default(),
            fact_events: FactEvents::default(),
            compiled_file: None,
            rejected_site: None,
            distrust: None,
        }
    }

    /// Ends the watches of the site's files until the next [`Self::follow`], and drops their events.
    pub(super) fn forget_edits(&mut self) {
        self.watcher = None;
        self.single_file = FileSetWatch::default();
    }

    /// Notes which files of the site a graph copies. A site whose edits are not followed needs no gate. Blocks.
    pub(super) fn guard_sources(
        &self,
        graph: (&Graph, &[ResourceRelations]),
        site: &GraphSite,
        settings: &RunSettings,
    ) {
        let copy = settings.service.as_ref().map(|start| start.source.site_directory());
        let directories = [settings.options.directory.clone()].into_iter().chain(copy);
        let directories = directories.filter(|_| self.watches_edits(settings)).map(|path| normalize_path(&path));
        self.sources.guard(graph, site, &Vec::from_iter(directories));
    }

    fn watches_edits(&self, settings: &RunSettings) -> bool {
        settings.watch_file && settings.source.file().is_some_and(|file| Some(file) != self.compiled_file.as_deref())
    }

    /// Watches what this site has read. Changes since it was read are reported too.
    pub(super) fn follow(&mut self, site: &GraphSite, settings: &RunSettings, host: &HostServices, was_reopened: bool) {
        let newest = self.rejected_site.as_ref().unwrap_or(site);
        let watches_edits = self.watches_edits(settings);
        self.sources.follow(site);
        let files = if watches_edits { newest.paths() } else { BTreeSet::new() };
        let directory = newest.directory().filter(|_| watches_edits);
        let host_files = site.host_inputs().map(|inputs| inputs.paths(&settings.options)).unwrap_or_default();
        if was_reopened {
            self.host_files.accept(&host_files);
        }
        let mut is_new = self
            .fact_events
            .follow(site.host_inputs().map(|inputs| inputs.used_facts()).unwrap_or_default(), &self.host_changes);
        if newest.host_inputs().or(site.host_inputs()).is_none() || (!watches_edits && host_files.is_empty()) {
            self.watcher = None;
            self.single_file.set_paths(host, files);
        } else {
            let watcher = self.watcher.get_or_insert_with(|| {
                PathWatcher::new(Arc::clone(&self.single_file.changes), Arc::clone(&self.host_changes))
            });
            is_new |= watcher.follow(&files, directory, &host_files);
            self.single_file.set_paths(host, BTreeSet::new());
        }
        if (is_new || was_reopened) && watches_edits && newest.is_outdated() {
            self.single_file.changes.raise();
        }
        if is_new && site.host_inputs().is_some_and(|inputs| inputs.are_outdated(&settings.options)) {
            self.host_changes.raise();
        }
    }

    /// See [`InputGate::notice_writes`].
    pub(super) fn notice_writes(&mut self) {
        if self.watcher.is_none() && !self.single_file.is_empty() {
            self.edits.notice_writes();
        }
    }

    /// Waits for the next change. Cancel safe.
    pub(super) async fn changed(&mut self) -> SiteChange {
        tokio::select! {
            biased;
            () = self.single_file.changed() => SiteChange::Edit,
            () = self.edits.due() => SiteChange::Edit,
            () = self.host_changes.raised() => SiteChange::Host,
            () = self.host_files.due() => SiteChange::Host,
        }
    }

    /// Waits until there has been no such change for a moment.
    pub(super) async fn settled(&self, change: SiteChange) {
        match change {
            SiteChange::Edit => self.single_file.changes.settled().await,
            SiteChange::Host => self.host_changes.settled().await,
        }
    }
}
