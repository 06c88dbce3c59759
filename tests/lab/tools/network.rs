//! Hosts with separate addresses on one switch, in network namespaces, and faults of that network.
//!
//! The switch is a bridge in another namespace, whose rules drop packets. This machine's own network gets no interface,
//! route or rule. Everything is removed when the network is dropped, including processes that still run in it.

use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsFd as _;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::tools::requirements::Requirement;
use crate::tools::slots::IDLE;

/// The needs of tests with a network.
pub(crate) const NETWORK_NEEDS: &[Requirement] =
    &[Requirement::Program("ip", "iproute2"), Requirement::Program("nft", "nftables")];

/// The number of networks that this process has created.
static NETWORKS_CREATED: AtomicU32 = AtomicU32::new(0);

/// Pairs of ports whose packets are dropped, and a chain for random loss.
const RULES: &str = "table bridge lab {
  set cut { type ifname . ifname; }
  chain loss { }
  chain forward {
    type filter hook forward priority 0; policy accept;
    iifname . oifname @cut drop
    jump loss
  }
}
";

/// The option of nsenter(1) for a namespace. `ip netns exec` is not suitable: it copies all mounts, and so keeps the
/// disks of other tests busy.
fn nsenter_option(namespace: &str) -> String {
    format!("--net=/var/run/netns/{namespace}")
}

/// A network of hosts, numbered from 1.
pub(crate) struct LabNetwork {
    name: String,
    hosts: usize,
}

#[track_caller]
fn run(program: &str, arguments: &[&str], input: &str) {
    use std::io::Write as _;
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{program} {arguments:?} {input}: {}", String::from_utf8_lossy(&output.stderr));
}

/// The switch port of a host.
fn port(host: usize) -> String {
    format!("port{host}")
}

impl LabNetwork {
    pub(crate) fn new(hosts: usize) -> Self {
        let number = NETWORKS_CREATED.fetch_add(1, Ordering::Relaxed);
        let network = Self { name: format!("mgmt{}n{number}", std::process::id()), hosts };
        let switch = network.switch();
        run("ip", &["netns", "add", &switch], "");
        let bridge = "link set lo up\nlink add br0 type bridge forward_delay 0 mcast_snooping 0\nlink set br0 up\n";
        run("ip", &["-n", &switch, "-batch", "-"], bridge);
        network.rule(RULES);
        for host in 1..=hosts {
            let (namespace, port) = (network.namespace(host), port(host));
            run("ip", &["netns", "add", &namespace], "");
            let pair = ["link", "add", "name", "eth0", "netns", &namespace, "type", "veth", "peer", "name", &port];
            run("ip", &[&pair[..], &["netns", &switch]].concat(), "");
            // Without segmentation offload: otherwise one loss would drop many packets at once.
            let up = format!(
                "link set lo up\naddr add {}/16 dev eth0\nlink set eth0 up gso_max_segs 1\nroute add default dev eth0\n",
                network.address(host)
            );
            run("ip", &["-n", &namespace, "-batch", "-"], &up);
            run("ip", &["-n", &switch, "link", "set", &port, "master", "br0", "up"], "");
        }
        network
    }

    fn switch(&self) -> String {
        format!("{}s", self.name)
    }

    pub(crate) fn namespace(&self, host: usize) -> String {
        format!("{}h{host}", self.name)
    }

    fn rule(&self, rules: &str) {
        run("nsenter", &[&nsenter_option(&self.switch()), "nft", "-f", "-"], rules);
    }

    /// The first address of a host.
    pub(crate) fn address(&self, host: usize) -> Ipv4Addr {
        assert!((1..=self.hosts).contains(&host), "there are {} hosts", self.hosts);
        Ipv4Addr::new(10, 77, u8::try_from(host / 256 * 2).unwrap(), u8::try_from(host % 256).unwrap())
    }

    /// The words before a command that run it on a host.
    pub(crate) fn launcher(&self, host: usize) -> Vec<String> {
        vec!["nsenter".to_owned(), nsenter_option(&self.namespace(host))]
    }

    /// Drops all packets from the first hosts to the second ones.
    pub(crate) fn cut(&self, from: &[usize], to: &[usize]) {
        let pairs = from.iter().flat_map(|from| to.iter().map(move |to| (from, to))).filter(|(from, to)| from != to);
        let pairs: Vec<_> = pairs.map(|(from, to)| format!("\"{}\" . \"{}\"", port(*from), port(*to))).collect();
        self.rule(&format!("add element bridge lab cut {{ {} }}\n", pairs.join(", ")));
    }

    /// Drops all packets between different groups.
    pub(crate) fn partition(&self, groups: &[&[usize]]) {
        for (number, one) in groups.iter().enumerate() {
            for other in &groups[number + 1..] {
                self.cut(one, other);
                self.cut(other, one);
            }
        }
    }

    /// All hosts but these.
    pub(crate) fn others(&self, than: &[usize]) -> Vec<usize> {
        (1..=self.hosts).filter(|host| !than.contains(host)).collect()
    }

    /// Drops this share of all packets, in thousandths.
    pub(crate) fn drop_permille(&self, permille: u32) {
        self.rule(&format!("add rule bridge lab loss numgen random mod 1000 < {permille} drop\n"));
    }

