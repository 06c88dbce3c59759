//! OK means that a change is in effect. The judges are the programs that read the managed files.

mod access;
mod crashed_services;
mod files;
mod units;
mod wrappers;

use crate::tools::systemd_host::SystemdHost;

/// Boots a host whose agent has converged with these resources.
fn with_agent(preparation: &str, resources: &str) -> SystemdHost {
    let host = SystemdHost::boot();
    host.write("/srv/site/graph.yaml", &format!("resources: {{{resources}}}"));
    host.sh(&format!("rm -rf /var/lib/mgmt /etc/mgmt; {preparation}"));
    host.sh("mgmt setup; mgmt apply --agent /srv/site --yes --soak 0");
    host.wait_until_right();
    host
}
