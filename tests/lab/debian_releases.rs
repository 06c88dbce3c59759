//! The program on other releases of Debian than that of this machine, with their systemd, apt and account tools.

use crate::tools::requirements::Requirement;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost, script};

const UNIT: &str = "/usr/lib/systemd/system/labd.service=[Service]
User=labd
ExecStart=/bin/sh -c 'cat /etc/labd.conf >/tmp/greeting; exec sleep infinity'
[Install]
WantedBy=multi-user.target";

const GRAPH: &str = "resources:
  pkg:
  - {name: labd, state: installed}
  user:
  - {name: labd, state: exists, shell: /usr/sbin/nologin}
  file:
  - {path: /etc/labd.conf, content: hello, owner: labd, mode: '0600', notify: ['svc[labd]']}
  svc:
  - {name: labd, state: running, startup: enabled}
";

/// Prints [`RIGHT_STATE`] if all four resources are right.
const STATE: &str = "echo $(dpkg-query -Wf '${db:Status-Status}' labd; echo; getent passwd labd | cut -d: -f7
    stat -c '%U %a' /etc/labd.conf; cat /etc/labd.conf; echo; systemctl is-active labd; systemctl is-enabled labd)";
const RIGHT_STATE: &str = "installed /usr/sbin/nologin labd 600 hello active enabled\n";

#[test]
#[ignore = "long: .ci/release debian"]
fn a_server_on_debian_13_is_set_up_and_repaired() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, REPOSITORY_NEEDS, &[Requirement::Program("mmdebstrap", "mmdebstrap")]);
    let mut host = SystemdHost::boot_with(&["--root", script("make-root", &["trixie"]).trim()]);
    assert_eq!(host.sh(". /etc/os-release; echo $VERSION_ID"), "13\n");
    host.package("labd", "1.0", &["--file", UNIT]);
    host.attach();
    host.write("/etc/mgmt/graph.d/a.yaml", GRAPH);
    host.sh("mgmt setup");
    host.wait_for(STATE, RIGHT_STATE);
    host.wait_for("cat /tmp/greeting", "hello");
    for damage in [
        "echo wrong >/etc/labd.conf",
        "chown root /etc/labd.conf",
        "usermod --shell /bin/sh labd",
        "systemctl disable --now labd",
        "dpkg --remove labd",
    ] {
        host.wait_until_right();
        host.sh(damage);
        host.wait_for(STATE, RIGHT_STATE);
    }
    host.wait_until_right();
    host.sh("systemctl stop mgmt; mgmt plan --detailed-exitcode /etc/mgmt/graph.d/a.yaml");
}
