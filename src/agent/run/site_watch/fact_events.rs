//! Events of the kernel that may change a fact: addresses, routes, mounts and the host name.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::task::JoinSet;

use crate::run::file_watches::ChangeSignal;

/// The netlink groups for links, and for the addresses and routes of IPv4 and IPv6.
const ROUTE_GROUPS: u32 = 0x1 | 0x10 | 0x40 | 0x100 | 0x400;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FactEventSource {
    Network,
    /// A file of the kernel that reports a change as urgent data.
    File(&'static str),
}

/// Listens only for the facts that the graph uses.
#[derive(Default)]
pub(super) struct FactEvents {
    sources: BTreeSet<FactEventSource>,
    tasks: JoinSet<()>,
}

impl FactEvents {
    /// Returns whether it listens to other sources than before.
    pub(super) fn follow(&mut self, facts: BTreeSet<String>, signal: &Arc<ChangeSignal>) -> bool {
        let sources: BTreeSet<_> = facts
            .iter()
            .filter_map(|fact| match fact.as_str() {
                "address" | "addresses" => Some(FactEventSource::Network),
                "mounts" => Some(FactEventSource::File("/proc/self/mounts")),
                "hostname" | "fqdn" => Some(FactEventSource::File("/proc/sys/kernel/hostname")),
                _ => None,
            })
            .collect();
        if sources == self.sources {
            return false;
        }
        *self = Self { sources, tasks: JoinSet::new() };
        for source in &self.sources {
            match listen(*source, Arc::clone(signal)) {
                Ok(task) => _ = self.tasks.spawn(task),
                Err(error) => tracing::warn!("cannot watch this host's facts: {error}; send HUP after a change"),
            }
        }
        true
    }
}

fn listen(source: FactEventSource, signal: Arc<ChangeSignal>) -> io::Result<impl Future<Output = ()>> {
    let (descriptor, interest) = match source {
        FactEventSource::File(path) => (std::fs::File::open(path)?.into(), Interest::PRIORITY),
        FactEventSource::Network => {
            let socket = rustix::net::socket_with(
                AddressFamily::NETLINK,
                SocketType::RAW,
                SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
                None,
            )?;
            rustix::net::bind(&socket, &SocketAddrNetlink::new(0, ROUTE_GROUPS))?;
            (socket, Interest::READABLE)
        }
    };
    #[expect(
        deprecated,
        reason = "its successor is unsafe; an owned descriptor stays open, which is all that it demands"
    )]
    let descriptor = AsyncFd::with_interest(descriptor, interest)?;
    Ok(async move {
        // This fails only when the runtime ends.
        while let Ok(mut ready) = descriptor.ready(interest).await {
            // The facts are collected again, so neither the messages matter, nor their loss.
            let may_have_more = source == FactEventSource::Network
                && matches!(rustix::io::read(&descriptor, &mut [0; 64]), Ok(_) | Err(rustix::io::Errno::NOBUFS));
            if !may_have_more {
                ready.clear_ready();
            }
            signal.raise();
        }
    })
}
