//! State of the in-memory network: messages in transit and what happens to them. It has no task and no clock; callers
//! pass the time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::Instant;
use tokio::sync::oneshot;

use crate::identity::PeerId;
use crate::limits::FRAME_BYTES_MAX;
use crate::random::SeededRandom;
use crate::transport::memory::packet::{ArrivedRequest, Packet, PacketContents};
use crate::transport::memory::paths::NetworkPaths;
use crate::transport::memory::station::{NextRequest, PeerStation, SuspendedMessages, TransportEnd, UnansweredCall};
use crate::transport::{INBOX_MESSAGES_MAX, Lane};

/// Message counts of one lane, for requests and answers together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LaneCounts {
    /// Sent messages.
    pub sent: u64,
    /// Bytes of the sent messages.
    pub bytes: u64,
    /// Requests that were queued to be accepted, and answers that reached their call.
    pub delivered: u64,
    /// Messages lost at random, by a cut, or because a queue was full.
    pub lost: u64,
    /// Duplicated messages.
    pub duplicated: u64,
}

/// A channel that keeps its order: sender, receiver, lane, and whether it is for answers.
type ChannelKey = (PeerId, PeerId, Lane, bool);

/// What was sent on a channel with limited bandwidth.
#[derive(Debug)]
struct SlowChannel<I> {
    /// When the last of these bytes leaves.
    busy_until: I,
    bytes: u64,
    bytes_per_ms: u64,
}

/// The state of the network.
#[derive(Debug)]
pub(super) struct NetworkSwitch<I> {
    pub(super) paths: NetworkPaths,
    random: SeededRandom,
    stations: BTreeMap<PeerId, PeerStation>,
    /// Messages in transit, by the time at which they are due and then by the order of sending.
    in_transit: BTreeMap<(I, u64), Packet>,
    /// The latest due time on each channel.
    last: BTreeMap<ChannelKey, I>,
    slow: BTreeMap<ChannelKey, SlowChannel<I>>,
    counts: [LaneCounts; Lane::ALL.len()],
    /// Last number given to a message, a call or a transport instance. Each number is used once.
    numbers: u64,
}

