//! The plan that a seed gives: the number of hosts, which faults happen and how often, the speed of disks and network,
//! and the operations of clients. In half of the seeds more than half of the fault kinds are off, because a fault that
//! is always on can hide bugs that show only without it (swarm testing).

use std::time::Duration;

use mgmt_testkit::random::{Random, scramble};

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FaultKind {
    /// A process dies at any await and starts again. Mostly the machine fails too, and unsynced writes are lost.
    Crash,
    /// The same for all processes at once.
    CrashAll,
    /// A process is suspended and continues later, as after SIGSTOP.
    Pause,
    /// A partition into two groups.
    Partition,
    /// One host can send but not receive, or the reverse.
    OneWay,
    /// The leader is isolated.
    LeaderIsolated,
    /// A partition into two groups, and one host that reaches both.
    Bridge,
    /// Messages are lost.
    Loss,
    /// Messages overtake each other, travel a long distance, or have little bandwidth.
    Delay,
    /// Messages arrive twice.
    Duplicates,
    /// Syncs are slow.
    SlowSync,
    /// A sync fails, and its writes are lost.
    FailedSync,
    /// The disks of any number of hosts are full for a while, and their snapshots are due.
    DiskFull,
    /// A bit of the log is flipped before a restart.
    BitFlip,
    /// The log is lost before a restart, but not the identity.
    LostLog,
    /// The whole disk is lost before a restart.
    LostDisk,
    /// An old image of the disk is restored.
    RestoredDisk,
    /// A new host joins.
    Join,
    /// A host leaves for good.
    Leave,
    /// The ideal number of masters is changed.
    Resize,
    /// Some masters are down when the ideal number of masters is lowered or a host has to leave.
    MastersDown,
    /// The leader is asked to hand over.
    Transfer,
    /// A host takes a snapshot and purges its log.
    Purge,
}

impl FaultKind {
    /// All kinds.
    pub(crate) const ALL: [Self; 23] = [
        Self::Crash,
        Self::CrashAll,
        Self::Pause,
        Self::Partition,
        Self::OneWay,
        Self::LeaderIsolated,
        Self::Bridge,
        Self::Loss,
        Self::Delay,
        Self::Duplicates,
        Self::SlowSync,
        Self::FailedSync,
        Self::DiskFull,
        Self::BitFlip,
        Self::LostLog,
        Self::LostDisk,
        Self::RestoredDisk,
        Self::Join,
        Self::Leave,
        Self::Resize,
        Self::MastersDown,
        Self::Transfer,
        Self::Purge,
    ];

    /// How often a fault is chosen compared with others. Destructive ones are rare, because little would be left.
    const fn weight(self) -> usize {
        match self {
            Self::Crash => 8,
            Self::CrashAll | Self::FailedSync | Self::LostLog | Self::Transfer | Self::Purge => 3,
            Self::DiskFull
            | Self::BitFlip
            | Self::LostDisk
            | Self::RestoredDisk
            | Self::Join
            | Self::Leave
            | Self::Resize => 2,
            _ => 4,
        }
    }
}

/// The weights of the clients' operations.
#[derive(Debug, Clone)]
pub(crate) struct OperationWeights {
    pub(crate) put: usize,
    pub(crate) swap: usize,
    pub(crate) delete: usize,
    pub(crate) transaction: usize,
    pub(crate) lease: usize,
    pub(crate) lock: usize,
    pub(crate) publish: usize,
    pub(crate) read: usize,
    pub(crate) read_local: usize,
}

/// Everything that a seed decides at the start. Later choices are made during the run.
#[derive(Debug, Clone)]
pub(crate) struct SimulationPlan {
    /// The seed of the command line, scrambled.
    pub(crate) seed: u64,
    /// Hosts at the start.
    pub(crate) hosts: usize,
    /// The ideal number of masters.
    pub(crate) ideal: usize,
    /// Clients that write and read.
    pub(crate) clients: usize,
    /// Clients that watch keys.
    pub(crate) watchers: usize,
    /// The number of keys that clients use only in operations on a single key.
    pub(crate) keys: usize,
    /// The weights of the clients' operations.
    pub(crate) mix: OperationWeights,
    /// Fault kinds, each repeated according to its weight.
    pub(crate) faults: Vec<FaultKind>,
    /// The number of faults.
    pub(crate) fault_count: usize,
    /// The longest time between two faults.
    pub(crate) fault_gap_max: Duration,
    /// The longest duration of a fault.
    pub(crate) fault_length_max: Duration,
    /// The shortest delay of a message. The longest is twice as much.
    pub(crate) hop: Duration,
    /// The longest duration of a sync.
    pub(crate) sync_max: Duration,
    /// Entries between snapshots.
    pub(crate) snapshot_entries: u64,
    /// Entries that remain in the log after a snapshot.
    pub(crate) kept_entries: u64,
    /// The longest pause between two operations of a client, and the number of operations after which it slows down.
    pub(crate) pause_max: Duration,
    pub(crate) fast_operations: usize,
    /// The longest value, in bytes.
    pub(crate) value_bytes_max: usize,
    /// Events that the store keeps for watches.
    pub(crate) history_events: usize,
    /// The longest time between two edits of a host's exports. `None`: hosts have no agent and export nothing.
    pub(crate) edit_pause_max: Option<Duration>,
    /// Only this many hosts may lead, and those that the group does not need are attached. `None`: all are in the group.
    pub(crate) eligible: Option<usize>,
}

