//! Loads the first graph of `mgmt run` or `mgmt apply`, once nobody is writing its files.

use std::sync::Arc;

use mgmt_base::failure::Failure;
use mgmt_engine::report::NOTE_TARGET;
use mgmt_host::HostServices;
use mgmt_site::assemble::GraphSite;
use tokio::runtime::Runtime;

use super::loading::{GraphCause, LoadedGraph, delay_before, invalid_graph, load_quietly, with_logged_problems};
use super::whole_input::wait_for_writer;
use crate::exchange::state::VersionedExports;
use crate::prune::{Pruner, QUIET_SITE_NOTE};
use crate::settings::RunSettings;
use crate::upgrade::UpgradeHold;

/// How often a run reads its graph at the start, if that changes each time.
const READS_MAX: usize = 20;

/// # Errors
/// The graph is invalid, or a writer keeps one of its files open.
pub(super) fn load_when_complete(
    site: &mut GraphSite,
    (settings, upgrade, exports): (&RunSettings, &UpgradeHold, &VersionedExports),
    pruner: &Pruner,
    host: &Arc<HostServices>,
    runtime: &Runtime,
) -> Result<LoadedGraph, Failure> {
    let load = |site: &mut GraphSite| load_quietly(site, GraphCause::FileRead, (settings, upgrade), exports, host);
    let (mut graph, mut has_waited) = (load(site), false);
    for _ in 1..READS_MAX {
        if !runtime.block_on(wait_for_writer(site))? {
            while let Ok(loaded) = &mut graph
                && let Some(delay) = delay_before(pruner, (site, loaded), settings, &settings.prune, host)
            {
                if !std::mem::replace(&mut has_waited, true) {
                    tracing::info!(target: NOTE_TARGET, "{QUIET_SITE_NOTE}");
                }
                runtime.block_on(async { tokio::time::sleep(delay).await });
            }
            // The files that `file()` reads may have arrived later too.
            let inputs = site.host_inputs();
            if !has_waited || !(site.is_outdated() || inputs.is_some_and(|it| it.are_outdated(&settings.options))) {
                break;
            }
        }
        *site = site.reopen();
        graph = load(site);
    }
    with_logged_problems(graph).map_err(|problems| invalid_graph(&problems))
}
