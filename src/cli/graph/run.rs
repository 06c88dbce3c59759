//! `mgmt run`: starts the agent, or a run that exits once converged.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use mgmt_agent::exchange::cache_file::ExportCacheFile;
use mgmt_agent::progress::ProgressLine;
use mgmt_agent::run::RunOutcome;
use mgmt_agent::settings::{GraphSource, RunSettings};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{self, HostDir};
use mgmt_base::timer_divisor::TimerDivisor;
use mgmt_base::verdict::Grade;
use mgmt_etcd::access::EtcdSettings;
use mgmt_mesh::discovery::seeds::parse_seeds;
use mgmt_mesh::settings::{GraphMeshUse, MeshFlags, read_secret};
use mgmt_store::model::record::FeatureLevels;

use crate::cli::args::original::{OriginalVariables, ignored_variables};
use crate::cli::args::values::{OptionalSeconds, parse_listen_address};
use crate::cli::args::{self, mesh as args_mesh};
use crate::cli::graph::{source, source_code};

/// The least idle time of a batch run whose mesh exists only during the runs. Two hosts that end sooner would take the
/// majority away from a third one that has started with them.
const BATCH_BOOTSTRAP_HOST_IDLE_TIME: std::time::Duration = std::time::Duration::from_secs(3);

/// Runs `mgmt run`.
///
/// # Errors
/// The run could not start.
pub fn run(
    mut args: args::RunArgs,
    progress: ProgressLine,
    start: Instant,
    versions: FeatureLevels,
) -> Result<Exit, Failure> {
    let variables = OriginalVariables::read()?;
    let timer_divisor = TimerDivisor::from_environment()?;
    args.common.max_runtime = args.common.max_runtime.or(variables.max_runtime);
    args.no_network |= variables.no_network;
    let ignored = ignored_variables();
    if !ignored.is_empty() {
        tracing::warn!("ignored, because they have no effect here: {}", ignored.join(", "));
    }
    let (mut source, host_dir, mut options, state) =
        source::prepare_run(&args.source, &args.host_dir, &args.common, None)?;
    options.site.follows_mesh = !args.no_network;
    if !args.common.tmp_prefix {
        host_dir.remember_name(&args.host_dir);
    }
    let host = source::local_host(&host_dir, &source, args.common.noop)?;
    prepare_process()?;
    let (idle_time, exit_when_converged) = exit_condition(&args, &variables);
    let transient = exit_when_converged || args.common.max_runtime.is_some();
    let etcd = etcd_settings(&args, transient)?;
    let mesh = mesh_settings(&args.mesh, args.no_network, &host_dir, versions)?;
    let is_batch_bootstrap_host = transient && mesh.flags.expect.is_some_and(|hosts| hosts > 1);
    let idle_time = if is_batch_bootstrap_host { idle_time.max(BATCH_BOOTSTRAP_HOST_IDLE_TIME) } else { idle_time };
    let mut known_exports = ExportCacheFile::in_directory(state.directory()).load()?.known;
    known_exports.may_be_old = is_batch_bootstrap_host;
    let place = (state.directory(), args.host_dir.hostname.as_deref());
    let compiler = source_code::prepare(&mut source, &mut options, args.source.puppet.puppet.is_some(), place)?;
    let settings = RunSettings {
        source_code: compiler
            .map(|compiler| source_code::compile(compiler, &known_exports, &host, !transient))
            .transpose()?,
        mesh: Some(mgmt_mesh::MeshSettings {
            transient,
            isolated: args.common.tmp_prefix,
            graph: if source == GraphSource::Empty { GraphMeshUse::NoGraph } else { GraphMeshUse::NoMeshUse },
            timer_divisor,
            ..mesh
        }),
        known_exports: Arc::new(known_exports),

        idle_time,
        exit_when_converged,
        max_runtime: args.common.max_runtime,
        watch_file: !args.no_watch,

        status_file: args.converged_status_file,
        mesh_converged: args.mesh.mesh_converged,
        etcd,
        metrics: args.metrics.address().unwrap_or_else(|failure| {
            tracing::warn!("no metrics: {failure}");
            None
        }),
        timer_divisor,
        ..RunSettings::new(&host_dir, state, source, options, progress)
    };
    let outcome = mgmt_agent::run::run(settings, &host, start)?;
    write_drawing(&outcome, args.common.graphviz.as_deref())?;
    Ok(exit_code(&outcome, exit_when_converged, args.common.detailed_exitcode))
}

