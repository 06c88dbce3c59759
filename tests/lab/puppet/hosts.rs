//! Booted hosts that have the sites in `/srv/sites`, and this machine's Puppet.

use crate::tools::requirements::Requirement;
use crate::tools::systemd_host::{SystemdHost, script};

pub(super) const PUPPET_NEEDS: &[Requirement] = &[Requirement::Program("puppet", "puppet")];

/// Boots a host, with further options for `systemd-host up`.
pub(super) fn boot(options: &[&str]) -> SystemdHost {
    let sites = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/puppet/sites:/srv/original");
    let host = SystemdHost::boot_with(&[&["--size", "3G", "--bind", sites], options].concat());
    host.sh("cp -r /srv/original /srv/sites; chmod -R go-w /srv/sites; : >/etc/resolv.conf
        rm -rf /var/lib/mgmt /etc/mgmt /var/lib/man-db/auto-update");
    host
}

/// A repository with these packages of Debian.
pub(super) fn repository(packages: &str) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_str().unwrap();
    script("packagekit-repo", &["new", path]);
    script("packagekit-repo", &Vec::from_iter(["debian", path].into_iter().chain(packages.split_whitespace())));
    directory
}
