//! A host whose service is a mesh alone, and takes signed deploys of its own folder `/srv/site`.

use mgmt_testkit::process::ProgramOutput;

use crate::tools::systemd_host::SystemdHost;

/// Each graph of the site has this line.
pub(crate) const DEPLOY_POLICY: &str = "deploy: {site: prod, soak: 1}\n";

impl SystemdHost {
    /// Starts the service, and makes it obey a new key.
    pub(crate) fn become_site(&self) {
        self.sh("rm -rf /var/lib/mgmt /etc/mgmt; mkdir -p /srv/anna/.ssh /srv/site");
        self.write("/etc/mgmt/agent.yaml", "mesh: {new_cluster: true, listen: 192.0.2.1}\n");
        self.write("/etc/mgmt/graph.d/a.yaml", "resources: {noop: [{name: first}]}\n");
        self.sh("mgmt setup; export HOME=/srv/anna; ssh-keygen -qt ed25519 -N '' -C anna -f ~/.ssh/id_ed25519");
        self.wait_until_right();
        self.sh("export HOME=/srv/anna; mgmt obey \"$(mgmt deploy keys init prod --key ~/.ssh/id_ed25519.pub)\"");
        self.wait_for("HOME=/srv/anna mgmt deploy status", "1 host");
    }

    pub(crate) fn deploy_site(&self, options: &str) -> ProgramOutput {
        self.run_any(&["sh", "-c", &format!("HOME=/srv/anna mgmt deploy /srv/site {options} 2>&1")])
    }
}
