//! Makes a new graph when its files, the facts of the host, or what other hosts share have changed.

mod in_place;
mod pruning;
mod source_code;

use std::time::Duration;

use mgmt_base::plural::some_of;
use tokio::time::Instant;

use mgmt_base::diagnostic::GraphProblems;
use mgmt_base::diagnostic::Severity;
use mgmt_base::failure::Failure;
use mgmt_engine::graph::diff::diff_graphs;
use mgmt_mesh::control::handle::MeshHandle;
use mgmt_mesh::state::MeshState;
use mgmt_site::assemble::expand::UnreadFiles;
use mgmt_site::assemble::{GraphExchange, GraphSite};

use crate::exchange::state::VersionedExports;
use crate::prune::Operator;
use crate::run::Agent;
use crate::run::loading::{GraphCause, LoadedGraph};
use crate::run::loading::{invalid_graph, load_quietly, with_logged_problems};
use crate::run::site_watch::SiteChange;

/// The outcome of a run that ends outside its mesh.
const NOT_EXCHANGED: &str = "this host ran its own graph, but could not share anything with other hosts";
/// Longest wait for the exchange in a run that exits once converged.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(30);

impl Agent {
    /// Applies the known exports if the graph was assembled with older ones. Returns whether the graph has changed.
    pub(super) fn apply_known_exports(&mut self) -> bool {
        let status = self.exchange.state.status();
        self.exchange.handled_status = status.version;
        if status.live {
            self.exchange.live_since.get_or_insert_with(Instant::now);
        }
        let Some(exports) = self.exchange.state.unapplied_exports() else { return false };
        self.source_code.iter_mut().for_each(|code| code.check_exports(&exports.known));
        let start = Instant::now();
        let is_new = self.update_for_mesh(&exports.known).unwrap_or_else(|| self.assemble_again(&exports));
        self.exchange.gather_after(start);
        self.exchange.state.set_applied(exports.version);
        is_new
    }

    /// Handles an event of the site's watches. Returns whether a new graph runs now.
    pub(super) async fn apply_change(&mut self, change: SiteChange) -> bool {
        self.site_watch.settled(change).await;
        if change == SiteChange::Edit {
            let mut site = self.site.reopen();
            return self.update_for_edit(&mut site).unwrap_or_else(|| self.load_site(site));
        }
        // A directory on the way to a file may have appeared.
        self.follow_site(false);
        let (options, gate) = (&self.settings.options, &mut self.site_watch.host_files);
        let is_due = self.site.host_inputs().is_some_and(|inputs| {
            tokio::task::block_in_place(|| {
                inputs.are_outdated(options) && gate.is_whole(&inputs.read_paths(options), || false)
            })
        });
        is_due && self.update_for_host().unwrap_or_else(|| self.assemble_again(&self.exchange.state.status().exports))
    }

    /// Assembles the graph again if a fact or file that it uses has changed. Returns whether the graph has changed.
    pub(super) fn apply_host_changes(&mut self) -> bool {
        let is_outdated = self
            .site
            .host_inputs()
            .is_some_and(|inputs| tokio::task::block_in_place(|| inputs.are_outdated(&self.settings.options)));
        is_outdated && self.assemble_again(&self.exchange.state.status().exports)
    }

    /// Reads everything again. Returns whether a new graph runs now.
    pub(super) async fn reload_everything(&mut self, cause: &str) -> bool {
        tracing::info!("{cause}: reloading the graph file");
        self.reload_service().await;
        self.source_code.iter_mut().for_each(|code| code.ask_for_compilation());
        self.reload()
    }

    /// Reads the files of the graph again. Returns whether a new graph runs now.
    pub(super) fn reload(&mut self) -> bool {
        self.load_site(self.site.reopen())
    }

    /// Whether the files that a site has read were complete.
    fn is_whole(&mut self, site: &GraphSite) -> bool {
        let edits = &mut self.site_watch.edits;
        let is_whole = tokio::task::block_in_place(|| edits.is_whole(&site.paths(), || site.is_outdated()));
        self.running.set_warning("graph writer", edits.warning("the graph"));
        is_whole
    }

