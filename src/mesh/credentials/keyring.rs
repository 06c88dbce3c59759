//! The credentials of a running member, and on masters the certificate authority (CA) that signs those of others.
//!
//! They change while the member runs: they are renewed, or the CA key is received or removed. A change is saved to disk
//! before it takes effect in memory. All parts of the mesh read the certificate here, and the renewal passes each new
//! one to the transport. This module must not depend on who uses the credentials.

use std::io;

use mgmt_consensus::pki::token::JoinToken;
use mgmt_consensus::pki::{
    Certificate, CertificateAuthority, KeyPair, certificates_from_pem, certificates_to_pem, key_to_pem,
};
use parking_lot::Mutex;

use crate::credentials::member_credentials::{self, MemberCredentials};
use crate::state_dir::{MeshStateDir, StateFile};

/// How many replaced certificates are kept. A clock may jump several times before it is correct.
const SPARE_CERTIFICATES_MAX: usize = 4;

/// The current credentials, and the CA if this host has its key.
#[derive(Debug)]
pub struct Keyring {
    mesh_dir: MeshStateDir,
    /// Never held during disk access.
    current: Mutex<KeyringState>,
    /// Serializes changes, which cover both the disk and the memory.
    change_lock: Mutex<()>,
}

#[derive(Debug)]
struct KeyringState {
    credentials: MemberCredentials,
    ca: Option<CertificateAuthority>,
    /// Kept, because each health report has it, and finding it verifies signatures.
    issuer_hash: Option<[u8; 32]>,
}

impl KeyringState {
    fn set_credentials(&mut self, credentials: MemberCredentials) {
        (self.issuer_hash, self.credentials) = (find_issuer(&credentials), credentials);
    }
}

/// The key hash of the trusted CA that has signed the certificate.
fn find_issuer(credentials: &MemberCredentials) -> Option<[u8; 32]> {
    credentials.ca_certificates.iter().find(|ca| credentials.certificate.signed_by(ca)).map(Certificate::key_hash)
}

/// Why CA certificates or a CA key are rejected.
#[derive(Debug, thiserror::Error)]
pub enum CaUpdateError {
    /// A file cannot be written.
    #[error("cannot save the CA files: {0}")]
    Io(#[from] io::Error),
    /// A certificate or key does not belong to the CA of this cluster.
    #[error("not a certificate authority of this cluster: {0}")]
    Foreign(String),
}

impl Keyring {
    /// Starts with the credentials from the disk. An unreadable CA key counts as missing, because the leader sends it
    /// again.
    #[must_use]
    pub fn open(mesh_dir: MeshStateDir, credentials: MemberCredentials) -> Self {
        let ca = member_credentials::load_ca(&mesh_dir, &credentials).unwrap_or_else(|error| {
            tracing::warn!("mesh: {error}; this host signs no certificates until it receives the CA key again");
            None
        });
        let state = KeyringState { issuer_hash: find_issuer(&credentials), credentials, ca };
        Self { mesh_dir, current: Mutex::new(state), change_lock: Mutex::new(()) }
    }

    /// The current credentials of this host.
    #[must_use]
    pub fn credentials(&self) -> MemberCredentials {
        self.current.lock().credentials.clone()
    }

    /// The certificate authority, if this host has its key.
    #[must_use]
    pub fn ca(&self) -> Option<CertificateAuthority> {
        self.current.lock().ca.clone()
    }

    /// The key hash of the CA that signed this host's certificate, if that CA is still trusted.
    #[must_use]
    pub fn issuer_hash(&self) -> Option<[u8; 32]> {
        self.current.lock().issuer_hash
    }

    /// Saves the CA key and the trusted CAs. The first certificate must belong to the key. Blocks on disk access; the
    /// files survive a power cut once this returns.
    ///
    /// # Errors
    /// [`CaUpdateError`]; the credentials in memory are then unchanged.
    pub fn save_ca(&self, authorities: Vec<Certificate>, key: KeyPair) -> Result<(), CaUpdateError> {
        let _lock = self.change_lock.lock();
        let foreign = |error: &dyn std::fmt::Display| CaUpdateError::Foreign(error.to_string());
        let first = authorities.first().cloned().ok_or_else(|| foreign(&"there is no certificate"))?;
        self.check_ca_certificates(&authorities)?;
        let trusted = self.credentials().ca_certificates;
        if !authorities.iter().any(|certificate| trusted.contains(certificate)) {
            return Err(foreign(&"this host trusts none of these certificates yet"));
        }
        let ca = CertificateAuthority::from_parts(first, key).map_err(|error| foreign(&error))?;
        // The certificates go first: a key without its certificate could not be used.
        self.mesh_dir.save(StateFile::CaCertificates, &certificates_to_pem(&authorities))?;
        self.mesh_dir.save(StateFile::CaKey, &key_to_pem(ca.key()))?;
        let credentials = MemberCredentials { ca_certificates: authorities, ..self.credentials() };
        let mut state = self.current.lock();
        state.set_credentials(credentials);
        state.ca = Some(ca);
        Ok(())
    }

