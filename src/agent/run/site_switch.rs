//! Lets the agent's loop change from one version of a site to another.

mod handover;

use std::collections::BTreeSet;
use std::path::PathBuf;

use mgmt_base::failure::{Exit, Failure};
use mgmt_engine::Graph;
use mgmt_site::host_choice::HostLabels;
use tokio::sync::oneshot;
use tokio::task::block_in_place;

use crate::deploy::signed::manifest::BundleId;
use crate::graph_choice::GraphChoice;
use crate::handover::SiteOffer;
use crate::kinds::is_command;
use crate::prune::Occasion;
use crate::run::Agent;
use crate::run::loading::{GraphCause, load_quietly, with_logged_problems};

/// A request to the agent's loop.
#[derive(Debug)]
pub(crate) enum SiteSwitch {
    /// Run the deployed version with these files and this number, or else the host's own graph.
    Load(Option<(BundleId, u64)>),
    /// Find out whether this site may replace the host's own graph.
    Admit(Box<SiteOffer>),
    /// Replace the host's own graph with the copy at this path.
    Install(Box<SiteOffer>, PathBuf),
    /// Run the graph that the settings select, after a rollback has restored them and the site.
    LoadPrevious,
    /// Run nothing until the next load, and cancel what runs.
    Clear,
    /// Read the graph again with these labels.
    Labels(HostLabels),
    /// Read the program and the settings of the service again.
    CheckProgram,
    /// Read the ledger again.
    Prune,
    /// Read everything again, as at HUP.
    Reload,
}

/// The reply says whether the service is about to start again.
pub(super) type SiteSwitchRequest = (SiteSwitch, oneshot::Sender<Result<bool, Failure>>);

impl Agent {
    /// Returns whether another graph may run now.
    pub(in crate::run) async fn serve_switch(&mut self, (switch, reply): SiteSwitchRequest) -> bool {
        let changes_graph = !matches!(switch, SiteSwitch::CheckProgram | SiteSwitch::Admit(_));
        drop(reply.send(self.switch_site(switch).await));
        changes_graph
    }

    async fn switch_site(&mut self, switch: SiteSwitch) -> Result<bool, Failure> {
        match switch {
            SiteSwitch::Load(version) => self.load_version(version).map(|()| false),
            SiteSwitch::Admit(offer) => Ok(self.admit_site(&offer).await?.is_none()),
            SiteSwitch::Install(offer, copy) => self.install_site(&offer, &copy).await.map(|()| false),
            SiteSwitch::LoadPrevious => {
                if let Some(choice) = block_in_place(|| GraphChoice::reread_setting(&mut self.settings)) {
                    *self.running.load.own_graph.lock() = choice;
                }
                self.site_watch.sources.forget_sources();
                let result = self.load_version(None);
                self.site_watch.edits.accept(&self.site.paths());
                result.map(|()| false)
            }
            SiteSwitch::Clear => {
                self.running.pauses.set_switching(true);
                // The rollback replaces the site's files, which is no edit.
                self.site_watch.forget_edits();
                self.has_graph = false;
                self.engine.replace(Graph::new("empty"), &BTreeSet::new());
                Ok(false)
            }
            SiteSwitch::Labels(labels) => {
                self.settings.options.site.facts.labels = labels;
                self.running.load.options.lock().clone_from(&self.settings.options);
                self.settings.prune.occasion = Occasion::Labels;
                self.reload();
                self.settings.prune.occasion = Occasion::Other;
                Ok(false)
            }
            SiteSwitch::Prune => {
                self.prune_again();
                Ok(false)
            }
            SiteSwitch::Reload => {
                self.reload_everything("recheck").await;
                Ok(false)
            }
            SiteSwitch::CheckProgram => {
                self.reload_service().await;
                let problem = self.running.warnings.lock().get("program").cloned();
                let restart = &self.operator.restart;
                problem.map_or(Ok(restart.installed_version.is_some() || restart.has_other_settings), |why| {
                    Err(Failure::new(Exit::Failed, why))
                })
            }
        }
    }

    fn load_version(&mut self, version: Option<(BundleId, u64)>) -> Result<(), Failure> {
        // The old graph must not apply the files of the new one.
        self.running.pauses.set_switching(true);
        let deploys = &self.deploys;
        *deploys.damage.lock() = None;
        let installed = version.map(|(bundle, number)| deploys.install(bundle, number)).transpose();
        let failure = installed.as_ref().err().map(|failure| failure.to_string());
        let choice = installed.unwrap_or_else(|_| Some(GraphChoice::unavailable(deploys.directory.path("missing"))));
        choice.unwrap_or_else(|| self.running.load.own_graph.lock().clone()).apply_to(&mut self.settings);
        self.running.load.options.lock().clone_from(&self.settings.options);
        self.save_service_record();
        let mut site =
            if self.site.is_at(self.settings.source.file()) { self.site.reopen() } else { self.settings.source.open() };
        let exports = self.exchange.state.status().exports;
        let loaded =
            block_in_place(|| load_quietly(&mut site, GraphCause::FileRead, &self.settings, &exports, &self.host));
        // After a failure, the only problem is that the placeholder for the graph does not exist.
        let result = match if failure.is_some() { loaded } else { with_logged_problems(loaded) } {
            Ok(mut loaded) => {
                (self.site, self.site_watch.rejected_site) = (site, None);
                self.accept(&mut loaded);
                self.add_removals(&mut loaded);
                self.apply_graph(loaded);
                Ok(())
            }
            Err(problems) => {
                // The files of the graph that ran are gone.
                let why = failure.unwrap_or_else(|| self.describe(&problems));
                (self.has_graph, self.site) = (false, site.reopen());
                self.engine.replace(Graph::new("empty"), &BTreeSet::new());
                self.reject(site, why.clone());
                Err(Failure::new(Exit::Graph, why))
            }
        };
        self.follow_site(true);
        self.recheck_sources();
        self.running.pauses.set_switching(false);
        self.update_requests();
        result
    }

    /// An equal resource may have a source that is another file now.
    fn recheck_sources(&self) {
        let (index, graph) = (self.running.records.index(), self.engine.graph());
        self.engine.recheck(|id, _| {
            !is_command(&graph, id) && index.get(id).is_some_and(|resource| !resource.paths.is_empty())
        });
    }
}