    fn load_site(&mut self, mut site: GraphSite) -> bool {
        if self.settings.source.is_stdin() {
            tracing::warn!("cannot reload a graph that came from standard input");
            return false;
        }
        if self.awaits_first_catalog() {
            return false;
        }
        // Whoever has edited the site by hand need not be the operator who handed it over.
        if self.host.is_service && self.settings.prune.operator != Operator::default() && self.site.is_outdated() {
            self.settings.prune.operator = Operator::default();
        }
        // The options may have changed.
        self.exchange.updater = None;
        let exports = self.exchange.state.status().exports;
        let mut result = tokio::task::block_in_place(|| {
            load_quietly(&mut site, GraphCause::FileRead, &self.settings, &exports, &self.host)
        });
        if !self.is_whole(&site) || result.as_mut().is_ok_and(|loaded| self.postpones_edit(&site, loaded)) {
            return false;
        }
        self.running.load.awaits_quiet_site.store(false, std::sync::atomic::Ordering::Relaxed);
        let result = with_logged_problems(result);
        let is_empty = self.host.is_service && site.directory().is_some() && site.paths().is_empty();
        let renamed = site.ignored_files().into_iter().find(|file| {
            let old_name = file.with_extension("yaml");
            !old_name.exists() && self.recorded_files().contains(&old_name)
        });
        let renamed = renamed
            .map(|file| format!("{} is no longer read: rename it to end in .yaml, or remove it", file.display()));
        match (result, renamed) {
            (Ok(_), Some(why)) => self.reject(site, why),
            (Ok(_), _) if is_empty && self.has_graph && !self.site.paths().is_empty() => {
                self.reject(
                    site,
                    format!(
                        "{} is now empty: to manage nothing, put a graph file without resources there",
                        self.settings.options.file
                    ),
                );
            }
            (Ok(mut loaded), _) => {
                (self.site, self.site_watch.rejected_site) = (site, None);
                self.accept(&mut loaded);
                // Without a graph, the exports and pending refreshes of an earlier run stay.
                if self.has_graph || !is_empty {
                    self.prepare_pruning(&mut loaded, self.occasion_of_edit());
                    self.apply_graph(loaded);
                    self.save_service_record();
                }
            }
            (Err(problems), _) => self.reject(site, self.describe(&problems)),
        }
        self.follow_site(true);
        self.site_watch.rejected_site.is_none()
    }

    pub(super) fn reject(&mut self, site: GraphSite, why: String) {
        self.site_watch.distrust = super::loading::untrusted_part(&site, &self.settings);
        self.site_watch.rejected_site = Some(site);
        tracing::error!(
            "{why}; {}",
            if self.has_graph { "the previous graph keeps running" } else { "waiting for a valid graph" }
        );
        self.set_graph_error(Some(why));
    }

    /// The log of a service is not at hand, so its status also has the first error. So has that of any agent if
    /// the error is in another file than the summary names.
    pub(super) fn describe(&self, problems: &GraphProblems) -> String {
        let summary = invalid_graph(problems).to_string();
        let first = problems.shown().iter().find(|problem| problem.severity == Severity::Error);
        let source = first.and_then(|first| problems.source(first.location?));
        match first.filter(|_| self.host.is_service || source.is_some_and(|source| source.file != problems.file())) {
            Some(first) => format!("{summary}: {}", problems.headline(first)),
            None => summary,
        }
    }

    /// Assembles the graph from the same files. Returns whether it has changed.
    pub(super) fn assemble_again(&mut self, exports: &VersionedExports) -> bool {
        if !self.has_graph {
            self.exchange.state.set_applied(exports.version);
            return false;
        }
        let result = tokio::task::block_in_place(|| {
            load_quietly(&mut self.site, GraphCause::InputsChanged, &self.settings, exports, &self.host)
        });
        let mut is_new = false;
        match result {
            Ok(mut loaded) => {
                self.exchange.log_new_problems(&loaded.problems);
                self.accept(&mut loaded);
                self.add_removals(&mut loaded);
                let current = self.engine.graph();
                let difference = diff_graphs(&current, &loaded.graph);
                is_new = !difference.removed_vertices.is_empty()
                    || difference.kept() < difference.vertices.len()
                    || current.all_edges().ne(loaded.graph.all_edges());
                if is_new { self.apply_graph(loaded) } else { self.share(loaded.exchange, loaded.cause) }
            }
            Err(problems) => {
                self.exchange.updater = None;
                self.exchange.log_new_problems(&problems);
                self.set_graph_error(Some(self.describe(&problems)));
            }
        }
        self.exchange.state.set_applied(exports.version);
        self.follow_site(false);
        is_new
    }

    /// Prepares the run for a valid graph.
    pub(super) fn accept(&mut self, loaded: &mut LoadedGraph) {
        self.exchange.follow(loaded);
        if self.site_watch.rejected_site.is_none() {
            self.set_graph_error(None);
        }
        drop(self.try_mesh(loaded.needs_mesh));
    }

