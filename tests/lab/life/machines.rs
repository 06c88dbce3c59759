//! The machines of the fleet, and the operator's laptop. Each machine is a minimal Debian 12 on an ext4 of its own, so a
//! power cut loses what was not synced.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::process::Command;
use std::sync::{Arc, Mutex};

use mgmt_testkit::process::ProgramOutput;

use crate::tools::directory::LabDirectory;
use crate::tools::disk::{FileSystemKind, LabDisk};
use crate::tools::network::LabNetwork;
use crate::tools::systemd_host::{SystemdHost, script};

use super::site::PEOPLE;

/// In the order of their addresses. All but the last one exist at first.
pub(super) const HOSTS: [&str; 6] = ["lb1", "db1", "web1", "web2", "web3", "web4"];
pub(super) const OPERATOR: &str = "ops";
const ROOT: &str =
    "bookworm curl iproute2 openssh-client openssl sudo --offer haproxy nftables nginx openssh-server postgresql";
/// A host with little free space becomes no master.
const DISK_MIB: u32 = 2_000;
/// The usual exchange of keys would take most of the processor time of the judges.
const SSH_CONFIG: &str = "BatchMode yes\nConnectTimeout 5\nKexAlgorithms curve25519-sha256\nUser ops\n";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HostRole {
    Balancer,
    Database,
    Web,
}

impl HostRole {
    pub(super) fn of(name: &str) -> Self {
        match name {
            "lb1" => Self::Balancer,
            "db1" => Self::Database,
            _ => Self::Web,
        }
    }
}

pub(super) struct FleetMachine {
    pub(super) name: &'static str,
    // Dropped in this order.
    host: SystemdHost,
    pub(super) disk: Mutex<LabDisk>,
    _directory: LabDirectory,
}

impl Deref for FleetMachine {
    type Target = SystemdHost;

    fn deref(&self) -> &SystemdHost {
        &self.host
    }
}

impl FleetMachine {
    pub(super) fn cut_power(&self) {
        // No program may live to see its disk fail.
        self.control("freeze", &[]);
        self.disk.lock().unwrap().cut_power();
        self.control("stop", &["--kill"]);
    }
}

pub(super) struct FleetMachines {
    installed: Mutex<BTreeMap<&'static str, Arc<FleetMachine>>>,
    pub(super) laptop: SystemdHost,
    pub(super) network: LabNetwork,
    root: String,
}

fn number_of(name: &str) -> usize {
    1 + HOSTS.iter().position(|other| *other == name).unwrap()
}

impl FleetMachines {
    pub(super) fn boot() -> Self {
        let root = script("make-root", &Vec::from_iter(ROOT.split(' '))).trim().to_owned();
        let network = LabNetwork::new(HOSTS.len() + 1);
        let laptop = SystemdHost::boot_with(&["--root", &root, "--netns", &network.namespace(HOSTS.len() + 1)]);
        laptop.write("/etc/ssh/ssh_config.d/fleet.conf", SSH_CONFIG);
        let addresses = HOSTS.map(|name| format!("{} {name}\n", network.address(number_of(name)))).concat();
        laptop.sh(&format!(
            ": >/etc/resolv.conf; echo '{addresses}' >>/etc/hosts; apt-get update; apt-get install -qy postgresql-client-15
            mkdir -p /srv/keys ~/.ssh; cd /srv/keys
            for name in {OPERATOR} {}; do ssh-keygen -qt ed25519 -N '' -C $name -f $name; done
            cp {OPERATOR} ~/.ssh/id_ed25519; cp {OPERATOR}.pub ~/.ssh/id_ed25519.pub; touch ~/.ssh/known_hosts",
            PEOPLE.join(" ")
        ));
        let machines = Self { installed: Mutex::default(), laptop, network, root };
        HOSTS[..HOSTS.len() - 1].iter().for_each(|name| machines.install(name));
        machines
    }

