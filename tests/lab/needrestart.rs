//! The real needrestart, after a package has replaced the C library during an apply.

use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost};
use crate::tools::traits::Trait;

const REPLACE_LIBRARY: &str = "#!/bin/sh
until [ -e /run/began ]; do sleep 0.1; done
library=$(ldd /bin/sh | grep -o '/.*/libc.so.6')
cp -p $library $library.new && mv $library.new $library
";
/// A command that uses the old library until the package is installed.
const WAITS: &str =
    "{name: waits, shell: /bin/sh, cmd: 'touch /run/began; until [ -e /run/after ]; do sleep 0.1; done'}";

#[test]
fn needrestart_restarts_other_services_but_no_running_apply() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = SystemdHost::boot_with_traits(&[Trait::Needrestart], &["openssh-server"]);
    host.write(
        "/srv/deb/DEBIAN/control",
        "Package: library\nVersion: 1\nArchitecture: all\nMaintainer: a\nDescription: a\n",
    );
    host.write("/srv/deb/DEBIAN/postinst", REPLACE_LIBRARY);
    host.sh("chmod 755 /srv/deb/DEBIAN /srv/deb/DEBIAN/postinst; dpkg-deb -b /srv/deb /srv/library.deb
        mount -t tmpfs -o mode=700 home ~root; ssh-keygen -qt ed25519 -N '' -f ~root/.ssh/id_ed25519; cd ~root/.ssh
        cp id_ed25519.pub authorized_keys; ssh-keyscan 127.0.0.1 >known_hosts");
    let after = "file: [{path: /run/after, content: a, after: INSTALLS}]";
    let by_pkg = format!("pkg: [{{name: library, source: /srv/library.deb}}], exec: [{WAITS}], {after}");
    let by_exec = format!("exec: [{WAITS}, {{name: apt, cmd: apt-get install -y /srv/library.deb}}], {after}");
    for (resources, installs, apply) in [
        (&by_pkg, "'pkg[library]'", "systemd-run --wait --pipe -u own@unit -p TimeoutStopSec=5 mgmt apply /srv/site"),
        (&by_exec, "'exec[apt]'", "systemd-run --wait --pipe -u own@unit -p TimeoutStopSec=5 mgmt apply /srv/site"),
        (&by_exec, "'exec[apt]'", "HOME=~root mgmt apply /srv/site --ssh $(hostname)=127.0.0.1"),
    ] {
        host.write("/srv/site/graph.yaml", &format!("resources: {{{}}}", resources.replace("INSTALLS", installs)));
        let sshd_run = || host.sh("systemctl show -p InvocationID ssh");
        let before = sshd_run();
        let output = host.sh(&format!("rm -f /run/began /run/after; dpkg -P library; {apply} 2>&1"));
        assert!(host.read("/run/after").is_some(), "{output}");
        assert_eq!(host.sh("journalctl -qo cat -u own@unit -u mgmt-apply | grep ^Stopping || true"), "");
        assert_ne!(sshd_run(), before, "needrestart did not restart sshd");
        assert_eq!(host.sh("ls /etc/needrestart/conf.d | grep mgmt || true"), "");
    }
}
