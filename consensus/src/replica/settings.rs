//! Timing and size settings of a Raft group. All members must use the same.

use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use crate::limits::{APPEND_ENTRIES_MAX, RAFT_MEMBERS_MAX};
use crate::mutant::{self, Mutant};

/// Timing and size settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftSettings {
    /// Interval between heartbeats of the leader, unless the group is idle.
    pub heartbeat: Duration,
    /// A follower that hears nothing stands for election after `election_max` plus a random time between `election_min`
    /// and `election_max`. This is the time that it takes to replace a leader. `election_min` is also the deadline of
    /// votes and heartbeats, so it limits the round trip between masters.
    pub election_min: Duration,
    /// See `election_min`. For this time after it last heard its leader, a follower also refuses to vote for others.
    pub election_max: Duration,
    /// How long a leader without a quorum stays silent, so that others can elect a leader, and then tries to reach them
    /// again. At least twice `election_max`.
    pub quorum_probe: Duration,
    /// The fewest entries between two snapshots …
    pub snapshot_entries: u64,
    /// … unless their commands have this many bytes. A large state needs more of both.
    pub snapshot_bytes: u64,
    /// Most members, voters and learners, that a leader admits.
    pub members_max: usize,
    /// The most entries that stay in the log before a snapshot. Those since the snapshot before are enough.
    pub entries_kept: u64,
}

impl RaftSettings {
    /// The settings of every mesh. They prefer few elections over a fast one.
    pub const LAN: Self = Self {
        heartbeat: Duration::from_millis(100),
        election_min: Duration::from_millis(350),
        election_max: Duration::from_millis(500),
        quorum_probe: Duration::from_secs(1),
        snapshot_entries: 5_000,
        snapshot_bytes: 16 << 20,
        members_max: RAFT_MEMBERS_MAX,
        entries_kept: u64::MAX,
    };

    /// Interval between heartbeats while the group is idle. A leader refuses writes `election_max` after its last
    /// answered heartbeat, so one of them may be lost.
    pub(crate) fn idle_heartbeat(&self) -> Duration {
        (self.election_max / 2).max(self.heartbeat)
    }

    /// A longer silence between a leader and a member means that a heartbeat is missing.
    pub(crate) fn late_heartbeat(&self) -> Duration {
        self.idle_heartbeat() + self.heartbeat / 2
    }

    /// Deadline for the answer to an append message. It allows for a slow disk sync.
    pub(crate) fn append_deadline(&self) -> Duration {
        self.election_max.max(self.heartbeat)
    }

    /// These settings as openraft's configuration.
    pub(crate) fn to_openraft(&self) -> Config {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let heartbeat_deadline = match mutant::is(Mutant::HeartbeatDeadlineShort) {
            true => ms(self.heartbeat),
            false => ms(self.election_min) - 1,
        };
        Config {
            cluster_name: "mgmt".to_owned(),
            // openraft uses this as the deadline of each heartbeat, and allows no more. `pacing` decides when to send one.
            heartbeat_interval: heartbeat_deadline,
            enable_tick: false,
            election_timeout_min: ms(self.election_min),
            election_timeout_max: ms(self.election_max),
            // It would silence a leader whose quorum is 200 ms away. `pacing` allows for the round trip.
            quorum_loss_probe_interval: None,
            enable_pre_vote: Some(true),
            // A restarted leader would campaign without a pre-vote, and disturb its successor. `pacing` asks the voters first.
            enable_leader_restore: Some(false),
            allow_log_reversion: None,
            // Its rules count only entries. `compaction` has ours.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            max_payload_entries: APPEND_ENTRIES_MAX,
            install_snapshot_timeout: 60_000,
            ..Config::default()
        }
    }
}
