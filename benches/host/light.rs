//! Thousands of light hosts beside three real masters and ten real agents: what the masters pay, and whether they hold.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use mgmt_base::control::members::{MemberList, MemberState};

use crate::figure::{Figure, FigureTarget, FigureUnit, GROWTH_TARGET};
use crate::fleet::{BenchFleet, MASTERS, SETTLE_TIME, wait_for_text};
use crate::light_process::{LightHosts, LightRequest};
use crate::process::{cpu_millis, memory_mib};
use crate::supervisor::run_to_exit;
use crate::tools::{BenchRun, MgmtBinary, json_output, median, millis_since, wait_within};

pub(crate) const REAL_AGENTS: usize = 10;
pub(crate) const NEVER: FigureTarget = FigureTarget::AtMost(0.0);
/// Light hosts that have waited for the admission of the others were recorded as absent, and the leader clears 50 a second.
const UP_TIME_MAX: Duration = Duration::from_secs(600);
/// The time between two samples of `light-feeder`: a write, and the list of members.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// The end of the line that the leader logs about a host that is down.
const DOWN_TEXT: &str = "no answer since";

/// A mesh in which all hosts are up.
pub(crate) struct LightMesh<'a> {
    /// First, so that it is dropped before its masters.
    pub(crate) light: LightHosts,
    pub(crate) fleet: BenchFleet<'a>,
    /// The position of the leader, and its term, when all were up.
    pub(crate) leader: usize,
    term: u64,
    writes: usize,
}

/// Three masters and ten agents, without graphs.
pub(crate) fn start_real_hosts<'a>(bench: &BenchRun, binary: &'a MgmtBinary) -> BenchFleet<'a> {
    let mut fleet = BenchFleet::with_graph(bench, binary, "");
    (0..REAL_AGENTS).for_each(|_| fleet.start(""));
    wait_until_up(&fleet, fleet.hosts.len());
    fleet
}

fn members(fleet: &BenchFleet<'_>, host: usize) -> Option<MemberList> {
    Some(serde_json::from_value(json_output(fleet.command(host, &["members", "--json"]))?).expect("a list of members"))
}

/// Waits until the leader hears this many hosts, and nothing is written any more. Returns the position of the leader.
fn wait_until_up(fleet: &BenchFleet<'_>, count: usize) -> usize {
    let (mut leader, mut revision) = (None, None);
    wait_within(UP_TIME_MAX, "all hosts are up", Duration::from_secs(2), || {
        let Some(list) = members(fleet, 0) else { return false };
        let newest = list.members.iter().map(|member| member.revision).max();
        leader = list.leader;
        std::mem::replace(&mut revision, newest) == newest
            && leader.is_some()
            && list.members.iter().filter(|member| member.state == MemberState::Up).count() == count
    });
    position_of(&leader.expect("it was checked"))
}

fn position_of(name: &str) -> usize {
    name.trim_start_matches('h').parse().expect("the name of a real host")
}

pub(crate) fn masters_cpu_millis(fleet: &BenchFleet<'_>) -> f64 {
    fleet.hosts[..MASTERS].iter().map(cpu_millis).sum()
}

/// The CPU time that the masters use in a minute without writes.
fn cpu_at_rest(bench: &BenchRun, fleet: &BenchFleet<'_>) -> f64 {
    let (before, seconds) = (masters_cpu_millis(fleet), bench.size_for(60, 3));
    sleep(Duration::from_secs(seconds));
    (masters_cpu_millis(fleet) - before) * 60.0 / seconds as f64
}

impl<'a> LightMesh<'a> {
    pub(crate) fn around(fleet: BenchFleet<'a>, count: usize) -> Self {
        let light = LightHosts::start(&fleet.seed, &fleet.token, count);
        let leader = wait_until_up(&fleet, fleet.hosts.len() + count);
        let mut mesh = Self { light, fleet, leader, term: 0, writes: 0 };
        mesh.term = mesh.status().0;
        mesh
    }

    /// Runs `mgmt status` on the first leader. Returns its term, and the number of hosts that have not answered.
    fn status(&self) -> (u64, usize) {
        let status = json_output(self.fleet.command(self.leader, &["status", "--json"])).expect("the master answers");
        let silent = status["peers"].as_array().expect("a list").iter().filter(|peer| peer["answered"] != true);
        (status["mesh"]["term"].as_u64().expect("a term"), silent.count())
    }

