//! Facts about this host.
//!
//! They come from files below a root directory and a few system calls. A fact that cannot be determined is missing;
//! this is never an error. No service is contacted and no program is started. Facts that kinds of resources depend on
//! come from [`SystemInfo`].

mod network;
mod parse;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::path::PathBuf;

use serde::Serialize;

use mgmt_host::Machine;
use mgmt_host::system::system_info::{HostRoot, SystemInfo};

/// Facts about this host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct HostFacts {
    /// The host name.
    pub hostname: String,
    /// The distribution.
    pub os: OsFacts,
    /// The kernel's release.
    pub kernel: String,
    /// The machine's architecture, as the kernel calls it.
    pub architecture: String,
    /// The first process.
    pub init: Option<String>,
    /// The package manager, guessed from installed programs.
    pub package_manager: Option<&'static str>,
    /// Processors that this program can use.
    pub cpus: Option<usize>,
    /// Memory of the machine, in bytes.
    pub memory: Option<u64>,
    /// The user id of this process.
    pub uid: u32,
    /// The name of that user.
    pub user: Option<String>,
    /// The container that this process runs in, if one is detected.
    pub container: Option<String>,
    /// The hypervisor that this machine runs on, if one is detected.
    pub virtualization: Option<&'static str>,
    /// The host name with its domain, if `/etc/hosts` or the name itself has one.
    pub fqdn: String,
    /// The address of the interface with the default route.
    pub address: Option<IpAddr>,
    /// The addresses of each interface.
    pub addresses: BTreeMap<String, Vec<IpAddr>>,
    /// The mounted file systems, by mount point. Those of the kernel are left out.
    pub mounts: BTreeMap<String, MountFacts>,
    /// The public keys of its SSH server, by type.
    pub ssh_host_keys: BTreeMap<&'static str, String>,
    /// The labels of `--label`.
    pub labels: BTreeMap<String, String>,
}

/// A mounted file system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MountFacts {
    /// The mounted device or share.
    pub device: String,
    /// The type of the file system.
    pub fstype: String,
}

/// What the command line adds to the facts.
#[derive(Debug, Clone, Default)]
pub struct FactSettings {
    pub labels: BTreeMap<String, String>,
    /// The private ed25519 key of the host, if it is not that of the SSH server.
    pub host_key: Option<PathBuf>,
    /// The address of the host, if it is not that of the default route.
    pub address: Option<IpAddr>,
}

impl FactSettings {
    /// The private key that opens secrets.
    pub fn host_key(&self) -> PathBuf {
        self.host_key.clone().unwrap_or_else(|| Machine::of_process().path("/etc/ssh/ssh_host_ed25519_key"))
    }

    /// Whether the SSH server has host keys, but none that opens secrets, as in FIPS mode.
    pub fn has_only_other_keys(&self) -> bool {
        let [(_, ed25519), others @ ..] = self.public_keys();
        !ed25519.exists() && others.iter().any(|(_, path)| path.exists())
    }

