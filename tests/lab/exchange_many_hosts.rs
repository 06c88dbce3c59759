//! Many hosts that each collect the exports of all: the time until everything has arrived, and the cost of a change.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use mgmt_testkit::host_process::HostProcess;
use mgmt_testkit::proc_folder::ProcFolder;
use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_until, wait_within};

use crate::exchange::{ExchangeHosts, FILES_PER_HOST};
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements;
use crate::tools::slots::MEDIUM;
use crate::tools::test_size::{number_from, short_or_full};

/// The time for measuring idle hosts.
const IDLE_TIME: Duration = Duration::from_secs(2);
/// The number of measured changes.
const CHANGES: u32 = 10;

/// The resources that all hosts have used together.
#[derive(Debug, Clone, Copy)]
struct HostResourceUse {
    packets: u64,
    bytes: u64,
    cpu: Duration,
}

impl std::ops::Sub for HostResourceUse {
    type Output = Self;

    fn sub(self, before: Self) -> Self {
        let (packets, bytes) = (self.packets - before.packets, self.bytes - before.bytes);
        Self { packets, bytes, cpu: self.cpu.saturating_sub(before.cpu) }
    }
}

/// The CPU time of a process, from the scheduler's statistics.
pub(crate) fn cpu(pid: u32) -> Duration {
    let tasks = fs::read_dir(Path::new("/proc").join(pid.to_string()).join("task")).unwrap();
    let of = |task: &Path| {
        let stat = fs::read_to_string(task.join("schedstat")).unwrap_or_default();
        stat.split(' ').next().and_then(|ns| ns.parse().ok()).unwrap_or(0)
    };
    Duration::from_nanos(tasks.flatten().map(|task| of(&task.path())).sum())
}

/// The private memory of a process, in KiB.
pub(crate) fn private_kib(pid: u32) -> u64 {
    ProcFolder::new(pid).resources().private_kib
}

struct ManyHosts {
    exchange: ExchangeHosts,
    hosts: usize,
}

impl ManyHosts {
    fn pids(&self) -> Vec<u32> {
        self.exchange.field.peers.0.values().map(HostProcess::pid).collect()
    }

    fn used(&self) -> HostResourceUse {
        let (packets, bytes) = self.exchange.field.network().traffic();
        HostResourceUse { packets, bytes, cpu: self.pids().into_iter().map(cpu).sum() }
    }

    fn files(&self) -> usize {
        let count = |host: usize| fs::read_dir(self.exchange.directory(host)).unwrap().count();
        (1..=self.hosts).map(count).sum()
    }

    fn changes(&self) -> u64 {
        (1..=self.hosts).map(|host| self.exchange.status_number(host, "/changes")).sum()
    }

    /// Changes an export of one host, and returns the time until all hosts have it.
    fn change(&mut self, host: usize, content: &str) -> Duration {
        let wanted = [(format!("p{host}-1"), content.to_owned())];
        let copies: Vec<_> = (1..=self.hosts).map(|host| self.exchange.directory(host).join(&wanted[0].0)).collect();
        self.exchange.export(host, 1, content);
        let there = || copies.iter().all(|copy| fs::read_to_string(copy).is_ok_and(|is| is == wanted[0].1));
        wait_within(WAIT_MAX, there)
            .unwrap_or_else(|| panic!("some hosts do not have it\n{}", self.exchange.field.peers.describe()))
    }
}

/// A mesh with this many hosts. All others start right after the founder.
fn start_many_hosts(hosts: usize) -> ManyHosts {
    let mut crowd = ManyHosts { exchange: ExchangeHosts::new(hosts), hosts };
    let start = Instant::now();
    for host in 1..=hosts {
        crowd.exchange.start(host, &[]);
    }
    let started = start.elapsed();
    let all = hosts * (FILES_PER_HOST + hosts * FILES_PER_HOST);
    let there = wait_within(WAIT_MAX, || crowd.files() >= all);
    assert!(there.is_some(), "{} files of {all}\n{}", crowd.files(), crowd.exchange.field.peers.describe());
    requirements::print_result(&format!(
        "{hosts} hosts, each exports {FILES_PER_HOST} and collects all: {all} files {:.2} s after the first start, of which {:.2} s \
         were starting processes; {:.2} s of CPU in all, {} MiB the largest",
        start.elapsed().as_secs_f64(),
        started.as_secs_f64(),
        crowd.used().cpu.as_secs_f64(),
        crowd.pids().into_iter().map(private_kib).max().unwrap_or_default() >> 10,
    ));
    crowd
}

#[test]
fn a_changed_export_runs_one_resource_on_each_host() {
    needs!(MEDIUM, NETWORK_NEEDS);
    let hosts = number_from("MGMT_HOSTS").unwrap_or(short_or_full(7, 12));
    let mut crowd = start_many_hosts(hosts);
    let masters = hosts.min(5);
    let took = crowd.exchange.field.peers.wait_until_formed(masters, hosts - masters);
    requirements::print_result(&format!("and {masters} masters {:.1} s later", took.as_secs_f64()));
    // The use of idle hosts is subtracted from that during changes.
    let (before, start) = (crowd.used(), Instant::now());
    delay_for(IDLE_TIME);
    let (idle, time) = (crowd.used() - before, start.elapsed().as_secs_f64());
    requirements::print_result(&format!(
        "idle, all together: {:.0} packets and {:.0} KiB a second, {:.1} % of a core",
        idle.packets as f64 / time,
        idle.bytes as f64 / time / 1024.0,
        idle.cpu.as_secs_f64() / time * 100.0
    ));
    let (changes, before, start) = (crowd.changes(), crowd.used(), Instant::now());
    let times: Vec<Duration> =
        (0..CHANGES).map(|number| crowd.change(1 + number as usize % hosts, &format!("change {number}\n"))).collect();
    let (used, took) = (crowd.used() - before, start.elapsed().as_secs_f64());
    let per = |all: f64, idle: f64| ((all - idle * took / time) / f64::from(CHANGES)).max(0.0);
    requirements::print_result(&format!(
        "a change, beyond what idling takes: {:.0} packets, {:.1} KiB, {:.1} ms of CPU, all hosts together; everywhere \
         after {} (an edit is read 50 ms late)",
        per(used.packets as f64, idle.packets as f64),
        per(used.bytes as f64, idle.bytes as f64) / 1024.0,
        per(used.cpu.as_secs_f64(), idle.cpu.as_secs_f64()) * 1e3,
        crate::tools::test_mesh::format_times(&times)
    ));
    let wanted = changes + u64::from(CHANGES) * hosts as u64;
    wait_until("all changes are counted", || crowd.changes() >= wanted);
    assert_eq!(crowd.changes(), wanted, "a change must run one resource on each host");
    for host in 1..=hosts {
        assert_eq!(crowd.exchange.status_number(host, "/failures"), 0);
    }
}