    /// Silently drops frames of more than `bytes` from and to a host.
    pub(crate) fn limit_frames(&self, host: usize, bytes: u32) {
        for end in ["iifname", "oifname"] {
            self.rule(&format!("add rule bridge lab loss {end} \"{}\" meta length > {bytes} drop\n", port(host)));
        }
    }

    /// Lets a host send at most this rate, such as `10mbit`.
    pub(crate) fn limit_rate(&self, host: usize, rate: &str) {
        let bucket = format!("qdisc add dev eth0 root tbf rate {rate} burst 64k latency 50ms\n");
        run("nsenter", &[&nsenter_option(&self.namespace(host)), "tc", "-batch", "-"], &bucket);
    }

    /// Gives a host a firewall that accepts only answers to its own packets.
    pub(crate) fn close_ports(&self, host: usize) {
        let chain = "chain input { type filter hook input priority 0; policy drop; ct state established accept; }";
        run(
            "nsenter",
            &[&nsenter_option(&self.namespace(host)), "nft", "-f", "-"],
            &format!("table ip closed {{\n{chain}\n}}\n"),
        );
    }

    /// Removes all faults.
    pub(crate) fn heal(&self) {
        self.rule("flush set bridge lab cut\nflush chain bridge lab loss\n");
    }

    /// The packets and bytes that all hosts have sent so far.
    pub(crate) fn traffic(&self) -> (u64, u64) {
        let output = Command::new("ip").args(["-n", &self.switch(), "-j", "-s", "link"]).output().unwrap();
        let links: serde_json::Value = serde_json::from_slice(&output.stdout).expect("ip(8) prints JSON");
        let ports = links.as_array().unwrap().iter();
        let ports = ports.filter(|link| link["ifname"].as_str().is_some_and(|name| name.starts_with("port")));
        let figure = |link: &serde_json::Value, of: &str| link["stats64"]["rx"][of].as_u64().unwrap();
        ports.fold((0, 0), |(packets, bytes), it| (packets + figure(it, "packets"), bytes + figure(it, "bytes")))
    }

    /// Changes the address of a host to `10.77.1.HOST`.
    pub(crate) fn change_address(&self, host: usize) -> Ipv4Addr {
        let [a, b, _, d] = self.address(host).octets();
        let new = Ipv4Addr::new(a, b, 1, d);
        let change = format!(
            "addr del {}/16 dev eth0\naddr add {new}/16 dev eth0\nroute replace default dev eth0\n",
            self.address(host)
        );
        run("ip", &["-n", &self.namespace(host), "-batch", "-"], &change);
        new
    }

    /// Runs a closure in the network namespace of a host, on a new thread.
    pub(crate) fn run_on<T: Send>(&self, host: usize, what: impl FnOnce() -> T + Send) -> T {
        let namespace = std::fs::File::open(format!("/run/netns/{}", self.namespace(host))).unwrap();
        let there = || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            what()
        };
        std::thread::scope(|scope| scope.spawn(there).join().unwrap())
    }

    /// Whether a packet from one host arrives at another. A busy machine may need seconds for it.
    pub(crate) fn reaches(&self, from: usize, to: usize) -> bool {
        self.reaches_within(Duration::from_secs(10), from, to)
    }

    /// Whether a packet from one host is lost on its way to another.
    fn loses(&self, from: usize, to: usize) -> bool {
        !self.reaches_within(Duration::from_millis(200), from, to)
    }

    fn reaches_within(&self, time: Duration, from: usize, to: usize) -> bool {
        let ear = self.run_on(to, || UdpSocket::bind("0.0.0.0:0").unwrap());
        ear.set_read_timeout(Some(time)).unwrap();
        let at = (self.address(to), ear.local_addr().unwrap().port());
        // The address may be unreachable, so a failed send is ignored.
        self.run_on(from, || UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"hello", at).is_ok());
        ear.recv(&mut [0; 8]).is_ok()
    }
}

impl Drop for LabNetwork {
    fn drop(&mut self) {
        let hosts = (1..=self.hosts).map(|host| self.namespace(host));
        for namespace in hosts.chain([self.switch()]) {
            // Remaining processes belong to the test that created this network.
            let pids = Command::new("ip").args(["netns", "pids", &namespace]).output().unwrap();
            for pid in String::from_utf8_lossy(&pids.stdout).lines() {
                if let Some(pid) = pid.trim().parse().ok().and_then(Pid::from_raw) {
                    let _gone = kill_process(pid, Signal::KILL);
                }
            }
            let deleted = Command::new("ip").args(["netns", "del", &namespace]).output().unwrap();
            assert!(deleted.status.success() || std::thread::panicking(), "{namespace} stays: {deleted:?}");
        }
    }
}

#[test]
fn the_test_network_cuts_loses_and_heals() {
    needs!(IDLE, NETWORK_NEEDS);
    let network = LabNetwork::new(3);
    assert!(network.reaches(1, 2) && network.reaches(3, 1));
    network.partition(&[&[1], &[2, 3]]);
    assert!(network.loses(1, 2) && network.loses(3, 1) && network.reaches(2, 3));
    network.heal();
    network.cut(&[1], &[2]);
    assert!(network.loses(1, 2) && network.reaches(2, 1) && network.reaches(1, 3));
    network.heal();
    network.drop_permille(900);
    assert!((0..5).any(|_| network.loses(1, 2)), "no packet was lost");
    network.heal();
    assert!(network.reaches(1, 2));
}
