//! Bytes as hexadecimal digits.

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

/// Encodes bytes as lower-case hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(bytes)
}

/// Decodes hexadecimal digits in upper or lower case. Returns `None` for anything else, and for half a byte.
pub fn unhex(digits: impl AsRef<[u8]>) -> Option<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(digits.as_ref()).ok()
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