    pub(crate) fn count_elections(&self) -> f64 {
        (self.status().0 - self.term) as f64
    }

    /// Writes a key, and returns the milliseconds until all light hosts have it.
    fn write(&mut self) -> f64 {
        self.writes += 1;
        let (key, value, began) = ("light".to_owned(), self.writes.to_string(), Instant::now());
        run_to_exit(self.fleet.command(self.leader, &["kv", "put", &key, &value]), 0);
        self.light.ask::<()>(&LightRequest::AwaitValue { key, value });
        millis_since(began)
    }

    fn hosts_by_feeder(&mut self) -> BTreeMap<String, usize> {
        self.light.ask(&LightRequest::CountByFeeder)
    }
}

/// The values of all binaries for one figure.
pub(crate) fn column<const PARTS: usize>(results: &[[f64; PARTS]], part: usize) -> Vec<f64> {
    results.iter().map(|result| result[part]).collect()
}

/// What each light host costs the masters. Their cost at rest without light hosts is subtracted from that at rest.
pub(crate) fn costs(bench: &BenchRun) -> Vec<Figure> {
    let counts = bench.size_for([500, 5_000], [5, 50]);
    let [few, many] = counts.map(|count| {
        bench.for_each_binary(|binary| {
            let fleet = start_real_hosts(bench, binary);
            let memory = |fleet: &BenchFleet<'_>| fleet.hosts[..MASTERS].iter().map(memory_mib).sum::<f64>();
            let (rest_before, memory_before) = (cpu_at_rest(bench, &fleet), memory(&fleet));
            let mut mesh = LightMesh::around(fleet, count);
            // Hosts that began at the leader move, and the connections of their first search end.
            sleep(Duration::from_secs(bench.size_for(15, 0)));
            let rest = cpu_at_rest(bench, &mesh.fleet) - rest_before;
            let before = masters_cpu_millis(&mesh.fleet);
            let delays: Vec<_> = (0..bench.size_for(20, 2)).map(|_| mesh.write()).collect();
            let write = (masters_cpu_millis(&mesh.fleet) - before) / delays.len() as f64;
            let (memory, began) = (memory(&mesh.fleet) - memory_before, Instant::now());
            let (silent, status) = (mesh.status().1 as f64, millis_since(began));
            let [rest, write, memory] = [rest, write, memory * 1e3].map(|sum| sum / count as f64);
            [rest, write, memory, median(&delays), status, silent, mesh.count_elections()]
        })
    });
    let parts = [
        ("masters' CPU for each host, in a minute at rest", FigureUnit::Millis, Some(GROWTH_TARGET)),
        ("masters' CPU for each host, for one write", FigureUnit::Millis, Some(GROWTH_TARGET)),
        ("masters' memory for each 1000 hosts", FigureUnit::Mebibytes, None),
        ("a write, until all have it", FigureUnit::Millis, None),
        ("`mgmt status --json`", FigureUnit::Millis, None),
        ("hosts that it lacks an answer of", FigureUnit::Count, Some(NEVER)),
        ("elections", FigureUnit::Count, Some(NEVER)),
    ];
    let figures = parts.into_iter().enumerate().map(|(part, (what, unit, target))| {
        let figure = Figure::new(format!("{} light hosts: {what}", counts[1]), unit, &column(&many, part));
        target.into_iter().fold(figure.beside_each(&format!("{}", counts[0]), &column(&few, part)), Figure::target)
    });
    figures.collect()
}

