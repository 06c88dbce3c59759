//! The part of the agent that only `mgmt agent` has: settings, messages to systemd, and the restart in place.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::wording::state_label;
use mgmt_engine::Graph;
use mgmt_engine::report::VertexState;
use mgmt_host::shell::quoted_if_needed;
use mgmt_host::system::reaper::running::take_over_commands;
use rustix::fs::Access;
use rustix::io::Errno;
use sd_notify::NotifyState;
use tokio::time::Instant;

use crate::run::Agent;
use crate::run::file_watches::FileSetWatch;
use crate::run::loading::untrusted_part;
use crate::service::limits::RetentionLimits;
use crate::service::metrics::count_in_state;
use crate::service::record::ServiceRecord;
use crate::service::settings::enrolled_name::check_machine;
use crate::service::settings::{AgentSettings, SETTINGS_FILE, SettingsSource};

const TICK_INTERVAL: Duration = Duration::from_secs(2);
const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// After this wait for a moment without commands, no new ones start.
const RESTART_PATIENCE: Duration = Duration::from_secs(600);

impl Agent {
    /// Fails only if the host's stored data or its mesh forbid this program to run.
    pub(in crate::run) async fn start_service(&mut self) -> Result<(), Failure> {
        let directory = self.settings.host_directory.join("running");
        if let Err(error) = take_over_commands(directory.clone()).await {
            tracing::warn!("cannot stop the commands recorded in {}: {error}", directory.display());
        }
        let files = self
            .settings
            .service
            .iter()
            .flat_map(|start| [start.source.file.clone(), start.source.drop_in_directory()]);
        self.operator.settings = FileSetWatch::of_paths(&self.host, files);
        // The graph may start while the settings are being written again.
        let first = self.settings.service.iter().filter_map(|start| start.settings.as_ref());
        first.for_each(|settings| self.apply_machine_settings(settings));
        self.reload_service().await;
        // A member takes part in its mesh even without a graph.
        let decision = self.settings.mesh.as_ref().map(mgmt_mesh::MeshSettings::decide_start);
        if !matches!(decision, Some(Ok(mgmt_mesh::startup::start_decision::StartDecision::NoMesh { .. })))
            && let Err(failure @ Failure { exit: Exit::Outdated, .. }) = self.try_mesh(false)
        {
            return Err(failure);
        }
        self.save_service_record();
        self.site_watch.edits.expect(self.recorded_files());
        self.running.records.reserve_room_for_undo();
        self.reload();
        if !self.has_graph {
            self.engine.replace(Graph::new("empty"), &BTreeSet::new());
            self.notify_ready();
        }
        Ok(())
    }

    /// The files of the last valid graph, also from before a restart. Saving reports a record that cannot be used.
    pub(in crate::run) fn recorded_files(&self) -> Vec<PathBuf> {
        let record = self.host.is_service.then(|| ServiceRecord::load(&self.settings.host_directory));
        record.and_then(|record| record.ok()?).map_or_else(Vec::new, |record| record.files)
    }

    pub(in crate::run) fn save_service_record(&self) {
        let Some(start) = &self.settings.service else { return };
        let (site, versions) = (&self.settings.options.site, self.deploys.directory.path(""));
        let deployed = self.settings.source.file().filter(|graph| graph.starts_with(versions)).map(Into::into);
        let is_filled = |path: &PathBuf| path.to_str().is_some() && path.metadata().is_ok_and(|file| file.len() > 0);
        let files = match (&deployed, self.has_graph) {
            (Some(_), _) => Vec::new(),
            (None, true) => self.site.paths().into_iter().filter(is_filled).collect(),
            (None, false) => self.recorded_files(),
        };
        let record = ServiceRecord {
            settings: start.source.clone(),
            set: site.set.clone(),
            host_key: site.facts.host_key.clone(),
            deployed,
            files,
        };
        let failure = tokio::task::block_in_place(|| record.save(&self.settings.host_directory)).err();
        let consequence = "repairs continue, but `mgmt plan` may not find the agent's current graph. Fix the \
            cause, then run `systemctl reload mgmt`";
        self.running.set_warning("record", failure.map(|failure| format!("{failure}; {consequence}")));
    }

    /// Reads the settings and the program again.
    pub(in crate::run) async fn reload_service(&mut self) {
        let Some(start) = &self.settings.service else { return self.open_listeners().await };
        let (version, problem) = match start.program.other_version().await {
            Ok(version) => (version, None),
            Err(fault) => (
                None,
                Some(format!(
                    "staying on mgmt {}, because the installed binary is not usable: {fault}. Reinstall mgmt, then \
                     run `systemctl reload mgmt`",
                    env!("CARGO_PKG_VERSION")
                )),
            ),
        };
        self.running.set_warning("program", problem);
        self.operator.restart.installed_version = version;
        self.reload_settings().await;
        self.operator.tick_at = Some(Instant::now());
    }