    /// Starts the mesh if it is needed. A failure is also logged, and shown in the status.
    pub(super) fn try_mesh(&mut self, graph_needs_mesh: bool) -> Result<(), Failure> {
        let result = self.start_mesh_if_needed(graph_needs_mesh);
        let problem = result
            .as_ref()
            .err()
            .map(|failure| format!("{failure}; continuing without a mesh. Fix the cause, then restart the agent"));
        self.running.set_warning("mesh", problem);
        result
    }

    fn set_graph_error(&self, error: Option<String>) {
        let mut known = self.running.load.error.lock();
        if let Some(why) = error.as_ref().filter(|_| error != *known) {
            self.running.records.note_refusal("graph", why);
        }
        *known = error;
    }

    /// Passes the requests of the graph to the exchange. Returns whether they have changed.
    pub(super) fn update_requests(&mut self) -> bool {
        self.exchange.is_paused = self.running.pauses.state().paused.everything;
        self.has_graph && self.exchange.update_requests(&self.settings, &self.host)
    }

    /// Passes on what a graph exports and collects. Without expressions, only an edit can change what it asks for.
    pub(super) fn share(&mut self, exchange: GraphExchange, cause: GraphCause) {
        self.exchange.report_graph(exchange, cause);
        if cause == GraphCause::FileRead || self.site.host_inputs().is_some() {
            self.update_requests();
        }
    }

    pub(super) fn follow_site(&mut self, was_reopened: bool) {
        tokio::task::block_in_place(|| self.site_watch.follow(&self.site, &self.settings, &self.host, was_reopened));
        if was_reopened {
            // The status of a deploy names the files of the own graph.
            let deploys = &self.deploys;
            let runs_version = deploys.applies_versions && deploys.state().active().is_some();
            let service = self.settings.service.as_ref().filter(|_| !runs_version);
            let default_graph = service.map(|start| start.source.default_graph());
            *self.control.grader.unread.lock() = UnreadFiles::new(&self.site, default_graph);
        }
        if was_reopened && self.host.is_service {
            let ignored = self.site_watch.rejected_site.as_ref().unwrap_or(&self.site).ignored_files();
            let names: Vec<_> = ignored.iter().map(|file| file.display().to_string()).collect();
            let warning = format!(
                "not read, because the name does not end in .yaml: {}. Rename or remove these files",
                some_of(&names)
            );
            self.running.set_warning("ignored files", (!names.is_empty()).then_some(warning));
        }
    }

    /// Whether the exchange is complete, or not worth waiting for. The first call sets the deadline.
    pub(super) fn exchange_is_complete(&mut self, deadline: &mut Option<Instant>) -> bool {
        // These exports may lead to more work.
        if self.exchange.state.unapplied_exports().is_some() {
            return false;
        }
        let Some(incomplete) = self.exchange.state.incomplete() else {
            self.exchange_problem = None;
            let Some(live_since) = self.exchange.live_since.filter(|_| self.exchange.idles_in_mesh) else {
                return true;
            };
            return *deadline.insert(live_since + self.settings.idle_time) <= Instant::now();
        };
        let now = Instant::now();
        let deadline = *deadline.get_or_insert_with(|| {
            if incomplete.can_complete {
                tracing::info!("{}; waiting up to {} s", incomplete.reason, EXCHANGE_TIMEOUT.as_secs());
            }
            now + EXCHANGE_TIMEOUT
        });
        let status = self.exchange.state.status();
        let remark = match status.exports.known.may_be_old && !status.live {
            true => {
                ". The mesh had no quorum: the last known exports were applied, and none were purged. If other hosts finish earlier, run all with --mesh-converged"
            }
            false => "",
        };
        // Invalid exports are the reason, whatever the mesh does.
        let mesh = MeshHandle::from_host_extensions(&self.host).mesh().filter(|_| incomplete.can_complete);
        let reason = match mesh.map(|mesh| mesh.state()) {
            Some(MeshState::Joining(why)) => format!("{NOT_EXCHANGED}, because it is not connected to the mesh: {why}"),
            // The reason was logged as a warning.
            Some(MeshState::Stopped(_)) => format!("{NOT_EXCHANGED}, because it ran without the mesh"),
            _ => incomplete.reason,
        };
        self.exchange_problem = Some(reason + remark);
        !incomplete.can_complete || now >= deadline
    }
}
