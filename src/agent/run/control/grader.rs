//! Grades the host, for the status, the other members, `mgmt on`, the page and the metrics.
//!
//! A warning means that something is not in force, and turns `status --check` to WARNING. A note is worth knowing, and
//! leaves the check alone.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use mgmt_base::control::health::{HealthReason, HostHealth};
use mgmt_base::diagnostic::{GraphProblems, Severity};
use mgmt_base::plural::counted;
use mgmt_base::state_disk::StateDisk;
use mgmt_base::verdict::{HealthFacts, HostCondition, grade_host};
use mgmt_mesh::messages::printable;
use mgmt_site::assemble::expand::UnreadFiles;
use parking_lot::Mutex;

use super::etcd_listener::EtcdListener;
use super::guards::GuardAnswers;
use crate::deploy::agent_state::HostDeploys;
use crate::handover::applies::LocalApplies;
use crate::run::loading::at_source;
use crate::run::running_graph::RunningGraph;

const GRAPH_WARNINGS_MAX: usize = 5;
const UNREAD_FILES_MAX: usize = 20;
/// The most reasons that are reported to other hosts. With their cut texts, they stay far below the size of an answer.
const REPORTED_REASONS_MAX: usize = 20;

pub(in crate::run) struct HealthGrader {
    running: Arc<RunningGraph>,
    deploys: Arc<HostDeploys>,
    applies: Arc<LocalApplies>,
    pub(in crate::run) guards: GuardAnswers,
    /// The first warnings of the graph that runs, each with its place.
    first_warnings: Mutex<Vec<String>>,
    pub(in crate::run) unread: Mutex<UnreadFiles>,
    pub(in crate::run) etcd_listener: Mutex<Option<EtcdListener>>,
}

impl HealthGrader {
    pub(super) fn new(running: Arc<RunningGraph>, deploys: Arc<HostDeploys>, applies: Arc<LocalApplies>) -> Self {
        Self {
            running,
            deploys,
            applies,
            guards: GuardAnswers::default(),
            first_warnings: Mutex::default(),
            unread: Mutex::default(),
            etcd_listener: Mutex::default(),
        }
    }

    /// Those of the graph, and whether the host lacks a deployed version.
    pub(in crate::run) fn conditions(&self) -> Vec<HostCondition> {
        self.running.conditions().into_iter().chain(self.deploys.condition()).collect()
    }

    pub(in crate::run) fn health_facts(&self) -> HealthFacts {
        HealthFacts { conditions: self.conditions(), ..self.running.health() }
    }

    /// Adds the conditions that concern only monitoring to the facts that runs, verifications and reboots have too.
    pub(super) fn grade(&self, mut facts: HealthFacts) -> HostHealth {
        let mesh = self.running.mesh.status();
        facts.conditions.extend(mesh.as_ref().and_then(HostCondition::of_mesh));
        facts.conditions.extend(self.running.mesh.full_masters().map(|hosts| HostCondition::MastersFull { hosts }));
        facts.conditions.extend(self.deploys.site_conditions());
        facts.conditions.extend(self.disk_condition());
        facts.conditions.extend(self.warnings().into_iter().map(HostCondition::Warning));
        grade_host(&facts)
    }

    /// The grade for other hosts, with a limited number of reasons of one line each.
    pub(super) fn reported_grade(&self) -> HostHealth {
        let HostHealth { grade, reasons } = self.grade(self.health_facts());
        let shorten =
            |reason: HealthReason| HealthReason { text: printable(&reason.text.replace('\n', " ")), ..reason };
        HostHealth { grade, reasons: reasons.into_iter().take(REPORTED_REASONS_MAX).map(shorten).collect() }
    }

    fn disk_condition(&self) -> Option<HostCondition> {
        let text = match StateDisk::measure(&self.running.state_dir) {
            Ok(disk) => format!("{}. To clear this warning, {}", disk.shortage()?, StateDisk::REMEDY),
            Err(error) => {
                format!("cannot measure {}: {error}. Check the disk with `dmesg`", self.running.state_dir.display())
            }
        };
        Some(HostCondition::LowDisk(text))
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
        *self.first_warnings.lock() = lines;
    }

    /// Nothing watches such files, so they are looked for at each request.
    pub(super) fn unread_file_notes(&self) -> Vec<String> {
        let mut notes = self.unread.lock().find(&[]).to_vec();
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

    /// Each says how to clear it.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = self.running.records.hooks.warnings(&self.running.host);
        warnings.extend(self.running.warnings.lock().values().cloned());
        warnings.extend(self.guards.objections(&self.running.engine).warnings);
        let graph = self.running.load.options.lock().file.clone();
        warnings.extend(self.applies.failed_check_warning(graph.as_ref()));
        warnings.extend(self.running.mesh.warning());
        warnings.extend(self.running.mesh.filling_store());
        let etcd = self.etcd_listener.lock().clone();
        warnings.extend(etcd.and_then(|listener| listener.warning(&self.running.host)));
        if self.running.host.noop {
            warnings.push(
                "`noop` is on: drift is reported, but not repaired. To repair drift, remove `noop` from the agent's \
                 settings or command line"
                    .to_owned(),
            );
        }
        if let lost @ 1.. = self.running.records.history.missed() {
            let lines = counted(lost, "line");
            warnings.push(format!(
                "the history has lost {lines} of `mgmt events`, because the disk was full or slow: restart the agent \
                 to clear this warning"
            ));
        }
        warnings.extend(self.running.remnants().warnings_with_command());
        warnings.extend(self.deploys.directory.leftover_remarks().0);
        warnings.extend(self.deploys.directory.restored_access().warning(&self.running.host));
        warnings
    }

    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = self.first_warnings.lock().clone();
        notes.extend(self.guards.objections(&self.running.engine).notes);
        notes.extend(
            self.running
                .load
                .awaits_quiet_site
                .load(Ordering::Relaxed)
                .then(|| crate::prune::QUIET_SITE_NOTE.to_owned()),
        );
        notes.extend(self.running.remnants().notes());
        let etcd = self.etcd_listener.lock().clone();
        notes.extend(etcd.iter().flat_map(|listener| listener.notes(&self.running.host)));
        notes.extend(self.deploys.directory.leftover_remarks().1);
        notes.extend(self.running.host.safety.undo.as_ref().and_then(|store| store.shortage_warning()));
        notes
    }
}