    fn public_keys(&self) -> [(&'static str, PathBuf); 3] {
        let usual = |kind| (kind, Machine::of_process().path(format!("/etc/ssh/ssh_host_{kind}_key.pub")));
        [("ed25519", self.host_key().with_added_extension("pub")), usual("ecdsa"), usual("rsa")]
    }
}

/// The files whose changes may change a fact.
pub fn files_of(fact: &str, settings: &FactSettings) -> Vec<PathBuf> {
    match fact {
        "os" => vec!["/etc/os-release".into()],
        "fqdn" => vec!["/etc/hosts".into()],
        "ssh_host_keys" => settings.public_keys().into_iter().map(|(_, path)| path).collect(),
        _ => Vec::new(),
    }
}

/// The number that a version starts with.
pub(super) fn major_version(version: &str) -> Option<u64> {
    version.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

/// The family of a distribution with this id and `ID_LIKE`, spelled as in Ansible and Puppet.
pub(super) fn os_family(id: &str, like: &str) -> String {
    let family = std::iter::once(id).chain(like.split_whitespace()).find_map(|id| match id {
        "debian" | "ubuntu" | "raspbian" | "devuan" | "linuxmint" => Some("Debian"),
        "rhel" | "fedora" | "centos" | "rocky" | "almalinux" | "ol" | "amzn" => Some("RedHat"),
        "suse" | "sles" | "opensuse" | "opensuse-leap" | "opensuse-tumbleweed" => Some("Suse"),
        "arch" | "manjaro" => Some("Archlinux"),
        _ => None,
    });
    let capitalized = || id.chars().enumerate().map(|(n, c)| if n == 0 { c.to_ascii_uppercase() } else { c }).collect();
    family.map_or_else(capitalized, str::to_owned)
}

/// A distribution, from `os-release`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct OsFacts {
    /// A short name, such as `debian`.
    pub id: Option<String>,
    /// `Debian`, `RedHat`, `Suse`, `Archlinux`, or else the id with a capital.
    pub family: Option<String>,
    /// The full name.
    pub name: Option<String>,
    /// The version, such as `13`.
    pub version: Option<String>,
    /// The number that the version starts with.
    pub major: Option<u64>,
    /// The name of the release, such as `trixie`.
    pub codename: Option<String>,
}

impl HostFacts {
    /// Collects the facts of this machine.
    pub fn collect(settings: &FactSettings) -> Self {
        let read_key = |(kind, path)| Some((kind, parse::public_key(&std::fs::read_to_string::<PathBuf>(path).ok()?)?));
        let found = Self::from_root(Path::new("/"));
        Self {
            address: settings.address.or(found.address),
            ssh_host_keys: settings.public_keys().into_iter().filter_map(read_key).collect(),
            labels: settings.labels.clone(),
            ..found
        }
    }

    /// The facts as expressions and other hosts see them.
    pub fn to_json(&self) -> serde_json::Value {
        serde_json::to_value(self).expect("texts, numbers, lists and maps are JSON")
    }

