//! The oldest release that this program works with, and the one message about a host that runs an older one.
//!
//! Feature levels cannot tell such a host, because several releases share a level. Its version does.

use std::fmt;

use crate::diagnostic::Printable;
use crate::failure::{Exit, Failure};

/// The oldest release that can share a mesh or a control socket with this one.
const OLDEST_SUPPORTED: [u64; 3] = [0, 4, 0];
/// A failure lists this many hosts, and counts the others.
const LISTED_HOSTS_MAX: usize = 10;

/// Parses a version of mgmt, such as `0.4.0`.
pub fn parse_program_version(text: &str) -> Option<[u64; 3]> {
    text.split('.').map(|part| part.parse().ok()).collect::<Option<Vec<_>>>()?.try_into().ok()
}

/// A host that is known to run an unsupported release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutdatedHost {
    pub host: String,
    version: [u64; 3],
}

impl OutdatedHost {
    /// `None` if this release is supported.
    pub fn new(host: &str, version: [u64; 3]) -> Option<Self> {
        (version < OLDEST_SUPPORTED).then(|| Self { host: host.to_owned(), version })
    }

    /// The same for a version as a status has it. Every unsupported release has a version that can be parsed.
    pub fn parse(host: &str, version: &str) -> Option<Self> {
        Self::new(host, parse_program_version(version)?)
    }
}

impl fmt::Display for OutdatedHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [runs, needed] =
            [self.version, OLDEST_SUPPORTED].map(|[major, minor, patch]| format!("{major}.{minor}.{patch}"));
        write!(f, "{} runs mgmt {runs}: upgrade it to {needed} first", Printable(&self.host))
    }
}

impl From<OutdatedHost> for Failure {
    fn from(host: OutdatedHost) -> Self {
        Self::new(Exit::Outdated, host)
    }
}

/// Stops a command before it changes anything, if there is such a host.
pub fn refuse_outdated(hosts: &[OutdatedHost]) -> Result<(), Failure> {
    if hosts.is_empty() {
        return Ok(());
    }
    let mut lines: Vec<_> = hosts.iter().take(LISTED_HOSTS_MAX).map(ToString::to_string).collect();
    if hosts.len() > lines.len() {
        lines.push(format!("and {} more: `mgmt doctor` lists all", hosts.len() - lines.len()));
    }
    Err(Failure::new(Exit::Outdated, format!("nothing was changed: {}", lines.join("\n"))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_before_the_oldest_supported_one_are_outdated() {
        for version in ["0.1.0", "0.3.0", "0.3.12"] {
            let message = OutdatedHost::parse("web3", version).unwrap().to_string();
            assert_eq!(message, format!("web3 runs mgmt {version}: upgrade it to 0.4.0 first"));
        }
        for version in ["0.4.0", "0.10.0", "1.0.0", "0.6.0-rc.1", "", env!("CARGO_PKG_VERSION")] {
            assert_eq!(OutdatedHost::parse("web3", version), None, "{version}");
        }
    }

    #[test]
    fn a_refusal_lists_the_first_hosts() {
        let hosts: Vec<_> =
            (1..=12).filter_map(|number| OutdatedHost::parse(&format!("web{number}"), "0.2.0")).collect();
        let failure = refuse_outdated(&hosts).unwrap_err();
        assert_eq!(failure.exit, Exit::Outdated);
        assert!(
            failure.to_string().contains("web10 runs mgmt 0.2.0: upgrade it to 0.4.0 first\nand 2 more"),
            "{failure}"
        );
        assert!(refuse_outdated(&[]).is_ok());
    }
}
