//! A hash of the state, to detect replicas that differ by mistake. It does not protect against forgery. Hosts compare
//! these hashes, so they must be the same on every machine and in every version.

use crate::model::event::KeyEntry;
use crate::model::key::Key;

/// A running hash. Each word is added by a multiplication, and the two halves of the product are combined.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StateDigest(pub(crate) u64);

/// An odd number with well spread bits: the fractional part of the golden ratio.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

impl StateDigest {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed ^ SPREAD)
    }

    pub(crate) fn word(&mut self, word: u64) {
        // Without the rotation, a word of zeros could have no effect. The two halves of the product contain all its
        // bits.
        let product = u128::from(self.0.rotate_left(23) ^ word) * u128::from(SPREAD);
        let (high, low) = ((product >> 64) as u64, product as u64);
        self.0 = (high ^ low).wrapping_add(word ^ SPREAD);
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.word(bytes.len() as u64);
        let (words, rest) = bytes.as_chunks::<8>();
        words.iter().for_each(|word| self.word(u64::from_le_bytes(*word)));
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        self.word(u64::from_le_bytes(last));
    }

    /// The hash of one entry. The hash of all keys is the sum of these.
    pub(crate) fn entry(key: &Key, entry: &KeyEntry) -> u64 {
        let mut digest = Self::new(1);
        digest.bytes(key.as_bytes());
        digest.bytes(&entry.value);
        let KeyEntry { value: _, create_revision: create, mod_revision: modify, version, lease } = entry;
        [create.0, modify.0, *version, lease.map_or(0, |lease| lease.0)].into_iter().for_each(|word| digest.word(word));
        digest.0
    }

    /// The hash of one staged change.
    pub(crate) fn change(key: &Key, value: Option<&[u8]>) -> u64 {
        let mut digest = Self::new(3);
        digest.bytes(key.as_bytes());
        digest.word(u64::from(value.is_some()));
        digest.bytes(value.unwrap_or_default());
        digest.0
    }
}
