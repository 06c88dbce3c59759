//! Strict parsing of certificates: anything that this program would not have written itself is rejected.
//!
//! The bytes come from unauthenticated peers. TLS verifies that a trusted authority signed them.
//! [`Certificate::signed_by`] verifies it for certificates that do not come through TLS.

use std::fmt;

use ring::digest::{SHA256, digest};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer;

use crate::identity::{ClusterId, PeerId, check_host_name};
use crate::limits::CERTIFICATE_BYTES_MAX;
use crate::pki::PeerRole;
use crate::pki::keys::verify;

/// OID of the extension with the role of a peer. The 2.25 arc needs no registration.
pub(super) const ROLE_OID: &[u64] = &[2, 25, 0x6d67_6d74_726f_6c65, 1];
/// OID of Ed25519, for keys and for signatures.
const ED25519_OID: &[u64] = &[1, 3, 101, 112];
/// The DER bytes directly before the signature: the algorithm, and the header of a string of 64 bytes. They are
/// compared byte by byte, because the signature does not cover them and the parser is lenient with them.
const SIGNATURE_HEADER: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70\x03\x41\x00";
/// Scheme of the URIs that name clusters and hosts in certificates.
const SCHEME: &str = "mgmt://";
/// Suffix of the TLS server name of a peer.
const DOMAIN: &str = ".mgmt";

/// What a certificate states about its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateClaims {
    /// The cluster that the peer belongs to.
    pub cluster: ClusterId,
    /// Identity of the peer in the transport.
    pub peer: PeerId,
    /// Host name of the peer.
    pub host: String,
    /// The highest role that the peer may have.
    pub role: PeerRole,
}

impl CertificateClaims {
    /// The URI in the certificate that names the host within its cluster.
    pub(super) fn uri(&self) -> String {
        format!("{}/host/{}", cluster_uri(self.cluster), self.host)
    }
}

/// The TLS server name of a peer, for which its certificate is issued.
#[must_use]
pub fn server_name(peer: PeerId) -> String {
    format!("{peer}{DOMAIN}")
}

/// The URI in a CA certificate that names its cluster.
pub(super) fn cluster_uri(cluster: ClusterId) -> String {
    format!("{SCHEME}{cluster}")
}

/// Why a certificate was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// Longer than any certificate of this program.
    #[error("the certificate is too long: {0} bytes, at most {CERTIFICATE_BYTES_MAX} are allowed")]
    TooLong(usize),
    /// Not an X.509 certificate in DER.
    #[error("not a valid X.509 certificate")]
    Malformed,
    /// The key or the signature is not Ed25519.
    #[error("the certificate does not use Ed25519")]
    NotEd25519,
    /// Well-formed, but the contents differ from what this program writes.
    #[error("not a certificate of an mgmt mesh: {0}")]
    UnexpectedContents(&'static str),
}

/// A certificate of a peer or of a certificate authority, as this program issues them.
#[derive(Clone, PartialEq, Eq)]
pub struct Certificate {
    der: Vec<u8>,
    not_before_s: u64,
    not_after_s: u64,
    public_key: [u8; 32],
    key_hash: [u8; 32],
    is_authority: bool,
}

impl Certificate {
    /// Parses a certificate. [`Certificate::claims`] and [`Certificate::ca_cluster`] read what it states about its
    /// owner.
    ///
    /// # Errors
    /// Fails if the bytes are not an Ed25519 certificate.
    pub fn from_der(der: Vec<u8>) -> Result<Self, CertificateError> {
        let (not_before_s, not_after_s, public_key, key_hash, is_authority);
        {
            let parsed = parse(&der)?;
            let key = parsed.public_key();
            let signed_by = [&parsed.signature_algorithm, &parsed.tbs_certificate.signature, &key.algorithm];
            if !signed_by.iter().all(|algorithm| is_oid(&algorithm.algorithm, ED25519_OID)) {
                return Err(CertificateError::NotEd25519);
            }
            let sealed = der.len().checked_sub(64).is_some_and(|end| der[..end].ends_with(SIGNATURE_HEADER));
            if !sealed || key.subject_public_key.unused_bits != 0 {
                return Err(CertificateError::Malformed);
            }
            public_key =
                <[u8; 32]>::try_from(&*key.subject_public_key.data).map_err(|_| CertificateError::NotEd25519)?;
            key_hash = sha256_of(key.raw);
            let seconds = |time: i64| {
                u64::try_from(time).map_err(|_| CertificateError::UnexpectedContents("it begins before 1970"))
            };
            not_before_s = seconds(parsed.validity().not_before.timestamp())?;
            not_after_s = seconds(parsed.validity().not_after.timestamp())?;
            is_authority = match parsed.basic_constraints() {
                Ok(constraints) => constraints.is_some_and(|constraints| constraints.value.ca),
                Err(_) => return Err(CertificateError::Malformed),
            };
        }
        Ok(Self { der, not_before_s, not_after_s, public_key, key_hash, is_authority })
    }

    #[must_use]
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// Start of its validity, in seconds since 1970.
    #[must_use]
    pub fn not_before_s(&self) -> u64 {
        self.not_before_s
    }

    /// End of its validity, in seconds since 1970.
    #[must_use]
    pub fn not_after_s(&self) -> u64 {
        self.not_after_s
    }

    /// Whether the certificate is valid at this time, in seconds since 1970.
    #[must_use]
    pub fn is_valid_at(&self, now_s: u64) -> bool {
        (self.not_before_s..=self.not_after_s).contains(&now_s)
    }

    /// The public key of the owner.
    #[must_use]
    pub fn public_key(&self) -> &[u8; 32] {
        &self.public_key
    }

