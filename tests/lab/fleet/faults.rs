//! Feeders that fail, roles that change, and outages of the whole fleet. Delays are printed; the simulation limits them.

use std::io::Read as _;
use std::process::Stdio;
use std::time::{Duration, Instant};

use mgmt_testkit::wait::delay_for;
use rustix::process::Signal;

use crate::fleet::hosts::{ADMINS, Fleet, RunningCommand, full_size};
use crate::fleet::watchers::FleetWatchers;
use crate::tools::directory::LabDirectory;
use crate::tools::disk::{FileSystemKind, LabDisk};
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::{EXT4_NEEDS, print_result};
use crate::tools::slots::HEAVY;
use crate::tools::test_size::short_or_full;

/// A fleet with watches and locks, none of which may notice a fault.
struct BusyFleet {
    locks: Vec<(usize, RunningCommand)>,
    watchers: FleetWatchers,
    fleet: Fleet,
}

impl BusyFleet {
    /// Holds a lock until the end of the test.
    fn lock(&mut self, host: usize) {
        let (name, ttl) =
            (format!("lock{}", self.locks.len()), if full_size().is_some() { "5" } else { short_or_full("30", "10") });
        let mut lock = self.fleet.spawn(
            host,
            [&["lock"], &["--ttl", ttl, &name, "--", "sh", "-c", "echo; exec cat"]],
            Stdio::piped(),
        );
        lock.0.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        self.locks.push((host, lock));
    }

    /// A feeder, if possible a master, one of whose hosts holds a lock from now on.
    fn next_victim(&mut self) -> usize {
        let (fleet, masters) = (&self.fleet, self.fleet.status(1)["mesh"]["masters"].to_string());
        let feeders = fleet
            .agents()
            .filter_map(|host| Some((host, fleet.named_by(host, "/feed/from").filter(|feeder| *feeder != 1)?)));
        let (host, feeder) = feeders.max_by_key(|(_, feeder)| masters.contains(&format!("p{feeder}"))).unwrap();
        self.lock(host);
        feeder
    }

    /// Writes until something is over, and checks that all writes have arrived and all locks are held.
    #[track_caller]
    fn write_until(&mut self, what: &str, mut is_over: impl FnMut(&Fleet, Duration) -> bool) {
        let start = Instant::now();
        self.fleet.wait_for_each([1], what, |_| {
            self.watchers.write();
            delay_for(Duration::from_millis(250));
            is_over(&self.fleet, start.elapsed())
        });
        print_result(&format!(
            "{what}: the longest delay of a write at any agent was {:.2?}",
            self.watchers.longest_delay()
        ));
        for (host, lock) in &mut self.locks {
            assert_eq!(
                lock.0.try_wait().unwrap(),
                None,
                "{what}: p{host} has lost its lock\n{}",
                self.fleet.host(*host).log_tail()
            );
        }
    }

    fn fail_feeders(&mut self) {
        let lasts = |seconds| move |_: &Fleet, time: Duration| time.as_secs() >= seconds;
        let victim = self.next_victim();
        self.fleet.host_mut(victim).kill();
        self.write_until("a feeder killed", lasts(4));
        self.fleet.host_mut(victim).restart();
        for (what, last) in
            [("a feeder cut off from all", self.fleet.hosts), ("a feeder cut off from the masters", ADMINS)]
        {
            self.fleet.wait_until_up(3);
            let victim = self.next_victim();
            self.fleet.mesh.network().partition(&[&[victim], &Vec::from_iter(1..=last)]);
            self.write_until(what, lasts(4));
            self.fleet.mesh.network().heal();
        }
        self.fleet.wait_until_up(3);
        let victim = self.next_victim();
        self.fleet.host(victim).signal(Signal::STOP);
        self.write_until("a feeder paused", lasts(if full_size().is_some() { 60 } else { 10 }));
        self.fleet.host(victim).signal(Signal::CONT);
        self.fleet.wait_until_up(3);
    }

    /// Admins with locks leave the group, come back as masters, and become spares.
    fn change_roles(&mut self) {
        (2..=ADMINS).for_each(|host| self.lock(host));

        for (size, attached) in [(1, 3), (5, 0), (3, 0)] {
            let attached_admins = |fleet: &Fleet| {
                Vec::from_iter((1..=ADMINS).filter(|host| fleet.status(*host)["mesh"]["feed"].is_object()))
            };
            // An attached admin has its rights too.
            self.fleet.run(attached_admins(&self.fleet).pop().unwrap_or(1), &["cluster", "size", &size.to_string()]);
            self.write_until(&format!("a change to {size} masters"), |fleet, _| {
                fleet.status(1)["mesh"]["masters"].as_array().unwrap().len() == size
                    && attached_admins(fleet).len() == attached
            });
        }

        self.locks.retain(|(host, _)| *host > ADMINS);
    }
}

