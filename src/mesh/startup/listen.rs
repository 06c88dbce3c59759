//! The QUIC socket of this host: which address it listens at, and how it is bound.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use mgmt_base::control::mesh::JsonBytes;
use mgmt_base::hex::hex;
use mgmt_consensus::platform::random_u64;
use mgmt_consensus::quic::{Endpoint, QuicOptions};

use crate::bootstrap::BootstrapConfig;
use crate::discovery::seeds::{DEFAULT_PORT, Seed, resolve_seeds};
use crate::members::address_book::{any_address_towards, is_address_gone};
use crate::settings::MeshSettings;
use crate::startup::start_decision::StartDecision;
use crate::state::MembershipAttempt;
use crate::state_dir::{MeshStateDir, StateFile};

/// How often a bind is retried while the address is in use.
const BIND_TRIES_MAX: u32 = 30;
const BIND_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Any free port for processes on this machine.
const ANY_LOOPBACK_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Binds the socket for this start. If any port will do, the port of the last run is tried first.
pub(super) async fn bind(
    settings: &MeshSettings,
    mesh_dir: &MeshStateDir,
    decision: &StartDecision,
) -> Result<Endpoint, MembershipAttempt> {
    let last = last_address(mesh_dir);
    let mut listen = match settings.listen {
        Some(listen) => listen,
        None => default_address(decision, last).await,
    };
    let is_gone = is_address_gone(listen);
    if is_gone && settings.listen.is_some() {
        let remedy = "this machine does not have that address; pass --listen a local address, or only a port";
        return Err(MembershipAttempt::cannot(&format!("listen on {listen}"), remedy));
    } else if is_gone {
        tracing::warn!(
            "mesh: this machine no longer has the address {}: listening on all addresses; choose one with --listen",
            listen.ip()
        );
        listen.set_ip(if listen.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() });
    }
    let secret =
        load_or_create_reset_secret(mesh_dir).map_err(|e| MembershipAttempt::cannot("use the state directory", e))?;
    let options = |address| QuicOptions { reset_secret: Some(secret), ..QuicOptions::lan(address) };
    let last = last.filter(|last| listen.port() == 0 && last.ip() == listen.ip());
    let bound_to_last = match last {
        Some(last) => bind_with_retries(|| Endpoint::bind(options(last))).await.ok(),
        None => None,
    };
    let endpoint = match bound_to_last {
        Some(endpoint) => endpoint,
        None => bind_with_retries(|| Endpoint::bind(options(listen)))
            .await
            .map_err(|e| MembershipAttempt::cannot(&format!("listen on {listen}"), e))?,
    };
    // The address may be back at the next start.
    if is_gone {
        return Ok(endpoint);
    }
    mesh_dir
        .save(StateFile::ListenAddress, &endpoint.local_address().to_string())
        .map_err(|e| MembershipAttempt::cannot("use the state directory", e))?;
    Ok(endpoint)
}

/// The address to listen at without `--listen`: reachable from other machines only if the seeds are there.
async fn default_address(decision: &StartDecision, last: Option<SocketAddr>) -> SocketAddr {
    let seeds = match decision {
        StartDecision::JoinSeeds { seeds, .. } | StartDecision::Bootstrap(BootstrapConfig { seeds, .. }) => seeds,
        // Other machines know the last address. A loopback port may change: it is announced to the hosts on this
        // machine.
        StartDecision::Resume { .. } => {
            return last.filter(|last| !last.ip().is_loopback()).unwrap_or(ANY_LOOPBACK_PORT);
        }
        _ => return ANY_LOOPBACK_PORT,
    };
    if seeds.iter().all(Seed::is_loopback) {
        ANY_LOOPBACK_PORT
    } else if seeds.iter().any(Seed::is_v6) {
        (Ipv6Addr::UNSPECIFIED, DEFAULT_PORT).into()
    } else {
        (any_address_towards(&resolve_seeds(seeds).await.addresses), DEFAULT_PORT).into()
    }
}

/// The address that this host listened at in its last run.
fn last_address(mesh_dir: &MeshStateDir) -> Option<SocketAddr> {
    mesh_dir.load(StateFile::ListenAddress).ok().flatten()?.trim().parse().ok()
}

/// Retries for a moment while the address is in use: an earlier process of this host may still be closing it.
async fn bind_with_retries(bind: impl Fn() -> io::Result<Endpoint>) -> io::Result<Endpoint> {
    for _ in 0..BIND_TRIES_MAX {
        match bind() {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => tokio::time::sleep(BIND_RETRY_DELAY).await,
            bound => return bound,
        }
    }
    bind()
}

/// The secret of the QUIC stateless reset tokens. Peers notice by them at once that this host was restarted, and the
/// doctor that it runs at all. It stays the same as long as the state directory exists.
fn load_or_create_reset_secret(mesh_dir: &MeshStateDir) -> io::Result<[u8; 32]> {
    let digits = mesh_dir.load(StateFile::ResetSecret)?.map(|text| JsonBytes::Hex(text.trim().to_owned()));
    if let Some(secret) = digits.and_then(JsonBytes::decode).and_then(|bytes| bytes.try_into().ok()) {
        return Ok(secret);
    }
    let mut secret = [0; 32];
    for part in secret.chunks_mut(size_of::<u64>()) {
        part.copy_from_slice(&random_u64().to_le_bytes());
    }
    mesh_dir.save(StateFile::ResetSecret, &hex(&secret))?;
    Ok(secret)
}
