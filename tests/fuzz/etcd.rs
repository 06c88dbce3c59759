//! Requests of the etcd API, by gRPC and as JSON. An input is the body of a call, and is read as each type of request.

use std::fmt::Debug;

use bytes::Bytes;
use mgmt_etcd::codec::{Codec, Message};
use mgmt_etcd::messages::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, Empty, Lease, LeaseGrantRequest, LeaseTimeToLiveRequest,
    LockRequest, PutRequest, RangeRequest, TxnRequest, UnlockRequest, WatchRequest,
};
use mgmt_etcd::server::authority::{PREFACE, passed};

const REQUEST_TYPES: [fn(Codec, &Bytes); 13] = [
    round_trip::<AlarmRequest>,
    round_trip::<CompactionRequest>,
    round_trip::<DeleteRangeRequest>,
    round_trip::<Empty>,
    round_trip::<Lease>,
    round_trip::<LeaseGrantRequest>,
    round_trip::<LeaseTimeToLiveRequest>,
    round_trip::<LockRequest>,
    round_trip::<PutRequest>,
    round_trip::<RangeRequest>,
    round_trip::<TxnRequest>,
    round_trip::<UnlockRequest>,
    round_trip::<WatchRequest>,
];

/// A readable request survives both encodings.
fn round_trip<T: Message + Debug>(codec: Codec, bytes: &Bytes) {
    let Ok(request) = codec.decode::<T>(bytes) else { return };
    for other in [Codec::Grpc, Codec::Json] {
        match other.decode::<T>(&other.encode(&request).into()) {
            Ok(again) => assert_eq!(again, request),
            // Each encoding counts the parts of a request in its own way.
            Err(status) => assert!(other != codec && status.message.contains("too many operations"), "{status:?}"),
        }
    }
}

/// Splits a body into messages. Where a message ends does not depend on how its bytes arrive.
fn body(codec: Codec, bytes: &[u8]) {
    let mut rest = Bytes::copy_from_slice(bytes);
    while let Ok(Some(length)) = codec.first_length(&rest, true) {
        assert!((1..=rest.len()).contains(&length));
        let message = rest.split_to(length);
        assert_eq!(codec.first_length(&message, true), Ok(Some(length)));
        for arrived in [0, length / 2, length - 1] {
            assert_eq!(codec.first_length(&message[..arrived], false), Ok(None));
        }
        REQUEST_TYPES.iter().for_each(|check| check(codec, &message));
    }
    assert!(rest.trim_ascii().is_empty() || codec.first_length(&rest, true).is_err(), "no rest is dropped in silence");
    REQUEST_TYPES.iter().for_each(|check| check(codec, &rest));
}

/// A body of gRPC. What follows the last whole message is decoded too, whatever length it announces.
pub fn grpc(bytes: &[u8]) {
    body(Codec::Grpc, bytes);
}

/// A body of JSON.
pub fn json(bytes: &[u8]) {
    body(Codec::Json, bytes);
}

/// Frames of HTTP/2. Only the payload of headers changes, in the same way however the bytes arrive.
pub fn frames(bytes: &[u8]) {
    let sent = [PREFACE, bytes].concat();
    let whole = passed(sent.clone(), sent.len());
    assert!([1, 7].into_iter().all(|piece_bytes| passed(sent.clone(), piece_bytes) == whole));
    let mut start = PREFACE.len();
    while let Some(&[a, b, c, kind, ..]) = sent[start..].first_chunk::<9>() {
        let end = sent.len().min(start + 9 + u32::from_be_bytes([0, a, b, c]) as usize);
        let unchanged = start..if kind == 1 { start + 9 } else { end };
        assert_eq!(whole[unchanged.clone()], sent[unchanged]);
        start = end;
    }
}
