//! Resolves the host names in URLs.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use mgmt_host::system::host_names::resolve_host;
use ureq::Error;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::NextTimeout;

/// The time limit for the name service.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);

/// Resolves host names with the name service of the machine.
#[derive(Debug)]
pub(super) struct SystemResolver;

impl Resolver for SystemResolver {
    fn resolve(&self, uri: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        let host = uri.host().ok_or(Error::HostNotFound)?;
        let secure = uri.scheme_str() == Some("https");
        let port = uri.port_u16().unwrap_or(if secure { 443 } else { 80 });
        let addresses = match host.trim_start_matches('[').trim_end_matches(']').parse() {
            Ok(address) => vec![address],
            Err(_) => resolve_host(host, LOOKUP_TIMEOUT)
                .map_err(|why| Error::Io(io::Error::other(format!("cannot resolve {host}: {why}"))))?,
        };
        let mut resolved = self.empty();
        addresses.into_iter().for_each(|address| resolved.push(SocketAddr::new(address, port)));
        Ok(resolved)
    }
}
