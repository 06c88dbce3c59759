//! Requests to an agent about the mesh, and the form of the answers. Contains only the protocol, not its meaning.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::failure::{Exit, Failure};
use crate::hex::{hex, unhex};

/// A request about the mesh.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum MeshControlRequest {
    /// Lists the members.
    Members,
    /// Asks all members for their facts.
    Facts,
    /// Reads a key. With `latest_ms`: a linearizable read that waits up to this time.
    Get { key: String, latest_ms: Option<u64> },
    /// Reads all keys that start with a prefix, many a line.
    List { start: String, latest_ms: Option<u64>, values: bool },
    /// Writes a key.
    Put { key: String, value: JsonBytes, lease_s: Option<u32>, limit_ms: u64 },
    /// Writes all of these keys, or none if one of them has changed since it was read.
    PutUnchanged { keys: Vec<ConditionalPut>, limit_ms: u64 },
    /// Deletes a key, or all keys that start with it.
    Delete { key: String, all: bool, limit_ms: u64 },
    /// Watches changes after a revision, or new ones only.
    Watch { start: String, after: Option<u64> },
    /// Switches the connection to the line protocol.
    Pipe,
    /// Speaks the line protocol on two pipes, which the client passes after the first reply.
    PassPipes,
    /// Holds a lock until the client disconnects.
    Lock { name: String, count: u32, ttl_s: u32, wait_ms: u64 },
    /// Lists the holders and waiters of all locks.
    Locks,
    /// Takes a lock from its holders, or from one host. With `force`, it does not wait until their work has stopped.
    BreakLock { name: String, holder: Option<String>, force: bool },
    /// Makes this host leave the mesh. With `yes`, even as the last host, which ends the mesh.
    Leave { yes: bool },
    /// Makes this host join with a token.
    Join { seeds: Vec<String>, token: String, limit_ms: u64 },
    /// The same, unless the host would give up a membership.
    TryJoin { seeds: Vec<String>, token: String, limit_ms: u64 },
    /// Approves a host as an admin.
    GrantAdmin { host: String },
    /// States that no exports of other hosts are missing.
    NoOtherExports,
    /// Removes a host.
    Remove { host: String },
    /// Removes a host, and withdraws its exports if it has any.
    RemoveWithExports { host: String },
    /// Makes this host give up its vote, because its service is about to be removed.
    HandOverVote,
    /// Transfers leadership.
    Transfer { host: Option<String> },
    /// Returns the target number of masters, or sets it.
    Size { masters: Option<u8> },
    /// Replaces the certificate authority.
    RotateCa,
    /// Allows hosts to write keys with a prefix.
    Allow { pattern: String, prefix: String },
    /// Removes such a permission.
    Disallow { pattern: String, prefix: String },
    /// Lists the permissions.
    Rules,
    /// Creates a token.
    TokenCreate {
        role: String,
        ttl_s: u64,
        uses: u32,
        host: Option<String>,
        replace: bool,
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        labels: BTreeMap<String, String>,
    },
    /// Lists all tokens.
    TokenList,
    /// Revokes a token.
    TokenRevoke { id: String },
    /// Lists all exports, and the hosts that collect them.
    Exports,
    /// Withdraws all exports of a host.
    Forget { host: String },
    /// Saves the data of the mesh to a file.
    Save { file: std::path::PathBuf },
}

/// A write that must not replace what its sender has not seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConditionalPut {
    pub key: String,
    /// See [`super::keys::KeyRecord::binary`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub binary: bool,
    pub value: JsonBytes,
    /// The revision of the key's last write, or 0 if it must not exist.
    pub modify_revision: u64,
}

/// A line of an answer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MeshControlReply {
    /// A result, or a part of it.
    Ok(Value),
    /// A failure, always the last line.
    Failed {
        /// The exit code.
        exit: u8,
        /// The message.
        message: String,
    },
}

impl MeshControlReply {
    /// Converts a failure to an answer.
    pub fn failed(failure: Failure) -> Self {
        Self::Failed { exit: failure.exit as u8, message: failure.to_string() }
    }

    /// Converts an answer to a result.
    ///
    /// # Errors
    /// The failure that the agent reports.
    pub fn into_result(self) -> Result<Value, Failure> {
        match self {
            Self::Ok(value) => Ok(value),
            Self::Failed { exit, message } => Err(Failure::new(Exit::from_number(exit).unwrap_or(Exit::Bug), message)),
        }
    }
}

/// Bytes in JSON: as text if they are plain UTF-8, otherwise in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JsonBytes {
    /// Valid UTF-8.
    Text(String),
    /// Two hexadecimal digits a byte.
    Hex(String),
}

impl JsonBytes {
    /// Encodes bytes, in at most twice their size. As text, most control characters would take six bytes.
    pub fn encode(bytes: &[u8]) -> Self {
        let is_plain = |text: &&str| text.bytes().all(|byte| byte >= b' ' || byte.is_ascii_whitespace());
        str::from_utf8(bytes)
            .ok()
            .filter(is_plain)
            .map_or_else(|| Self::Hex(hex(bytes)), |text| Self::Text(text.to_owned()))
    }

    /// Decodes the bytes. Returns `None` for invalid digits.
    pub fn decode(self) -> Option<Vec<u8>> {
        match self {
            Self::Text(text) => Some(text.into_bytes()),
            Self::Hex(digits) => unhex(&digits),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_bytes_can_be_decoded() {
        for bytes in [&b""[..], b"text", "größe\n".as_bytes(), b"\xff\x00\x10"] {
            let json = serde_json::to_string(&JsonBytes::encode(bytes)).unwrap();
            assert_eq!(serde_json::from_str::<JsonBytes>(&json).unwrap().decode().as_deref(), Some(bytes), "{json}");
        }
        for invalid in ["a", "0g", "+1"] {
            assert_eq!(JsonBytes::Hex(invalid.to_owned()).decode(), None, "{invalid}");
        }
    }

    #[test]
    fn failures_carry_their_exit_code() {
        let failure = Failure::new(Exit::TryAgain, "no quorum now");
        assert_eq!(MeshControlReply::failed(failure.clone()).into_result(), Err(failure));
        let unknown_exit = MeshControlReply::Failed { exit: 200, message: String::new() };
        assert_eq!(unknown_exit.into_result().unwrap_err().exit, Exit::Bug);
    }
}