    /// Boots a new machine that has nothing but sshd and the operator's account.
    pub(super) fn install(&self, name: &'static str) {
        let directory = LabDirectory::new();
        let disk = LabDisk::with_size(&directory, FileSystemKind::Ext4, DISK_MIB);
        let (namespace, path) = (self.network.namespace(number_of(name)), disk.path().to_str().unwrap());
        let host = SystemdHost::boot_with(&["--root", &self.root, "--netns", &namespace, "--disk", path]);
        // The roots of the lab tell dpkg not to sync. The message of the day would start programs at each login.
        let host_key = host.sh(&format!(
            "hostname {name}; echo {name} >/etc/hostname; echo 127.0.1.1 {name} >>/etc/hosts; : >/etc/resolv.conf
            rm /usr/local/bin/mgmt /etc/dpkg/dpkg.cfg.d/*; (apt-get update; apt-get install -qy openssh-server) >&2
            sed -i /pam_motd/d /etc/pam.d/sshd
            useradd -m {OPERATOR}; echo '{OPERATOR} ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/{OPERATOR}
            cd ~{OPERATOR}; mkdir .ssh; echo '{}' >.ssh/authorized_keys
            mkdir -p /etc/mgmt/agent.d; echo 'etcd: {{listen: \"127.0.0.1:2379\"}}' >/etc/mgmt/agent.d/etcd.yaml
            sync -f /; cat /etc/ssh/ssh_host_ed25519_key.pub",
            self.key_of(OPERATOR)
        ));
        self.laptop.sh(&format!("cd ~/.ssh; sed -i '/^{name} /d' known_hosts; echo '{name} {host_key}' >>known_hosts"));
        let machine = FleetMachine { name, host, disk: Mutex::new(disk), _directory: directory };
        self.installed.lock().unwrap().insert(name, Arc::new(machine));
    }

    pub(super) fn switch_on(&self, machine: &FleetMachine) {
        self.clear_firewall(machine.name);
        machine.disk.lock().unwrap().restore_power();
        machine.control("start", &[]);
    }

    /// Switches a machine off for good.
    pub(super) fn scrap(&self, name: &str) {
        let machine = self.installed.lock().unwrap().remove(name).unwrap();
        machine.control("stop", &["--kill"]);
        self.clear_firewall(name);
    }

    /// A real machine loses these rules with its kernel, but a network namespace outlives its host.
    fn clear_firewall(&self, name: &str) {
        self.run_in_network_of(name, &["nft", "flush", "ruleset"]).expect_code(0);
    }

    pub(super) fn all(&self) -> Vec<Arc<FleetMachine>> {
        self.installed.lock().unwrap().values().cloned().collect()
    }

    pub(super) fn get(&self, name: &str) -> Arc<FleetMachine> {
        Arc::clone(&self.installed.lock().unwrap()[name])
    }

    pub(super) fn key_of(&self, person: &str) -> String {
        self.laptop.read(&format!("/srv/keys/{person}.pub")).unwrap().trim().to_owned()
    }

    /// Cuts these hosts off from the others, and from the laptop.
    pub(super) fn cut_off(&self, names: &[&str]) {
        let numbers = Vec::from_iter(names.iter().map(|name| number_of(name)));
        self.network.partition(&[&numbers, &self.network.others(&numbers)]);
    }

    /// Runs a line on the laptop, without a terminal.
    pub(super) fn on_laptop(&self, line: &str) -> ProgramOutput {
        self.laptop.run_any(&["timeout", "10m", "sh", "-c", &format!("export no_proxy='*'; {line}")])
    }

    pub(super) fn sql(&self, statement: &str) -> ProgramOutput {
        let server = "host=db1 user=shop sslmode=disable connect_timeout=2 tcp_user_timeout=5000 keepalives_idle=2";
        self.laptop.run_any(&["/usr/lib/postgresql/15/bin/psql", "-XAtc", statement, server])
    }

    pub(super) fn etcdctl(&self, name: &str, words: &[&str]) -> ProgramOutput {
        self.run_in_network_of(name, &[&["etcdctl", "--command-timeout=3s"], words].concat())
    }

    fn run_in_network_of(&self, name: &str, words: &[&str]) -> ProgramOutput {
        let launcher = self.network.launcher(number_of(name));
        ProgramOutput::run(Command::new(&launcher[0]).args(&launcher[1..]).args(words).env("no_proxy", "*"))
    }
}
