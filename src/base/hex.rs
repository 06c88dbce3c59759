//! Bytes and ids in messages, as lower-case hexadecimal digits.

use std::fmt;

use mgmt_consensus::{ClusterId, PeerId};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use mgmt_host::system::hex::{hex, unhex};

/// A fixed number of bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct HexBytes<const N: usize>(pub [u8; N]);

/// Any number of bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct HexBlob(pub Vec<u8>);

/// An id of 128 bits, printed as 32 digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HexId(pub u128);

fn deserialize_hex<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let text = String::deserialize(deserializer)?;
    let lower_case = !text.bytes().any(|byte| byte.is_ascii_uppercase());
    unhex(&text).filter(|_| lower_case).ok_or_else(|| D::Error::custom("not lower-case hexadecimal digits"))
}

impl<const N: usize> Serialize for HexBytes<N> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex(&self.0))
    }
}

impl<'de, const N: usize> Deserialize<'de> for HexBytes<N> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes: [u8; N] =
            deserialize_hex(deserializer)?.try_into().map_err(|_| D::Error::custom(format_args!("not {N} bytes")))?;
        Ok(Self(bytes))
    }
}

impl Serialize for HexBlob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex(&self.0))
    }
}

impl<'de> Deserialize<'de> for HexBlob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize_hex(deserializer).map(Self)
    }
}

impl Serialize for HexId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex(&self.0.to_be_bytes()))
    }
}

impl<'de> Deserialize<'de> for HexId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        HexBytes::<16>::deserialize(deserializer).map(|bytes| Self(u128::from_be_bytes(bytes.0)))
    }
}

impl<const N: usize> fmt::Debug for HexBytes<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{N} bytes")
    }
}

impl fmt::Debug for HexBlob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Debug for HexId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl From<ClusterId> for HexId {
    fn from(id: ClusterId) -> Self {
        Self(id.0)
    }
}

impl From<PeerId> for HexId {
    fn from(id: PeerId) -> Self {
        Self(id.0)
    }
}

impl From<HexId> for ClusterId {
    fn from(id: HexId) -> Self {
        Self(id.0)
    }
}

impl From<HexId> for PeerId {
    fn from(id: HexId) -> Self {
        Self(id.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lower_case_digits_of_the_right_length_are_accepted() {
        let bytes = HexBytes([0, 0x9f, 0xff]);
        assert_eq!(serde_json::to_string(&bytes).unwrap(), r#""009fff""#);
        assert_eq!(serde_json::from_str::<HexBytes<3>>(r#""009fff""#).unwrap(), bytes);
        for invalid in ["009ff", "009fff00", "009fFf", "", "00 9fff", "+09fff"] {
            assert!(serde_json::from_str::<HexBytes<3>>(&format!("{invalid:?}")).is_err(), "{invalid}");
        }
        let id = HexId(u128::MAX - 1);
        assert_eq!(serde_json::from_str::<HexId>(&serde_json::to_string(&id).unwrap()).unwrap(), id);
        assert_eq!(format!("{id:?}"), format!("{:032x}", u128::MAX - 1));
    }
}
