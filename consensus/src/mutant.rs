//! Deliberate defects for mutation testing. Each one is a known bug of such programs. A test activates one at run time,
//! and the other checks must catch it. Without the feature `testing` no defect can be activated, and the compiler
//! removes this code.

/// One deliberate defect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutant {
    /// The log confirms an entry before it is synced.
    AcknowledgeBeforeSync,
    /// A vote is written but not synced.
    VoteNotSynced,
    /// A peer that lost its log continues under its old id.
    IncarnationNotChecked,
    /// A second incarnation of a host gets an id that was used before.
    IdReused,
    /// A learner is promoted to a voter although it lags.
    LaggingLearnerPromoted,
    /// A voter is removed without checking that the remaining ones have a quorum.
    QuorumCheckSkipped,
    /// A second membership change begins before the first one is done.
    TwoStepsInFlight,
    /// A resumed watch misses one event.
    WatchDropsOnReconnect,
    /// The state machine reads the clock.
    ApplyReadsClock,
    /// A retried command is applied twice.
    RetryAppliedTwice,
    /// A snapshot lacks one keyspace.
    SnapshotMissesSpace,
    /// The last record of the log is accepted although its checksum is wrong.
    TornTailAccepted,
    /// The log is truncated at damage in its middle, as if that were an incomplete last write.
    DamageCutLikeTail,
    /// The sled index is trusted where it contradicts the journal.
    SledTrusted,
    /// After a start, an empty store is taken to mean that no host exports anything.
    EmptyStoreBelieved,
    /// Exports that could not be published are not retried.
    PublicationGivenUp,
    /// Collected exports are not cached.
    CollectedForgotten,
    /// The cache of exports is taken for complete, although more exports were seen before it was written.
    StaleMemoryTrusted,
    /// A host that enters again keeps its former place in the group.
    FormerPlaceKept,
    /// A leader that no known voter names is accepted.
    UnknownLeaderAccepted,
    /// A slow member keeps the leader from purging its log.
    SlowMemberHoldsLog,
    /// Learners that come and go delay changes of the voters.
    LearnersDelayVoters,
    /// A snapshot that the receiver has installed already is sent again.
    SnapshotSentAgain,
    /// Entries that contradict a received snapshot stay in the log.
    ConflictingTailKept,
    /// A master may admit a host with any role.
    MasterGrantsAdmin,
    /// One host may use all of the store.
    SharesIgnored,
    /// A feeder that lags offers its snapshot, and the host takes it.
    OlderSnapshotTaken,
    /// A feeder sends entries that it has not applied.
    LogEndFed,
    /// An attached host leaves out an entry.
    EntrySkipped,
    /// An attached host applies an entry twice.
    EntryRepeated,
    /// An attached host applies other bytes than the log has.
    EntryAltered,
    /// A feeder takes a heartbeat of a leader for the confirmation of a quorum.
    LeaderHeardIsFresh,
    /// A member does not notice that the leader lacks entries that it has applied.
    LostEntriesIgnored,
    /// A reopened journal syncs its last frame without writing it again.
    PageCacheTrusted,
    /// A feeder compares only the index of the position of a host.
    PlaceByIndexOnly,
    /// A feeder leaves out blank entries at the end of its log.
    BlankNotFed,
    /// A read uses a round that began before it.
    ReadRoundShared,
    /// A feeder confirms a renewal without asking the leader.
    RenewedTooEarly,
    /// The holder of a lock stops its work only when its lease ends.
    LockStopsLate,
    /// A watch that has fetched some older changes continues at the state of its host.
    OlderChangesSkipped,
    /// A watch of new changes starts at a state that a crash has set back.
    WatchStartsUnconfirmed,
    /// A watch does not say that its host has lost the majority.
    CutOffIsSilent,
    /// A leader counts the time without a quorum against leases.
    LeasesEndWithoutQuorum,
    /// A collected resource keeps its contents when its export changes.
    ChangedExportIgnored,
    /// A relayed request counts as one of the feeder.
    RelayAsFeeder,
    /// An attached host avoids feeders that its own state does not have.
    AbsentIsBanned,
    /// The clients of a host end when it enters the group.
    LockLostOnPromotion,
    /// A new member of the group keeps the state that it was fed.
    ReplicaFromFedState,
    /// A feeder that does not know a host yet calls it removed.
    BehindMeansRemoved,
    /// A host that is ahead of all feeders moves from one to the next.
    HuntsWhenAhead,
    /// An agent that starts during a trial records no further changes.
    RestorePointNotReopened,
    /// A host goes back while repairs of the version still run.
    RestoredWhileRepairing,
    /// A command to go back counts only for the newest version.
    BackOnlyFromNewest,
    /// A host reports a version as good although it cannot open a secret of it.
    GoodWithoutSecret,
    /// A host that joins with a token without labels loses its own.
    LabelsEndWithIdentity,
    /// The etcd API answers a write with the revision that its host has reached afterwards.
    WriteHeaderIsLater,
    /// The etcd API answers a write before its own host has applied it.
    WriteAnsweredBeforeApply,
    /// A watch of the etcd API ends an answer in the middle of a revision, and resumes after that revision.
    RevisionSplit,
    /// A watch of the etcd API leaves out the revision at which it starts.
    StartRevisionSkipped,
    /// The etcd API reports a lease as ended when the leader does not answer.
    SilenceEndsLease,
    /// A resource is repaired outside of its window.
    WindowIgnored,
    /// A resource is checked again before its period is over.
    PeriodIgnored,
    /// A resource writes beneath a disk that is not mounted.
    MountIgnored,
    /// Commands start while the agent waits for its restart.
    RestartIgnored,
    /// A repair runs in the middle of a package upgrade.
    PackageToolIgnored,
    /// A repair undoes the work of a program of `yield_to`.
    ProgramIgnored,
    /// A repair starts what the shutdown has stopped.
    ShutdownIgnored,
    /// An edit replaces a file that another program is writing.
    OpenWriterIgnored,
    /// A purge removes any number of files.
    RemovalLimitIgnored,
    /// `cluster remove` cuts off a master that still votes.
    RemovedWhileVoting,
    /// A master leaves while it still votes.
    LeftWhileVoting,
    /// A master joins another mesh, or loses its service, while it still votes.
    StoppedWhileVoting,
    /// A token replaces a running master that still votes.
    ReplacedWhileVoting,
    /// A master reboots although another one is down.
    RebootIgnoresVotes,
    /// A new leader counts on a voter that it has never heard.
    UnheardVoterCounted,
    /// A failed snapshot stops the replica, and every fault costs a member its log.
    IntactLogSetAside,
    /// A heartbeat must be answered before the next one is due.
    HeartbeatDeadlineShort,
    /// A transfer times out although it is making progress.
    TransferTimesOut,
}