    pub(in crate::run) async fn reload_settings(&mut self) {
        let Some(start) = &self.settings.service else { return };
        let gate = &mut self.operator.settings_gate;
        let loaded = tokio::task::block_in_place(|| {
            Some(start.source.load()).filter(|loaded| gate.is_whole(&loaded.files, || *loaded != start.source.load()))
        });
        self.running.set_warning("settings writer", gate.warning("the settings"));
        let Some(mut loaded) = loaded else {
            if start.settings.is_none() && self.running.pauses.state().problem().is_none() {
                self.running.pauses.set_settings_problem(Some("the settings are being written".to_owned()));
            }
            return;
        };
        if let Some(prefix) = self.settings.host_directory.parent() {
            tokio::task::block_in_place(|| check_machine(&mut loaded, prefix));
        }
        if !loaded.problems.is_empty() {
            self.operator.restart.has_other_settings = false;
            // The refusal should reach monitoring and stop no database, as far as the keys for that could be read.
            if start.settings.is_none() {
                self.apply_listeners(&loaded.settings()).await;
            }
            return self.running.pauses.set_settings_problem(Some(loaded.problems.join("; ")));
        }
        let new = loaded.settings();
        self.operator.restart.has_other_settings = start.settings.as_ref().is_none_or(|old| old.need_restart_for(&new));
        let (had_problems, starts_noop) = (start.settings.is_none(), new.noop && !self.host.noop);
        self.apply_limits(&new);
        self.apply_listeners(&new).await;
        // Other new settings may name a mesh to join. The start that they need decides.
        let creates_mesh = new.etcd.creates_mesh() && !self.operator.restart.has_other_settings;
        if creates_mesh && self.mesh.is_none() && self.try_mesh(false).is_ok() {
            self.update_requests();
        }
        // After a start with problems, only the restart may end the pause: the graph may be the wrong one.
        self.running.pauses.state().awaits_restart = had_problems || starts_noop;
        self.running.pauses.set_settings_problem(None);
        self.running.pauses.recheck_held();
    }

    /// For `run` and `apply`: `yield_to` and `origins` describe the machine, so they hold for every graph there.
    pub(in crate::run) fn use_machine_settings(&self) {
        let source = match ServiceRecord::load(&self.settings.host_directory) {
            Ok(Some(record)) => record.settings,
            _ => SettingsSource { file: self.host.machine.path(SETTINGS_FILE), options: Vec::new() },
        };
        let loaded = source.load();
        // The settings may have a token, and are then closed to ordinary users.
        let is_closed = |path: &PathBuf| rustix::fs::access(path, Access::READ_OK) == Err(Errno::ACCESS);
        if let Some(problem) = loaded.problems.first()
            && !loaded.files.iter().chain([&source.drop_in_directory()]).any(is_closed)
        {
            tracing::warn!("the `yield_to` list may be incomplete: {}", Escaped(problem));
        }
        self.apply_machine_settings(&loaded.settings());
    }

    fn apply_machine_settings(&self, settings: &AgentSettings) {
        self.host.safety.programs.set_rules(settings.yield_to.rules());
        // A run that ends when it has converged meets no drift.
        if !self.settings.exit_when_converged {
            self.running.records.origins.set_mode(settings.origins);
        }
    }

    fn apply_limits(&self, new: &AgentSettings) {
        self.apply_machine_settings(new);
        self.host.safety.removals.iter().for_each(|guard| guard.set_limit(new.removals));
        self.host.safety.undo.iter().for_each(|store| store.set_limits(new.undo));
        self.running.records.history.set_limits(new.history);
        let result = RetentionLimits { undo: new.undo, history: new.history }.save(&self.settings.host_directory);
        self.running.set_warning(
            "limits",
            result.err().map(|error| {
                format!("cannot save the undo and history limits: {error}. Fix the cause, then restart the agent")
            }),
        );
    }

    async fn apply_listeners(&mut self, new: &AgentSettings) {
        self.running.records.hooks.configure(&new.on_failure, &new.on_drift);
        self.settings.metrics = new.metrics.listen;
        self.settings.etcd.clone_from(&new.etcd);
        self.open_listeners().await;
    }

