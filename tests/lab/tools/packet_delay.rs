//! Delays packets to a host. The kernel passes each arriving packet to this program, which accepts it later.
//!
//! It uses NFQUEUE, because not every kernel has a module for delays. Packets wait at their receiver, because waiting
//! ones would block the socket of their sender. The kernel sends only packet numbers here, not their contents.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use mgmt_testkit::random::Random;
use mgmt_testkit::wait::wait_until;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, sendto, socket_with};

use crate::tools::network::LabNetwork;
use crate::tools::requirements::Requirement;
use crate::tools::slots::IDLE;

/// The needs of these tests, in addition to a network.
pub(crate) const DELAY_NEEDS: &[Requirement] = &[Requirement::Program("iptables", "iptables")];

/// Types of netfilter messages about queues, from linux/netfilter/nfnetlink.h and nfnetlink_queue.h.
const PACKET: u16 = 3 << 8;
const VERDICT: u16 = PACKET | 1;
const CONFIG: u16 = PACKET | 2;
/// The verdict that accepts a packet.
const ACCEPT: u32 = 1;
/// The pause between two checks whether the delay has ended.
const END_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Delays packets to one host until it is dropped.
pub(crate) struct PacketDelay<'a> {
    network: &'a LabNetwork,
    host: usize,
    over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

fn attribute(kind: u16, data: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + data.len()).unwrap();
    let mut bytes = [length.to_ne_bytes(), kind.to_ne_bytes()].concat();
    bytes.extend_from_slice(data);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// A netlink request about queue 0.
fn message(kind: u16, body: &[u8]) -> Vec<u8> {
    let request: u16 = 1;
    let length = u32::try_from(16 + 4 + body.len()).unwrap();
    let head = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &request.to_ne_bytes(), &[0; 8], &[0; 4]].concat();
    [&head, body].concat()
}

/// Binds the queue in the network namespace of this thread.
fn queue() -> OwnedFd {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, Some(NETFILTER)).unwrap();
    let bind = attribute(1, &[1, 0, 0, 0]);
    let metadata_only = attribute(2, &[&0_u32.to_be_bytes()[..], &[1]].concat());
    let many = attribute(3, &65_535_u32.to_be_bytes());
    for body in [bind, [metadata_only, many].concat()] {
        sendto(&socket, &message(CONFIG, &body), SendFlags::empty(), &SocketAddrNetlink::new(0, 0)).unwrap();
    }
    socket
}

/// The packet numbers in a message from the kernel.
fn packets(mut bytes: &[u8]) -> Vec<[u8; 4]> {
    let mut found = Vec::new();
    let word = |bytes: &[u8], at: usize| u16::from_ne_bytes([bytes[at], bytes[at + 1]]);
    while bytes.len() >= 20 {
        let length = u32::from_ne_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]) as usize;
        let (one, rest) = bytes.split_at(length.clamp(20, bytes.len()));
        let mut attributes = &one[20..];
        while word(one, 4) == PACKET && attributes.len() >= 4 {
            let (size, kind) = (usize::from(word(attributes, 0)).max(4), word(attributes, 2) & 0x7fff);
            if kind == 1 && attributes.len() >= 8 {
                found.push([attributes[4], attributes[5], attributes[6], attributes[7]]);
            }
            attributes = attributes.get(size.next_multiple_of(4)..).unwrap_or_default();
        }
        bytes = rest.get(length.next_multiple_of(4) - length..).unwrap_or_default();
    }
    found
}

/// Holds each packet for a time between `least` and `most`. If these differ, packets overtake each other.
fn delay_packets(socket: &OwnedFd, least: Duration, most: Duration, over: &AtomicBool) {
    let (mut waiting, mut buffer, mut random) = (BinaryHeap::new(), vec![0; 1 << 16], Random::new(1));
    loop {
        let now = Instant::now();
        let ends = over.load(Ordering::Relaxed);
        while waiting.peek().is_some_and(|Reverse((due, _))| ends || *due <= now) {
            let Reverse((_, packet)): Reverse<(Instant, [u8; 4])> = waiting.pop().unwrap();
            let verdict = attribute(2, &[&ACCEPT.to_be_bytes()[..], &packet].concat());
            send(socket, &message(VERDICT, &verdict), SendFlags::empty()).unwrap();
        }
        if ends {
            // Closing is not enough while a process that another test is starting has a copy of the socket.
            let unbind = attribute(1, &[2, 0, 0, 0]);
            send(socket, &message(CONFIG, &unbind), SendFlags::empty()).unwrap();
            return;
        }
        let wait = waiting
            .peek()
            .map_or(END_CHECK_INTERVAL, |Reverse((due, _))| due.duration_since(now).min(END_CHECK_INTERVAL));
        let timeout = Timespec { tv_sec: 0, tv_nsec: i64::from(wait.subsec_nanos()) };
        poll(&mut [PollFd::new(socket, PollFlags::IN)], Some(&timeout)).unwrap();
        while let Ok((length, _)) = recv(socket, &mut buffer[..], RecvFlags::empty()) {
            let now = Instant::now();
            for packet in packets(&buffer[..length]) {
                waiting.push(Reverse((now + least + (most - least) * random.below(1_000_u32) / 1_000, packet)));
            }
        }
    }
}

impl<'a> PacketDelay<'a> {
    /// Delays every packet to this host by a time between `least` and `most`.
    pub(crate) fn new(network: &'a LabNetwork, host: usize, least: Duration, most: Duration) -> Self {
        let socket = network.run_on(host, queue);
        let over = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&over);
        let thread = std::thread::spawn(move || delay_packets(&socket, least, most, &seen));
        let delay = Self { network, host, over, thread: Some(thread) };
        delay.rule("-A").unwrap();
        delay
    }

    fn rule(&self, what: &str) -> io::Result<()> {
        let mut words = self.network.launcher(self.host).into_iter();
        let mut command = std::process::Command::new(words.next().unwrap());
        command.args(words).args(["iptables", "-w", "-t", "mangle", what, "PREROUTING", "-i", "eth0"]);
        command.args(["-j", "NFQUEUE", "--queue-num", "0", "--queue-bypass"]);
        let output = command.output()?;
        if output.status.success() { Ok(()) } else { Err(io::Error::other(format!("{output:?}"))) }
    }
}

impl Drop for PacketDelay<'_> {
    fn drop(&mut self) {
        let gone = self.rule("-D");
        self.over.store(true, Ordering::Relaxed);
        let ended = self.thread.take().map(JoinHandle::join);
        assert!((gone.is_ok() && ended.is_some_and(|ended| ended.is_ok())) || std::thread::panicking(), "{gone:?}");
    }
}

#[test]
fn delayed_packets_all_arrive() {
    needs!(IDLE, crate::tools::network::NETWORK_NEEDS, DELAY_NEEDS);
    let network = LabNetwork::new(2);
    let took = |network: &LabNetwork| {
        let start = Instant::now();
        assert!(network.reaches(1, 2));
        start.elapsed()
    };
    let prompt = || wait_until("a packet arrives at once", || took(&network) < Duration::from_millis(40));
    prompt();
    let delay = PacketDelay::new(&network, 2, Duration::from_millis(50), Duration::from_millis(80));
    assert!((0..10).all(|_| took(&network) >= Duration::from_millis(50)));
    let mut bystander = std::process::Command::new("sleep").arg("60").spawn().unwrap();
    drop(delay);
    prompt();
    let _second = PacketDelay::new(&network, 2, Duration::from_millis(50), Duration::from_millis(80));
    assert!(took(&network) >= Duration::from_millis(50));
    bystander.kill().unwrap();
    bystander.wait().unwrap();
}
