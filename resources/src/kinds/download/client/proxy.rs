//! Chooses the proxy for a URL from the environment, as curl does.
//!
//! Each scheme has its own variable, and NO_PROXY lists the hosts that are reached directly.

use std::net::IpAddr;

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use ureq::Proxy;
use ureq::http::Uri;

use crate::kinds::download::url::DownloadUrl;

/// The proxies of this process, and the hosts that are reached without them.
#[derive(Debug, Clone, Default)]
pub(in crate::kinds::download) struct ProxySettings {
    http: Option<ConfiguredProxy>,
    https: Option<ConfiguredProxy>,
    direct_hosts: Vec<DirectHosts>,
}

/// A proxy server, or what is wrong with its variable.
type ConfiguredProxy = Result<Proxy, &'static str>;

/// An item of NO_PROXY.
#[derive(Debug, Clone, PartialEq, Eq)]
struct DirectHosts {
    hosts: HostPattern,
    /// Only for this port.
    port: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum HostPattern {
    All,
    /// A domain, with all names below it.
    Domain(String),
    /// A network: its address, and how many leading bits count.
    Network(IpAddr, u32),
}

impl ProxySettings {
    /// Reads the variables with `get`. A name in lower case comes first.
    pub(in crate::kinds::download) fn read(get: impl Fn(&str) -> Option<String>) -> Self {
        let first = |names: &[&str]| names.iter().find_map(|name| get(name).filter(|value| !value.trim().is_empty()));
        // A web server passes the header `Proxy` of a request to its scripts as HTTP_PROXY, so that any client can set it.
        let is_web_script = get("REQUEST_METHOD").is_some();
        let all = || first(&["all_proxy", "ALL_PROXY"]);
        let http = first(if is_web_script { &["http_proxy"] } else { &["http_proxy", "HTTP_PROXY"] }).or_else(all);
        let https = first(&["https_proxy", "HTTPS_PROXY"]).or_else(all);
        let direct_hosts = first(&["no_proxy", "NO_PROXY"]).unwrap_or_default();
        let items = direct_hosts.split([',', ' ']).filter(|item| !item.is_empty());
        Self {
            http: http.as_deref().map(parse_proxy),
            https: https.as_deref().map(parse_proxy),
            direct_hosts: items.map(DirectHosts::parse).collect(),
        }
    }

    /// The proxy for this URL.
    pub(super) fn proxy_for(&self, uri: &Uri) -> Option<ConfiguredProxy> {
        let is_secure = uri.scheme_str() == Some("https");
        let proxy = if is_secure { &self.https } else { &self.http }.as_ref()?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
        let port = uri.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
        (!self.direct_hosts.iter().any(|direct| direct.contains(&host, port))).then(|| proxy.clone())
    }
}

fn parse_proxy(text: &str) -> ConfiguredProxy {
    const INVALID: &str = "not a valid URL";
    let text = text.trim();
    let with_scheme = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    if with_scheme.starts_with("socks") {
        return Err("a SOCKS proxy, which is not supported");
    }
    // Passwords often have characters that a URL must escape, and ureq would refuse them.
    let url = DownloadUrl::parse(&with_scheme).map_err(|_| INVALID)?;
    let login = url.credentials.as_ref().map_or_else(String::new, |[user, password]| {
        format!("{}:{}@", percent_encode(user, NON_ALPHANUMERIC), percent_encode(password, NON_ALPHANUMERIC))
    });
    Proxy::new(&url.uri.to_string().replacen("://", &format!("://{login}"), 1)).map_err(|_| INVALID)
}

impl DirectHosts {
    fn parse(item: &str) -> Self {
        let item = item.to_ascii_lowercase();
        // An IPv6 address has several colons, and brackets if there is a port.
        let (host, port) = match item.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => match port.parse() {
                Ok(port) => (host, Some(port)),
                Err(_) => (item.as_str(), None),
            },
            _ => (item.as_str(), None),
        };
        Self { hosts: HostPattern::parse(host.trim_matches(['[', ']'])), port }
    }

    fn contains(&self, host: &str, port: u16) -> bool {
        self.port.is_none_or(|wanted| wanted == port) && self.hosts.contains(host)
    }
}

impl HostPattern {
    fn parse(text: &str) -> Self {
        if text == "*" {
            return Self::All;
        }
        let (address, bits) = text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        if let Ok(address) = address.trim_matches(['[', ']']).parse::<IpAddr>() {
            let bits_max = if address.is_ipv4() { 32 } else { 128 };
            let bits = bits.map_or(Some(bits_max), |bits| bits.parse().ok().filter(|bits| *bits <= bits_max));
            if let Some(bits) = bits {
                return Self::Network(address, bits);
            }
        }
        Self::Domain(text.trim_start_matches("*.").trim_matches('.').to_owned())
    }