    /// Tries again what may have become right without an event: permissions of directories, a port, a token file.
    pub(super) async fn retry_refused(&mut self) {
        if self.running.pauses.state().problem().is_some() {
            self.reload_settings().await;
        }
        if self
            .site_watch
            .rejected_site
            .as_ref()
            .is_some_and(|site| untrusted_part(site, &self.settings) != self.site_watch.distrust)
        {
            self.reload();
        }
        let token_file =
            self.settings.service.as_ref().and_then(|start| start.settings.as_ref()?.mesh.token_file.as_ref());
        if let (Some(mesh), Some(file)) = (&mut self.settings.mesh, token_file) {
            let token = Some(mgmt_mesh::settings::read_secret(file));
            if std::mem::replace(&mut mesh.flags.token, token) != mesh.flags.token && self.try_mesh(false).is_ok() {
                self.update_requests();
            }
        }
        self.listen_for_scrapes().await;
    }

    /// Feeds the watchdog, and breaks if it is time for a restart.
    pub(super) fn tend_service(&mut self) -> ControlFlow<()> {
        if self.host.is_service {
            self.notify_status();
            self.restart_if_quiet()?;
            let interval =
                if self.operator.restart.waiting_since.is_some() { RESTART_POLL_INTERVAL } else { TICK_INTERVAL };
            let interval = sd_notify::watchdog_enabled().map_or(interval, |limit| interval.min(limit / 3));
            self.operator.tick_at = Some(Instant::now() + interval);
        }
        ControlFlow::Continue(())
    }

    fn restart_if_quiet(&mut self) -> ControlFlow<()> {
        let restart = &mut self.operator.restart;
        let reason = match &restart.installed_version {
            Some(version) => format!("mgmt {version} is installed, but {} is running", env!("CARGO_PKG_VERSION")),
            None if restart.has_other_settings || restart.is_certain => "new settings need a restart".to_owned(),
            None => {
                restart.waiting_since = None;
                self.running.set_warning("restart", None);
                return ControlFlow::Continue(());
            }
        };
        let index = self.running.records.index();
        let drain = || self.engine.drain_unless_working(|id| index.traits(id).runs_commands);
        let working = match self.running.mesh.locked_commands.close_unless(drain) {
            Ok(Some(working)) => working,
            Ok(None) => {
                tracing::info!("{reason}: restarting the agent in place");
                restart.is_certain = true;
                return ControlFlow::Break(());
            }
            // It may run for days, so the graph's commands are not withheld for it.
            Err(lock) => {
                let remedy =
                    format!("mgmt locks --break {} --holder {}", quoted_if_needed(&lock), self.running.hostname);
                let warning = format!(
                    "{reason}: the restart waits for the command that holds the lock '{lock}'. To stop that command: \
                     `{remedy}`"
                );
                self.running.set_warning("restart", Some(warning));
                return ControlFlow::Continue(());
            }
        };
        self.running.set_warning("restart", Some(format!("{reason}: the restart waits for {working}")));
        if restart.waiting_since.get_or_insert_with(Instant::now).elapsed() >= RESTART_PATIENCE {
            restart.is_certain = true;
            self.host.safety.announce_restart();
        }
        ControlFlow::Continue(())
    }

    /// Tells the history and systemd that the start is complete. Waiting for convergence would block apt and the boot.
    pub(in crate::run) fn notify_ready(&mut self) {
        if std::mem::replace(&mut self.operator.is_ready, true) || self.settings.exit_when_converged {
            return;
        }
        self.running
            .records
            .note("started", format!("mgmt {}, process {}", env!("CARGO_PKG_VERSION"), std::process::id()));
        if self.host.is_service {
            self.notify_systemd(&[NotifyState::Ready]);
        }
    }

    pub(in crate::run) fn notify_status(&self) {
        if !self.host.is_service {
            return;
        }
        let kinds = self.engine.counts();
        let mut status =
            format!("{} of {} ok", count_in_state(&kinds, VertexState::is_right), count_in_state(&kinds, |_| true));
        for state in VertexState::ALL.into_iter().filter(|state| !state.is_right()) {
            if let count @ 1.. = count_in_state(&kinds, |other| other == state) {
                status += &format!(", {count} {}", state_label(state.word()));
            }
        }
        if let Some(why) = self.running.refusal() {
            // systemd drops a message of more than 4 KiB, and the sign of life with it.
            status += &format!("; {:.500}", Escaped(&why).to_string());
        }
        self.notify_systemd(&[NotifyState::Status(&status), NotifyState::Watchdog]);
    }

    fn notify_systemd(&self, message: &[NotifyState<'_>]) {
        self.running.set_warning(
            "systemd",
            sd_notify::notify(message)
                .err()
                .map(|error| format!("cannot notify systemd: {error}. Run `systemctl restart mgmt`")),
        );
    }
}
