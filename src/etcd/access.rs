//! Who may use the API: its settings, and the rights and the allowance of one user of this host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use mgmt_mesh::messages::printable;
use mgmt_store::model::range::KeyRange;
use mgmt_store::{Key, LeaseId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::status::Status;

/// Open watches of one user. Each costs a comparison for every change.
pub(crate) const USER_WATCHES_MAX: usize = 4_096;
/// Writes of one user that are in flight; further ones wait. It leaves half of the host's sessions to the others.
const USER_WRITES_MAX: usize = mgmt_store::model::limits::SHARED_CLIENT_SESSIONS_MAX / 2;
/// The log gets this many different refusals of one user …
const LOGGED_REASONS_MAX: usize = 10;
/// … in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The settings below `etcd`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdSettings {
    /// Without it, no port is opened.
    pub listen: Option<SocketAddr>,
    /// This host is meant to be alone in its mesh, and founds one if it has none.
    pub single_host: bool,
    /// By name or number. Root and the agent's own user need no entry.
    pub users: BTreeMap<String, Rights>,
}

impl EtcdSettings {
    /// Whether a host without a mesh founds one for the API.
    #[must_use]
    pub fn creates_mesh(&self) -> bool {
        self.single_host && self.listen.is_some()
    }
}

/// The prefixes of the keys that a user may use.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rights {
    /// It may read and watch these.
    pub read: Vec<String>,
    /// It may also write these.
    pub write: Vec<String>,
}

/// Parses the address of the listener, also in the form of a URL or of a port alone.
///
/// # Errors
/// It is no address, or other hosts could reach it.
pub fn parse_listen_address(text: &str) -> Result<SocketAddr, String> {
    let text = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
    let port = text.strip_prefix("localhost:").unwrap_or(text).parse::<u16>();
    match port.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port))).or_else(|_| text.parse()) {
        Ok(address) if address.ip().is_loopback() => Ok(address),
        Ok(_) => {
            Err("the etcd API has no TLS and no passwords, so it listens on loopback only: use 127.0.0.1:2379"
                .to_owned())
        }
        Err(_) => Err("expected a loopback address and a port, such as 127.0.0.1:2379".to_owned()),
    }
}

impl Rights {
    /// All keys.
    #[must_use]
    pub fn all() -> Self {
        Self { read: Vec::new(), write: vec![String::new()] }
    }
}

/// A kind of access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// A user of this host. All its connections share this.
#[derive(Debug)]
pub struct Caller {
    pub(crate) name: String,
    pub(crate) rights: Rights,
    pub(crate) watches: Arc<Semaphore>,
    pub(crate) writes: Semaphore,
    /// The leases that it has got while few were left.
    pub(crate) scarce_leases: tokio::sync::Mutex<Vec<LeaseId>>,
    /// The reasons that were logged lately, each with its moment.
    logged: Mutex<Vec<(String, Instant)>>,
}

impl Caller {
    /// A user without open calls.
    #[must_use]
    pub fn new(name: String, rights: Rights) -> Self {
        Self {
            name,
            rights,
            watches: Arc::new(Semaphore::new(USER_WATCHES_MAX)),
            writes: Semaphore::new(USER_WRITES_MAX),
            scarce_leases: tokio::sync::Mutex::default(),
            logged: Mutex::default(),
        }
    }

    /// Logs the reason of a refusal, if it has one. A flood of them cannot fill the log.
    pub(crate) fn log_refusal(&self, status: &Status) {
        let Some(reason) = &status.reason else { return };
        let mut logged = self.logged.lock();
        logged.retain(|(_, at)| at.elapsed() < LOG_INTERVAL);
        if logged.len() < LOGGED_REASONS_MAX && logged.iter().all(|(known, _)| known != reason) {
            logged.push((reason.clone(), Instant::now()));
            let has_reason = status.message.ends_with(reason);
            let refusal = if has_reason { "refused" } else { status.message.trim_start_matches("etcdserver: ") };
            tracing::warn!("etcd API: user {}: {refusal}: {reason}", self.name);
        }
    }

    fn prefixes(&self, access: Access) -> impl Iterator<Item = &str> {
        let read = self.rights.read.iter().filter(move |_| access == Access::Read);
        self.rights.write.iter().chain(read).map(String::as_str)
    }

