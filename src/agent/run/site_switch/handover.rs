//! The part of `mgmt apply --agent` that the agent's loop does: it admits a site, and switches files and graph together.

use std::path::Path;
use std::time::Duration;

use mgmt_base::failure::{Exit, Failure};
use mgmt_engine::Id;
use mgmt_site::assemble::GraphSite;
use mgmt_site::site_files::{graph_path, is_graph_directory, is_graph_member, list_directory, prune_name};
use tokio::task::block_in_place;
use tokio::time::Instant;

use crate::graph_choice::GraphChoice;
use crate::handover::SiteOffer;
use crate::handover::admission::{PresentGraph, admit};
use crate::handover::site_directory::SiteDirectory;
use crate::prune::Occasion;
use crate::run::Agent;
use crate::run::loading::{GraphCause, LoadedGraph, load_quietly, with_logged_problems};
use crate::service::settings::SettingsSource;

/// The longest wait for files that the old graph is copying. The agent's loop stands still meanwhile.
const BEGUN_COPY_WAIT: Duration = Duration::from_secs(10);
const BEGUN_COPY_POLL_INTERVAL: Duration = Duration::from_millis(10);
const FIRST_CHECKS_WAIT: Duration = Duration::from_secs(1);

impl Agent {
    /// `None` if the agent is about to restart, and may then run another graph.
    pub(super) async fn admit_site(&mut self, offer: &SiteOffer) -> Result<Option<SiteDirectory>, Failure> {
        // The settings may have been written a moment ago.
        self.reload_settings().await;
        let Some(start) = &self.settings.service else {
            let message = "this agent was started with `mgmt run`, and keeps its own graph: stop it, and start the \
                 agent with `systemctl start mgmt` or `mgmt agent`";
            return Err(Failure::new(Exit::Failed, message));
        };
        if let Some(problem) = self.running.pauses.state().problem() {
            return Err(Failure::new(Exit::Graph, format!("the agent cannot apply anything: {problem}")));
        }
        let restart = &self.operator.restart;
        // Settings that were just removed or are being written take effect a moment later.
        let may_restart = restart.has_other_settings || restart.is_certain || self.operator.settings_gate.is_waiting();
        let Some(settings) = start.settings.as_ref().filter(|_| !may_restart) else { return Ok(None) };
        let present = block_in_place(|| self.present_graph(&start.source, &settings.graph, offer));
        admit(offer, &present).map(|()| Some(SiteDirectory::of(&start.source)))
    }

    fn present_graph(&self, source: &SettingsSource, setting: &Path, offer: &SiteOffer) -> PresentGraph {
        let (directory, deploys) = (SiteDirectory::of(source), &self.deploys);
        let graph = graph_path(setting);
        let has_files = !is_graph_directory(&graph)
            || list_directory(&graph).map_or(true, |paths| paths.iter().any(|path| is_graph_member(path)));
        let runs_what_is_on_disk =
            self.running.load.error.lock().is_none() && !self.site.is_outdated() && !self.site_watch.edits.is_waiting();
        let has_no_resources = runs_what_is_on_disk && self.engine.graph_size().1 == 0;
        let obeyed = deploys.obedience().map(|site| site.name);
        PresentGraph {
            // Without its stored state, the agent cannot tell which site it obeys.
            obeyed: obeyed.or_else(|| (!deploys.applies_versions).then(|| "(unknown)".to_owned())),
            site_directory: directory.real_path(),
            setting: setting.to_owned(),
            origin: directory.origin_of(source.load().place_of("graph")),
            is_default: setting == source.default_graph(),
            selects_copy: directory.is_selected_by(setting, &offer.graph),
            name: prune_name(&graph),
            graph: graph.canonicalize().ok().filter(|_| has_files && !has_no_resources),
            is_source_code: self.source_code.is_some(),
        }
    }

    /// Afterwards, `copy` is the previous site. After a failure, everything is as it was.
    pub(super) async fn install_site(&mut self, offer: &SiteOffer, copy: &Path) -> Result<(), Failure> {
        let restarts = || Failure::new(Exit::TryAgain, "the agent's settings changed: run the command again");
        let directory = self.admit_site(offer).await?.ok_or_else(restarts)?;
        // The old graph must not apply the files of the new one.
        self.running.pauses.set_switching(true);
        self.wait_for_begun_copies().await;
        self.site_watch.forget_edits();
        let result = block_in_place(|| self.exchange_site(&directory, copy, offer)).map(|(site, mut loaded)| {
            self.site = site;
            self.site_watch.rejected_site = None;
            self.site_watch.sources.forget_sources();
            self.settings.prune.operator.clone_from(&offer.operator);
            self.running.pruner.note_complete_site();
            self.accept(&mut loaded);
            let occasion = if offer.restores.is_some() { Occasion::Rollback } else { Occasion::Other };
            self.prepare_pruning(&mut loaded, occasion);
            self.apply_graph(loaded);
            self.save_service_record();
            self.recheck_sources();
        });
        self.site_watch.edits.accept(&self.site.paths());
        self.follow_site(true);
        self.running.pauses.set_switching(false);
        self.update_requests();
        // While it was paused, the graph counted as converged. The log should not say so before the first checks.
        tokio::time::timeout(FIRST_CHECKS_WAIT, self.wait_for_checks()).await.ok();
        result
    }

    async fn wait_for_begun_copies(&self) {
        let (index, deadline) = (self.running.records.index(), Instant::now() + BEGUN_COPY_WAIT);
        let copies = |id: &Id| index.traits(id).writes_contents();
        while self.engine.working().iter().any(|(id, _)| copies(id)) && Instant::now() < deadline {
            tokio::time::sleep(BEGUN_COPY_POLL_INTERVAL).await;
        }
    }

    fn exchange_site(
        &mut self,
        directory: &SiteDirectory,
        copy: &Path,
        offer: &SiteOffer,
    ) -> Result<(GraphSite, LoadedGraph), Failure> {
        directory.exchange(copy).map_err(|error| Failure::path("replace", &directory.path, &error))?;
        let before = GraphChoice::of(&self.settings);
        let result = self.load_copy(directory, offer);
        if let Err(failure) = &result {
            before.apply_to(&mut self.settings);
            directory.exchange(copy).map_err(|error| {
                Failure::path(&format!("restore the previous site ({failure}) in"), &directory.path, &error)
            })?;
        }
        result
    }

    fn load_copy(&mut self, directory: &SiteDirectory, offer: &SiteOffer) -> Result<(GraphSite, LoadedGraph), Failure> {
        directory.sync().map_err(|error| Failure::path("replace", &directory.path, &error))?;
        let choice = GraphChoice::watched(directory.path.join(&offer.graph));
        choice.clone().apply_to(&mut self.settings);
        let source = &self.settings.source;
        let mut site = if self.site.is_at(source.file()) { self.site.reopen() } else { source.open() };
        let exports = self.exchange.state.status().exports;
        let loaded =
            with_logged_problems(load_quietly(&mut site, GraphCause::FileRead, &self.settings, &exports, &self.host))
                .map_err(|problems| Failure::new(Exit::Graph, self.describe(&problems)))?;
        let running = self.settings.service.as_mut().and_then(|start| start.settings.as_mut());
        if let Some(running) = running.filter(|running| !directory.is_selected_by(&running.graph, &offer.graph)) {
            let setting = directory.setting_for(&offer.graph);
            directory.select(&setting)?;
            // The agent has made this change itself, so it needs no restart.
            running.graph = setting;
        }
        *self.running.load.own_graph.lock() = choice;
        self.running.load.options.lock().clone_from(&self.settings.options);
        Ok((site, loaded))
    }
}
