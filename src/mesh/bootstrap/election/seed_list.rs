//! What a host knows about its seeds, if they name exactly as many hosts as the bootstrap expects: which of them have
//! answered, and whether this host is one of them.
//!
//! A host cannot tell that from its own addresses, because of NAT. It is a seed if a request to a seed reaches it, no
//! matter who sent the request.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::messages::HexId;

/// The seeds of this host.
#[derive(Debug, Default)]
pub(super) struct SeedList {
    /// Identifies the list to other hosts. `None` if it does not name exactly the expected number of hosts.
    pub(super) fingerprint: Option<HexId>,
    /// The addresses of each seed.
    pub(super) addresses: Vec<Vec<SocketAddr>>,
    /// Whether this host is known to be a seed.
    pub(super) has_own_host: bool,
    /// Who has answered for each seed, by position. Members do not give their peer id.
    answers: BTreeMap<usize, Option<HexId>>,
}

impl SeedList {
    /// Records who has answered at an address, and returns whether that is the address of a seed.
    pub(super) fn record_answer(&mut self, address: SocketAddr, peer: Option<HexId>) -> bool {
        let mut is_seed = false;
        for (position, addresses) in self.addresses.iter().enumerate() {
            if addresses.contains(&address) {
                self.answers.insert(position, peer);
                is_seed = true;
            }
        }
        let is_listed_twice = peer.is_some() && self.answers.values().filter(|other| **other == peer).count() > 1;
        if is_listed_twice {
            self.fingerprint = None;
        }
        is_seed
    }

    /// Whether another host has the same list.
    pub(super) fn matches(&self, other: Option<HexId>) -> bool {
        self.fingerprint.is_some() && self.fingerprint == other
    }

    /// Whether every seed has answered.
    pub(super) fn have_all_answered(&self) -> bool {
        self.answers.len() == self.addresses.len()
    }
}
