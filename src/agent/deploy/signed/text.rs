//! A text with signatures in the format of OpenSSH, and the keys that check them. The only module that uses its library.

use std::ops::Deref;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use ssh_key::{Algorithm, EcdsaCurve, HashAlg, LineEnding, PrivateKey, PublicKey, SshSig};

use mgmt_mesh::messages::printable;

use crate::content_hash::ContentHash;

/// The longest text.
pub const SIGNED_TEXT_BYTES_MAX: usize = 16 << 10;
/// The most signatures of one text, and the longest one.
pub const SIGNATURES_MAX: usize = 8;
const SIGNATURE_BYTES_MAX: usize = 4 << 10;

/// The library verifies no signature of a longer key.
const RSA_BITS: std::ops::RangeInclusive<u32> = 2048..=8192;

/// A kind of text that operators sign.
pub trait SignedKind: Serialize + DeserializeOwned {
    /// The namespace of its signatures. A signature for a login, a commit or another kind does not fit.
    const NAMESPACE: &'static str;

    /// Checks the limits of its values.
    ///
    /// # Errors
    /// The reason.
    fn validate(&self) -> Result<(), String>;
}

/// A text and its signatures, as they are stored and sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedText {
    /// The bytes that were signed: JSON.
    pub text: String,
    /// As `ssh-keygen -Y sign` prints them.
    pub signatures: Vec<String>,
}

/// A signed text that was parsed. Only [`SiteTrust`](super::trust::SiteTrust) knows whether its signatures count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "SignedText", into = "SignedText", bound = "T: SignedKind + Clone")]
pub struct Signed<T> {
    signed: SignedText,
    hash: ContentHash,
    value: T,
}

impl<T: SignedKind> TryFrom<SignedText> for Signed<T> {
    type Error = String;

    fn try_from(signed: SignedText) -> Result<Self, String> {
        if signed.text.len() > SIGNED_TEXT_BYTES_MAX {
            return Err(format!("the signed data exceeds {} KiB", SIGNED_TEXT_BYTES_MAX >> 10));
        }
        if signed.signatures.len() > SIGNATURES_MAX
            || signed.signatures.iter().any(|one| one.len() > SIGNATURE_BYTES_MAX)
        {
            return Err(format!(
                "signed data is limited to {SIGNATURES_MAX} signatures of {SIGNATURE_BYTES_MAX} bytes each"
            ));
        }
        let value: T = serde_json::from_str(&signed.text).map_err(|error| {
            format!("the signed data is damaged, or needs a newer mgmt: {}", printable(&error.to_string()))
        })?;
        value.validate()?;
        Ok(Self { hash: ContentHash::of(&signed.text), signed, value })
    }
}

impl<T> From<Signed<T>> for SignedText {
    fn from(signed: Signed<T>) -> Self {
        signed.signed
    }
}

impl<T> Deref for Signed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T: SignedKind> Signed<T> {
    /// Writes a value as text, and has `sign` sign that.
    ///
    /// # Errors
    /// The value is beyond a limit, or `sign` has failed.
    pub fn new(value: &T, sign: impl FnOnce(&str) -> Result<Vec<String>, String>) -> Result<Self, String> {
        let text = serde_json::to_string(value).map_err(|error| error.to_string())? + "\n";
        let unsigned = Self::try_from(SignedText { text, signatures: Vec::new() })?;
        let signatures = sign(&unsigned.signed.text)?;
        Self::try_from(SignedText { signatures, ..unsigned.signed })
    }

    /// The hash of the text, without the signatures.
    pub fn hash(&self) -> ContentHash {
        self.hash
    }

    /// Those of the keys that its signatures name.
    pub fn fingerprints(&self) -> Vec<String> {
        let signatures = self.signed.signatures.iter().filter_map(|text| SshSig::from_pem(text).ok());
        signatures.map(|signature| signature.public_key().fingerprint(HashAlg::Sha256).to_string()).collect()
    }

    /// Whether one of the signatures is by this key, for this text and its kind.
    pub fn is_signed_by(&self, key: &OperatorKey) -> bool {
        let mut signatures = self.signed.signatures.iter().filter_map(|text| SshSig::from_pem(text).ok());
        signatures.any(|signature| key.0.verify(T::NAMESPACE, self.signed.text.as_bytes(), &signature).is_ok())
    }
}

/// The public SSH key of an operator, without its comment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct OperatorKey(PublicKey);

impl OperatorKey {
    /// Parses the line of a `.pub` file. Also returns its comment.
    ///
    /// # Errors
    /// The reason, which never quotes the line.
    pub fn parse(line: &str) -> Result<(Self, String), &'static str> {
        if line.contains("PRIVATE KEY") {
            return Err("it is a private key: specify the .pub file");
        }
        let key = PublicKey::from_openssh(line.trim())
            .map_err(|_| "it is not an OpenSSH public key: create one with `ssh-keygen -t ed25519`")?;
        match key.algorithm() {
            Algorithm::Ed25519
            | Algorithm::SkEd25519
            | Algorithm::SkEcdsaSha2NistP256
            | Algorithm::Ecdsa { curve: EcdsaCurve::NistP256 } => {}
            Algorithm::Rsa { .. } if key.key_data().rsa().is_some_and(|key| RSA_BITS.contains(&key.key_size())) => {}
            _ => {
                return Err(
                    "its type is not supported: use ed25519, ed25519-sk, ecdsa-sk, ecdsa of 256 bits, or RSA of \
                     2048 to 8192 bits",
                );
            }
        }
        Ok((Self(PublicKey::new(key.key_data().clone(), "")), key.comment().to_string()))
    }

    /// The fingerprint, as `ssh-keygen -l` prints it.
    pub fn fingerprint(&self) -> String {
        self.0.fingerprint(HashAlg::Sha256).to_string()
    }
}

/// A private key in the format of OpenSSH. Its public half is readable without the passphrase.
pub struct PrivateKeyFile(PrivateKey);

impl PrivateKeyFile {
    /// Also takes the line ends and indentation that a key gets in the variables of a CI system.
    pub fn parse(text: &str) -> Option<Self> {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        PrivateKey::from_openssh(lines.flat_map(|line| [line, "\n"]).collect::<String>()).ok().map(Self)
    }

    /// The line that its `.pub` file would have.
    pub fn public_line(&self) -> String {
        self.0.public_key().to_openssh().expect("a key that was parsed can be written")
    }

    /// The signature, if this is an ed25519 key without a passphrase. Others are left to `ssh-keygen`.
    pub fn sign(&self, namespace: &str, text: &str) -> Option<String> {
        let key = Some(&self.0).filter(|key| key.algorithm() == Algorithm::Ed25519 && !key.is_encrypted())?;
        key.sign(namespace, HashAlg::Sha512, text.as_bytes()).ok()?.to_pem(LineEnding::LF).ok()
    }
}

impl std::fmt::Debug for PrivateKeyFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PrivateKeyFile")
    }
}

impl TryFrom<String> for OperatorKey {
    type Error = &'static str;

    fn try_from(line: String) -> Result<Self, Self::Error> {
        Self::parse(&line).map(|(key, _)| key)
    }
}

impl From<OperatorKey> for String {
    fn from(key: OperatorKey) -> Self {
        key.0.to_openssh().expect("a key that was parsed can be written")
    }
}
