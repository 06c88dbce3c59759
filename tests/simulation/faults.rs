//! Injects faults and ends them again. Faults that destroy logs stay within what the group must survive: a minority of
//! every set of voters that may count.

use std::collections::BTreeSet;
use std::time::Duration;

use mgmt_consensus::disk::{Disk as _, DiskFile as _};
use mgmt_consensus::identity::{self, IdentityFile, RaftId};
use mgmt_consensus::log_store::inspect::{self, JournalSummary};
use mgmt_consensus::mutant;
use mgmt_consensus::testing::SimRuntime;
use mgmt_consensus::transport::memory::PathProperties;
use mgmt_consensus::wire::RaftRole;
use mgmt_testkit::random::Random;
use openraft::AsyncRuntime as _;

use crate::checks::history::Nanos;
use crate::host::SimHost;
use crate::plan::FaultKind;
use crate::platform::Disk;
use crate::run::SimulationRun;

/// The shortest time between two faults that destroy a log. The group needs it to replace the host.
const DESTROY_DELAY: Nanos = 10_000_000_000;
/// A sync that is set to fail must do so within this time.
const FAILING_SYNC_TIME: Nanos = 2_000_000_000;
/// More syncs than any run has.
const NO_SYNC: u64 = 1 << 40;
/// After this many faults in a row that were not possible, the next one is a crash.
const MISSES_MAX: usize = 5;
/// The size of a disk, in bytes.
pub(crate) const CAPACITY: u64 = 64 << 20;

