//! The metrics of an agent, in the text format 0.0.4 of Prometheus. OpenMetrics would take `mgmt_failures` and
//! `mgmt_failures_total` for one name. No label has the name of a resource or a host.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mgmt_base::control::health::HealthGrade;
use mgmt_base::control::status::DeployStatus;
use mgmt_engine::Kind;
use mgmt_engine::report::{KindCounts, Report, ReportKind, VertexState};
use mgmt_engine::resource::Cause;
use mgmt_host::HostServices;
use mgmt_mesh::control::api::MeshFigures;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// The address of `--prometheus`, as in the original mgmt.
pub const METRICS_ADDRESS: &str = "127.0.0.1:9233";
const DURATION_BUCKETS: [f64; 11] = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.05, 0.25, 1.0, 5.0, 30.0, 300.0];

type SeriesLabels = Vec<(&'static str, String)>;

/// Parses `IP:PORT`, `localhost:PORT`, `:PORT` for all addresses, or `PORT` for loopback.
///
/// # Errors
/// The text has another form.
pub fn parse_metrics_address(text: &str) -> Result<SocketAddr, String> {
    let (address, port) = match text.strip_prefix(':') {
        Some(port) => (IpAddr::from(Ipv6Addr::UNSPECIFIED), port),
        None => (Ipv4Addr::LOCALHOST.into(), text.trim_start_matches("localhost:")),
    };
    let parsed = port.parse().map(|port: u16| (address, port).into()).or_else(|_| text.parse());
    parsed.map_err(|_| format!("expected an address and a port, such as {METRICS_ADDRESS}"))
}

/// Counts repairs as they happen.
#[derive(Debug)]
pub struct RepairMetrics {
    repairs: Family<SeriesLabels, Counter>,
    durations: Histogram,
}

impl Default for RepairMetrics {
    fn default() -> Self {
        Self { repairs: Family::default(), durations: Histogram::new(DURATION_BUCKETS) }
    }
}

impl RepairMetrics {
    /// Counts a report, if it is of a repair or a refresh.
    pub fn observe(&self, report: &Report) {
        match report.kind {
            ReportKind::Changed { cause, took, .. } => {
                self.durations.observe(took.as_secs_f64());
                self.add(&report.id.kind, cause, 1);
            }
            ReportKind::Refreshed { .. } => self.add(&report.id.kind, Cause::Refresh, 1),
            _ => {}
        }
    }

    fn add(&self, kind: &Kind, cause: Cause, count: u64) {
        self.repairs.get_or_create(&vec![("cause", cause.to_string()), ("kind", kind.to_string())]).inc_by(count);
    }
}

/// The state of an agent at a scrape.
pub(crate) struct AgentFigures<'a> {
    pub(crate) kinds: BTreeMap<Kind, KindCounts>,
    pub(crate) repairs: &'a RepairMetrics,
    pub(crate) host: &'a HostServices,
    pub(crate) mesh: Option<MeshFigures>,
    pub(crate) is_converged: bool,
    pub(crate) grade: HealthGrade,
    pub(crate) deploy: DeployStatus,
    pub(crate) is_loaded: bool,
    pub(crate) started: SystemTime,
    pub(crate) graph_started: SystemTime,
    pub(crate) history_missed: u64,
}

impl AgentFigures<'_> {
    pub(crate) fn render(&self) -> io::Result<String> {
        let mut series = SeriesSet::default();
        self.add_kinds(&mut series);
        self.add_agent(&mut series);
        if let Some(mesh) = &self.mesh {
            add_mesh(mesh, &mut series);
        }
        add_process(self.started, &mut series)?;
        let mut text = String::new();
        prometheus_client::encoding::prometheus_text::encode(&mut text, &series.0).map_err(io::Error::other)?;
        Ok(text)
    }

    fn add_kinds(&self, series: &mut SeriesSet) {
        let resources = series.gauges("mgmt_resources", "Resources in the graph", ["kind"]);
        let checks = series.counters(
            "mgmt_checkapply",
            "Checks, each with its repair",
            ["apply", "errorful", "eventful", "kind"],
        );
        let failing =
            series.gauges("mgmt_failures", "Resources that fail now. Soft failures are retried", ["failure", "kind"]);
        let failures = series.counters("mgmt_failures", "Failures since the start", ["failure", "kind"]);
        for (kind, counts) in &self.kinds {
            // A counter that begins at 1 would hide its first increase.
            self.repairs.add(kind, Cause::Drift, 0);
            let (kind, word) = (kind.as_str(), |flag| if flag { "true" } else { "false" });
            resources([kind], counts.states.values().sum());
            (0..8).for_each(|bits| checks([word(bits & 1 != 0), word(bits & 2 != 0), word(bits & 4 != 0), kind], 0));
            for (outcome, count) in &counts.checks {
                checks([word(outcome.may_apply), word(outcome.failed), word(outcome.differed), kind], *count);
            }
            for (failure, state, total) in [
                ("soft", VertexState::Retrying, counts.retried_failures),
                ("hard", VertexState::Failed, counts.final_failures),
            ] {
                failing([failure, kind], counts.states.get(&state).map_or(0, |count| *count));
                failures([failure, kind], total);
            }
        }
    }

    fn add_agent(&self, series: &mut SeriesSet) {
        let count = |state| count_in_state(&self.kinds, |other| other == state);
        let states = series.gauges("mgmt_resources_by_state", "Resources in each state", ["state"]);
        VertexState::ALL.into_iter().for_each(|state| states([&state.word().replace(' ', "_")], count(state)));
        series.0.register("mgmt_repairs", "Repairs and refreshes", self.repairs.repairs.clone());
        series.0.register("mgmt_repair_duration_seconds", "Duration of repairs", self.repairs.durations.clone());
        series.gauge(
            "mgmt_converged",
            "1 if no resource works, waits, has failed or is held, and no version is lacking",
            self.is_converged.into(),
        );
        series.gauge("mgmt_health_status", "The health of the host: 0 OK, 1 WARNING, 2 CRITICAL", self.grade as u64);
        let versions = series.gauges("mgmt_deploy_version", "Versions of the site; 0 for none", ["state"]);
        versions(["running"], self.deploy.runs.unwrap_or(0));
        versions(["done"], self.deploy.done.unwrap_or(0));
        series.time("mgmt_graph_start_time_seconds", "When the present graph started", self.graph_started);
        series.gauge(
            "mgmt_graph_last_reload_successful",
            "0 while the graph, the settings or the pauses are refused",
            self.is_loaded.into(),
        );
        let counts = self.host.watches.counts();
        let watches = series.gauges("mgmt_watches", "Watches of files", ["type"]);
        watches(["inotify"], counts.watches as u64);
        watches(["polled"], counts.polled as u64);
        series.counter("mgmt_watch_overflows", "Overflows of the queue of file events", counts.overflows);
        series.counter("mgmt_history_missed", "Lines of the history that could not be written", self.history_missed);
        series.gauges("mgmt_build_info", "The version that runs", ["version"])([env!("CARGO_PKG_VERSION")], 1);
    }
}

