//! What a command on a graph takes from the host that it runs on: the graph and the labels of the service, and the
//! labels of the host's token. With other labels, the same graph has other resources.

use std::path::{Path, PathBuf};

use crate::deploy::host::directory::DeployDirectory;
use crate::kinds::per_boot::BootRecords;
use crate::service::record::ServiceRecord;
use crate::service::settings::enrolled_name::{MachineMismatch, check_machine};
use crate::service::settings::{AgentSettings, SETTINGS_FILE, SettingsSource};
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, HostDirArgs, default_prefix};
use mgmt_host::Machine;
use mgmt_site::assemble::options::SiteOptions;
use mgmt_site::host_choice::{HostLabels, label_list};
use mgmt_site::site_files::{graph_path, prune_name};

/// The service and the token of one host. The default has neither.
#[derive(Default)]
pub struct ServiceView {
    service: Option<(ServiceRecord, AgentSettings)>,
    /// Why the service refuses its settings.
    problems: Vec<String>,
    mismatch: Option<MachineMismatch>,
    token_labels: HostLabels,
    /// See [`Self::for_copy`].
    later_move: Option<[String; 2]>,
}

impl ServiceView {
    /// # Errors
    /// The state of the host is damaged or too new.
    pub fn find(args: &HostDirArgs) -> Result<Self, Failure> {
        // A command that needs the directory reports what is wrong with it.
        let Ok(host_dir) = HostDir::from_args(args) else { return Ok(Self::default()) };
        let (mut record, mut token_labels) = (None, None);
        if host_dir.path().read_dir().is_ok() {
            record = ServiceRecord::load(&host_dir.path())?;
            token_labels = DeployDirectory::new(&host_dir.path()).labels()?;
        }
        // The service has not started yet, or this user cannot read its state.
        let is_this_machine = args.hostname.is_none() && Some(&host_dir.prefix) == default_prefix().as_ref();
        let record = record.or_else(|| {
            let settings = SettingsSource { file: Machine::of_process().path(SETTINGS_FILE), options: Vec::new() };
            (is_this_machine && settings.file.parent()?.is_dir()).then_some(ServiceRecord {
                settings,
                set: Vec::new(),
                host_key: None,
                deployed: None,
                files: Vec::new(),
            })
        });
        let mut loaded = record.as_ref().map(|record| record.settings.load());
        let mismatch = loaded
            .as_mut()
            .filter(|_| args.hostname.is_none())
            .and_then(|loaded| check_machine(loaded, &host_dir.prefix));
        Ok(Self {
            mismatch,
            service: record.zip(loaded.as_ref().map(|loaded| loaded.settings())),
            problems: loaded.map(|loaded| loaded.problems).unwrap_or_default(),
            token_labels: token_labels.unwrap_or_default().labels,
            later_move: None,
        })
    }

    /// The view for a copy that is about to replace the agent's site. The copy then moves from the first directory
    /// to the second.
    #[must_use]
    pub fn for_copy(self, later_move: Option<[String; 2]>) -> Self {
        Self { later_move, ..self }
    }

    /// The commands that the agent ran since boot, for a plan.
    pub fn boot_records(&self, host_directory: &Path) -> BootRecords {
        BootRecords::read_only(host_directory, self.later_move.clone())
    }

    /// The graph that a command without a file means.
    ///
    /// # Errors
    /// There is no service, or it refuses its settings.
    pub fn graph(&self) -> Result<PathBuf, Failure> {
        let Some((record, settings)) = &self.service else {
            let remedy = "specify a file or directory. `mgmt init DIR` creates a starter graph, and `mgmt setup` \
                 installs the agent, which reads /etc/mgmt/graph.d";
            return Err(Failure::new(Exit::Usage, format!("no graph given, and no agent is set up here: {remedy}")));
        };
        if !self.problems.is_empty() {
            let problems = self.problems.join("\n");
            return Err(Failure::new(Exit::Graph, format!("cannot use the agent's settings:\n{problems}")));
        }
        Ok(record.deployed.clone().unwrap_or_else(|| settings.graph.clone()))
    }

    /// The service, if this is its own graph, its deployed version, a file in their directory, or a working copy.
    fn running(&self, graph: &Path) -> Option<&(ServiceRecord, AgentSettings)> {
        if self.later_move.is_some() {
            return self.service.as_ref();
        }
        let real = |path: &Path| graph_path(path).canonicalize().or_else(|_| path.canonicalize()).ok();
        let graph = real(graph)?;
        let is_copy = |own: &Path| prune_name(own).is_some_and(|name| Some(name) == prune_name(&graph));
        self.service.as_ref().filter(|(record, settings)| {
            record
                .deployed
                .iter()
                .chain([&settings.graph])
                .filter_map(|own| real(own))
                .any(|own| own == graph || Some(&*own) == graph.parent() || is_copy(&own))
        })
    }

    /// Whether the service runs this graph.
    pub fn runs(&self, graph: &Path) -> bool {
        self.running(graph).is_some()
    }

    /// The directory that the service would read by default, if it runs exactly this graph.
    pub fn default_graph_beside(&self, graph: &Path) -> Option<PathBuf> {
        let (record, settings) = self.service.as_ref()?;
        let own = graph_path(record.deployed.as_ref().unwrap_or(&settings.graph));
        (own.canonicalize().ok()? == graph.canonicalize().ok()?).then(|| record.settings.default_graph())
    }

    /// The settings of the service, if there is one.
    pub fn settings(&self) -> Option<&AgentSettings> {
        self.service.as_ref().map(|(_, settings)| settings)
    }

    /// The main file of these settings, which need not exist.
    pub fn settings_file(&self) -> Option<&Path> {
        self.service.as_ref().map(|(record, _)| &*record.settings.file)
    }

    /// The name that the settings give to this host.
    pub fn hostname(&self) -> Option<String> {
        self.settings()?.hostname.clone()
    }

    /// Set if the host was enrolled under another machine id.
    pub const fn machine_mismatch(&self) -> Option<&MachineMismatch> {
        self.mismatch.as_ref()
    }

    /// Whether the service repairs nothing.
    pub fn is_noop(&self) -> bool {
        self.service.as_ref().is_some_and(|(_, settings)| settings.noop)
    }

    /// Adds what this host reads `graph` with; `None` is the graph of the service. The command line counts most.
    pub fn complete(&self, graph: Option<&Path>, options: &mut SiteOptions) {
        let given = std::mem::take(&mut options.facts.labels);
        if let Some((record, settings)) = graph.map_or(self.service.as_ref(), |graph| self.running(graph)) {
            if let Some(problem) = self.problems.first() {
                tracing::warn!("some of the agent's labels may be missing: {}", Escaped(problem));
            }
            options.facts.labels.clone_from(&settings.labels);
            options.facts.address = settings.address;
            options.later_move.clone_from(&self.later_move);
            options.facts.host_key = options.facts.host_key.take().or_else(|| record.host_key.clone());
            options.front_end.complete_from(&settings.puppet);
            options.set.splice(..0, record.set.iter().cloned());
        }
        if !self.token_labels.is_empty() {
            tracing::info!("labels assigned to this host by the mesh: {}", Escaped(&label_list(&self.token_labels)));
        }
        options.facts.labels.extend(self.token_labels.clone().into_iter().chain(given));
    }
}
