//! The `--seeds` flag: its syntax, and the addresses behind host names.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use mgmt_base::failure::{Exit, Failure};
use mgmt_engine::resource::Fault;
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::host_names::resolve_host;

/// The port that members listen at by default.
pub const DEFAULT_PORT: u16 = 6468;
/// The largest number of seeds.
pub const SEEDS_MAX: usize = 64;
/// The longest DNS name.
const NAME_BYTES_MAX: usize = 253;
/// Time limit for the name service.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// One seed: an address or a host name, with a port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seed {
    /// The address or the host name.
    pub host: SeedHost,
    pub port: u16,
}

/// An address or a host name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum SeedHost {
    /// An IP address.
    Address(IpAddr),
    /// A host name in lower case.
    Name(String),
}

impl Seed {
    /// Whether the seed is on this machine.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        match &self.host {
            SeedHost::Address(address) => address.is_loopback(),
            SeedHost::Name(name) => name == "localhost",
        }
    }

    /// Whether the seed is an IPv6 address.
    #[must_use]
    pub fn is_v6(&self) -> bool {
        matches!(&self.host, SeedHost::Address(address) if address.is_ipv6())
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            SeedHost::Address(address) => SocketAddr::new(*address, self.port).fmt(f),
            SeedHost::Name(name) => write!(f, "{name}:{}", self.port),
        }
    }
}

/// Why `--seeds` cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SeedError {
    /// A seed with a syntax error.
    #[error("'{text}' is not a valid seed: {why}. Use HOST, HOST:PORT or [IPV6]:PORT")]
    Invalid {
        /// The seed as it was typed.
        text: String,
        /// What is wrong with it.
        why: &'static str,
    },
    /// More seeds than [`SEEDS_MAX`].
    #[error("more than {SEEDS_MAX} seeds: list a few hosts that are always up")]
    TooMany,
}

/// Parses seeds: repeated or separated by commas, with or without `http://`. Duplicates are removed.
///
/// # Errors
/// The first invalid seed, or too many seeds.
pub fn parse_seeds(texts: &[String]) -> Result<Vec<Seed>, SeedError> {
    let mut seeds = Vec::new();
    for text in texts.iter().flat_map(|text| text.split(',')).map(str::trim).filter(|text| !text.is_empty()) {
        let seed = parse_seed(text).map_err(|why| SeedError::Invalid { text: text.to_owned(), why })?;
        if !seeds.contains(&seed) {
            seeds.push(seed);
        }
        if seeds.len() > SEEDS_MAX {
            return Err(SeedError::TooMany);
        }
    }
    Ok(seeds)
}

fn parse_seed(text: &str) -> Result<Seed, &'static str> {
    let rest = ["http://", "https://"].iter().find_map(|scheme| text.strip_prefix(scheme)).unwrap_or(text);
    let rest = rest.trim_end_matches('/');
    let (host, port) = if let Some(rest) = rest.strip_prefix('[') {
        let (address, rest) = rest.split_once(']').ok_or("the bracket is not closed")?;
        let address: Ipv6Addr = address.parse().map_err(|_| "brackets need an IPv6 address without a zone")?;
        let port = match rest.strip_prefix(':') {
            Some(port) => Some(port),
            None if rest.is_empty() => None,
            None => return Err("only a colon and a port may follow the bracket"),
        };
        (SeedHost::Address(address.into()), port)
    } else if rest.matches(':').count() > 1 {
        let address: Ipv6Addr = rest.parse().map_err(|_| "it has several colons but is not an IPv6 address")?;
        (SeedHost::Address(address.into()), None)
    } else {
        let (host, port) = rest.split_once(':').map_or((rest, None), |(host, port)| (host, Some(port)));
        (parse_seed_host(host)?, port)
    };
    let port = match port {
        None => DEFAULT_PORT,
        Some(port) if port.bytes().all(|b| b.is_ascii_digit()) => {
            port.parse().map_err(|_| "the port must be between 1 and 65535")?
        }
        Some(_) => return Err("the port must be a number"),
    };
    if port == 0 { Err("the port must be between 1 and 65535") } else { Ok(Seed { host, port }) }
}

