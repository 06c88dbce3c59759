//! Bootstrap: how hosts that all start without a mesh found exactly one.
//!
//! The founder election is a pure state machine in its own module. This module carries out its actions: it sends
//! requests, answers them, and saves a vote before it sends it. Members keep answering with their mesh, see `member`.
//! This module must not depend on how a mesh is founded or joined.

mod election;
mod member;
pub mod network;
mod vote_file;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use tokio::task::JoinSet;

use mgmt_consensus::pki::proof::{ConnectionSide, SharedSecret};
use mgmt_engine::Clock;

use crate::discovery::seeds::{Seed, resolve_seeds};
use crate::messages::HexId;
use crate::messages::bootstrap::{self, BootstrapAnswer, BootstrapRequest, SealError};
use crate::state_dir::MeshStateDir;

use election::{BootstrapElection, ElectionAction, ElectionEvent};

pub use election::ElectionResult;
pub use member::{announce_to_seeds, answer_as_member};
pub use vote_file::{VoteFile, remove_vote, saved_vote};

/// Time limit for one request; it is repeated.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval of the election's clock ticks.
const TICK_INTERVAL: Duration = Duration::from_millis(50);
/// Delay before names that were not found are resolved again.
const RESOLVE_DELAY: Duration = Duration::from_secs(5);
/// Limit for requests from other hosts that wait for an answer.
const PENDING_REQUESTS_MAX: usize = 64;

/// Keying material that only the two ends of a connection know (a TLS exporter).
pub type KeyingMaterial = [u8; 32];
/// Makes the request for a connection from its keying material.
pub type BootstrapRequestMaker = Box<dyn FnOnce(&KeyingMaterial) -> Bytes + Send>;
/// The answer with the keying material of its connection, or why there is none.
pub type BootstrapExchangeResult = Result<(Bytes, KeyingMaterial), String>;

/// The bootstrap configuration, the same on all hosts that found a mesh together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootstrapConfig {
    /// The addresses of the hosts.
    pub seeds: Vec<Seed>,
    /// The number of hosts.
    pub expect: u16,
    pub secret: SharedSecret,
    /// For how long after the bootstrap other hosts with the secret may join as agents.
    pub admit_for: Option<Duration>,
}

impl BootstrapConfig {
    /// Identifies the seeds, in any order, if there are as many as the expected hosts.
    #[must_use]
    pub fn seed_fingerprint(&self) -> Option<HexId> {
        if self.seeds.len() != usize::from(self.expect) {
            return None;
        }
        let mut seeds = Vec::from_iter(self.seeds.iter().map(Seed::to_string));
        seeds.sort_unstable();
        Sha256::digest(seeds.join(",")).first_chunk().map(|bytes| HexId(u128::from_be_bytes(*bytes)))
    }
}

/// The network to the other hosts.
pub trait BootstrapNetwork: Clone + Send + Sync + 'static {
    /// Sends one request to an address and waits for the answer. The request may depend on the connection.
    fn request(
        &self,
        address: SocketAddr,
        make_request: BootstrapRequestMaker,
        limit: Duration,
    ) -> impl Future<Output = BootstrapExchangeResult> + Send;
}

/// A request from another host, which waits for the answer.
pub struct IncomingBootstrapRequest {
    /// The sender's address.
    pub from: SocketAddr,
    /// The keying material of this connection.
    pub keying_material: KeyingMaterial,
    /// The request.
    pub message: Bytes,
    /// Sends the answer.
    pub answer: Box<dyn FnOnce(Bytes) + Send>,
}

/// The stream of requests from other hosts.
pub trait BootstrapListener: Send {
    /// The next request; `None` once the network is closed. Cancel safe.
    fn next(&mut self) -> impl Future<Output = Option<IncomingBootstrapRequest>> + Send;
}

/// A host that takes part in a bootstrap.
pub struct Bootstrap<'a, N, V> {
    /// Its host name.
    pub host: &'a str,
    /// The bootstrap configuration.
    pub config: &'a BootstrapConfig,
    /// The vote of this host.
    pub vote_file: VoteFile,
    /// The network to the other hosts.
    pub network: N,
    /// Requests from the other hosts.
    pub listener: &'a mut V,
}

/// A request that waits for its answer.
struct PendingBootstrapAnswer {
    keying_material: KeyingMaterial,
    answer: Box<dyn FnOnce(Bytes) + Send>,
}

type BootstrapRequestResult = (SocketAddr, Result<BootstrapAnswer, SealError>);

