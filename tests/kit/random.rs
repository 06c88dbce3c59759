//! The seeded generator of all tests. Recorded seeds depend on its exact numbers, so its algorithm must not change.

use std::fmt::Debug;
use std::ops::Range;
use std::time::Duration;

const GOLDEN_GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// The first seed of a search: `MGMT_SEED`, or 0.
pub fn first_seed() -> u64 {
    let text = std::env::var_os("MGMT_SEED");
    text.map_or(0, |text| text.to_string_lossy().parse().expect("MGMT_SEED is a decimal number of 64 bits"))
}

/// Maps each number to another one, and neighbours far apart.
pub const fn scramble(number: u64) -> u64 {
    let mixed = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Repeatable pseudorandom numbers (SplitMix64).
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    /// Neighbouring seeds give unrelated numbers.
    pub const fn new(seed: u64) -> Self {
        Self::at(scramble(seed))
    }

    /// All generators walk along one cycle of 2⁶⁴ numbers. This one starts at `position`, so the next position gives
    /// the same numbers but the first. A seed must pass through [`scramble`] before it is used here.
    pub const fn at(position: u64) -> Self {
        Self(position.wrapping_mul(GOLDEN_GAMMA))
    }

    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(GOLDEN_GAMMA);
        scramble(self.0)
    }

    /// A new generator, which later numbers of this one do not affect.
    pub fn fork(&mut self) -> Self {
        Self(self.next_u64())
    }

    /// A number from 0 to below `bound`, of any integer type.
    pub fn below<T: TryInto<u64, Error: Debug> + TryFrom<u64, Error: Debug>>(&mut self, bound: T) -> T {
        let bound: u64 = bound.try_into().expect("the bound is not negative");
        T::try_from(self.next_u64() % bound).expect("it is less than the bound")
    }

    /// A number of the range, which must not be empty.
    pub fn range(&mut self, range: Range<u64>) -> u64 {
        range.start + self.below(range.end - range.start)
    }

    /// True with this probability, in percent.
    pub fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    pub fn pick<T: Clone>(&mut self, of: &[T]) -> T {
        of[self.below(of.len())].clone()
    }

    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.below(last + 1));
        }
    }

    /// A time from `from` to below `to` milliseconds, in steps of a microsecond.
    pub fn millis(&mut self, from: u64, to: u64) -> Duration {
        Duration::from_micros(self.range(from * 1_000..to * 1_000))
    }

    pub fn fill(&mut self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&self.next_u64().to_le_bytes()[..chunk.len()]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Random;

    #[test]
    fn seeds_keep_their_numbers() {
        let mut random = Random::new(0);
        assert_eq!([random.next_u64(), random.next_u64()], [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4]);
        assert_eq!(Random::at(1).next_u64(), 0x6e78_9e6a_a1b9_65f4);
    }

    #[test]
    fn neighbouring_seeds_share_no_numbers() {
        let streams = (0..100).map(Random::new).flat_map(|mut random| (0..100).map(move |_| random.next_u64()));
        assert_eq!(streams.collect::<std::collections::BTreeSet<_>>().len(), 100 * 100);
    }
}
