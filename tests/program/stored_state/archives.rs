//! Unpacks the meshes of tests/golden. The lab uses this file too.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Seek as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use mgmt_consensus::pki::{CertificateAuthority, certificates_from_pem, certificates_to_pem, key_from_pem};
use mgmt_testkit::host_process::HostRecipe;
use mgmt_testkit::repository_path;
use serde_json::{Value, json};

pub(crate) fn unpack(archive: &str, to: &Path) {
    /// Each archive is decompressed once, because that takes seconds without optimization.
    static DECOMPRESSED: Mutex<BTreeMap<String, File>> = Mutex::new(BTreeMap::new());
    let mut decompressed = DECOMPRESSED.lock().unwrap();
    let file = decompressed.entry(archive.to_owned()).or_insert_with(|| {
        let bytes = fs::read(repository_path("tests/golden").join(archive)).unwrap();
        let mut file = tempfile::tempfile().unwrap();
        io::copy(&mut lzma_rust2::XzReader::new(bytes.as_slice(), true), &mut file).unwrap();
        file
    });
    file.rewind().unwrap();
    tar::Archive::new(file).unpack(to).unwrap();
}

/// A stored mesh that obeys a site: those of format version 2 and later.
pub(crate) struct SiteMesh {
    pub(crate) root: PathBuf,
    /// The masters a, b and c, and the attached host d.
    pub(crate) agents: [HostRecipe; 4],
}

impl SiteMesh {
    /// Unpacks it, and renews the two things that end by design: the pause after 30 days, and the certificate of the
    /// attached host, which needs a token after 120. The masters renew their certificates themselves.
    pub(crate) fn unpack(format_version: u32, to: &Path) -> Self {
        unpack(&format!("state-v{format_version}.tar.xz"), to);
        let root = to.join(format!("mgmt-golden-v{format_version}"));
        let agents = ["a", "b", "c", "d"].map(|host| {
            let path = |name: &str| format!("{}/etc/{host}/{name}", root.display());
            let mut agent =
                HostRecipe::new(&root.join("p"), host).with_env("HOME", root.join("home").to_str().unwrap());
            agent.run_command = "agent".to_owned();
            agent.args = vec!["--config".to_owned(), path("agent.yaml"), "--host-key".to_owned(), path("hostkey")];
            agent
        });
        let pauses = root.join("p/a/pauses");
        let mut stored: Value = serde_json::from_slice(&fs::read(&pauses).unwrap()).unwrap();
        *stored.pointer_mut("/pauses/0/since/unix_ms").unwrap() = json!(unix_time().as_secs() * 1000);
        fs::write(pauses, format!("{stored}\n")).unwrap();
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