fn parse_seed_host(host: &str) -> Result<SeedHost, &'static str> {
    if let Ok(address) = host.parse() {
        return Ok(SeedHost::Address(address));
    }
    let name = host.to_ascii_lowercase();
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'.' | b'-' | b'_');
    if name.is_empty() {
        Err("the host is missing")
    } else if name.len() > NAME_BYTES_MAX {
        Err("the name is too long")
    } else if !name.bytes().all(is_allowed) || name.starts_with(['-', '.']) {
        Err("a host name may contain only letters, digits, '_', '.' and '-', and must not start with '.' or '-'")
    } else if name.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
        Err("it looks like an IPv4 address but is not valid")
    } else {
        Ok(SeedHost::Name(name))
    }
}

/// The addresses behind seeds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolvedSeeds {
    /// Addresses, each once, in the order of their seeds.
    pub addresses: Vec<SocketAddr>,
    /// The addresses of each seed; none if it cannot be resolved.
    pub by_seed: Vec<Vec<SocketAddr>>,
    /// One message for each seed that cannot be resolved.
    pub missing: Vec<String>,
}

/// Resolves all seeds at the same time, so that it takes no longer than the slowest one. Cancel safe.
pub async fn resolve_seeds(seeds: &[Seed]) -> ResolvedSeeds {
    let result = futures_util::future::join_all(seeds.iter().map(resolve_seed)).await;
    let mut resolved = ResolvedSeeds::default();
    for (seed, result) in seeds.iter().zip(result) {
        let addresses = result.unwrap_or_else(|why| {
            resolved.missing.push(format!("cannot resolve seed {seed}: {why}"));
            Vec::new()
        });
        let addresses = Vec::from_iter(addresses.into_iter().map(|address| SocketAddr::new(address, seed.port)));
        for address in &addresses {
            if !resolved.addresses.contains(address) {
                resolved.addresses.push(*address);
            }
        }
        resolved.by_seed.push(addresses);
    }
    resolved
}

async fn resolve_seed(seed: &Seed) -> Result<Vec<IpAddr>, Fault> {
    match seed.host.clone() {
        SeedHost::Address(address) => Ok(vec![address]),
        SeedHost::Name(name) => run_blocking(move || resolve_host(&name, LOOKUP_TIMEOUT)).await.flatten(),
    }
}

