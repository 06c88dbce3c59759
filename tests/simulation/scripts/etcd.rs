//! Scripts for the etcd API, on masters and on an attached host.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join, join_all};
use futures_util::{StreamExt as _, stream};
use mgmt_consensus::testing::SimRuntime;
use mgmt_etcd::access::{Caller, Rights};
use mgmt_etcd::messages::{
    DELETE, DeleteRangeRequest, KeyValue, Lease, LeaseGrantRequest, PUT, PutRequest, RangeRequest, RequestOp,
    ResponseHeader, TxnRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use mgmt_etcd::service::watches::WatchStream;
use mgmt_etcd::service::{MemberIdentity, RaftFacts, Service};
use mgmt_etcd::status::{Code, Status};
use mgmt_store::client::replica_proposer::ReplicaProposer;
use mgmt_store::{CommandBody, LeaseId};
use openraft::AsyncRuntime as _;

use super::mesh::{AGENT, CorruptibleStore, PATIENCE, ScriptHost, ScriptMesh, name, pause, peer, role, within};
use super::{RESUME, others, require};
use crate::checks::{RuleResult, violated};
use crate::platform::SimHostPlatform;

/// Three of these values fill an answer of a watch.
const LARGE_VALUE_BYTES: usize = 50 << 10;

impl RaftFacts for ScriptHost {
    fn applied_term(&self) -> u64 {
        self.replica.applied_term()
    }

    fn leader(&self) -> Option<u64> {
        unreachable!("no script asks for the status")
    }

    fn lease_time_left(&self, _: LeaseId, _: Duration) -> BoxFuture<'_, Option<Duration>> {
        unreachable!("no script asks for the time left")
    }
}

/// The API of one host, as root sees it.
struct Endpoint {
    service: Arc<Service<ReplicaProposer<SimHostPlatform, CorruptibleStore>>>,
    caller: Arc<Caller>,
}

impl Endpoint {
    fn of(mesh: &ScriptMesh, host: usize) -> Self {
        let member =
            MemberIdentity { cluster: 1, id: host as u64 + 1, host: name(host).to_string(), role: role(peer(host)) };
        let service = Service::new(mesh[host].client.with_more_sessions(), member, Arc::new(mesh[host].clone()));
        Self { service: Arc::new(service), caller: Arc::new(Caller::new("root".to_owned(), Rights::all())) }
    }

    async fn put(&self, key: &str, lease: i64) -> Result<i64, Status> {
        let request = PutRequest { key: key.to_owned().into(), lease, ..PutRequest::default() };
        Ok(revision(self.service.put(&self.caller, request).await?.header))
    }

    async fn get(&self, key: &str, serializable: bool) -> Result<Option<KeyValue>, Status> {
        self.service.ready().await?;
        let request = RangeRequest { key: key.to_owned().into(), serializable, ..RangeRequest::default() };
        Ok(self.service.range(&self.caller, request).await?.kvs.pop())
    }

    async fn grant(&self, ttl: i64) -> RuleResult<i64> {
        Ok(answered(self.service.lease_grant(&self.caller, LeaseGrantRequest { ttl, id: 0 }).await)?.id)
    }

    async fn renew(&self, id: i64) -> Result<i64, Code> {
        code(self.service.lease_keep_alive(&self.caller, Lease { id }).await).map(|answer| answer.ttl)
    }

    /// Opens a watch, and drops it after its first events.
    async fn first_events(&self, start_revision: i64) -> RuleResult<WatchResponse> {
        let (key, range_end) = ("app/".into(), "app0".into());
        let create = WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() };
        let requests = stream::iter([Ok(WatchRequest { create_request: Some(create), ..WatchRequest::default() })]);
        let mut watch = WatchStream::new(self.service.clone(), self.caller.clone(), requests.boxed());
        require("a watch is created", answered(watch.next().await)?.created, true)?;
        match SimRuntime::timeout(PATIENCE, watch.next()).await {
            Ok(answer) => answered(answer),
            Err(_) => violated("a watch gets each change once", format!("nothing from {start_revision} on")),
        }
    }
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.expect("each answer has a header").revision
}

fn code<T>(result: Result<T, Status>) -> Result<T, Code> {
    result.map_err(|status| status.code)
}

