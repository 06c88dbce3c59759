//! A host whose service is a mesh alone, and takes signed deploys of its own folder `/srv/site`.

use mgmt_testkit::process::ProgramOutput;

use crate::tools::requirements::Requirement;
use crate::tools::systemd_host::SystemdHost;

pub(crate) const DEPLOY_NEEDS: &[Requirement] = &[Requirement::Program("ssh-keygen", "openssh-client")];
/// Each graph of the site has this line.
pub(crate) const DEPLOY_POLICY: &str = "deploy: {site: prod, soak: 1}\n";

impl SystemdHost {
    /// Starts the service, and makes it obey a new key.
    pub(crate) fn become_site(&self) {
        self.sh("rm -rf /var/lib/mgmt /etc/mgmt; mkdir -p /srv/anna/.ssh /srv/site");
        self.write("/etc/mgmt/agent.yaml", "mesh: {new_cluster: true, listen: 127.0.0.1}\n");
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

pub(crate) fn deploying_host() -> SystemdHost {
    let host = SystemdHost::boot();
    host.become_site();
    host
}

pub(crate) fn deploy(host: &SystemdHost, resources: &str) -> ProgramOutput {
    host.write("/srv/site/graph.yaml", &format!("{DEPLOY_POLICY}resources:\n{resources}"));
    host.deploy_site("")
}
