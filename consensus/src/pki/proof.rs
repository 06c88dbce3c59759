//! Proves knowledge of a shared secret within one connection, without revealing it.
//!
//! A proof is an HMAC over the sender's side, the exporter (a value that only the two ends of this connection know) and
//! the message. So a proof cannot be relayed over another connection, replayed, or sent back as an answer.

use std::fmt;

use ring::hmac;

/// Bytes of the shortest secret. A word can be guessed; 16 random characters cannot.
pub const SECRET_BYTES_MIN: usize = 16;
/// Bytes of the longest secret.
pub const SECRET_BYTES_MAX: usize = 1024;
/// Domain separation: a proof made here is worthless for any other protocol that uses the same secret.
const CONTEXT: &[u8] = b"mgmt proof 1";

/// A secret that several hosts share. Its `Debug` output does not contain it.
#[derive(Clone)]
pub struct SharedSecret(hmac::Key);

/// The end of a connection that sends a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionSide {
    /// The end that opened the connection.
    Client,
    /// The end that accepted the connection.
    Server,
}

/// Why a secret was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// Too short, so that it could be guessed.
    #[error("the secret has {0} bytes, but needs at least {SECRET_BYTES_MIN}. Create one with `openssl rand -hex 16`")]
    TooShort(usize),
    #[error("the secret is too long: {0} bytes, at most {SECRET_BYTES_MAX} are allowed")]
    TooLong(usize),
}

impl fmt::Debug for SharedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl PartialEq for SharedSecret {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint() == other.fingerprint()
    }
}

impl Eq for SharedSecret {}

impl SharedSecret {
    /// Creates a secret from text, without the white space around it.
    ///
    /// # Errors
    /// Fails if the text is too short or too long.
    pub fn new(text: &str) -> Result<Self, SecretError> {
        let bytes = text.trim().as_bytes();
        match bytes.len() {
            short if short < SECRET_BYTES_MIN => Err(SecretError::TooShort(short)),
            long if long > SECRET_BYTES_MAX => Err(SecretError::TooLong(long)),
            _ => Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, bytes))),
        }
    }

    /// Creates the proof for a message that this side sends.
    pub fn prove(&self, side: ConnectionSide, exporter: &[u8; 32], message: &[u8]) -> [u8; 32] {
        let tag = hmac::sign(&self.0, &proof_input(side, exporter, message));
        tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// Whether the proof is valid for a message from this side. Runs in constant time.
    #[must_use]
    pub fn verify(&self, side: ConnectionSide, exporter: &[u8; 32], message: &[u8], proof: &[u8]) -> bool {
        hmac::verify(&self.0, &proof_input(side, exporter, message), proof).is_ok()
    }

    /// A short fingerprint, which can be stored to recognize the secret without revealing it.
    pub fn fingerprint(&self) -> [u8; 8] {
        let tag = hmac::sign(&self.0, b"mgmt mark 1");
        tag.as_ref()[..8].try_into().expect("SHA-256 has more than 8 bytes")
    }
}

/// The bytes that the HMAC covers. All parts before the message have a fixed length, so that the encoding is
/// unambiguous.
fn proof_input(side: ConnectionSide, exporter: &[u8; 32], message: &[u8]) -> Vec<u8> {
    let side = match side {
        ConnectionSide::Client => [1],
        ConnectionSide::Server => [2],
    };
    [CONTEXT, &side, exporter, message].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_is_valid_for_one_side_one_connection_and_one_message() {
        let (secret, other) =
            (SharedSecret::new("0123456789abcdef").unwrap(), SharedSecret::new("0123456789abcdeF").unwrap());
        let proof = secret.prove(ConnectionSide::Client, &[1; 32], b"hello");
        assert!(secret.verify(ConnectionSide::Client, &[1; 32], b"hello", &proof));
        assert!(!secret.verify(ConnectionSide::Server, &[1; 32], b"hello", &proof));
        assert!(!secret.verify(ConnectionSide::Client, &[2; 32], b"hello", &proof));
        assert!(!secret.verify(ConnectionSide::Client, &[1; 32], b"hell", &proof));
        assert!(!secret.verify(ConnectionSide::Client, &[1; 32], b"hello", &proof[..31]));
        assert!(!secret.verify(ConnectionSide::Client, &[1; 32], b"hello", b""));
        assert!(!other.verify(ConnectionSide::Client, &[1; 32], b"hello", &proof));
        assert_ne!(secret, other);
        assert_eq!(format!("{secret:?}"), "Secret");
    }

    #[test]
    fn short_and_long_secrets_are_rejected() {
        assert_eq!(SharedSecret::new(" 0123456789abcdef\n"), SharedSecret::new("0123456789abcdef"));
        assert_eq!(SharedSecret::new("  0123456789abcde\n\n"), Err(SecretError::TooShort(15)));
        assert_eq!(SharedSecret::new(""), Err(SecretError::TooShort(0)));
        assert_eq!(SharedSecret::new(&"x".repeat(2000)), Err(SecretError::TooLong(2000)));
    }
}