/// The number of resources whose state is selected.
pub(crate) fn count_in_state(kinds: &BTreeMap<Kind, KindCounts>, selects: impl Fn(VertexState) -> bool) -> u64 {
    kinds.values().flat_map(|counts| &counts.states).filter(|(state, _)| selects(**state)).map(|(_, count)| count).sum()
}

fn add_mesh(mesh: &MeshFigures, series: &mut SeriesSet) {
    series.gauge("mgmt_mesh_quorum", "1 if this host sees a leader with a quorum", mesh.has_quorum.into());
    let members = series.gauges("mgmt_mesh_members", "Members of the mesh", ["role", "state"]);
    mesh.members.iter().for_each(|(role, state, count)| members([role.word(), state.word()], *count));
    if let Some(count) = mesh.may_fail {
        series.gauge("mgmt_mesh_masters_may_fail", "Masters that may fail before writes stop", count);
    }
    let scope = |is_share| [if is_share { "share" } else { "mesh" }];
    let used = series.gauges("mgmt_store_bytes", "Used bytes of the store, and of this host's share", ["scope"]);
    mesh.fills.iter().for_each(|fill| used(scope(fill.is_share), fill.bytes));
    let room = series.gauges("mgmt_store_limit_bytes", "Bytes that programs can use there", ["scope"]);
    mesh.fills.iter().for_each(|fill| room(scope(fill.is_share), fill.bytes_max));
    if let Some(end) = mesh.certificate_end_s {
        series.gauge("mgmt_certificate_expiry_timestamp_seconds", "When the certificate of this host ends", end);
    }
}

fn add_process(started: SystemTime, series: &mut SeriesSet) -> io::Result<()> {
    let seconds = Counter::<f64, AtomicU64>::default();
    seconds.inc_by(Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).map_err(io::Error::other)?.as_secs_f64());
    series.0.register("process_cpu_seconds", "Processor time", seconds);
    series.time("process_start_time_seconds", "When the program started", started);
    series.gauge("process_open_fds", "Open descriptors", std::fs::read_dir("/proc/self/fd")?.count() as u64);
    series.gauge(
        "process_max_fds",
        "Limit of open descriptors",
        getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
    );
    let status = std::fs::read_to_string("/proc/self/status")?;
    for (field, name, help, unit) in [
        ("VmRSS:", "process_resident_memory_bytes", "Resident memory", 1024),
        ("VmSize:", "process_virtual_memory_bytes", "Virtual memory", 1024),
        ("Threads:", "process_threads", "Threads", 1),
    ] {
        if let Some(Ok(number)) =
            status.split_whitespace().skip_while(|word| *word != field).nth(1).map(str::parse::<u64>)
        {
            series.gauge(name, help, number * unit);
        }
    }
    Ok(())
}

/// The series of one scrape. The name of a counter gets the ending `_total`.
#[derive(Default)]
struct SeriesSet(Registry);

impl SeriesSet {
    fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.0.register(
            name,
            help,
            prometheus_client::metrics::gauge::ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)),
        );
    }

    fn time(&mut self, name: &str, help: &str, time: SystemTime) {
        let seconds = time.duration_since(UNIX_EPOCH).map_or(0.0, |time| time.as_secs_f64());
        self.0.register(name, help, prometheus_client::metrics::gauge::ConstGauge::new(seconds));
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.0.register(name, help, prometheus_client::metrics::counter::ConstCounter::new(value));
    }

    /// Returns the function that sets the gauge with the given values of the labels.
    fn gauges<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        labels: [&'static str; N],
    ) -> impl Fn([&str; N], u64) + use<N> {
        let family = Family::<SeriesLabels, Gauge>::default();
        self.0.register(name, help, family.clone());
        move |values, number| _ = family.get_or_create(&pairs(&labels, &values)).set(number.cast_signed())
    }

    /// Returns the function that adds to the counter with the given values of the labels.
    fn counters<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        labels: [&'static str; N],
    ) -> impl Fn([&str; N], u64) + use<N> {
        let family = Family::<SeriesLabels, Counter>::default();
        self.0.register(name, help, family.clone());
        move |values, number| _ = family.get_or_create(&pairs(&labels, &values)).inc_by(number)
    }
}

fn pairs(labels: &[&'static str], values: &[&str]) -> SeriesLabels {
    labels.iter().zip(values).map(|(label, value)| (*label, (*value).to_owned())).collect()
}
