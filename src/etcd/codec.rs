//! The two encodings of messages. Decoding takes memory in proportion to the input, with a small factor.

use std::any::TypeId;

use bytes::Bytes;
use mgmt_store::model::limits::{TXN_DEPTH_MAX, TXN_OPS_MAX};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use serde::de::IgnoredAny;

use crate::json::Json;
use crate::messages::TxnRequest;
use crate::status::{Code, Status};

/// The size of a request in protobuf, as in etcd.
pub(crate) const REQUEST_BYTES_MAX: usize = 3 << 19;
/// The same in JSON, where bytes take a third more, and the fields have names.
pub(crate) const JSON_BYTES_MAX: usize = (2 << 20) + (64 << 10);
/// Values in one request in JSON: enough for each field of the largest transaction.
const JSON_VALUES_MAX: usize = 16 * TXN_OPS_MAX;
/// In gRPC, a flag for compression and the length precede each message.
const PREFIX_BYTES: usize = 5;

/// A message of the API.
pub trait Message: prost::Message + Json + 'static {}

impl<T: prost::Message + Json + 'static> Message for T {}

/// An encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Codec {
    /// Protobuf in the frames of gRPC.
    Grpc,
    Json,
}

impl Codec {
    /// The length of the first message in the bytes that have arrived, if it is complete. JSON is split only when the
    /// whole body is there.
    ///
    /// # Errors
    /// The message is too large, compressed or cut off.
    pub fn first_length(self, bytes: &[u8], is_whole_body: bool) -> Result<Option<usize>, Status> {
        let length = match (self, bytes.first_chunk::<PREFIX_BYTES>()) {
            (Self::Json, _) if bytes.len() > JSON_BYTES_MAX => return Err(Status::TOO_LARGE),
            (Self::Json, _) if !is_whole_body => return Ok(None),
            (Self::Json, _) => {
                let mut values = serde_json::Deserializer::from_slice(bytes).into_iter::<IgnoredAny>();
                return Ok(values.next().transpose().map_err(malformed)?.map(|_| values.byte_offset()));
            }
            (Self::Grpc, Some([0, length @ ..])) => u32::from_be_bytes(*length) as usize,
            (Self::Grpc, Some(_)) => return Err(Status::new(Code::Unimplemented, "compression is not supported")),
            (Self::Grpc, None) => 0,
        };
        match PREFIX_BYTES.saturating_add(length) {
            _ if length > REQUEST_BYTES_MAX => Err(Status::TOO_LARGE),
            end if end <= bytes.len() => Ok(Some(end)),
            _ if is_whole_body && !bytes.is_empty() => Err(malformed("it is truncated")),
            _ => Ok(None),
        }
    }

    /// Decodes a message of that length.
    ///
    /// # Errors
    /// It is malformed, or has too many parts.
    pub fn decode<T: Message>(self, bytes: &Bytes) -> Result<T, Status> {
        if self == Self::Json {
            // Base 64 has none of these characters.
            if bytes.iter().filter(|byte| matches!(byte, b',' | b'{' | b'[')).count() > JSON_VALUES_MAX {
                return Err(Status::TOO_MANY_OPS);
            }
            return T::read(&serde_json::from_slice(bytes).map_err(malformed)?, &[]).map_err(malformed);
        }
        let message = bytes.slice(PREFIX_BYTES.min(bytes.len())..);
        if TypeId::of::<T>() == TypeId::of::<TxnRequest>() {
            count_parts(&message, 1, &mut 0)?;
        }
        T::decode(message).map_err(malformed)
    }

    #[must_use]
    pub fn encode(self, message: &impl Message) -> Vec<u8> {
        if self == Self::Json {
            let mut text = String::new();
            message.write(&mut text, &[]);
            return text.into_bytes();
        }
        let length = message.encoded_len();
        let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
        bytes.push(0);
        bytes.extend(u32::try_from(length).expect("limits bound each answer").to_be_bytes());
        message.encode(&mut bytes).expect("a vector takes all bytes");
        bytes
    }
}

fn malformed(why: impl std::fmt::Display) -> Status {
    Status::invalid(format_args!("cannot decode the request: {why}"))
}

/// Counts the parts of a transaction before it is decoded: an empty one has two bytes, and takes hundreds in memory.
fn count_parts(mut txn: &[u8], depth: usize, count: &mut usize) -> Result<(), Status> {
    while let Some((list, mut part)) = next_field(&mut txn)? {
        *count += 1;
        if *count > TXN_OPS_MAX || depth > TXN_DEPTH_MAX {
            return Err(Status::TOO_MANY_OPS);
        }
        while let Some((kind, inner)) = next_field(&mut part)? {
            // `request_txn` in `success` or `failure`.
            if matches!((list, kind), (2 | 3, 4)) {
                count_parts(inner, depth + 1, count)?;
            }
        }
    }
    Ok(())
}

/// The number and the contents of the next field that has a length.
fn next_field<'a>(bytes: &mut &'a [u8]) -> Result<Option<(u32, &'a [u8])>, Status> {
    while !bytes.is_empty() {
        let (number, wire_type) = decode_key(bytes).map_err(malformed)?;
        if wire_type == WireType::LengthDelimited {
            let length = usize::try_from(decode_varint(bytes).map_err(malformed)?).map_err(malformed)?;
            return Ok(Some((number, bytes.split_off(..length).ok_or_else(|| malformed("it is truncated"))?)));
        }
        skip_field(wire_type, number, bytes, DecodeContext::default()).map_err(malformed)?;
    }
    Ok(None)
}