impl Mutant {
    /// The defects that random faults must reveal. Each of the others has a scripted test.
    pub const ALL: [Self; 25] = [
        Self::AcknowledgeBeforeSync,
        Self::VoteNotSynced,
        Self::IncarnationNotChecked,
        Self::IdReused,
        Self::LaggingLearnerPromoted,
        Self::TwoStepsInFlight,
        Self::WatchDropsOnReconnect,
        Self::ApplyReadsClock,
        Self::RetryAppliedTwice,
        Self::SnapshotMissesSpace,
        Self::TornTailAccepted,
        Self::DamageCutLikeTail,
        Self::SledTrusted,
        Self::EmptyStoreBelieved,
        Self::PublicationGivenUp,
        Self::CollectedForgotten,
        Self::StaleMemoryTrusted,
        Self::ChangedExportIgnored,
        Self::FormerPlaceKept,
        Self::LogEndFed,
        Self::EntrySkipped,
        Self::EntryRepeated,
        Self::EntryAltered,
        Self::ReadRoundShared,
        Self::IntactLogSetAside,
    ];

    /// Those of them that only attached hosts can show.
    pub const FEED_MUTANTS: [Self; 5] =
        [Self::LogEndFed, Self::EntrySkipped, Self::EntryRepeated, Self::EntryAltered, Self::ReadRoundShared];

    /// Defects in the exchange of exports, which only whole nodes can show.
    pub const EXCHANGE_MUTANTS: [Self; 5] = [
        Self::EmptyStoreBelieved,
        Self::PublicationGivenUp,
        Self::CollectedForgotten,
        Self::StaleMemoryTrusted,
        Self::ChangedExportIgnored,
    ];
}

#[cfg(feature = "testing")]
mod chosen {
    use std::cell::Cell;

    use crate::mutant::Mutant;

    thread_local! {
        static CHOSEN: Cell<Option<Mutant>> = const { Cell::new(None) };
    }

    /// Whether this defect is active on the current thread.
    pub fn is(mutant: Mutant) -> bool {
        CHOSEN.get() == Some(mutant)
    }

    /// Activates a defect on the current thread until the returned guard is dropped.
    #[must_use]
    pub fn activate(mutant: Option<Mutant>) -> MutantGuard {
        MutantGuard(CHOSEN.replace(mutant))
    }

    /// Restores the previously active defect when it is dropped.
    #[derive(Debug)]
    pub struct MutantGuard(Option<Mutant>);

    impl Drop for MutantGuard {
        fn drop(&mut self) {
            CHOSEN.set(self.0);
        }
    }
}

#[cfg(feature = "testing")]
pub use chosen::{MutantGuard, activate, is};

/// Whether this defect is active. Always false without the feature `testing`.
#[cfg(not(feature = "testing"))]
#[inline(always)]
#[must_use]
pub const fn is(_: Mutant) -> bool {
    false
}
