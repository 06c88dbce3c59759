//! The vote of this host in the founder election. It is synced to disk before any other host learns of it.
//!
//! The file also holds the peer id of this host in the election, so that it stays the same after a restart.

use std::io;

use serde::{Deserialize, Serialize};

use mgmt_consensus::PeerId;
use mgmt_consensus::platform::random_u64;

use crate::messages::bootstrap::BootstrapHost;
use crate::messages::{HexBytes, HexId};
use crate::state_dir::{MeshStateDir, StateFile};

/// The version of the file format.
const VERSION: u32 = 1;

/// The vote file and its content.
#[derive(Debug, Clone, PartialEq)]
pub struct VoteFile {
    mesh_dir: MeshStateDir,
    record: VoteRecord,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct VoteRecord {
    v: u32,
    peer: HexId,
    /// A mark of the bootstrap secret: a vote under another secret does not count.
    secret: HexBytes<8>,
    promised: Option<BootstrapHost>,
}

impl VoteFile {
    /// Reads the file, or creates a new one.
    pub(super) fn load(mesh_dir: MeshStateDir, fingerprint: [u8; 8]) -> io::Result<Self> {
        match read_vote(&mesh_dir)? {
            Some(record) if record.secret.0 == fingerprint => return Ok(Self { mesh_dir, record }),
            Some(_) => tracing::warn!("mesh: the bootstrap secret has changed: ignoring this host's old vote"),
            None => {}
        }
        let peer = HexId(PeerId::draw(random_u64).0);
        let record = VoteRecord { v: VERSION, peer, secret: HexBytes(fingerprint), promised: None };
        let vote_file = Self { mesh_dir, record };
        vote_file.save()?;
        Ok(vote_file)
    }

    fn save(&self) -> io::Result<()> {
        let text = serde_json::to_string(&self.record).map_err(io::Error::other)?;
        self.mesh_dir.save(StateFile::BootstrapVote, &(text + "\n"))
    }

    /// The identity of this host in the election.
    pub fn own_host(&self, host: &str) -> BootstrapHost {
        BootstrapHost { peer: self.record.peer, host: host.to_owned() }
    }

    /// The host that this one has voted for.
    pub fn vote(&self) -> Option<BootstrapHost> {
        self.record.promised.clone()
    }

    /// The path of the file, for messages.
    pub fn path(&self) -> String {
        self.mesh_dir.path(StateFile::BootstrapVote).display().to_string()
    }

    /// Saves a vote. It survives a power cut once this returns `Ok`. After an error, the vote may be on disk or not.
    ///
    /// # Errors
    /// The file cannot be written.
    pub async fn save_vote(&mut self, candidate: BootstrapHost) -> io::Result<()> {
        self.record.promised = Some(candidate);
        let vote_file = self.clone();
        tokio::task::spawn_blocking(move || vote_file.save()).await.map_err(io::Error::other)?
    }
}

fn read_vote(mesh_dir: &MeshStateDir) -> io::Result<Option<VoteRecord>> {
    let Some(text) = mesh_dir.load(StateFile::BootstrapVote)? else { return Ok(None) };
    let invalid = |why: String| {
        let file = mesh_dir.path(StateFile::BootstrapVote);
        let why = format!("cannot read {} ({why}): remove it if no mesh is being bootstrapped", file.display());
        io::Error::new(io::ErrorKind::InvalidData, why)
    };
    let record: VoteRecord = serde_json::from_str(&text).map_err(|error| invalid(error.to_string()))?;
    if record.v == VERSION { Ok(Some(record)) } else { Err(invalid(format!("it has version {}", record.v))) }
}

/// The vote in an unfinished bootstrap: the path of the vote file and the name of the elected host.
///
/// # Errors
/// The file cannot be read.
pub fn saved_vote(mesh_dir: &MeshStateDir) -> io::Result<Option<(String, String)>> {
    let candidate = read_vote(mesh_dir)?.and_then(|record| record.promised);
    Ok(candidate.map(|candidate| (mesh_dir.path(StateFile::BootstrapVote).display().to_string(), candidate.host)))
}

/// Removes the vote: this host is a member now.
///
/// # Errors
/// The file cannot be removed.
pub fn remove_vote(mesh_dir: &MeshStateDir) -> io::Result<()> {
    if mesh_dir.load(StateFile::BootstrapVote)?.is_some() { mesh_dir.remove(StateFile::BootstrapVote) } else { Ok(()) }
}
