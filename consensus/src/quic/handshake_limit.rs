//! Limits handshakes by source address, both concurrent ones and their rate, so that a flood from one host leaves room
//! for others.
//!
//! A source address is unproven until its sender shows that it receives packets there. Proven and unproven addresses
//! are counted separately. Otherwise a sender with forged addresses could use up the share of another host.
//!
//! * An unproven address above its limit is asked to prove itself (QUIC Retry), which needs no state here.
//! * A proven address above its limit gets no answer. A refusal would cost one packet for each packet of the flood, and
//!   would end the attempt of an honest process at the same address. Without an answer, that process retries by itself.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::limits::{HANDSHAKE_SOURCES_MAX, HANDSHAKES_BURST_MAX, HANDSHAKES_PER_HOST_MAX, HANDSHAKES_PER_SECOND_MAX};

/// What happens to a handshake above the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HandshakeOverLimit {
    /// The client must come again with a proof of its address.
    RequireRetry,
    /// The client gets no answer.
    Ignore,
}

/// The recent handshakes of all source addresses.
#[derive(Debug, Default)]
pub(super) struct HandshakeLimiter {
    unproven: Mutex<SourceTable>,
    proven: Mutex<SourceTable>,
}

/// A handshake in progress. It is counted until it is dropped.
#[derive(Debug)]
pub(super) struct HandshakeSlot {
    sources: Arc<HandshakeLimiter>,
    host: IpAddr,
    is_proved: bool,
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        self.sources.table(self.is_proved).release(self.host);
    }
}

impl HandshakeLimiter {
    /// The counts are consistent whenever the lock is free.
    fn table(&self, is_proved: bool) -> MutexGuard<'_, SourceTable> {
        let table = if is_proved { &self.proven } else { &self.unproven };
        table.lock()
    }

    /// Counts a new handshake, if the limits allow it.
    pub(super) fn acquire(
        self: &Arc<Self>,
        from: IpAddr,
        is_proved: bool,
        now: Instant,
    ) -> Result<HandshakeSlot, HandshakeOverLimit> {
        let host = host_key(from);
        if self.table(is_proved).begin(host, now) {
            return Ok(HandshakeSlot { sources: self.clone(), host, is_proved });
        }
        Err(if is_proved { HandshakeOverLimit::Ignore } else { HandshakeOverLimit::RequireRetry })
    }
}

/// The key under which a host is counted: its IPv4 address, or its IPv6 /64 network, in which it can use any address.
fn host_key(from: IpAddr) -> IpAddr {
    match from.to_canonical() {
        IpAddr::V4(four) => IpAddr::V4(four),
        IpAddr::V6(six) => IpAddr::V6(Ipv6Addr::from_bits(six.to_bits() & !u128::from(u64::MAX))),
    }
}

#[derive(Debug, Clone, Copy)]
struct SourceUsage {
    in_progress: usize,
    /// When the handshakes so far would have ended, had they come at the average rate.
    reserved_until: Instant,
}

#[derive(Debug, Default)]
struct SourceTable(BTreeMap<IpAddr, SourceUsage>);

/// The interval between handshakes at the average rate.
const HANDSHAKE_INTERVAL: Duration = Duration::from_nanos(1_000_000_000 / HANDSHAKES_PER_SECOND_MAX);

impl SourceTable {
    fn begin(&mut self, host: IpAddr, now: Instant) -> bool {
        if self.0.len() >= HANDSHAKE_SOURCES_MAX && !self.0.contains_key(&host) {
            self.0.retain(|_, source| source.in_progress > 0 || source.reserved_until > now);
            if self.0.len() >= HANDSHAKE_SOURCES_MAX {
                return false;
            }
        }
        let source = self.0.entry(host).or_insert(SourceUsage { in_progress: 0, reserved_until: now });
        let paid = source.reserved_until.max(now) + HANDSHAKE_INTERVAL;
        if source.in_progress >= HANDSHAKES_PER_HOST_MAX || paid > now + HANDSHAKE_INTERVAL * HANDSHAKES_BURST_MAX {
            return false;
        }
        *source = SourceUsage { in_progress: source.in_progress + 1, reserved_until: paid };
        true
    }

    fn release(&mut self, host: IpAddr) {
        if let Some(source) = self.0.get_mut(&host) {
            source.in_progress -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u32) -> IpAddr {
        IpAddr::V4(std::net::Ipv4Addr::from_bits(0x0a00_0000 + last))
    }

    #[test]
    fn concurrent_handshakes_are_limited_by_host() {
        let (sources, now) = (Arc::new(HandshakeLimiter::default()), Instant::now());
        let mut held: Vec<_> =
            (0..HANDSHAKES_PER_HOST_MAX).map(|_| sources.acquire(address(1), true, now).unwrap()).collect();
        assert_eq!(sources.acquire(address(1), true, now).unwrap_err(), HandshakeOverLimit::Ignore);
        assert!(sources.acquire(address(2), true, now).is_ok());
        assert!(
            sources.acquire(address(1), false, now).is_ok(),
            "proven and unproven addresses are counted separately"
        );
        held.pop();
        assert!(sources.acquire(address(1), true, now).is_ok());
    }

    #[test]
    fn the_rate_of_handshakes_is_limited_by_host() {
        let (sources, start) = (Arc::new(HandshakeLimiter::default()), Instant::now());
        let comes = |at| sources.acquire(address(1), false, at).map(drop);
        for _ in 0..HANDSHAKES_BURST_MAX {
            assert_eq!(comes(start), Ok(()));
        }
        assert_eq!(comes(start), Err(HandshakeOverLimit::RequireRetry));
        let second = start + Duration::from_secs(1);
        let let_in = (0..1000).filter(|_| comes(second).is_ok()).count() as u64;
        assert_eq!(let_in, HANDSHAKES_PER_SECOND_MAX);
        assert_eq!(comes(start + Duration::from_secs(60)), Ok(()), "the address is forgotten");
    }

    #[test]
    fn unproven_addresses_use_bounded_memory_and_do_not_affect_proven_ones() {
        let (sources, now) = (Arc::new(HandshakeLimiter::default()), Instant::now());
        let hosts = u32::try_from(HANDSHAKE_SOURCES_MAX).unwrap();
        let held: Vec<_> = (0..hosts).map(|last| sources.acquire(address(last), false, now).unwrap()).collect();
        assert_eq!(sources.acquire(address(hosts), false, now).unwrap_err(), HandshakeOverLimit::RequireRetry);
        assert!(sources.acquire(address(hosts), true, now).is_ok());
        drop(held);
        assert!(sources.acquire(address(hosts), false, now + Duration::from_secs(60)).is_ok());
        assert_eq!(sources.table(false).0.len(), 1, "the other addresses are forgotten");
    }

    #[test]
    fn an_ipv6_host_is_counted_by_its_network() {
        let one: IpAddr = "2001:db8:0:7::1".parse().unwrap();
        let two: IpAddr = "2001:db8:0:7:ffff::2".parse().unwrap();
        let other: IpAddr = "2001:db8:0:8::1".parse().unwrap();
        assert_eq!(host_key(one), host_key(two));
        assert_ne!(host_key(one), host_key(other));
        assert_eq!(host_key("::ffff:10.0.0.1".parse().unwrap()), host_key("10.0.0.1".parse().unwrap()));
    }
}