impl<N: BootstrapNetwork, V: BootstrapListener> Bootstrap<'_, N, V> {
    /// Takes part until the election is decided, and calls `report` with each change of the status. Dropping the future
    /// ends the participation, but the vote on disk stays binding.
    ///
    /// # Errors
    /// The vote cannot be saved, or the network is closed.
    pub async fn run(mut self, mut report: impl FnMut(&str)) -> io::Result<ElectionResult> {
        let clock = Clock::start();
        let mut resolved = resolve_seeds(&self.config.seeds).await;
        resolved.missing.iter().for_each(|missing| tracing::warn!("mesh: {missing}"));
        let (own_host, saved_vote) = (self.vote_file.own_host(self.host), self.vote_file.vote());
        let (expect, vote_path) = (self.config.expect, self.vote_file.path());
        let mut election = BootstrapElection::new(
            own_host,
            expect,
            saved_vote,
            self.config.seed_fingerprint(),
            vote_path,
            clock.now(),
        );
        election.set_seed_addresses(&resolved.by_seed, clock.now());
        let mut requests = JoinSet::<BootstrapRequestResult>::new();
        let mut pending_answers = BTreeMap::<u64, PendingBootstrapAnswer>::new();
        let (mut request_id, mut next_resolve) = (0, clock.now().after(RESOLVE_DELAY));
        let mut tick = tokio::time::interval(TICK_INTERVAL);
        let mut event = ElectionEvent::Tick;
        loop {
            let mut actions = Vec::new();
            election.step(event, clock.now(), &mut actions);
            event = ElectionEvent::Tick;
            for action in actions {
                match action {
                    ElectionAction::Report(message) => report(&message),
                    ElectionAction::Ask { address, request } => {
                        requests.spawn(send_request(
                            self.network.clone(),
                            self.config.secret.clone(),
                            address,
                            request,
                        ));
                    }
                    ElectionAction::Answer { request_id, answer } => {
                        if let Some(request) = pending_answers.remove(&request_id) {
                            (request.answer)(seal(&self.config.secret, &request.keying_material, &answer));
                        }
                    }
                    ElectionAction::SaveVote(candidate) => {
                        self.vote_file.save_vote(candidate).await?;
                        event = ElectionEvent::VoteSaved;
                    }
                    ElectionAction::Finish(result) => return Ok(result),
                }
            }
            if matches!(event, ElectionEvent::VoteSaved) {
                continue;
            }
            event = tokio::select! {
                biased;
                Some(result) = requests.join_next(), if !requests.is_empty() => match result {
                    Ok((address, answer)) => event_of_answer(address, answer),
                    Err(error) => return Err(io::Error::other(error)),
                },
                request = self.listener.next() => {
                    let request = request.ok_or_else(|| io::Error::other("the network is closed"))?;
                    request_id += 1;
                    // The oldest request goes first: its sender has probably given up.
                    while pending_answers.len() >= PENDING_REQUESTS_MAX {
                        pending_answers.pop_first();
                    }
                    self.accept_request(request, request_id, &mut pending_answers)
                }
                _ = tick.tick() => ElectionEvent::Tick,
            };
            if !resolved.missing.is_empty() && clock.now() >= next_resolve {
                resolved = resolve_seeds(&self.config.seeds).await;
                next_resolve = clock.now().after(RESOLVE_DELAY);
                election.set_seed_addresses(&resolved.by_seed, clock.now());
            }
        }
    }

    /// Decodes a request and registers it for an answer.
    fn accept_request(
        &self,
        request: IncomingBootstrapRequest,
        request_id: u64,
        pending_answers: &mut BTreeMap<u64, PendingBootstrapAnswer>,
    ) -> ElectionEvent {
        let IncomingBootstrapRequest { from, keying_material, message, answer } = request;
        match bootstrap::open_request(&self.config.secret, &keying_material, &message) {
            Ok(request) => {
                pending_answers.insert(request_id, PendingBootstrapAnswer { keying_material, answer });
                ElectionEvent::Request { from, request, request_id }
            }
            Err(SealError::WrongSecret) => {
                answer(bootstrap::wrong_secret_answer());
                ElectionEvent::WrongSecret { address: from }
            }
            Err(error) => {
                tracing::debug!(%from, %error, "mesh: ignored an invalid bootstrap request");
                ElectionEvent::Tick
            }
        }
    }
}

fn seal(secret: &SharedSecret, keying_material: &KeyingMaterial, answer: &BootstrapAnswer) -> Bytes {
    bootstrap::seal(secret, ConnectionSide::Server, keying_material, answer).unwrap_or_else(|error| {
        tracing::error!(%error, "mesh: cannot encode the answer to a bootstrap request");
        Bytes::new()
    })
}

/// Sends one request to one address.
async fn send_request<N: BootstrapNetwork>(
    network: N,
    secret: SharedSecret,
    address: SocketAddr,
    request: BootstrapRequest,
) -> BootstrapRequestResult {
    let request_secret = secret.clone();
    let make_request = move |keying_material: &KeyingMaterial| {
        bootstrap::seal(&request_secret, ConnectionSide::Client, keying_material, &request).unwrap_or_default()
    };
    let answer = match network.request(address, Box::new(make_request), REQUEST_TIMEOUT).await {
        Ok((answer, keying_material)) => bootstrap::open_answer(&secret, &keying_material, &answer),
        Err(error) => {
            tracing::debug!(at = %address, error, "mesh: a bootstrap request was not delivered");
            Err(SealError::Invalid("not reached"))
        }
    };
    (address, answer)
}

fn event_of_answer(address: SocketAddr, answer: Result<BootstrapAnswer, SealError>) -> ElectionEvent {
    match answer {
        Ok(answer) => ElectionEvent::Answer { address, answer },
        Err(SealError::WrongSecret) => ElectionEvent::WrongSecret { address },
        Err(error) => {
            tracing::debug!(at = %address, %error, "mesh: no valid answer to a bootstrap request");
            ElectionEvent::NoAnswer { address }
        }
    }
}

impl VoteFile {
    /// Loads the vote of this host, or starts without one.
    ///
    /// # Errors
    /// The file cannot be read or written. It may contain a vote, so the host must not continue without it.
    pub async fn open(mesh_dir: &MeshStateDir, secret: &SharedSecret) -> io::Result<Self> {
        let (mesh_dir, fingerprint) = (mesh_dir.clone(), secret.fingerprint());
        tokio::task::spawn_blocking(move || Self::load(mesh_dir, fingerprint)).await.map_err(io::Error::other)?
    }
}

#[cfg(test)]
mod tests;
