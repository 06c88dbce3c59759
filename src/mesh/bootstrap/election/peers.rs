//! What one host knows of the others during the election: which are present, how they voted, and which addresses to
//! ask. It decides nothing about the election itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use mgmt_engine::Moment;

use crate::messages::HexId;
use crate::messages::bootstrap::{ADDRESSES_MAX, BootstrapHost, KNOWN_MAX, KnownBootstrapHost};

/// A host that has been silent for longer does not count as present.
pub(super) const PRESENT_SILENCE_MAX: Duration = Duration::from_secs(5);
/// The shortest delay between two requests to one address.
const REQUEST_DELAY_MIN: Duration = Duration::from_millis(250);
/// The delay grows by this for each address, because each request needs a handshake.
const REQUEST_DELAY_PER_ADDRESS: Duration = Duration::from_millis(25);
/// Limit for the addresses that are asked.
const ASKED_ADDRESSES_MAX: usize = 256;

/// What is known of another host.
#[derive(Debug)]
pub(super) struct ElectionPeer {
    identity: BootstrapHost,
    addresses: BTreeSet<SocketAddr>,
    /// When it last sent a message to this host.
    last_message: Option<Moment>,
    /// When this host last heard of it, also through others.
    last_seen: Moment,
    /// It has voted for this host.
    pub(super) voted_for_me: bool,
    /// The fingerprint of its seeds.
    pub(super) seeds: Option<HexId>,
    /// Some host has reached it at the address of a seed.
    pub(super) is_seed: bool,
}

impl ElectionPeer {
    /// Whether it has lately sent a message to this host.
    pub(super) fn is_present(&self, now: Moment) -> bool {
        self.last_message.is_some_and(|time| is_recent(time, now))
    }

    /// Whether this host or another one has lately heard of it.
    pub(super) fn is_seen_lately(&self, now: Moment) -> bool {
        is_recent(self.last_seen, now)
    }
}

fn is_recent(time: Moment, now: Moment) -> bool {
    now.since(time) <= PRESENT_SILENCE_MAX
}

/// What is known of an address.
#[derive(Debug, Default)]
struct AddressProgress {
    next_request: Moment,
    /// A request is under way.
    request_pending: bool,
    /// At least one request has ended, with any result.
    tried: bool,
    /// The address belongs to this host.
    is_own: bool,
}

impl AddressProgress {
    fn is_due(&self, now: Moment) -> bool {
        !self.request_pending && !self.is_own && self.next_request <= now
    }
}

/// The other hosts, and the addresses to ask.
#[derive(Debug, Default)]
pub(super) struct ElectionPeers {
    peers: BTreeMap<HexId, ElectionPeer>,
    addresses: BTreeMap<SocketAddr, AddressProgress>,
}

impl ElectionPeers {
    /// Adds addresses to ask.
    pub(super) fn add_addresses(&mut self, addresses: &[SocketAddr], now: Moment) {
        for address in addresses {
            self.addresses
                .entry(*address)
                .or_insert_with(|| AddressProgress { next_request: now, ..AddressProgress::default() });
        }
    }

    /// A request to this address has ended.
    pub(super) fn end_request(&mut self, address: SocketAddr) {
        if let Some(progress) = self.addresses.get_mut(&address) {
            (progress.request_pending, progress.tried) = (false, true);
        }
    }

    /// Asks this address no more, because it belongs to this host.
    pub(super) fn ignore_own_address(&mut self, address: SocketAddr) {
        if let Some(progress) = self.addresses.get_mut(&address) {
            progress.is_own = true;
        }
    }

    /// Whether a request to each address has ended.
    pub(super) fn all_addresses_tried(&self) -> bool {
        self.addresses.values().all(|progress| progress.tried)
    }

    /// Returns the addresses that are due, and counts a request to each as started.
    pub(super) fn start_due_requests(&mut self, now: Moment) -> Vec<SocketAddr> {
        let count = u32::try_from(self.addresses.len()).unwrap_or(u32::MAX);
        let delay = REQUEST_DELAY_MIN.max(REQUEST_DELAY_PER_ADDRESS.saturating_mul(count));
        let due = self.addresses.iter_mut().filter(|(_, progress)| progress.is_due(now));
        due.map(|(address, progress)| {
            (progress.request_pending, progress.next_request) = (true, now.after(delay));
            *address
        })
        .collect()
    }

