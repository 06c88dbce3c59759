//! The methods of etcd's API by their paths: those that are offered, and what to use instead of the others.

use crate::codec::Codec;
use crate::status::{Code, Status};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ApiMethod {
    Range,
    Put,
    DeleteRange,
    Txn,
    Compact,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseKeepAlive,
    LeaseTimeToLive,
    LeaseLeases,
    Lock,
    Unlock,
    MemberList,
    Status,
    Alarm,
    Hash,
    /// A call that has nothing to do or to report here.
    Harmless,
}

/// The beginnings of paths in gRPC and in JSON, with the remedy.
const REMEDIES: [(&str, &str, &str); 10] = [
    ("Auth/", "auth/", "list local users in the etcd.users setting, and use `mgmt cluster allow`"),
    ("Cluster/MemberAdd", "cluster/member/add", "use `mgmt token create`, and `mgmt join` on the new host"),
    ("Cluster/MemberRemove", "cluster/member/remove", "use `mgmt cluster remove HOST`"),
    ("Cluster/MemberUpdate", "cluster/member/update", "hosts report their addresses themselves; see `mgmt members`"),
    ("Cluster/MemberPromote", "cluster/member/promote", "the leader chooses the masters; see `mgmt cluster size`"),
    ("Maintenance/MoveLeader", "maintenance/transfer-leadership", "use `mgmt cluster transfer`"),
    ("Maintenance/Snapshot", "maintenance/snapshot", "use `mgmt snapshot save`"),
    ("Maintenance/Downgrade", "maintenance/downgrade", "the feature level in `mgmt status` cannot be lowered"),
    ("KV/RangeStream", "kv/rangestream", "use Range with a limit, or `mgmt kv list`"),
    ("Election/", "election/", "use `mgmt lock`, or a client-side election built on keys, as `etcdctl elect` does"),
];

impl ApiMethod {
    pub(super) fn find(codec: Codec, path: &str) -> Result<Self, Status> {
        let starts = match codec {
            Codec::Grpc => ["/etcdserverpb.", "/v3lockpb.", "/v3electionpb."],
            Codec::Json => ["/v3/", "/v3beta/", "/v3alpha/"],
        };
        let name = starts.iter().find_map(|start| path.strip_prefix(start)).unwrap_or(path);
        Ok(match name {
            "KV/Range" | "kv/range" => Self::Range,
            "KV/Put" | "kv/put" => Self::Put,
            "KV/DeleteRange" | "kv/deleterange" => Self::DeleteRange,
            "KV/Txn" | "kv/txn" => Self::Txn,
            "KV/Compact" | "kv/compaction" => Self::Compact,
            "Watch/Watch" | "watch" => Self::Watch,
            "Lease/LeaseGrant" | "lease/grant" => Self::LeaseGrant,
            "Lease/LeaseRevoke" | "lease/revoke" | "kv/lease/revoke" => Self::LeaseRevoke,
            "Lease/LeaseKeepAlive" | "lease/keepalive" => Self::LeaseKeepAlive,
            "Lease/LeaseTimeToLive" | "lease/timetolive" | "kv/lease/timetolive" => Self::LeaseTimeToLive,
            "Lease/LeaseLeases" | "lease/leases" | "kv/lease/leases" => Self::LeaseLeases,
            "Lock/Lock" | "lock/lock" => Self::Lock,
            "Lock/Unlock" | "lock/unlock" => Self::Unlock,
            "Cluster/MemberList" | "cluster/member/list" => Self::MemberList,
            "Maintenance/Status" | "maintenance/status" => Self::Status,
            "Maintenance/Alarm" | "maintenance/alarm" => Self::Alarm,
            "Maintenance/Hash" | "Maintenance/HashKV" | "maintenance/hash" | "maintenance/hashkv" => Self::Hash,
            // The store frees its space itself, and logins are never enabled.
            "Maintenance/Defragment" | "maintenance/defragment" | "Auth/AuthStatus" | "auth/status" => Self::Harmless,
            // Clients with a password continue without it after this error.
            "Auth/Authenticate" | "auth/authenticate" => return Err(Status::AUTH_NOT_ENABLED),
            _ => return Err(refusal(codec, name)),
        })
    }
}

fn refusal(codec: Codec, name: &str) -> Status {
    let general = "the etcd API supports keys, watches, leases and locks; see `mgmt explain etcd`";
    match REMEDIES.iter().find(|(grpc, json, _)| name.starts_with(grpc) || name.starts_with(json)) {
        Some((_, _, remedy)) => not_offered(name, remedy),
        None if name.starts_with("/v2/") => not_offered("the v2 API", "set the client to v3, or use `mgmt kv`"),
        None if name == "/metrics" => not_offered(name, "use `mgmt metrics`"),
        None if codec == Codec::Json => Status { code: Code::NotFound, ..not_offered(name, general) },
        None => not_offered(name, general),
    }
}

fn not_offered(name: &str, remedy: &str) -> Status {
    Status::new(Code::Unimplemented, format_args!("{name:.100} is not supported: {remedy}"))
}
