//! Finds another process that runs with the identity of this host, such as a booted copy of its disk.
//!
//! Both publish their addresses in one registry entry. An address there that is not this host's is only a hint, because
//! the host may have moved. The proof is that another process answers there with a certificate of this peer.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

use mgmt_base::hex::HexId;
use mgmt_consensus::PeerId;
use mgmt_consensus::pki::Certificate;
use mgmt_consensus::quic::{Endpoint, PreauthProtocol, ServerPin};

use crate::credentials::keyring::Keyring;
use crate::messages::{Version, read_message, write_message};

/// Time limit for a probe, and the delay before the next one.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// How long an address is probed after the last hint at it.
const HINT_LIFE: Duration = Duration::from_secs(60);
/// How long a silent clone is still reported. It does not answer while it starts its membership again.
const SIGHTING_LIFE: Duration = Duration::from_secs(20);
/// Limit for the addresses that are probed.
const HINTS_MAX: usize = 32;

/// The question and its answer: which process sends it.
#[derive(Serialize, Deserialize)]
struct CloneProbe {
    v: Version<1>,
    peer: HexId,
    process: u64,
}

/// What this process knows of its clones. It outlives each node.
pub struct CloneWatch {
    process: u64,
    state: Mutex<CloneWatchState>,
    has_hints: Notify,
}

#[derive(Default)]
struct CloneWatchState {
    hints: BTreeMap<SocketAddr, Instant>,
    sighting: Option<(SocketAddr, Instant)>,
}

impl CloneWatch {
    pub(crate) fn new() -> Self {
        Self { process: mgmt_consensus::platform::random_u64(), state: Mutex::default(), has_hints: Notify::new() }
    }

    /// Notes an address at which a clone may run.
    pub(crate) fn suspect(&self, address: SocketAddr) {
        let hints = &mut self.state.lock().hints;
        if hints.len() < HINTS_MAX || hints.contains_key(&address) {
            hints.insert(address, Instant::now());
            self.has_hints.notify_one();
        }
    }

    /// The clone that runs now, with the remedy.
    pub(crate) fn problem(&self) -> Option<String> {
        let (address, _) = self.state.lock().sighting.filter(|(_, seen)| seen.elapsed() < SIGHTING_LIFE)?;
        Some(format!(
            "another machine, at {address}, has this host's mesh identity: one is a clone of the other. Stop mgmt on \
             the clone, and this problem clears within {} s. To keep the clone, give it a unique host name, and run \
             `mgmt join` on it with a new token",
            SIGHTING_LIFE.as_secs()
        ))
    }

    fn message(&self, own_peer: PeerId) -> Bytes {
        write_message(&CloneProbe { v: Version, peer: own_peer.into(), process: self.process })
            .expect("two ids fit in a message")
    }

    /// The answer, if the message is a probe. Anyone may have sent it, so it is only a hint.
    pub(crate) fn answer(&self, own_peer: PeerId, from: SocketAddr, message: &[u8]) -> Option<Bytes> {
        let probe: CloneProbe = read_message(message).ok()?;
        if probe.peer == HexId::from(own_peer) && probe.process != self.process {
            self.suspect(SocketAddr::new(from.ip().to_canonical(), from.port()));
        }
        Some(self.message(own_peer))
    }

    /// Probes the suspected addresses until dropped.
    pub(crate) async fn run(self: Arc<Self>, own_peer: PeerId, endpoint: Endpoint, keyring: Arc<Keyring>) {
        loop {
            self.state.lock().hints.retain(|_, noted| noted.elapsed() < HINT_LIFE);
            let addresses: Vec<_> = self.state.lock().hints.keys().copied().collect();
            if addresses.is_empty() {
                self.has_hints.notified().await;
                continue;
            }
            let probes = addresses.into_iter().map(|address| self.probe(address, own_peer, &endpoint, &keyring));
            for address in join_all(probes).await.into_iter().flatten() {
                let is_new = self.problem().is_none();
                self.suspect(address);
                self.state.lock().sighting = Some((address, Instant::now()));
                if is_new && let Some(problem) = self.problem() {
                    tracing::error!("mesh: {problem}");
                }
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Returns the address if a clone answers there.
    async fn probe(
        &self,
        address: SocketAddr,
        own_peer: PeerId,
        endpoint: &Endpoint,
        keyring: &Keyring,
    ) -> Option<SocketAddr> {
        // The oldest CA has signed the newer ones.
        let pin = ServerPin::Authority(keyring.credentials().ca_certificates.last()?.key_hash());
        let message = self.message(own_peer);
        let sent =
            endpoint.send_preauth_request(address, PreauthProtocol::Join, pin, |_| message.clone(), PROBE_INTERVAL);
        let response = sent.await.inspect_err(|error| tracing::trace!(%error, "no clone answers")).ok()?;
        let claims = Certificate::from_der(response.chain.into_iter().next()?).ok()?.claims().ok()?;
        // The address may lead back to this process, as with NAT.
        (claims.peer == own_peer && response.answer != message).then_some(address)
    }
}
