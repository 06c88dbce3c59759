//! The key pair of this host, and the peer id that is made of it.

use std::io;

use mgmt_consensus::PeerId;
use mgmt_consensus::pki::{KeyPair, key_from_pem, key_to_pem};

use crate::state_dir::{MeshStateDir, StateFile};

/// This host's key. An earlier attempt to join may have made it: retries with the same key use the token only once.
///
/// # Errors
/// The file cannot be read or written.
pub fn load_or_create_key(mesh_dir: &MeshStateDir) -> io::Result<KeyPair> {
    if let Some(Ok(key)) = mesh_dir.load(StateFile::Key)?.map(|text| key_from_pem(text.as_bytes())) {
        return Ok(key);
    }
    let key = KeyPair::generate().map_err(io::Error::other)?;
    mesh_dir.save(StateFile::Key, &key_to_pem(&key))?;
    Ok(key)
}

/// The peer id of a new member: the first half of its public key. It is random enough, and stays the same over several
/// attempts.
#[must_use]
pub fn peer_id_of_key(key: &KeyPair) -> PeerId {
    let public_key = key.public_key();
    let first_half = public_key.first_chunk().expect("a public key has 32 bytes");
    PeerId(u128::from_be_bytes(*first_half))
}