/// A later step of a fault, mostly its end.
#[derive(Debug)]
enum ScheduledStep {
    Start(usize),
    Resume(usize),
    Cuts(Vec<(usize, usize)>),
    Path(PathFault),
    Sync(usize),
    Capacity(usize),
    /// Cancels a failing sync that has not happened yet.
    Disarm(usize),
    /// Not an end: a host is asked to leave.
    Leave,
    /// Not an end: the ideal number of masters changes.
    SetIdeal(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PathFault {
    Loss(u32),
    Delay(Duration),
    Distance(Duration),
    BytesPerMs(u64),
    Duplicates(u32),
}

/// Injects the faults of a plan.
pub(crate) struct FaultInjector {
    stage: SimulationRun,
    random: Random,
    undos: Vec<(Nanos, ScheduledStep)>,
    /// Ids whose logs were destroyed.
    destroyed: BTreeSet<RaftId>,
    destroyed_last: Option<Nanos>,
}

impl FaultInjector {
    pub(crate) fn new(stage: SimulationRun, random: Random) -> Self {
        Self { stage, random, undos: Vec::new(), destroyed: BTreeSet::new(), destroyed_last: None }
    }

    /// Injects all faults of the plan. Each starts after the one before it, but they overlap.
    pub(crate) async fn run(&mut self) {
        let plan = self.stage.plan().clone();
        let (mut done, mut missed) = (0, 0);
        while done < plan.fault_count && !self.stage.is_broken() {
            let gap = self.random.millis(10, plan.fault_gap_max.as_millis() as u64);
            self.wait(gap).await;
            // A fault may be impossible now, or always with this plan. A crash is always possible.
            let fault = if missed < MISSES_MAX { self.random.pick(&plan.faults) } else { FaultKind::Crash };
            if self.inject(fault) {
                (done, missed) = (done + 1, 0);
                self.stage.book().fault(fault);
            } else {
                missed += 1;
            }
        }
    }

    /// Ends all faults.
    pub(crate) fn end_all(&mut self) {
        self.stage.book().trace().line(None, "all faults end");
        self.undos.retain(|(_, undo)| !matches!(undo, ScheduledStep::Leave | ScheduledStep::SetIdeal(_)));
        self.undos.sort_by_key(|(at, _)| *at);
        while !self.undos.is_empty() {
            for (_, undo) in std::mem::take(&mut self.undos) {
                self.undo(undo);
            }
        }
        let site = self.stage.site();
        for host in self.stage.all().iter_mut().filter(|host| !host.gone) {
            host.disk.set_capacity(CAPACITY);
            host.disk.set_sync_latency(Duration::ZERO, Duration::from_millis(1));
            match &host.life {
                None => host.start(site, false),
                Some(life) => life.pause(false),
            }
        }
        self.apply_network();
    }

    /// Waits, and ends faults whose time is over.
    async fn wait(&mut self, length: Duration) {
        let until = self.stage.now() + nanos(length);
        loop {
            let next = self.undos.iter().map(|(at, _)| *at).min().unwrap_or(Nanos::MAX).min(until);
            let now = self.stage.now();
            if next > now {
                SimRuntime::sleep(Duration::from_nanos(next - now)).await;
            }
            let now = self.stage.now();
            while let Some(at) = self.undos.iter().position(|(at, _)| *at <= now) {
                let (_, undo) = self.undos.remove(at);
                self.undo(undo);
            }
            if now >= until || self.stage.is_broken() {
                return;
            }
        }
    }

    fn schedule(&mut self, undo: ScheduledStep) {
        let most = self.stage.plan().fault_length_max.as_millis() as u64;
        let at = self.stage.now() + nanos(self.random.millis(50, most.max(51)));
        self.undos.push((at, undo));
    }

    fn undo(&mut self, undo: ScheduledStep) {
        let stage = self.stage.clone();
        match undo {
            ScheduledStep::Start(host) => {
                let host = &mut stage.all()[host];
                if host.life.is_none() && !host.gone {
                    host.start(stage.site(), false);
                }
            }
            ScheduledStep::Resume(host) => {
                stage.book().trace().line(Some(host), "goes on");
                if let Some(life) = &stage.all()[host].life {
                    life.pause(false);
                }
            }
            ScheduledStep::Cuts(_) | ScheduledStep::Path(_) => self.apply_network(),
            ScheduledStep::Sync(host) => {
                let most = stage.plan().sync_max;
                stage.all()[host].disk.set_sync_latency(most / 10, most);
            }
            ScheduledStep::Capacity(host) => stage.all()[host].disk.set_capacity(CAPACITY),
            ScheduledStep::Disarm(host) => {
                stage.all()[host].disk.fail_sync(NO_SYNC);
                // The sync may have failed without any notice yet, because a spare segment is checked only when used.
                self.kill(host, true);
                self.schedule(ScheduledStep::Start(host));
            }
            ScheduledStep::Leave => drop(self.leave()),
            ScheduledStep::SetIdeal(ideal) if self.is_settled() => self.set_ideal(ideal),
            ScheduledStep::SetIdeal(_) => {}
        }
    }

    /// Sets up the network according to all current faults.
    fn apply_network(&self) {
        let (site, plan) = (self.stage.site(), self.stage.plan());
        let hop = plan.hop;
        let mut path = PathProperties { delay: hop, jitter: hop, ..PathProperties::default() };
        let mut cuts = Vec::new();
        for (_, undo) in &self.undos {
            match undo {
                ScheduledStep::Cuts(more) => cuts.extend(more.iter().copied()),
                ScheduledStep::Path(PathFault::Loss(loss)) => path.lost_per_million = *loss,
                ScheduledStep::Path(PathFault::Delay(delay)) => path.jitter = *delay,
                ScheduledStep::Path(PathFault::Distance(delay)) => path.delay = *delay,
                ScheduledStep::Path(PathFault::BytesPerMs(rate)) => path.bytes_per_ms = Some(*rate),
                ScheduledStep::Path(PathFault::Duplicates(doubled)) => path.duplicated_per_million = *doubled,
                _ => {}
            }
        }
        let peers = site.names().peers.clone();
        site.network.clear_faults();
        site.network.set_paths(path);
        for (from, to) in &cuts {
            site.network.cut(peers[from], peers[to]);
        }
        site.cuts().set(self.stage.now(), &cuts);
    }

    /// Injects a fault. Returns whether it was possible.
    fn inject(&mut self, fault: FaultKind) -> bool {
        match fault {
            FaultKind::Crash | FaultKind::CrashAll => self.crash(fault == FaultKind::CrashAll),
            FaultKind::Pause => self.pause(),
            FaultKind::Partition | FaultKind::OneWay | FaultKind::LeaderIsolated | FaultKind::Bridge => self.cut(fault),
            FaultKind::Loss | FaultKind::Delay | FaultKind::Duplicates => self.paths(fault),
            FaultKind::SlowSync => self.slow(),
            FaultKind::FailedSync => self.fail_sync(),
            FaultKind::DiskFull => self.fill_disks(),
            FaultKind::BitFlip | FaultKind::LostLog | FaultKind::LostDisk => self.destroy(fault),
            FaultKind::RestoredDisk => self.old_disk(),
            FaultKind::Join => self.join(),
            FaultKind::Leave => self.leave(),
            FaultKind::Resize => self.resize(),
            FaultKind::MastersDown => self.stop_masters(),
            FaultKind::Transfer => self.transfer(),
            FaultKind::Purge => self.purge(),
        }
    }

    fn say(&self, host: Option<usize>, what: impl std::fmt::Display) {
        self.stage.book().trace().line(host, format_args!("! {what}"));
    }

    fn pick(&mut self, wanted: impl Fn(&SimHost) -> bool) -> Option<usize> {
        let hosts: Vec<_> =
            self.stage.all().iter().filter(|host| !host.gone && wanted(host)).map(|host| host.number).collect();
        if hosts.is_empty() { None } else { Some(self.random.pick(&hosts)) }
    }

    fn crash(&mut self, all: bool) -> bool {
        let running: Vec<usize> =
            self.stage.all().iter().filter(|host| host.life.is_some()).map(|host| host.number).collect();
        if running.is_empty() {
            return false;
        }
        let struck = if all { running } else { vec![self.random.pick(&running)] };
        // After the death of a process, the system still has its unsynced writes. After a power failure they are lost.
        let power = self.random.chance(70);
        for host in struck {
            self.kill(host, power);
            self.schedule(ScheduledStep::Start(host));
        }
        true
    }

    fn kill(&mut self, host: usize, power: bool) {
        let stage = self.stage.clone();
        stage.all()[host].kill(stage.site(), power);
    }

    fn pause(&mut self) -> bool {
        let Some(host) = self.pick(SimHost::is_running) else { return false };
        self.say(Some(host), "is suspended");
        if let Some(life) = &self.stage.all()[host].life {
            life.pause(true);
        }
        self.schedule(ScheduledStep::Resume(host));
        true
    }

    fn cut(&mut self, fault: FaultKind) -> bool {
        let hosts: Vec<usize> = self.stage.all().iter().filter(|host| !host.gone).map(|host| host.number).collect();
        if hosts.len() < 2 {
            return false;
        }
        let leader = self.leader();
        let one = self.random.pick(&hosts);
        let sides: Vec<bool> = hosts.iter().map(|_| self.random.chance(50)).collect();
        let hears = self.random.chance(50);
        let mut cuts = Vec::new();
        for (at, from) in hosts.iter().enumerate() {
            for (to_at, to) in hosts.iter().enumerate().filter(|(_, to)| *to != from) {
                let severed = match fault {
                    FaultKind::Partition => sides[at] != sides[to_at],
                    FaultKind::OneWay if hears => *from == one,
                    FaultKind::OneWay => *to == one,
                    FaultKind::LeaderIsolated => {
                        let alone = leader.unwrap_or(one);
                        *from == alone || *to == alone
                    }
                    _ => sides[at] != sides[to_at] && *from != one && *to != one,
                };
                if severed {
                    cuts.push((*from, *to));
                }
            }
        }
        if cuts.is_empty() {
            return false;
        }
        self.say(None, format_args!("{fault:?}: {cuts:?}"));
        self.schedule(ScheduledStep::Cuts(cuts));
        self.apply_network();
        true
    }

    fn paths(&mut self, fault: FaultKind) -> bool {
        let fault = match fault {
            FaultKind::Loss => PathFault::Loss(self.random.range(10_000..300_000) as u32),
            FaultKind::Delay => match self.random.below(3) {
                0 => PathFault::Delay(self.random.millis(5, 200)),
                1 => PathFault::Distance(self.random.millis(20, 200)),
                _ => PathFault::BytesPerMs(self.random.range(24..250)),
            },
            _ => PathFault::Duplicates(self.random.range(10_000..300_000) as u32),
        };
        self.say(None, format_args!("{fault:?}"));
        self.schedule(ScheduledStep::Path(fault));
        self.apply_network();
        true
    }

    fn slow(&mut self) -> bool {
        let Some(host) = self.pick(|_| true) else { return false };
        let latency = self.random.pick(&[30, 100, 400, 1_500]);
        self.say(Some(host), format_args!("syncs take up to {latency} ms"));
        let disk = self.stage.all()[host].disk.clone();
        disk.set_sync_latency(Duration::from_millis(latency / 2), Duration::from_millis(latency));
        self.schedule(ScheduledStep::Sync(host));
        true
    }

    /// Whether the log of this host may be destroyed. If so, the host is counted as destroyed.
    fn may_destroy_log(&mut self, host: usize) -> bool {
        let now = self.stage.now();
        let voters = self.stage.book().voters();
        let site = self.stage.site();
        let shrinks = !site.names().draining.is_empty() || voters.iter().any(|set| set.len() > site.ideal());
        if !self.is_settled() || shrinks {
            return false;
        }
        let id = self.stage.site().id_of(host);
        let mut destroyed = self.destroyed.clone();
        destroyed.extend(id);
        let survives = |set: &BTreeSet<RaftId>| 2 * set.intersection(&destroyed).count() < set.len();
        if voters.is_empty() || !voters.iter().all(survives) {
            return false;
        }
        self.destroyed = destroyed;
        self.destroyed_last = Some(now);
        true
    }

    /// A full disk destroys nothing, so it may strike a majority, or the only master.
    fn fill_disks(&mut self) -> bool {
        let Some(first) = self.pick(SimHost::is_running) else { return false };
        let percent = self.random.pick(&[0, 50, 100]);
        for host in 0..self.stage.hosts() {
            if host != first && !self.random.chance(percent) {
                continue;
            }
            self.say(Some(host), "disk full");
            let disk = self.stage.all()[host].disk.reopen();
            let used = disk.total_bytes().expect("it is there") - disk.free_bytes().expect("it is there");
            // With 0, another program also takes all space that the log releases.
            disk.set_capacity(self.random.pick(&[0, used]));
            self.schedule(ScheduledStep::Capacity(host));
            if let Some(asked) = self.stage.running_host(host) {
                drop(asked.life.run(async move { Some(asked.replica.group()?.snapshot().await) }));
            }
        }
        true
    }

    fn fail_sync(&mut self) -> bool {
        let Some(host) = self.pick(SimHost::is_running) else { return false };
        let disk = self.stage.all()[host].disk.clone();
        let nth = self.random.range(0..6);
        self.say(Some(host), format_args!("sync {nth} from now fails"));
        disk.fail_sync(nth);
        self.undos.push((self.stage.now() + FAILING_SYNC_TIME, ScheduledStep::Disarm(host)));
        true
    }

    fn destroy(&mut self, fault: FaultKind) -> bool {
        let Some(host) = self.pick(|_| true) else { return false };
        if !self.may_destroy_log(host) {
            return false;
        }
        self.kill(host, true);
        let disk = {
            let mut hosts = self.stage.all();
            let image = hosts[host].disk.image();
            hosts[host].image = Some((self.stage.site().id_of(host), image));
            hosts[host].disk.clone()
        };
        let whole = self.stage.site().agents.clone();
        if let Some(whole) = &whole {
            whole.disk_copied(host);
        }
        match fault {
            FaultKind::BitFlip => {
                let flipped = flip_bit(&disk);
                self.say(Some(host), format_args!("a bit flips: {flipped:?}"));
            }
            FaultKind::LostLog => {
                disk.wipe("journal");
                self.say(Some(host), "the log is lost");
            }
            _ => {
                disk.wipe("");
                if let Some(whole) = &whole {
                    whole.disk_lost(host);
                }
                self.say(Some(host), "everything is lost");
            }
        }
        self.schedule(ScheduledStep::Start(host));
        true
    }

    /// Restores the disk as it was before it was destroyed. The host has a new id since then.
    fn old_disk(&mut self) -> bool {
        let site = self.stage.site().clone();
        let other = |host: &SimHost| host.image.as_ref().is_some_and(|(id, _)| *id != site.id_of(host.number));
        let Some(host) = self.pick(other) else { return false };
        if !self.may_destroy_log(host) {
            return false;
        }
        self.kill(host, true);
        let mut hosts = self.stage.all();
        let (_, image) = hosts[host].image.take().expect("only hosts with an image were chosen");
        hosts[host].disk.restore(&image);
        drop(hosts);
        if let Some(whole) = &site.agents {
            whole.disk_restored(host);
        }
        self.say(Some(host), "an old disk is put back");
        self.schedule(ScheduledStep::Start(host));
        true
    }

    fn join(&mut self) -> bool {
        let mut hosts = self.stage.all();
        if hosts.iter().filter(|host| !host.gone).count() >= 8 {
            return false;
        }
        let number = hosts.len();
        let mut host = SimHost::new(number, &mut self.random, CAPACITY);
        let most = self.stage.plan().sync_max;
        host.disk.set_sync_latency(most / 10, most);
        host.start(self.stage.site(), false);
        hosts.push(host);
        true
    }

    fn leave(&mut self) -> bool {
        if !self.is_settled() {
            return false;
        }
        let draining = self.stage.site().names().draining.clone();
        let stay =
            |host: &&SimHost| !host.gone && !draining.contains(&host.number) && self.stage.site().may_lead(host.number);
        if self.stage.all().iter().filter(stay).count() < 2 {
            return false;
        }
        let Some(host) = self.pick(|host| !draining.contains(&host.number)) else { return false };
        self.say(Some(host), "is asked to leave");
        self.stage.site().names().draining.insert(host);
        true
    }

    /// Stops as many masters as the group can lose. Then it lowers the ideal number of masters, or asks a host to
    /// leave. The remaining masters must not be the stopped ones.
    fn stop_masters(&mut self) -> bool {
        let Some(leader) = self.leader().filter(|_| self.is_settled()) else { return false };
        let Some(asked) = self.stage.running_host(leader) else { return false };
        let voters = asked.replica.status().voters();
        let [voters] = &voters[..] else { return false };
        let mut others: Vec<usize> =
            voters.iter().filter_map(|id| self.stage.site().host_with(*id)).filter(|host| *host != leader).collect();
        for _ in 0..voters.len().saturating_sub(1) / 2 {
            if others.is_empty() {
                break;
            }
            let host = others.swap_remove(self.random.below(others.len()));
            self.kill(host, true);
            let at = self.stage.now() + nanos(self.random.millis(4_000, 7_000));
            self.undos.push((at, ScheduledStep::Start(host)));
        }
        let at = self.stage.now() + nanos(self.random.millis(1_400, 2_900));
        let fewer = self.random.chance(80);
        self.undos.push((
            at,
            if fewer { ScheduledStep::SetIdeal(voters.len().saturating_sub(2).max(1)) } else { ScheduledStep::Leave },
        ));
        true
    }

    fn resize(&mut self) -> bool {
        if !self.is_settled() {
            return false;
        }
        let ideal = self.random.pick(&[1, 3, 5, 7]);
        self.set_ideal(ideal);
        true
    }

    fn set_ideal(&self, ideal: usize) {
        self.say(None, format_args!("the ideal number of masters is {ideal} now"));
        self.stage.site().set_ideal(ideal);
    }

    /// Whether all hosts know of the last destroyed log by now. Until then the number of masters must not be lowered: a
    /// destroyed master that still counts as alive could remain, or replace the only one.
    fn is_settled(&self) -> bool {
        self.destroyed_last.is_none_or(|last| self.stage.now() >= last + DESTROY_DELAY)
    }

    /// The host that leads, according to itself.
    fn leader(&self) -> Option<usize> {
        let hosts = self.stage.all();
        let leads = |host: &&SimHost| host.replica().is_some_and(|part| part.status().role == RaftRole::Leader);
        hosts.iter().find(leads).map(|host| host.number)
    }

    fn transfer(&mut self) -> bool {
        let Some(asked) = self.leader().and_then(|host| self.stage.running_host(host)) else { return false };
        let voters: Vec<RaftId> = asked.replica.status().voters().into_iter().flatten().collect();
        let to = self.random.pick(&voters);
        self.say(None, format_args!("{to} is asked to lead"));
        drop(asked.life.run(async move { Some(asked.replica.group()?.transfer_leadership(to).await) }));
        true
    }

    fn purge(&mut self) -> bool {
        let Some(host) = self.pick(SimHost::is_running) else { return false };
        let Some(asked) = self.stage.running_host(host) else { return false };
        let Some(group) = asked.replica.group() else { return false };
        self.say(Some(host), "takes a snapshot and purges");
        drop(asked.life.run(async move {
            if group.snapshot().await.is_ok() {
                SimRuntime::sleep(Duration::from_millis(100)).await;
                let applied = asked.replica.status().applied.unwrap_or_default();
                // The result does not matter: a stopped replica purges nothing.
                let _stopped = group.purge(applied).await;
            }
        }));
        true
    }
}

/// Flips a bit of a stopped host's journal, but not in the last frame. After a power cut a damaged last frame cannot be
/// told from an incomplete one, as docs/reference/reliability.md explains.
fn flip_bit(disk: &Disk) -> Option<(String, u64, u8)> {
    // Read the journal without any deliberate defect.
    let _none = mutant::activate(None);
    let whole = contents(disk);
    for _ in 0..20 {
        let (name, offset, bit) = disk.flip_random_bit(FOLDER)?;
        if whole.is_none() || contents(disk).is_none_or(|now| Some(now) == whole) {
            return Some((name, offset, bit));
        }
        disk.flip_bit(&name, offset, bit);
    }
    None
}

const FOLDER: &str = "journal";

/// The contents of a journal, or `None` if it is rejected.
fn contents(disk: &Disk) -> Option<JournalSummary> {
    let disk = disk.reopen();
    let read = |name: &String| {
        let file = disk.open(&format!("{FOLDER}/{name}")).ok()?;
        let mut bytes = vec![0; usize::try_from(file.size().ok()?).ok()?];
        file.read_at(&mut bytes, 0).ok()?;
        Some(bytes)
    };
    let names: Vec<String> = disk.list(FOLDER).ok()?;
    let files: Vec<Vec<u8>> = names.iter().filter(|name| *name != "new").filter_map(read).collect();
    let (first, incarnation) = (files.first()?, identity::load(&disk).ok()?);
    let IdentityFile::Valid(identity) = incarnation else { return None };
    if first.is_empty() { None } else { inspect::recover(&files, identity.incarnation).ok() }
}

fn nanos(time: Duration) -> Nanos {
    Nanos::try_from(time.as_nanos()).expect("no run lasts for centuries")
}
