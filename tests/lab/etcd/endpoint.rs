//! Calls to the etcd API of a host in the lab's network.

use std::net::TcpStream;

use bytes::Bytes;
use mgmt_etcd::messages::{
    Compare, Lease, LeaseGrantRequest, LeaseResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use mgmt_testkit::grpc::{GrpcCall, GrpcClient, GrpcError};
use mgmt_testkit::wait::{WAIT_MAX, wait_within};

use crate::tools::network::LabNetwork;

/// Each host has its own loopback interface.
pub(crate) const ADDRESS: &str = "127.0.0.1:2379";
pub(crate) const UNAVAILABLE: u8 = 14;
const COMPARE_VERSION: i32 = 0;
const COMPARE_VALUE: i32 = 3;

/// A connection to one host.
pub(crate) struct Endpoint(pub(super) GrpcClient);

impl Endpoint {
    pub(crate) fn connect(network: &LabNetwork, host: usize) -> Result<Self, GrpcError> {
        let socket = network.run_on(host, || TcpStream::connect(ADDRESS));
        GrpcClient::over(socket.map_err(|error| GrpcError::Transport(error.to_string()))?).map(Self)
    }

    pub(crate) fn get(&mut self, key: impl AsRef<[u8]>) -> Result<RangeResponse, GrpcError> {
        let key = Bytes::copy_from_slice(key.as_ref());
        self.0.call("/etcdserverpb.KV/Range", &RangeRequest { key, ..Default::default() })
    }

    /// The lease id 0 means that the key has no lease.
    pub(crate) fn put(&mut self, key: &str, value: &str, lease: i64) -> Result<PutResponse, GrpcError> {
        self.0.call("/etcdserverpb.KV/Put", &PutRequest { lease, ..put_request(key, value) })
    }

    /// Sets a key if it has the value `was`, or none.
    pub(super) fn swap(&mut self, key: &str, was: Option<&str>, new: &str) -> Result<TxnResponse, GrpcError> {
        let (target, value) = was.map_or((COMPARE_VERSION, Bytes::new()), |was| (COMPARE_VALUE, bytes(was)));
        let compare = vec![Compare { key: bytes(key), target, value, ..Default::default() }];
        let success = vec![RequestOp { request_put: Some(put_request(key, new)), ..Default::default() }];
        self.0.call("/etcdserverpb.KV/Txn", &TxnRequest { compare, success, failure: Vec::new() })
    }

    /// Returns the id of a new lease.
    pub(crate) fn grant(&mut self, ttl: i64) -> Result<i64, GrpcError> {
        Ok(self.0.call::<LeaseResponse>("/etcdserverpb.Lease/LeaseGrant", &LeaseGrantRequest { ttl, id: 0 })?.id)
    }

    /// Renews a lease once, and returns its TTL.
    pub(super) fn keep_alive(&mut self, id: i64) -> Result<i64, GrpcError> {
        Ok(self.0.call::<LeaseResponse>("/etcdserverpb.Lease/LeaseKeepAlive", &Lease { id })?.ttl)
    }

    /// Opens a watch of the keys below `folder/`.
    pub(super) fn watch(&mut self, folder: &str, start_revision: i64) -> Result<GrpcCall, GrpcError> {
        let (key, range_end) = (format!("{folder}/").into(), format!("{folder}0").into());
        let create_request = Some(WatchCreateRequest { key, range_end, start_revision, ..Default::default() });
        let mut call = self.0.open("/etcdserverpb.Watch/Watch")?;
        call.send(&WatchRequest { create_request, ..Default::default() })?;
        let first: WatchResponse = call.receive()?;
        assert!(first.created && !first.canceled && first.events.is_empty(), "{first:?}");
        Ok(call)
    }
}

fn bytes(text: &str) -> Bytes {
    text.to_owned().into()
}

fn put_request(key: &str, value: &str) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..Default::default() }
}

pub(super) fn no_leader() -> GrpcError {
    GrpcError::Status(UNAVAILABLE, "etcdserver: no leader".to_owned())
}

/// Checks that an error is one after which clients try again.
#[track_caller]
pub(super) fn expect_temporary(error: &GrpcError) {
    assert!(!matches!(error, GrpcError::Status(code, _) if *code != UNAVAILABLE), "{error:?}");
}

/// Repeats calls on new connections while they fail with such an error.
#[track_caller]
pub(crate) fn when_available<T>(
    network: &LabNetwork,
    host: usize,
    calls: impl Fn(&mut Endpoint) -> Result<T, GrpcError>,
) -> T {
    let mut result = Err(GrpcError::Timeout);
    wait_within(WAIT_MAX, || {
        result = Endpoint::connect(network, host).and_then(|mut api| calls(&mut api)).inspect_err(expect_temporary);
        result.is_ok()
    });
    result.unwrap_or_else(|error| panic!("host {host} stays unavailable: {error:?}"))
}