    /// Removes the CA key.
    ///
    /// # Errors
    /// The file cannot be removed. The key is no longer used all the same.
    pub fn delete_ca_key(&self) -> io::Result<()> {
        let _lock = self.change_lock.lock();
        self.current.lock().ca = None;
        self.mesh_dir.remove(StateFile::CaKey)
    }

    /// Makes a saved token name the newest CA. Its id and secret do not change.
    ///
    /// # Errors
    /// The token file cannot be read or written.
    pub fn update_token(&self, file: StateFile) -> io::Result<()> {
        let _lock = self.change_lock.lock();
        let Some(text) = self.mesh_dir.load(file)? else { return Ok(()) };
        let newest_ca = self.current.lock().credentials.ca_certificates.first().map(Certificate::key_hash);
        let (Ok(mut token), Some(newest_ca)) = (text.trim().parse::<JoinToken>(), newest_ca) else { return Ok(()) };
        if token.authority_key_hash != newest_ca {
            token.authority_key_hash = newest_ca;
            self.mesh_dir.save(file, &token.to_string())?;
        }
        Ok(())
    }

    /// Replaces the certificate of this host and the trusted CAs.
    ///
    /// # Errors
    /// [`CaUpdateError`].
    pub fn replace_certificate(
        &self,
        certificate: Certificate,
        authorities: Vec<Certificate>,
    ) -> Result<(), CaUpdateError> {
        let _lock = self.change_lock.lock();
        self.check_ca_certificates(&authorities)?;
        let credentials = MemberCredentials { certificate, ca_certificates: authorities, ..self.credentials() };
        if find_issuer(&credentials).is_none() {
            return Err(CaUpdateError::Foreign("it did not sign the new certificate".to_owned()));
        }
        let replaced = self.credentials().certificate;
        if replaced.not_after_s() > credentials.certificate.not_after_s() {
            let mut spares = self.spare_certificates();
            spares.retain(|spare| *spare != replaced);
            spares.insert(0, replaced);
            spares.truncate(SPARE_CERTIFICATES_MAX);
            self.mesh_dir.save(StateFile::SpareCertificates, &certificates_to_pem(&spares))?;
        }
        credentials.save(&self.mesh_dir)?;
        self.current.lock().set_credentials(credentials);
        Ok(())
    }

    /// Switches to a spare certificate that is valid at `now_s`, if there is one. Returns whether it did.
    ///
    /// A host whose clock is behind gets a certificate for the wrong date. Once the clock is corrected, that certificate
    /// may have expired too long ago to be renewed, but the one that it replaced is still valid.
    ///
    /// # Errors
    /// [`CaUpdateError`].
    pub fn use_spare_certificate(&self, now_s: u64) -> Result<bool, CaUpdateError> {
        let current = self.credentials();
        let is_usable = |spare: &Certificate| {
            spare.is_valid_at(now_s)
                && spare.key_hash() == current.certificate.key_hash()
                && current.ca_certificates.iter().any(|ca| spare.signed_by(ca))
        };
        let Some(spare) = self.spare_certificates().into_iter().find(is_usable) else { return Ok(false) };
        self.replace_certificate(spare, current.ca_certificates).map(|()| true)
    }

    fn spare_certificates(&self) -> Vec<Certificate> {
        let text = self.mesh_dir.load_or_empty(StateFile::SpareCertificates);
        if text.is_empty() {
            return Vec::new();
        }
        certificates_from_pem(text.as_bytes()).unwrap_or_else(|error| {
            tracing::warn!("mesh: ignoring {}: {error}", self.mesh_dir.path(StateFile::SpareCertificates).display());
            Vec::new()
        })
    }

    /// Replaces the trusted CAs. Returns whether they have changed.
    ///
    /// # Errors
    /// [`CaUpdateError`].
    pub fn update_trusted_cas(&self, authorities: Vec<Certificate>) -> Result<bool, CaUpdateError> {
        let _lock = self.change_lock.lock();
        let current = self.credentials();
        if authorities == current.ca_certificates {
            return Ok(false);
        }
        self.check_ca_certificates(&authorities)?;
        if !authorities.iter().any(|ca| current.certificate.signed_by(ca)) {
            // Other members would reject this host's certificate. It must be renewed first.
            return Ok(false);
        }
        self.mesh_dir.save(StateFile::CaCertificates, &certificates_to_pem(&authorities))?;
        self.current.lock().set_credentials(MemberCredentials { ca_certificates: authorities, ..current });
        Ok(true)
    }

    /// Checks that all certificates are CAs of this host's cluster.
    fn check_ca_certificates(&self, authorities: &[Certificate]) -> Result<(), CaUpdateError> {
        let foreign = |error: &dyn std::fmt::Display| CaUpdateError::Foreign(error.to_string());
        let cluster = self.credentials().claims().map_err(|error| foreign(&error))?.cluster;
        if authorities.is_empty() || authorities.len() > mgmt_consensus::limits::AUTHORITIES_MAX {
            return Err(foreign(&format!("too many certificates ({})", authorities.len())));
        }
        for ca in authorities {
            let ca_cluster = ca.ca_cluster().map_err(|error| foreign(&error))?;
            if ca_cluster != cluster {
                return Err(foreign(&format!("it belongs to cluster {ca_cluster}")));
            }
        }
        Ok(())
    }
}
