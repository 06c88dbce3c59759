//! The costs of a fleet at several sizes, and a linear model of them. This is the source of the estimates in
//! docs/internals/measurements.md. It checks nothing, so it runs only with `MGMT_HOSTS`.

use std::fs;
use std::time::{Duration, Instant};

use mgmt_testkit::wait::delay_for;

use crate::exchange_many_hosts::{cpu, private_kib};
use crate::fleet::hosts::{ADMINS, Fleet};
use crate::fleet::watchers::FleetWatchers;
use crate::tools::requirements::print_result;

/// The parts of a [`Usage`].
const PARTS: [&str; 5] =
    ["µs of the leader", "µs of the other feeders", "µs of an agent", "bytes of all", "bytes of the leader"];
/// The size for which the model is evaluated.
const LARGEST_MESH: f64 = 10_000.0;

/// Processor time and traffic, as [`PARTS`] names them, and the seconds in which they were used.
struct Usage([f64; 5], f64);

impl Usage {
    fn during(fleet: &Fleet, work: impl FnOnce()) -> Self {
        let leader = fleet.named_by(1, "/leader").unwrap();
        let read = || {
            let all: Vec<_> = fleet.all().map(|host| cpu(fleet.host(host).pid()).as_secs_f64() * 1e6).collect();
            let (admins, agents) = all.split_at(ADMINS);
            [
                admins[leader - 1],
                admins.iter().sum::<f64>() - admins[leader - 1],
                agents.iter().sum::<f64>() / agents.len() as f64,
                fleet.mesh.network().traffic().1 as f64,
                sent_bytes(fleet.host(leader).pid()),
            ]
        };
        let (before, start) = (read(), Instant::now());
        work();
        let (seconds, after) = (start.elapsed().as_secs_f64(), read());
        Self(std::array::from_fn(|part| after[part] - before[part]), seconds)
    }

    /// The usage of each of several operations, beyond that of an idle fleet.
    fn of_each(&self, count: u32, idle: &Self) -> [f64; 5] {
        std::array::from_fn(|part| (self.0[part] - idle.0[part] / idle.1 * self.1) / f64::from(count))
    }
}

/// The figures of a fleet at one size.
pub(super) struct FleetCosts {
    agents: f64,
    rows: Vec<(String, f64)>,
}

impl FleetCosts {
    pub(super) fn measure(fleet: &Fleet) -> Self {
        let rest = Duration::from_secs(15);
        let writes = 100;
        let mut costs = Self { agents: fleet.agents().count() as f64, rows: Vec::new() };
        delay_for(rest);
        let idle = Usage::during(fleet, || delay_for(4 * rest));
        costs.add("an idle second", idle.0.map(|part| part / idle.1));
        costs.add_memory(fleet);
        costs.add_writes(fleet, writes, &idle);
        costs.add_exports(fleet, (20, rest / 15), &idle);
        costs
    }

    fn add(&mut self, what: &str, parts: [f64; 5]) {
        self.rows.extend(PARTS.iter().zip(parts).map(|(part, value)| (format!("{what}: {part}"), value)));
    }

    /// For rare operations, whose cost on the masters is lost in the variation of their idle time.
    fn add_agent(&mut self, what: &str, [_, _, agent, ..]: [f64; 5]) {
        self.rows.push((format!("{what}: {}", PARTS[2]), agent));
    }

    fn add_memory(&mut self, fleet: &Fleet) {
        let pid = |host| fleet.host(host).pid();
        let mean = |of: fn(u32) -> u64| fleet.agents().map(|host| of(pid(host))).sum::<u64>() as f64 / self.agents;
        let rows = [
            ("private KiB of an agent", mean(private_kib)),
            ("private KiB of all feeders", (1..=ADMINS).map(|host| private_kib(pid(host))).sum::<u64>() as f64),
            ("bytes in the store", fleet.status(1)["mesh"]["usage"]["bytes"].as_f64().unwrap()),
        ];
        self.rows.extend(rows.map(|(what, value)| (what.to_owned(), value)));
    }