    pub(crate) fn may(&self, access: Access, name: &[u8]) -> bool {
        self.prefixes(access).any(|prefix| name.starts_with(prefix.as_bytes()))
    }

    pub(crate) fn check(&self, access: Access, range: &KeyRange) -> Result<(), Status> {
        if self.prefixes(access).any(|prefix| range.is_within(prefix)) {
            return Ok(());
        }
        let verb = if access == Access::Read { "read" } else { "write" };
        Err(self.refusal(verb, &enclosing_prefix(range)))
    }

    /// The prefixes below which its data lies. A user that may write everything, such as root, runs many programs, and
    /// each of them has the first directory of its keys.
    pub(crate) fn own_prefixes<'a>(&self, written: impl Iterator<Item = &'a Key>) -> BTreeSet<Arc<str>> {
        if !self.may(Access::Write, b"") {
            return self.prefixes(Access::Write).map(Arc::from).collect();
        }
        written.map(|key| key.first_directory().into()).collect()
    }

    /// Checks that it may write anything at all.
    pub(crate) fn check_writer(&self) -> Result<(), Status> {
        if self.rights.write.is_empty() { Err(self.refusal("write", "PREFIX")) } else { Ok(()) }
    }

    /// The refusal of a user without any right.
    pub(crate) fn check_named(&self) -> Result<(), Status> {
        if self.rights != Rights::default() {
            return Ok(());
        }
        let line = format!("etcd: {{users: {{{}: {{read: [PREFIX], write: [PREFIX]}}}}}}", self.name);
        Err(Status::PERMISSION_DENIED
            .because(format_args!("this user is not listed in the agent's settings; add {line}")))
    }

    fn refusal(&self, verb: &str, prefix: &str) -> Status {
        let line = format!("etcd: {{users: {{{}: {{{verb}: [{prefix:?}]}}}}}}", self.name);
        Status::PERMISSION_DENIED
            .because(format_args!("to allow the request, add this to the agent's settings: {line}"))
    }
}

/// A long and printable prefix that includes a range.
pub(crate) fn enclosing_prefix(range: &KeyRange) -> String {
    let mut prefix = printable(range.start.utf8_chunks().next().map_or("", |chunk| chunk.valid()));
    while !range.is_within(&prefix) {
        prefix.pop();
    }
    prefix
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_addresses_are_accepted() {
        for text in ["2379", "localhost:2379", "127.0.0.1:2379", "http://127.0.0.1:2379/"] {
            assert_eq!(parse_listen_address(text).unwrap().to_string(), "127.0.0.1:2379");
        }
        assert!(parse_listen_address("[::1]:2379").is_ok());
        for text in ["", ":2379", "0.0.0.0:2379", "[::]:2379", "192.0.2.1:2379", "127.0.0.1", "https://127.0.0.1:2379"]
        {
            assert!(parse_listen_address(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_data_of_root_is_counted_by_first_directories() {
        let keys = ["k//service/db/leader", "k/vault/core", "k/plain"].map(|key| key.parse::<Key>().unwrap());
        let own =
            |rights, count| Vec::from_iter(Caller::new(String::new(), rights).own_prefixes(keys.iter().take(count)));
        assert_eq!(own(Rights::all(), 2), ["/service/".into(), "vault/".into()]);
        assert_eq!(own(Rights::all(), 3)[0], "".into());
        assert_eq!(own(Rights { read: vec!["a".to_owned()], write: vec!["/se".to_owned()] }, 1), ["/se".into()]);
    }

    #[test]
    fn a_refusal_names_the_setting_that_would_allow_the_range() {
        let caller = Caller::new("app".to_owned(), Rights { read: vec!["a/".to_owned()], write: Vec::new() });
        let range = KeyRange { start: b"a/b1"[..].into(), end: Some(b"a/b7"[..].into()) };
        assert_eq!(caller.check(Access::Read, &range), Ok(()));
        let reason = caller.check(Access::Write, &range).unwrap_err().reason.unwrap();
        assert!(reason.ends_with(r#"etcd: {users: {app: {write: ["a/b"]}}}"#), "{reason}");
    }
}
