//! Gives each graph of the agent its removals, and takes them out again when they have succeeded.

use std::time::Duration;

use mgmt_engine::Vertex;
use mgmt_resources::kind::ResourceRelations;
use mgmt_site::assemble::GraphSite;
use tokio::task::block_in_place;
use tokio::time::Instant;

use crate::prune::{Occasion, PruneInput, PruneOptions, QUIET_SITE_NOTE};
use crate::run::Agent;
use crate::run::control::pruning::prune_options;
use crate::run::loading::{LoadedGraph, delay_before};

/// The repairs of this time share one write of the ledger.
const SETTLE_DELAY: Duration = Duration::from_millis(300);

impl Agent {
    pub(in crate::run) fn add_removals(&self, loaded: &mut LoadedGraph) {
        self.prepare_pruning(loaded, Occasion::Other);
    }

    fn prune_options(&self, occasion: Occasion) -> PruneOptions {
        prune_options(&self.running, &self.deploys, PruneOptions { occasion, ..self.settings.prune.clone() })
    }

    pub(super) fn occasion_of_edit(&self) -> Occasion {
        let may_wait = self.has_graph && !self.settings.exit_when_converged;
        let given = self.settings.prune.occasion;
        if may_wait && given == Occasion::Other { Occasion::Save } else { given }
    }

    /// Whether an edited site has to be read again later, because it removes something and may be half copied.
    pub(super) fn postpones_edit(&mut self, site: &GraphSite, loaded: &mut LoadedGraph) -> bool {
        let occasion = self.occasion_of_edit();
        let given = self.prune_options(occasion);
        let delay = block_in_place(|| {
            self.settle_ledger_before_load();
            delay_before(&self.running.pruner, site, loaded, &self.settings, &given, &self.host)
        });
        // Only this load knows that the labels were confirmed.
        let delay = delay.filter(|_| occasion != Occasion::Labels);
        let was_waiting =
            self.running.load.awaits_quiet_site.swap(delay.is_some(), std::sync::atomic::Ordering::Relaxed);
        if let Some(delay) = delay {
            self.site_watch.edits.read_again_in(delay);
            if !was_waiting {
                tracing::info!("{QUIET_SITE_NOTE}");
            }
        }
        delay.is_some()
    }

    /// A removal that has succeeded but is not recorded would look like a new one. Blocks.
    fn settle_ledger_before_load(&self) {
        if self.running.pruner.has_removals() {
            self.settle_ledger();
        }
    }

    /// See [`crate::prune::Pruner::update`].
    pub(in crate::run) fn update_ledger(
        &self,
        changed: Vec<(Vertex, ResourceRelations)>,
        edited: Option<&GraphSite>,
    ) -> bool {
        let given = self.prune_options(self.settings.prune.occasion);
        block_in_place(|| self.running.pruner.update(changed, edited.zip(Some(&self.settings.options)), &given))
    }

    pub(in crate::run) fn prepare_pruning(&self, loaded: &mut LoadedGraph, occasion: Occasion) {
        let LoadedGraph { graph, relations, exchange, switch, .. } = loaded;
        let (site, options, host) = (&self.site, &self.settings.options, &self.host);
        let input = PruneInput { graph, relations, exchange, switch: switch.as_ref(), site, options, host };
        let state = self.deploys.state();
        let new_version = state.verification.as_ref().map(|verification| &verification.manifest);
        let given = PruneOptions {
            is_site_refused: self.site_watch.rejected_site.is_some(),
            is_deployed_rollback: state.active().is_some_and(|manifest| manifest.is_rollback()),
            undoes_version: state.is_undone_by(new_version.and_then(|manifest| manifest.rollback_target())),
            ..self.prune_options(occasion)
        };
        let pruner = &self.running.pruner;
        block_in_place(|| {
            self.settle_ledger_before_load();
            let before = pruner.remnants();
            pruner.prepare(input, &given);
            self.control.pruning.remnants_changed.notify_one();
            // `apply` prints them at its end.
            if self.settings.state.directory() == self.settings.host_directory {
                pruner.remnants().log_since(&before);
            }
        });
    }

    /// A run that ends by itself settles once, at its end.
    pub(in crate::run) fn settle_soon(&mut self, has_news: bool) {
        if has_news {
            self.settles_at.get_or_insert_with(|| Instant::now() + SETTLE_DELAY);
        }
    }

    pub(in crate::run) fn next_ledger_time(&self) -> Option<Instant> {
        let due = self.running.pruner.next_due().map(|time| Instant::now() + time);
        self.settles_at.into_iter().chain(due).min().filter(|_| !self.settings.exit_when_converged)
    }

    fn settle_ledger(&self) -> bool {
        let pruner = &self.running.pruner;
        pruner.settle(pruner.has_removals().then(|| self.engine.snapshot()).as_ref())
    }

    pub(in crate::run) fn keep_ledger(&mut self) {
        self.settles_at = None;
        if block_in_place(|| self.settle_ledger()) | self.running.pruner.take_due() {
            self.prune_again();
        }
    }

    pub(in crate::run) fn prune_again(&mut self) {
        self.assemble_again(&self.exchange.state.status().exports);
    }
}
