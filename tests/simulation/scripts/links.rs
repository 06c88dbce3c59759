//! Masters in different regions, and hosts with little bandwidth.

use std::time::Duration;

use mgmt_consensus::limits::MASTER_ROUND_TRIP_MAX;
use mgmt_consensus::transport::memory::PathProperties;
use mgmt_store::CommandBody;

use crate::checks::RuleResult;
use crate::scripts::mesh::{AGENT, PATIENCE, ScriptMesh, pause, within};
use crate::scripts::{RESUME, others, require};

/// A read of an attached host takes up to eight round trips.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn distant_masters_keep_their_leader(seed: u64) -> RuleResult {
    let mut mesh = ScriptMesh::formed(seed, 1, 1).await?;
    let jitter = Duration::from_millis(10);
    mesh.network.set_paths(PathProperties { delay: MASTER_ROUND_TRIP_MAX / 2, jitter, ..PathProperties::default() });
    mesh[0].call(CommandBody::IdealSize { masters: 3 }).await?;
    mesh.add(1).await?;
    mesh.add(2).await?;
    mesh.wait_for_masters(3).await?;
    for down in 0..3 {
        pause(10).await;
        mesh.kill(down);
        pause(10).await;
        let term = mesh[mesh.leader()].replica.status().term;
        // More than five minutes, in which the mesh is idle and busy by turns.
        for host in [others(3, &[down]), vec![AGENT]].concat().repeat(10) {
            mesh[host].put(mesh[host].client.map_entry("a").expect("it is a name").as_str(), "new").await?;
            let read = mesh[host].replica.read_barrier(READ_TIMEOUT).await;
            require("a read ends", (host, read.map(drop)), (host, Ok(())))?;
            pause(10).await;
        }
        require("latency causes no election", mesh[mesh.leader()].replica.leading_term(), Some(term))?;
        mesh.start(down).await;
    }
    Ok(())
}

pub(super) async fn hosts_behind_slow_links_catch_up(seed: u64) -> RuleResult {
    let mut mesh = ScriptMesh::formed(seed, 1, 0).await?;
    let value = "v".repeat(3_000);
    for key in 0..300 {
        mesh[0].put(&format!("k/{key}"), &value).await?;
    }
    // 96 to 384 kbit/s, so the store takes up to 80 s.
    let bytes_per_ms = Some(12 * (1 + seed % 4));
    mesh.network.set_paths(PathProperties { bytes_per_ms, ..PathProperties::default() });
    mesh.add(AGENT).await?;
    mesh.add(1).await?;
    within(RESUME, "a download is shown", || mesh[AGENT].feed().download.is_some()).await?;
    let all_have = |key| [AGENT, 1].iter().all(|host| mesh[*host].value(key).is_some());
    within(2 * PATIENCE, "a slow snapshot arrives", || all_have("k/299")).await?;
    mesh[0].put("k/large", &value.repeat(20)).await?;
    within(PATIENCE, "a slow entry arrives", || all_have("k/large")).await
}