    /// SHA-256 of the public key as the certificate contains it (`SubjectPublicKeyInfo`). A renewed certificate for the
    /// same key has the same hash.
    #[must_use]
    pub fn key_hash(&self) -> [u8; 32] {
        self.key_hash
    }

    /// The claims in the certificate of a peer.
    ///
    /// # Errors
    /// Fails for a CA certificate, and if the contents differ from what this program writes.
    pub fn claims(&self) -> Result<CertificateClaims, CertificateError> {
        if self.is_authority {
            return Err(CertificateError::UnexpectedContents("it is a CA certificate"));
        }
        let parsed = parse(&self.der)?;
        let [GeneralName::DNSName(name), GeneralName::URI(uri)] = &subject_names(&parsed)?[..] else {
            return Err(CertificateError::UnexpectedContents("it has unexpected names"));
        };
        let peer = name.strip_suffix(DOMAIN).and_then(PeerId::from_hex);
        let (cluster, host) = uri
            .strip_prefix(SCHEME)
            .and_then(|rest| rest.split_once("/host/"))
            .ok_or(CertificateError::UnexpectedContents("it names no host"))?;
        check_host_name(host).map_err(|_| CertificateError::UnexpectedContents("its host name is invalid"))?;
        Ok(CertificateClaims {
            cluster: ClusterId::from_hex(cluster).ok_or(CertificateError::UnexpectedContents("it names no cluster"))?,
            peer: peer.ok_or(CertificateError::UnexpectedContents("it names no peer"))?,
            host: host.to_owned(),
            role: parse_role(&parsed)?,
        })
    }

    /// The cluster of a CA certificate.
    ///
    /// # Errors
    /// Fails for the certificate of a peer, and if it names no cluster.
    pub fn ca_cluster(&self) -> Result<ClusterId, CertificateError> {
        if !self.is_authority {
            return Err(CertificateError::UnexpectedContents("it is not a CA certificate"));
        }
        let parsed = parse(&self.der)?;
        let [GeneralName::URI(uri)] = &subject_names(&parsed)?[..] else {
            return Err(CertificateError::UnexpectedContents("it has unexpected names"));
        };
        let cluster = uri.strip_prefix(SCHEME).and_then(ClusterId::from_hex);
        cluster.ok_or(CertificateError::UnexpectedContents("it names no cluster"))
    }

    /// Whether this authority signed the certificate. Does not check the validity period.
    #[must_use]
    pub fn signed_by(&self, authority: &Self) -> bool {
        let Ok(parsed) = parse(&self.der) else { return false };
        authority.is_authority
            && verify(&authority.public_key, parsed.tbs_certificate.as_ref(), &parsed.signature_value.data)
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Certificate");
        match (self.claims(), self.ca_cluster()) {
            (Ok(claims), _) => shown.field("claims", &claims),
            (_, Ok(cluster)) => shown.field("authority_of", &cluster),
            (Err(error), Err(_)) => shown.field("foreign", &error),
        };
        shown.field("not_after_s", &self.not_after_s).finish_non_exhaustive()
    }
}

pub(super) fn sha256_of(bytes: &[u8]) -> [u8; 32] {
    digest(&SHA256, bytes).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// The [`Certificate::key_hash`] that a certificate for this key has. No certificate is needed.
#[must_use]
pub fn key_hash(public_key: &[u8; 32]) -> [u8; 32] {
    // The DER header of an Ed25519 public key.
    const KEY: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
    sha256_of(&[KEY, public_key].concat())
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    if der.len() > CERTIFICATE_BYTES_MAX {
        return Err(CertificateError::TooLong(der.len()));
    }
    match X509Certificate::from_der(der) {
        Ok(([], parsed)) => Ok(parsed),
        Ok(_) | Err(_) => Err(CertificateError::Malformed),
    }
}

fn is_oid(oid: &x509_parser::der_parser::oid::Oid<'_>, arcs: &[u64]) -> bool {
    oid.iter().is_some_and(|there| there.eq(arcs.iter().copied()))
}

fn subject_names<'a>(parsed: &'a X509Certificate<'_>) -> Result<Vec<GeneralName<'a>>, CertificateError> {
    match parsed.subject_alternative_name() {
        Ok(Some(names)) => Ok(names.value.general_names.clone()),
        Ok(None) => Err(CertificateError::UnexpectedContents("it has no names")),
        Err(_) => Err(CertificateError::Malformed),
    }
}

/// Reads the role. Exactly one extension must contain it, as a DER string: a tag, a length and the name of the role.
fn parse_role(parsed: &X509Certificate<'_>) -> Result<PeerRole, CertificateError> {
    let mut roles = parsed.extensions().iter().filter(|extension| is_oid(&extension.oid, ROLE_OID));
    let (Some(extension), None) = (roles.next(), roles.next()) else {
        return Err(CertificateError::UnexpectedContents("it does not have exactly one role"));
    };
    let known = matches!(extension.parsed_extension(), ParsedExtension::UnsupportedExtension { .. });
    let found = PeerRole::ALL.iter().copied().find(|role| extension.value == role_der(*role));
    found.filter(|_| known).ok_or(CertificateError::UnexpectedContents("this version does not know its role"))
}

/// A role as the certificate contains it: a DER `UTF8String`.
pub(super) fn role_der(role: PeerRole) -> Vec<u8> {
    const UTF8_STRING: u8 = 12;
    let word = role.name().as_bytes();
    let length = u8::try_from(word.len()).expect("role names are short");
    [&[UTF8_STRING, length], word].concat()
}