    /// Records a message from another host to this one, and the hosts that the sender has seen.
    pub(super) fn record_message(
        &mut self,
        own_host: &BootstrapHost,
        sender: &KnownBootstrapHost,
        seen: &[KnownBootstrapHost],
        now: Moment,
    ) {
        // A host that has lost its disk keeps its name but gets a new peer id. Its old vote is lost, too.
        self.peers.retain(|peer, other| *peer == sender.who.peer || other.identity.host != sender.who.host);
        self.update(sender, Some(now), now);
        for known in seen {
            let has_same_name =
                |other: &ElectionPeer| other.identity.host == known.who.host && other.identity.peer != known.who.peer;
            if known.who.peer != own_host.peer
                && known.who.host != own_host.host
                && !self.peers.values().any(|other| has_same_name(other) && other.last_message.is_some())
            {
                self.update(known, None, now);
            }
        }
    }

    fn update(&mut self, known: &KnownBootstrapHost, message_time: Option<Moment>, now: Moment) {
        let KnownBootstrapHost { who: identity, addresses, seeds, is_seed } = known;
        if self.peers.len() >= KNOWN_MAX && !self.peers.contains_key(&identity.peer) {
            return;
        }
        let other = self.peers.entry(identity.peer).or_insert_with(|| ElectionPeer {
            identity: identity.clone(),
            addresses: BTreeSet::new(),
            last_message: None,
            last_seen: now,
            voted_for_me: false,
            seeds: None,
            is_seed: false,
        });
        // What the host itself says counts more than hearsay.
        if message_time.is_some() || !other.is_present(now) {
            other.is_seed = *is_seed || (other.is_seed && other.seeds == *seeds);
            other.seeds = *seeds;
        } else if other.seeds == *seeds {
            other.is_seed |= is_seed;
        }
        (other.last_message, other.last_seen) = (message_time.or(other.last_message), now);
        for address in addresses {
            if other.addresses.len() < ADDRESSES_MAX && address.port() != 0 {
                other.addresses.insert(*address);
            }
            if other.addresses.contains(address) && self.addresses.len() < ASKED_ADDRESSES_MAX {
                self.addresses
                    .entry(*address)
                    .or_insert_with(|| AddressProgress { next_request: now, ..AddressProgress::default() });
            }
        }
    }

    /// Records whether a host has voted for this one.
    pub(super) fn record_vote(&mut self, peer: HexId, voted_for_me: bool) {
        if let Some(other) = self.peers.get_mut(&peer) {
            other.voted_for_me = voted_for_me;
        }
    }

    /// The hosts that have lately sent a message to this one.
    pub(super) fn present(&self, now: Moment) -> Vec<KnownBootstrapHost> {
        let present = self.peers.values().filter(|other| other.is_present(now));
        present
            .map(|other| KnownBootstrapHost {
                who: other.identity.clone(),
                addresses: other.addresses.iter().copied().collect(),
                seeds: other.seeds,
                is_seed: other.is_seed,
            })
            .collect()
    }

    /// The peer ids of the hosts with a property.
    pub(super) fn ids(&self, is_selected: impl Fn(&ElectionPeer) -> bool) -> BTreeSet<HexId> {
        self.peers.iter().filter(|(_, other)| is_selected(other)).map(|(peer, _)| *peer).collect()
    }

    /// The number of hosts with a property.
    pub(super) fn count(&self, is_counted: impl Fn(&ElectionPeer) -> bool) -> usize {
        self.peers.values().filter(|other| is_counted(other)).count()
    }

    /// The names of the hosts with a property, for messages.
    pub(super) fn names(&self, is_named: impl Fn(&ElectionPeer) -> bool) -> String {
        let named = self.peers.values().filter(|other| is_named(other));
        let mut names: Vec<_> = named.map(|other| other.identity.host.as_str()).collect();
        names.sort_unstable();
        names.join(", ")
    }
}