impl SimulationPlan {
    /// Whether clients raise the feature level, and then send transactions on ranges.
    pub(crate) const fn has_ranges(&self) -> bool {
        self.seed % 8 == 6
    }

    /// The plan of a seed.
    pub(crate) fn from_seed(seed: u64) -> Self {
        let seed = scramble(seed);
        let mut random = Random::at(seed);
        let hosts = random.pick(&[1, 3, 3, 3, 4, 5, 5, 6, 7]);
        let few = random.chance(50);
        let on = |random: &mut Random, _: &FaultKind| !few || random.chance(40);
        let mut faults: Vec<FaultKind> = FaultKind::ALL.into_iter().filter(|fault| on(&mut random, fault)).collect();
        if faults.is_empty() {
            faults.push(FaultKind::Crash);
        }
        let faults = faults.into_iter().flat_map(|fault| vec![fault; fault.weight()]).collect();
        let mut weight = |on: usize, most: u64| {
            let drawn = usize::try_from(random.range(1..most)).expect("small");
            if random.chance(on) { drawn } else { 0 }
        };
        let mix = OperationWeights {
            put: 1 + weight(100, 8),
            swap: weight(80, 5),
            delete: weight(80, 3),
            transaction: weight(70, 4),
            lease: weight(60, 3),
            lock: weight(50, 3),
            publish: weight(50, 3),
            read: 1 + weight(100, 6),
            read_local: weight(70, 3),
        };
        Self {
            seed,
            hosts,
            ideal: random.pick(&[1, 3, 3, 5, 5, 7]),
            clients: 1 + random.below(5),
            watchers: random.below(5),
            keys: 1 + random.below(10),
            mix,
            faults,
            fault_count: 20 + random.below(10),
            fault_gap_max: random.millis(300, 3_000),
            fault_length_max: random.millis(200, 6_000),
            hop: Duration::from_micros(random.pick(&[50, 200, 1_000, 5_000, 15_000])),
            sync_max: Duration::from_micros(random.pick(&[100, 1_000, 5_000, 20_000])),
            snapshot_entries: random.pick(&[20, 60, 200, 5_000]),
            kept_entries: random.pick(&[0, 5, 50, 1_000]),
            pause_max: Duration::from_millis(random.pick(&[4, 40, 150, 400, 1_000])),
            fast_operations: 150 + random.below(300),
            value_bytes_max: random.pick(&[8, 64, 600, 6_000]),
            history_events: random.pick(&[16, 100, 65_536]),
            edit_pause_max: None,
            eligible: None,
        }
    }

    /// The plan of a seed with a group of three and attached hosts. In every fourth one, hosts have agents.
    pub(crate) fn with_attached_hosts(seed: u64) -> Self {
        let mut random = Random::at(scramble(seed) ^ 0xfeed);
        let mut plan = if scramble(seed) % 4 == 3 { Self::with_agents(seed) } else { Self::from_seed(seed) };
        let hosts = 5 + random.below(5);
        let eligible = random.pick(&[3, 3, 4, hosts]);
        // The number of masters decides which hosts enter and leave the group.
        plan.faults.extend(vec![FaultKind::Resize; eligible - 3]);
        Self { hosts, ideal: 3, eligible: Some(eligible), ..plan }
    }

    /// The plan of a seed in which hosts have agents and exports. Other activity is reduced, so that it stays fast.
    pub(crate) fn with_agents(seed: u64) -> Self {
        let mut random = Random::at(scramble(seed) ^ 0x0a11);
        let plan = Self::from_seed(seed);
        Self {
            clients: random.below(3),
            watchers: 0,
            fast_operations: 60,
            pause_max: Duration::from_millis(random.pick(&[150, 500, 1_000])),
            value_bytes_max: 64,
            fault_count: 10 + random.below(8),
            edit_pause_max: Some(Duration::from_millis(random.pick(&[60, 300, 1_000, 3_000]))),
            ..plan
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_seed_always_gives_the_same_plan() {
        for seed in 0..50 {
            assert_eq!(
                format!("{:?}", SimulationPlan::from_seed(seed)),
                format!("{:?}", SimulationPlan::from_seed(seed))
            );
        }
    }

    #[test]
    fn seeds_differ_and_cover_every_kind_of_fault() {
        let plans: Vec<_> = (0..200).map(SimulationPlan::from_seed).collect();
        let kinds: BTreeSet<_> = plans.iter().flat_map(|plan| plan.faults.iter().copied()).collect();
        assert_eq!(kinds.len(), FaultKind::ALL.len());
        let hosts: BTreeSet<_> = plans.iter().map(|plan| plan.hosts).collect();
        assert!(hosts.contains(&1) && hosts.contains(&7));
        let few = plans.iter().filter(|plan| BTreeSet::from_iter(&plan.faults).len() < 15).count();
        assert!((50..150).contains(&few), "{few} of 200 leave most kinds off");
        assert!(plans.iter().all(|plan| plan.fault_count >= 20));
    }
}
