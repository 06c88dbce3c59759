//! A deployed version on a state disk that has filled up.

use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

#[test]
fn an_agent_that_restarts_on_a_full_disk_keeps_repairing_its_version() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    // A deploy needs room for a copy of the program, which is large if it is unoptimized.
    let host = SystemdHost::with_service(
        "size=$(($(stat -Lc %s /usr/local/bin/mgmt) + (256 << 20)))
        mkdir -p /var/lib/mgmt; mount -t tmpfs -o size=$size,mode=755 none /var/lib/mgmt",
        "resources: {}",
    );
    // A running agent would restart itself for these settings, and the stop could interrupt its creation of the mesh.
    host.sh("systemctl stop mgmt");
    host.write("/etc/mgmt/agent.yaml", "mesh: {new_cluster: true}\n");
    host.sh("systemctl start mgmt");
    host.wait_for("mgmt members", "Failure tolerance");
    host.write("/srv/site/graph.yaml", "resources: {file: [{path: /srv/managed, content: right}]}\n");
    host.sh("export HOME=/srv/anna; mkdir -p $HOME/.ssh; ssh-keygen -qt ed25519 -N '' -f $HOME/.ssh/id_ed25519
        mgmt obey $(mgmt deploy keys init prod --key $HOME/.ssh/id_ed25519.pub)");
    host.wait_for("HOME=/srv/anna mgmt deploy status", "1 host");
    host.sh("HOME=/srv/anna mgmt deploy /srv/site --soak 1s --yes");

    // The agent gives up its reserves on a full disk, and a runaway log would take that space too.
    host.sh("systemctl stop mgmt; cd /var/lib/mgmt; find . -iname '*reserve*' -delete; rm -rf */undo
        ! cat /dev/zero >filler; echo wrong >/srv/managed; systemctl start mgmt");
    host.wait_for("cat /srv/managed", "right");
    host.wait_for("mgmt status --check", "its disk is full");
}
