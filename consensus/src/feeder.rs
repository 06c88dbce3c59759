//! The state of a feeder: a member of the group that passes the applied log on to attached hosts.
//!
//! Hosts poll, and the feeder holds each answer until there is news. So it has no queue of entries for any host, and
//! no host keeps it from purging its log.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::feeder::budget::PollBudget;
use crate::feeder::census::HostCensus;
use crate::feeder::hosts::FedHosts;
use crate::feeder::mark::QuorumMark;
use crate::feeder::turns::AnswerTurns;
use crate::identity::PeerId;
use crate::platform::Platform;

pub(crate) mod budget;
pub(crate) mod census;
pub(crate) mod hosts;
pub(crate) mod mark;
pub(crate) mod turns;

/// The weight of the requests of one host that are handled at once.
const HOST_LOAD_MAX: usize = 512;
/// The same for all hosts.
const LOAD_MAX: usize = 16_384;

/// The part of a replica that serves attached hosts.
pub(crate) struct FeederState<G: Platform> {
    pub(crate) hosts: Mutex<FedHosts<G::Disk>>,
    /// Notified when a host arrives or ends.
    pub(crate) hosts_changed: Notify,
    /// Hosts get the entries before this index. It follows the applied log in rounds.
    pub(crate) round_end: AtomicU64,
    /// Recent answers, by the range that was asked for.
    pub(crate) blocks: Mutex<VecDeque<(Range<u64>, Bytes)>>,
    pub(crate) mark: Mutex<Option<QuorumMark<G>>>,
    /// The number of reads that have begun at the leader.
    pub(crate) reads_begun: AtomicU64,
    /// The number and the result of the last of them. Held during a read.
    pub(crate) last_read: tokio::sync::Mutex<(u64, Option<u64>)>,
    /// This member is about to go, and sends its hosts elsewhere.
    pub(crate) is_draining: AtomicBool,
    /// The hosts of all feeders, while this member leads.
    pub(crate) census: Mutex<HostCensus>,
    pub(crate) budget: Mutex<PollBudget>,
    pub(crate) turns: AnswerTurns,
    load: Mutex<(usize, BTreeMap<PeerId, usize>)>,
}

impl<G: Platform> FeederState<G> {
    pub(crate) fn new() -> Self {
        let (hosts_changed, round_end, blocks, mark, reads_begun, last_read, is_draining, census, budget, load) =
            Default::default();
        Self {
            hosts: Mutex::new(FedHosts::new()),
            hosts_changed,
            round_end,
            blocks,
            mark,
            reads_begun,
            last_read,
            is_draining,
            census,
            budget,
            turns: AnswerTurns::default(),
            load,
        }
    }

    /// Counts a request until the result is dropped; `None` if there is no room for it.
    pub(crate) fn admit(&self, peer: PeerId, weight: usize) -> Option<FeederLoad<'_, G>> {
        let (total, by_host) = &mut *self.load.lock();
        if *total >= LOAD_MAX || by_host.get(&peer).is_some_and(|own| *own >= HOST_LOAD_MAX) {
            return None;
        }
        *total += weight;
        *by_host.entry(peer).or_default() += weight;
        Some(FeederLoad(self, peer, weight))
    }
}

/// A request that is being handled.
pub(crate) struct FeederLoad<'a, G: Platform>(&'a FeederState<G>, PeerId, usize);

impl<G: Platform> Drop for FeederLoad<'_, G> {
    fn drop(&mut self) {
        let Self(feeder, peer, weight) = *self;
        let (total, by_host) = &mut *feeder.load.lock();
        *total -= weight;
        if let Some(own) = by_host.remove(&peer).filter(|own| *own > weight) {
            by_host.insert(peer, own - weight);
        }
    }
}
