//! Loads the first graph of `mgmt run` or `mgmt apply`, once nobody is writing its files.

use std::sync::Arc;
use std::time::Duration;

use mgmt_base::diagnostic::GraphProblems;
use mgmt_base::failure::Failure;
use mgmt_engine::report::NOTE_TARGET;
use mgmt_host::HostServices;
use mgmt_site::assemble::GraphSite;
use tokio::runtime::Runtime;

use super::{GraphCause, LoadedGraph, delay_before, invalid_graph, load_quietly, with_logged_problems};
use crate::exchange::state::VersionedExports;
use crate::prune::{Pruner, QUIET_SITE_NOTE};
use crate::run::whole_input::wait_for_writer;
use crate::settings::RunSettings;

/// How often a run reads its graph at startup, if the files keep changing.
const READS_MAX: usize = 20;

/// What the first load needs besides the site.
pub(in crate::run) struct FirstLoad<'a> {
    pub(in crate::run) settings: &'a RunSettings,
    pub(in crate::run) exports: &'a VersionedExports,
    pub(in crate::run) pruner: &'a Pruner,
    pub(in crate::run) host: &'a Arc<HostServices>,
    pub(in crate::run) runtime: &'a Runtime,
}

impl FirstLoad<'_> {
    /// Loads the graph, and loads it again if its files were being written or copied.
    ///
    /// # Errors
    /// The graph is invalid, or a writer keeps one of its files open.
    pub(in crate::run) fn load_when_complete(&self, site: &mut GraphSite) -> Result<LoadedGraph, Failure> {
        let mut graph = self.load(site);
        let mut has_waited = false;
        for _ in 1..READS_MAX {
            let had_writer = self.runtime.block_on(wait_for_writer(site))?;
            if !had_writer {
                // A half-copied site looks like one from which resources were removed, so removals wait.
                while let Some(delay) = self.delay_before_removals(site, &mut graph) {
                    if !has_waited {
                        tracing::info!(target: NOTE_TARGET, "{QUIET_SITE_NOTE}");
                        has_waited = true;
                    }
                    self.runtime.block_on(async { tokio::time::sleep(delay).await });
                }
                let must_reload = has_waited && self.is_outdated(site);
                if !must_reload {
                    break;
                }
            }
            *site = site.reopen();
            graph = self.load(site);
        }
        with_logged_problems(graph).map_err(|problems| invalid_graph(&problems))
    }

    fn load(&self, site: &mut GraphSite) -> Result<LoadedGraph, GraphProblems> {
        load_quietly(site, GraphCause::FileRead, self.settings, self.exports, self.host)
    }

    fn delay_before_removals(
        &self,
        site: &GraphSite,
        graph: &mut Result<LoadedGraph, GraphProblems>,
    ) -> Option<Duration> {
        let loaded = graph.as_mut().ok()?;
        delay_before(self.pruner, site, loaded, self.settings, &self.settings.prune, self.host)
    }

    /// Whether the site's files, or the host files that `file()` reads, changed since the graph was loaded.
    fn is_outdated(&self, site: &GraphSite) -> bool {
        site.is_outdated() || site.host_inputs().is_some_and(|inputs| inputs.are_outdated(&self.settings.options))
    }
}
