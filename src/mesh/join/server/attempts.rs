//! Counts failed join attempts by address, to slow down guessing and useless requests.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

/// Limit for failed attempts from one network within [`WINDOW`].
pub(super) const FAILED_ATTEMPTS_MAX: usize = 5;
/// How long a failed attempt counts.
const WINDOW: Duration = Duration::from_secs(60);
/// Limit for the networks that are remembered.
const NETWORKS_MAX: usize = 1024;

/// Failed attempts by network.
#[derive(Debug, Default)]
pub(super) struct FailedAttempts(BTreeMap<IpAddr, VecDeque<Instant>>);

impl FailedAttempts {
    /// How long a client at this address has to wait; `None` if it may try now.
    pub(super) fn wait_time(&mut self, address: IpAddr, now: Instant) -> Option<Duration> {
        let failed = self.0.get_mut(&network_of(address))?;
        drop_old_attempts(failed, now);
        if failed.len() < FAILED_ATTEMPTS_MAX {
            return None;
        }
        let oldest = failed.front()?;
        Some((*oldest + WINDOW).saturating_duration_since(now))
    }

    pub(super) fn record_failure(&mut self, address: IpAddr, now: Instant) {
        let address = network_of(address);
        if self.0.len() >= NETWORKS_MAX && !self.0.contains_key(&address) {
            self.0.retain(|_, failed| {
                drop_old_attempts(failed, now);
                !failed.is_empty()
            });
            // A client with that many networks gets a few more attempts than others.
            if self.0.len() >= NETWORKS_MAX {
                self.0.pop_first();
            }
        }
        let failed = self.0.entry(address).or_default();
        drop_old_attempts(failed, now);
        failed.push_back(now);
        while failed.len() > FAILED_ATTEMPTS_MAX {
            failed.pop_front();
        }
    }
}

fn drop_old_attempts(failed: &mut VecDeque<Instant>, now: Instant) {
    failed.retain(|time| now.saturating_duration_since(*time) < WINDOW);
}

/// The network of an address. A host with IPv6 may use a whole /64, so that counts as one.
fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => {
            let [a, b, c, d, ..] = v6.segments();
            IpAddr::from([a, b, c, d, 0, 0, 0, 0])
        }
        v4 @ IpAddr::V4(_) => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn five_in_a_minute_and_then_a_wait() {
        let (mut attempts, start) = (FailedAttempts::default(), Instant::now());
        let after_ms = |ms| start + Duration::from_millis(ms);
        let (address, other_address): (IpAddr, IpAddr) = ("10.0.0.1".parse().unwrap(), "10.0.0.2".parse().unwrap());
        for second in 0..5 {
            assert_eq!(attempts.wait_time(address, after_ms(second * 1000)), None);
            attempts.record_failure(address, after_ms(second * 1000));
        }
        let wait = Some(Duration::from_secs(50));
        assert_eq!(attempts.wait_time(address, after_ms(10_000)), wait);
        assert_eq!(attempts.wait_time("::ffff:10.0.0.1".parse().unwrap(), after_ms(10_000)), wait);
        assert_eq!(attempts.wait_time(other_address, after_ms(10_000)), None);
        assert_eq!(attempts.wait_time(address, after_ms(60_000)), None);
        attempts.record_failure(address, after_ms(60_000));
        assert_eq!(attempts.wait_time(address, after_ms(60_500)), Some(Duration::from_millis(500)));
    }

    #[test]
    fn an_ipv6_network_counts_once_and_the_number_of_networks_is_limited() {
        let (mut attempts, now) = (FailedAttempts::default(), Instant::now());
        for n in 0..5_u16 {
            attempts.record_failure(IpAddr::from([0x2001, 0xdb8, 0, 1, n, n, n, n]), now);
        }
        assert!(attempts.wait_time("2001:db8:0:1::99".parse().unwrap(), now).is_some());
        assert!(attempts.wait_time("2001:db8:0:2::99".parse().unwrap(), now).is_none());
        for n in 0..5000_u32 {
            attempts.record_failure(IpAddr::from(n.to_be_bytes()), now);
            assert!(attempts.0.len() <= NETWORKS_MAX);
        }
    }
}
