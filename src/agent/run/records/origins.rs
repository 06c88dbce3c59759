//! Joins the engine's report of a drift with the process that was seen causing it. That happens after the repair, and
//! by what the index knows of any resource, so no kind takes part.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mgmt_base::event_log::EventRecord;
use mgmt_base::wording::EventCause;
use mgmt_engine::Clock;
use mgmt_engine::report::{Report, ReportKind};
use mgmt_engine::resource::Cause;
use mgmt_host::HostServices;
use mgmt_host::system::files::writers::has_lasting_writer;
use mgmt_host::system::watches::origins::{DriftEvidence, DriftWindow, Observed, Origin};
use mgmt_resources::traits::Subject;

use super::notices::{RevertedChange, TerminalNotices};
use crate::service::index::{HostIndex, IndexedResource};
use crate::service::settings::OriginsMode;

/// Of a change to a whole tree, only this many files are asked for further writers.
const ASKED_PATHS_MAX: usize = 16;

pub(in crate::run) struct DriftOrigins {
    host: Arc<HostServices>,
    notices: Arc<TerminalNotices>,
    sends_notices: AtomicBool,
}

impl DriftOrigins {
    pub(super) fn new(host: Arc<HostServices>, state_directory: &Path) -> Self {
        Self { host, notices: Arc::new(TerminalNotices::new(state_directory)), sends_notices: AtomicBool::new(false) }
    }

    pub(in crate::run) fn set_mode(&self, mode: OriginsMode) {
        self.sends_notices.store(mode == OriginsMode::Tell, Ordering::Relaxed);
        self.host.watches.observe_origins(mode != OriginsMode::Off);
    }

    /// The origin of an event. If that is a person whose change was just reverted, it also sends the notice.
    pub(in crate::run) fn attribute(
        &self,
        report: &Report,
        event: &EventRecord,
        index: &HostIndex,
        clock: &Clock,
    ) -> Option<Box<Origin>> {
        let is_drift = event.cause == Some(EventCause::Local(Cause::Drift));
        let repair_time = match report.kind {
            ReportKind::Changed { took, .. } if is_drift => took,
            ReportKind::WouldChange { .. } | ReportKind::Deferred { .. } if is_drift => Duration::ZERO,
            ReportKind::Contested => Duration::ZERO,
            _ => return None,
        };
        let window = DriftWindow {
            start: clock.instant(report.drift_start?),
            repair_start: clock.instant(report.at.before(repair_time)),
        };
        let (observer, resource) = (self.host.watches.origins()?, index.get(&report.id)?);
        let found = observer.attribute(&evidence_of(resource), window)?;
        // A process that still has the file open has raised no event yet, and may be the one that changed it.
        let has_unseen_writer = |path: &PathBuf| match report.kind {
            ReportKind::Changed { .. } => self.host.safety.open_writers.was_replaced_while_open(path, window.start),
            _ => has_lasting_writer(path),
        };
        if found.paths.iter().take(ASKED_PATHS_MAX).any(has_unseen_writer) {
            return None;
        }
        if let (ReportKind::Changed { .. }, Some(terminal)) = (&report.kind, found.terminal)
            && self.sends_notices.load(Ordering::Relaxed)
        {
            let repair_start = Clock::wall() - window.repair_start.elapsed();
            self.notices.send(terminal, RevertedChange::new(resource, &found.paths, repair_start));
        }
        Some(Box::new(found.origin))
    }
}

fn evidence_of(resource: &IndexedResource) -> DriftEvidence {
    let mut observed: Vec<_> = resource.paths.iter().cloned().map(Observed::Path).collect();
    // The name of a thing ends its description, as in `the unit nginx.service`.
    let name = resource.object.as_deref().and_then(|object| object.rsplit(' ').next()).map(str::to_owned);
    match resource.traits.subject {
        Subject::Unit => observed.extend(name.map(Observed::Unit)),
        Subject::Package => observed.extend(name.map(Observed::Package)),
        _ => {}
    }
    DriftEvidence { observed, trees: if resource.members.is_some() { resource.paths.to_vec() } else { Vec::new() } }
}
