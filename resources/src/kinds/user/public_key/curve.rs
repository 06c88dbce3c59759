//! Tells whether an ECDSA key is a point of its curve, which it is not after a mistyped character. ring lacks P-521.

/// The name, the prime and `b` of each curve y² = x³ - 3x + b.
const CURVES: [(&str, &str, &str); 3] = [
    (
        "nistp256",
        "ffffffff00000001000000000000000000000000ffffffffffffffffffffffff",
        "5ac635d8aa3a93e7b3ebbd55769886bc651d06b0cc53b0f63bce3c3e27d2604b",
    ),
    (
        "nistp384",
        "fffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffeffffffff0000000000000000ffffffff",
        "b3312fa7e23ee7e4988e056be3f82d19181d9c6efe8141120314088f5013875ac656398d8a2ed19d2a85c8edd3ec2aef",
    ),
    (
        "nistp521",
        "01ffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff\
         ffffffffffffffffffffffffffffffffffff",
        "0051953eb9618e1c9a1f929a21a0b68540eea2da725b99b315f3b8b489918ef109e156193951ec7e937b1652c0bd3bb1\
         bf073573df883d2c34f1ef451fd46b503f00",
    ),
];

/// The most significant word comes first, so that numbers compare as arrays. The sum of two of 521 bits fits.
type Number = [u64; 9];

pub(super) fn has_point(curve: &str, point: &[u8]) -> bool {
    let Some((_, prime, b)) = CURVES.iter().find(|(name, ..)| *name == curve) else { return false };
    // OpenSSH takes only the uncompressed form.
    let Some(pair) = point.strip_prefix(&[4]).filter(|pair| pair.len() == prime.len()) else { return false };
    let (x, y) = pair.split_at(pair.len() / 2);
    let [x, y] = [x, y].map(|bytes| number(bytes.iter().map(|byte| u32::from(*byte)), 8));
    let [prime, b] = [prime, b].map(|hex| number(hex.chars().filter_map(|digit| digit.to_digit(16)), 4));
    let add = |left, right| match sum(left, right, 0) {
        total if total < prime => total,
        total => sum(total, prime.map(|word| !word), 1),
    };
    let multiply = |left: Number, right| {
        let bits = left.into_iter().flat_map(|word| (0..64).rev().map(move |bit| (word >> bit) & 1 == 1));
        bits.fold([0; 9], |total, bit| if bit { add(add(total, total), right) } else { add(total, total) })
    };
    x < prime && y < prime && add(multiply(y, y), add(add(x, x), x)) == add(multiply(multiply(x, x), x), b)
}

fn number(digits: impl DoubleEndedIterator<Item = u32>, digit_bits: usize) -> Number {
    let mut words = [0; 9];
    for (digit, bit) in digits.rev().zip((0..).step_by(digit_bits)) {
        words[8 - bit / 64] |= u64::from(digit) << (bit % 64);
    }
    words
}

fn sum(mut left: Number, right: Number, mut carry: u128) -> Number {
    for (word, other) in left.iter_mut().zip(right).rev() {
        carry += u128::from(*word) + u128::from(other);
        (*word, carry) = (carry as u64, carry >> 64);
    }
    left
}