    fn contains(&self, host: &str) -> bool {
        match self {
            Self::All => true,
            Self::Domain(domain) => {
                let rest = host.strip_suffix(domain.as_str()).filter(|_| !domain.is_empty());
                rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
            }
            Self::Network(network, bits) => host
                .parse::<IpAddr>()
                .is_ok_and(|address| leading_bits(address, *bits) == leading_bits(*network, *bits)),
        }
    }
}

/// The first bits of an address, together with its version.
fn leading_bits(address: IpAddr, count: u32) -> (bool, u128) {
    let (bits, length) = match address.to_canonical() {
        IpAddr::V4(address) => (u128::from(address.to_bits()), 32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    };
    (length == 32, bits.checked_shr(length - count.min(length)).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(variables: &[(&str, &str)]) -> ProxySettings {
        ProxySettings::read(|name| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned()))
    }

    /// The proxy for a URL, as text. Empty if the URL is fetched without a proxy.
    fn proxy(variables: &[(&str, &str)], url: &str) -> String {
        match settings(variables).proxy_for(&url.parse().unwrap()) {
            None => String::new(),
            Some(Ok(proxy)) => proxy.uri().to_string(),
            Some(Err(why)) => why.to_owned(),
        }
    }

    #[test]
    fn each_scheme_takes_its_own_variable() {
        let both = [("http_proxy", "a:3128"), ("HTTPS_PROXY", "http://b")];
        assert_eq!(
            (proxy(&both, "http://h/"), proxy(&both, "https://h/")),
            ("http://a:3128/".into(), "http://b/".into())
        );
        assert_eq!(proxy(&both[..1], "https://h/"), "");
        assert_eq!(proxy(&both[1..], "http://h/"), "");
        let all = [("ALL_PROXY", "http://c/"), ("https_proxy", "http://b/")];
        assert_eq!((proxy(&all, "http://h/"), proxy(&all, "https://h/")), ("http://c/".into(), "http://b/".into()));
        assert_eq!(proxy(&[("http_proxy", "http://low"), ("HTTP_PROXY", "http://up")], "http://h/"), "http://low/");
        assert_eq!(proxy(&[("http_proxy", ""), ("HTTP_PROXY", "http://up")], "http://h/"), "http://up/");
        let script = [("HTTP_PROXY", "http://evil"), ("REQUEST_METHOD", "GET")];
        assert_eq!(proxy(&script, "http://h/"), "", "a request to a web server may set HTTP_PROXY");
        assert_eq!(proxy(&[("all_proxy", "socks5://h:1080")], "http://h/"), "a SOCKS proxy, which is not supported");
    }

    #[test]
    fn a_password_needs_no_escapes() {
        let settings = settings(&[("http_proxy", r"corp\anna:ä^ @:%2F@[::1]:3128")]);
        let proxy = settings.proxy_for(&"http://h/".parse().unwrap()).unwrap().unwrap();
        assert_eq!((proxy.username(), proxy.password()), (Some(r"corp\anna"), Some("ä^ @:/")));
        assert_eq!((proxy.host(), proxy.port()), ("[::1]", 3128));
    }

    #[test]
    fn listed_hosts_are_reached_directly() {
        let is_direct = |list: &str, host: &str| {
            proxy(&[("http_proxy", "http://p"), ("NO_PROXY", list)], &format!("http://{host}/")).is_empty()
        };
        for (list, host) in [
            ("*", "h"),
            ("127.0.0.0/8", "127.0.0.1:8080"),
            ("10.0.0.0/8, 192.168.0.0/16", "192.168.7.1"),
            ("fd00::/8,::1", "[fd12::1]"),
            ("[::1]:80", "[::1]"),
            ("10.1.2.3", "10.1.2.3"),
            ("0.0.0.0/0", "8.8.8.8"),
            ("example.com", "example.com"),
            ("example.com", "WWW.Example.com"),
            (".example.com", "example.com"),
            ("*.example.com", "a.b.example.com."),
            ("a,b c", "c"),
            ("h:8080", "h:8080"),
        ] {
            assert!(is_direct(list, host), "{list} {host}");
        }
        for (list, host) in [
            ("", "h"),
            ("127.0.0.0/8", "128.0.0.1"),
            ("127.0.0.0/8", "localhost"),
            ("example.com", "notexample.com"),
            ("example.com", "example.com.evil"),
            ("h:8080", "h"),
            ("10.0.0.0/99", "10.0.0.1"),
            (".", "h"),
        ] {
            assert!(!is_direct(list, host), "{list} {host}");
        }
    }
}
