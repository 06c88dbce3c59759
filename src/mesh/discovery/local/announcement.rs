//! The announcement of a running process to others of the same user: one line of JSON.

use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use mgmt_consensus::identity::check_host_name;
use mgmt_consensus::{ClusterId, PeerId};

/// The version of the format.
const VERSION: u32 = 1;
/// Size limit of a token.
const TOKEN_BYTES_MAX: usize = 1024;

/// The announcement of a running member.
#[derive(Clone, PartialEq, Eq)]
pub struct Announcement {
    pub cluster: ClusterId,
    /// Its peer id in the transport.
    pub peer: PeerId,
    /// Its host name.
    pub host: String,
    /// The address that it listens at.
    pub address: SocketAddr,
    /// Its process id.
    pub pid: u32,
    /// A token with which other processes of this user can join.
    pub token: Option<String>,
}

impl fmt::Debug for Announcement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, peer, host, address, pid, token } = self;
        let token = if token.is_some() { "a token" } else { "no token" };
        write!(f, "{host} (process {pid}, peer {peer}, cluster {cluster}, {address}, {token})")
    }
}

#[derive(Serialize, Deserialize)]
struct AnnouncementLine {
    v: u32,
    cluster: String,
    peer: String,
    host: String,
    address: SocketAddr,
    pid: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    token: Option<String>,
}

impl Announcement {
    /// Encodes the announcement as a line.
    pub fn render(&self) -> String {
        let line = AnnouncementLine {
            v: VERSION,
            cluster: self.cluster.to_string(),
            peer: self.peer.to_string(),
            host: self.host.clone(),
            address: self.address,
            pid: self.pid,
            token: self.token.clone(),
        };
        let text = serde_json::to_string(&line).expect("texts and numbers are JSON");
        text + "\n"
    }

    /// Decodes a line.
    ///
    /// # Errors
    /// The reason why the line is invalid.
    pub fn parse(text: &str) -> Result<Self, String> {
        const WRONG_ID: &str = "an identifier must have 32 hexadecimal digits (0-9, a-f)";
        let line: AnnouncementLine =
            serde_json::from_str(text).map_err(|error| format!("invalid announcement: {error}"))?;
        if line.v != VERSION {
            return Err(format!("it has version {}, but this mgmt reads version {VERSION}", line.v));
        }
        check_host_name(&line.host).map_err(|error| error.to_string())?;
        if line.token.as_ref().is_some_and(|token| token.is_empty() || token.len() > TOKEN_BYTES_MAX) {
            return Err("its token is empty or too long".to_owned());
        }
        if line.address.port() == 0 || line.address.ip().is_unspecified() {
            return Err(format!("{} is not a connectable address", line.address));
        }
        Ok(Self {
            cluster: ClusterId::from_hex(&line.cluster).ok_or(WRONG_ID)?,
            peer: PeerId::from_hex(&line.peer).ok_or(WRONG_ID)?,
            host: line.host,
            address: line.address,
            pid: line.pid,
            token: line.token,
        })
    }
}
