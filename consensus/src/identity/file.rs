//! `peer.toml`: the file that stores the identity of a peer.
//!
//! ```text
//! # Who this peer is. Written by mgmt; a copy of it on another host is nobody.
//! format = "1"
//! cluster = "000102030405060708090a0b0c0d0e0f"
//! peer = "101112131415161718191a1b1c1d1e1f"
//! incarnation = "202122232425262728292a2b2c2d2e2f"
//! raft = "17"
//! host = "web1.example"
//! crc = "1234abcd"
//! ```
//!
//! Each identity has exactly one valid encoding. A file that differs from it in any byte counts as damaged.
//!
//! Two rules hold for all future formats: the second line names the format, and the last line is the CRC-32C of all
//! lines before it. They allow telling a newer file from a damaged one. A newer file is rejected and kept.

use std::io;

use crate::disk::{Disk, DiskFile};
use crate::identity::{ClusterId, Incarnation, PeerId, PeerIdentity, check_host_name};
use crate::limits::IDENTITY_BYTES_MAX;

/// Name of the file in the state directory.
pub const FILE: &str = "peer.toml";
/// Name of the new file until it replaces the old one.
const NEW_FILE: &str = "peer.toml.new";
/// First line of the file. Its bytes are part of the format.
const HEAD: &str = "# Who this peer is. Written by mgmt; a copy of it on another host is nobody.\n";
/// The format that this version writes and reads.
const FORMAT: &str = "1";
/// Value of `raft` for an attached host.
const NONE: &str = "none";

/// What was found of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IdentityFile {
    /// There is no file.
    Missing,
    /// The file is damaged, with the reason.
    Damaged(String),
    Valid(PeerIdentity),
}

/// Why the file cannot be read. The peer must not start without it.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// A newer version wrote the file.
    #[error("{FILE} has format {0:?}, but this mgmt reads only {FORMAT:?}. Install the version that wrote it")]
    Newer(String),
    /// An I/O error.
    #[error("{FILE} cannot be read")]
    Disk(#[from] io::Error),
}

/// Why the file cannot be written. Afterwards the directory has either the old file or the new one.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    /// The host name is invalid, so the file could not be read again.
    #[error(transparent)]
    Host(#[from] super::HostNameError),
    /// An I/O error.
    #[error("{FILE} cannot be written")]
    Disk(#[from] io::Error),
}

/// Encodes the file for an identity.
#[must_use]
pub fn render(identity: &PeerIdentity) -> String {
    let PeerIdentity { cluster, peer, incarnation, raft, host } = identity;
    let raft = raft.map_or_else(|| NONE.to_owned(), |raft| raft.to_string());
    let body = format!(
        "{HEAD}format = \"{FORMAT}\"\ncluster = \"{cluster}\"\npeer = \"{peer}\"\nincarnation = \"{incarnation}\"\n\
         raft = \"{raft}\"\nhost = \"{host}\"\n"
    );
    let crc = crc32c::crc32c(body.as_bytes());
    format!("{body}crc = \"{crc:08x}\"\n")
}

/// Decodes the file. Anything but the exact output of [`render`] counts as damaged.
///
/// # Errors
/// Fails if the file is intact but has a newer format.
pub fn parse(bytes: &[u8]) -> Result<IdentityFile, LoadError> {
    match decode_identity(bytes) {
        Ok(ParsedIdentity::Current(identity)) => Ok(IdentityFile::Valid(identity)),
        Ok(ParsedIdentity::Newer(format)) => Err(LoadError::Newer(format)),
        Err(why) => Ok(IdentityFile::Damaged(why)),
    }
}

enum ParsedIdentity {
    Current(PeerIdentity),
    Newer(String),
}

fn decode_identity(bytes: &[u8]) -> Result<ParsedIdentity, String> {
    const WRONG_ID: &str = "an id does not have 32 hexadecimal digits";
    if bytes.len() > IDENTITY_BYTES_MAX {
        return Err(format!("it is too long: {} bytes", bytes.len()));
    }
    let text = std::str::from_utf8(bytes).map_err(|error| error.to_string())?;
    let last = text.strip_suffix('\n').and_then(|text| text.rfind('\n')).ok_or("it is incomplete")? + 1;
    let crc = value(&text[last..], "crc")?;
    if crc != format!("{:08x}", crc32c::crc32c(&bytes[..last])) {
        return Err("its checksum is wrong".to_owned());
    }
    let mut lines = text.split_inclusive('\n').skip(1);
    let mut next = |key| value(lines.next().unwrap_or_default(), key);
    let format = next("format")?;
    if format != FORMAT {
        return Ok(ParsedIdentity::Newer(format.to_owned()));
    }
    let identity = PeerIdentity {
        cluster: ClusterId::from_hex(next("cluster")?).ok_or(WRONG_ID)?,
        peer: PeerId::from_hex(next("peer")?).ok_or(WRONG_ID)?,
        incarnation: Incarnation::from_hex(next("incarnation")?).ok_or(WRONG_ID)?,
        raft: match next("raft")? {
            NONE => None,
            number => Some(number.parse().map_err(|error| format!("{number:?}: {error}"))?),
        },
        host: next("host")?.to_owned(),
    };
    check_host_name(&identity.host).map_err(|error| error.to_string())?;
    if render(&identity) != text {
        return Err("its contents are not exactly as mgmt writes them".to_owned());
    }
    Ok(ParsedIdentity::Current(identity))
}

/// The value in a line, if the line has this key.
fn value<'a>(line: &'a str, key: &str) -> Result<&'a str, String> {
    let value = line.strip_prefix(key).and_then(|rest| rest.strip_circumfix(" = \"", "\"\n"));
    value.ok_or_else(|| format!("the line with {key} is missing or out of order"))
}

/// Reads the file from a directory.
///
/// # Errors
/// Fails if the file has a newer format or on an I/O error. The identity is then unknown, not missing.
pub fn load(disk: &impl Disk) -> Result<IdentityFile, LoadError> {
    let file = match disk.open(FILE) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(IdentityFile::Missing),
        Err(error) => return Err(error.into()),
    };
    let mut bytes = vec![0; IDENTITY_BYTES_MAX + 1];
    let mut length = 0;
    while length < bytes.len() {
        match file.read_at(&mut bytes[length..], length as u64)? {
            0 => break,
            read => length += read,
        }
    }
    parse(&bytes[..length])
}

/// Replaces the file in a directory atomically. After success the new file survives a crash.
///
/// Blocks like the disk does. If the future is dropped, the directory has either the old file or the new one, and the
/// next call removes any leftover.
///
/// # Errors
/// Fails if the host name is invalid or on an I/O error.
pub async fn save(disk: &impl Disk, identity: &PeerIdentity) -> Result<(), SaveError> {
    check_host_name(&identity.host)?;
    let text = render(identity);
    // Remove what a crash left of an earlier attempt.
    disk.remove(NEW_FILE)?;
    let file = disk.create(NEW_FILE, text.len() as u64)?;
    file.write_at(text.as_bytes(), 0)?;
    file.sync().await?;
    disk.rename(NEW_FILE, FILE)?;
    disk.sync_folder("").await?;
    Ok(())
}

#[cfg(test)]
mod tests;
