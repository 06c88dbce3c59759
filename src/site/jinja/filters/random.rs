//! `random` and `shuffle` with a seed. They give what Ansible gives, so they draw as Python's `random.Random` does.

use minijinja::value::ValueKind;
use minijinja::{Error, State, Value};
use sha2::{Digest as _, Sha512};

use super::arguments::{Argument, Filter, bind, charge_bytes, text};
use super::numbers::operand;
use crate::jinja::data::invalid;
use crate::jinja::mutable::items;
use crate::jinja::words;

pub(super) const FILTERS: &[(&str, Filter)] = &[("random", random), ("shuffle", shuffle)];

/// The size of the generator's state.
const WORDS: usize = 624;

fn random(state: &mut State<'_, '_>, value: &Value, args: &[Value]) -> Result<Value, Error> {
    let [start, step, seed] = bind(args, ["start", "step", "seed"])?;
    let mut generator = MersenneTwister::seeded(state, seed.0)?;
    let whole = |value: &Value| i64::try_from(operand(value)?).map(i128::from);
    let given = |argument: Argument| argument.0.filter(|value| !value.is_none()).as_ref().map_or(Ok(0), whole);
    let (start, step) = (given(start)?, given(step)?);
    if operand(value)?.is_integer() {
        let step = if step == 0 { 1 } else { step };
        let count = (whole(value)? - start + step - step.signum()) / step;
        let index = generator.below(count.try_into().unwrap_or(0))?;
        return Ok((start + step * i128::from(index)).into());
    }
    if (start, step) != (0, 0) || !matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable | ValueKind::Undefined) {
        return Err(invalid("`random` takes a whole number, or a list without `start` and `step`"));
    }
    let mut items = items(value)?;
    Ok(items.swap_remove(generator.below(items.len() as u64)? as usize))
}

fn shuffle(state: &mut State<'_, '_>, list: &Value, args: &[Value]) -> Result<Value, Error> {
    let [seed] = bind(args, ["seed"])?;
    // Here Ansible takes 0 and an empty text for no seed.
    let mut generator = MersenneTwister::seeded(state, seed.0.filter(|seed| seed.is_undefined() || seed.is_true()))?;
    let mut items = items(list)?;
    state.consume_fuel(items.len() as u64)?;
    for last in (1..items.len()).rev() {
        items.swap(last, generator.below(last as u64 + 1)? as usize);
    }
    Ok(items.into())
}

/// MT19937, which renews each word when it is drawn.
struct MersenneTwister {
    words: [u32; WORDS],
    next: usize,
}

impl MersenneTwister {
    fn seeded(state: &State<'_, '_>, seed: Option<Value>) -> Result<Self, Error> {
        let missing = || invalid("the result must be the same each time: give a seed, as in `60|random(seed=host)`");
        let seed = words::meaning(&seed.filter(|seed| !seed.is_none()).ok_or_else(missing)?);
        let number = match (text(&seed)?, seed.kind()) {
            (text, ValueKind::String) => [text.as_bytes(), &Sha512::digest(text.as_bytes())[..]].concat(),
            _ if seed.is_integer() => i128::try_from(seed.clone())?.unsigned_abs().to_be_bytes().to_vec(),
            _ => return Err(invalid("a seed is a string or a whole number")),
        };
        charge_bytes(state, number.len() + 4 * WORDS)?;
        let first = number.iter().position(|byte| *byte != 0).unwrap_or(number.len() - 1);
        let word = |bytes: &[u8]| bytes.iter().fold(0, |word, byte| (word << 8) | u32::from(*byte));
        Ok(Self::with_key(&number[first..].rchunks(4).map(word).collect::<Vec<_>>()))
    }

    fn with_key(key: &[u32]) -> Self {
        let spread = |word: u32, factor: u32| (word ^ (word >> 30)).wrapping_mul(factor);
        let mut words = [19_650_218; WORDS];
        for at in 1..WORDS {
            words[at] = spread(words[at - 1], 1_812_433_253).wrapping_add(at as u32);
        }
        let (key_steps, mut previous) = (key.len().max(WORDS), words[0]);
        for (step, at) in (1..WORDS).cycle().take(key_steps + WORDS - 1).enumerate() {
            let part = step % key.len();
            previous = match step < key_steps {
                true => (words[at] ^ spread(previous, 1_664_525)).wrapping_add(key[part]).wrapping_add(part as u32),
                false => (words[at] ^ spread(previous, 1_566_083_941)).wrapping_sub(at as u32),
            };
            words[at] = previous;
        }
        words[0] = 1 << 31;
        Self { words, next: 0 }
    }

    /// Draws 1 to 32 bits.
    fn bits(&mut self, count: u32) -> u64 {
        let ahead = |distance: usize| self.words[(self.next + distance) % WORDS];
        let joined = (ahead(0) & 0x8000_0000) | (ahead(1) & 0x7fff_ffff);
        let mut word = ahead(397) ^ (joined >> 1) ^ ((joined & 1) * 0x9908_b0df);
        self.words[self.next] = word;
        self.next = (self.next + 1) % WORDS;
        word ^= word >> 11;
        word ^= (word << 7) & 0x9d2c_5680;
        word ^= (word << 15) & 0xefc6_0000;
        u64::from((word ^ (word >> 18)) >> (32 - count))
    }

    fn below(&mut self, end: u64) -> Result<u64, Error> {
        let length = end.checked_ilog2().ok_or_else(|| invalid("`random` has nothing to choose from"))? + 1;
        loop {
            let drawn = if length > 32 { self.bits(32) | (self.bits(length - 32) << 32) } else { self.bits(length) };
            if drawn < end {
                return Ok(drawn);
            }
        }
    }
}
