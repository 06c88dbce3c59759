//! Tries the UDP port of the mesh, also between hosts that have no agent yet.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::future::join_all;
use mgmt_base::failure::{Exit, Failure};
use mgmt_mesh::admin::doctor::{self, ConnectionResult, ProbeResult, TrustedCluster};
use mgmt_mesh::discovery::seeds::DEFAULT_PORT;

use crate::ssh::protocol::Probe;

/// An echo notices within this time that it has to end.
const ECHO_TICK: Duration = Duration::from_millis(20);
/// A member limits its answers to unknown connections, and many hosts ask at once.
const PROBE_ROUNDS: usize = 3;

/// Stands in for an agent: it answers each packet with one byte.
#[derive(Default)]
pub(super) struct Echoes {
    /// The threads end when this is dropped.
    wanted: Arc<()>,
    threads: Vec<JoinHandle<()>>,
}

impl Echoes {
    /// Replaces the addresses.
    pub(super) fn listen_at(&mut self, addresses: &[IpAddr]) -> Result<(), Failure> {
        for thread in std::mem::take(self).into_threads() {
            thread.join().map_err(|_| Failure::new(Exit::Bug, "the UDP connectivity test crashed"))?;
        }
        for address in addresses.iter().map(|address| SocketAddr::new(*address, DEFAULT_PORT)) {
            let socket =
                UdpSocket::bind(address).and_then(|socket| socket.set_read_timeout(Some(ECHO_TICK)).map(|()| socket));
            let socket = socket
                .map_err(|error| Failure::new(Exit::Unavailable, format!("cannot listen on UDP {address}: {error}")))?;
            let wanted = Arc::downgrade(&self.wanted);
            self.threads.push(std::thread::spawn(move || {
                while wanted.strong_count() > 0 {
                    // Only a probe is long enough, so two echoes cannot keep each other busy. One that is lost is repeated.
                    if let Ok((2.., sender)) = socket.recv_from(&mut [0; 2]) {
                        socket.send_to(&[0], sender).ok();
                    }
                }
            }));
        }
        Ok(())
    }

    fn into_threads(self) -> Vec<JoinHandle<()>> {
        self.threads
    }
}

pub(super) fn probe(addresses: &[SocketAddr]) -> Result<Vec<Probe>, Failure> {
    Ok(mgmt_agent::run::runtime()?.block_on(join_all(addresses.iter().map(|address| probe_one(*address)))))
}

async fn probe_one(address: SocketAddr) -> Probe {
    let mut result = ProbeResult::NoAnswer;
    for _ in 0..PROBE_ROUNDS {
        if result == ProbeResult::NoAnswer {
            result = doctor::probe_network(address).await;
        }
    }
    let any: SocketAddr = if address.is_ipv4() { ([0; 4], 0).into() } else { ([0_u16; 8], 0).into() };
    let source = UdpSocket::bind(any).and_then(|socket| socket.connect(address).and_then(|()| socket.local_addr()));
    let findings = doctor::diagnose(address, &ConnectionResult::NoHandshake(result), &TrustedCluster::default());
    let problem = findings.into_iter().next().filter(|finding| !finding.ok);
    Probe {
        excessive_latency: if problem.is_none() { doctor::excessive_latency(address).await } else { None },
        source: source.ok().map(|source| source.ip()),
        problem: problem
            .map(|finding| format!("{}. Allow UDP port {} in both directions", finding.found, address.port())),
    }
}
