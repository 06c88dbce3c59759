//! The TCP ports on which this host listens, according to the kernel.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::{fs, io};

use mgmt_engine::resource::Fault;

use crate::system::files::paths_in;

const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
/// The state of a listening socket in those tables.
const LISTENING: &str = "0A";

/// The address and the inode of each listening socket.
#[derive(Debug)]
pub struct TcpListeners(Vec<(SocketAddr, String)>);

impl TcpListeners {
    /// Blocks: a busy server has long tables.
    ///
    /// # Errors
    /// A table cannot be read.
    pub fn read() -> Result<Self, Fault> {
        let mut listeners = Vec::new();
        for table in TABLES {
            match fs::read_to_string(table) {
                Ok(text) => listeners.extend(text.lines().filter_map(parse_listener)),
                // The kernel has no IPv6.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(Fault::path("read", Path::new(table), error)),
            }
        }
        Ok(Self(listeners))
    }

    #[must_use]
    pub fn without_loopback(mut self) -> Self {
        self.0.retain(|(address, _)| !address.ip().to_canonical().is_loopback());
        self
    }

    pub fn ports(&self) -> BTreeSet<u16> {
        self.0.iter().map(|(address, _)| address.port()).collect()
    }

    /// The ports of one process. `None` if it has ended, or mgmt may not inspect it.
    pub fn ports_of(&self, pid: u32) -> Option<BTreeSet<u16>> {
        let descriptors = paths_in(Path::new(&format!("/proc/{pid}/fd"))).unwrap_or_default();
        let targets: BTreeSet<_> = descriptors.iter().filter_map(|path| path.read_link().ok()).collect();
        let is_held = |inode: &String| targets.contains(Path::new(&format!("socket:[{inode}]")));
        let held = self.0.iter().filter(|(_, inode)| is_held(inode));
        (!targets.is_empty()).then(|| held.map(|(address, _)| address.port()).collect())
    }
}

/// The address and the inode in a line of a table, if its socket listens. Public for fuzzing.
pub fn parse_listener(line: &str) -> Option<(SocketAddr, String)> {
    let [_, local, _, LISTENING, _, _, _, _, _, inode, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
        return None;
    };
    let (address, port) = local.split_once(':')?;
    let word = |digits: &[u8]| u32::from_str_radix(str::from_utf8(digits).ok()?, 16).ok().map(u32::to_ne_bytes);
    let bytes = address.as_bytes().chunks(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let address = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let address = address.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()?;
    Some((SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?), inode.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_belongs_to_its_process() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (port, listeners) = (listener.local_addr().unwrap().port(), TcpListeners::read().unwrap());
        assert!(listeners.ports().contains(&port) && listeners.ports_of(std::process::id()).unwrap().contains(&port));
        assert!(!listeners.ports_of(std::os::unix::process::parent_id()).unwrap_or_default().contains(&port));
        assert!(!listeners.without_loopback().ports_of(std::process::id()).unwrap().contains(&port));
    }
}