fn answered<T>(result: Result<T, Status>) -> RuleResult<T> {
    result.or_else(|status| violated("calls succeed", format!("{status:?}")))
}

/// Three masters and an agent that may write below `app/`, with the API of the two followers and of the agent.
async fn formed(seed: u64) -> RuleResult<(ScriptMesh, [Endpoint; 3])> {
    let mesh = ScriptMesh::formed(seed, 3, 1).await?;
    mesh[0].call(CommandBody::Allow { hosts: "*".into(), prefix: "app/".into() }).await?;
    let followers = others(3, &[mesh.leader()]);
    let endpoints = [followers[0], followers[1], AGENT].map(|host| Endpoint::of(&mesh, host));
    for endpoint in &endpoints {
        answered(endpoint.service.ready().await)?;
    }
    Ok((mesh, endpoints))
}

pub(super) async fn an_etcd_write_names_its_own_revision(seed: u64) -> RuleResult {
    let (mut mesh, endpoints) = formed(seed).await?;
    let write = async |client: usize| {
        let (own, other) = (&endpoints[client % 3], &endpoints[(client + 1) % 3]);
        for round in 0..5 {
            let key = format!("app/{client}/{round}");
            let written = match own.put(&key, 0).await {
                // The change of leaders may take longer than one call. The last round comes after it.
                Err(status) if status.code == Code::Unavailable && round < 4 => continue,
                result => answered(result)?,
            };
            let local = answered(own.get(&key, true).await)?;
            require("a host has its own write, once", local.as_ref().map(|kv| kv.version), Some(1))?;
            require("a write names its own revision", Some(written), local.as_ref().map(|kv| kv.mod_revision))?;
            require("other hosts read an answered write", answered(other.get(&key, false).await)?, local)?;
        }
        Ok(())
    };
    let fault = async {
        SimRuntime::sleep(Duration::from_millis(seed % 40)).await;
        mesh.kill(mesh.leader());
    };
    join(join_all((0..24).map(write)), fault).await.0.into_iter().collect()
}

/// Clients open all their watches on one stream, which may be older than their last write.
pub(super) async fn an_etcd_watch_starts_after_the_writes_of_its_host(seed: u64) -> RuleResult {
    let (_mesh, endpoints) = formed(seed).await?;
    for endpoint in endpoints.iter().cycle().take(12) {
        let create_request = Some(WatchCreateRequest { key: "app/a".into(), ..WatchCreateRequest::default() });
        let requests = stream::iter([Ok(WatchRequest { create_request, ..WatchRequest::default() })]);
        let mut watch = WatchStream::new(endpoint.service.clone(), endpoint.caller.clone(), requests.boxed());
        let written = answered(endpoint.put("app/a", 0).await)?;
        let start = revision(answered(watch.next().await)?.header);
        require("a new watch starts after an answered write", start >= written, true)?;
    }
    Ok(())
}

/// The client resumes as those of etcd do: after the revision of the last event that it has seen.
pub(super) async fn an_etcd_watch_resumes_on_any_host(seed: u64) -> RuleResult {
    let (mut mesh, endpoints) = formed(seed).await?;
    let (Endpoint { service, caller }, keys) = (&endpoints[0], ["app/a", "app/b", "app/c", "app/d"]);
    let put = |key: &'static str| {
        let put = PutRequest { key: key.into(), value: vec![0; LARGE_VALUE_BYTES].into(), ..PutRequest::default() };
        RequestOp { request_put: Some(put), ..RequestOp::default() }
    };
    let (mut changes, mut previous) = (Vec::new(), None);
    for round in 0..3 {
        if round == seed % 3 {
            mesh.kill(mesh.leader());
            mesh.cut(&[AGENT], &others(3, &[]));
        }
        mesh[mesh.hosts.keys().copied().next().expect("a master runs")].put("k/other", "unseen").await?;
        let txn = TxnRequest { success: keys.map(put).into(), ..TxnRequest::default() };
        let at = revision(answered(service.txn(caller, txn).await)?.header);
        changes.extend(keys.map(|key| (at, PUT, key.into(), previous)));
        previous = Some(at);
    }
    let all = DeleteRangeRequest { key: "app/".into(), range_end: "app0".into(), prev_kv: false };
    let last = revision(answered(service.delete_range(caller, all).await)?.header);
    changes.extend(keys.map(|key| (last, DELETE, key.into(), previous)));
    // The agent is still behind when its turn comes.
    mesh.heal();
    let (mut seen, mut start) = (Vec::new(), changes[0].0);
    for endpoint in endpoints.iter().cycle().take(changes.len()) {
        for event in endpoint.first_events(start).await?.events {
            let kv = event.kv.expect("each event has a key");
            start = kv.mod_revision + 1;
            seen.push((kv.mod_revision, event.kind, kv.key, event.prev_kv.map(|kv| kv.mod_revision)));
        }
        if start > last {
            break;
        }
    }
    require("a watch gets each change once", seen, changes)
}

