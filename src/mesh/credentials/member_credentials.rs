//! The credentials of a member: its key, its certificate and the trusted CA certificates. On masters also the CA key.

use std::io;

use mgmt_base::hex::HexBlob;
use mgmt_base::time::unix_ms;
use mgmt_consensus::pki::{
    Certificate, CertificateAuthority, CertificateClaims, KeyPair, PeerRole, certificates_from_pem,
    certificates_to_pem, key_from_pem, key_to_pem,
};
use mgmt_consensus::quic::TlsCredentials;
use mgmt_consensus::{ClusterId, PeerId};

use crate::state_dir::{MeshStateDir, StateFile};

pub(crate) fn decode_ca_certificates(received: &[HexBlob]) -> Result<Vec<Certificate>, String> {
    if received.len() > mgmt_consensus::limits::AUTHORITIES_MAX {
        return Err(format!("too many CA certificates ({})", received.len()));
    }
    received.iter().map(decode_certificate).collect()
}

pub(crate) fn decode_certificate(received: &HexBlob) -> Result<Certificate, String> {
    Certificate::from_der(received.0.clone()).map_err(|error| error.to_string())
}

/// The key, certificate and trusted CAs of a member.
#[derive(Debug, Clone)]
pub struct MemberCredentials {
    /// The private key. It never leaves this host.
    pub key: KeyPair,
    /// The certificate that the CA issued for this host.
    pub certificate: Certificate,
    /// The certificates of the trusted CAs, the newest first.
    pub ca_certificates: Vec<Certificate>,
}

/// Why member credentials cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// A file cannot be read or written.
    #[error("cannot access the credential files: {0}")]
    Io(#[from] io::Error),
    /// A key or a certificate cannot be created.
    #[error("cannot create credentials: {0}")]
    Create(String),
    /// A file has invalid content.
    #[error("{file} cannot be used: {why}")]
    Damaged {
        /// The path of the file.
        file: String,
        /// What is wrong with it.
        why: String,
    },
}

impl MemberCredentials {
    /// Creates a certificate authority, and the credentials of the founder, which it signs first.
    ///
    /// # Errors
    /// [`CredentialsError`].
    pub fn create_for_bootstrap_host(
        mesh_dir: &MeshStateDir,
        cluster: ClusterId,
        peer: PeerId,
        host: &str,
    ) -> Result<Self, CredentialsError> {
        let key = KeyPair::generate().map_err(|e| CredentialsError::Create(e.to_string()))?;
        Self::create_with_key(mesh_dir, cluster, peer, host, key)
    }

    /// Like [`Self::create_for_bootstrap_host`], with an existing key.
    ///
    /// # Errors
    /// [`CredentialsError`].
    pub fn create_with_key(
        mesh_dir: &MeshStateDir,
        cluster: ClusterId,
        peer: PeerId,
        host: &str,
        key: KeyPair,
    ) -> Result<Self, CredentialsError> {
        let now_s = unix_ms() / 1000;
        let authority =
            CertificateAuthority::create(cluster, now_s).map_err(|e| CredentialsError::Create(e.to_string()))?;
        let claims = CertificateClaims { cluster, peer, host: host.to_owned(), role: PeerRole::Admin };
        let certificate = authority.issue(&claims, &key.public_key(), now_s);
        let certificate = certificate.map_err(|e| CredentialsError::Create(e.to_string()))?;
        let credentials = Self { key, certificate, ca_certificates: vec![authority.certificate().clone()] };
        mesh_dir.save(StateFile::CaKey, &key_to_pem(authority.key()))?;
        credentials.save(mesh_dir)?;
        Ok(credentials)
    }

    /// Loads the credentials; `None` if a file is missing.
    ///
    /// # Errors
    /// [`CredentialsError`].
    pub fn load(mesh_dir: &MeshStateDir) -> Result<Option<Self>, CredentialsError> {
        let damaged = |state_file: StateFile, why: String| CredentialsError::Damaged {
            file: mesh_dir.path(state_file).display().to_string(),
            why,
        };
        let (Some(key), Some(certificate), Some(authorities)) = (
            mesh_dir.load(StateFile::Key)?,
            mesh_dir.load(StateFile::Certificate)?,
            mesh_dir.load(StateFile::CaCertificates)?,
        ) else {
            return Ok(None);
        };
        let key = key_from_pem(key.as_bytes()).map_err(|error| damaged(StateFile::Key, error.to_string()))?;
        let no_certificate = || damaged(StateFile::Certificate, "it contains no certificate".to_owned());
        let certificate = certificates_from_pem(certificate.as_bytes())
            .map_err(|error| damaged(StateFile::Certificate, error.to_string()))?
            .into_iter()
            .next()
            .ok_or_else(no_certificate)?;
        let authorities = certificates_from_pem(authorities.as_bytes())
            .map_err(|error| damaged(StateFile::CaCertificates, error.to_string()))?;
        if *certificate.public_key() != key.public_key() {
            return Err(damaged(StateFile::Certificate, "it does not match this host's key".to_owned()));
        }
        Ok(Some(Self { key, certificate, ca_certificates: authorities }))
    }

    /// Saves the credentials. The certificate goes last: if it exists, the other files do, too.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn save(&self, mesh_dir: &MeshStateDir) -> io::Result<()> {
        mesh_dir.save(StateFile::Key, &key_to_pem(&self.key))?;
        mesh_dir.save(StateFile::CaCertificates, &certificates_to_pem(&self.ca_certificates))?;
        mesh_dir.save(StateFile::Certificate, &certificates_to_pem(std::slice::from_ref(&self.certificate)))
    }

    /// The claims in the certificate.
    ///
    /// # Errors
    /// The certificate has no claims that this program can read.
    pub fn claims(&self) -> Result<CertificateClaims, CredentialsError> {
        let damaged = |why: String| CredentialsError::Damaged { file: "the certificate".to_owned(), why };
        self.certificate.claims().map_err(|error| damaged(error.to_string()))
    }

    /// The credentials in the form that the transport needs.
    #[must_use]
    pub fn transport_credentials(&self) -> TlsCredentials {
        TlsCredentials {
            certificate: self.certificate.der().to_vec(),
            key: self.key.pkcs8().to_vec(),
            authorities: self.ca_certificates.iter().map(|authority| authority.der().to_vec()).collect(),
        }
    }
}

/// The certificate authority, if this host has its key.
///
/// # Errors
/// [`CredentialsError`].
pub fn load_ca(
    mesh_dir: &MeshStateDir,
    credentials: &MemberCredentials,
) -> Result<Option<CertificateAuthority>, CredentialsError> {
    let Some(key) = mesh_dir.load(StateFile::CaKey)? else { return Ok(None) };
    let damaged =
        |why: String| CredentialsError::Damaged { file: mesh_dir.path(StateFile::CaKey).display().to_string(), why };
    let key = key_from_pem(key.as_bytes()).map_err(|error| damaged(error.to_string()))?;
    let has_this_key = |certificate: &&Certificate| *certificate.public_key() == key.public_key();
    match credentials.ca_certificates.iter().find(has_this_key).cloned() {
        Some(certificate) => {
            CertificateAuthority::from_parts(certificate, key).map(Some).map_err(|e| damaged(e.to_string()))
        }
        None => Err(damaged("it was not issued by a CA that this host trusts".to_owned())),
    }
}