/// Parses the address to listen on: `IP:PORT`, `IP` or `PORT`, also in the URL form of the original mgmt.
pub fn parse_listen_address(text: &str) -> Result<SocketAddr, Failure> {
    let address_text = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://")).unwrap_or(text);
    let address_text = address_text.trim_end_matches('/');
    let on_all_addresses = |port| SocketAddr::from(([0, 0, 0, 0], port));
    let parse_ip = |text: &str| text.trim_matches(['[', ']']).parse().ok().map(|ip| SocketAddr::new(ip, DEFAULT_PORT));
    let address = address_text
        .parse()
        .ok()
        .or_else(|| parse_ip(address_text))
        .or_else(|| address_text.trim_start_matches(':').parse().ok().map(on_all_addresses));
    address.ok_or_else(|| {
        let message = format!("--listen needs an address of this host, such as 192.0.2.1:{DEFAULT_PORT}, not '{text}'");
        Failure::new(Exit::Usage, message)
    })
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use expect_test::expect;

    use super::*;

    #[test]
    fn seeds_have_several_spellings() {
        let texts = [
            "a",
            "a:1",
            "http://a:2379",
            "https://a/",
            "A.Example.",
            "10.0.0.1",
            "10.0.0.1:7",
            "::1",
            "[::1]",
            "[::1]:7",
            "a, b:2,,a",
            "",
            ",",
            "a:0",
            "a:65536",
            "a:x",
            "a:",
            ":1",
            "[::1",
            "[::1]7",
            "[fe80::1%eth0]:7",
            "1:2:3",
            "10.0.0.256",
            "a b",
            "-a",
            "ftp://a",
            "[a]:1",
            "a:+1",
        ];
        let mut out = String::new();
        for text in texts {
            match parse_seeds(&[text.to_owned()]) {
                Ok(seeds) => {
                    let seeds: Vec<_> = seeds.iter().map(Seed::to_string).collect();
                    writeln!(out, "{text:?}: {}", seeds.join(" ")).unwrap();
                }
                Err(error) => writeln!(out, "{text:?}: {error}").unwrap(),
            }
        }
        expect![[r#"
            "a": a:6468
            "a:1": a:1
            "http://a:2379": a:2379
            "https://a/": a:6468
            "A.Example.": a.example.:6468
            "10.0.0.1": 10.0.0.1:6468
            "10.0.0.1:7": 10.0.0.1:7
            "::1": [::1]:6468
            "[::1]": [::1]:6468
            "[::1]:7": [::1]:7
            "a, b:2,,a": a:6468 b:2
            "": 
            ",": 
            "a:0": 'a:0' is not a valid seed: the port must be between 1 and 65535. Use HOST, HOST:PORT or [IPV6]:PORT
            "a:65536": 'a:65536' is not a valid seed: the port must be between 1 and 65535. Use HOST, HOST:PORT or [IPV6]:PORT
            "a:x": 'a:x' is not a valid seed: the port must be a number. Use HOST, HOST:PORT or [IPV6]:PORT
            "a:": 'a:' is not a valid seed: the port must be between 1 and 65535. Use HOST, HOST:PORT or [IPV6]:PORT
            ":1": ':1' is not a valid seed: the host is missing. Use HOST, HOST:PORT or [IPV6]:PORT
            "[::1": '[::1' is not a valid seed: the bracket is not closed. Use HOST, HOST:PORT or [IPV6]:PORT
            "[::1]7": '[::1]7' is not a valid seed: only a colon and a port may follow the bracket. Use HOST, HOST:PORT or [IPV6]:PORT
            "[fe80::1%eth0]:7": '[fe80::1%eth0]:7' is not a valid seed: brackets need an IPv6 address without a zone. Use HOST, HOST:PORT or [IPV6]:PORT
            "1:2:3": '1:2:3' is not a valid seed: it has several colons but is not an IPv6 address. Use HOST, HOST:PORT or [IPV6]:PORT
            "10.0.0.256": '10.0.0.256' is not a valid seed: it looks like an IPv4 address but is not valid. Use HOST, HOST:PORT or [IPV6]:PORT
            "a b": 'a b' is not a valid seed: a host name may contain only letters, digits, '_', '.' and '-', and must not start with '.' or '-'. Use HOST, HOST:PORT or [IPV6]:PORT
            "-a": '-a' is not a valid seed: a host name may contain only letters, digits, '_', '.' and '-', and must not start with '.' or '-'. Use HOST, HOST:PORT or [IPV6]:PORT
            "ftp://a": 'ftp://a' is not a valid seed: the port must be a number. Use HOST, HOST:PORT or [IPV6]:PORT
            "[a]:1": '[a]:1' is not a valid seed: brackets need an IPv6 address without a zone. Use HOST, HOST:PORT or [IPV6]:PORT
            "a:+1": 'a:+1' is not a valid seed: the port must be a number. Use HOST, HOST:PORT or [IPV6]:PORT
        "#]].assert_eq(&out);
        let many: Vec<_> = (0..100).map(|n| format!("h{n}")).collect();
        assert_eq!(parse_seeds(&many), Err(SeedError::TooMany));
        assert_eq!(parse_seeds(&[many[..SEEDS_MAX].join(",")]).map(|seeds| seeds.len()), Ok(SEEDS_MAX));
    }

    #[tokio::test]
    async fn each_address_is_listed_once() {
        let seeds = parse_seeds(&["10.0.0.9,localhost:1,127.0.0.1:1,10.0.0.9:7".to_owned()]).unwrap();
        let resolved = resolve_seeds(&seeds).await;
        let addresses: Vec<_> = resolved.addresses.iter().map(ToString::to_string).collect();
        assert_eq!(addresses, ["10.0.0.9:6468", "127.0.0.1:1", "[::1]:1", "10.0.0.9:7"]);
        assert_eq!(resolved.missing, Vec::<String>::new());
    }
}
