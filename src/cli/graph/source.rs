//! What `run`, `apply` and `plan` share: the choice of the graph, how it is read, and the host it is for.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use mgmt_agent::exchange::cache_file::ExportCacheFile;
use mgmt_agent::kinds::kv::WithheldEntries;
use mgmt_agent::kinds::reboot::CheckedReboot;
use mgmt_agent::service_view::ServiceView;
use mgmt_agent::settings::GraphSource;
use mgmt_base::control::status::AgentStatus;
use mgmt_base::diagnostic::{Escaped, Printable};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, LockedHostDir};
use mgmt_base::time::rfc3339;
use mgmt_engine::Clock;
use mgmt_host::Machine;
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::accounts::directory::DirectoryRecords;
use mgmt_host::system::files::writers::writers_at_start;
use mgmt_host::system::saved_state::SavedState;
use mgmt_host::system::watches::FileWatches;
use mgmt_host::{Extensions, HostServices};
use mgmt_mesh::control::handle::MeshHandle;
use mgmt_site::assemble::options::AssembleOptions;
use mgmt_site::assemble::{GraphExchange, GraphSite, KnownExports};
use mgmt_site::front_end::SourceCode;
use mgmt_site::site_files::graph_path;
use serde::Serialize;

use crate::cli::args;
use crate::cli::logging::NOTE;

impl args::GraphSourceArgs {
    /// The graph that the arguments name: `FILE`, `empty` or `--file FILE`.
    ///
    /// # Errors
    /// The arguments name no graph, or more than one.
    pub fn resolve(&self) -> Result<GraphSource, Failure> {
        let usage = |text: &str| Err(Failure::new(Exit::Usage, text));
        match (&self.puppet.puppet, self.graph.as_deref(), &self.file) {
            (Some(code), None, None) => return Ok(GraphSource::File(code.clone())),
            (Some(_), ..) => return usage("more than one graph given: specify either a file or --puppet"),
            (None, Some(code), None) if SourceCode::is_at(code.as_ref()) => {
                return Ok(GraphSource::File(code.into()));
            }
            (None, ..) => {}
        }
        for file in [&self.graph, &self.file].into_iter().flatten() {
            check_language(file)?;
        }
        match (self.graph.as_deref(), self.file.as_deref()) {
            (Some("empty"), None) => Ok(GraphSource::Empty),
            (Some(file), None) | (None, Some(file)) => Ok(GraphSource::File(graph_path(file.as_ref()))),
            (None, None) => usage(
                "no graph given: specify a file or directory, such as /etc/mgmt/graph.d, which the agent reads. `mgmt \
                 init DIR` creates a starter graph, and `mgmt run empty` runs without a graph",
            ),
            (Some(_), Some(_)) => usage("more than one graph given: specify a single file"),
        }
    }

    /// Like [`Self::resolve`], but without arguments it is the graph of the service.
    ///
    /// # Errors
    /// As there, or as for [`ServiceView::graph`].
    pub fn resolve_or_service(&self, service: &ServiceView) -> Result<GraphSource, Failure> {
        if self.graph.is_some() || self.file.is_some() || self.puppet.puppet.is_some() {
            return self.resolve();
        }
        let graph = agent_graph(service)?;
        Ok(GraphSource::File(if SourceCode::is_at(&graph) { graph } else { graph_path(&graph) }))
    }
}

/// The graph for a command that was given none. Says which one it is, because an operator who is in a working copy
/// would otherwise take the result for that of their edits.
///
/// # Errors
/// As for [`ServiceView::graph`].
pub fn agent_graph(service: &ServiceView) -> Result<PathBuf, Failure> {
    let graph = service.graph()?;
    tracing::info!(target: NOTE, "using the agent's graph, {}", Escaped(&graph.to_string_lossy()));
    let real = |path: &Path| graph_path(path).canonicalize().ok();
    if real(Path::new(".")).is_some_and(|here| Some(here) != real(&graph)) {
        tracing::info!(target: NOTE, "the current directory has a different site; add `.` to the command to use it");
    }
    Ok(graph)
}

/// Checks that a file is not a program in the language of the original mgmt.
///
/// # Errors
/// It is.
pub fn check_language(file: &str) -> Result<(), Failure> {
    if !file.ends_with(".mcl") || mgmt_site::document::is_graph_file(Path::new(file)) {
        return Ok(());
    }
    let message = format!(
        "{}: the languages of the original mgmt are not supported: write the graph in YAML. `mgmt explain graph` \
         describes the format, and `mgmt init DIR` creates a starter graph. For Puppet code, use --puppet PATH",
        Printable(file)
    );
    Err(Failure::new(Exit::Usage, message))
}

/// The options for reading a graph.
///
/// # Errors
/// There is no current directory to resolve relative paths.
pub fn assemble_options(source: &GraphSource, hostname: &str) -> Result<AssembleOptions, Failure> {
    let path = match source {
        GraphSource::File(path) => path.as_path(),
        GraphSource::Empty => Path::new("empty"),
    };
    let mut options = AssembleOptions::for_file(path)
        .map_err(|e| Failure::new(Exit::Unavailable, format!("cannot find the current directory: {e}")))?;
    hostname.clone_into(&mut options.hostname);
    Ok(options)
}

