//! Unpacks the meshes of tests/golden. The lab uses this file too.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Seek as _};
use std::net::UdpSocket;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use mgmt_consensus::pki::{CertificateAuthority, certificates_from_pem, certificates_to_pem, key_from_pem};
use mgmt_testkit::host_process::HostRecipe;
use mgmt_testkit::repository_path;
use mgmt_testkit::wait::{WAIT_MAX, wait_until, wait_until_within};

/// Where the site of `state-v2.tar.xz` keeps the files of each host. The path is signed, so it cannot be changed.
pub(crate) const SITE_FILES: &str = "/tmp/mgmt-golden-v2/files";

pub(crate) fn unpack(archive: &'static str, to: &Path) {
    /// Each archive is decompressed once, because that takes seconds without optimization.
    static DECOMPRESSED: Mutex<BTreeMap<&str, File>> = Mutex::new(BTreeMap::new());
    let mut decompressed = DECOMPRESSED.lock().unwrap();
    let file = decompressed.entry(archive).or_insert_with(|| {
        let bytes = fs::read(repository_path("tests/golden").join(archive)).unwrap();
        let mut file = tempfile::tempfile().unwrap();
        io::copy(&mut lzma_rust2::XzReader::new(bytes.as_slice(), true), &mut file).unwrap();
        file
    });
    file.rewind().unwrap();
    tar::Archive::new(file).unpack(to).unwrap();
}

/// Waits until the stored addresses of these hosts are free, and keeps other tests from them until the result is
/// dropped. Two copies of a mesh have the same addresses and keys, and would take each other's hosts for their own.
///
/// The lock is an abstract socket: like the ports, it is shared by all users and checkouts, and ends with its process.
pub(crate) fn reserve_addresses(hosts: &[HostRecipe]) -> UnixListener {
    let stored = |host: &HostRecipe| fs::read_to_string(host.state_dir().join("mesh/port")).unwrap();
    let addresses: Vec<String> = hosts.iter().map(stored).collect();
    let name = SocketAddr::from_abstract_name(format!("mgmt tests {}", addresses[0])).unwrap();
    let mut lock = None;
    wait_until_within(10 * WAIT_MAX, "other tests are done with this mesh", || {
        lock = UnixListener::bind_addr(&name).ok();
        lock.is_some()
    });
    for address in addresses {
        wait_until(&format!("no other program uses UDP {address}"), || UdpSocket::bind(&address).is_ok());
    }
    lock.unwrap()
}

/// The content of `state-v2.tar.xz`.
pub(crate) struct SiteMesh {
    pub(crate) root: PathBuf,
    /// The masters a, b and c, and the attached host d.
    pub(crate) agents: [HostRecipe; 4],
}

impl SiteMesh {
    /// Unpacks it, and renews the two things that end by design: the pause after 30 days, and the certificate of the
    /// attached host, which needs a token after 120. The masters renew their certificates themselves.
    pub(crate) fn unpack(to: &Path) -> Self {
        unpack("state-v2.tar.xz", to);
        let root = to.join("mgmt-golden-v2");
        let agents = ["a", "b", "c", "d"].map(|host| {
            let path = |name: &str| format!("{}/etc/{host}/{name}", root.display());
            let mut agent =
                HostRecipe::new(&root.join("p"), host).with_env("HOME", root.join("home").to_str().unwrap());
            agent.run_command = "agent".to_owned();
            agent.args = vec!["--config".to_owned(), path("agent.yaml"), "--host-key".to_owned(), path("hostkey")];
            agent
        });
        let pauses = root.join("p/a/pauses");
        let text = fs::read_to_string(&pauses).unwrap();
        assert!(text.contains("1798310901391"), "{text}");
        fs::write(pauses, text.replace("1798310901391", &unix_time().as_millis().to_string())).unwrap();
        let mesh = Self { root, agents };
        mesh.reissue_certificate("d", Duration::ZERO);
        mesh
    }

    /// Replaces the certificate of a host by an equal one of this age.
    pub(crate) fn reissue_certificate(&self, host: &str, age: Duration) {
        let read = |path: &str| fs::read(self.root.join("p").join(path)).unwrap();
        let certificate = |path: &str| certificates_from_pem(&read(path)).unwrap().remove(0);
        let key = key_from_pem(&read("a/mesh/authority-key.pem")).unwrap();
        let authority = CertificateAuthority::from_parts(certificate("a/mesh/authorities.pem"), key).unwrap();
        let path = format!("{host}/mesh/certificate.pem");
        let old = certificate(&path);
        let new = authority.issue(&old.claims().unwrap(), old.public_key(), (unix_time() - age).as_secs()).unwrap();
        fs::write(self.root.join("p").join(path), certificates_to_pem(&[new])).unwrap();
    }
}

fn unix_time() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap()
}
