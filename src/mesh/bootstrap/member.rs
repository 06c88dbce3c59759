//! The part of a member in the bootstrap of other hosts. It answers them with its mesh, so that they join. It also
//! announces the mesh to its seeds, because a seed may have been away and know no other host.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;

use mgmt_consensus::pki::proof::SharedSecret;

use crate::bootstrap::{BootstrapConfig, BootstrapNetwork, KeyingMaterial, seal, send_request};
use crate::discovery::seeds::resolve_seeds;
use crate::messages::bootstrap::{
    self, BootstrapAnswer, BootstrapHost, BootstrapRequest, BootstrapRequestKind, MeshInvitation, SealError,
};

/// Delay between two announcements to the seeds: doubles from the first value to the second.
const ANNOUNCE_DELAY_MIN: Duration = Duration::from_secs(1);
const ANNOUNCE_DELAY_MAX: Duration = Duration::from_secs(30);

/// The answer of a member to a host that bootstraps, or to another member that announces its mesh.
#[must_use]
pub fn answer_as_member(
    secret: &SharedSecret,
    from: SocketAddr,
    keying_material: &KeyingMaterial,
    message: &[u8],
    mesh: MeshInvitation,
) -> Bytes {
    match bootstrap::open_request(secret, keying_material, message) {
        Ok(request) => {
            if let BootstrapRequestKind::Come(other) = &request.what {
                check_same_cluster(&mesh, other, from, &mut BTreeSet::new());
            }
            seal(secret, keying_material, &BootstrapAnswer::Member(mesh))
        }
        Err(SealError::WrongSecret) => bootstrap::wrong_secret_answer(),
        Err(error) => seal(secret, keying_material, &BootstrapAnswer::Refused { why: error.to_string() }),
    }
}

/// Announces this member's mesh to the seeds until dropped. `mesh` returns the current announcement.
pub async fn announce_to_seeds<N: BootstrapNetwork>(
    network: N,
    config: BootstrapConfig,
    own_host: BootstrapHost,
    listen: SocketAddr,
    mesh: impl Fn() -> MeshInvitation,
) {
    let (mut delay, mut reported) = (ANNOUNCE_DELAY_MIN, BTreeSet::new());
    loop {
        let mut requests = JoinSet::new();
        for address in resolve_seeds(&config.seeds).await.addresses.into_iter().filter(|address| *address != listen) {
            let kind = BootstrapRequestKind::Come(mesh());
            let request = BootstrapRequest {
                from: own_host.clone(),
                expect: config.expect,
                what: kind,
                seen: Vec::new(),
                seeds: config.seed_fingerprint(),
            };
            requests.spawn(send_request(network.clone(), config.secret.clone(), address, request));
        }
        let (asked, mut members) = (requests.len(), 0);
        while let Some(answer) = requests.join_next().await {
            if let Ok((address, Ok(BootstrapAnswer::Member(other)))) = answer {
                check_same_cluster(&mesh(), &other, address, &mut reported);
                members += 1;
            }
        }
        // Each request costs a handshake, and no seed is waiting for one.
        if asked > 0 && members == asked {
            delay = ANNOUNCE_DELAY_MAX;
        }
        tokio::time::sleep(delay).await;
        delay = (delay * 2).min(ANNOUNCE_DELAY_MAX);
    }
}

/// Logs an error if two clusters use one bootstrap secret: they cannot merge.
fn check_same_cluster(
    own: &MeshInvitation,
    other: &MeshInvitation,
    address: SocketAddr,
    reported: &mut BTreeSet<SocketAddr>,
) {
    if own.cluster != other.cluster && reported.insert(address) {
        tracing::error!(
            "mesh: {address} has the same bootstrap secret but is in another cluster ({}) than this host ({}). \
             Clusters cannot merge: run `mgmt cluster leave` on the hosts of one cluster, then join them to the other",
            mgmt_consensus::ClusterId(other.cluster.0),
            mgmt_consensus::ClusterId(own.cluster.0)
        );
    }
}