/// The resources that each agent has changed, and the snapshots that it has fetched.
fn work_done(fleet: &Fleet) -> Vec<[u64; 2]> {
    fleet
        .agents()
        .map(|host| fleet.status(host))
        .map(|status| [&status["changes"], &status["mesh"]["feed"]["snapshots"]].map(|count| count.as_u64().unwrap()))
        .collect()
}

/// The side with most masters continues. The other side keeps its files, says that it has no quorum, and catches up.
fn split_in_halves(fleet: &Fleet) {
    let minority = (2..=ADMINS).find(|host| fleet.status(*host)["mesh"]["role"] == "master").unwrap();
    let (lost, kept): (Vec<_>, Vec<_>) =
        fleet.all().partition(|host| *host == minority || (*host > ADMINS && host % 2 == 0));
    fleet.mesh.network().partition(&[&lost, &kept]);
    let took = fleet.change_all(kept, "during the split");
    fleet.wait_for_each(lost.clone(), "it has no quorum", |host| fleet.status(host)["mesh"]["quorum"] == false);
    let agent = lost[1];
    fleet.wait_for_each([agent], "its side answers", |host| {
        fleet.count(host, ("status", "peers"), |row| row["answered"] == true) == lost.len()
    });
    assert_eq!(std::fs::read_to_string(fleet.directory(agent).join("all")).unwrap(), "first");
    fleet.write_graph(agent, "from the lost side");
    fleet.mesh.network().heal();
    let healed = fleet.change_all(lost, "during the split");
    let copy = fleet.directory(1).join(format!("role0-{agent}"));
    fleet.wait_for_each([1], "the export of the lost side arrives", |_| {
        std::fs::read_to_string(&copy).unwrap() == "from the lost side"
    });
    print_result(&format!(
        "a split: a change reaches the side with the quorum in {took:.1?}, and the other {healed:.1?} after its end"
    ));
}

fn restart(fleet: &mut Fleet, disk: &mut LabDisk) {
    (1..=ADMINS).for_each(|host| fleet.host_mut(host).kill());
    (1..=ADMINS).for_each(|host| fleet.host_mut(host).restart());
    print_result(&format!(
        "all masters restarted: all have a change after {:.1?}",
        fleet.change_all(fleet.all(), "after the restart")
    ));
    disk.cut_power();
    fleet.all().for_each(|host| fleet.host_mut(host).kill());
    disk.restore_power();
    let start = Instant::now();
    fleet.all().rev().for_each(|host| fleet.host_mut(host).restart());
    fleet.change_all(fleet.all(), "after the power cut");
    print_result(&format!("all started at once after a power cut: all have a change after {:.1?}", start.elapsed()));
    fleet.grow(0);
    fleet.wait_until_up(3);
}

#[test]
fn hosts_move_without_notice_and_return_after_outages() {
    needs!(HEAVY.long(), NETWORK_NEEDS, EXT4_NEEDS);
    let (agents, scratch) = (full_size().unwrap_or(short_or_full(10, 20)), LabDirectory::new());
    let mut disk = LabDisk::with_size(&scratch, FileSystemKind::Ext4, 1024);
    let mut fleet = Fleet::new(agents, Some(disk.path()));
    fleet.grow(agents);
    fleet.wait_until_up(3);
    let mut busy = BusyFleet { locks: Vec::new(), watchers: FleetWatchers::start(&fleet, fleet.agents()), fleet };
    let before = work_done(&busy.fleet);
    busy.fail_feeders();
    busy.change_roles();
    assert_eq!(work_done(&busy.fleet), before, "no resource runs again");
    busy.locks.clear();
    split_in_halves(&busy.fleet);
    restart(&mut busy.fleet, &mut disk);
    busy.watchers = FleetWatchers::start(&busy.fleet, busy.fleet.agents());
    let (victim, before) = (busy.next_victim(), work_done(&busy.fleet));
    let _leaving = busy.fleet.spawn(victim, [&["cluster", "leave"], &[]], Stdio::null());
    busy.write_until("a feeder drained", |fleet, _| fleet.status(victim)["mesh"]["stage"] == "left");
    assert_eq!(work_done(&busy.fleet), before, "no resource runs again");
}
