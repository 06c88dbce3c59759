//! What a member does that hears no leader: it looks for the others at its seeds and by their names, and asks them
//! whether it is still a member.
//!
//! Any member can answer, so an answer is only a hint: an address to try, or a reason to show.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use mgmt_consensus::PeerId;
use mgmt_consensus::quic::{Endpoint, PeerAuthorizer as _};

use crate::credentials::keyring::Keyring;
use crate::discovery::seeds::{SEEDS_MAX, Seed, SeedHost, resolve_seeds};
use crate::join::client::{self, JoinError, PreauthClient as _};
use crate::members::address_book::AddressBook;
use crate::messages::join::{JoinServerReply, JoinServerRequest, RejectionKind};

/// Time limit for one question.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before each search.
pub const SEARCH_DELAY: Duration = Duration::from_secs(3);

/// The parts of a member that a search uses.
pub struct MemberSearch {
    /// The peer id of this host.
    pub own_peer: PeerId,
    pub seeds: Vec<Seed>,
    /// Its socket.
    pub endpoint: Endpoint,
    /// Its credentials.
    pub keyring: Arc<Keyring>,
    /// The address book, which gets the addresses that are found.
    pub address_book: Arc<AddressBook>,
}

impl MemberSearch {
    /// Searches once. Returns the reason if the mesh no longer accepts this host.
    pub async fn search(&self) -> Option<String> {
        let (mut known, mut names) = (self.seeds.clone(), Vec::new());
        for entry in self.address_book.peers().into_values().take(SEEDS_MAX) {
            let Some(address) = entry.addresses.first() else { continue };
            known.push(Seed { host: SeedHost::Address(address.ip()), port: address.port() });
            if !address.ip().is_loopback() {
                names.push(Seed { host: SeedHost::Name(entry.host), port: address.port() });
            }
        }
        // Apart, because the name service may be slow.
        let by_address = async { self.ask_membership(&self.find_members(&known).await).await };
        tokio::join!(by_address, self.find_members(&names)).0
    }

    /// Searches until the mesh says that it no longer accepts this host, and returns the reason.
    pub async fn until_rejected(&self) -> String {
        loop {
            tokio::time::sleep(SEARCH_DELAY).await;
            if let Some(why) = self.search().await {
                return why;
            }
        }
    }

    /// The addresses behind these seeds at which other members answer.
    async fn find_members(&self, seeds: &[Seed]) -> Vec<SocketAddr> {
        let addresses = resolve_seeds(seeds).await.addresses;
        join_all(addresses.into_iter().map(|address| self.identify(address))).await.into_iter().flatten().collect()
    }

    async fn identify(&self, address: SocketAddr) -> Option<SocketAddr> {
        // The oldest CA has signed the newer ones.
        let ca_hash = self.keyring.credentials().ca_certificates.last()?.key_hash();
        let request = JoinServerRequest::Who.write().ok()?;
        let answer = self.endpoint.request(address, ca_hash, |_| request, SEARCH_TIMEOUT).await.ok()?;
        let JoinServerReply::Who(member) = JoinServerReply::read(&answer).ok()? else { return None };
        let peer = Some(member.peer.into()).filter(|peer| *peer != self.own_peer)?;
        self.address_book.report_reached(peer, address);
        Some(address)
    }

    /// Asks for a renewal: its answer has the current addresses, or the reason why this host gets none.
    async fn ask_membership(&self, members: &[SocketAddr]) -> Option<String> {
        match client::renew_expired(&self.endpoint, members, &self.keyring.credentials(), SEARCH_TIMEOUT).await {
            Ok(renewed) => {
                let addresses = renewed.members.iter().filter_map(|member| member.addresses.first().copied());
                let others: Vec<_> = addresses.filter(|address| !members.contains(address)).take(SEEDS_MAX).collect();
                join_all(others.into_iter().map(|address| self.identify(address))).await;
                None
            }
            Err(JoinError::Refused {
                kind: RejectionKind::Removed | RejectionKind::Unknown | RejectionKind::Expired,
                why,
            }) => Some(why),
            Err(error) => {
                tracing::debug!(%error, "no member has confirmed the membership of this host");
                None
            }
        }
    }
}