    fn add_writes(&mut self, fleet: &Fleet, writes: u32, idle: &Usage) {
        let mut writer = FleetWatchers::start(fleet, []);
        let single = Usage::during(fleet, || {
            for _ in 0..writes {
                writer.write();
                delay_for(Duration::from_millis(200));
            }
        });
        self.add("a single write", single.of_each(writes, idle));
        let stream = Usage::during(fleet, || (0..20 * writes).for_each(|_| writer.write()));
        self.add("a write of a stream", stream.of_each(20 * writes, idle));
        print_result(&format!(
            "{} agents: a stream has {:.0} writes a second",
            self.agents,
            f64::from(20 * writes) / stream.1
        ));
        fleet.agents().for_each(|host| drop(fleet.run(host, &["kv", "get", "--latest", "lab/tick"])));
        let mut watchers = FleetWatchers::start(fleet, fleet.agents());
        let times = (0..writes).map(|_| {
            delay_for(Duration::from_millis(100));
            watchers.write();
            watchers.longest_delay()
        });
        self.print_times("from a write to the last watch", times.collect());
    }

    fn add_exports(&mut self, fleet: &Fleet, (edits, pause): (u32, Duration), idle: &Usage) {
        let mut times = Vec::new();
        let usage = Usage::during(fleet, || {
            for number in 0..edits {
                times.push(fleet.change_all(fleet.all(), &format!("{} {number}", fleet.hosts)));
                delay_for(pause);
            }
        });
        self.add_agent("an export for all", usage.of_each(edits, idle));
        self.print_times("from the edit of an export to the last file", times);
        let mut times = Vec::new();
        let usage = Usage::during(fleet, || {
            for number in 0..edits {
                times.push(fleet.change_role_file(ADMINS + 1, &format!("{} {number}", fleet.hosts)));
                delay_for(pause);
            }
        });
        self.add_agent("an export for one role", usage.of_each(edits, idle));
        self.print_times("the same for one role", times);
    }

    fn print_times(&self, what: &str, mut times: Vec<Duration>) {
        times.sort_unstable();
        let (median, p99) = (times[times.len() / 2], times[(times.len() * 99).div_ceil(100) - 1]);
        print_result(&format!("{} agents: {what}: median {median:.1?}, p99 {p99:.1?} of {}", self.agents, times.len()));
    }

    /// A figure at any size, on the line through this measurement and another one.
    fn on_line(&self, other: &Self, row: usize, agents: f64) -> f64 {
        let (own, its) = (self.rows[row].1, other.rows[row].1);
        own + (its - own) / (other.agents - self.agents) * (agents - self.agents)
    }
}

/// Prints each figure, the prediction of the two smaller fleets for the largest one, and the value for the largest mesh.
pub(super) fn print_model([small, middle, large]: &[FleetCosts; 3]) {
    let sizes = [small, middle, large].map(|costs| costs.agents);
    print_result(&format!("{:<48} {sizes:>9.0?} predicted; for {LARGEST_MESH}", "agents"));
    for (row, (what, _)) in small.rows.iter().enumerate() {
        let measured = [small, middle, large].map(|costs| costs.rows[row].1);
        // A figure that falls with the size counts as constant.
        let predicted = small.on_line(middle, row, large.agents).max(middle.rows[row].1);
        let largest = small.on_line(large, row, LARGEST_MESH).max(large.rows[row].1);
        print_result(&format!("{what:<48} {measured:>9.0?} {predicted:>9.0} {largest:>11.0}"));
    }
}

/// The bytes that the host of a process has sent to the network.
fn sent_bytes(pid: u32) -> f64 {
    let devices = fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap();
    devices.split_once("eth0:").unwrap().1.split_whitespace().nth(8).unwrap().parse().unwrap()
}
