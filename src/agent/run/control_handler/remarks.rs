//! What the status says beside the states of resources.
//!
//! A warning means that something is not in force, and turns `status --check` to WARNING. A note is worth knowing, and
//! leaves the check alone.

use std::path::PathBuf;

use mgmt_base::diagnostic::{Escaped, GraphProblems, Severity};
use mgmt_base::plural::counted;
use mgmt_host::shell::quoted_if_needed;
use mgmt_host::system::systemd::FailedPart;

use super::AgentControlHandler;
use crate::run::loading::at_source;

const GRAPH_WARNINGS_MAX: usize = 5;
const UNREAD_FILES_MAX: usize = 20;

impl AgentControlHandler {
    /// Sets or removes the warning about a topic. A new one is logged.
    pub(crate) fn set_warning(&self, topic: &'static str, warning: Option<String>) {
        let mut warnings = self.warnings.lock();
        let before = warnings.remove(topic);
        if let Some(text) = warning {
            if before.as_ref() != Some(&text) {
                tracing::warn!("{}", Escaped(&text));
            }
            warnings.insert(topic, text);
        }
    }

    /// Blocks.
    pub(in crate::run) fn load_failed_repairs(&self) {
        self.set_warning("unfinished", self.engine.load_failed_repairs().err());
    }

    pub(in crate::run) fn set_graph_warnings(&self, problems: &GraphProblems, source: Option<&(PathBuf, PathBuf)>) {
        let mut warnings = problems.iter().filter(|problem| problem.severity == Severity::Warning);
        let mut lines: Vec<_> = warnings
            .by_ref()
            .take(GRAPH_WARNINGS_MAX)
            .map(|problem| at_source(problems.headline(problem), source))
            .collect();
        if let more @ 1.. = warnings.count() {
            lines.push(format!("the graph has {}; `mgmt validate` shows all", counted(more as u64, "more warning")));
        }
        *self.graph_warnings.lock() = lines;
    }

    /// Nothing watches such files, so they are looked for at each request.
    pub(super) fn unread_file_notes(&self) -> Vec<String> {
        let mut notes = self.unread_files.lock().find(&[]).to_vec();
        if let more @ 1.. = notes.len().saturating_sub(UNREAD_FILES_MAX) {
            notes.truncate(UNREAD_FILES_MAX);
            notes.push(format!(
                "the graph does not use {}; `mgmt validate` shows all",
                counted(more as u64, "more file")
            ));
        }
        notes
    }

    pub(super) fn etcd_url(&self) -> Option<String> {
        Some(self.etcd_listener.lock().as_ref()?.url())
    }

    pub(super) fn polled_resources(&self) -> Vec<String> {
        let index = self.records.index();
        let polled = index.resources.iter().filter(|resource| resource.only_polled);
        polled.map(|resource| resource.id.0.to_string()).collect()
    }

    /// Each says how to clear it.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = self.records.hooks.warnings(&self.host);
        warnings.extend(self.warnings.lock().values().cloned());
        warnings.extend(self.guards.objections(&self.engine).warnings);
        warnings.extend(self.failed_part_warnings());
        let graph = self.options.lock().file.clone();
        warnings.extend(self.applies.failed_check_warning(graph.as_ref()));
        warnings.extend(self.mesh.warning());
        warnings.extend(self.mesh.filling_store());
        let etcd = self.etcd_listener.lock().clone();
        warnings.extend(etcd.and_then(|listener| listener.warning(&self.host)));
        if self.host.noop {
            warnings.push(
                "`noop` is on: drift is reported, but not repaired. To repair drift, remove `noop` from the agent's \
                 settings or command line"
                    .to_owned(),
            );
        }
        if let lost @ 1.. = self.records.history.missed() {
            let lines = counted(lost, "line");
            warnings.push(format!(
                "the history has lost {lines} of `mgmt events`, because the disk was full or slow: restart the agent \
                 to clear this warning"
            ));
        }
        warnings.extend(self.remnants().warnings_with_command());
        warnings.extend(self.deploys.directory.leftover_remarks().0);
        warnings.extend(self.deploys.directory.restored_access().warning(&self.host));
        warnings
    }

    fn failed_part_warnings(&self) -> impl Iterator<Item = String> {
        let managers = [(self.host.systemd.system(), "systemctl"), (self.host.systemd.session(), "systemctl --user")];
        managers.into_iter().flat_map(|(manager, systemctl)| {
            manager.failed_parts().into_iter().map(move |FailedPart { part, wrapper }| {
                let name = quoted_if_needed(&part);
                format!(
                    "{part} failed, although its wrapper {wrapper} is active. Find the cause with `{systemctl} status \
                     {name}`, then run `{systemctl} restart {name}`"
                )
            })
        })
    }

    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = self.graph_warnings.lock().clone();
        notes.extend(self.guards.objections(&self.engine).notes);
        notes.extend(self.awaits_quiet_site.lock().then(|| crate::prune::QUIET_SITE_NOTE.to_owned()));
        notes.extend(self.remnants().notes());
        let etcd = self.etcd_listener.lock().clone();
        notes.extend(etcd.iter().flat_map(|listener| listener.notes(&self.host)));
        notes.extend(self.deploys.directory.leftover_remarks().1);
        notes.extend(self.host.safety.undo.as_ref().and_then(|store| store.shortage_warning()));
        notes
    }
}
