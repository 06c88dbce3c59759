//! The systems that cases run on. Files share them, because each takes minutes to make.

use serde::Deserialize;

use crate::tools::systemd_host::script;
use crate::tools::traits::Profile;

const INSTALLED: &str = "curl iproute2 openssh-client openssl ca-certificates git python3 gnupg apt-utils acl attr \
                         libcap2-bin e2fsprogs zstd xz-utils zip";
const OFFERED: &str = "nginx nftables ufw iptables locales tzdata kmod busybox-static nano vim-tiny python3-venv \
                       openssh-server sudo cron dpkg-dev debconf-utils sqlite3 ansible-core python3-apt";
const LARGE: &str = "mariadb-server postgresql firewalld docker.io";
/// The podman of Debian 12 has no quadlets, and its docker.io includes the client.
const LARGE_SINCE_13: &str = "podman crun docker-cli";
/// They are installed already, because apt is slow under emulation.
const KERNEL: &str = "udev kmod e2fsprogs locales nano vim-tiny openssh-client linux-image-cloud-amd64 qemu-system-x86";

#[derive(Deserialize, Default, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Root {
    #[default]
    Small,
    Large,
    Kernel,
    Machine,
}

/// What a host runs: a release of Debian as it is, or one with the traits of a profile.
#[derive(Clone, Copy)]
pub(super) enum System {
    Debian(&'static str),
    Imitation(Profile),
}

fn all_packages(suite: &str) -> String {
    let newer = if suite == "bookworm" { "" } else { LARGE_SINCE_13 };
    format!("{INSTALLED} --offer {OFFERED} {LARGE} {newer}").trim_end().to_owned()
}

/// Makes the root of a profile, which serves both small and large cases, unless it exists. Returns its path.
pub(crate) fn profile_root(profile: Profile) -> String {
    profile.make_root(&all_packages(&profile.release()))
}

impl Root {
    pub(super) fn is_large_download(self) -> bool {
        matches!(self, Self::Large | Self::Kernel)
    }

    /// Makes the root unless it exists, and returns its path.
    pub(crate) fn make(self, suite: &str) -> String {
        let words = match (self, suite) {
            (Self::Machine, _) => return "/".into(),
            (Self::Kernel, _) => format!("{suite} {KERNEL}"),
            (Self::Small, "bookworm") => format!("{suite} {INSTALLED} --offer {OFFERED}"),
            _ => format!("{suite} {}", all_packages(suite)),
        };
        script("make-root", &words.split(' ').collect::<Vec<_>>()).trim().into()
    }
}
