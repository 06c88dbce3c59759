//! Join tokens: a text that users copy from a member of the mesh to a host that joins it.
//!
//! The format is `mgmt1_CLUSTER_AUTHORITY_ID_SECRET_SUM`:
//!
//! * `CLUSTER`: the id of the cluster.
//! * `AUTHORITY`: the hash of the key of its certificate authority, by which the joining host recognizes the mesh.
//! * `ID`: the name of the token in the store.
//! * `SECRET`: the seed of a private key. The joining host signs with that key and never sends it. The store has only
//!   the public key.
//! * `SUM`: a checksum of all parts before it.

use std::fmt;
use std::str::FromStr;
use std::sync::LazyLock;

use data_encoding::{Encoding, Specification};
use ring::signature::Ed25519KeyPair;

use crate::identity::ClusterId;
use crate::pki::certificate::sha256_of;
use crate::pki::keys::{KeyError, public_key, random_bytes, sign};

/// Prefix of a token. The number is the version of the format.
const PREFIX: &str = "mgmt1";
/// Common prefix of all versions.
const FAMILY: &str = "mgmt";
/// Bytes of a token's id. It is not a secret, so it can be short.
const ID_BYTES: usize = 5;
const TOKEN_CHECKSUM_BYTES: usize = 5;
/// Characters in a token.
const LENGTH: usize = PREFIX.len()
    + encoded_len(16)
    + 2 * encoded_len(32)
    + encoded_len(ID_BYTES)
    + encoded_len(TOKEN_CHECKSUM_BYTES)
    + 5;

/// Lower-case base 32 (RFC 4648, without padding). It can be read aloud, and a double click selects all of it.
static BASE32: LazyLock<Encoding> = LazyLock::new(|| {
    let lower_case = Specification { symbols: "abcdefghijklmnopqrstuvwxyz234567".to_owned(), ..Specification::new() };
    lower_case.encoding().expect("the 32 symbols are distinct")
});

/// A join token, with its secret. `Display` prints all of it; `Debug` leaves the secret out.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The cluster that a host joins with it.
    pub cluster: ClusterId,
    /// [`Certificate::key_hash`](crate::pki::certificate::Certificate::key_hash) of the cluster's certificate
    /// authority.
    pub authority_key_hash: [u8; 32],
    /// Name of the token in the store.
    pub id: String,
    secret: [u8; 32],
}

/// Why a text is not a valid token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JoinTokenError {
    /// Not a token at all.
    #[error("not a join token: tokens begin with {PREFIX}_. Create one with `mgmt token create` on an admin")]
    NotAToken,
    /// A token in another version of the format.
    #[error("this mgmt reads only tokens that begin with {PREFIX}_. Install the version that created the token")]
    UnsupportedVersion,
    /// Characters are missing at the end, or there are more than a token has.
    #[error("the token has {0} characters instead of {LENGTH}. Copy all of it and nothing else")]
    WrongLength(usize),
    /// A character that tokens never contain.
    #[error(
        "invalid character {found:?} at position {at} of the token: tokens contain only a-z, 2-7 and '_'. Copy it \
         again"
    )]
    InvalidCharacter {
        /// Its position, counted from 1.
        at: usize,
        /// The character.
        found: char,
    },
    /// The checksum does not match.
    #[error("the token is damaged: its checksum does not match. Copy it again from the host that created it")]
    ChecksumMismatch,
}

impl JoinToken {
    /// Creates a random token for the cluster with this certificate authority.
    ///
    /// # Errors
    /// Fails if the system provides no random bytes.
    pub fn generate(cluster: ClusterId, authority: [u8; 32]) -> Result<Self, KeyError> {
        let id = BASE32.encode(&random_bytes::<ID_BYTES>()?);
        Ok(Self { cluster, authority_key_hash: authority, id, secret: random_bytes()? })
    }

