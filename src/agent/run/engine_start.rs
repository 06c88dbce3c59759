//! Starts the engine of a run, with everything that observes or limits it.

use std::sync::Arc;

use mgmt_base::event_log::EventHistory;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::journal::is_journal;
use mgmt_engine::Clock;
use mgmt_engine::runner::{Config, Engine};
use mgmt_engine::schedule::ScheduleOptions;
use mgmt_engine::schedule::flapping::FLAPPING_QUIET_TIME;
use mgmt_host::HostServices;
use mgmt_mesh::control::api::MeshControl;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::exchange::ExchangeReport;
use crate::graph_choice::GraphChoice;
use crate::service::pauses::PauseFile;
use crate::service::unfinished::UnfinishedFile;

use super::event_reporter::{EventReporter, RunCounters};
use super::pauses::AgentPauses;
use super::records::HostRecords;
use super::running_graph::{GraphLoad, RunningGraph};
use super::site_switch::SiteSwitchRequest;
use crate::service::pending_refreshes::PendingRefreshFile;
use crate::settings::RunSettings;

/// Starts the engine without a graph.
pub(super) fn start_engine(
    settings: &mut RunSettings,
    host: &Arc<HostServices>,
    refresh_file: &PendingRefreshFile,
    exchange_report: Arc<ExchangeReport>,
    mesh: MeshControl,
    (own_graph, switches): (GraphChoice, mpsc::Sender<SiteSwitchRequest>),
    pruner: crate::prune::Pruner,
) -> Result<Arc<RunningGraph>, Failure> {
    let (events, counters) = (Arc::new(EventHistory::new()), Arc::new(RunCounters::default()));
    let pauses = PauseFile::in_directory(&settings.host_directory);
    if host.is_service {
        pauses.reserve_room();
    }
    let records = HostRecords::open(
        &settings.host_directory,
        settings.state.directory().to_owned(),
        host,
        settings.operator.clone(),
    )?;
    let clock = Clock::start();
    let reporter = EventReporter {
        clock,
        events: Arc::clone(&events),
        counters: Arc::clone(&counters),
        status_file: settings.status_file.take_if(|_| !settings.mesh_converged),
        records: Arc::clone(&records),
        uses_journal: host.is_service && is_journal(std::io::stderr()),
        listener: settings.listener.take(),
        exchange_report: Arc::clone(&exchange_report),
    };
    let config = Config { options: schedule_options(settings), workers: None, clock };
    let engine = Engine::start(config, Handle::current(), Box::new(reporter), Box::new(refresh_file.clone()))
        .map(Arc::new)
        .map_err(|error| operation_failure("start threads", &error))?;
    engine.set_failure_store(Box::new(failure_store(settings)?));
    engine.set_flapping_quiet_time(settings.timer_divisor.shorten(FLAPPING_QUIET_TIME));
    Ok(Arc::new(RunningGraph {
        mesh,
        pauses: AgentPauses::new(pauses, Arc::clone(&engine), Arc::clone(&records)),
        drainer: crate::drain::Drainer::install(host, &engine),
        engine,
        records,
        warnings: Mutex::default(),
        events,
        counters,
        host: Arc::clone(host),
        hostname: settings.hostname.clone(),
        state_dir: settings.host_directory.clone(),
        load: GraphLoad {
            options: Mutex::new(settings.options.clone()),
            own_graph: Mutex::new(own_graph),
            started: Mutex::new(Clock::wall()),
            error: Mutex::new(None),
            is_compiling: false.into(),
            awaits_quiet_site: false.into(),
        },
        switches,
        pruner,
        exchange_report,
    }))
}

fn schedule_options(settings: &RunSettings) -> ScheduleOptions {
    ScheduleOptions {
        noop: settings.options.noop,
        recheck: !settings.exit_when_converged,
        converged: settings.idle_time,
    }
}

/// A run that ends by itself has no status in which to warn of a damaged file, so it does not start.
fn failure_store(settings: &RunSettings) -> Result<UnfinishedFile, Failure> {
    let mut file = UnfinishedFile::in_directory(&settings.host_directory);
    file.is_read_only = settings.options.noop;
    if settings.exit_when_converged {
        file.read()?;
    }
    Ok(file)
}

/// The failure of an operation that the run needs.
pub(super) fn operation_failure(operation: &str, error: &std::io::Error) -> Failure {
    Failure::new(Exit::Unavailable, format!("cannot {operation}: {error}"))
}
