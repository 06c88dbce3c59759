//! Receives reports of the engine, and passes them to the log, the event history, the summary and the status file.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mgmt_base::diagnostic::Escaped;
use mgmt_base::event_log::{EventHistory, EventRecord};
use mgmt_base::journal::{Priority, send_to_journal};
use mgmt_base::wording::{EventCause, EventKind};
use mgmt_engine::Clock;
use mgmt_engine::report::{Report, ReportKind};
use mgmt_engine::resource::Cause;
use mgmt_engine::runner::Observer;
use mgmt_host::system::systemd::ServiceManager;
use mgmt_resources::kinds::svc::name::exclusive_name;

use super::records::HostRecords;
use crate::exchange::ExchangeReport;
use crate::run::running_graph::RunningGraph;
use crate::service::history::entry::HistoryEntry;
use crate::settings::EventListener;

const CRASHES_QUEUED_MAX: usize = 256;

/// Counters for the whole run.
#[derive(Debug, Default)]
pub struct RunCounters {
    changes: AtomicU64,
    would_change: AtomicU64,
    failures: AtomicU64,
}

impl RunCounters {
    /// Number of repairs and refreshes.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// Number of changes that `noop` prevented.
    pub fn would_change(&self) -> u64 {
        self.would_change.load(Ordering::Relaxed)
    }

    /// Number of failures, including those that were retried.
    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }
}

/// The observer of the engine.
pub(super) struct EventReporter {
    /// The event history.
    pub(super) events: Arc<EventHistory>,
    pub(super) counters: Arc<RunCounters>,
    /// A file to which `true` or `false` is appended when convergence changes.
    pub(super) status_file: Option<PathBuf>,
    /// Prints events for `apply`. Without it, events are logged.
    pub(super) listener: Option<EventListener>,
    /// Knows which vertices were collected from other hosts.
    pub(super) exchange_report: Arc<ExchangeReport>,
    pub(super) records: Arc<HostRecords>,
    /// Whether events go to the journal with fields of their own.
    pub(super) uses_journal: bool,
    /// The clock of the engine.
    pub(super) clock: Clock,
}

impl Observer for EventReporter {
    fn report(&self, report: &Report) {
        match &report.kind {
            ReportKind::Changed { .. } | ReportKind::Refreshed { .. } => &self.counters.changes,
            ReportKind::WouldChange { .. } => &self.counters.would_change,
            ReportKind::Failed { .. } | ReportKind::Held { .. } => &self.counters.failures,
            ReportKind::Deferred { .. } if self.records.is_switching.load(Ordering::Relaxed) => return,
            ReportKind::Deferred { .. } | ReportKind::Recovered | ReportKind::Contested | ReportKind::Settled => {
                self.record(report);
                return;
            }
        }
        .fetch_add(1, Ordering::Relaxed);
        self.record(report);
    }

    fn converged(&self, converged: bool) {
        if let Some(path) = &self.status_file {
            append_status(path, converged);
        }
    }
}

/// Adds the crashes of services to the events. systemd may restart one without any check or repair by mgmt.
pub(super) async fn record_crashes(running: Arc<RunningGraph>) {
    let record = async |manager: &ServiceManager, session| {
        let (reports, mut crashes) = tokio::sync::mpsc::channel(CRASHES_QUEUED_MAX);
        manager.report_crashes(reports);
        while let Some((service, result)) = crashes.recv().await {
            let index = running.records.index();
            let Some(id) = index.owner_of(&exclusive_name(&service.owner, session)) else { continue };
            let text = Some(format!("{}, Result={result}", service.unit));
            let event = EventRecord { text, ..EventRecord::new(id.to_string(), EventKind::Crashed, Clock::wall()) };
            tracing::info!("{}", Escaped(&event.to_string()));
            running.records.history.push(HistoryEntry::of_event(event.clone(), index.get(id)));
            running.events.push(event);
        }
    };
    tokio::join!(record(running.host.systemd.system(), false), record(running.host.systemd.session(), true));
}

/// Appends a line to the `--converged-status-file`.
pub fn append_status(path: &Path, converged: bool) {
    let result = OpenOptions::new().append(true).create(true).open(path).and_then(|mut f| writeln!(f, "{converged}"));
    if let Err(error) = result {
        tracing::warn!("cannot append to {}: {error}", path.display());
    }
}

impl EventReporter {
    fn record(&self, report: &Report) {
        let mut event = EventRecord::from_report(report, Clock::wall());
        let cause = if let Some(EventCause::Local(cause)) = event.cause { Some(cause) } else { None };
        if self.records.new_graph.explains(report, cause) {
            event.cause = Some(EventCause::Local(Cause::Reload));
        }
        // For a collected resource, the exporting host says more than `first` or `reload`.
        if matches!(event.cause, Some(EventCause::Local(Cause::First | Cause::Reload)))
            && let Some(host) = self.exchange_report.exporting_host(&report.id)
        {
            event.cause = Some(EventCause::Collected(host));
        }
        event.origin = self.records.origins.attribute(report, &event, &self.records.index(), &self.clock);
        match &self.listener {
            Some(listen) => listen(&event),
            None => self.log_event(report, &event),
        }
        self.records.record(report, &event);
        self.events.push(event);
    }

    /// Logs an event on one line.
    fn log_event(&self, report: &Report, event: &EventRecord) {
        let text = Escaped(&event.to_string()).to_string();
        let priority = match event.event {
            EventKind::Failed | EventKind::Held => Priority::Error,
            EventKind::Retrying | EventKind::Contested => Priority::Warning,
            _ => Priority::Info,
        };
        if self.uses_journal && (priority == Priority::Error || tracing::enabled!(tracing::Level::INFO)) {
            let index = self.records.index();
            let (at, cause) = (
                index.get(&report.id).map_or("", |resource| &resource.at),
                event.cause.clone().map(String::from).unwrap_or_default(),
            );
            let fields = [
                ("MESSAGE", &*text),
                ("MGMT_RESOURCE", &event.resource),
                ("MGMT_EVENT", event.event.word()),
                ("MGMT_CAUSE", &cause),
                ("MGMT_AT", at),
            ];
            if send_to_journal(priority, &fields).is_ok() {
                return;
            }
        }
        match priority {
            Priority::Error => tracing::error!("{text}"),
            Priority::Warning => tracing::warn!("{text}"),
            Priority::Info | Priority::Debug => tracing::info!("{text}"),
        }
    }
}