    /// The public key of the token, which the store has.
    #[must_use]
    pub fn public_key(&self) -> [u8; 32] {
        public_key(&self.pair())
    }

    /// Signs a message with the private key of the token, which proves possession of the token.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> [u8; 64] {
        sign(&self.pair(), message)
    }

    fn pair(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&self.secret).expect("any 32 bytes are a valid seed")
    }

    /// The text of the token without its checksum.
    fn body(&self) -> String {
        let (cluster, authority) =
            (BASE32.encode(&self.cluster.0.to_be_bytes()), BASE32.encode(&self.authority_key_hash));
        format!("{PREFIX}_{cluster}_{authority}_{}_{}", self.id, BASE32.encode(&self.secret))
    }
}

fn token_checksum(body: &str) -> String {
    BASE32.encode(&sha256_of(body.as_bytes())[..TOKEN_CHECKSUM_BYTES])
}

/// Prints the whole token with its secret, for the user who copies it.
impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let body = self.body();
        write!(f, "{body}_{}", token_checksum(&body))
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").field("cluster", &self.cluster).field("id", &self.id).finish_non_exhaustive()
    }
}

impl FromStr for JoinToken {
    type Err = JoinTokenError;

    fn from_str(given: &str) -> Result<Self, JoinTokenError> {
        let given = given.trim();
        match given.split_once('_').map(|(first, _)| first) {
            Some(PREFIX) => {}
            Some(first) if is_version(first) => return Err(JoinTokenError::UnsupportedVersion),
            _ => return Err(JoinTokenError::NotAToken),
        }
        let odd = |(_, c): &(usize, char)| !matches!(c, 'a'..='z' | '2'..='7' | '_');
        if let Some((at, found)) = given.chars().enumerate().skip(PREFIX.len()).find(odd) {
            return Err(JoinTokenError::InvalidCharacter { at: at + 1, found });
        }
        if given.len() != LENGTH {
            return Err(JoinTokenError::WrongLength(given.len()));
        }
        let (body, checksum) = given.rsplit_once('_').ok_or(JoinTokenError::ChecksumMismatch)?;
        if token_checksum(body) != checksum {
            return Err(JoinTokenError::ChecksumMismatch);
        }
        parse_body(body).ok_or(JoinTokenError::ChecksumMismatch)
    }
}

/// Whether this is the prefix of a token in any version.
fn is_version(first: &str) -> bool {
    let number = first.strip_prefix(FAMILY).unwrap_or_default();
    (1..=4).contains(&number.len()) && number.bytes().all(|b| b.is_ascii_digit())
}

fn parse_body(body: &str) -> Option<JoinToken> {
    let parts: Vec<&str> = body.split('_').collect();
    let [_, cluster, authority, id, secret] = parts[..] else { return None };
    // The id is kept as text. Decoding it first rejects any text that is not a valid id.
    let id: [u8; ID_BYTES] = decode(id)?;
    Some(JoinToken {
        cluster: ClusterId(u128::from_be_bytes(decode(cluster)?)),
        authority_key_hash: decode(authority)?,
        id: BASE32.encode(&id),
        secret: decode(secret)?,
    })
}

/// Characters in the encoding of this many bytes.
const fn encoded_len(bytes: usize) -> usize {
    (bytes * 8).div_ceil(5)
}

/// Decodes exactly what [`BASE32`] writes for `N` bytes. Any other spelling of the same bytes is rejected.
fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    BASE32.decode(text.as_bytes()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_have_one_spelling() {
        assert_eq!(BASE32.encode(b"foobar"), "mzxw6ytboi");
        assert_eq!(decode("mzxw6ytboi"), Some(*b"foobar"));
        for other in ["MZXW6YTBOI", "mzxw6ytboj", "mzxw6ytboi======", "mzxw6ytb", "mzxw6ytboia", "mzxw1ytboi", ""] {
            assert_eq!(decode::<6>(other), None, "{other}");
        }
    }
}
