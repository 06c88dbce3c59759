//! Resolves host names with the hosts file, then with the name service of this machine.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::time::Duration;

use mgmt_engine::resource::Fault;

use crate::system::process::getent;

/// The hosts file, at the same path on every Unix.
const HOSTS_FILE: &str = "/etc/hosts";
/// How much of the hosts file is read. Long ones contain lists of blocked names.
const HOSTS_BYTES_MAX: u64 = 16 << 20;
/// The most addresses of one name. The HTTP client accepts no more.
const ADDRESSES_MAX: usize = 16;

/// The addresses of a host, each once. May block on a child process for `time_limit`, so it must not run on a thread
/// that other work needs.
///
/// # Errors
/// The name is unknown, or the name service does not answer.
pub fn resolve_host(name: &str, time_limit: Duration) -> Result<Vec<IpAddr>, Fault> {
    resolve_with(Path::new(HOSTS_FILE), getent::find().as_deref(), name, time_limit)
}

fn resolve_with(hosts: &Path, getent: Option<&Path>, name: &str, time_limit: Duration) -> Result<Vec<IpAddr>, Fault> {
    // RFC 6761: localhost always means this host, whatever a name service answers.
    if name.eq_ignore_ascii_case("localhost") {
        return Ok(vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]);
    }
    // A machine without this file has no names in it.
    let listed = File::open(hosts).map(|file| listed_addresses(file, name)).unwrap_or_default();
    if !listed.is_empty() {
        return Ok(listed);
    }
    let Some(getent) = getent else {
        return Err(Fault::new(format!("it is not in {}, and getent is not installed", hosts.display())));
    };
    let answer = getent::run_getent(getent, "ahosts", name, time_limit)?.unwrap_or_default();
    let addresses = answered_addresses(&answer);
    if addresses.is_empty() { Err(Fault::new("no name service knows the host")) } else { Ok(addresses) }
}

/// The addresses of a name in a hosts file.
fn listed_addresses(hosts: File, name: &str) -> Vec<IpAddr> {
    let lines = BufReader::new(hosts.take(HOSTS_BYTES_MAX)).split(b'\n').map_while(Result::ok);
    distinct(lines.filter_map(|line| {
        let line = String::from_utf8_lossy(&line);
        let mut words = line.split('#').next()?.split_ascii_whitespace();
        let address = words.next()?.parse().ok()?;
        words.any(|listed| listed.eq_ignore_ascii_case(name)).then_some(address)
    }))
}

/// The addresses in the output of `getent`: the first word of each line. Those with a zone are skipped.
fn answered_addresses(answer: &str) -> Vec<IpAddr> {
    distinct(answer.lines().filter_map(|line| line.split_ascii_whitespace().next()?.parse().ok()))
}

fn distinct(addresses: impl Iterator<Item = IpAddr>) -> Vec<IpAddr> {
    let mut distinct = Vec::new();
    for address in addresses {
        if distinct.len() < ADDRESSES_MAX && !distinct.contains(&address) {
            distinct.push(address);
        }
    }
    distinct
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_file_comes_before_the_name_service() {
        let directory = tempfile::tempdir().unwrap();
        let hosts = directory.path().join("hosts");
        let text =
            b"# web\n10.0.0.1 web.example Web # x\n::1 web\n10.0.0.1 web\n1.2.3 bad\n10.0.0.3\n\xff\n10.0.0.4 last";
        std::fs::write(&hosts, text).unwrap();
        let resolve = |getent: Option<&str>, name| {
            let addresses = resolve_with(&hosts, getent.map(Path::new), name, Duration::from_secs(60));
            addresses.map(|addresses| addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(resolve(None, "WEB").unwrap(), "10.0.0.1 ::1");
        assert_eq!(resolve(None, "last").unwrap(), "10.0.0.4");
        assert_eq!(resolve(None, "Localhost").unwrap(), "127.0.0.1 ::1");
        for name in ["x", "bad"] {
            let why = resolve(None, name).unwrap_err().to_string();
            assert_eq!(why, format!("it is not in {}, and getent is not installed", hosts.display()));
        }
        // This program prints no address.
        assert_eq!(resolve(Some("/bin/echo"), "x").unwrap_err().to_string(), "no name service knows the host");
    }

    #[test]
    fn the_answer_of_the_name_service_has_duplicates_and_zones() {
        let answer = "10.0.0.1 STREAM a\n10.0.0.1 DGRAM \n::1 STREAM\nfe80::1%eth0 STREAM\nnonsense\n";
        assert_eq!(answered_addresses(answer), ["10.0.0.1".parse::<IpAddr>().unwrap(), "::1".parse().unwrap()]);
    }
}
