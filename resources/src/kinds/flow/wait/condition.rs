//! The conditions of a `wait`, and one test of each.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;

use mgmt_engine::resource::Fault;
use mgmt_host::HostRef;
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::host_names::resolve_host;

use crate::kinds::download::probe::HttpProbe;
use crate::kinds::exec::identity::CommandIdentity;

/// Successes and redirects.
const USUAL_STATUSES: Range<u16> = 200..400;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Condition {
    /// Without a host: on the loopback address of IPv4 or IPv6.
    Port {
        host: Option<String>,
        port: u16,
    },
    /// Without statuses: [`USUAL_STATUSES`].
    Url {
        probe: HttpProbe,
        statuses: Vec<u16>,
    },
    Path(PathBuf),
    Command {
        line: String,
        user: Option<String>,
    },
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Port { host: None, port } => write!(f, "port {port}"),
            Self::Port { host: Some(host), port } => write!(f, "port {port} of {host}"),
            Self::Url { probe, .. } => probe.fmt(f),
            Self::Path(path) => path.display().fmt(f),
            Self::Command { .. } => f.write_str("its command"),
        }
    }
}

impl Condition {
    /// Fails with the reason if the condition does not hold.
    pub(super) async fn test(&self, services: &HostRef, limit: Duration) -> Result<(), Fault> {
        let late = |_| Fault::new("timed out");
        match self.clone() {
            Self::Port { host, port } => tokio::time::timeout(limit, connect(host, port, limit)).await.map_err(late)?,
            Self::Url { probe, statuses } => {
                match run_blocking(move || probe.status(limit)).await?.map_err(Fault::new)? {
                    status if statuses.contains(&status) => Ok(()),
                    status if statuses.is_empty() && USUAL_STATUSES.contains(&status) => Ok(()),
                    status => Err(Fault::new(format!("the server answered {status}"))),
                }
            }
            Self::Path(path) => match tokio::time::timeout(limit, tokio::fs::try_exists(path)).await.map_err(late)? {
                Ok(true) => Ok(()),
                Ok(false) => Err(Fault::new("it does not exist")),
                Err(error) => Err(Fault::new(error.to_string())),
            },
            Self::Command { line, user } => {
                let shell = CommandIdentity::lookup(user.as_deref(), None, services).await?.tool("sh");
                shell.args(["-c", "--", &line]).within(limit).run().await?.require_success("it").map(drop)
            }
        }
    }
}

/// Tries all addresses at once, so that a silent one does not use up the time.
async fn connect(host: Option<String>, port: u16, limit: Duration) -> Result<(), Fault> {
    let addresses: Vec<IpAddr> = match host {
        None => vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
        Some(host) if let Ok(address) = host.trim_matches(['[', ']']).parse() => vec![address],
        Some(host) => run_blocking(move || resolve_host(&host, limit)).await??,
    };
    let attempt =
        |(number, address): (usize, IpAddr)| async move { (number, TcpStream::connect((address, port)).await) };
    let mut attempts: FuturesUnordered<_> = addresses.into_iter().enumerate().map(attempt).collect();
    let mut reason = "connection refused".to_owned();
    while let Some((number, result)) = attempts.next().await {
        match result {
            // Without a listener, TCP connects a socket to itself if it happens to get this port as its own.
            Ok(stream) if stream.local_addr().ok() != stream.peer_addr().ok() => return Ok(()),
            Err(error) if number == 0 => reason = error.kind().to_string(),
            _ => {}
        }
    }
    Err(Fault::new(reason))
}