    /// Collects facts from files below `root`. Facts from the kernel are always those of this machine.
    fn from_root(root: &Path) -> Self {
        let SystemInfo { os, init, package_manager } = SystemInfo::read_below(root);
        let root = HostRoot(root);
        let uname = rustix::system::uname();
        let kernel = uname.release().to_string_lossy().into_owned();
        let uid = rustix::process::geteuid().as_raw();
        let (addresses, text) = (network::addresses(), |name| root.text(name).unwrap_or_default());
        let mount = |[device, point, fstype]: [String; 3]| (point, MountFacts { device, fstype });
        Self {
            hostname: hostname(),
            fqdn: parse::fqdn(&hostname(), &text("etc/hosts")),
            address: network::main_address(&addresses, &text("proc/net/route"), &text("proc/net/ipv6_route")),
            addresses,
            mounts: parse::mounts(&text("proc/self/mounts")).map(mount).collect(),
            ssh_host_keys: BTreeMap::new(),
            labels: BTreeMap::new(),
            os: OsFacts {
                family: os.id.as_deref().map(|id| os_family(id, os.like.as_deref().unwrap_or_default())),
                id: os.id,
                name: os.name,
                major: os.version.as_deref().and_then(major_version),
                version: os.version,
                codename: os.codename,
            },
            architecture: uname.machine().to_string_lossy().into_owned(),
            init,
            package_manager,
            cpus: std::thread::available_parallelism().ok().map(usize::from),
            memory: root.text("proc/meminfo").and_then(|text| parse::memory(&text)),
            uid,
            user: root.text("etc/passwd").and_then(|text| parse::user(&text, uid)),
            container: container(root, &kernel),
            virtualization: virtualization(root),
            kernel,
        }
    }
}

/// The host name, as the kernel reports it.
pub fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn container(root: HostRoot<'_>, kernel: &str) -> Option<String> {
    // Every container manager that implements the systemd container interface writes its name here.
    if let Some(name) = root.line("run/systemd/container") {
        return Some(name);
    }
    let name = if root.exists("run/.containerenv") {
        "podman"
    } else if root.exists(".dockerenv") {
        "docker"
    } else if kernel.to_lowercase().contains("microsoft") {
        "wsl"
    } else {
        return None;
    };
    Some(name.to_owned())
}

fn virtualization(root: HostRoot<'_>) -> Option<&'static str> {
    if root.line("sys/hypervisor/type").as_deref() == Some("xen") {
        return Some("xen");
    }
    let firmware_field = |name: &str| root.line(&format!("sys/class/dmi/id/{name}")).unwrap_or_default();
    parse::hypervisor(&firmware_field("sys_vendor"), &firmware_field("product_name")).or_else(|| {
        let cpus = root.text("proc/cpuinfo")?;
        parse::is_virtual(&cpus).then_some("other")
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    /// Creates a directory with these files.
    fn root(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a temporary directory");
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().expect("below the root")).expect("a directory");
            fs::write(path, text).expect("a file");
        }
        root
    }

    #[test]
    fn a_debian_with_systemd_under_kvm() {
        let uid = rustix::process::geteuid().as_raw();
        let root = root(&[
            ("usr/lib/os-release", "ID=debian\nPRETTY_NAME=\"Debian GNU/Linux 13 (trixie)\"\nVERSION_ID=\"13\"\n"),
            ("run/systemd/system/x", ""),
            ("usr/bin/apt-get", ""),
            ("proc/meminfo", "MemTotal:        1024 kB\n"),
            ("sys/class/dmi/id/sys_vendor", "QEMU\n"),
            ("etc/passwd", &format!("me:x:{uid}:0::/:/bin/sh\n")),
        ]);
        symlink("../usr/lib/os-release", root.path().join("etc/os-release")).expect("a link");
        let facts = HostFacts::from_root(root.path());
        assert_eq!(facts.os.id.as_deref(), Some("debian"));
        assert_eq!(facts.os.name.as_deref(), Some("Debian GNU/Linux 13 (trixie)"));
        assert_eq!(facts.os.version.as_deref(), Some("13"));
        assert_eq!(facts.init.as_deref(), Some("systemd"));
        assert_eq!(facts.package_manager, Some("apt"));
        assert_eq!(facts.memory, Some(1024 * 1024));
        assert_eq!(facts.virtualization, Some("kvm"));
        assert_eq!(facts.container, None);
        assert_eq!((facts.uid, facts.user.as_deref()), (uid, Some("me")));
    }

    #[test]
    fn an_alpine_in_a_container() {
        let root = root(&[
            ("etc/os-release", "ID=alpine\n"),
            ("sbin/apk", ""),
            ("run/.containerenv", ""),
            ("proc/1/comm", "sh\n"),
            ("proc/cpuinfo", "flags\t: fpu hypervisor sse\n"),
        ]);
        let facts = HostFacts::from_root(root.path());
        assert_eq!((facts.os.id.as_deref(), facts.os.name), (Some("alpine"), None));
        assert_eq!(facts.init.as_deref(), Some("sh"));
        assert_eq!(facts.package_manager, Some("apk"));
        assert_eq!(facts.container.as_deref(), Some("podman"));
        assert_eq!(facts.virtualization, Some("other"));
    }

    #[test]
    fn missing_files_are_no_error() {
        let facts = HostFacts::from_root(root(&[]).path());
        assert_eq!((facts.os, facts.init, facts.package_manager), (OsFacts::default(), None, None));
        assert_eq!((facts.memory, facts.user, facts.virtualization), (None, None, None));
        assert!(!facts.kernel.is_empty() && !facts.architecture.is_empty());
    }
}
