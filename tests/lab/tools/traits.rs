//! Traits of other distributions, rebuilt from Debian's packages, and the profiles that combine them. The scripts in
//! `scripts/traits` say what each trait imitates.

use serde::Deserialize;

use crate::tools::systemd_host::{SystemdHost, script};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(dead_code, reason = "some traits are used only as part of a profile")]
pub(crate) enum Trait {
    /// The identity of Ubuntu 24.04.
    Ubuntu,
    CloudInitDropIn,
    SshSocket,
    Needrestart,
    Firewalld,
    /// It removes apt, so it must be the last trait of a host.
    RedHat,
    Hardening,
    Ldap,
}

impl Trait {
    fn argument(self) -> &'static str {
        match self {
            Self::Ubuntu => "ubuntu-identity=24.04",
            Self::CloudInitDropIn => "cloud-init-drop-in",
            Self::SshSocket => "ssh-socket",
            Self::Needrestart => "needrestart",
            Self::Firewalld => "firewalld",
            Self::RedHat => "red-hat",
            Self::Hardening => "hardening",
            Self::Ldap => "ldap",
        }
    }
}

fn add_traits(host_or_option: &str, traits: &[Trait]) -> String {
    script("add-traits", &Vec::from_iter([host_or_option].into_iter().chain(traits.iter().map(|it| it.argument()))))
}

/// The packages that a host must be able to install before it gets these traits, separated by spaces.
pub(crate) fn packages_of(traits: &[Trait]) -> String {
    add_traits("--packages", traits).trim().to_owned()
}

/// `scripts/profile-host` has the release and the traits of each.
#[derive(Deserialize, Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Profile {
    #[serde(rename = "ubuntu-24.04")]
    Ubuntu2404,
    #[serde(rename = "ubuntu-26.04")]
    Ubuntu2604,
    #[serde(rename = "red-hat-9")]
    RedHat9,
    #[serde(rename = "hardened")]
    Hardened,
}

impl Profile {
    pub(crate) const ALL: [Self; 4] = [Self::Ubuntu2404, Self::Ubuntu2604, Self::RedHat9, Self::Hardened];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ubuntu2404 => "ubuntu-24.04",
            Self::Ubuntu2604 => "ubuntu-26.04",
            Self::RedHat9 => "red-hat-9",
            Self::Hardened => "hardened",
        }
    }

    /// The Debian release that it is built from.
    pub(crate) fn release(self) -> String {
        script("profile-host", &["release", self.name()]).trim().into()
    }

    /// Makes the profile's root unless it exists, and returns its path. `packages` are words for `make-root`.
    pub(crate) fn make_root(self, packages: &str) -> String {
        let words = ["root", self.name()].into_iter().chain(packages.split_whitespace());
        script("profile-host", &Vec::from_iter(words)).trim().into()
    }
}

impl SystemdHost {
    /// Boots a copy of this machine with these traits, and with `packages` installed. It has no state of this machine.
    pub(crate) fn boot_with_traits(traits: &[Trait], packages: &[&str]) -> Self {
        let repository = tempfile::tempdir().unwrap();
        let (path, needed) = (repository.path().to_str().unwrap(), packages_of(traits));
        script("packagekit-repo", &["new", path]);
        script("packagekit-repo", &[&["debian", path], packages, &Vec::from_iter(needed.split_whitespace())].concat());
        let host = Self::boot_with(&["--size", "2G"]);
        host.attach_repository(path);
        host.sh("rm -rf /var/lib/mgmt /etc/mgmt /var/lib/man-db/auto-update");
        host.sh(&format!("DEBIAN_FRONTEND=noninteractive apt-get install -qq {}", packages.join(" ")));
        host.add_traits(traits);
        host
    }

    /// A package source of the host must offer [`packages_of`] the traits.
    pub(crate) fn add_traits(&self, traits: &[Trait]) {
        add_traits(self.name(), traits);
    }

    /// The host must run on a root from [`Profile::make_root`].
    pub(crate) fn apply_profile(&self, profile: Profile) {
        script("profile-host", &["apply", self.name(), profile.name()]);
    }
}