impl<I: Instant> NetworkSwitch<I> {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            paths: NetworkPaths::default(),
            random: SeededRandom::new(seed),
            stations: BTreeMap::new(),
            in_transit: BTreeMap::new(),
            last: BTreeMap::new(),
            slow: BTreeMap::new(),
            counts: Default::default(),
            numbers: 0,
        }
    }

    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    pub(super) fn counts(&self, lane: Lane) -> LaneCounts {
        self.counts[lane as usize]
    }

    fn count(&mut self, lane: Lane) -> &mut LaneCounts {
        &mut self.counts[lane as usize]
    }

    /// The station of a transport, if that is still open.
    fn station(&mut self, end: &TransportEnd) -> Option<&mut PeerStation> {
        self.stations.get_mut(&end.peer).filter(|station| station.end.instance == end.instance)
    }

    pub(super) fn join(&mut self, peer: PeerId, now: I) -> Arc<TransportEnd> {
        self.crash(peer, now);
        let end = Arc::new(TransportEnd::new(peer, self.number()));
        self.stations.insert(peer, PeerStation::new(Arc::clone(&end)));
        end
    }

    pub(super) fn crash(&mut self, peer: PeerId, now: I) {
        let Some(station) = self.stations.remove(&peer) else { return };
        station.end.close();
        let callers = self.stations.iter().flat_map(|(caller, station)| {
            let life = station.end.instance;
            let to_him = station.calls.iter().filter(|(_, waiting)| waiting.to == peer);
            to_him.map(move |(call, waiting)| (*caller, *call, life, waiting.lane))
        });
        for (to, call, caller_life, lane) in callers.collect::<Vec<_>>() {
            self.send(
                Packet { from: peer, to, lane, contents: PacketContents::Answer { call, caller_life, answer: None } },
                now,
            );
        }
    }

    pub(super) fn close(&mut self, end: &TransportEnd, now: I) {
        if self.station(end).is_some() {
            self.crash(end.peer, now);
        }
    }

    /// Begins a call and returns its number, or `None` if the transport is closed.
    pub(super) fn call(
        &mut self,
        end: &TransportEnd,
        to: PeerId,
        lane: Lane,
        message: Bytes,
        answer: oneshot::Sender<Option<Bytes>>,
        now: I,
    ) -> Option<u64> {
        let call = self.number();
        self.station(end)?.calls.insert(call, UnansweredCall { to, lane, answer });
        let contents = PacketContents::Request { call, caller_life: end.instance, message };
        self.send(Packet { from: end.peer, to, lane, contents }, now);
        Some(call)
    }

    /// Removes a call whose caller no longer waits.
    pub(super) fn forget(&mut self, end: &TransportEnd, call: u64) {
        if let Some(station) = self.station(end) {
            station.calls.remove(&call);
        }
    }

    /// Sends an answer, unless the transport that received the request is closed.
    pub(super) fn answer(&mut self, end: &TransportEnd, packet: Packet, now: I) {
        if self.station(end).is_some() {
            self.send(packet, now);
        }
    }

    pub(super) fn accept(&mut self, end: &TransportEnd) -> NextRequest {
        self.station(end).map_or(NextRequest::Closed, PeerStation::accept)
    }

    /// Sends a message, subject to suspensions, cuts and random faults.
    fn send(&mut self, packet: Packet, now: I) {
        let Packet { from, to, lane, ref contents } = packet;
        let bytes = contents.bytes();
        if let Some(SuspendedMessages { sent, .. }) =
            self.stations.get_mut(&from).and_then(|station| station.suspended.as_mut())
        {
            if sent.len() < INBOX_MESSAGES_MAX {
                sent.push_back(packet);
            } else {
                self.count(lane).lost += 1;
            }
            return;
        }
        self.count(lane).sent += 1;
        self.count(lane).bytes += bytes as u64;
        let path = self.paths.get(from, to);
        if bytes > FRAME_BYTES_MAX || !self.paths.is_open(from, to) || self.random.happens(path.lost_per_million) {
            self.count(lane).lost += 1;
            return;
        }
        if matches!(contents, PacketContents::Request { .. }) && self.random.happens(path.duplicated_per_million) {
            self.count(lane).duplicated += 1;
            self.schedule(packet.clone(), now);
        }
        self.schedule(packet, now);
    }

    /// Schedules a message at a random time, but not before earlier messages on the same channel.
    fn schedule(&mut self, packet: Packet, now: I) {
        let path = self.paths.get(packet.from, packet.to);
        let way = (packet.from, packet.to, packet.lane, matches!(packet.contents, PacketContents::Answer { .. }));
        let mut sent = now;
        if let Some(bytes_per_ms) = path.bytes_per_ms {
            let bytes = packet.contents.bytes() as u64;
            let channel = self.slow.entry(way).or_insert(SlowChannel { busy_until: now, bytes: 0, bytes_per_ms });
            sent = channel.busy_until.max(now) + Duration::from_micros(1_000 * bytes / bytes_per_ms);
            *channel = SlowChannel { busy_until: sent, bytes: channel.bytes + bytes, bytes_per_ms };
        }
        let own = sent + path.delay + self.random.up_to(path.jitter);
        let due = self.last.get(&way).map_or(own, |last| own.max(*last));
        self.last.insert(way, due);
        let number = self.number();
        self.in_transit.insert((due, number), packet);
    }

    /// The bytes of a caller's large requests and answers that have crossed slow paths. Requests count because a real
    /// peer acknowledges them.
    pub(super) fn transferred(&self, caller: PeerId, peer: PeerId, now: I) -> u64 {
        let ways = [Lane::Append, Lane::Snapshot].map(|lane| [(caller, peer, lane, false), (peer, caller, lane, true)]);
        let channels = ways.iter().flatten().filter_map(|way| self.slow.get(way));
        let crossed = |channel: &SlowChannel<I>| {
            let queued_ms = channel.busy_until.saturating_duration_since(now).as_millis() as u64;
            channel.bytes.saturating_sub(queued_ms * channel.bytes_per_ms)
        };
        channels.map(crossed).sum()
    }

    /// When the next message is due.
    pub(super) fn next_due(&self) -> Option<I> {
        self.in_transit.keys().next().map(|(due, _)| *due)
    }

    /// Delivers all messages that are due, and also those that this sends if they are due at once.
    pub(super) fn deliver_until(&mut self, now: I) {
        while let Some(first) = self.in_transit.first_entry().filter(|first| first.key().0 <= now) {
            let packet = first.remove();
            self.arrive(packet, now);
        }
    }

    fn arrive(&mut self, packet: Packet, now: I) {
        let Packet { from, to, lane, .. } = packet;
        let held = self.stations.get_mut(&to).and_then(|station| station.suspended.as_mut());
        if let Some(SuspendedMessages { received: come, .. }) = held {
            if come.len() < INBOX_MESSAGES_MAX {
                come.push_back(packet);
            } else {
                self.count(lane).lost += 1;
            }
            return;
        }
        match packet.contents {
            PacketContents::Request { call, caller_life, message } => {
                let Some(station) = self.stations.get_mut(&to) else {
                    let contents = PacketContents::Answer { call, caller_life, answer: None };
                    self.send(Packet { from: to, to: from, lane, contents }, now);
                    return;
                };
                if station.put(ArrivedRequest { from, lane, message, call, caller_life }) {
                    self.count(lane).delivered += 1;
                } else {
                    self.count(lane).lost += 1;
                }
            }
            PacketContents::Answer { call, caller_life, answer } => {
                let station = self.stations.get_mut(&to).filter(|station| station.end.instance == caller_life);
                let Some(waiting) = station.and_then(|station| station.calls.remove(&call)) else { return };
                // The caller may have stopped waiting just now.
                if waiting.answer.send(answer).is_ok() {
                    self.count(lane).delivered += 1;
                }
            }
        }
    }

    /// Changes the paths. Messages in transit on a closed path are lost.
    pub(super) fn change_paths(&mut self, change: impl FnOnce(&mut NetworkPaths)) {
        change(&mut self.paths);
        let Self { paths, in_transit: flying, counts, .. } = self;
        flying.retain(|_, packet| {
            let open = paths.is_open(packet.from, packet.to);
            if !open {
                counts[packet.lane as usize].lost += 1;
            }
            open
        });
    }

    pub(super) fn suspend(&mut self, peer: PeerId) {
        if let Some(station) = self.stations.get_mut(&peer) {
            station.suspended.get_or_insert_default();
        }
    }

    pub(super) fn resume(&mut self, peer: PeerId, now: I) {
        let Some(station) = self.stations.get_mut(&peer) else { return };
        let Some(SuspendedMessages { sent, received: come }) = station.suspended.take() else { return };
        station.end.arrived.notify_one();
        come.into_iter().for_each(|packet| self.arrive(packet, now));
        sent.into_iter().for_each(|packet| self.send(packet, now));
    }

    /// The calls of a peer that have no answer yet.
    #[cfg(test)]
    pub(super) fn waiting(&self, peer: PeerId) -> Vec<u64> {
        self.stations.get(&peer).into_iter().flat_map(|station| station.calls.keys().copied()).collect()
    }

    pub(super) fn clear_faults(&mut self, now: I) {
        self.paths.clear_faults();
        for peer in self.stations.keys().copied().collect::<Vec<_>>() {
            self.resume(peer, now);
        }
    }
}
