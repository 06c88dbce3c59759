//! The addresses of this host. No packet is sent.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// The addresses of each interface, IPv4 first.
pub(super) fn addresses() -> BTreeMap<String, Vec<IpAddr>> {
    let interfaces =
        if_addrs::get_if_addrs().inspect_err(|error| tracing::warn!("cannot list the addresses of this host: {error}"));
    let mut addresses = BTreeMap::<_, Vec<_>>::new();
    for interface in interfaces.unwrap_or_default() {
        addresses.entry(interface.name).or_default().push(interface.addr.ip());
    }
    addresses.values_mut().for_each(|list| list.sort_by_key(IpAddr::is_ipv6));
    addresses
}

/// The first address of the interface with the default route, from the kernel's two tables. Without such a route: the
/// first address of any interface that other hosts could reach.
pub(super) fn main_address(
    addresses: &BTreeMap<String, Vec<IpAddr>>,
    routes: &str,
    ipv6_routes: &str,
) -> Option<IpAddr> {
    let mut defaults: Vec<_> = routes
        .lines()
        .chain(ipv6_routes.lines())
        .filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [interface, "00000000", _, _, _, _, metric, "00000000", ..] => Some((4, metric.parse().ok()?, interface)),
            [_, "00", _, _, _, metric, _, _, _, interface] => {
                Some((6, u32::from_str_radix(metric, 16).ok()?, interface))
            }
            _ => None,
        })
        .collect();
    defaults.sort_unstable();
    let candidates =
        defaults.iter().filter_map(|(_, _, interface)| addresses.get(*interface)).chain(addresses.values());
    candidates.flatten().copied().find(|address| !address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_route_with_the_lowest_metric_decides() {
        let all =
            [("docker0", [172, 17, 0, 1]), ("eth0", [10, 0, 0, 5]), ("lo", [127, 0, 0, 1]), ("wlan0", [10, 1, 0, 5])];
        let addresses = all.map(|(name, address)| (name.to_owned(), vec![IpAddr::from(address)])).into();
        let routes =
            "wlan0 00000000 0100010A 0003 0 0 600 00000000 0 0 0\neth0 00000000 0100000A 0003 0 0 100 00000000 0 0 0\n";
        assert_eq!(main_address(&addresses, routes, ""), Some([10, 0, 0, 5].into()));
        assert_eq!(main_address(&addresses, "", "0 00 0 00 0 ffffffff 1 0 200 lo"), Some([172, 17, 0, 1].into()));
    }
}
