//! The settings of one run: its graph file, limits and timeouts.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::event_log::EventRecord;
use mgmt_base::host_dir::HostDir;
use mgmt_base::host_dir::LockedHostDir;
use mgmt_base::timer_divisor::TimerDivisor;
use mgmt_mesh::MeshSettings;
use mgmt_site::assemble::{AssembleOptions, GraphSite, KnownExports};

use crate::progress::ProgressLine;
use crate::service::compiler::CodeStart;
use crate::service::program::InstalledProgram;
use crate::service::settings::{AgentSettings, SettingsSource};

/// Receives each event.
pub type EventListener = Box<dyn Fn(&EventRecord) + Send + Sync>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GraphSource {
    /// A file, or standard input for `-`.
    File(PathBuf),
    /// No graph: an agent without resources.
    Empty,
}

impl GraphSource {
    pub(crate) fn open(&self) -> GraphSite {
        match self {
            Self::File(path) => GraphSite::open(path),
            Self::Empty => GraphSite::from_bytes(b"graph: empty\n"),
        }
    }

    /// Whether the graph comes from standard input, which can be read only once.
    pub fn is_stdin(&self) -> bool {
        matches!(self, Self::File(path) if path.as_os_str() == "-")
    }

    /// The file or directory, unless the graph is empty.
    pub fn file(&self) -> Option<&Path> {
        match self {
            Self::File(path) if path.as_os_str() != "-" => Some(path),
            _ => None,
        }
    }
}

pub struct RunSettings {
    /// The locked state directory.
    pub state: LockedHostDir,
    /// The state directory of this host name, which `run` and `apply` share.
    pub host_directory: PathBuf,
    /// The name of this host.
    pub hostname: String,
    /// The source of the graph.
    pub source: GraphSource,
    /// The source code whose catalog is that source.
    pub source_code: Option<CodeStart>,
    /// How the graph is read.
    pub options: AssembleOptions,
    /// The exports of other hosts that the run starts with, from the cache.
    pub known_exports: Arc<KnownExports>,
    /// How long the graph must be idle to count as converged.
    pub idle_time: Duration,
    /// Exit once converged.
    pub exit_when_converged: bool,
    /// Stop after this time.
    pub max_runtime: Option<Duration>,
    /// Read the graph file again after each edit.
    pub watch_file: bool,
    /// Open the control socket.
    pub serve_control: bool,
    /// The file for `--converged-status-file`: `true` or `false` is appended on each change.
    pub status_file: Option<PathBuf>,
    /// Count as converged only while all hosts of the mesh have converged.
    pub mesh_converged: bool,
    /// Receives events instead of the log.
    pub listener: Option<EventListener>,
    /// The progress line.
    pub progress: ProgressLine,
    /// How this host would take part in a mesh; `None` if the run never uses one. Taken when the mesh starts. A run
    /// that does not need a mesh opens no network socket.
    pub mesh: Option<MeshSettings>,
    /// The address for metrics.
    pub metrics: Option<std::net::SocketAddr>,
    /// The etcd API.
    pub etcd: mgmt_etcd::access::EtcdSettings,
    /// Asks the operator whether a held removal may go ahead.
    pub confirmation: Option<ConfirmationPrompt>,
    /// The history names this operator for each event.
    pub operator: Option<String>,
    pub prune: crate::prune::PruneOptions,
    /// Shortens the time until a contest counts as over.
    pub timer_divisor: TimerDivisor,
    /// Only for `mgmt agent`.
    pub service: Option<ServiceStart>,
}

impl RunSettings {
    /// The settings of an agent that runs until it is stopped, without a mesh.
    pub fn new(
        host_dir: &HostDir,
        state: LockedHostDir,
        source: GraphSource,
        options: AssembleOptions,
        progress: ProgressLine,
    ) -> Self {
        Self {
            state,
            host_directory: host_dir.path(),
            hostname: host_dir.hostname.clone(),
            source,
            source_code: None,
            options,
            known_exports: Arc::default(),
            idle_time: Duration::ZERO,
            exit_when_converged: false,
            max_runtime: None,
            watch_file: true,
            serve_control: true,
            status_file: None,
            mesh_converged: false,
            listener: None,
            progress,
            mesh: None,
            metrics: None,
            etcd: Default::default(),
            confirmation: None,
            operator: None,
            prune: crate::prune::PruneOptions::default(),
            timer_divisor: TimerDivisor::NONE,
            service: None,
        }
    }
}

/// Shows a held removal, and stores the consent if the operator gives it.
pub type ConfirmationPrompt = Arc<dyn Fn(&mgmt_engine::Id) -> Result<bool, mgmt_base::failure::Failure> + Send + Sync>;

/// The program and the settings that the service has started with.
pub struct ServiceStart {
    /// The file of the program, which an upgrade replaces.
    pub program: InstalledProgram,
    /// Where a reload reads the settings.
    pub source: SettingsSource,
    /// `None` if they had problems.
    pub settings: Option<AgentSettings>,
}
