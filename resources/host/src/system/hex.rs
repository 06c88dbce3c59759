//! Bytes as hexadecimal digits.

/// Encodes bytes as lower-case hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        for half in [byte >> 4, byte & 15] {
            text.push(char::from(b"0123456789abcdef"[usize::from(half)]));
        }
    }
    text
}

/// Decodes hexadecimal digits in upper or lower case. Returns `None` for anything else, and for half a byte.
pub fn unhex(digits: impl AsRef<[u8]>) -> Option<Vec<u8>> {
    let value = |digit: u8| char::from(digit).to_digit(16).and_then(|value| u8::try_from(value).ok());
    let pairs = digits.as_ref().chunks(2);
    pairs.map(|pair| if let [high, low] = *pair { Some(value(high)? << 4 | value(low)?) } else { None }).collect()
}

/// Decodes percent-encoded bytes, such as `%41`.
pub fn percent_decode(text: &str) -> Vec<u8> {
    let (mut out, mut rest) = (Vec::new(), text.as_bytes());
    while let Some((&first, tail)) = rest.split_first() {
        let byte = tail.get(..2).filter(|_| first == b'%').and_then(|digits| unhex(digits)?.pop());
        out.push(byte.unwrap_or(first));
        rest = if byte.is_some() { &tail[2..] } else { tail };
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_bytes_can_be_decoded() {
        let all: Vec<u8> = (0..=u8::MAX).collect();
        assert_eq!(hex(&all[..17]), "000102030405060708090a0b0c0d0e0f10");
        assert_eq!(unhex(hex(&all)).unwrap(), all);
        assert_eq!(unhex("fFA0"), Some(vec![0xff, 0xa0]));
        assert_eq!(unhex(""), Some(Vec::new()));
        for invalid in ["f", "fff", "+a", " a", "0x", "gg", "ä"] {
            assert_eq!(unhex(invalid), None, "{invalid}");
        }
    }
}
