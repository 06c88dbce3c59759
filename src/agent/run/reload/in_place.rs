//! Gives the running graph other contents for some of its resources, without a new assembly.
//!
//! Each function returns `None` if it has changed nothing, and the graph has to be assembled.

use mgmt_engine::{Graph, Vertex};
use mgmt_site::assemble::{GraphSite, GraphUpdate, GraphUpdater, KnownExports, UpdateTarget};
use tokio::task::block_in_place;

use crate::kinds::KINDS;
use crate::run::Agent;
use crate::run::loading::{GraphCause, log_rendered, untrusted_part};

impl Agent {
    /// Returns whether the graph has changed.
    pub(super) fn update_for_mesh(&mut self, known: &KnownExports) -> Option<bool> {
        let update = self.prepare_update(|updater, site, target| updater.follow_mesh(site, known, target))?;
        self.apply_update(update)
    }

    /// The same for the facts and files of the host.
    pub(super) fn update_for_host(&mut self) -> Option<bool> {
        let files = self.site.paths();
        let update = self.prepare_update(GraphUpdater::follow_files).filter(|_| self.site.paths() == files)?;
        let is_new = self.apply_update(update)?;
        self.follow_site(false);
        Some(is_new)
    }

    /// Takes over a site that was opened again after an edit. Returns whether it runs now.
    pub(super) fn update_for_edit(&mut self, site: &mut GraphSite) -> Option<bool> {
        // A file that was only touched asks for a whole load.
        if self.site_watch.rejected_site.is_some() || !block_in_place(|| self.site.is_outdated()) {
            return None;
        }
        let update = self.prepare_update(|updater, _, target| updater.follow_files(site, target))?;
        if site.paths() != self.site.paths() || (self.host.is_service && untrusted_part(site, &self.settings).is_some())
        {
            return None;
        } else if !self.is_whole(site) {
            return Some(false);
        }
        let (changed, mut graph) = (self.commit_update(update, Some(site))?, Graph::clone(&self.engine.graph()));
        changed.into_iter().for_each(|(number, vertex)| drop(graph.set_vertex(number, vertex)));
        std::mem::swap(&mut self.site, site);
        drop(self.try_mesh(self.exchange.needs_mesh));
        self.update_requests();
        let refreshes = self.announce_graph(GraphCause::FileRead, None, &graph, None);
        let difference = self.running.pauses.with_replaced(|| self.engine.replace(graph, &refreshes));
        self.note_new_graph(GraphCause::FileRead, &difference);
        self.save_service_record();
        self.follow_site(true);
        Some(true)
    }

    fn prepare_update(
        &mut self,
        follow: impl FnOnce(GraphUpdater, &mut GraphSite, UpdateTarget<'_>) -> Option<GraphUpdate>,
    ) -> Option<GraphUpdate> {
        let (updater, graph) = (self.exchange.updater.take().filter(|_| self.has_graph)?, self.engine.graph());
        let target = UpdateTarget { graph: &graph, options: &self.settings.options, kinds: KINDS, host: &self.host };
        block_in_place(|| follow(updater, &mut self.site, target))
    }

    /// Enters an update in the ledger, and returns its vertices for the engine.
    fn commit_update(&mut self, update: GraphUpdate, edited: Option<&GraphSite>) -> Option<Vec<(usize, Vertex)>> {
        let GraphUpdate { changed, rendered_templates, updater, .. } = update;
        let vertices = changed.iter().map(|it| (it.number, it.vertex.clone())).collect();
        let own: Vec<_> =
            changed.into_iter().filter(|it| !it.is_collected).map(|it| (it.vertex, it.relations)).collect();
        if (edited.is_some() || !own.is_empty()) && !self.update_ledger(own, edited) {
            return None;
        }
        log_rendered(rendered_templates);
        if !self.exchange.needs_mesh {
            edited.unwrap_or(&self.site).free_documents();
        }
        self.exchange.updater = Some(updater);
        Some(vertices)
    }

    fn apply_update(&mut self, update: GraphUpdate) -> Option<bool> {
        let changed = self.commit_update(update, None)?;
        if changed.is_empty() {
            return Some(false);
        }
        tracing::debug!("graph updated: {} new or changed, 0 removed", changed.len());
        self.note_graph_start(GraphCause::InputsChanged);
        let time = mgmt_base::time::rfc3339(mgmt_engine::Clock::wall());
        let ids: std::collections::BTreeSet<_> = changed.iter().map(|(_, vertex)| vertex.id.clone()).collect();
        self.engine.update_resources(changed);
        self.running.records.problem_notes().forget_replaced(&time, |id| !ids.contains(id));
        self.control.grader.guards.graph_changed.notify_one();
        Some(true)
    }
}
