//! Finds hosts that are too far apart to be masters of one mesh.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use mgmt_base::control::members::{Member, MemberList, MemberRole};
use mgmt_consensus::limits::{MASTER_ROUND_TRIP_MAX, RAFT_MEMBERS_MAX};
use tokio::time::Instant;

use crate::admin::doctor::{Finding, ProbeResult, probe_network};

/// A lost packet makes a round trip look longer, so the shortest of these counts.
const MEASUREMENTS: u32 = 3;

/// Describes the round trip to an address, if it is too long for masters. One quick answer proves that it is not.
pub async fn excessive_latency(address: SocketAddr) -> Option<String> {
    let mut shortest: Option<Duration> = None;
    for _ in 0..MEASUREMENTS {
        let start = Instant::now();
        if probe_network(address).await != ProbeResult::Answered {
            break;
        }
        let round_trip = start.elapsed();
        if round_trip <= MASTER_ROUND_TRIP_MAX {
            return None;
        }
        shortest = shortest.into_iter().chain([round_trip]).min();
    }
    Some(format!(
        "a round trip takes {} ms, and the latency between masters must be at most {} ms",
        shortest?.as_millis(),
        MASTER_ROUND_TRIP_MAX.as_millis()
    ))
}

/// Measures the latency to the other masters and spares, if this host is one of them. A spare that is catching up is
/// skipped, because the transfer delays the probes.
pub async fn check_latencies(list: &MemberList, own_host: &str) -> Vec<Finding> {
    let is_measured = |member: &&Member| !member.attached && (member.role == MemberRole::Master || !member.catching_up);
    let (own, others): (Vec<&Member>, Vec<&Member>) =
        list.members.iter().filter(is_measured).partition(|member| member.host == own_host);
    if own.is_empty() {
        return Vec::new();
    }
    join_all(others.into_iter().take(RAFT_MEMBERS_MAX).map(latency_finding)).await.into_iter().flatten().collect()
}

async fn latency_finding(member: &Member) -> Option<Finding> {
    let latency = excessive_latency(member.address.as_ref()?.parse().ok()?).await?;
    Some(Finding::warning(
        "latency",
        format!("{} is too far away, and may be shown as down: {latency}", member.host),
        "choose masters that are closer together. Distant hosts work with the agent role: run \
         `mgmt cluster leave` there, and join again with a token from `mgmt token create`",
    ))
}