/// Prepares a run: its graph source, state directory and options. With `subdirectory`, state is kept apart from the
/// agent's.
///
/// # Errors
/// The state directory cannot be created, or another process holds it.
pub fn prepare_run(
    source: &args::GraphSourceArgs,
    host_dir_args: &args::HostDirArgs,
    common: &args::CommonRunArgs,
    subdirectory: Option<&str>,
) -> Result<(GraphSource, HostDir, AssembleOptions, LockedHostDir), Failure> {
    let graph_source = source.resolve()?;
    let mut host_dir = HostDir::from_args(host_dir_args)?;
    let mut options = assemble_options(&graph_source, &host_dir.hostname)?;
    options.strict = source.strict;
    options.site = source.site.options();
    options.site.front_end = source.puppet.options();
    if let Some(graph) = graph_source.file() {
        ServiceView::find(host_dir_args)?.complete(Some(graph), &mut options.site);
    }
    options.noop = common.noop;
    options.parallel_max = common.sema;
    options.no_autoedge = common.no_autoedges;
    let state = if common.tmp_prefix {
        LockedHostDir::temporary(&mut host_dir)?
    } else {
        match LockedHostDir::acquire(&host_dir, subdirectory) {
            Err(failure) if subdirectory.is_none() && failure.exit == Exit::TryAgain => {
                return Err(failure.with_hint(
                    "To have a running agent manage this graph instead, run `mgmt apply FILE --agent`, or copy the \
                     file into /etc/mgmt/graph.d",
                ));
            }
            state => state?,
        }
    };
    Ok((graph_source, host_dir, options, state))
}

/// What is known of other hosts' exports, for a run without a connection to the mesh: the cache that this host's agent
/// writes. Also returns how old the cache is, or `None` without one.
///
/// # Errors
/// A newer version has written the cache.
pub fn load_known_exports(
    host_dir: &HostDir,
    args: &args::HostDirArgs,
) -> Result<(KnownExports, Option<KnownExportsAge>), Failure> {
    let cached = ExportCacheFile::in_directory(&host_dir.path()).load()?;
    let Some(written_at) = cached.written_at else { return Ok((KnownExports::default(), None)) };
    // The agent writes the cache shortly after each change. While it follows the store, the cache is up to date.
    let args = args::HostDirArgs { hostname: Some(host_dir.hostname.clone()), prefix: args.prefix.clone() };
    let status = mgmt_base::control::connect_to_agent(&args).and_then(|agent| agent.status::<AgentStatus>(false, true));
    let live = status.inspect_err(|failure| tracing::debug!("{failure}")).is_ok_and(|status| status.exchange.live);
    Ok((cached.known, Some(KnownExportsAge { written_at, live })))
}

/// The age of the cached exports.
#[derive(Debug, Clone, Copy)]
pub struct KnownExportsAge {
    /// When the cache was written.
    pub written_at: SystemTime,
    /// Whether a running agent keeps it up to date.
    pub live: bool,
}

/// That age as `--json` prints it.
#[derive(Debug, Serialize)]
pub struct ExportsAgeRecord {
    /// `None` without a cache.
    at: Option<String>,
    live: bool,
}

impl KnownExportsAge {
    /// Describes the age, as text and as JSON, if the graph collects anything.
    pub fn describe(age: Option<Self>, exchange: &GraphExchange) -> Option<(String, ExportsAgeRecord)> {
        if exchange.collected_kinds.is_empty() {
            return None;
        }
        let Some(Self { written_at, live }) = age else {
            let text = "other hosts' exports are unknown here: run this graph with `mgmt run` once".to_owned();
            return Some((text, ExportsAgeRecord { at: None, live: false }));
        };
        let elapsed = Clock::wall().duration_since(written_at).unwrap_or_default();
        let text = match live {
            true => "other hosts' exports: from the running agent".to_owned(),
            false => {
                format!("other hosts' exports: cached {} s ago, may be out of date", elapsed.as_secs())
            }
        };
        Some((text, ExportsAgeRecord { at: Some(rfc3339(written_at)), live }))
    }
}

/// This machine, for a run whose state is in `host_dir`. With `noop`, nothing on it is changed.
///
/// # Errors
/// The kernel provides no further thread or descriptor.
pub fn local_host(host_dir: &HostDir, source: &GraphSource, noop: bool) -> Result<Arc<HostServices>, Failure> {
    let machine = Machine::of_process();
    let safety = mgmt_host::safety::Safeguards::in_directory(&machine, &host_dir.path());
    safety
        .undo
        .iter()
        .for_each(|store| store.set_limits(mgmt_agent::service::limits::RetentionLimits::load(&host_dir.path()).undo));
    let watches = FileWatches::start()
        .map_err(|error| Failure::new(Exit::Unavailable, format!("cannot watch files: {error}")))?;
    let mut protected_paths: Vec<PathBuf> = vec![host_dir.prefix.clone()];
    if let GraphSource::File(path) = source
        && let Ok(path) = std::path::absolute(path)
    {
        protected_paths.push(mgmt_host::system::paths::normalize_path(&path));
    }
    let saved_state = || SavedState::new(host_dir.path().join("memory"));
    let records = if noop { DirectoryRecords::ReadOnly } else { DirectoryRecords::Writable };
    Ok(Arc::new(HostServices {
        accounts: Accounts::with_records(records(saved_state())),
        saved_state: saved_state(),
        noop,
        protected_paths,
        safety,
        extensions: Extensions::default()
            .with(MeshHandle::new())
            .with(WithheldEntries::default())
            .with(CheckedReboot::default()),
        ..HostServices::new(machine, watches)
    }))
}

/// Warns if a graph that was just read may be only a part.
pub fn warn_of_writers(site: &GraphSite) {
    for writer in writers_at_start(&site.paths()) {
        tracing::warn!("{writer}, so the graph may be incomplete");
    }
}