/// The feeder with the most hosts is killed after a fifth of the time, and started again after three fifths.
pub(crate) fn killed_feeder(bench: &BenchRun) -> Vec<Figure> {
    let (count, samples) = bench.size_for((5_000, 60), (50, 5));
    let results = bench.for_each_binary(|binary| {
        let mut mesh = LightMesh::around(start_real_hosts(bench, binary), count);
        let feeders = mesh.hosts_by_feeder().into_iter().map(|(name, hosts)| (hosts, position_of(&name), name));
        let (_, feeder, name) = feeders.filter(|(_, at, _)| *at != mesh.leader).max().expect("a second feeder");
        let logged = mesh.fleet.hosts[mesh.leader].log_length();
        let (mut suspects, mut delay, mut orphans) = (0, 0.0_f64, 0);
        for sample in 0..samples {
            let next = Instant::now() + SAMPLE_INTERVAL;
            if sample == samples / 5 {
                orphans = mesh.hosts_by_feeder()[&name];
                drop(mesh.fleet.hosts.remove(feeder));
            } else if sample == samples * 3 / 5 {
                let process = mesh.fleet.spawn(feeder);
                mesh.fleet.hosts.insert(feeder, process);
            }
            delay = delay.max(mesh.write());
            let list = members(&mesh.fleet, mesh.leader).expect("the master answers").members;
            suspects = suspects.max(list.iter().filter(|it| it.state != MemberState::Up && it.host != name).count());
            sleep(next.saturating_duration_since(Instant::now()));
        }
        let log = mesh.fleet.hosts[mesh.leader].log_from(logged);
        let down = log.lines().filter(|line| line.contains(DOWN_TEXT) && !line.contains(&format!("host[{name}]")));
        let returned = mesh.hosts_by_feeder().get(&name).copied().unwrap_or(0);
        [mesh.count_elections(), down.count() as f64, suspects as f64, delay, orphans as f64, returned as f64]
    });
    let figure = |part, what: &str, unit| Figure::new(what, unit, &column(&results, part));
    let seconds = samples * SAMPLE_INTERVAL.as_secs();
    vec![
        figure(0, &format!("{count} light hosts, {seconds} s, a feeder killed: elections"), FigureUnit::Count)
            .target(NEVER),
        figure(1, "live hosts that the leader calls down", FigureUnit::Count).target(NEVER),
        figure(2, "most live hosts that are suspect at once", FigureUnit::Count),
        figure(3, "longest time until all have a write", FigureUnit::Millis),
        figure(4, "hosts of that feeder when it is killed", FigureUnit::Count),
        figure(5, "its hosts at the end, after its restart", FigureUnit::Count),
    ]
}

/// Each light host renews a lease, as for one entry with `while_healthy`.
pub(crate) fn leases(bench: &BenchRun) -> Vec<Figure> {
    let count = bench.size_for(5_000, 50);
    let results = bench.for_each_binary(|binary| {
        let mut mesh = LightMesh::around(start_real_hosts(bench, binary), count);
        mesh.light.ask::<()>(&LightRequest::OpenLeases);
        mesh.write();
        let share = cpu_at_rest(bench, &mesh.fleet) / 600.0;
        let lost = count.saturating_sub(mesh.light.ask(&LightRequest::CountLeases));
        [share, lost as f64, mesh.count_elections()]
    });
    let what = format!("{count} light hosts renew a lease each: CPU of all masters");
    vec![
        Figure::new(what, FigureUnit::PercentOfCore, &column(&results, 0)),
        Figure::new("leases that have ended", FigureUnit::Count, &column(&results, 1)).target(NEVER),
        Figure::new("elections", FigureUnit::Count, &column(&results, 2)).target(NEVER),
    ]
}

/// The CPU time of a new real agent, from its start until it has a collected file and has settled.
pub(crate) fn new_host(bench: &BenchRun) -> Vec<Figure> {
    let counts = bench.size_for([10, 2_000], [5, 50]);
    let [few, many] = counts.map(|count| {
        bench.for_each_binary(|binary| {
            let mut mesh = LightMesh::around(BenchFleet::new(bench, binary), count - MASTERS);
            mesh.fleet.edit(0, "resources:\n  file: [{name: '@@all', path: /exported/all, content: text}]\n");
            let join = |_| {
                let host = mesh.fleet.hosts.len();
                let files = mesh.fleet.path(host, "files");
                mesh.fleet.start(&format!("collect: [{{kind: file, pattern: {}/}}]\n", files.display()));
                wait_for_text(&files.join("all"), |_| true);
                sleep(SETTLE_TIME);
                cpu_millis(&mesh.fleet.hosts[host])
            };
            median(&Vec::from_iter((0..bench.size_for(5, 1)).map(join)))
        })
    });
    let figure = Figure::new(format!("CPU of a new agent among {} members", counts[1]), FigureUnit::Millis, &many);
    vec![figure.beside_each(&format!("among {}", counts[0]), &few).target(FigureTarget::RatioAtMost(3.0))]
}
