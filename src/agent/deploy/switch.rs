//! Lets the agent's loop change from one version of a site to another.

use std::collections::BTreeSet;
use std::path::PathBuf;

use mgmt_engine::Graph;
use tokio::sync::oneshot;
use tokio::task::block_in_place;

use crate::agent::Agent;
use crate::agent::loading::{GraphCause, load_graph, open_site};
use crate::agent::settings::{GraphSource, RunSettings};
use crate::common::failure::Failure;
use crate::deploy::signed::manifest::BundleId;
use crate::deploy::signed::selector::HostLabels;
use crate::graph::assemble::AssembleOptions;
use crate::graph::site_files::is_graph_directory;

use super::{HostDeploys, locked};

/// Where a graph comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::agent) struct GraphChoice {
    pub(super) source: GraphSource,
    /// Its name in messages.
    shown: String,
    directory: PathBuf,
    is_directory: bool,
    is_watched: bool,
}

impl GraphChoice {
    pub(super) fn of(settings: &RunSettings) -> Self {
        let AssembleOptions { file, directory, is_directory, .. } = settings.options.clone();
        Self { source: settings.source.clone(), shown: file, directory, is_directory, is_watched: settings.watch_file }
    }

    /// The graph of a version. Edits of it are not followed.
    pub(super) fn unpacked(graph: PathBuf) -> Self {
        let (graph, is_directory) = (std::path::absolute(&graph).unwrap_or_default(), is_graph_directory(&graph));
        let directory = if is_directory { graph.clone() } else { graph.parent().map(Into::into).unwrap_or_default() };
        let shown = graph.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Self { source: GraphSource::File(graph), shown, directory, is_directory, is_watched: false }
    }

    /// A graph that does not exist.
    pub(super) fn unavailable(missing: PathBuf) -> Self {
        Self { shown: "the deployed version".to_owned(), ..Self::unpacked(missing) }
    }

    pub(super) fn point(&self, options: &mut AssembleOptions) {
        (options.file, options.directory, options.is_directory) =
            (self.shown.clone(), self.directory.clone(), self.is_directory);
    }

    pub(super) fn apply_to(self, settings: &mut RunSettings) {
        self.point(&mut settings.options);
        (settings.source, settings.watch_file) = (self.source, self.is_watched);
    }
}

/// A request to the agent's loop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::agent) enum SiteSwitch {
    /// Run the version with these files and this number, or else the host's own graph.
    Load(Option<(BundleId, u64)>),
    /// Run nothing until the next load, and cancel what runs.
    Clear,
    /// Read the graph again with these labels.
    Labels(HostLabels),
    /// Read the program and the settings of the service again.
    CheckProgram,
}

/// The reply says whether the service is about to start again, or why the request has failed.
pub(in crate::agent) type SiteSwitchRequest = (SiteSwitch, oneshot::Sender<Result<bool, String>>);

impl HostDeploys {
    pub(super) fn install(&self, bundle: BundleId, number: u64) -> Result<GraphChoice, Failure> {
        let graph = block_in_place(|| self.directory.install(&self.blobs, bundle));
        graph
            .map(GraphChoice::unpacked)
            .map_err(|error| Failure::path(&format!("unpack version {number} in"), &self.directory.path(""), &error))
    }

    pub(super) async fn switch(&self, switch: SiteSwitch) -> Result<bool, String> {
        let (reply, result) = oneshot::channel();
        // A closed queue drops the reply, which ends the wait.
        drop(self.switches.send((switch, reply)).await);
        result.await.unwrap_or_else(|_| Err("the agent is stopping".to_owned()))
    }
}

impl Agent {
    pub(in crate::agent) async fn switch_site(&mut self, switch: SiteSwitch) -> Result<bool, String> {
        match switch {
            SiteSwitch::Load(version) => {
                // The old graph must not apply the files of the new one.
                self.control.brakes.set_switching(true);
                let result = self.load_version(version);
                self.control.brakes.set_switching(false);
                self.update_requests();
                result.map(|()| false)
            }
            SiteSwitch::Clear => {
                self.control.brakes.set_switching(true);
                self.has_graph = false;
                self.engine.replace(Graph::new("empty"), &BTreeSet::new());
                Ok(false)
            }
            SiteSwitch::Labels(labels) => {
                self.settings.options.site.facts.labels = labels;
                locked(&self.control.options).clone_from(&self.settings.options);
                self.reload();
                Ok(false)
            }
            SiteSwitch::CheckProgram => {
                self.reload_service().await;
                let problem = locked(&self.control.warnings).get("program").cloned();
                let restart = &self.operator.restart;
                problem.map_or(Ok(restart.installed_version.is_some() || restart.has_other_settings), Err)
            }
        }
    }

    fn load_version(&mut self, version: Option<(BundleId, u64)>) -> Result<(), String> {
        let deploys = &self.control.deploys;
        let installed = version.map(|(bundle, number)| deploys.install(bundle, number)).transpose();
        let failure = installed.as_ref().err().map(|failure| failure.message.clone());
        let choice = installed.unwrap_or_else(|_| Some(GraphChoice::unavailable(deploys.directory.path("missing"))));
        choice.unwrap_or_else(|| deploys.own_graph.clone()).apply_to(&mut self.settings);
        locked(&self.control.options).clone_from(&self.settings.options);
        let mut site = if self.site.is_at(self.settings.source.file()) {
            self.site.reopen()
        } else {
            open_site(&self.settings.source)
        };
        let exports = self.exchange.state.status().exports;
        let result = match block_in_place(|| {
            load_graph(&mut site, GraphCause::FileRead, &self.settings, &exports, &self.host)
        }) {
            Ok(loaded) => {
                (self.site, self.site_watch.rejected_site) = (site, None);
                self.accept(&loaded);
                self.apply_graph(loaded);
                Ok(())
            }
            Err(problems) => {
                // The files of the graph that ran are gone.
                let why = failure.unwrap_or_else(|| self.describe(&problems));
                (self.has_graph, self.site) = (false, site.reopen());
                self.engine.replace(Graph::new("empty"), &BTreeSet::new());
                self.reject(site, why.clone());
                Err(why)
            }
        };
        self.follow_site(true);
        // An equal resource may have a source that is another file now.
        let index = self.control.records.index();
        self.engine.recheck(|id, _| {
            id.kind.as_str() != "exec" && index.get(id).is_some_and(|resource| !resource.paths.is_empty())
        });
        result
    }
}