pub(super) async fn an_etcd_lease_has_ended_only_if_the_leader_says_so(seed: u64) -> RuleResult {
    const RULE: &str = "silence ends no lease";
    let (mesh, [follower, _, agent]) = formed(seed).await?;
    let lease = agent.grant(30).await?;
    answered(agent.put("app/lock", lease).await)?;
    for host in [AGENT, mesh.leader()] {
        let cut_off = Endpoint::of(&mesh, host);
        SimRuntime::sleep(Duration::from_millis(seed.wrapping_mul(131) % 1_500)).await;
        mesh.cut(&[host], &others(3, &[host]));
        require(RULE, cut_off.renew(lease).await, Err(Code::Unavailable))?;
        require(RULE, cut_off.renew(follower.grant(5).await?).await, Err(Code::Unavailable))?;
        let noticed = SimRuntime::timeout(2 * RESUME, cut_off.service.leader_lost()).await;
        require("a stream that needs a leader ends", noticed.is_ok(), true)?;
        mesh.heal();
        pause(5).await;
        require(RULE, cut_off.renew(lease).await, Ok(30))?;
    }
    within(PATIENCE, "a lease ends without renewals", || mesh[0].value("k/app/lock").is_none()).await?;
    require("the end of a lease is reported", agent.renew(lease).await, Ok(0))
}

pub(super) async fn an_etcd_lease_is_renewed_at_once_and_by_other_hosts(seed: u64) -> RuleResult {
    const RULE: &str = "a new lease can be renewed";
    let (mut mesh, [follower, _, agent]) = formed(seed).await?;
    // The API repeats a refused renewal, so only the client of the store shows the leader's first answer.
    let client = mesh[mesh.leader()].client.clone();
    let (own, _) = client.grant(5, PATIENCE).await.or_else(|error| violated("commands succeed", error.to_string()))?;
    require(RULE, client.renew(own, PATIENCE).await, Ok(true))?;
    let leader = Endpoint::of(&mesh, mesh.leader());
    for (granting, renewing) in [(&leader, &leader), (&agent, &agent), (&leader, &agent), (&agent, &follower)] {
        require(RULE, renewing.renew(granting.grant(5).await?).await, Ok(5))?;
    }
    let lease = leader.grant(5).await?;
    answered(leader.put("app/lock", lease).await)?;
    for round in 0..15 {
        if round == seed % 5 {
            mesh.kill(mesh.leader());
        }
        require("a lease outlives the host that has granted it", agent.renew(lease).await, Ok(5))?;
        pause(1).await;
    }
    require("a key stays with its lease", answered(agent.get("app/lock", false).await)?.is_some(), true)?;
    answered(follower.put("foreign", lease).await)?;
    require("a host renews only keys that it may write", agent.renew(lease).await, Err(Code::PermissionDenied))
}

pub(super) async fn the_etcd_api_shows_no_old_state_after_a_crash(seed: u64) -> RuleResult {
    const RULE: &str = "a host never goes back";
    let (mut mesh, [_, _, agent]) = formed(seed).await?;
    let written = answered(agent.put("app/primary", 0).await)?;
    mesh.kill(AGENT);
    mesh.cut(&[AGENT], &others(3, &[]));
    mesh.start(AGENT).await;
    let agent = Endpoint::of(&mesh, AGENT);
    require(RULE, code(agent.get("app/primary", true).await), Err(Code::Unavailable))?;
    mesh.heal();
    within(PATIENCE, "a host resumes", || mesh[AGENT].feed().is_current).await?;
    require(RULE, answered(agent.get("app/primary", true).await)?.map(|kv| kv.mod_revision), Some(written))
}
