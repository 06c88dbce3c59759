//! Resolves the host names in URLs.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mgmt_host::system::host_names::resolve_host;
use ureq::Error;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::NextTimeout;

use crate::kinds::download::client::proxy::{Proxy, ProxySettings};

/// The time limit for the name service.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);

/// Resolves host names. The address for a URL with a proxy is the one of the proxy: only the proxy may know the host.
#[derive(Debug)]
pub(super) struct SystemResolver {
    proxies: Arc<ProxySettings>,
}

impl SystemResolver {
    pub(super) const fn new(proxies: Arc<ProxySettings>) -> Self {
        Self { proxies }
    }
}

impl Resolver for SystemResolver {
    fn resolve(&self, uri: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        let uri = match self.proxies.proxy_for(uri) {
            None => uri,
            Some(Proxy::Server(proxy)) => &proxy.uri,
            Some(Proxy::Invalid(why)) => {
                return Err(Error::Io(io::Error::other(format!("the proxy in the environment is {why}"))));
            }
        };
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