/// How this host would take part in a mesh. Whether it does is decided later.
///
/// # Errors
/// An option is invalid.
pub(crate) fn mesh_settings(
    args: &args_mesh::MeshArgs,
    no_network: bool,
    host_dir: &HostDir,
    versions: FeatureLevels,
) -> Result<mgmt_mesh::MeshSettings, Failure> {
    let usage_failure = |error: &dyn std::fmt::Display| Failure::new(Exit::Usage, error.to_string());
    let listen = args.listen.as_deref().map(parse_listen_address).transpose()?;
    let zone = args.zone.as_deref().unwrap_or_default();
    Ok(mgmt_mesh::MeshSettings {
        prefix: host_dir.prefix.clone(),
        default_prefix: host_dir::default_prefix(),
        state: host_dir.path(),
        mark: None,
        host: mgmt_store::HostName::parse(&host_dir.hostname).map_err(|e| usage_failure(&e))?,
        flags: mesh_flags(args, no_network)?,
        graph: GraphMeshUse::NoMeshUse,
        listen,
        zone: zone.split('/').filter(|part| !part.is_empty()).map(Into::into).collect(),
        leave_on_exit: args.leave_on_exit,
        transient: false,
        isolated: false,
        versions,
        timer_divisor: TimerDivisor::NONE,
    })
}

fn etcd_settings(args: &args::RunArgs, transient: bool) -> Result<EtcdSettings, Failure> {
    if args.etcd_listen.is_some() && (transient || args.no_network) {
        let why =
            "--etcd-listen needs a long-running mesh member: omit --converged-timeout, --max-runtime and --no-network";
        return Err(Failure::new(Exit::Usage, why));
    }
    Ok(EtcdSettings { listen: args.etcd_listen, single_host: args.etcd_single_host, ..EtcdSettings::default() })
}

/// How long the graph must be idle to count as converged, and whether to exit then.
fn exit_condition(args: &args::RunArgs, variables: &OriginalVariables) -> (Duration, bool) {
    // An option counts more than any variable, also if it is -1.
    let timeout = args.converged_timeout.or(variables.converged_timeout).map(|timeout| (timeout, true));
    let older_name = variables.converger_timeout.map(|timeout| (timeout, args.converged_exit));
    match timeout.or(older_name) {
        Some((OptionalSeconds(Some(timeout)), exit)) => (timeout, exit),
        _ => (Duration::ZERO, false),
    }
}

/// Prepares this process for many open files and for child processes.
pub(crate) fn prepare_process() -> Result<(), Failure> {
    mgmt_host::system::process::raise_file_limit();
    mgmt_host::system::reaper::become_subreaper()
        .map_err(|e| Failure::new(Exit::Unavailable, format!("cannot adopt orphaned child processes: {e}")))
}

/// Writes the final graph to a file in dot format.
pub(super) fn write_drawing(outcome: &RunOutcome, file: Option<&std::path::Path>) -> Result<(), Failure> {
    let Some(file) = file else { return Ok(()) };
    let states: Vec<_> = outcome.snapshot.vertices.iter().map(|vertex| vertex.state).collect();
    std::fs::write(file, crate::cli::picture::dot(&outcome.graph, Some(&states)))
        .map_err(|e| Failure::new(Exit::Disk, format!("cannot write {}: {e}", file.display())))
}

/// The exit code of a run. A run with `once` has failed if it was stopped before it converged; an agent has not.
pub(super) fn exit_code(outcome: &RunOutcome, once: bool, detailed: bool) -> Exit {
    if outcome.outdated {
        return Exit::Outdated;
    }
    if outcome.timed_out {
        outcome.exchange_problem.iter().for_each(|why| tracing::warn!("{why}"));
        return Exit::TimedOut;
    }
    let changed = outcome.counters.changes() + outcome.counters.would_change() > 0;
    let has_failed = outcome.verdict().grade() == Grade::Critical;
    if let Some(why) = &outcome.exchange_problem {
        tracing::error!("{why}");
        if !has_failed {
            return Exit::Unavailable;
        }
    }
    Exit::from_result(has_failed || (once && !outcome.is_success()), changed, detailed)
}

/// Reads the options about the mesh.
///
/// # Errors
/// A seed is invalid, or `--seeds` is empty.
fn mesh_flags(args: &args_mesh::MeshArgs, no_network: bool) -> Result<MeshFlags, Failure> {
    let seeds = parse_seeds(&args.seeds).map_err(|error| Failure::new(Exit::Usage, error))?;
    // An empty shell variable must not create a new mesh.
    if seeds.is_empty() && !args.seeds.is_empty() {
        return Err(Failure::new(Exit::Usage, "--seeds is empty: give the address of a member, or omit the option"));
    }
    let token = match (&args.token, &args.token_file) {
        (Some(token), _) => Some(Ok(token.trim().to_owned())),
        (None, Some(file)) => Some(read_secret(file)),
        (None, None) => None,
    };
    Ok(MeshFlags {
        seeds,
        token,
        expect: args.expect,
        admit_for: args.admit_for,
        new_cluster: args.new_cluster,
        no_network,
        is_of_command: false,
        given_flag: args.given(),
    })
}
