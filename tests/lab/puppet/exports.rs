//! Exported resources go from host to host through the exchange.

use super::hosts::{PUPPET_NEEDS, boot};
use crate::tools::network::{LabNetwork, NETWORK_NEEDS};
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::SYSTEMD_NEEDS;

const SITE: &str = r#"define backend (Integer $port, Sensitive $key, Hash $more = {}) {
  file { "/srv/backends/${title}": content => "${port} ${key.unwrap} ${more.keys.join}" }
}
node web {
  @@backend { 'web': port => 80, key => Sensitive('hunter2'), more => { 'z' => 1, 'a' => 2 }, tag => 'shop' }
  @@backend { 'other': port => 81, key => Sensitive('x'), tag => 'blog' }
  @@host { 'web': ip => '192.0.2.80' }
  @@host { 'code': ip => '192.0.2.81', comment => Deferred('join', [['a'], '']) }
}
node lb {
  file { '/srv/backends': ensure => directory, recurse => true, purge => true }
  @@backend { 'lb': port => 82, key => Sensitive('own'), tag => 'shop' }
  Backend <<| tag == 'shop' and title != 'none' |>>
  Host <<| |>>
}
"#;

#[test]
fn one_host_collects_what_another_exports_and_withdraws() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, PUPPET_NEEDS);
    let network = LabNetwork::new(2);
    let [lb, web] = [1, 2].map(|number| boot(&["--netns", &network.namespace(number)]));
    for host in [&lb, &web] {
        host.write("/srv/shop/site.pp", SITE);
    }
    lb.start_agent(&format!("--puppet /srv/shop/site.pp --hostname lb --new-cluster --listen {}", network.address(1)));
    lb.wait_for("cat /srv/backends/lb", "82 own");
    lb.wait_for("mgmt members", "lb");
    let token = lb.sh("mgmt token create");
    web.start_agent(&format!(
        "--puppet /srv/shop/site.pp --hostname web --seeds {} --token {}",
        network.address(1),
        token.trim()
    ));
    lb.wait_for("cat /srv/backends/web", "80 hunter2 za");
    lb.wait_for("cat /etc/hosts", "192.0.2.80\tweb");
    assert_eq!(lb.sh("ls /srv/backends; grep -c code /etc/hosts || true"), "lb\nweb\n0\n");
    assert!(lb.log().contains("it has a deferred value"), "{}", lb.log());
    assert!(!web.sh("mgmt exports; mgmt exports --json; cat /var/log/mgmt.log").contains("hunter2"));

    web.sh("sed -i \"/@@backend { 'web'/d\" /srv/shop/site.pp");
    lb.wait_for("echo $(ls /srv/backends).", "lb.");
}
